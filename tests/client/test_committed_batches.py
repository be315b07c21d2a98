"""The batches of a fetch response that consumers, backups and mirrors use."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.records.building import read
from nebula.client.core.records.committed_batches import batch_for_restore, committed_between, header_at
from nebula.model import TopicPartition
from nebula.records.batch import CONTROL, TRANSACTIONAL, crc_ok, read_header
from nebula.records.record import build_batch

TIER = "quick"

ABORT, COMMIT = b"\0\0\0\0", b"\0\0\0\1"


def batch(offset, producer, attributes=TRANSACTIONAL, marker=None, count=1):
    identity = {"producer_id": producer, "producer_epoch": 0, "base_sequence": 0}
    batch = build_batch([(marker, b"", (), 0)] * count, attributes=attributes | (CONTROL if marker else 0), **identity)
    return offset.to_bytes(8) + batch[8:]


class CommittedBatchTests(SynchronousTestCase):
    """Producer 7 commits offset 0, aborts offset 2, and commits offset 6."""

    aborted = ({"producer_id": 7, "first_offset": 2},)

    def setUp(self):
        first = batch(0, 7) + batch(1, 7, marker=COMMIT) + batch(2, 7) + batch(3, 8) + batch(4, 7, attributes=0)
        self.data = memoryview(first + batch(5, 7, marker=ABORT) + batch(6, 7) + batch(7, 9, count=0))

    def test_only_the_aborted_transaction_is_hidden(self):
        """If this failed, an abort would hide other records, or its own would be read."""
        self.assertEqual(
            [record.offset for record in read(self.data, 0, TopicPartition("t", 0), self.aborted)], [0, 3, 4, 6]
        )

    def test_range_is_half_open(self):
        """If this failed, a backup would lack or repeat the batch at one of its ends."""
        for first, end, expected in ((0, 9, [0, 3, 4, 6]), (3, 6, [3, 4]), (4, 7, [4, 6]), (6, 7, [6])):
            batches = committed_between(self.data, self.aborted, first, end)
            self.assertEqual([header.base_offset for header, _batch in batches], expected)
        self.assertEqual((header_at(self.data, 3).base_offset, header_at(self.data, 9)), (3, None))

    def test_copies_have_no_producer(self):
        """If this failed, the other cluster would drop a copy as a duplicate, or wait for its transaction."""
        for _header, copy in committed_between(self.data, self.aborted, 0, 9):
            header = read_header(batch_for_restore(copy, 5))
            observed = (
                header.producer_id,
                header.base_sequence,
                header.is_transactional,
                header.base_offset,
                crc_ok(copy),
            )
            self.assertEqual(observed, (-1, -1, False, ~5, True))

    def test_overlapping_aborted_transactions(self):
        """If this failed, one producer's marker, or an unsorted list, would reveal another's aborted records."""
        aborted = [{"producer_id": producer, "first_offset": first} for producer, first in ((7, 7), (8, 1), (7, 0))]
        layout = (7, None), (8, None), (7, ABORT), (8, None), (7, None), (7, COMMIT), (8, ABORT), (7, None), (8, None)
        data = memoryview(
            b"".join(batch(offset, producer, marker=marker) for offset, (producer, marker) in enumerate(layout))
        )
        self.assertEqual([record.offset for record in read(data, 0, TopicPartition("t", 0), aborted)], [4, 8])
        self.assertEqual([header.base_offset for header, _copy in committed_between(data, aborted, 3, 9)], [4, 8])

    def test_batch_that_contains_a_bound(self):
        """If this failed, a copy would lack the records of a batch that begins before its range or ends after it."""
        data = memoryview(batch(0, 7, count=3) + batch(3, 7, count=3))
        self.assertEqual([header.base_offset for header, _copy in committed_between(data, (), 2, 4)], [0, 3])
        self.assertEqual(header_at(data, 5).base_offset, 3)
