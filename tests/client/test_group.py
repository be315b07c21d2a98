"""Group members against the server's state machine: assignments, commits and evictions."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.consuming.consumer import one_by_one
from nebula.client.core.membership.commits import CommittedOffset, NonMemberCoordinator, commit, fetch_committed
from nebula.client.core.membership.group import GroupConsumer
from nebula.errors import NotAuthorised, OffsetOutOfRange
from nebula.model import TopicPartition
from nebula.records.batch import CONTROL, TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.coordinator import Coordinator
from tests.client.world import Log, World
from tests.support.apis import Api

TIER = "quick"

BEAT = {"heartbeat_interval": 0.3, "session_timeout": 6.0, "rebalance_timeout": 10.0}


def world_of(partitions: int = 4, records: int = 10, **settings: Any) -> tuple[World, Coordinator]:
    world = World(**{**BEAT, **settings})
    world.topic("stars", partitions)
    for log in world.logs.values():
        for n in range(records):
            log.append(build_batch([(None, str(n).encode(), (), 0)]))
    return world, Coordinator(world)


def member(world: World, **options: Any) -> GroupConsumer:
    """A member of group "g"."""
    topics = options.pop("topics", ["stars"])
    consumer = world.call(world.core.consumer(topics, world.core.deadline(None), Consume(group="g", **options)))
    assert isinstance(consumer, GroupConsumer)
    return consumer


def take(world: World, reader: GroupConsumer, count: int) -> list[tuple[int, int]]:
    """(partition, offset) of the next `count` records."""
    positions: list[tuple[int, int]] = []
    while len(positions) < count:
        records = world.call(reader.records(count - len(positions), 59.0))
        assert records, "no record has come"
        positions += [(record.partition, record.offset) for record in records]
    return positions


def settled(world: World, *members: GroupConsumer, seconds: float = 30.0) -> None:
    """Poll until the members own all partitions, each owns some, and none is joining."""
    end = world.loop.now + seconds
    while world.loop.now < end:
        world.run(0.5)
        partitions = [tp for member in members for tp in member.positions]
        if len(partitions) == len(set(partitions)) == len(world.logs) and all(member._stable for member in members):
            return
    raise AssertionError([list(member.positions) for member in members])


class GroupTests(SynchronousTestCase):
    """One group, one program or several."""

    def test_alone(self) -> None:
        """If this failed, the only member of a new group would not read everything from the start."""
        world, _ = world_of()
        self.assertEqual(
            sorted(take(world, member(world), 40)), [(partition, n) for partition in range(4) for n in range(10)]
        )

    def test_a_topic_that_is_created_later(self) -> None:
        """If this failed, a group would wait for several heartbeats until it reads a new topic."""
        world, _coordinator = world_of(heartbeat_interval=3.0, session_timeout=30.0)
        reader = member(world, topics=["moons", "stars"])
        world.run(3.2)
        world.topic("moons", 1)
        world.run(1.0)
        self.assertIn(("moons", 0), reader.positions)

    def test_a_topic_that_is_created_again(self) -> None:
        """If this failed, a member would commit an offset of the deleted topic,
        and the next one would skip new records."""
        world, server = world_of(1)
        reader = member(world)
        take(world, reader, 10)
        world.logs["stars", 0] = Log(1)
        world.run(2.0)
        server.offsets.clear()
        self.assertRaises(OffsetOutOfRange, reader.poll)
        world.call(reader.leave(5.0))
        self.assertEqual(server.offsets, {})

    def test_shared(self) -> None:
        """If this failed, members would read a partition twice, or leave one out, whichever assignor they use."""
        for names in (["range"], ["roundrobin"], ["sticky"], ["cooperative-sticky"], ["range", "cooperative-sticky"]):
            world, _ = world_of()
            first = member(world, assignors=names)
            settled(world, first)
            others = [member(world, assignors=names) for _ in range(2)]
            settled(world, first, *others)
            self.assertEqual(max(len(member.positions) for member in (first, *others)), 2)
            world.call(first.leave(5.0))
            settled(world, *others)
            self.assertEqual(world.bugs, [])

    def test_cooperative_keeps(self) -> None:
        """If this failed, a cooperative member would stop reading the partitions that it keeps whenever another member
        joins (KIP-429)."""
        world, _ = world_of()
        first = member(world, assignors=["cooperative-sticky"])
        settled(world, first)
        before = dict(first.positions)
        settled(world, first, member(world, assignors=["cooperative-sticky"]))
        self.assertEqual(len(first.positions), 2)
        for tp, position in first.positions.items():
            self.assertIs(position, before[tp])

    def test_offsets_held_back(self) -> None:
        """If this failed, a member that waits for the end of somebody's transaction would be taken for dead,
        again and again."""
        world, server = world_of(partitions=1)
        server.unstable = lambda _place: True
        first = member(world)
        world.run(20.0)
        self.assertEqual(server.group("g").generation, 1)
        server.unstable = lambda _place: False
        self.assertEqual(len(take(world, first, 10)), 10)
        self.assertEqual((server.group("g").generation, world.bugs), (1, []))

    def test_idle_member_commits(self) -> None:
        """If this failed, a group that has read everything would be shown as behind for seconds,
        or commit for each record."""
        world, server = world_of(partitions=1, heartbeat_interval=3.0, auto_commit_interval=5.0)
        first = member(world)
        take(world, first, 10)
        waiting = world.loop.spawn(first.records(10, None))
        world.run(1.2)
        self.assertEqual(server.offsets, {("g", "stars", 0): 10})
        server.calls.clear()
        started_at = world.loop.now
        for _ in range(20):
            world.result(world.core.producer.publish("stars", None, "more"))
            world.result(waiting)
            waiting = world.loop.spawn(first.records(10, None))
            world.run(0.1)
        commits = [body for api_key, body in server.calls if api_key == Api.OffsetCommit]
        self.assertLessEqual(len(commits), world.loop.now - started_at + 1)

    def test_commit_and_resume(self) -> None:
        """If this failed, a restarted member would start over, or skip what it had not committed."""
        world, server = world_of(partitions=1)
        first = member(world, auto_commit=False)
        self.assertEqual(take(world, first, 3), [(0, 0), (0, 1), (0, 2)])
        world.call(first.commit(world.core.deadline(None)))
        take(world, first, 3)
        world.call(first.leave(5.0))
        self.assertEqual(server.offsets, {("g", "stars", 0): 3})
        self.assertEqual(take(world, member(world), 1), [(0, 3)])

    def test_auto_commit_is_behind_the_program(self) -> None:
        """If this failed, a crash or a close in the middle of a poll's records would lose them."""
        world, server = world_of(partitions=1, auto_commit_interval=1.0)
        first = member(world)
        delivered = len(world.call(first.records(3, 60.0)))
        world.run(3.0)
        self.assertEqual(server.offsets.get(("g", "stars", 0), 0), 0)
        self.assertEqual(len(world.call(first.records(2, 60.0))), 2)
        world.run(3.0)
        self.assertEqual(server.offsets, {("g", "stars", 0): delivered})
        world.call(first.leave(5.0))
        self.assertEqual(server.offsets, {("g", "stars", 0): delivered})

    def test_auto_commit_before_a_marker(self) -> None:
        """If this failed, a crash would lose the records of a poll behind which a transaction's marker stands."""
        world, server = world_of(partitions=1, auto_commit_interval=0.5)
        world.logs["stars", 0].append(
            build_batch([(b"\0\0\0\1", b"\0" * 6, (), 0)], attributes=CONTROL | TRANSACTIONAL)
        )
        first = member(world)
        self.assertEqual(len(take(world, first, 10)), 10)
        world.run(3.0)
        self.assertLess(server.offsets.get(("g", "stars", 0), 0), 10)
        first.poll()
        world.run(3.0)
        self.assertEqual(server.offsets, {("g", "stars", 0): 11})

    def test_auto_commit_takes_nothing_back(self) -> None:
        """If this failed, the client's own commit would undo one that the program made in the middle of its records."""
        world, server = world_of(partitions=1, auto_commit_interval=0.5)
        first = member(world)
        delivered = len(world.call(first.records(2, 60.0)))
        world.call(first.commit(world.core.deadline(None)))
        world.run(3.0)
        self.assertEqual(server.offsets, {("g", "stars", 0): delivered})

    def test_busy_program_stays(self) -> None:
        """If this failed, a program that takes long for a record would be removed from its group."""
        world, _ = world_of()
        first = member(world)
        settled(world, first)
        world.run(18.0)  # three sessions without a poll
        self.assertEqual((len(first.positions), first.rebalances), (4, 1))

    def test_slow_program_stays(self) -> None:
        """If this failed, a program that goes through records one by one, slowly, would count as stuck."""
        world, _ = world_of(max_poll_interval=6.0)
        first = member(world)
        settled(world, first)
        for _record in one_by_one(first, world.call(first.records(4, 60.0, mark=False))):
            world.run(4.0)
        self.assertEqual((len(first.positions), first.rebalances), (4, 1))

    def test_stuck_program_leaves(self) -> None:
        """If this failed, a program that hangs would keep its partitions indefinitely."""
        world, server = world_of(max_poll_interval=30.0)
        first = member(world)
        settled(world, first)
        world.run(40.0)
        self.assertEqual((len(first.positions), len(server.group("g").members)), (0, 0))
        self.assertEqual(world.failure(world.loop.spawn(first.records(1, 1.0))), "MaxPollIntervalExceeded")
        take(world, first, 1)

    def test_an_evicted_member(self) -> None:
        """If this failed, a member that the group has given up would continue, or commit over its successor."""
        world, server = world_of(partitions=1, auto_commit_interval=1000.0)
        first = member(world)
        take(world, first, 3)
        group = server.group("g")
        group.leave(first.membership.member, None, world.loop.now)
        commit = world.loop.spawn(first.commit(world.core.deadline(None)))
        self.assertEqual(world.failure(commit), "CommitFailed")
        self.assertEqual(server.offsets, {})
        self.assertEqual(take(world, first, 1), [(0, 0)])  # it joined again by itself

    def test_a_refusal_that_arrives_after_the_member_has_joined_again(self) -> None:
        """If this failed, the client would forget its new member ID, and the group would wait a whole session for that
        member."""
        world, server = world_of(partitions=1)
        first = member(world, auto_commit=False)
        take(world, first, 3)
        real, held = server.request, []

        def holding(link: Any, request: Any) -> bool:  # OffsetFetch shares the connection of OffsetCommit
            return (
                held.append((link, request)) is None
                if request.api_key in (Api.OffsetCommit, Api.OffsetFetch)
                else real(link, request)
            )

        world.on_request = holding
        commit = world.loop.spawn(first.commit(world.core.deadline(None)))
        server.group("g").leave(first.membership.member, None, world.loop.now)
        while first.rebalances < 2:
            world.run(0.01)
        joined_as = first.membership.member
        world.on_request = real
        for args in held:
            real(*args)
        self.assertEqual(world.failure(commit), "CommitFailed")
        world.run(1.0)
        self.assertEqual((first.membership.member, list(server.group("g").members)), (joined_as, [joined_as]))
        self.assertEqual(take(world, first, 1), [(0, 0)])

    def test_a_commit_from_before_a_rebalance(self) -> None:
        """If this failed, a commit that waits for the coordinator would overwrite the next owner's commit after a
        rebalance."""
        world, server = world_of(partitions=1)
        first = member(world, auto_commit=False)
        take(world, first, 3)
        real, busy = server.request, [True]

        def moving(link: Any, request: Any) -> bool:
            if request.api_key != Api.OffsetCommit or not busy[0]:
                return real(link, request)
            rows = [{"partition_index": 0, "error_code": errors.NOT_COORDINATOR}]
            link.answer(request, {"topics": [{"name": "stars", "partitions": rows}]})
            return True

        world.on_request = moving
        commit = world.loop.spawn(first.commit(world.core.deadline(None)))
        world.run(1.0)
        server.group("g").leave(first.membership.member, None, world.loop.now)
        world.run(10.0)
        self.assertEqual((first.rebalances, list(first.positions)), (2, [TopicPartition("stars", 0)]))
        busy[0] = False
        self.assertEqual(world.failure(commit), "CommitFailed")
        self.assertEqual(server.offsets, {})

    def test_coordinator_moves(self) -> None:
        """If this failed, a group would not survive the death or the move of its coordinator."""
        world, server = world_of(partitions=1)
        first = member(world, auto_commit=False)
        take(world, first, 1)
        refuse, real = [3], server.request

        def moving(link: Any, request: Any) -> bool:
            if request.api_key in (Api.OffsetCommit, Api.Heartbeat) and refuse[0]:
                refuse[0] -= 1
                if refuse[0] == 2:
                    link.end()
                    return True
                rows = [{"partition_index": 0, "error_code": errors.NOT_COORDINATOR}]
                body = {"error_code": errors.NOT_COORDINATOR, "topics": [{"name": "stars", "partitions": rows}]}
                link.answer(request, body)
                return True
            return real(link, request)

        world.on_request = moving
        world.call(first.commit(world.core.deadline(None)))
        world.run(5.0)
        self.assertEqual((server.offsets, refuse[0]), ({("g", "stars", 0): 1}, 0))
        self.assertEqual((first.rebalances, list(first.positions)), (1, [TopicPartition("stars", 0)]))

    def test_nobody_coordinates(self) -> None:
        """If this failed, a program would wait silently for a group without a coordinator, or give up."""
        world, server = world_of(partitions=1)
        real = server.request

        def nobody(link: Any, request: Any) -> bool:
            if request.api_key == Api.FindCoordinator:
                link.answer(request, {"error_code": 15, "node_id": -1, "host": "", "port": -1})
                return True
            return real(link, request)

        world.on_request = nobody
        first = member(world)
        world.run(100.0)
        self.assertEqual(len(world.log), 1)
        self.assertIn("NotCoordinator", world.log[0])
        world.on_request = real
        self.assertEqual(take(world, first, 1), [(0, 0)])

    def test_new_partitions(self) -> None:
        """If this failed, partitions added to a topic, or a topic made later, would be read by nobody."""
        world, _ = world_of(partitions=1)
        first = member(world, topics=["stars", "later"])
        world.run(3.0)
        self.assertEqual(len(first.positions), 1)
        world.topic("later", 2)
        world.run(10.0)
        self.assertEqual(len(first.positions), 3)

    def test_listener(self) -> None:
        """If this failed, a program could not follow which partitions it has;
        a mistake in it must not end the member."""
        world, _ = world_of()
        calls: list[tuple[int, int]] = []

        def listener(assigned: list[TopicPartition], revoked: list[TopicPartition]) -> None:
            calls.append((len(assigned), len(revoked)))
            raise ValueError("a listener's own mistake")

        first = member(world, listener=listener)
        settled(world, first)
        settled(world, first, member(world))
        self.assertEqual(calls[0], (4, 0))
        self.assertEqual(len(world.bugs), len(calls))

    def test_refused_for_good(self) -> None:
        """If this failed, members that can never agree would wait silently."""
        world, _ = world_of()
        settled(world, member(world, assignors=["range"]))
        other = member(world, assignors=["roundrobin"])
        self.assertEqual(world.failure(world.loop.spawn(other.records(1, 30.0))), "InconsistentGroup")
        with self.assertRaises(Exception) as caught:
            member(world, assignors=["best"])
        self.assertIn("range, roundrobin", str(caught.exception))

    def test_static_member(self) -> None:
        """If this failed, a static member's restart would cause a rebalance (KIP-345)."""
        world, server = world_of()
        first = member(world, instance="one")
        settled(world, first)
        generation = server.group("g").generation
        world.call(first.leave(5.0))
        settled(world, member(world, instance="one"))
        self.assertEqual(server.group("g").generation, generation)

    def test_a_loop_that_is_left(self) -> None:
        """If this failed, a program's second loop would get no record of the partitions that its first one
        had, for minutes."""
        world, server = world_of(partitions=2)
        first = member(world)
        settled(world, first)
        records = one_by_one(first, world.call(first.records(5, 9.0, mark=False)))
        done = [(record.partition, record.offset) for record in (next(records), next(records), next(records))][:2]
        first.dropped = True
        second = member(world)
        settled(world, second)
        self.assertEqual(len(server.group("g").members), 1)
        everything = {(partition, offset) for partition in range(2) for offset in range(10)}
        self.assertEqual({*take(world, second, 18)}, everything - {*done})

    def test_shut(self) -> None:
        """If this failed, a client that is closed would leave its group waiting for a whole session."""
        world, server = world_of()
        settled(world, member(world))
        world.call(world.core.shut(world.loop.now + 5))
        self.assertEqual(len(server.group("g").members), 0)
        world.run(10.0)
        self.assertEqual(world.bugs, [])


