"""The conversion of Kafka's message formats v0 and v1."""

import struct
import zlib

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records.batch import LOG_APPEND_TIME, walk
from nebula.records.compression import compress
from nebula.records.legacy import in_format_v2
from nebula.records.record import build_batch, read_records

TIER = "quick"

GZIP = 1


def message(offset, magic, value=b"v", attributes=0, time=5):
    body = bytes([magic, attributes]) + time.to_bytes(8) * magic + struct.pack(">ii", -1, len(value)) + value
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def converted(data):
    batches = in_format_v2(memoryview(data))
    return [record[:4] for position, _header in walk(batches) for record in read_records(batches, position)]


class ConversionTests(SynchronousTestCase):
    def test_offsets_and_timestamps(self):
        """If this failed, a mirror of an old topic would move records, or change their times."""
        for magic, inner, attributes, time in (
            (0, (7, 9), GZIP, -1),
            (1, (0, 2), GZIP, 5),
            (1, (0, 2), GZIP | LOG_APPEND_TIME, 8),
        ):
            packed = compress(GZIP, b"".join(message(offset, magic) for offset in inner))
            self.assertEqual(
                converted(message(9, magic, packed, attributes, 8)), [(7, time, None, b"v"), (9, time, None, b"v")]
            )

    def test_mixed_and_partial_messages(self):
        """If this failed, a fetch response with several formats would lose records."""
        data = build_batch([(None, b"v", (), 5)]) + message(1, 1) + message(2, 1)[:-1]
        self.assertEqual(converted(data), [(0, 5, None, b"v"), (1, 5, None, b"v")])

    def test_corrupt_messages(self):
        """If this failed, a corrupt message would get a valid checksum."""
        for data in (message(0, 1)[:-1] + b"w", message(0, 1, compress(GZIP, b""), GZIP)):
            self.assertRaises(InvalidBatch, converted, data)
