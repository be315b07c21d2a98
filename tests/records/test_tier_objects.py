"""The names and the format of tiered storage's objects."""

import random

from twisted.trial import unittest

from nebula.model import DecodeError, InvalidBatch
from nebula.records.batch import TRANSACTIONAL, stamp, walk
from nebula.records.compaction import filler_batch
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch, read_records
from nebula.records.tier_objects import ObjectName, ObjectWriter, TierObject, contiguous, outermost_objects

TIER = "quick"
ALSO_TESTS = ("broker/tiers",)


def batches(rng, count, offset=100):
    """Stamped batches of every kind and of many sizes, with timestamps out of order."""
    for _ in range(count):
        kind = rng.random()
        if kind < 0.05:
            batch = end_batch(7, 0, TransactionEnd(False, 0), 10**6)
        elif kind < 0.1:
            batch = bytearray(filler_batch(offset, offset + rng.randint(1, 5), 3))
        else:
            value = bytes(rng.choice([1, 300, 20_000]))
            records = [(None, value, (), offset + rng.randrange(50)) for _ in range(rng.randint(1, 3))]
            batch = build_batch(records, attributes=TRANSACTIONAL if kind < 0.3 else 0)
        stamp(batch, offset, 3)
        offset = next(walk(batch))[1].end_offset
        yield bytes(batch)


def written(chunks, aborted=()):
    writer = ObjectWriter()
    for chunk in chunks:
        list(writer.add(chunk))
    writer.aborted.update(aborted)
    return writer.name, writer.encode()


class Objects(unittest.SynchronousTestCase):
    def test_reads_and_lookups_equal_a_scan_of_the_batches(self):
        """Consumers would get other records from the bucket than from the disk."""
        for seed in range(5):
            rng = random.Random(seed)
            stored = list(batches(rng, 120))
            headers = [next(walk(batch))[1] for batch in stored]
            tier_object = TierObject(*written(b"".join(stored[index : index + 17]) for index in range(0, 120, 17)))
            end = headers[-1].end_offset
            records = [
                record for b, h in zip(stored, headers, strict=True) if not h.is_control for record in read_records(b)
            ]
            self.assertEqual(tier_object.name[:3], (end, 100, max(record.timestamp for record in records)))
            for _ in range(100):
                offset = rng.randrange(100, end)
                below = rng.randint(offset, end + 5)
                max_bytes = rng.choice([1, 5000, 100_000, 1 << 30])
                expected, expected_end = bytearray(), offset
                for batch, header in zip(stored, headers, strict=True):
                    if header.end_offset > below or (expected and len(expected) + len(batch) > max_bytes):
                        break
                    if header.end_offset > offset:
                        expected += batch
                        expected_end = header.end_offset
                data, found_end = tier_object.read(offset, max_bytes, below)
                self.assertEqual((bytes(data), found_end), (expected, expected_end))
                time = rng.randrange(90, end + 60)
                later = (
                    (record.timestamp, record.offset)
                    for record in records
                    if record.timestamp >= time and record.offset >= offset
                )
                self.assertEqual(tier_object.offset_for_time(time, offset), next(later, None))

    def test_aborted_transactions_that_overlap_a_read(self):
        """Consumers with read_committed would see aborted records, or skip committed ones."""
        tier_object = TierObject(*written(batches(random.Random(1), 30), [(2, 110, 500), (1, 50, 105)]))
        self.assertEqual(tier_object.between(100, 120), [(1, 50, 105), (2, 110, 500)])
        self.assertEqual(tier_object.between(106, 110), [])

    def test_corruption_is_detected(self):
        """A changed, truncated or exchanged object would be served."""
        rng = random.Random(2)
        name, data = written(batches(rng, 10), [(1, 100, 101)])
        for position in [*range(len(data) - 100, len(data)), *rng.sample(range(len(data)), 50)]:
            self.assertRaises(
                DecodeError, TierObject, name, data[:position] + bytes([data[position] ^ 4]) + data[position + 1 :]
            )
            self.assertRaises(DecodeError, TierObject, name, data[:position])
        self.assertRaises(DecodeError, TierObject, name, b"")
        self.assertRaises(DecodeError, TierObject, name, written(batches(rng, 10))[1])

    def test_only_checked_batches_are_written(self):
        """Bit rot on the leader's disk would become the only copy."""
        stored = list(batches(random.Random(3), 40))
        for number, batch in enumerate(stored):
            changed = [*stored[:number], batch[:-1] + bytes([batch[-1] ^ 1]), *stored[number + 1 :]]
            self.assertRaises(InvalidBatch, written, [b"".join(changed)])
        self.assertRaises(InvalidBatch, written, [stored[0], stored[2]])

    def test_the_edges_of_aborted_transactions_and_terms(self):
        """If this failed, a read would miss an aborted transaction at its edge, or an object would span two terms."""
        first, second = filler_batch(0, 9, 3), filler_batch(9, 10, 4)
        aborted = [(1, 0, 4), (2, 5, 8)]
        self.assertEqual(TierObject(*written([first], aborted)).between(4, 6), aborted)
        self.assertRaises(InvalidBatch, written, [first + second])


class Names(unittest.SynchronousTestCase):
    def test_text(self):
        """Objects of earlier releases would not be found, or foreign files taken for objects."""
        text = "00000000000000000200-00000000000000000100-1700000000000-000000ab"
        self.assertEqual(ObjectName.parse(text), (200, 100, 1_700_000_000_000, 0xAB))
        self.assertEqual(ObjectName.parse(str(ObjectName(2, 1, -1, 0))), (2, 1, -1, 0))
        for wrong in ("", "notes.txt", text + ".bak", "9" * 20 + text[20:], str(ObjectName(1, 1, 0, 0))):
            self.assertIsNone(ObjectName.parse(wrong))

    def test_overlaps_and_gaps(self):
        """A gap would pass for uploaded records."""
        names = [ObjectName(end, first, 0, 0) for first, end in [(0, 10), (2, 5), (8, 20), (8, 15), (25, 30)]]
        self.assertEqual([name.end for name in outermost_objects(names)], [10, 20, 30])
        self.assertEqual([name.end for name in contiguous(names, 3)], [10, 20])
        self.assertEqual(contiguous(names, 20), [])
