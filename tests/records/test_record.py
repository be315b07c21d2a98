"""The records inside a batch."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records.batch import LOG_APPEND_TIME, check_produced
from nebula.records.compression import BLOCK, compress_to_fit, decompress
from nebula.records.record import (
    build_batch,
    read_records,
    record_keys,
    scan_records,
    timed_records,
    uncompressed_records,
)

TIER = "quick"


class RecordTests(SynchronousTestCase):
    def test_round_trip_in_each_codec(self):
        """If this failed, a record would change on its way through a batch."""
        rows = [
            (None, b"", (), 900),
            (b"k", b"v", (), 899),
            (b"", None, (("é", None), ("é", b"")), 5),
            (b"k" * 64, b"v" * 3000, (), 1 << 41),
        ] * 17
        for codec in range(5):
            batch = build_batch(rows, codec=codec)
            header = check_produced(batch, max_bytes=len(batch))
            self.assertEqual((header.codec, header.newest_ms), (codec, 1 << 41))
            self.assertEqual(read_records(batch), [(offset, row[3], *row[:3]) for offset, row in enumerate(rows)])
            scanned = scan_records(uncompressed_records(batch, header), header)
            self.assertEqual([each[:2] for each in scanned], [(row[3], row[0] is not None) for row in rows])
            self.assertEqual(list(record_keys(batch, header)), list(enumerate(row[0] for row in rows)))
            self.assertRaises(InvalidBatch, list, record_keys(batch, header._replace(last_offset_delta=1)))
            for count in (len(rows) - 1, len(rows) + 1):
                self.assertRaises(InvalidBatch, list, record_keys(batch, header._replace(count=count)))

    def test_the_limits_of_compression(self):
        """If this failed, records beyond a size limit would be accepted or cut off, or those at the limit refused."""
        data = bytes(BLOCK + 1)
        for codec in range(1, 5):
            packed = compress_to_fit(codec, data, None, len(data))
            self.assertEqual(decompress(codec, packed, len(data)), data)
            self.assertRaises(InvalidBatch, decompress, codec, packed, len(data) - 1)
            self.assertEqual(
                [compress_to_fit(codec, data, None, len(packed) - less) for less in (0, 1)], [packed, None]
            )

    def test_append_times_and_undecodable_records(self):
        """If this failed, a lookup by time would use the producer's timestamps, or fail at an invalid batch."""
        rows = [(b"k", b"v", (), 5), (b"k", b"v", (), 9)]
        appended = build_batch(rows, codec=1, attributes=LOG_APPEND_TIME)
        self.assertEqual([record[:2] for record in timed_records(appended)], [(0, 9), (1, 9)])
        self.assertEqual([record[:2] for record in timed_records(build_batch(rows)[:-2])], [(0, 9)])