class OutsiderTests(SynchronousTestCase):
    """Programs that inspect groups without being members."""

    def test_connections(self) -> None:
        """If this failed, inspecting a thousand groups would authenticate two thousand times,
        and keep a thousand connections."""
        world, _coordinator = world_of()
        coordinators = [NonMemberCoordinator(world.core.cluster, name) for name in ("a", "b", "c")]
        used = {
            world.call(coordinator.connection(lane, world.core.deadline(None)))
            for coordinator in coordinators
            for lane in ("main", "commit")
        }
        coordinators[0].close()
        self.assertEqual([connection.closed for connection in used], [None])

    def test_missing_topic_permission(self) -> None:
        """If this fails, a user who lacks a topic's permission is told to add the group's, which does not help."""
        world, _coordinator = world_of(user="al", password="secret")
        coordinator, tp = NonMemberCoordinator(world.core.cluster, "g"), TopicPartition("stars", 0)
        code, deadline = errors.TOPIC_AUTHORIZATION_FAILED, world.core.deadline(None)
        response = {"topics": [{"name": "stars", "partitions": [{"partition_index": 0, "error_code": code}]}]}
        self.patch(coordinator, "call", mock.AsyncMock(return_value=response))
        with self.assertRaisesRegex(NotAuthorised, "acl add al read topic stars"):
            world.call(commit(coordinator, {tp: CommittedOffset(1)}, deadline))
        with self.assertRaisesRegex(NotAuthorised, "acl add al read topic stars"):
            world.call(fetch_committed(coordinator, [tp], deadline))
        with self.assertRaisesRegex(NotAuthorised, "the broker's reason"):
            coordinator.refused(code, ": the broker's reason")
        with self.assertRaisesRegex(NotAuthorised, "acl add al read group g"):
            coordinator.refused(errors.GROUP_AUTHORIZATION_FAILED, topic="stars")


