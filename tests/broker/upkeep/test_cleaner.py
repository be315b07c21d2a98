"""The cleaner on one node: a log's start moves, files go a few at a time, producers are not forgotten."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.space import Space
from nebula.broker.process.jobs import Job, JobCallback
from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep import cleaner
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.broker.upkeep.compaction import CompactionPass, estimate_gain
from nebula.cluster.cleaning import CompactionConfig, is_due
from nebula.model import NotLeading
from nebula.records.batch import read_header
from nebula.records.record import build_batch, read_records
from nebula.storage import NebulaLog, expired_batches
from nebula.storage import log as log_module
from tests.broker.replicas.test_replica import batch
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"

SLICE_SEGMENTS = 8


class Steps:
    """Jobs that go on when the test says so."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Job[Any], JobCallback[Any]]] = []

    def run(self, job: Job[Any], done: JobCallback[Any]) -> Callable[[], None]:
        self.jobs.append((job, done))
        return lambda: None

    def finish(self) -> None:
        """Carry out those that are there now."""
        for _ in range(len(self.jobs)):
            JobsAtOnce().run(*self.jobs.pop(0))


class Setting:
    """A partition of one replica with small segments, and its cleaner."""

    def __init__(self, count: int = 40) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        self.steps = Steps()
        self.start(count)

    def start(self, count: int = 0) -> None:
        self.replica = self.node.open(1, segment_bytes=300)
        self.cleaner = Cleaner(self.steps, self.node.drain.call_replica, lambda replica: replica is self.replica)
        self.node.replicas.listen(self.cleaner)
        self.cleaner.move(self.replica)
        for sequence in range(count):
            self.publish(sequence)

    def publish(self, sequence: int) -> Deferred[int]:
        return self.append(batch(sequence))

    def append(self, data: bytearray) -> Deferred[int]:
        done = self.replica.append(memoryview(data), read_header(data))
        self.node.run()
        return done

    def delete(self, before: int) -> Deferred[int]:
        done = self.replica.delete_records(before)
        self.settle()
        return done

    def settle(self) -> None:
        self.node.run()
        while self.steps.jobs:
            self.steps.finish()
            self.node.run()

    def restart(self) -> None:
        self.replica.close()
        self.node = ManualHost(self.disk)
        self.start()


def read_all(replica: Replica) -> list[int]:
    """Base offsets of what a consumer that begins at the start is given."""
    found, offset = [], replica.log_start
    while chunks := replica.read(offset, 1):
        header = read_header(chunks[0])
        found.append(header.base_offset)
        offset = header.end_offset
    return found


