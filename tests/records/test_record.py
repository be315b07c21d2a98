"""The records inside a batch."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records.batch import check_produced
from nebula.records.record import build_batch, keys_and_times, read_records

TIER = "quick"


class RecordTests(SynchronousTestCase):
    def test_round_trip_in_each_codec(self):
        """If this failed, a record would change on its way through a batch."""
        rows = [
            (None, b"", (), 900),
            (b"", None, (("é", None), ("é", b"")), 5),
            (b"k" * 64, b"v" * 3000, (), 1 << 41),
        ] * 22
        for codec in range(5):
            batch = build_batch(rows, codec=codec)
            header = check_produced(batch, max_bytes=len(batch))
            self.assertEqual((header.codec, header.newest_ms), (codec, 1 << 41))
            self.assertEqual(read_records(batch), [(offset, row[3], *row[:3]) for offset, row in enumerate(rows)])
            self.assertEqual(list(keys_and_times(batch, header)), [(row[3], row[0] is not None) for row in rows])
            for count in (len(rows) - 1, len(rows) + 1):
                self.assertRaises(InvalidBatch, list, keys_and_times(batch, header._replace(count=count)))
