"""The order in which a worker's handlers get records, and the commit that describes the finished ones."""

from contextlib import nullcontext
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Message
from nebula.client.core.jobs.backlog import Backlog
from nebula.client.core.jobs.job import FetchedJob, JobOutcome, JobState
from nebula.client.core.jobs.progress import MAX_BITS, MAX_GAPS, BufferShare, HandledOffsets
from nebula.client.core.membership.commits import CommittedOffset
from nebula.records.committed_progress import metadata_of, unfinished_of
from nebula.records.committed_retries import CommittedRetry, count_retries, decode_retries, encode_retries

TIER = "quick"


class BacklogTests(SynchronousTestCase):
    def add(self, *keys):
        self.backlog = Backlog(nullcontext())
        self.backlog.add(items := [FetchedJob(None, None, key) for key in keys])
        return items

    def pause(self, job):
        job.move(JobState.RESCHEDULING)
        self.backlog.pause(job)

    def take_all(self):
        return list(iter(self.backlog.take, None))

    def test_paused_record_blocks_only_its_key(self):
        """If this failed, a record would overtake one that waits for its retry."""
        first, second, third, *others = self.add("a", "a", "a", "b", None, None)
        self.assertEqual(self.take_all(), [first, *others])
        self.pause(first)
        self.assertEqual((self.take_all(), set(self.backlog.taken())), ([], set(others)))
        self.backlog.resume(first)
        for item in (first, second, third):
            self.assertEqual(self.take_all(), [item])
            self.backlog.settle(item, JobOutcome.FINISHED)

    def test_idle_handlers(self):
        """If this failed, a handler would sleep beside a ready record or after a stop, or be woken needlessly."""
        self.add()
        woken = []
        for number in range(4):
            self.assertTrue(self.backlog.add_idle_handler(lambda number=number: woken.append(number)))
        self.backlog.wake_handlers(2)
        self.backlog.add([FetchedJob(None, None, None)])
        self.assertFalse(self.backlog.add_idle_handler(self.fail))
        self.backlog.wake_handlers(2)
        self.assertEqual(woken, [3])
        self.backlog.close()
        self.assertEqual((sorted(woken), self.backlog.add_idle_handler(self.fail)), ([0, 1, 2, 3], False))

    def test_dropped_records_leave_once_and_unfinished(self):
        """If this failed, a revoked record would be committed, or run beside the next member's."""
        *dropped, kept = running, paused, _ready, _blocked, _kept = self.add("a", "b", "c", "a", "a")
        self.assertEqual([self.backlog.take(), self.backlog.take()], [running, paused])
        self.pause(paused)
        self.backlog.drop(dropped.__contains__)
        self.backlog.resume(paused)
        self.assertEqual(self.take_all(), [])
        self.pause(running)
        self.backlog.resume(running)
        self.assertCountEqual(self.backlog.settled, dropped)
        self.assertEqual(self.take_all(), [kept])
        self.assertEqual([job.outcome.name for job in dropped], ["INTERRUPTED"] * 2 + ["RETURNED"] * 2)

    def test_a_job_is_settled_once_and_only_by_its_holder(self):
        """If this failed, a bug could commit a job that has not run, or acknowledge one twice."""
        taken, waiting = self.add(None, None)
        self.backlog.settle(self.backlog.take(), JobOutcome.FINISHED)
        for job in (taken, waiting):
            self.assertRaises(AssertionError, self.backlog.settle, job, JobOutcome.FINISHED)
            self.assertRaises(AssertionError, job.move, JobState.RESCHEDULING)
        self.assertEqual(list(self.backlog.settled), [taken])

    def test_closed_backlog_hands_out_nothing(self):
        """If this failed, a record would start during a stop."""
        items = self.add(None)
        self.backlog.close()
        self.backlog.add([FetchedJob(None, None, None)])
        self.assertEqual((self.backlog.ready, self.take_all(), list(self.backlog.settled)), (0, [], items))


