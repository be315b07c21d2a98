"""The files of closed replicas go some at a time."""

import gc
import weakref

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas import replica_files, replica_manager
from nebula.broker.replicas.replica import ReplicaListener
from nebula.broker.replicas.replica_files import FREE_AFTER_S, STEPS_PER_JOB
from nebula.model import NotLeading, TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.storage.world import ByHand
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost

TIER = "quick"

REMOVALS_PER_TURN = 12
MANY = 2 * REMOVALS_PER_TURN + 10


class FileRemovalTests(SynchronousTestCase):
    """A topic with many partitions is deleted."""

    def setUp(self) -> None:
        self.patch(replica_files, "REMOVALS_PER_TURN", REMOVALS_PER_TURN)
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        for index in range(MANY):
            replica = self.node.open(index + 1, place=TopicPartition("t", index))
            batch = build_batch([(None, b"v", (), 0)])
            replica.append(batch, read_header(batch))
            self.node.run()
        self.node.ballots.append([(group, 7, None) for group in range(1, MANY + 1)])
        self.groups = range(1, MANY + 1)

    def left(self) -> int:
        return len(self.disk.listdir("/d/partitions"))

    def test_a_turn_stays_short(self) -> None:
        """Broken: whoever deletes a topic with thousands of partitions stops every node for as long as that takes,
        and all leaders go."""
        lists, listdir = [0], self.disk.listdir

        def counted(path: str) -> list[str]:
            lists[0] += path == "/d/partitions"
            return listdir(path)

        self.patch(self.disk, "listdir", counted)
        self.patch(
            self.disk,
            "replace_file",
            lambda path, _data: self.fail(f"{path} is written, and synced, only to be deleted"),
        )
        self.node.replicas.delete(*self.groups)
        self.node.replicas.forget(self.groups)
        self.assertEqual((dict(self.node.replicas.groups), self.node.replicas.by_name, lists[0]), ({}, {}, 1))
        self.assertEqual((self.left(), self.node.replicas.held()), (MANY - REMOVALS_PER_TURN, []))
        self.assertEqual(
            len(self.node.ballots.ballots), MANY
        )  # else a start might find a log that has forgotten how it voted
        for _ in range(2):
            self.node.tick()
        self.assertEqual((self.left(), len(self.node.ballots.ballots)), (0, 0))

    def test_sleepers_are_closed_with_their_files(self) -> None:
        """If this failed, a turn would close thousands of logs, one of them would take records meanwhile,
        or some would stay open."""
        self.patch(replica_manager, "CLOSED_AT_ONCE", REMOVALS_PER_TURN)
        closed, listener, held = [], ReplicaListener(), list(self.node.replicas.groups.values())
        listener.closing = closed.append
        self.node.replicas.listen(listener)
        for replica in held[:-1]:
            replica.rest()
        self.node.replicas.delete(*self.groups)
        self.assertEqual(closed, [*held[:REMOVALS_PER_TURN], held[-1]])
        self.assertFalse([replica for replica in held if replica.leads])
        self.node.tick()
        self.assertEqual(len(closed), 2 * REMOVALS_PER_TURN + 1)
        self.node.replicas.close()
        self.assertCountEqual(closed, held)

    def test_a_dormant_leader_fails_its_requests_at_once(self) -> None:
        """If this failed, a producer would wait for its error until the files of thousands of other
        partitions are deleted."""
        self.patch(replica_manager, "CLOSED_AT_ONCE", 0)
        replica = self.node.replicas.groups[MANY]
        batch = build_batch([(None, b"v", (), 0)])
        appended = replica.append(batch, read_header(batch))
        for each in self.node.replicas.groups.values():
            each.rest()
        self.node.replicas.delete(*self.groups)
        self.failureResultOf(appended, NotLeading)

    def test_their_memory_comes_back(self) -> None:
        """If this failed, a node whose topics come and go would grow until all its objects are looked through,
        which takes a second."""
        gc.disable()
        self.addCleanup(gc.enable)
        kept = self.node.replicas.groups[1]
        parts = [
            weakref.ref(part) for p in self.node.replicas.groups.values() for part in (p, p.raft, p.log, p.log.chain)
        ]
        self.node.replicas.delete(*self.groups)
        for _ in range(5):
            self.node.now += FREE_AFTER_S
            self.node.tick()
        self.assertEqual([part() for part in parts if part()], [kept, kept.raft, kept.log, kept.log.chain])
        self.assertEqual((kept.leads, kept.members.voters), (False, kept.raft.voters))

    def test_one_comes_back_before_its_turn(self) -> None:
        """Broken: a replica that is moved back here has the old log, which it may take for complete,
        or loses its new one."""
        last = self.groups[-1]
        self.node.replicas.delete(*self.groups)
        again = self.node.replicas.open(last, f"t-{MANY - 1}", (), TopicPartition("t", MANY - 1), 1 << 20)
        self.assertEqual(again.end.offset, 0)
        for _ in range(3):
            self.node.tick()
        self.assertEqual(self.left(), 1)

    def test_the_event_loop_deletes_no_files(self) -> None:
        """Broken: a node stood still for seconds while it deleted the files of a large topic,
        and lost its leaderships."""
        background = ByHand()
        node = ManualHost(self.disk, background=background)
        list(node.replicas.reopen())
        node.replicas.delete(*self.groups)
        node.replicas.forget(self.groups)
        for left in (MANY, MANY - REMOVALS_PER_TURN, 10):
            node.tick()
            node.tick()
            self.assertEqual((self.left(), len(node.ballots.ballots)), (left, MANY))
            self.assertEqual((node.replicas.removal.backlog, background.run()), ((left, 0), 1))
        self.assertEqual((self.left(), len(node.ballots.ballots), node.replicas.is_changing), (0, 0, False))

    def test_nothing_waits_for_a_removal(self) -> None:
        """If this failed, new topics, checkpoints or a stop would wait until a large topic's files are gone."""
        replica = self.node.open(MANY + 1, 1, TopicPartition("large", 0))
        for _ in range(5 * STEPS_PER_JOB):
            batch = build_batch([(None, b"v", (), 0)])
            replica.append(batch, read_header(batch))
            self.node.run()
        background, removals = ByHand(), ByHand()
        node = ManualHost(self.disk, background=background, removals=removals)
        files = sum(path.endswith(".log") for path in self.disk.by_path())
        node.replicas.delete(MANY + 1)
        background.run()
        for jobs in range(1, 4):
            removals.work().done(None)
            left = sum(path.endswith(".log") for path in self.disk.by_path())
            self.assertEqual((files - left, background.queue), (jobs * STEPS_PER_JOB - 1, []))
        node.replicas.close()
        removals.run()
        self.assertEqual(sum(path.endswith(".log") for path in self.disk.by_path()), left)

    def test_a_returning_replica_is_next(self) -> None:
        """If this failed, a replica that is moved back here would wait for the removal of all others, or for ever."""
        background, left = ByHand(), []
        node = ManualHost(self.disk, background=background)
        node.replicas.delete(*self.groups)
        self.assertTrue(node.replicas.removal.postpone(MANY, lambda: left.append(self.left())))
        for _ in range(4):
            node.tick()
            background.run()
        self.assertEqual((left, self.left(), node.replicas.removal.postpone(MANY, self.fail)), ([MANY - 1], 0, False))

    def test_one_comes_back_during_the_deletion(self) -> None:
        """If this failed, the background job would delete the new log of a replica that is moved back here."""
        background = ByHand()
        node = ManualHost(self.disk, background=background)
        list(node.replicas.reopen())
        node.replicas.delete(*self.groups)
        again = node.replicas.open(1, "t-0", (), TopicPartition("t", 0), 1 << 20)
        for _ in range(4):
            background.run()
            node.tick()
        self.assertEqual((again.end.offset, self.disk.listdir("/d/partitions")), (0, ["00000001-t-0"]))

    def test_a_start_in_between(self) -> None:
        """Broken: what a process has not removed before its end stays for ever,
        or is made again as an empty first voter."""
        self.node.replicas.delete(*self.groups)
        node = ManualHost(self.disk)
        files = node.replicas.reopen()
        next(files)
        node.replicas.sweep(set(), MANY + 1)
        self.assertGreater(len(list(files)), 0)
        self.assertEqual(list(node.replicas.groups), [])
        for _ in range(3):
            node.tick()
        self.assertEqual(self.left(), 0)

    def test_a_failed_deletion_keeps_the_ballots(self):
        """If this failed, a log that could not be deleted would come back without its votes."""
        background = ByHand()
        node = ManualHost(self.disk, background=background)
        node.replicas.delete(1)
        node.replicas.forget([1])
        background.work().done(None)
        self.assertRaises(OSError, background.queue.pop().done, OSError("failed"))
        self.assertIn(1, node.ballots.ballots)
