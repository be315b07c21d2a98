"""The records of a fetch response that become rows, with and without the C extension."""

from unittest import mock

import pyarrow as pa
from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.errors import CorruptRecords, TablesMissing
from nebula.native import reference
from nebula.records.batch import CONTROL, stamp
from nebula.records.record import build_batch
from nebula.tables import need
from nebula.tables.batches import json_lines, raw_rows
from tests.tables.test_batches import PLACE

TIER = "quick"


def batches(*options):
    """Consecutive batches of two records each."""
    data = bytearray()
    for number, each in enumerate(options):
        batch = build_batch([(b"k", b"value", [("h", None)], 5)] * 2, **each)
        stamp(batch, 2 * number, 1)
        data += batch
    return data


class RowTests(SynchronousTestCase):
    def offsets(self, data, first=0, end=99, hidden=None):
        return [(raw["offset"].to_pylist(), behind) for raw, behind in raw_rows(data, PLACE, first, end, hidden)]

    def test_only_visible_records_in_the_range(self):
        """If this failed, a table would have markers or aborted records, or reading would resume at a wrong offset."""
        for codec in 0, 1:
            data = batches({}, {"attributes": CONTROL}, {"codec": codec})
            self.assertEqual(self.offsets(data, 1, 5), [([1, 4], 6)])
            self.assertEqual(self.offsets(data[:-1]), [([0, 1], 4)])
            self.assertEqual(self.offsets(data[:70]), [])
            offsets_read = []
            self.assertEqual(
                self.offsets(data, hidden=lambda _data, at, _header: offsets_read.append(at) or at == 0), [([4, 5], 6)]
            )
            self.assertEqual(len(offsets_read), 3, "markers end aborted transactions")

    def test_a_corrupt_batch_is_refused(self):
        """If this failed, a changed byte would end up in a table."""
        self.assertRaises(CorruptRecords, self.offsets, batches({}).replace(b"value", b"valve"))

    def test_each_value_is_one_line(self):
        """If this failed, the fields of one record would end up in the row of another."""
        self.assertEqual(
            json_lines(pa.array([b"{}", b' {"a":\n1}\n', None, b"{", b"[]"])[1:]), (b'{"a":\t1}\n{}\n{}\n{}\n', 3, 8)
        )

    def test_a_large_response_comes_in_pieces(self):
        """If this failed, records would be repeated or lost between pieces, or only the first batch be verified."""
        with mock.patch("nebula.tables.batches.PIECE", 1):
            found = self.offsets(batches({"codec": 1}, {}, {}), 1, 5)
        self.assertEqual([each for each in found if each[0]], [([1], 2), ([2, 3], 4), ([4], 6)])
        self.assertRaises(CorruptRecords, self.offsets, b"valve".join(batches({}, {}).rsplit(b"value", 1)))


class PurePythonRowTests(RowTests):
    def setUp(self):
        self.patch(native, "columns", None)
        self.patch(native, "json_lines", reference.json_lines)


class ExtraTests(SynchronousTestCase):
    def test_a_missing_package_is_named(self):
        """If this failed, a missing extra would be an ImportError without advice."""
        self.assertIn("not_installed", str(self.assertRaises(TablesMissing, need, "not_installed")))
