"""The offsets of a partition that count as received, as processed, and as the start of a transaction."""

from contextlib import nullcontext

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.consuming.positions import ReadPosition, measure_whole_batches
from nebula.errors import OffsetOutOfRange
from nebula.model import TopicPartition
from tests.client.test_committed_batches import COMMIT, batch

TIER = "quick"


class ReadPositionTests(SynchronousTestCase):
    def fetch(self, start=0):
        """Two records and a marker."""
        self.position = ReadPosition(TopicPartition("t", 0), start, nullcontext())
        self.position.fetched(memoryview(batch(0, 7, count=2) + batch(2, 7, marker=COMMIT)), [])
        return self.position

    def offsets(self):
        self.position.settle()
        return self.position.handed, self.position.done, self.position.base

    def test_marker_is_passed_without_unfinished_records(self):
        """If this failed, records before a marker would be committed early, or skipped after an abort."""
        for start, count, mark, expected in (
            (0, 1, True, (1, 0, 0)),
            (0, 9, False, (0, 0, 0)),
            (0, 9, True, (3, 0, 0)),
            (2, 9, True, (3, 3, 3)),
        ):
            self.fetch(start)
            self.assertEqual(self.offsets(), (start,) * 3)
            self.position.take(count, mark)
            self.assertEqual(self.offsets(), expected)

    def test_position_ends_at_its_stop(self):
        """If this failed, a resend would commit letters that arrived after its start, without sending them."""
        self.fetch().stop = 1
        self.assertFalse(self.position.at_stop)
        self.assertEqual((len(self.position.take(9, True)), self.offsets()[0], self.position.at_stop), (1, 1, True))

    def test_past_the_end(self):
        """If this failed, an offset of a truncated log would be committed, or a valid one would not."""
        for high, expected in ((-1, False), (0, True), (2, True), (3, False)):
            self.fetch().error = OffsetOutOfRange(high=high)
            self.assertEqual(self.position.past_end, expected)

    def test_response_ends_before_a_truncated_or_corrupt_batch(self):
        """If this failed, the next fetch would begin behind records that were never read."""
        first, second = batch(0, 7), batch(1, 7)
        for rest in (b"", second[:-1], second[:-1] + b"\xff"):
            self.assertEqual(measure_whole_batches(memoryview(first + rest)), (len(first), 1))
