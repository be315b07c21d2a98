"""Shards over a simulated disk: loading in slices, damage, and a state that the next coordinator finds again."""

from collections.abc import Callable
from functools import partial
from typing import Any

from crc32c import crc32c
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators import consumer_groups, group_sweeps
from nebula.broker.coordinators import shard as shards_module
from nebula.broker.coordinators.consumer_groups import GroupShard, GroupShards
from nebula.broker.coordinators.shard import RETRY_S
from nebula.broker.disk.space import Room
from nebula.broker.replicas.appends import ReplicasLost
from nebula.broker.replicas.replica import Replica
from nebula.cluster.groups import Cause, Committed, Group, GroupError, GroupSettings, JoinRequest, JoinResult, Rebalance
from nebula.cluster.groups import records as formats
from nebula.cluster.groups.assigned import ConsumedTopic
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerHeartbeat
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import NotLeading, TopicPartition
from nebula.raft import Overloaded
from nebula.records.batch import read_header, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch, read_records
from nebula.storage import NebulaLog
from nebula.wire import errors
from tests.broker.replicas.test_replica import failing
from tests.cluster.outcomes import asked, code
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier

TIER = "quick"

SWEEP_S = GroupSettings().sweep_s
WEEK_MS = GroupSettings().retention_ms
Offsets = dict[str, dict[tuple[str, int], Committed]]


def note(done: Deferred[None], codes: list[int]) -> None:
    """Add Kafka's error code to `codes` when it is over, or 0."""
    done.addCallbacks(lambda _none: codes.append(0), lambda failure: codes.append(failure.value.kafka_code))


