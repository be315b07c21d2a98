"""The map of a compaction pass."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.records.compaction import DIGEST_BYTES, key_or_digest
from nebula.storage import rewriting
from nebula.storage.rewriting import ENTRY_BYTES, LatestOffsets
from tests.support.tiers import in_tier

TIER = "quick"

KEYS = st.one_of(st.binary(max_size=3), st.binary(min_size=DIGEST_BYTES - 1, max_size=DIGEST_BYTES + 1)).map(
    key_or_digest
)


class LatestOffsetsTests(SynchronousTestCase):
    """With few keys and with many."""

    def test_keys_that_resemble_each_other(self) -> None:
        """If this failed, compaction would take one key for another, and delete its last record."""
        keys = [key_or_digest(byte * size) for byte in (b"\0", b"\1") for size in range(DIGEST_BYTES + 2)]
        for few, most in ((0, 1), (5, 1000), (1000, 1)):
            self.compare_with_a_dict(keys[::-1] + keys, few, most)

    @in_tier("gate")
    @given(st.lists(KEYS, max_size=40), st.integers(0, 20), st.sampled_from([1, 1000]))
    def test_as_a_dict(self, keys: list[bytes], few: int, most: int) -> None:
        """If this failed, compaction would remove the last record of a key, or keep old ones for ever."""
        self.compare_with_a_dict(keys, few, most)

    def compare_with_a_dict(self, keys: list[bytes], few: int, most: int) -> None:
        self.patch(rewriting, "FEW", few)
        known: dict[bytes, int] = {}
        replaced: list[int] = []
        expected: list[int] = []
        table = LatestOffsets(most, replaced.append)
        for offset, key in enumerate(keys):
            expected += [known[key]] if key in known else []
            known[key] = offset
            table.update([(key, offset)])
        self.assertEqual({key: table.get(key) for key in [*known, b"none"]}, {**known, b"none": None})
        self.assertEqual((len(table), replaced), (len(known), expected))

    def test_memory(self) -> None:
        """If this failed, a pass would take more memory than it may, or fewer keys than fit."""
        self.patch(rewriting, "FEW", 0)
        count = 20_000
        table = LatestOffsets(count, lambda _offset: None)
        table.update((b"key-%d" % number, number) for number in range(count))
        taken = sum(each.__sizeof__() for each in table._buckets if each is not None) + table._buckets.__sizeof__()
        self.assertLess(taken / count, ENTRY_BYTES)
