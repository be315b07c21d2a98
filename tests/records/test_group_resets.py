"""The plans of resets, compared with sets of offsets."""

from itertools import combinations, product

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares.records import pack_spans, unpack_spans
from nebula.cluster.shares.spans import ACKNOWLEDGED, ARCHIVED, AVAILABLE, TERMINAL_STATES, StoredSpan
from nebula.records.committed_progress import finished_of, metadata_of
from nebula.records.committed_retries import CommittedRetry, decode_retries, encode_retries
from nebula.records.group_resets import FINISHED_STATES, PartitionReset, plan_commit_reset, plan_share_reset

TIER = "quick"

FIRST, END, LOG_END = 2, 8, 10


def remaining(offset, metadata):
    """The offsets that a worker handles after this commit."""
    return set(range(offset, LOG_END)).difference(*finished_of((offset, metadata)))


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
