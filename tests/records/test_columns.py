"""Decoding the records of a log by columns."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records import columns
from nebula.records.batch import HEADER_SIZE, read_header
from nebula.records.record import build_batch, read_records

TIER = "quick"


class RangeTests(SynchronousTestCase):
    def test_only_the_range_is_decoded(self):
        """If this failed, each dead letter of a queue would stall its node, or be a copy of another job."""
        log = b"".join(
            base.to_bytes(8) + build_batch([(None, b"%d" % index, (), 0) for index in range(base, base + 10)])[8:]
            for base in range(0, 40, 10)
        )
        with mock.patch.object(columns, "records_at", wraps=columns.records_at) as decoding:
            self.assertEqual([record.value for record in columns.records_between([log], 19, 22)], [b"19", b"20", b"21"])
        self.assertEqual([list(call.args[2]) for call in decoding.call_args_list], [[19], [20, 21]])


class WholeBatchTests(SynchronousTestCase):
    ROWS = (
        (None, b"", (), 5),
        (b"", None, (("grosse", b"1"), ("", None), ("grosse", b"")), 9),
        (b"key", b"value" * 100, (("ü", b"\xff"),), 1),
    )

    def read(self, batch):
        return columns.batch_records(b"..." + batch, 3, read_header(batch))

    def test_large_batches_are_read_like_small_ones(self):
        """If this failed, a record would change with the size or the codec of its batch."""
        for codec in range(5):
            for rows in self.ROWS, self.ROWS * 20, self.ROWS[:1] * 20:
                batch = build_batch(rows, codec=codec)
                self.assertEqual(self.read(batch), read_records(batch))

    def test_a_header_name_that_is_not_utf8(self):
        """If this failed, one record of another producer would stop each consumer of its partition."""
        batch = build_batch(self.ROWS[1:2] * 40).replace(b"grosse", b"gr\xf6sse")
        self.assertEqual([each.headers[0] for each in self.read(batch)], [("gr\ufffdsse", b"1")] * 40)

    def test_corrupt_records(self):
        """If this failed, a consumer would get an unknown error for a corrupt batch, or only some of its records."""
        batch = build_batch(self.ROWS * 20)
        batch[HEADER_SIZE + 1000 :] = b"\xff" * (len(batch) - HEADER_SIZE - 1000)
        self.assertRaises(InvalidBatch, self.read, batch)
