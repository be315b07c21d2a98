"""Record batches: header view, stamp, checks, codecs; compared with a builder nobody here wrote."""

from aiokafka.record.default_records import DefaultRecordBatch
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch, Voter
from nebula.records import control
from nebula.records.batch import (
    CONTROL,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    HORIZON,
    LOG_APPEND_TIME,
    MAX_RECORDS,
    PER_BYTE,
    TRANSACTIONAL,
    RefusedBatch,
    check_produced,
    crc_ok,
    read_header,
    stamp,
    walk,
)
from nebula.records.record import build_batch, read_records, scan_records, uncompressed_records
from tests.support.tiers import in_tier

TIER = "quick"

maybe = st.none() | st.binary(max_size=50)


class BatchTests(SynchronousTestCase):
    """The format itself."""

    @in_tier("gate")
    @given(st.lists(st.tuples(maybe, maybe), min_size=1, max_size=5), st.integers(0, 4))
    def test_round_trip_and_parity(self, pairs: list[tuple[bytes | None, bytes | None]], codec: int) -> None:
        """If this failed, keys or values would change between producer and consumer, for some codec."""
        batch = build_batch([(k, v, (("h", b"x"),), 5 + i) for i, (k, v) in enumerate(pairs)], codec=codec)
        self.assertEqual([(record.key, record.value) for record in read_records(batch)], pairs)
        reference = list(DefaultRecordBatch(bytes(batch)))
        self.assertEqual(
            [(r.key, r.value, r.timestamp) for r in reference], [(k, v, 5 + i) for i, (k, v) in enumerate(pairs)]
        )

    @in_tier("gate")
    @given(st.lists(st.tuples(maybe, st.integers(-(2**40), 2**40)), min_size=1, max_size=200), st.integers(0, 4))
    def test_a_glance(self, rows: list[tuple[bytes | None, int]], codec: int) -> None:
        """If this failed, a topic would refuse good records, or keep them for another time than they have."""
        batch = build_batch([(key, b"v" * (len(key or b"") * 9), (), time) for key, time in rows], codec=codec)
        header = read_header(batch)
        found = scan_records(uncompressed_records(batch, header), header)
        self.assertEqual([each[:2] for each in found], [(time, key is not None) for key, time in rows])

    def test_stamp_leaves_the_checksum_good(self) -> None:
        """If this failed, every stamped batch would be refused by followers and consumers."""
        batch = build_batch([(b"k", b"v", (), 0)] * 3)
        stamp(batch, 1000, 7)
        header = read_header(batch)
        self.assertEqual((header.base_offset, header.leader_epoch, header.end_offset), (1000, 7, 1003))
        self.assertTrue(crc_ok(batch))

    @given(st.binary(max_size=200))
    def test_garbage_is_refused(self, data: bytes) -> None:
        """If this failed, hostile bytes would raise something nobody catches."""
        self.assertRaises(RefusedBatch, check_produced, data, max_bytes=1000)
        for read in (read_header, read_records, lambda d: list(walk(d))):
            try:
                read(data)
            except InvalidBatch:
                continue

    def test_refusals_have_their_reason(self) -> None:
        """If this failed, a client would get the wrong error code for a bad batch (gotcha 23)."""
        good = build_batch([(None, b"v", (), 0)])
        flipped = bytearray(good)
        flipped[-1] ^= 1
        cases = {
            "corrupt": flipped,
            "invalid_record": build_batch([(None, b"v", (), 0)], attributes=0x20),
            "invalid_record ": build_batch([(None, b"v", (), 0)], producer_id=7, producer_epoch=0),
            "unsupported_codec": build_batch([(None, b"v", (), 0)], attributes=7),
        }
        for reason, batch in cases.items():
            with self.assertRaises(RefusedBatch) as caught:
                check_produced(batch, max_bytes=1000)
            self.assertEqual(caught.exception.reason, reason.strip())
        with self.assertRaises(RefusedBatch) as caught:
            check_produced(good, max_bytes=10)
        self.assertEqual(caught.exception.reason, "too_large")

    def test_too_many_records(self) -> None:
        """If this failed, a publish of a kilobyte to a compacted topic would stop the node for many seconds."""
        small, large = (build_batch([(None, bytes(size), (), 5)]) for size in (100, MAX_RECORDS))
        for good, maximum in ((small, PER_BYTE * len(small)), (large, MAX_RECORDS)):
            for count in (maximum, maximum + 1):
                header = read_header(good)._replace(count=count, last_offset_delta=count - 1)
                batch = bytearray(HEADER.pack(*header)) + good[HEADER_SIZE:]
                batch[CRC_FROM - 4 : CRC_FROM] = crc32c(bytes(batch[CRC_FROM:])).to_bytes(4, "big")
                if count == maximum:
                    self.assertEqual(check_produced(batch, max_bytes=1 << 20).count, count)
                    continue
                with self.assertRaises(RefusedBatch) as caught:
                    check_produced(batch, max_bytes=1 << 20)
                self.assertEqual(caught.exception.reason, "too_large")

    @in_tier("gate")
    def test_equal_records_are_no_bomb(self) -> None:
        """If this failed, a producer that sends the same again and again would be refused because it
        compresses well."""
        for count in (500, 100_000):
            batch = build_batch([(None, b"abc", (), 5)] * count, codec=4)
            self.assertEqual(check_produced(batch, max_bytes=1 << 20).count, count)

    def test_bombs_are_bounded(self) -> None:
        """If this failed, a small batch could become a large memory (CVE-2023-34455)."""
        for codec in range(1, 5):
            batch = build_batch([(None, bytes(1 << 20), (), 0)], codec=codec)
            self.assertLess(len(batch), 100_000)
            with self.assertRaises(InvalidBatch):
                read_records(batch, max_bytes=1000)

    def test_control_batches(self) -> None:
        """If this failed, a term marker would move offsets, or a membership change would be lost."""
        marker = read_header(control.term_marker(3, 10, 0))
        self.assertEqual((marker.is_term_marker, marker.width, marker.end_offset), (True, 0, 10))
        voters = (Voter("n1", "a"), Voter("n2", "b"))
        batch = control.voters_batch(voters, (Voter("n3", "c"),), 0)
        self.assertTrue(control.is_voters(batch, read_header(batch)))
        self.assertEqual(control.read_voters(batch), (voters, (Voter("n3", "c"),)))

    def test_clients_get_no_membership_change(self) -> None:
        """If this failed, a program that closes librdkafka's consumer could pass over records that it never got."""
        before, change, after = (
            build_batch([(None, b"a", (), 0)] * 3),
            control.voters_batch((), (), 0),
            build_batch([(None, b"b", (), 0)]),
        )
        for offset, batch in ((5, before), (8, change), (9, after)):
            stamp(batch, offset, 2)
        filtered = b"".join(map(bytes, control.without_voters(b"".join((before, change, after)))))
        seen = [(h.base_offset, h.end_offset, h.leader_epoch, h.count, h.is_control) for _at, h in walk(filtered)]
        self.assertEqual(seen, [(5, 8, 2, 3, False), (8, 9, 2, 0, False), (9, 10, 2, 1, False)])
        self.assertTrue(all(crc_ok(filtered, position) for position, _h in walk(filtered)))
        self.assertEqual([control.is_voters_placeholder(h) for _at, h in walk(filtered)], [False, True, False])
        self.assertEqual(control.without_voters(bytes(before)), [before])

    def changed(self, **fields):
        """A batch of two records, dated 5 and 6, with other header fields and a correct checksum."""
        batch = build_batch([(b"k", b"v", (), 5), (b"k", b"v", (), 6)])
        HEADER.pack_into(batch, 0, *read_header(batch)._replace(**fields))
        batch[CRC_FROM - 4 : CRC_FROM] = crc32c(bytes(batch[CRC_FROM:])).to_bytes(4)
        return batch

    def test_invalid_batches(self):
        """If this failed, a produce request would acknowledge an invalid batch."""
        good = self.changed()
        self.assertRaises(RefusedBatch, check_produced, good, max_bytes=len(good) - 1)
        for batch, reason in (
            (self.changed(base_offset=1), "invalid_record"),
            (self.changed(count=1), "invalid_record"),
            (self.changed(count=3), "invalid_record"),
            (self.changed(count=0, last_offset_delta=-1), "invalid_record"),
            (self.changed(producer_id=0), "invalid_record"),
            (self.changed(attributes=CONTROL | TRANSACTIONAL), "invalid_record"),
            (self.changed(attributes=5), "unsupported_codec"),
            (self.changed(magic=1), "no_batch"),
            (self.changed(length=len(good)), "corrupt"),
            (self.changed(length=HEADER_SIZE), "no_batch"),
            (good + good, "no_batch"),
            (good[:-1] + b"?", "corrupt"),
            (good[: HEADER_SIZE - 1], "no_batch"),
        ):
            self.assertEqual(self.assertRaises(RefusedBatch, check_produced, batch, max_bytes=1000).reason, reason)

    def test_the_newest_timestamp(self):
        """If this failed, retention would go by an understated timestamp, or by a delete horizon."""
        headers = (
            read_header(self.changed(base_timestamp=9, attributes=attributes))
            for attributes in (0, HORIZON, LOG_APPEND_TIME)
        )
        self.assertEqual([header.newest_ms for header in headers], [9, 6, 6])

    def test_transaction_markers(self):
        """If this failed, an abort or an unknown control record would be taken for a commit."""
        for end in control.TransactionEnd(True, 3), control.TransactionEnd(False, 4):
            self.assertEqual(control.read_end(control.end_batch(7, 0, end, 0)), end)
        for key in (None, control.VOTERS_KEY):
            self.assertRaises(InvalidBatch, control.read_end, build_batch([(key, bytes(6), (), 0)]))

    def test_a_client_cannot_imitate_a_membership_change(self):
        """If this failed, an ordinary record with the key of a membership change would be taken for one."""
        batch = build_batch([(control.VOTERS_KEY, b"{}", (), 0)])
        self.assertFalse(control.is_voters(batch, read_header(batch)))
