"""The batches that compaction produces."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records.batch import HORIZON, LOG_APPEND_TIME, TRANSACTIONAL, crc_ok, read_header, stamp
from nebula.records.compaction import (
    compact_batch,
    filler_batch,
    filler_from,
    is_filler,
    key_or_digest,
    locate_records,
    with_later_horizon,
)
from nebula.records.record import Record, build_batch, read_records
from tests.support.tiers import in_tier

TIER = "quick"

NOW = 10_000


def batch(*pairs: tuple[bytes | None, bytes | None], base: int = 0, codec: int = 0, **options: int) -> bytearray:
    """One record a pair, at times 1000, 1001 …, stamped at `base` in term 3."""
    built = build_batch(
        [(key, value, (("h", b"1"),), 1000 + i) for i, (key, value) in enumerate(pairs)], codec=codec, **options
    )
    stamp(built, base, 3)
    return built


def run(data: bytes | bytearray, latest: dict[bytes, int], **overrides: int | bool) -> bytes | bytearray | None:
    settings = {
        "below": 1 << 40,
        "settled": 1 << 40,
        "now_ms": NOW,
        "delete_after_ms": 500,
        "needed": False,
        **overrides,
    }
    known = {key_or_digest(key): offset for key, offset in latest.items()}
    return compact_batch(data, read_header(data), known.get, **settings)  # type: ignore[arg-type,return-value]


def records(kept: bytes | bytearray | None) -> list[Record]:
    assert kept is not None and crc_ok(kept)
    return read_records(kept)


class BatchTests(SynchronousTestCase):
    """One batch."""

    def test_nothing_to_take_out(self) -> None:
        """If this fails, batches are written again needlessly, and replicas differ without a reason."""
        data = batch((b"a", b"1"), (b"b", b"2"))
        self.assertIs(run(data, {b"a": 0, b"b": 1}), data)

    def test_replaced_records_go(self) -> None:
        """If this fails, an old value is served, or an offset, time, header or the batch's width changes."""
        for codec in range(5):
            data = batch((b"a", b"1"), (b"b", b"2"), (b"a", b"3"), base=40, codec=codec)
            kept = run(data, {b"a": 42, b"b": 50})
            self.assertEqual(records(kept), [Record(42, 1002, b"a", b"3", (("h", b"1"),))])
            before, after = read_header(data), read_header(kept or b"")
            self.assertEqual((*after[:3:2], after.width, after.codec), (*before[:3:2], 3, codec))

    def test_an_emptied_batch(self) -> None:
        """If this fails, a producer is forgotten and its retry taken twice; or fillers never come together."""
        data = batch((b"a", b"1"), base=7, producer_id=9, producer_epoch=1, base_sequence=5)
        self.assertIsNone(run(data, {b"a": 99}))
        kept = run(data, {b"a": 99}, needed=True)
        header = read_header(kept or b"")
        self.assertEqual(records(kept), [])
        self.assertEqual(
            (header.base_offset, header.width, header.producer_id, header.producer_epoch, header.base_sequence),
            (7, 1, 9, 1, 5),
        )
        self.assertFalse(is_filler(header))

    def test_records_beyond_the_map_are_kept(self) -> None:
        """If this fails, records are dropped because of a map that was full before their successors."""
        data = batch((b"a", b"1"), (b"a", b"2"), base=10)
        self.assertEqual([record.offset for record in records(run(data, {b"a": 11}, below=11))], [11])
        self.assertIs(run(data, {b"a": 9}, below=10), data)

    def test_records_without_keys_go(self) -> None:
        """If this fails, a topic that is compacted since today keeps what can never be replaced."""
        self.assertEqual([record.key for record in records(run(batch((None, b"x"), (b"a", b"1")), {b"a": 1}))], [b"a"])

    def test_keys_and_values_that_are_easily_confused(self):
        """If this failed, compaction would take an empty key or value for none, or two long keys for one."""
        data = batch((b"", b"1"), (b"a", b""), (b"k" * 40 + b"1", b"1"))
        self.assertIs(run(data, {b"k" * 40 + b"2": 9}), data)

    def test_aborted_and_undecodable_batches(self):
        """If this failed, aborted records would become visible, or records that cannot be decoded be deleted."""
        data = batch((b"a", b"1"), producer_id=7, attributes=TRANSACTIONAL)
        self.assertIsNone(run(data, {}, aborted=True))
        header = read_header(run(data, {}, aborted=True, needed=True))
        self.assertEqual((header.count, header.producer_id, header.is_transactional), (0, 7, False))
        not_gzip = batch((b"a", b"1"), attributes=1)
        self.assertIs(run(not_gzip, {b"a": 9}), not_gzip)

    def test_the_timestamp_of_a_rewritten_batch(self):
        """If this failed, retention would delete a compacted batch too early, or its append time would change."""
        for attributes, newest_ms in (0, 1001), (LOG_APPEND_TIME, 1002):
            data = batch((b"a", b"1"), (b"b", b"2"), (b"c", b"3"), attributes=attributes)
            self.assertEqual(read_header(run(data, {b"c": 9})).max_timestamp, newest_ms)


