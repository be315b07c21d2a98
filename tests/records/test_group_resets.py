"""The plans of resets, compared with sets of offsets."""

from itertools import combinations, product

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares.records import pack_spans, unpack_spans
from nebula.cluster.shares.spans import ACKNOWLEDGED, ARCHIVED, AVAILABLE, TERMINAL_STATES, StoredSpan
from nebula.records.committed_progress import (
    MAX_WAITING_KEYS,
    KeyPosition,
    WorkerCommit,
    commit_before,
    key_digest,
    metadata_of,
    progress_of,
    unfinished_of,
)
from nebula.records.committed_retries import CommittedRetry, decode_retries, encode_retries
from nebula.records.group_resets import (
    FINISHED_STATES,
    PartitionReset,
    plan_commit_reset,
    plan_share_reset,
    skip_records,
)

TIER = "quick"

FIRST, END, LOG_END = 2, 8, 10


def remaining(offset, metadata):
    """The offsets that a worker handles after this commit."""
    found = WorkerCommit.decode((offset, metadata))
    listed = set(range(offset, LOG_END)).difference(*found.finished(offset))
    return listed | {each for each in range(offset, LOG_END) if found.is_waiting(each, b"odd" if each % 2 else b"even")}


class CommitTests(SynchronousTestCase):
    def test_every_small_position(self):
        """If this failed, a reset would repeat or skip other records than it says, or forget a retry."""
        subsets = [each for size in range(4) for each in combinations(range(FIRST + 1, END), size)]
        for others, target, may_keep in product(subsets, range(LOG_END + 1), (True, False)):
            unfinished = [FIRST, *others]
            retries = [CommittedRetry(offset, 1, 2, 3) for offset in unfinished]
            committed = FIRST, metadata_of(unfinished, END) + encode_retries(FIRST, retries, 1000)
            before, tail = {*unfinished, *range(END, LOG_END)}, set(range(target, LOG_END))
            self.assertEqual(remaining(*committed), before)
            keeps = may_keep and target > FIRST
            plan = plan_commit_reset(committed, target, may_keep)
            after = remaining(plan.offset, plan.metadata)
            self.assertEqual(after, tail & before if keeps else tail)
            self.assertEqual(plan[1:4], (len(before - after), len(after - before), len(tail - after)))
            kept_retries = [retry for retry in retries if keeps and retry.offset >= target]
            self.assertEqual(decode_retries(plan.offset, plan.metadata), kept_retries)

    def test_other_metadata(self):
        """If this failed, a reset would fail on another program's metadata, or jump over records because of it."""
        for metadata in "", "mine", metadata_of([1, 2], 9), "nebula.gaps:3:9:!", "nebula.gaps:3:0:AQ==":
            self.assertEqual(plan_commit_reset((3, metadata), 5, True), PartitionReset(5, 2, counted=range(3, 5)))
        self.assertEqual(plan_commit_reset((-1, ""), 5, True), PartitionReset(5, 5, counted=range(5)))


class WaitingKeyTests(SynchronousTestCase):
    """The key of the odd offsets waits at offset 1, and offset 6 runs."""

    committed = WorkerCommit([6], END, {key_digest(b"odd"): KeyPosition(1, 4)}, [CommittedRetry(1, 2, 3, 4)]).encode()

    def test_readers_that_know_no_positions(self):
        """If this failed, a worker of 0.8.0 or one of Kafka's consumers would skip the records of a waiting key."""
        self.assertEqual(remaining(*self.committed), {1, 3, 5, 6, 7, 8, 9})
        self.assertEqual((self.committed[0], unfinished_of(self.committed)), (1, (set(), -1)))
        self.assertEqual(remaining(0, self.committed[1]), set(range(LOG_END)))
        self.assertEqual(
            remaining(1, self.committed[1].replace("nebula.keys:1:5:", "nebula.keys:1:5:!")), set(range(1, 10))
        )

    def test_lag(self):
        """If this failed, the records of a waiting key would count as finished, or those of the others as lag."""
        self.assertEqual(progress_of(self.committed, 0, LOG_END, 0), (2, 2, 1))

    def test_resets(self):
        """If this failed, a reset would skip or repeat records of a waiting key, or understate what it does."""
        before = remaining(*self.committed)
        for target in range(LOG_END + 1):
            plan, tail = plan_commit_reset(self.committed, target, True), set(range(target, LOG_END))
            after = remaining(plan.offset, plan.metadata)
            self.assertEqual(after, tail & before if target > 1 else tail)
            self.assertEqual(plan.repeated, len(after - before))
            (self.assertGreaterEqual if 1 < target < END else self.assertEqual)(plan.skipped, len(before - after))

    def test_skips(self):
        """If this failed, skipping the record that holds a key would lose its later ones, or be ignored."""
        plan = skip_records(self.committed, {1, 6})
        self.assertEqual((plan.skipped, remaining(plan.offset, plan.metadata)), (2, {3, 5, 7, 8, 9}))
        self.assertEqual([skip_records(self.committed, {offset}) for offset in (3, 9)], [None, None])

    def test_shorter_copies(self):
        """If this failed, a worker would skip the new records of a mirror or a restored topic."""
        for committed, end in product((self.committed, (2, metadata_of([2, 4], END))), range(LOG_END)):
            expected = {each for each in remaining(*committed) if each < end} | set(range(end, LOG_END))
            self.assertEqual(remaining(*commit_before(committed, end)), expected)

    def test_a_commit_that_is_too_large(self):
        """If this failed, a commit would be refused, or would lose the records that it cannot describe."""
        keys = {key_digest(b"%d" % at): KeyPosition(at * 10**6, 10**6) for at in range(MAX_WAITING_KEYS)}
        whole = WorkerCommit([10**9, 10**9 + 9], 2 * 10**9, keys, [])
        self.assertEqual(WorkerCommit.decode(whole.encode()), whole)
        offset, metadata = whole._replace(listed=range(10**9, 10**9 + 19_000)).encode()
        self.assertEqual(WorkerCommit.decode((offset, metadata)), whole._replace(listed=[], end=10**9))


class ShareTests(SynchronousTestCase):
    def test_spans(self):
        """If this failed, a queue's reset would repeat finished jobs, or forget the attempts and delays of others."""
        self.assertEqual(FINISHED_STATES, TERMINAL_STATES)
        spans = [
            StoredSpan(1, 3, ACKNOWLEDGED, 1, 0),
            StoredSpan(3, 4, ARCHIVED, 1, 0),
            StoredSpan(4, 7, AVAILABLE, 2, 99),
        ]
        for target, effects, later in (
            (0, (0, 0, 3, 0), []),
            (1, (4, 1, 0, 3), spans[2:]),
            (5, (5, 2, 0, 0), [spans[2]._replace(first=5)]),
            (9, (9, 6, 0, 0), []),
        ):
            plan = plan_share_reset(0, pack_spans(spans), target, True, False)
            self.assertEqual((plan[:4], unpack_spans(plan.spans)), (effects, later))
