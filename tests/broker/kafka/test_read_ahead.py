"""Fetches of records that are not in the page cache."""

from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealFile
from nebula.broker.queues.reader import ShareReader
from nebula.broker.replicas import read_ahead, tail_reader
from nebula.broker.replicas.read_ahead import TIMEOUT_S
from nebula.broker.replicas.tail_reader import TailReader
from nebula.records.batch import read_header
from tests.broker.replicas.test_hotpath import TOPIC, Leader, batch

TIER = "quick"


class ReadAheadTests(SynchronousTestCase):
    """A log with offset 0 in a sealed segment, and offset 1 in the active one.
    Nothing is cached, and the test runs the jobs."""

    def setUp(self) -> None:
        self.node = node = Leader(self.enterContext(TemporaryDirectory()))
        self.addCleanup(node.replica.log.close)
        for value in (b"old", b"new"):
            node.replica.roll()
            self.append(value)
        self.jobs, self.reads, pread = [], [], RealFile.pread
        self.patch(node.broker._read_ahead._jobs, "run", lambda *job: self.jobs.append(job))
        self.patch(RealFile, "is_cached", lambda _file, _at: False)
        node.replica.log.chain.old_range(0, 1)  # loads the index
        self.patch(RealFile, "pread", lambda file, *span: self.reads.append(span) or pread(file, *span))

    def fetch(self, offset: int):
        topics = [
            {"topic": TOPIC, "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1000}]}
        ]
        body = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1000, "isolation_level": 0, "topics": topics}
        return self.node.ask("Fetch", 11, body)

    def records(self, outcome) -> bytes:
        self.node.clock.advance(0)
        response = outcome if isinstance(outcome, dict) else self.successResultOf(outcome)
        return b"".join(response["responses"][0]["partitions"][0]["records"])

    def test_the_thread_reads_first(self) -> None:
        """If this failed, a replay would make producers wait for the disk,
        or get empty responses without a maximum wait."""
        outcome = self.fetch(0)
        self.node.clock.advance(0)
        self.assertEqual(self.reads, [])
        ((job, done),) = self.jobs
        list(job)
        self.assertEqual(self.reads, [(len(batch(b"old")), 0)])
        done(None, None)
        self.assertIn(b"old", self.records(outcome))

    def test_a_late_job_is_not_waited_for(self) -> None:
        """If this failed, a read that hangs would block consumers while their node looks healthy."""
        outcome = self.fetch(0)
        self.node.clock.advance(TIMEOUT_S)
        self.assertIn(b"old", self.records(outcome))
        self.reads.clear()
        ((job, done),) = self.jobs
        list(job)
        done(None, None)
        self.assertEqual(self.reads, [])

    def test_recent_and_cached_records_need_no_job(self) -> None:
        """If this failed, every fetch would wait for a thread."""
        self.assertIn(b"new", self.records(self.fetch(1)))
        self.patch(RealFile, "is_cached", lambda _file, _at: True)
        self.assertIn(b"old", self.records(self.fetch(0)))
        self.assertEqual(self.jobs, [])

    def test_a_large_job_waits_for_memory(self):
        """If this failed, each worker would get a large job at the same time, or small jobs would wait too."""
        replica, memory, woken = self.node.replica, self.node.broker._responses, []
        replica.watch(lambda: woken.append(True))
        memory.reserve(memory.limit)
        self.assertEqual(ShareReader(replica).read(1, 1, 1000, 2).end, 2)
        self.patch(read_ahead, "LARGE_BATCH_BYTES", 10)
        self.assertEqual(ShareReader(replica).read(1, 1, 1000, 2).chunks, [])
        memory.release(memory.limit)
        self.node.clock.advance(0)
        self.assertEqual((woken, ShareReader(replica).read(1, 1, 1000, 2).end), ([True], 2))

    def append(self, value: bytes) -> None:
        records = batch(value)
        self.node.replica.append_then(records, read_header(records), lambda *_outcome: None)
        self.node.run()
        self.node.acknowledge()

    def test_a_large_job_that_only_the_fast_path_knows(self):
        """If this failed, a leader that is short of memory would find its intact log corrupt."""
        replica, memory = self.node.replica, self.node.broker._responses
        segment = replica.log.rows()[-1]
        known = segment.size, segment.end
        self.append(b"small")
        self.append(b"large")
        replica.log.read_records_at(2, 1, 4)  # a reader has passed the end that the replica knows
        progress, (segment.size, segment.end) = (segment.size, segment.end), known

        def take_progress(_replica):
            replica.take_progress, (segment.size, segment.end) = None, progress

        replica.take_progress = take_progress
        self.patch(read_ahead, "LARGE_BATCH_BYTES", 10)
        memory.reserve(memory.limit)
        self.assertTrue(replica.cold_reads.must_wait(3, 1000))

    def test_a_backlog_is_read_without_a_scan(self):
        """If this failed, jobs in sealed segments would take longer than new ones, or be read past the page cache."""
        for value in (b"2", b"3", b"4"):
            self.append(value)
        replica = self.node.replica
        replica.roll()
        self.patch(tail_reader, "READ_AHEAD_BYTES", len(batch(b"new")))
        self.patch(tail_reader, "CHECKED_BYTES", 3 * len(batch(b"new")))
        reader = TailReader(replica)
        self.assertEqual(reader.take(1, 1, 1, 5)[1], 2)
        replica.cold_reads._read_ahead = self.node.broker._read_ahead
        self.patch(replica.log, "read_records_at", None)
        for offset in (2, 3):
            (chunk,), end = reader.take(offset, 1, 1, 5)
            self.assertEqual((read_header(chunk).base_offset, end), (offset, offset + 1))
        self.assertEqual((reader.take(4, 1, 1, 5), len(self.jobs)), (([], 4), 1))

    def test_memory_is_checked_again_after_the_thread(self):
        """If this failed, consumers that wait for the disk together would each get a batch of any size."""
        outcome, memory = self.fetch(0), self.node.broker._responses
        memory.reserve(memory.limit)
        self.jobs[0][1](None, None)
        self.node.clock.advance(0)
        self.assertNoResult(outcome)
        memory.release(memory.limit)
        self.assertIn(b"old", self.records(outcome))

    def test_a_queue_waits_for_the_thread(self):
        """If this failed, a queue with a backlog would make producers wait for the disk, or never get its old jobs."""
        replica, woken = self.node.replica, []
        replica.cold_reads._read_ahead = self.node.broker._read_ahead
        replica.watch(lambda: woken.append(True))
        readers = ShareReader(replica), TailReader(replica)
        self.assertEqual((readers[0].read(0, 1, 1000, 2).chunks, readers[1].take(0, 1, 1000, 2)), ([], ([], 0)))
        self.assertEqual((self.reads, woken), ([], []))
        ((_job, done),) = self.jobs
        done(None, None)
        self.assertEqual(woken, [True])
        self.assertEqual((readers[0].read(0, 1, 1000, 2).end, readers[1].take(0, 1, 1000, 2)[1]), (1, 1))
