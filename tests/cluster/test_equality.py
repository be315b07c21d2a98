"""The definitions of equal logs and of the same history."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.equality import compare_records, inherited_differences, without_closing_configs
from nebula.records.batch import read_header
from nebula.records.compaction import filler_batch
from nebula.records.history import batch_fingerprint, is_same_batch
from nebula.records.record import Record, build_batch
from tests.support.tiers import in_tier

TIER = "quick"

rows = st.lists(st.tuples(st.sampled_from([b"a", b"b"]), st.booleans(), st.sampled_from(["s", "c", "sc"])), max_size=8)
"""For each offset: its key, whether it has a value, and the sides that have it."""


def logs_of(drawn) -> dict[str, list[Record]]:
    records = [
        (Record(index, 0, key, b"%d" % index if value else None, ()), sides)
        for index, (key, value, sides) in enumerate(drawn)
    ]
    return {side: [record for record, sides in records if side[0] in sides] for side in ("source", "copy")}


def last_values(log: list[Record]) -> dict:
    return {key: value for key, value in {record.key: record.value for record in log}.items() if value is not None}


class EqualityTests(SynchronousTestCase):
    @in_tier("gate")
    @given(rows)
    def test_compacted_logs(self, drawn) -> None:
        """If this failed, a copy with a deleted or outdated key would pass, or one that was only compacted at another
        time would not."""
        logs = logs_of(drawn)
        source, copy = map(last_values, logs.values())
        wrong = {key for key in source.keys() | copy.keys() if source.get(key) != copy.get(key)}
        self.assertEqual({drawn[record.offset][0] for record in compare_records(logs.get, len(drawn), True)[1]}, wrong)

    @in_tier("gate")
    @given(rows)
    def test_other_logs(self, drawn) -> None:
        """If this failed, a record that only one log has would pass, or be attributed to the other."""
        count, mismatches = compare_records(logs_of(drawn).get, len(drawn), False)
        single = [(index, sides) for index, (_key, _value, sides) in enumerate(drawn) if sides != "sc"]
        self.assertEqual(([(index, side[0]) for index, side in mismatches], count), (single, len(drawn) - len(single)))

    def test_records_after_the_end_of_the_copy(self) -> None:
        """If this failed, a copy that lags would differ because its source has compacted, or a changed record would be
        excused."""
        logs = logs_of([(b"a", True, "c"), (b"a", True, "s")])
        self.assertEqual(compare_records(logs.get, 1, True), (0, []))
        logs["source"].insert(0, logs["copy"][0]._replace(timestamp=1))
        self.assertEqual(compare_records(logs.get, 1, True), (0, [(0, None)]))

    def test_the_same_batch(self) -> None:
        """If this failed, another history would pass for the copied one, or a compacted batch for another history."""
        first, other = (read_header(build_batch([(b"k", value, (), 0)])) for value in (b"1", b"2"))
        emptied = read_header(filler_batch(0, 1, 0))
        matches = [is_same_batch(batch, 1, batch_fingerprint(first)) for batch in (first, other, emptied, None)]
        self.assertEqual(matches, [True, False, None, None])
        self.assertEqual([is_same_batch(first, 2, batch_fingerprint(first)), is_same_batch(first, 1, 0)], [False, None])


class ConfigTests(SynchronousTestCase):
    def test_inherited_values(self) -> None:
        """If this failed, a copy would get another retention from its own cluster, or needless configs of its own."""
        source = {"retention.ms": "1", "retention.bytes": "-1", "cleanup.policy": "delete", "min.insync.replicas": "2"}
        differing = inherited_differences(source, {"cleanup.policy": "compact"})
        self.assertEqual(differing, {"retention.ms": "1", "cleanup.policy": "delete"})

    def test_a_copy_is_open(self) -> None:
        """If this failed, a topic that is restored or rescued from a fenced source would accept no records."""
        closed = {"nebula.mirror.fenced": "true", "nebula.mirror": "old/00", "nebula.restoring": "true"}
        self.assertEqual(without_closing_configs(closed | {"retention.ms": "1"}), {"retention.ms": "1"})
