"""The comparison of a mirror's last batch with its source, and batches that a mirror cannot take."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.mirrors.source_logs import Diverged, source_batches
from nebula.broker.mirrors.tail_comparison import TailComparison
from nebula.model import InvalidBatch, Position
from nebula.records.batch import TRANSACTIONAL, read_header, stamp
from nebula.records.compaction import filler_batch
from nebula.records.record import build_batch
from tests.support.tiers import in_tier

TIER = "quick"


def batch(offset: int, *values: bytes | None, codec: int = 0, key: bytes = b"k") -> bytearray:
    batch = build_batch([(key, value, (), 1000) for value in values], codec=codec)
    stamp(batch, offset, offset + 1)
    return batch


def compare(*source: bytearray, compacted: bool = False, start: int = 0) -> TailComparison:
    """Compare these batches with a log whose last records are a and b at offsets 5 and 6, and that ends at 9."""
    tail = TailComparison(batch(5, b"a", b"b"), 0, 9, compacted)
    for source_batch in source:
        tail.add(read_header(source_batch), source_batch)
    tail.finish(start)
    return tail


class ComparisonTests(SynchronousTestCase):
    def test_the_same_history(self) -> None:
        """If this failed, a mirror would stop although its source has only recompressed,
        compacted or expired records."""
        self.assertTrue(compare(batch(5, b"a", b"b")).has_match)
        self.assertTrue(compare(batch(5, b"a", codec=1), batch(6, b"b")).has_match)
        self.assertTrue(compare(batch(6, b"b"), batch(8, b"compacted here"), compacted=True).has_match)
        self.assertTrue(compare(batch(6, b"b"), start=6).has_match)
        expired = compare(start=9)
        self.assertEqual((expired.has_match, expired.has_mismatch), (False, True))

    def test_another_history(self) -> None:
        """If this failed, a mirror would append records to a history that its source has replaced."""
        for source in ([batch(5, b"a", b"x")], [batch(6, b"b")], [], [batch(5, b"a", b"b"), batch(8, b"in a gap")]):
            self.assertRaises(Diverged, compare, *source)
        for source in ([batch(6, b"x")], [batch(5, b"a", b"b"), batch(8, b"across", b"the end")]):
            self.assertRaises(Diverged, compare, *source, compacted=True)

    def test_a_marker_in_the_place_of_a_record(self) -> None:
        """If this failed, a compacted topic would continue although its source has a marker or an aborted record at a
        committed offset."""
        tail = TailComparison(batch(5, b"a", b"b"), 0, 9, True)
        tail.add(read_header(batch(5, b"emptied by compaction"))._replace(count=0), None)
        tail.add(read_header(batch(7, b"marker")), None)
        self.assertRaises(Diverged, tail.add, read_header(batch(6, b"marker")), None)


class ResponseTests(SynchronousTestCase):
    def test_cut_off_and_corrupt(self) -> None:
        """If this failed, a mirror would store corrupt bytes, or fail on a response that is cut off."""
        first, second = batch(0, b"a"), batch(1, b"b")
        for size in range(len(second)):
            self.assertEqual([batch for _header, batch in source_batches(memoryview(first + second[:size]))], [first])
        second[-1] ^= 1
        self.assertRaises(InvalidBatch, list, source_batches(memoryview(first + second)))


KINDS = ("plain", "idempotent", "transactional", "empty", "gap", "epoch")


def response(kinds: list[str]) -> bytearray:
    """Batches of two offsets each. "gap" comes after a missing offset, and "epoch" is the first of a new leader."""
    data, offset, epoch = bytearray(), 0, 3
    for kind in kinds:
        offset += kind == "gap"
        epoch += kind == "epoch"
        fields = {"producer_id": 7, "producer_epoch": 1, "base_sequence": offset} if kind in KINDS[1:3] else {}
        batch = build_batch(
            [(b"k", b"v", (), offset)] * 2, attributes=TRANSACTIONAL * (kind == "transactional"), **fields
        )
        batch = bytearray(filler_batch(offset, offset + 2, 0)) if kind == "empty" else batch
        stamp(batch, offset, epoch)
        data += batch
        offset += 2
    return data


class JoiningTests(SynchronousTestCase):
    def copied(self, data: bytearray, join_from: Position | None) -> tuple[bytes, dict[int, int]]:
        """The bytes that a log in term 9 gets, and the source's epoch of each offset."""
        log, epochs = b"", {}
        for header, batches in source_batches(memoryview(data), [{"producer_id": 7, "first_offset": 8}], join_from):
            epochs |= dict.fromkeys(range(header.base_offset, header.end_offset), header.leader_epoch)
            if batches is not None:
                stamp(batches, header.base_offset, 9)
                log += batches
        return log, epochs

    def test_each_pair_of_kinds(self) -> None:
        """If this failed, joining would lose a gap or an epoch, or copy aborted records or a partial batch."""
        for first, second, cut in product(KINDS, KINDS, (None, -1)):
            data = response(["plain"] * 3 + [first, second, "plain"])[:cut]
            self.assertEqual(self.copied(data, Position(9, 0)), self.copied(data, None), (first, second))

    @in_tier("gate")
    @given(st.lists(st.sampled_from(KINDS[:2]) | st.sampled_from(KINDS), max_size=12), st.integers(0, 80))
    def test_equal_to_single_batches(self, kinds: list[str], cut: int) -> None:
        """If this failed, joined batches would keep a producer, hide a gap or a new epoch,
        or include aborted records."""
        data = response(kinds)[: -cut or None]
        self.assertEqual(self.copied(data, Position(9, 0)), self.copied(data, None))

    def test_only_new_batches_are_joined(self) -> None:
        """If this failed, small batches would be copied slowly,
        or the mirror's last one would not be compared by itself."""
        batches = source_batches(memoryview(response(["idempotent"] * 5)), (), Position(9, 3))
        self.assertEqual([header.end_offset for header, _batches in batches], [2, 4, 10])

    def test_corruption(self) -> None:
        """If this failed, a corrupt batch would get a valid checksum when it loses its producer."""
        data = response(["idempotent"] * 3)
        data[-1] ^= 1
        self.assertRaises(InvalidBatch, self.copied, data, Position(9, 0))