class ShardTestCase(SynchronousTestCase):
    """A node whose partition 1 holds groups."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        self.time = 0.0
        self.wall = 7
        self.turns: list[Callable[[], object]] = []
        self.heard: list[Rebalance] = []
        self.replica = self.node.open(1)
        self.shards = self.fresh()

    def fresh(self) -> GroupShards:
        """A coordinator that knows nothing yet."""
        ids = iter(range(1000))
        settings = GroupSettings(initial_delay_s=0.0, is_retention_set=True)
        return GroupShards(settings, self, lambda: str(next(ids)), self.heard.append)

    # The shards' clock.

    def seconds(self) -> float:
        return self.time

    doubt = 0

    def doubt_ms(self) -> int:
        return self.doubt

    def wall_ms(self) -> int:
        return self.wall

    def callLater(self, delay: float, call: Callable[..., object], *args: object) -> Any:
        self.turns.append(partial(call, *args))

    def loaded(self, shards: GroupShards | None = None, replica: Replica | None = None) -> GroupShard:
        """The shard, after as many turns as it takes."""
        shards = shards or self.shards
        shards.follow(0, replica or self.replica)
        while self.turns:
            self.turns.pop(0)()
        found = shards.get(0)
        assert found is not None
        return found

    def commit(self, shard: GroupShard, group: str, offset: int, partition: int = 0, drain: bool = True) -> list[int]:
        codes: list[int] = []
        note(shard.commit(shard.group(group), {("t", partition): Committed(offset, -1, "", self.wall)}), codes)
        if drain:
            self.node.run()
        return codes

    def state(self, shard: GroupShard) -> Any:
        return {
            name: (group.offsets, group.generation, group.state, [(m.member_id, m.assignment) for m in group.roster])
            for name, group in shard.groups.items()
        }

    def join(self, shard: GroupShard, name: str, host: str = "/h", size: int = 1) -> list[JoinResult]:
        answers: list[JoinResult] = []
        ask = JoinRequest("", None, "c", host, 10_000, 60_000, "consumer", (("range", b"m" * size),), False)
        asked(shard.group(name).join, ask, self.time, answers.append)
        self.node.run()
        return answers


class LoadingTests(ShardTestCase):
    """From the log into memory."""

    def test_live_state_is_found_again(self) -> None:
        """Broken: after a change of coordinators a group is elsewhere than it was (gotcha 31)."""
        shard = self.loaded()
        for offset in range(20):
            self.commit(shard, "a", offset, offset % 3)
            self.commit(shard, "b", 100 + offset)
        (joined,) = self.join(shard, "c")
        done: list[Any] = []
        shard.group("c").sync(joined.member_id, None, 1, (None, None), {joined.member_id: b"x"}, 0.0, done.append)
        self.node.run()
        shard.forget(shard.group("a"), [("t", 1)])
        shard.delete(shard.group("b"))
        self.node.run()
        self.assertEqual(set(shard.groups), {"a", "c"})
        self.assertEqual(self.state(self.loaded(self.fresh())), self.state(shard))

    def test_a_name_as_long_as_can_be(self) -> None:
        """If this failed, a client with such a name would make groups that cannot be stored,
        and errors in the node's log."""
        shard = self.loaded()
        answers: list[JoinResult] = []
        ask = JoinRequest(
            "", "i" * 32_767, "c" * 32_767, "/h", 10_000, 60_000, "t" * 32_767, (("p" * 32_767, b""),), False
        )
        shard.group("g" * 32_767).join(ask, self.time, answers.append)
        codes: list[Any] = []
        (joined,) = answers
        shard.group("g" * 32_767).sync(joined.member_id, None, 1, (None, None), {}, self.time, codes.append)
        self.node.run()
        self.assertEqual(code(codes[0]), 0)
        self.assertEqual(self.state(self.loaded(self.fresh())), self.state(shard))

    def test_in_slices(self) -> None:
        """Broken: a node that becomes coordinator of a big partition stands still for all its other clients."""
        shard = self.loaded()
        for number in range(60):
            self.commit(shard, f"g{number}", number)
        self.patch(shards_module, "SLICE_BYTES", 1000)
        again = self.fresh()
        again.follow(0, self.replica)
        turns = 1
        while self.turns:
            self.assertIsNone(again.get(0))
            self.assertTrue(again.loading)
            self.turns.pop(0)()
            turns += 1
        found = again.get(0)
        assert found is not None
        self.assertEqual(self.state(found), self.state(shard))
        size = self.replica.log.size_bytes
        self.assertGreater(turns, size // 1000)
        self.assertLess(turns, 4 * size // 1000)

    def test_shards_that_come_one_by_one_share_a_slice(self) -> None:
        """Broken: a node that takes over many shards loads a slice of each in one turn."""
        self.commit(self.loaded(), "g", 1)
        self.patch(shards_module, "SLICE_BYTES", 2 * self.replica.log.size_bytes)
        again = self.fresh()
        for index in range(10):
            again.follow(index, self.replica)
        self.assertIn(len(again.all()), range(1, 5))
        while self.turns:
            self.turns.pop(0)()
        self.assertEqual(len(again.all()), 10)

    def test_many_small_ones_share_a_turn(self) -> None:
        """Broken: the death of a node with fifty small shards costs fifty turns."""
        for index in range(10):
            self.shards.follow(index, self.node.open(index + 10))
        self.assertEqual((len(self.shards.all()), self.turns), (10, []))

    def test_strange_records(self) -> None:
        """Broken: a client that writes into the topic keeps the groups of a partition from loading."""
        shard = self.loaded()
        self.commit(shard, "a", 5)
        rows = [(None, b"v"), (b"", b"v"), (b"\0\1", b"v"), (b"\0\2\0\1g", b"v"), (formats.group_key("h"), b"\0\3\0")]
        for row in rows:
            batch = build_batch([(*row, (), 0)])
            self.replica.append_then(batch, read_header(batch), lambda _offset, _error: None)
            self.node.run()
        broken = bytearray(build_batch([(formats.offset_key("a", "t", 0), b"v", (), 0)]))
        broken[-3:] = b"\xff\xff\xff"
        broken[17:21] = crc32c(bytes(broken[21:])).to_bytes(4, "big")
        self.replica.append_then(broken, read_header(broken), lambda _offset, _error: None)
        self.node.run()
        self.commit(shard, "b", 6)
        again = self.loaded(self.fresh())
        self.assertEqual(
            {name: group.offsets["t", 0].offset for name, group in again.groups.items() if group.offsets},
            {"a": 5, "b": 6},
        )

    def test_damage_stops_the_partition(self) -> None:
        """Broken: bit rot in the groups' log is taken for offsets, or ends the whole node's ticks."""
        self.patch(NebulaLog, "is_alone", False)
        shard = self.loaded()
        for number in range(20):
            self.commit(shard, f"group{number}", number)
        names = [f"/d/partitions/00000001-t-1/{name}" for name in self.disk.listdir("/d/partitions/00000001-t-1")]
        (name,) = [name for name in names if b"group11" in self.disk.read_file(name)]
        file = self.disk.open(name)
        file.pwritev([b"G"], self.disk.read_file(name).index(b"group11"))
        again = self.fresh()
        again.follow(0, self.replica)
        while self.turns:
            self.turns.pop(0)()
        self.assertEqual((self.node.broken, again.get(0), again.loading), ([self.replica], None, False))
        again.follow(0, None)
        self.assertEqual(again.all(), [])

    def test_a_read_that_fails_once(self) -> None:
        """Broken: one refused read keeps all groups of a partition from being served until the next election."""
        shard = self.loaded()
        self.commit(shard, "g", 1)
        kept = self.replica.read
        self.patch(self.replica, "read", lambda offset, size: failing())
        again = self.fresh()
        again.follow(0, self.replica)
        self.assertEqual((again.get(0), again.loading, self.turns), (None, True, []))
        self.patch(self.replica, "read", kept)
        self.time += RETRY_S
        again.tick()
        found = again.get(0)
        assert found is not None
        self.assertEqual(self.state(found), self.state(shard))

    def test_the_later_write_of_two_transactions_wins(self) -> None:
        """If this failed, the order of the markers would decide which offset the next coordinator finds."""
        shard = self.loaded()
        for name, producers, markers in (("a", (1, 2), (1, 2)), ("b", (3, 4), (4, 3))):
            for producer in producers:
                shard.commit(shard.group(name), {("t", 0): Committed(producer, -1, "", 7)}, ProducerEpoch(producer, 0))
            for producer in markers:
                marker = end_batch(producer, 0, TransactionEnd(True, 1), 7)
                self.replica.appends.end_transaction(marker, lambda _offset, _error: None)
            self.node.run()
            self.assertEqual(self.loaded(self.fresh()).groups[name].offsets["t", 0].offset, producers[-1])


class LeadershipTests(ShardTestCase):
    """A coordinator that is none any more."""

    def test_an_offset_is_told_once_it_is_committed(self) -> None:
        """If this failed, a consumer would go on at an offset that the next coordinator does not know,
        and another one before it."""
        shard = self.loaded()
        codes = self.commit(shard, "g", 1, drain=False)
        self.assertEqual((codes, dict(shard.group("g").offsets)), ([], {}))
        self.node.run()
        self.assertEqual((codes, list(shard.group("g").offsets)), ([0], [("t", 0)]))

    def test_a_stopped_partition_has_no_coordinator(self) -> None:
        """Broken: the groups of a broken or deleted partition are served on from memory, and nothing is committed."""
        shard = self.loaded()
        waiting = self.join(shard, "g")
        self.assertEqual(len(waiting), 1)
        codes = self.commit(shard, "g", 1, drain=False)
        confirmed = self.replica.confirmed()
        self.replica.close()
        self.failureResultOf(confirmed, NotLeading)
        self.assertEqual((codes, self.shards.get(0), shard.alive), ([errors.NOT_COORDINATOR], None, False))
        self.assertEqual(self.commit(shard, "g", 2), [errors.NOT_COORDINATOR])
        self.shards.follow(0, None)
        self.assertEqual(shard.group("g").state, "Dead")

    def test_a_later_term_is_another_shard(self) -> None:
        """Broken: a coordinator that was deposed and elected again writes what it believed before."""
        shard = self.loaded()
        shard.term -= 1
        self.assertEqual(self.commit(shard, "g", 1), [errors.NOT_COORDINATOR])
        self.assertIsNone(self.shards.get(0))


class RefusedWriteTests(ShardTestCase):
    """A log that takes nothing for now."""

    def test_a_full_disk(self) -> None:
        """If this failed, one group whose last member falls silent while the disk is full would end the time of all
        others, a commit would be answered by a closed connection, or it would wait for space for producers."""
        shard = self.loaded()
        for name in ("a", "b"):
            self.join(shard, name)
        space = self.node.drain.space
        space.full, space.room = True, Room.MARKERS
        self.time = 11.0
        self.shards.tick()
        self.assertEqual([shard.group(name).state for name in ("a", "b")], ["Empty", "Empty"])
        self.assertEqual(self.commit(shard, "a", 1), [errors.COORDINATOR_NOT_AVAILABLE])
        self.assertEqual(shard.group("a").offsets.in_flight, {})
        space.room, self.replica.tp = Room.STATE, TopicPartition("__consumer_offsets", 0)
        self.assertEqual(self.commit(shard, "a", 1), [0])

    def test_too_few_replicas(self) -> None:
        """If this failed, min.insync.replicas as a default of all topics would end groups where a replica is away."""
        shard = self.loaded()
        self.replica.min_durable = 2
        self.assertEqual(self.commit(shard, "a", 1), [errors.COORDINATOR_NOT_AVAILABLE])
        self.assertEqual(shard.group("a").offsets.in_flight, {})

    def test_committed_on_fewer_replicas_than_asked_for(self) -> None:
        """If this failed, a coordinator would go on without an offset that its log holds,
        and the next one would have it."""
        shard = self.loaded()
        append = self.replica.append_then

        def lost(batch: Any, header: Any, done: Any) -> None:
            append(batch, header, lambda offset, _error: done(offset, ReplicasLost()))

        self.patch(self.replica, "append_then", lost)
        self.assertEqual(self.commit(shard, "a", 5), [0])
        self.assertEqual(self.state(self.loaded(self.fresh())), self.state(shard))


class DeletionTests(ShardTestCase):
    """Groups that go."""

    def test_a_commit_on_its_way_goes_along(self) -> None:
        """Broken: an offset that was being committed comes back after its group was deleted (gotcha 31)."""
        shard = self.loaded()
        self.commit(shard, "g", 1, drain=False)
        codes: list[int] = []
        note(shard.delete(shard.group("g")), codes)
        self.assertEqual(shard.group("g").state, "Dead")
        self.node.run()
        self.assertEqual((codes, shard.groups), ([0], {}))
        self.assertEqual(self.loaded(self.fresh()).groups, {})

    def test_by_two_at_once(self) -> None:
        """If this failed, the second of two administrators would be told of members that are not there."""
        shard = self.loaded()
        self.commit(shard, "g", 1)
        codes: list[int] = []
        for _ in range(2):
            note(shard.delete(shard.group("g")), codes)
        self.node.run()
        self.assertEqual(codes, [errors.COORDINATOR_NOT_AVAILABLE, 0])

    def test_with_members(self) -> None:
        """Broken: a running group is deleted."""
        shard = self.loaded()
        self.join(shard, "g")
        codes: list[int] = []
        note(shard.delete(shard.group("g")), codes)
        self.assertEqual((codes, len(shard.group("g").members)), ([errors.NON_EMPTY_GROUP], 1))

    def test_nothing_is_left_of_nothing(self) -> None:
        """Broken: requests that are refused fill the memory with groups, or groups without offsets stay for ever."""
        shard = self.loaded()
        group = shard.group("refused")
        shard.tidy(group)
        self.assertEqual(shard.groups, {})
        (joined,) = self.join(shard, "g")
        shard.group("g").leave(joined.member_id, None, self.time)
        self.node.run()
        self.commit(shard, "kept", 1)
        self.time += SWEEP_S
        self.shards.tick()
        self.node.run()
        self.assertEqual(set(shard.groups), {"kept"})
        self.assertEqual(set(self.loaded(self.fresh()).groups), {"kept"})

    @in_tier("gate")
    def test_a_topic_that_many_groups_read(self) -> None:
        """If this failed, deleting a topic would stop its groups' coordinators for seconds,
        or take offsets of the topic that was made again under its name."""
        shard = self.loaded()
        for number in range(200):
            self.commit(shard, f"g{number}", 1)
        self.shards.sweeps.topic_deleted("t", b"t" * 16, self.wall)
        self.wall += 1
        self.commit(shard, "again", 2)
        wrote: list[int] = []
        while any(group.offsets for name, group in shard.groups.items() if name != "again"):
            before = self.replica.raft.end().offset
            self.shards.tick()
            self.node.run()
            wrote.append(self.replica.raft.end().offset - before)
        self.assertEqual(sum(wrote), 200)
        self.assertLess(max(wrote), 100)
        self.assertEqual(shard.group("again").offsets["t", 0].offset, 2)

    def test_a_deletion_that_is_heard_late(self) -> None:
        """If this failed, a node that starts, and applies old deletions again,
        would take the offsets of the topics that were made since: their groups would read everything again."""
        shard, place = self.loaded(), ("t", 0)
        shard.commit(shard.group("g"), {place: Committed(7, -1, "", self.wall, b"2" * 16)})
        self.node.run()
        for topic_id, left in ((b"1" * 16, [place]), (b"2" * 16, [])):
            self.shards.sweeps.topic_deleted("t", topic_id, self.wall + 1000)
            for _ in range(3):
                self.shards.tick()
                self.node.run()
            self.assertEqual(list(shard.group("g").offsets), left)

    def test_a_deleted_topic_with_many_offsets(self) -> None:
        """If this failed, their deletion would hold the node up,
        or take those of a new topic of the same name along."""
        self.patch(group_sweeps, "MAX_DELETED_AT_ONCE", 2)
        self.patch(group_sweeps, "UNITS_PER_TICK", 10)
        shard = self.loaded()
        group, (old, new) = shard.group("g"), (Committed(7, -1, "", self.wall, bytes([n]) * 16) for n in (1, 2))
        shard.commit(group, {("t", n): old for n in range(6)})
        self.node.run()
        self.shards.sweeps.topic_deleted("t", old.topic_id, self.wall)
        self.shards.tick()
        self.node.run()
        self.assertEqual([n for _t, n in group.offsets], [2, 3, 4, 5])
        self.patch(shard, "topic", lambda _name: ConsumedTopic(new.topic_id, 6))
        shard.commit(group, {("t", 5): new})
        self.node.run()
        shard.commit(group, {("t", 2): new})  # it is on its way at the next tick
        for _ in range(3):
            self.shards.tick()
            self.node.run()
        self.assertEqual(group.offsets, {("t", 2): new, ("t", 5): new})

    def test_not_all_at_once(self) -> None:
        """Broken: ten thousand groups that run out at once hold the node up while their deletions are written."""
        shard = self.loaded()
        for number in range(5):
            (joined,) = self.join(shard, f"g{number}")
            shard.group(f"g{number}").leave(joined.member_id, None, self.time)
        self.node.run()
        self.patch(group_sweeps, "UNITS_PER_TICK", 20)
        self.time += SWEEP_S
        for left in (3, 1, 0, 0):
            self.shards.tick()
            self.node.run()
            self.assertEqual(len(shard.groups), left)

    def test_offsets_without_a_topic_id_are_judged_by_name_and_time(self) -> None:
        """If this failed, a topic's deletion would remove offsets of its successor, or of another topic."""
        shard = self.loaded()
        times = {("t", 0): 5, ("t", 1): 6, ("u", 0): 5}
        shard.commit(shard.group("g"), {tp: Committed(1, -1, "", time_ms) for tp, time_ms in times.items()})
        self.node.run()
        self.shards.sweeps.topic_deleted("t", b"t" * 16, 5)
        self.shards.tick()
        self.node.run()
        self.assertEqual([*shard.group("g").offsets], [("t", 1), ("u", 0)])

    def test_an_offset_in_flight_is_deleted_too(self) -> None:
        """If this failed, an offset would appear after its deletion was acknowledged."""
        shard = self.loaded()
        self.commit(shard, "g", 1, drain=False)
        shard.forget(shard.group("g"), [("t", 0)])
        self.node.run()
        self.assertEqual((shard.group("g").offsets, self.loaded(self.fresh()).groups), ({}, {}))


class ExpiryTests(ShardTestCase):
    """Offsets that nobody needs any more (gotcha 44)."""

    def later(self, wall_ms: int, shards: GroupShards | None = None) -> None:
        """So much time passes, and a sweep is due."""
        self.wall += wall_ms
        self.time += SWEEP_S
        (shards or self.shards).tick()
        self.node.run()

    def test_a_group_for_each_start_of_a_process(self) -> None:
        """If this failed, frameworks that make such groups would fill a coordinator until it refuses
        everybody's new groups."""
        shard = self.loaded()
        for number in range(30):
            self.commit(shard, f"anonymous.{number}", 1)
            self.later(WEEK_MS // 10)
            self.assertLessEqual(len(shard.groups), 10)
        self.assertEqual(set(self.loaded(self.fresh()).groups), set(shard.groups))

    def test_the_next_coordinator_goes_on_counting(self) -> None:
        """If this failed, offsets would live for ever in a cluster whose coordinators move more often than once a week,
        or the offsets of a group that has just stopped would go."""
        shard = self.loaded()
        (joined,) = self.join(shard, "g")
        self.commit(shard, "g", 1)
        self.later(WEEK_MS * 2)
        self.assertEqual(len(shard.group("g").offsets), 1)
        self.assertNotIn(joined.member_id, shard.group("g").members, "its session has just ended")
        self.node.run()
        for groups in ({"g"}, set()):
            again = self.fresh()
            shard = self.loaded(again)
            self.later(WEEK_MS // 2 + 1, again)
            self.assertEqual(set(shard.groups), groups)
        self.assertEqual(self.loaded(self.fresh()).groups, {})

    def test_while_clocks_disagree(self) -> None:
        """If this failed, a coordinator whose clock may be the wrong one would delete offsets by it."""
        shard = self.loaded()
        self.commit(shard, "g", 1)
        for doubt, groups in ((2 * WEEK_MS, {"g"}), (0, set())):
            self.doubt = doubt
            self.later(doubt)
            self.assertEqual(set(shard.groups), groups)

    def test_a_commit_at_the_last_moment(self) -> None:
        """If this failed, an offset that was committed while its predecessor expires would go with it."""
        shard = self.loaded()
        self.commit(shard, "g", 1)
        self.wall += WEEK_MS
        self.commit(shard, "g", 2, drain=False)
        self.later(0)
        self.assertEqual(shard.group("g").offsets["t", 0].offset, 2)
        self.assertEqual(self.loaded(self.fresh()).group("g").offsets["t", 0].offset, 2)

    def test_more_than_a_batch(self) -> None:
        """If this failed, a group of many partitions would stop the node when it expires, or never be gone."""
        self.patch(group_sweeps, "MAX_DELETED_AT_ONCE", 3)
        shard = self.loaded()
        for partition in range(8):
            self.commit(shard, "g", 1, partition)
        self.later(WEEK_MS)
        self.assertEqual(len(shard.groups), 1)
        self.later(0)
        self.assertEqual(shard.groups, {})

    def test_while_nothing_can_be_written(self) -> None:
        """If this failed, a sweep without a majority would try the same offsets again and again within one turn."""
        self.patch(group_sweeps, "MAX_DELETED_AT_ONCE", 1)
        shard = self.loaded()
        self.commit(shard, "g", 1, 0)
        self.commit(shard, "g", 1, 1)
        tries: list[int] = []

        def overloaded(*_arguments: Any) -> None:
            tries.append(1)
            raise Overloaded

        self.patch(self.replica, "append_then", overloaded)
        self.later(WEEK_MS)
        self.assertEqual((len(tries), len(shard.group("g").offsets), shard.group("g").offsets.in_flight), (1, 2, {}))


class MemoryTests(ShardTestCase):
    """What groups may take of the node's memory is bounded in bytes."""

    def test_every_byte_is_given_back(self) -> None:
        """If this failed, a coordinator would refuse new groups one day, with next to none there."""
        shard = self.loaded()
        (joined,) = self.join(shard, "g")
        shard.group("g").sync(
            joined.member_id, None, 1, (None, None), {joined.member_id: b"x" * 99}, 0.0, lambda _s: None
        )
        for partition in range(3):
            self.commit(shard, "g", 1, partition)
            self.commit(shard, "simple", 1, partition)
        shard.forget(shard.group("g"), [("t", 1)])
        self.node.run()
        self.assertEqual(self.loaded(self.fresh()).nbytes, shard.nbytes)
        shard.group("g").leave(joined.member_id, None, self.time)
        self.node.run()
        self.commit(shard, "g", 2, drain=False)  # on its way while the group is deleted
        for name in ("g", "simple"):
            shard.delete(shard.group(name))
        self.node.run()
        self.assertEqual((shard.groups, shard.nbytes), ({}, 0))

    def test_when_there_is_no_room(self) -> None:
        """If this failed, strangers could fill a node with groups until it ends,
        or end the commits of those that were there."""
        shard = self.loaded()
        self.commit(shard, "g", 1)
        self.shards.max_bytes = shard.nbytes - 1
        refused = self.assertRaises(GroupError, shard.group, "new")
        self.assertEqual(refused.kafka_code, errors.GROUP_MAX_SIZE_REACHED)
        self.assertEqual(self.commit(shard, "g", 1, partition=1), [0])
        self.shards.max_bytes = shard.nbytes * 2 // 3
        self.assertEqual(self.commit(shard, "g", 1, partition=2), [errors.INVALID_COMMIT_OFFSET_SIZE])
        self.assertEqual(self.commit(shard, "g", 2, partition=1), [0])
        self.assertEqual(code(self.join(shard, "g")[0]), errors.GROUP_MAX_SIZE_REACHED)

    def test_one_address_does_not_take_all(self) -> None:
        """Broken: whoever joins hundreds of groups with half a megabyte each takes the node's memory,
        or keeps other members out."""
        self.patch(consumer_groups, "MAX_MEMBERS_BYTES", 100_000)
        shard = self.loaded()

        def accepted(host: str) -> int:
            size = shard.nbytes
            for number in range(20):
                self.join(shard, f"{host}{number}", host, 10_000)
                shard.tidy(shard.group(f"{host}{number}"))
            return round((shard.nbytes - size) / 10_000)

        self.assertEqual([accepted(host) for host in ("/a", "/b", "/c", "/d")], [5, 5, 2, 1])
        self.assertEqual(shard.members_bytes.total(), sum(g.nbytes for g in shard.groups.values()))


class TimeTests(ShardTestCase):
    """Alarms."""

    def test_only_groups_with_something_due_are_looked_at(self) -> None:
        """Broken: ten thousand idle groups cost ten thousand looks a tick."""
        shard = self.loaded()
        for number in range(100):
            self.commit(shard, f"idle{number}", 1)
        (joined,) = self.join(shard, "g")
        looked: list[str] = []
        plain = Group.tick

        def tick(group: Group, now: float) -> None:
            looked.append(group.name)
            plain(group, now)

        self.patch(Group, "tick", tick)
        self.time = 5.0
        self.shards.tick()
        self.assertEqual(looked, [])
        self.time = 11.0
        self.shards.tick()
        self.assertEqual((set(looked), shard.group("g").state), ({"g"}, "Empty"))
        self.assertEqual(self.heard[-1].text, f"member {joined.member_id} sent no heartbeat for 11.0 s")
        self.assertEqual(self.shards.causes, {Cause.JOINED: 1, Cause.SESSION: 1})


class BothProtocolsTests(ShardTestCase):
    """Groups that change their protocol, as the next coordinator finds them."""

    def begin(self, shard: GroupShard, member_id: str = "a") -> None:
        ask = ConsumerHeartbeat(member_id, 0, rebalance_ms=1, topics=frozenset(("t",)), owned=frozenset())
        answers: list[Any] = []
        shard.consumer_group("g").heartbeat(ask, self.time, answers.append)
        self.node.run()
        self.assertEqual(code(answers[0]), 0)

    def kinds(self) -> set[int]:
        """The kinds of all records about groups in the log, offsets apart."""
        newest: dict[bytes, bytes | None] = {}
        for chunk in self.replica.read(0, 1 << 20):
            for at, _header in walk(chunk):
                newest |= {bytes(record.key or b""): record.value for record in read_records(chunk, at)}
        return {int.from_bytes(key[:2], "big") for key, value in newest.items() if value is not None} - {1}

    def test_from_classic_to_consumer_and_back(self) -> None:
        """Broken: the log has two groups of one name, and the next coordinator takes the wrong one,
        or loses the offsets."""
        shard = self.loaded()
        (joined,) = self.join(shard, "g")
        self.commit(shard, "other", 1)
        shard.group("g").leave(joined.member_id, None, self.time)
        self.node.run()
        shard.commit(shard.any_group("g"), {("t", 0): Committed(5, -1, "", 7)})
        self.node.run()
        self.assertEqual(self.kinds(), {2})
        self.begin(shard)
        self.assertEqual(self.kinds(), {3, 5, 6, 7, 8})
        found = self.loaded(self.fresh()).groups["g"]
        self.assertIsInstance(found, ConsumerGroup)
        self.assertEqual((list(found.members), found.offsets[("t", 0)].offset), (["a"], 5))
        leaving: list[Any] = []
        shard.consumer_group("g").heartbeat(ConsumerHeartbeat("a", -1), self.time, leaving.append)
        (joined,) = self.join(shard, "g")
        shard.group("g").sync(joined.member_id, None, joined.generation, (None, None), {}, self.time, leaving.append)
        self.node.run()
        self.assertEqual(self.kinds(), {2})
        found = self.loaded(self.fresh()).groups["g"]
        self.assertIsInstance(found, Group)
        self.assertEqual(found.offsets[("t", 0)].offset, 5)

    def test_a_deleted_group_leaves_nothing(self) -> None:
        """Broken: a deleted group is back after the next election, or its memory is lost."""
        shard = self.loaded()
        self.begin(shard)
        codes: list[int] = []
        note(shard.delete(shard.groups["g"]), codes)
        self.assertEqual(codes, [errors.NON_EMPTY_GROUP])
        shard.consumer_group("g").heartbeat(ConsumerHeartbeat("a", -1), self.time, lambda _answer: None)
        note(shard.delete(shard.groups["g"]), codes)
        self.node.run()
        self.assertEqual((codes[1:], self.kinds(), shard.nbytes, +shard.members_bytes), ([0], set(), 0, {}))