class HandOverTests(SynchronousTestCase):
    """A second member joins while the program of the first has records of both partitions."""

    def members(self) -> Iterator[tuple[World, GroupConsumer, dict[str, Any]]]:
        for options in ({}, {"assignors": ["cooperative-sticky"]}, {"protocol": "consumer"}):
            world = World(**{**BEAT, "rebalance_timeout": 20.0})
            world.topic("stars", 2)
            for log in world.logs.values():
                log.append(build_batch([(None, b"", (), 0)] * 4))
            AssigningCoordinator(world) if "protocol" in options else Coordinator(world)
            first = member(world, **options)
            settled(world, first)
            world.run(1.0)
            yield world, first, options
            self.assertEqual(world.bugs, [])

    def test_a_partition_moves_after_its_batch(self) -> None:
        """If this failed, two members would work on one key at once,
        or one would be evicted while it finishes its records."""
        for world, first, options in self.members():
            self.assertEqual(len(take(world, first, 8)), 8)
            second = member(world, **options)
            world.run(12.0)  # two sessions
            self.assertEqual(second.positions, {})
            first.poll()
            settled(world, first, second, seconds=8.0)
            self.assertEqual((world.call(second.records(8, 2.0)), world.log), ([], []))

    def test_a_loop_gets_no_more_records(self) -> None:
        """If this failed, a rebalance would wait for all records that a loop has fetched,
        and not only for the current one."""
        world, first, _given = next(self.members())
        loop = one_by_one(first, world.call(first.records(8, 1.0, mark=False)))
        current = next(loop)
        second = member(world)
        world.run(3.0)
        self.assertEqual((list(loop), second.positions), ([], {}))
        settled(world, first, second, seconds=8.0)
        world.run(1.0)
        rest = [(record.partition, record.offset) for reader in (first, second) for record in reader.poll()]
        self.assertEqual(sorted([*rest, current[1:3]]), [(partition, n) for partition in range(2) for n in range(4)])

    def test_a_program_that_hangs(self) -> None:
        """If this failed, one stuck handler would stop the whole group, or the overlap would go unnoticed."""
        for world, first, options in self.members():
            take(world, first, 8)
            second = member(world, **options)
            self.assertEqual([offset for _partition, offset in take(world, second, 4)], [0, 1, 2, 3])
            self.assertIn("still being handled after 15 s", world.log[0])