class TombstoneTests(SynchronousTestCase):
    """Keys without values."""

    def test_the_longest_retention(self) -> None:
        """If this fails, a topic that keeps its tombstones indefinitely cannot be compacted."""
        data = batch((b"a", None))
        kept = run(data, {b"a": 0}, delete_after_ms=(1 << 63) - 1)
        self.assertEqual(records(kept), records(data))
        self.assertIs(run(kept, {b"a": 0}, now_ms=1 << 61), kept)

    def test_a_later_horizon(self) -> None:
        """If this fails, a mirror changes a record, shortens a tombstone's life, or rewrites batches needlessly."""
        for codec in range(5):
            data = batch((b"a", None), (b"b", b"1"), codec=codec)
            marked = run(data, {})
            later = with_later_horizon(marked, read_header(marked), NOW + 900)
            self.assertEqual(records(run(later, {}, now_ms=NOW + 899)), records(data))
            self.assertEqual(records(expired := run(later, {}, now_ms=NOW + 900)), records(data)[1:])
            for unchanged, horizon_ms in ((data, NOW + 900), (marked, NOW + 500), (expired, NOW + 999)):
                self.assertIsNone(with_later_horizon(unchanged, read_header(unchanged), horizon_ms))

    def test_a_life(self) -> None:
        """If this fails, a deletion is gone before readers saw it, or stays indefinitely;
        or other records' times change."""
        data = batch((b"a", None), (b"b", b"2"))
        first = run(data, {b"a": 0, b"b": 1})
        header = read_header(first or b"")
        self.assertEqual((header.attributes & HORIZON, header.base_timestamp), (HORIZON, NOW + 500))
        self.assertEqual(records(first), read_records(data))
        assert first is not None
        self.assertIs(run(first, {b"a": 0, b"b": 1}, now_ms=NOW + 499), first)
        kept = run(first, {b"a": 0, b"b": 1}, now_ms=NOW + 500, settled=0)
        self.assertIs(kept, first, "a replica may have an older record of that key yet")
        last = run(first, {b"a": 0, b"b": 1}, now_ms=NOW + 500)
        self.assertEqual([record.key for record in records(last)], [b"b"])
        self.assertEqual(records(last), read_records(data)[1:])

    def test_a_bound_inside_a_batch(self):
        """If this failed, a tombstone would go before the older records of its key, or its horizon would move."""
        marked = run(batch((b"a", None), (b"b", None)), {})
        for bound in ("below", "settled"):
            kept = run(marked, {}, now_ms=NOW + 500, **{bound: 1})
            self.assertEqual(
                ([record.key for record in records(kept)], read_header(kept).base_timestamp), ([b"b"], NOW + 500)
            )


class FillerTests(SynchronousTestCase):
    """Batches that only cover offsets."""

    def test_rest(self) -> None:
        """If this fails, a follower that has half of what became one filler cannot continue."""
        header = read_header(filler_from(read_header(filler_batch(10, 20, 3)), 15))
        self.assertEqual((header.base_offset, header.end_offset, header.leader_epoch, header.count), (15, 20, 3, 0))
        self.assertTrue(is_filler(header) and crc_ok(filler_batch(10, 20, 3)))
        for offset in (10, 20):
            with self.assertRaises(InvalidBatch):
                filler_from(read_header(filler_batch(10, 20, 3)), offset)
        with self.assertRaises(InvalidBatch):
            filler_from(read_header(batch((b"a", b"1"), (b"b", b"2"))), 1)


class PropertyTests(SynchronousTestCase):
    """Whatever is in a batch."""

    @in_tier("gate")
    @given(
        st.lists(
            st.tuples(st.binary(max_size=20), st.one_of(st.none(), st.binary(max_size=9))), min_size=1, max_size=9
        ),
        st.integers(0, 4),
        st.integers(0, 9),
    )
    def test_kept_records_are_unchanged(self, pairs: list[tuple[bytes, bytes | None]], codec: int, cut: int) -> None:
        """If this fails, some record comes out changed, or the wrong one is kept."""
        data = batch(*pairs, base=100, codec=codec)
        latest = {key: 100 + i if 100 + i >= 100 + cut else 1000 for i, (key, _) in enumerate(pairs)}
        kept = run(data, latest)
        expected = [record for record in read_records(data) if latest[record.key or b""] <= record.offset]
        self.assertEqual(records(kept) if kept is not None else [], expected)

    @given(st.binary(max_size=200), st.integers(0, 300))
    def test_damage(self, junk: bytes, at: int) -> None:
        """If this fails, a damaged batch stops compaction with something else than InvalidBatch, or indefinitely."""
        data = batch((b"a" * 50, b"1" * 50), (b"b" * 50, b"2" * 50))
        data[61 + at % 200 : 61 + at % 200 + len(junk)] = junk
        try:
            locate_records(data, read_header(data)._replace(length=len(data) - 12))
        except InvalidBatch:
            pass
