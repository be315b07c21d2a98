"""Replicas that were given up for damage come back by themselves."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.repair import FIRST_S, Repairs
from nebula.broker.replicas.replica import Replica
from nebula.model import START, InvariantBroken, Position, Voter
from nebula.raft.messages import Append, Vote, VoteReply
from nebula.records import control
from nebula.records.batch import stamp
from nebula.records.entries import Run
from nebula.storage import CorruptLog
from nebula.storage.snapshots import Snapshots
from tests.broker.replicas.test_replica import batch
from tests.broker.upkeep.test_cleaner import Steps
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ME, ManualHost

TIER = "quick"

LEADER, OTHER = Voter("n2", "i"), Voter("n3", "i")
PATH = "/d/partitions/00000001-t-0"


class RepairsTests(SynchronousTestCase):
    """A follower of n2 that holds ten batches."""

    def setUp(self) -> None:
        self.disk, self.clock, self.steps = SimulatedDisk(), Clock(), Steps()
        self.repairs = Repairs(self.steps, self.disk, self.clock.callLater, self.open)
        self.node = ManualHost(self.disk, ME, repairs=self.repairs)
        self.replicas = self.node.replicas
        self.open(1)
        self.feed()
        self.end = self.replica.log.end()

    @property
    def replica(self) -> Replica:
        return self.replicas.groups[1]

    def open(self, group: int) -> Replica | None:
        return self.replicas.try_open(group, "t-0", (ME, LEADER, OTHER), None, 300)

    def feed(self) -> None:
        """The leader sends all it has."""
        chunks = [control.term_marker(1, 0, 0), *(batch(number) for number in range(10))]
        for offset, chunk in enumerate(chunks[1:]):
            stamp(chunk, offset, 1)
        run = Run(tuple(chunks), Position(1, 10), sum(map(len, chunks)))
        self.replicas.step(LEADER, 1, Append(1, START, run, Position(1, 8), 0))
        self.node.run()

    def rot(self) -> None:
        """A reader meets a bit that flipped in the second segment."""
        replica = self.replica
        self.disk.durable_files(PATH + "/", ".log")[1].flip(90, 0)
        with self.assertRaises(CorruptLog) as damage:
            replica.log.report_corruption("by this test")
        self.replicas.give_up(replica, damage.exception)

    def grants(self, last: Position) -> bool:
        """Does it vote for a node whose log ends there?"""
        self.replicas.step(OTHER, 1, Vote(2, last))
        self.node.run()
        return any(isinstance(message, VoteReply) and message.granted for _, _, message in self.node.said[-1:])

    def test_it_comes_back(self) -> None:
        """If this failed, a partition would be short of a replica from the first flipped bit on until somebody restarts
        the node; or the replica would help to elect one that lacks what it had acknowledged."""
        self.rot()
        self.assertEqual((self.replicas.groups, self.replicas.count_corrupt()), ({}, 1))
        self.clock.advance(FIRST_S)
        self.steps.finish()
        self.assertEqual(self.replica.raft.quarantine, self.end)
        self.assertLess(self.replica.log.end(), self.end)
        self.assertFalse(self.grants(self.end._replace(offset=self.end.offset - 1)))
        self.assertTrue(self.grants(self.end))
        chunks = self.replica.log.end()
        self.feed_from(chunks)
        self.assertEqual((self.replica.log.end().offset, self.replica.raft.quarantine), (10, None))
        self.assertEqual(self.replicas.count_corrupt(), 0)

    def test_an_unreadable_sector(self) -> None:
        """If this failed, a read error that repeats would block consumers for good,
        and no health check would know of it."""
        self.disk.durable_files(PATH + "/", ".log")[1].spoil(90)
        replica = self.replica
        with self.assertRaises(CorruptLog) as damage:
            list(replica.log.headers_from(0))
        replica.read_failed(damage.exception)
        self.assertEqual([each.state for each in self.replicas.damaged()], ["repairing"])
        self.clock.advance(FIRST_S)
        self.steps.finish()
        self.assertEqual((self.replica.raft.quarantine, self.replica.raft.former_end_unknown), (self.end, False))
        self.assertEqual([each.state for each in self.replicas.damaged()], ["quarantined"])
        self.feed_from(self.replica.log.end())
        self.assertEqual(list(self.replicas.damaged()), [])

    def test_an_unreadable_sector_before_the_checkpoint_at_a_start(self) -> None:
        """If this failed, a replica whose producer state cannot be rebuilt would stay closed for good."""
        self.replica.log.checkpoint()
        self.replica.close()
        self.node = ManualHost(self.disk, ME, repairs=self.repairs)
        self.replicas = self.node.replicas
        self.disk.durable_files(PATH + "/", ".log")[1].spoil(90)
        self.patch(Snapshots, "newest", lambda *_: None)
        self.assertIsNone(self.open(1))
        self.assertEqual([each.state for each in self.replicas.damaged()], ["repairing"])
        self.clock.advance(FIRST_S)
        self.steps.finish()
        self.feed_from(self.replica.log.end())
        self.assertEqual((self.replica.end.offset, list(self.replicas.damaged())), (10, []))

    def feed_from(self, place: Position) -> None:
        """The leader of a later term sends what is missing, and its marker."""
        missing = [batch(number) for number in range(place.offset, 10)]
        for offset, chunk in enumerate(missing, place.offset):
            stamp(chunk, offset, 1)
        chunks = (*missing, control.term_marker(3, 10, 0))
        run = Run(chunks, Position(3, 10), sum(map(len, chunks)))
        self.replicas.step(LEADER, 1, Append(3, place, run, START, 0))
        self.node.run()

    def test_nobody_else_opens_it_meanwhile(self) -> None:
        """If this failed, a command about its topic would open the log while it is being cut on another thread."""
        self.rot()
        self.assertIsNone(self.open(1))
        self.clock.advance(FIRST_S)
        self.assertIsNone(self.open(1))
        self.steps.finish()
        self.assertIsNotNone(self.open(1))

    def test_its_topic_is_deleted_meanwhile(self) -> None:
        """If this failed, the repair would write into a directory that is being removed,
        and the node would take that for a dead disk."""
        for pause in (0.0, FIRST_S):
            self.setUp()
            self.rot()
            self.clock.advance(pause)
            withdrawn: list[int] = []
            plain = self.repairs._withdraw[1]

            def withdraw() -> None:
                plain()
                withdrawn.append(1)

            self.repairs._withdraw[1] = withdraw
            self.replicas.delete(1)
            self.assertEqual((withdrawn, len(self.repairs), self.disk.exists(PATH)), ([1], 0, False))
            self.clock.advance(FIRST_S)
            self.assertEqual(len(self.steps.jobs), 1 if pause else 0)  # withdrawn: a `JobRunner` runs no step of it

    def test_a_disk_that_rots_all_the_time(self) -> None:
        """If this failed, a dying disk would be read, and its replicas sent again, without end."""
        waits = []
        for _ in range(5):
            self.rot()
            began = self.clock.seconds()
            while not self.steps.jobs:
                self.clock.advance(FIRST_S)
            waits.append(self.clock.seconds() - began)
            self.steps.finish()
            self.feed_from(self.replica.log.end())
        self.assertEqual(waits, [FIRST_S * 2**times for times in range(5)])

    def test_a_bug_is_left_for_somebody_to_look_at(self) -> None:
        """If this failed, a replica with a broken invariant would come back as if nothing had been."""
        self.replicas.give_up(self.replica, InvariantBroken("by this test"))
        self.assertEqual(len(self.repairs), 0)

    def test_only_a_successful_survey_reopens_the_replica(self):
        """If this failed, an unchecked log would be opened, or a temporary error would end its repair."""
        for error, reopened, retried in (
            (None, True, False),
            (OSError(), False, True),
            (CorruptLog("rot"), False, False),
        ):
            jobs, reopen = Mock(), Mock()
            repairs = Repairs(jobs, self.disk, self.clock.callLater, reopen)
            repairs.begin(1, "t-0", PATH, None)
            self.clock.advance(FIRST_S)
            jobs.run.call_args.args[1](None, error)
            self.assertEqual((reopen.called, 1 in repairs), (reopened, retried))
            repairs.stop()