class ProgressTests(SynchronousTestCase):
    def fetch(self, offsets, committed=None):
        """Each record has three bytes."""
        self.progress = HandledOffsets(SimpleNamespace(token=0, handed=offsets[-1] + 1), committed)
        self.progress.fetched += (Message("t", 0, offset, 0, b"k", b"vv", ()) for offset in offsets)

    def admit(self, max_records=9999, max_bytes=9999):
        return [record.offset for record in self.progress.admit(BufferShare(max_records, max_bytes))]

    def finish(self, offset):
        self.progress.finish(Message("t", 0, offset, 0, b"k", b"vv", ()))

    def left_after(self, *finished):
        """The offsets below 8 that the next worker would handle."""
        for offset in finished:
            self.finish(offset)
        commit = self.progress.to_commit()
        unfinished, end = unfinished_of(commit)
        return [offset for offset in range(commit.offset, 8) if offset in unfinished or offset >= end]

    def test_commit_leaves_exactly_the_unfinished_records(self):
        """If this failed, a record that is running or only fetched would be skipped."""
        self.fetch(range(8))
        self.assertEqual(self.left_after(), list(range(8)))
        self.assertEqual(self.admit(5), [0, 1, 2, 3, 4])
        self.assertEqual(self.left_after(3, 1), [0, 2, 4, 5, 6, 7])
        self.assertEqual(self.left_after(4), [0, 2, 5, 6, 7])
        self.assertEqual(self.left_after(0, 2), [5, 6, 7])

    def test_inherited_records_stay_unfinished(self):
        """If this failed, two deployments in a row would skip or repeat records."""
        self.fetch(range(1, 8), CommittedOffset(1, metadata_of([1, 2, 4], 6)))
        self.assertEqual((self.admit(1), self.left_after(1)), ([1], [2, 4, 6, 7]))
        self.assertEqual((self.admit(2), self.left_after(2, 4)), ([2, 4], [6, 7]))
        self.assertEqual(self.admit(), [6, 7])

    def test_retries_are_committed_until_their_records_finish(self):
        """If this failed, two deployments in a row would reset a retry, or a finished record would count as one."""
        retries = [CommittedRetry(1, 9, 60_000, 2 << 40), CommittedRetry(4, 0, 0, 1 << 40)]
        inherited = CommittedOffset(1, metadata_of([1, 2, 4], 6) + encode_retries(1, retries, 100))
        self.fetch(range(1, 8), inherited)
        self.assertEqual(self.progress.to_commit(), inherited)
        self.assertEqual((self.admit(), self.left_after(1)), ([1, 2, 4, 6, 7], [2, 4, 6, 7]))
        self.assertEqual(decode_retries(*self.progress.to_commit()), retries[1:])
        self.left_after(2, 4)
        self.assertEqual(self.progress.to_commit(), (6, ""))
        for offset, metadata in ((2, inherited.metadata), (1, inherited.metadata[:-4]), (1, inherited.metadata + "!")):
            self.assertEqual(decode_retries(offset, metadata), [])

    def test_retries_fit_into_a_commit(self):
        """If this failed, an outage would have commits refused, or the finished records repeated."""
        self.fetch(range(3000))
        retries = [
            CommittedRetry(offset, 20, offset % 7 * 40_000, (1 << 41) + offset % 5 * 50_000) for offset in self.admit()
        ]
        self.progress.retries = {retry.offset: retry for retry in retries}
        self.assertEqual(self.left_after(1), [0, *range(2, 8)])
        commit = self.progress.to_commit()
        self.assertEqual((len(commit.metadata) <= 4096, count_retries(*commit)), (True, 2999))
        self.assertEqual(decode_retries(*commit)[1:350], retries[2:351])

    def test_unknown_start_is_not_committed(self):
        """If this failed, a worker would overwrite its group's offset with -1."""
        self.assertIsNone(HandledOffsets(SimpleNamespace(token=0, handed=-1), None).to_commit())

    def test_byte_limit(self):
        """If this failed, large records would fill the memory, or finished ones would keep their space."""
        self.fetch(range(8))
        self.assertEqual(self.admit(max_bytes=6), [0, 1])
        self.finish(1)
        self.assertEqual(self.admit(max_bytes=6), [2])

    def test_reads_ahead_only_as_far_as_a_commit_can_describe(self):
        """If this failed, a commit would be too large, or one slow record would stop its partition early."""
        for count, last in ((MAX_GAPS, MAX_BITS - 1), (MAX_GAPS - 2, MAX_BITS)):
            self.fetch([*range(count), *range(MAX_BITS - 1, MAX_BITS + 2)])
            self.assertEqual(self.admit()[-1], last)
        self.assertEqual(metadata_of(range(0, 2_000_000, 1000), 2_000_000), "")
