"""Examples for the equality of a topic and its copy."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import equality
from nebula.cluster.shares.records import pack_spans, unpack_spans
from nebula.cluster.shares.spans import RecordState, StoredSpan
from nebula.model import DecodeError
from nebula.records.record import build_batch, read_records

TIER = "quick"


def batch(text):
    """Each word is a record, with a letter as its key and the rest as its value. A key alone is a tombstone."""
    return build_batch([(word[:1].encode(), word[1:].encode() or None, (), 1) for word in text.split()])


def compare(source, copy, is_compacted):
    """Compare two logs, in which "." stands for an offset without a record."""

    def read(side):
        return [record for record in read_records(batch(source if side == "source" else copy)) if record.key != b"."]

    return equality.compare_records(read, len(copy.split()), is_compacted)


class CopyTests(SynchronousTestCase):
    def test_every_record_of_an_ordinary_log_counts(self):
        """If this failed, an incomplete backup or mirror would be reported as equal."""
        self.assertEqual(
            compare("a1 a2 . b1 c1 d1", ". a2 x1 b2 c1", False), (2, [(0, "source"), (2, "copy"), (3, None)])
        )

    def test_the_last_value_of_each_compacted_key_counts(self):
        """If this failed, a copy with a lost update or a deleted key would be reported as equal."""
        for source, copy, differences in (
            ("a1 a2", ". a2", []),
            ("a1 a", ". .", []),
            (". b1 a2", "a1 b1", []),
            ("a1 b1", ". b1", [(0, "source")]),
            (". b1", "a1 b1", [(0, "copy")]),
            (". a2", "a1 .", [(1, "source")]),
            ("a1 b1 a", "a1 b1 .", [(2, "source")]),
            ("a1 .", "a1 a", [(1, "copy")]),
        ):
            self.assertEqual(compare(source, copy, True)[1], differences, (source, copy))

    def test_batches_and_partitions(self):
        """If this failed, a shorter or different log would pass as the same without a comparison."""
        first, other = batch("a1 b1 c1"), batch("a2")
        moved = (5).to_bytes(8) + first[8:]
        self.assertEqual(
            [
                equality.have_same_batches([first], batches)
                for batches in ([first], [other], [moved], [], [first, first])
            ],
            [True] + [False] * 4,
        )
        self.assertEqual([record.offset for record in equality.records_between([first], 1, 2)], [1])
        self.assertEqual([equality.missing_partitions(2, count) for count in (1, 2, 3)], [1, 0, None])

    def test_schemas_that_records_name(self):
        """If this failed, a copy would count as complete although its records cannot be decoded."""
        schema_ids = equality.named_schemas(
            read_records(build_batch([(b"\0\0\0\0\1k", b"\0\0\0\0\2v", (), 1), (None, bytes(6), (), 1)]))
        )
        self.assertEqual(schema_ids, {1, 2})
        registry = SimpleNamespace(last_ids=["", "other"], having=lambda *args: args == (1, "other"))
        self.assertEqual(equality.missing_schemas(schema_ids, registry), ["2"])

    def test_positions_end_with_the_copy(self):
        """If this failed, a group would skip the next records that are written to the copy."""
        span = StoredSpan(4, 8, RecordState.ACKNOWLEDGED, 1)
        for end, expected in ((9, (2, [span])), (6, (2, [span._replace(end=6)])), (4, (2, [])), (1, (1, []))):
            self.assertEqual(equality.copied_queue_position(2, [span], end), expected)

    def test_restored_spans_are_validated(self):
        """If this failed, a corrupt backup could leave jobs locked or settled indefinitely."""
        first, second = StoredSpan(0, 4, RecordState.ARCHIVED, 0), StoredSpan(4, 5, RecordState.AVAILABLE, 1, 7)
        self.assertEqual(unpack_spans(pack_spans([first, second])), [first, second])
        self.assertRaises(DecodeError, unpack_spans, pack_spans([first])[1:])
        for wrong in (
            {"first": 3},
            {"end": 4},
            {"state": RecordState.ACQUIRED},
            {"delivery_count": -1},
            {"due_ms": -1},
        ):
            self.assertRaises(DecodeError, unpack_spans, pack_spans([first, second._replace(**wrong)]))
