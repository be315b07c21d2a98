"""compression.type: batches are stored as their topic wants them."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.admission import CODECS, Admission
from nebula.model import InvalidBatch
from nebula.records.batch import Header, RefusedBatch, check_produced, read_header
from nebula.records.compression import PIECE, compress_to_fit
from nebula.records.record import build_batch, read_records
from tests.support.tiers import in_tier

TIER = "quick"

MAX = 1 << 20
ROWS: list[Any] = [(b"k%d" % i, b"value " * 20, (("h", b"x"),), 1000 + i) for i in range(50)]


def stored(batch: bytearray | memoryview, wanted: str, **options: str) -> tuple[memoryview, Header]:
    """The batch as a topic with this compression.type has it."""
    configs = {"compression.type": wanted} | {name.replace("_", "."): value for name, value in options.items()}
    return Admission.of(configs).take("t-0", memoryview(batch), read_header(batch), 1000)


class RecompressTests(SynchronousTestCase):
    """Every codec into every other."""

    def test_every_pair(self) -> None:
        """If this failed, a topic's records would be lost, changed or unreadable because of its compression."""
        for configured, codec in CODECS.items():
            for source_codec in range(5):
                batch = build_batch(ROWS, codec=source_codec, producer_id=7, producer_epoch=1, base_sequence=3)
                kept, header = stored(batch, configured)
                self.assertEqual(check_produced(kept, max_bytes=MAX), header)
                self.assertEqual((header.codec, header.producer_id, header.base_sequence), (codec, 7, 3))
                self.assertEqual(read_records(kept), read_records(batch))

    def test_the_same_is_left_alone(self) -> None:
        """If this failed, batches that are right already would be copied on their way to the log."""
        batch = build_batch(ROWS, codec=4)
        for configured in ("producer", "zstd"):
            self.assertIs(stored(batch, configured)[0].obj, batch)

    def test_levels(self) -> None:
        """If this failed, a level that was set would have no effect."""
        rows: list[Any] = [(None, b"%d" % (i * i), (), 0) for i in range(3000)]
        batch = build_batch(rows)
        sizes = [stored(batch, "gzip", compression_gzip_level=level)[1].size for level in ("1", "9")]
        self.assertGreater(sizes[0], sizes[1])

    def test_too_large_when_unpacked(self) -> None:
        """If this failed, a small batch could become one that is larger than its topic allows."""
        batch = build_batch([(None, bytes(100_000), (), 0)], codec=4)
        with self.assertRaises(RefusedBatch) as caught:
            stored(batch, "uncompressed", max_message_bytes="50000")
        self.assertEqual(caught.exception.reason, "too_large")

    def test_large_ones_come_in_pieces(self) -> None:
        """If this failed, a large batch would be unreadable where it was compressed again."""
        rows: list[Any] = [(None, b"%d " % number * 100_000, (), 0) for number in range(10)]
        for configured in CODECS:
            kept, _header = stored(build_batch(rows), configured, max_message_bytes=str(8 * MAX))
            self.assertEqual([record.value for record in read_records(kept)], [value for _key, value, *_ in rows])

    @in_tier("gate")
    def test_no_more_is_compressed_than_fits(self) -> None:
        """If this failed, one small request could stop a node for seconds:
        longer than the others wait for a leader (scenario 71)."""
        pieces: list[Any] = []

        class Seen(bytes):
            def __getitem__(self, key: Any) -> Any:
                pieces.append(key)
                return super().__getitem__(key)

        data = Seen(Random(1).randbytes(PIECE) * 20)
        for codec in range(1, 5):
            self.assertIsNone(compress_to_fit(codec, data, None, PIECE // 2))
            self.assertLessEqual(len(pieces), 2)
            pieces.clear()

    def test_damaged(self) -> None:
        """If this failed, compressed garbage would end in a traceback and a closed connection."""
        batch = build_batch(ROWS, codec=1)
        batch[70:90] = bytes(20)
        with self.assertRaises(InvalidBatch):
            stored(batch, "lz4")