class CleanerTests(SynchronousTestCase):
    """Deleting from the front."""

    def test_a_start_inside_a_segment(self) -> None:
        """Broken: records below the start are served, or files go whose other records are still there."""
        world = Setting(3)
        files = world.disk.listdir("/d/partitions/00000001-t-1")
        self.assertEqual(self.successResultOf(world.delete(1)), 1)
        self.assertLessEqual(set(files), set(world.disk.listdir("/d/partitions/00000001-t-1")))
        self.assertEqual(read_all(world.replica), [1, 2])

    def test_a_job_does_not_take_the_progress_of_the_fast_path(self) -> None:
        """If this failed, the job's thread would change Raft's state while the reactor is in the fast path,
        and the node would abort."""
        world = Setting(40)
        world.replica.delete_records(30)
        world.node.run()
        [(job, _done)] = world.steps.jobs
        refreshed = []
        world.replica.take_progress = refreshed.append
        list(job)
        self.assertEqual(refreshed, [])

    def test_a_job_that_holds_a_replica_is_refused(self) -> None:
        """If this failed, the simulators would accept a job that can reach a replica from its thread."""
        replica = Setting(0).replica
        with self.assertRaisesRegex(AssertionError, "a job holds a Replica"):
            JobsAtOnce().run((replica.log.end() for _ in range(1)), lambda _result, _error: None)

    def test_files_go_in_slices(self) -> None:
        """Broken: a thousand files go in one turn of the reactor, or never."""
        self.patch(log_module, "SLICE_SEGMENTS", SLICE_SEGMENTS)
        world = Setting(80)
        replica = world.replica
        before = len(replica.log.rows())
        self.assertGreater(before, 2 * SLICE_SEGMENTS)
        done = replica.delete_records(75)
        world.node.run()
        world.steps.finish()
        self.assertEqual(before - len(replica.log.rows()), SLICE_SEGMENTS)
        self.assertEqual(replica.log.log_start, 75)
        world.settle()
        self.assertEqual(self.successResultOf(done), 75)
        self.assertLess(replica.log.rows()[0].base.offset, 76)
        self.assertGreater(replica.log.rows()[0].end.offset, 75)
        self.assertEqual(read_all(replica), list(range(75, 80)))

    def test_producers_are_known_at_the_start_and_behind_it(self) -> None:
        """Broken: a retry of what is in the log is appended twice after a restart, for its producer was forgotten."""
        world = Setting(40)
        self.successResultOf(world.delete(40))
        world.restart()
        self.assertEqual((world.replica.log_start, world.replica.high_watermark), (40, 40))
        self.assertEqual(self.successResultOf(world.publish(39)), 39)
        self.assertEqual(self.successResultOf(world.publish(40)), 40)

    def test_the_cost_of_deleting_segments(self) -> None:
        """If this failed, retention would read what it deletes, or sync for every few segments."""
        world = Setting(80)
        self.patch(expired_batches, "walk", self.fail)
        before, segments = Counter(world.disk.operations), len(world.replica.log.rows())
        self.successResultOf(world.delete(80))
        spent = Counter(world.disk.operations) - before
        self.assertEqual((spent, segments > 16), ({"replace": 1, "unlink": 2 * (segments - 1)}, True))

    def test_transactions_are_read_in_slices(self) -> None:
        """If this failed, a DeleteRecords request would wait until gigabytes are read."""
        self.patch(cleaner, "MAX_READ_BYTES", 1)
        world = Setting(40)
        world.replica.producers.state.transactions.add(9, 39)
        before = len(world.replica.log.rows())
        world.replica.delete_records(30)
        world.node.run()
        world.steps.finish()
        self.assertEqual((world.replica.log.log_start, len(world.replica.log.rows())), (30, before - 1))

    def test_a_deletion_survives_a_restart(self) -> None:
        """Broken: deleted records are back after a restart."""
        world = Setting(20)
        self.successResultOf(world.delete(13))
        world.restart()
        self.assertEqual(world.replica.log_start, 13)
        self.assertEqual(read_all(world.replica), list(range(13, 20)))

    def test_a_job_that_comes_too_late_changes_nothing(self) -> None:
        """Broken: a log that was reset meanwhile gets the start of the one before it."""
        world = Setting(40)
        log = world.replica.log
        waiting = world.replica.delete_records(30)
        world.node.run()
        log.reset(log.record_at(log.end(), 40, b""))
        world.steps.finish()
        self.assertEqual(log.log_start, 40)
        world.replica.close()
        self.failureResultOf(waiting, NotLeading)

    def test_on_a_full_disk(self) -> None:
        """Broken: what would make room, retention, ends the node or stops for ever because there is none."""
        world = Setting(40)
        space = world.node.drain.space = Space(world.disk, "/d", ballast=1000, margin=1000)
        space.begin()
        world.disk.capacity = world.disk.used()
        self.assertEqual(self.successResultOf(world.delete(20)), 20)  # in the ballast's place
        self.assertTrue(space.full)
        world.disk.capacity = 0
        waiting = world.delete(30)
        self.assertNoResult(waiting)
        world.disk.capacity = 1 << 62
        world.replica.touch()
        world.settle()
        self.assertEqual((self.successResultOf(waiting), world.node.failures), (30, []))

    def test_a_new_segment_on_a_full_disk(self) -> None:
        """If this failed, retention would end the node when it wants to delete the only segment of a
        log on a full disk."""
        for ballast in (1000, 0):
            world = Setting(3)
            space = world.node.drain.space = Space(world.disk, "/d", ballast=ballast, margin=1000)
            space.begin()
            world.disk.capacity = world.disk.used()
            began = world.node.drain.call_replica(world.replica, world.replica.roll)
            self.assertEqual((began, space.full, world.node.failures), (ballast > 0, True, []))

    def test_lookups_begin_at_the_start(self) -> None:
        """Broken: a deleted record is found by its time, or named as the newest."""
        world = Setting(5)
        self.successResultOf(world.delete(2))
        self.assertEqual(world.replica.log.offset_for_time(0), (0, 2))
        self.assertEqual(world.replica.log.max_timestamp(), (0, 2))


