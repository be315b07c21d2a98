"""Members of a group whose coordinator assigns (KIP-848), against the server's own state machine."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.membership.coordinated_group import OLD_BROKER, CoordinatedGroupConsumer
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.world import World
from tests.support.apis import Api

TIER = "quick"


class CoordinatedGroupTests(SynchronousTestCase):
    """One group "g" of topic "stars"."""

    def begin(self, partitions: int = 4, **settings: Any) -> None:
        self.world = World(**{"session_timeout": 6.0, "rebalance_timeout": 10.0, **settings})
        self.fill("stars", partitions)
        self.server = AssigningCoordinator(self.world)
        self.addCleanup(lambda: self.assertEqual(self.world.bugs, []))

    def fill(self, topic: str, partitions: int) -> None:
        self.world.topic(topic, partitions)
        for index in range(partitions):
            for n in range(10):
                self.world.logs[topic, index].append(build_batch([(None, str(n).encode(), (), 0)]))

    def member(self, *topics: str, **options: Any) -> CoordinatedGroupConsumer:
        core = self.world.core
        overrides = Consume(group="g", protocol="consumer", **options)
        consumer = self.world.call(core.consumer(topics or ["stars"], core.deadline(None), overrides))
        assert isinstance(consumer, CoordinatedGroupConsumer)
        return consumer

    def take(self, reader: CoordinatedGroupConsumer, count: int) -> list[tuple[int, int]]:
        """(partition, offset) of the next `count` records."""
        positions: list[tuple[int, int]] = []
        while len(positions) < count:
            records = self.world.call(reader.records(count - len(positions), 60.0))
            self.assertTrue(records)
            positions += [(record.partition, record.offset) for record in records]
        return positions

    def wait_for(self, shares: list[int], *members: CoordinatedGroupConsumer) -> None:
        """Let time pass until they read so many partitions each. No partition ever has two readers."""
        for _ in range(300):
            partitions = [tp for member in members for tp in member.positions]
            self.assertEqual(len(partitions), len(set(partitions)))
            if [len(member.positions) for member in members] == shares:
                return
            self.world.run(0.1)
        raise AssertionError([list(member.positions) for member in members])

    def test_alone(self) -> None:
        """If this failed, the only member would not read everything from the start, or not from the first answer on."""
        self.begin()
        started_at = self.world.loop.now
        reader = self.member()
        self.assertEqual(sorted(self.take(reader, 40)), [(partition, n) for partition in range(4) for n in range(10)])
        self.assertLess(self.world.loop.now - started_at, 0.5)

    def test_a_topic_that_is_created_later(self) -> None:
        """If this failed, a member would wait for its next heartbeat to get a new topic."""
        self.begin()
        self.member("moons", "stars")
        self.world.run(2)
        self.fill("moons", 1)
        self.server.calls.clear()
        self.world.run(0.6)
        self.assertIn(["moons", "stars"], [body.get("subscribed_topic_names") for _api, body in self.server.calls])

    def test_shared(self) -> None:
        """If this failed, a member that joins would read what another one still has,
        or one that stays would stop meanwhile."""
        self.begin()
        first = self.member()
        self.wait_for([4], first)
        kept = dict(first.positions)
        second = self.member()
        self.wait_for([2, 2], first, second)
        self.assertTrue(all(kept[tp] is position for tp, position in first.positions.items()))
        self.world.call(first.leave(5.0))
        self.wait_for([4], second)
        self.assertEqual(list(self.server.members.members), [second.membership.member])

    def test_the_next_owner_continues_at_the_position(self) -> None:
        """If this failed, the next reader of a partition would begin before what was done, or behind it."""
        self.begin(auto_commit_interval=1000.0)
        first = self.member()
        done = self.take(first, 20)
        first.poll(0)  # they are processed
        second = self.member()
        self.wait_for([2, 2], first, second)
        while len(done) < 40:  # who has the rest depends on which partitions have moved
            for member in (first, second):
                records = self.world.call(member.records(100, 1.0))
                done += [(record.partition, record.offset) for record in records]
        self.assertEqual(sorted(done), [(partition, n) for partition in range(4) for n in range(10)])

    def test_commits_name_the_epoch(self) -> None:
        """If this failed, the coordinator would refuse what a member commits, and a restarted one would start over."""
        self.begin(1)
        first = self.member(auto_commit=False)
        self.take(first, 3)
        self.world.call(first.commit(self.world.core.deadline(None)))
        self.world.call(first.leave(5.0))
        self.assertEqual(self.server.offsets, {("g", "stars", 0): 3})
        self.assertEqual(self.take(self.member(), 1), [(0, 3)])

    def test_fenced(self) -> None:
        """If this failed, a member that was given up would keep reading, commit over its successor,
        or never come back."""
        self.begin(1, auto_commit_interval=1000.0)
        first = self.member()
        self.take(first, 3)
        self.server.members.remove(self.server.members.members[first.membership.member])
        commit = self.world.loop.spawn(first.commit(self.world.core.deadline(None)))
        self.assertEqual(self.world.failure(commit), "CommitFailed")
        self.assertEqual(self.take(first, 1), [(0, 0)])
        self.server.members.members[first.membership.member].epoch += 7  # now it has another epoch
        self.world.run(2.0)
        self.assertEqual(self.take(first, 1), [(0, 0)])

    def test_coordinator_dies(self) -> None:
        """If this failed, a group would not survive the death of its coordinator."""
        self.begin(2)
        first, second = self.member(), self.member()
        self.wait_for([1, 1], first, second)
        self.server.move(2)
        self.world.kill(1)
        self.server.restart()
        self.world.run(10.0)
        self.wait_for([1, 1], first, second)
        self.assertEqual(len(self.server.members.members), 2)

    def test_answers_are_lost(self) -> None:
        """If this failed, a member that misses its assignment would read nothing,
        or block the others until its session ends."""
        self.begin()
        first = self.member()
        self.wait_for([4], first)
        real, lose = self.server.request, [1]

        def losing(link: Any, request: Any) -> bool:
            if request.api_key != Api.ConsumerGroupHeartbeat or not lose[0]:
                return real(link, request)
            answer = link.answer
            link.answer = lambda *_given: link.end()  # the coordinator has acted, and the connection breaks
            try:
                return real(link, request)
            finally:
                link.answer, lose[0] = answer, lose[0] - 1

        self.world.on_request = losing
        second = self.member()
        for _ in range(4):
            self.world.run(0.7)
            lose[0] = 1
        self.wait_for([2, 2], first, second)

    def test_pattern(self) -> None:
        """If this failed, topics that match would be read by nobody, also those that come later."""
        self.begin(1)
        self.fill("starlings", 1)
        reader = self.member("^star.*")
        self.wait_for([2], reader)
        self.assertEqual(sorted(tp.topic for tp in reader.positions), ["starlings", "stars"])

    def test_topic_made_again(self) -> None:
        """If this failed, a member would continue at the offset of a topic that is gone, in another one of its name."""
        self.begin(1)
        reader = self.member()
        self.take(reader, 10)
        reader.poll()
        before = reader.positions[TopicPartition("stars", 0)]
        self.server.serial, self.server.offsets = 1, {}
        self.world.logs.clear()
        self.fill("stars", 1)
        self.world.run(5.0)
        self.assertIsNot(reader.positions[TopicPartition("stars", 0)], before)

    def test_static_member(self) -> None:
        """If this failed, a restart would move partitions; or a process that was killed could not come back at once."""
        self.begin()
        first, other = self.member(instance="one"), self.member(instance="two")
        self.wait_for([2, 2], first, other)
        before, epoch = set(first.positions), self.server.members.epoch
        self.world.call(first.leave(5.0))
        again = self.member(instance="one")
        self.wait_for([2, 2], again, other)
        self.assertEqual((set(again.positions), self.server.members.epoch), (before, epoch))
        again.close()  # as if it was killed: it says nothing to the group
        third = self.member(instance="one")
        self.wait_for([2, 2], third, other)
        self.assertEqual(len([line for line in self.world.log if "'one'" in line]), 1)

    def test_two_with_one_name(self) -> None:
        """If this failed, the second of two processes with the same instance id would wait indefinitely without an
        error."""
        self.begin()
        self.wait_for([4], self.member(instance="one"))
        second = self.member(instance="one")
        self.assertEqual(self.world.failure(self.world.loop.spawn(second.records(1, 60.0))), "InstanceInUse")

    def test_stuck_program(self) -> None:
        """If this failed, a program that hangs would keep its partitions, or could not come back."""
        self.begin(max_poll_interval=30.0)
        reader = self.member()
        self.wait_for([4], reader)
        self.world.run(40.0)
        self.assertEqual((len(reader.positions), len(self.server.members.members)), (0, 0))
        self.assertEqual(self.world.failure(self.world.loop.spawn(reader.records(1, 1.0))), "MaxPollIntervalExceeded")
        self.take(reader, 1)

    def test_listener(self) -> None:
        """If this failed, a program could not follow which partitions it has."""
        self.begin()
        calls: list[tuple[int, int]] = []
        first = self.member(listener=lambda assigned, revoked: calls.append((len(assigned), len(revoked))))
        self.wait_for([4], first)
        self.wait_for([2, 2], first, self.member())
        self.assertEqual(calls, [(4, 0), (0, 2)])

    def test_transaction_before_a_hand_over(self) -> None:
        """If this failed, a partition would go to another member in the middle of a transaction that has read it."""
        self.begin()
        first = self.member()
        first.enter_transaction()
        self.take(first, 4)
        second = self.member()
        self.world.run(2.0)
        self.assertEqual((len(first.positions), len(second.positions)), (4, 0))
        first.note_committed(first.uncommitted_offsets())
        first.leave_transaction()
        self.wait_for([2, 2], first, second)

    def test_older_brokers(self) -> None:
        """If this failed, with a broker that does not know the protocol a program would wait silently."""
        self.begin()
        real = self.server.request

        def older(link: Any, request: Any) -> bool:
            if request.api_key != Api.ConsumerGroupHeartbeat:
                return real(link, request)
            link.answer(request, {"error_code": errors.UNSUPPORTED_VERSION, "error_message": "Finish the upgrade."})
            return True

        self.world.on_request = older
        reader = self.member()
        with self.assertRaises(ClientError) as caught:
            self.world.call(reader.records(1, 30.0))
        self.assertIn(OLD_BROKER, str(caught.exception))
        self.assertIn("Finish the upgrade", str(caught.exception))

    def test_arguments(self) -> None:
        """If this failed, arguments that cannot work together would be noticed while reading, or never."""
        self.begin()
        core = self.world.core
        for topic, options, word in (
            ("^stars", Consume(group="g"), "protocol='consumer'"),
            ("stars", Consume(protocol="consumer"), "when there is no group"),
            ("stars", Consume(group="g", protocol="consumer", assignors=["uniform", "range"]), "uniform or range"),
            ("stars", Consume(group="g", protocol="consumer", end="latest"), "omit partition"),
        ):
            with self.assertRaisesRegex(ClientError, word):
                self.world.call(core.consumer([topic], core.deadline(None), options))