class PassTests(SynchronousTestCase):
    """Compaction of one replica's log."""

    policy = CompactionConfig(True, 0.0, 0, 0)

    def keyed(self, world: Setting, key: bytes, value: bytes | None, time_ms: int = 0) -> None:
        data = build_batch([(key, value, (), time_ms)])
        self.successResultOf(world.append(data))

    def fill(self, world: Setting) -> None:
        for number in range(40):
            self.keyed(world, b"k%d" % (number % 3), b"%d" % number)
        world.replica.log.checkpoint()

    def compact(self, world: Setting) -> None:
        count = estimate_gain(world.replica, 0, self.policy).segments
        CompactionPass(world.cleaner, world.replica, count, 1000, self.policy)
        world.settle()

    def values(self, world: Setting) -> dict[bytes | None, bytes | None]:
        found, offset = {}, world.replica.log_start
        while chunks := world.replica.read(offset, 1):
            for record in read_records(chunks[0]):
                found[record.key] = record.value
            offset = read_header(chunks[0]).end_offset
        self.assertEqual(offset, world.replica.high_watermark)
        return found

    def test_a_pass(self) -> None:
        """Broken: a pass loses what counts, does not get smaller, or is not known to be over."""
        world = Setting(0)
        self.fill(world)
        before, size = self.values(world), world.replica.log.size_bytes
        self.assertTrue(is_due(estimate_gain(world.replica, 0, self.policy), self.policy))
        self.compact(world)
        self.assertEqual(self.values(world), before)
        self.assertLess(world.replica.log.size_bytes, size)
        self.assertFalse(world.cleaner.is_busy(world.replica))
        self.assertFalse(is_due(estimate_gain(world.replica, 0, self.policy), self.policy), "nothing is dirty now")
        world.restart()
        self.assertEqual(self.values(world), before)
        self.assertFalse(is_due(estimate_gain(world.replica, 0, self.policy), self.policy), "and that is remembered")

    def test_a_log_that_waited_too_long(self) -> None:
        """Broken: `max.compaction.lag.ms` goes by the wrong segment's first record, or by what is clean."""
        world, lag = Setting(0), self.policy._replace(ratio=1.0, max_lag_ms=50)
        self.fill(world)
        self.compact(world)
        for number in range(40):
            self.keyed(world, b"k%d" % (number % 3), b"%d" % number, 1000 + number)
        world.replica.log.checkpoint()
        for now_ms, due in ((1050, False), (1100, True)):
            found = estimate_gain(world.replica, now_ms, lag)
            self.assertLess(found.dirty, lag.ratio)
            self.assertEqual(is_due(found, lag), due, now_ms)

    def test_deletions_stay_for_a_while(self) -> None:
        """Broken: `delete.retention.ms` has no effect: who reads the topic again misses that a key was deleted."""
        world = Setting(0)
        policy = CompactionConfig.of({"cleanup.policy": "compact", "delete.retention.ms": "500"})
        self.keyed(world, b"gone", b"value")
        self.keyed(world, b"gone", None)
        for now_ms, kept in ((1000, True), (1499, True), (1500, False)):
            self.fill(world)
            CompactionPass(
                world.cleaner, world.replica, estimate_gain(world.replica, now_ms, policy).segments, now_ms, policy
            )
            world.settle()
            self.assertEqual(b"gone" in self.values(world), kept, now_ms)

    def test_the_last_segment_of_a_quiet_log(self) -> None:
        """Broken: what a topic that fell silent ended with is never compacted:
        the log heard of its last commit with no round."""
        world = Setting(0)
        for number in range(40):
            self.keyed(world, b"k%d" % (number % 3), b"%d" % number)
        self.assertTrue(world.replica.roll())
        world.replica.save_soon(0)
        self.assertFalse(world.replica.log.compaction.awaits_checkpoint())
        rows = world.replica.log.compaction.candidates(world.replica.raft.commit)
        self.assertEqual(rows[-1].end, world.replica.log.end())

    def test_a_retry_of_what_was_compacted_away(self) -> None:
        """Broken: a producer's retry is appended twice once its batch was compacted,
        on this node or after a restart."""
        world = Setting(30)
        world.replica.log.checkpoint()
        self.compact(world)
        world.restart()
        self.assertEqual(self.successResultOf(world.publish(29)), 29)
        self.assertEqual(self.successResultOf(world.publish(30)), 30)

    def test_a_start_that_moves_meanwhile_goes_first(self) -> None:
        """Broken: a deletion waits for a whole pass, or the two change the same files."""
        world = Setting(0)
        self.fill(world)
        count = estimate_gain(world.replica, 0, self.policy).segments
        CompactionPass(world.cleaner, world.replica, count, 1000, self.policy)
        world.steps.finish()
        deleted = world.replica.delete_records(20)
        world.settle()
        self.assertEqual(self.successResultOf(deleted), 20)
        self.assertEqual(len(self.values(world)), 3)
        self.compact(world)
        self.assertEqual(len(self.values(world)), 3)

    def test_damage_stops_the_replica(self) -> None:
        """Broken: rot that a pass meets is only logged, and the replica goes on as if it were whole."""
        self.patch(NebulaLog, "is_alone", False)
        world = Setting(0)
        self.fill(world)
        name = sorted(path for path in world.disk.by_path() if path.endswith(".log"))[1]
        world.disk.inode(name).seen[70] ^= 1
        self.compact(world)
        self.assertEqual(world.node.broken, [world.replica])
        self.assertTrue(world.disk.exists("/d/partitions/00000001-t-1/quarantine"))
