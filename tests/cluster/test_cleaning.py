"""The decisions of retention and compaction: which segments are deleted, and which are kept for groups."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.cleaning import (
    MAX_AGE_CHECKS,
    CompactionConfig,
    CompactionGain,
    NeededOffsets,
    RetentionConfig,
    SegmentSummary,
    compaction_gain,
    is_due,
    new_start,
    wants_roll,
)
from tests.support.tiers import in_tier

TIER = "quick"

NOW = 1_000_000
NOBODY = NeededOffsets(True)


def pieces(*newest_ms: int, size: int = 100) -> list[SegmentSummary]:
    """Segments of ten records each; the last is written to."""
    return [SegmentSummary(10 * i, 10 * i + 10, size, ms) for i, ms in enumerate(newest_ms)]


def policy(**configs: str | int) -> RetentionConfig:
    """A retention without limits, but for those in `changes`."""
    names = {"retention_ms": -1, **configs}
    prefixed = {n.replace("_", ".") if n.split("_")[0] != "nebula" else n: str(v) for n, v in names.items()}
    return RetentionConfig.of({name.replace("_", "."): value for name, value in prefixed.items()})


class LimitTests(SynchronousTestCase):
    """Time, bytes, number."""

    def test_by_time(self) -> None:
        """If this fails, records are deleted too early, or a younger segment goes because an old one lies behind it."""
        rows = pieces(NOW - 500, NOW - 10, NOW - 500, NOW)
        self.assertEqual(new_start(rows, 40, NOW, policy(retention_ms=100), NOBODY), 10)
        self.assertEqual(new_start(rows, 40, NOW, policy(retention_ms=500), NOBODY), 0)
        self.assertEqual(new_start(rows, 40, NOW, policy(retention_ms=5), NOBODY), 30)
        self.assertEqual(new_start(rows, 40, NOW, policy(), NOBODY), 0)

    def test_segments_that_compaction_emptied(self) -> None:
        """If this failed, a compacted topic's log would begin later without anything being old. A consumer that stands
        before that place is out of range, and one that then goes to the latest record skips all the others."""
        limited = policy(retention_ms=100)
        self.assertEqual(new_start(pieces(-1, -1, NOW - 10, NOW), 40, NOW, limited, NOBODY), 0)
        self.assertEqual(new_start(pieces(-1, NOW - 500, -1, NOW), 40, NOW, limited, NOBODY), 20)

    def test_by_bytes(self) -> None:
        """If this fails, fewer bytes are kept than were promised."""
        rows = pieces(0, 0, 0, 0)
        for limit, start in ((400, 0), (301, 0), (300, 10), (200, 20), (0, 30)):
            self.assertEqual(new_start(rows, 40, NOW, policy(retention_bytes=limit), NOBODY), start, limit)

    def test_by_number(self) -> None:
        """If this fails, the number of files is not bounded by the config that says so."""
        rows = pieces(0, 0, 0, 0)
        for limit, start in ((4, 0), (2, 20), (1, 30), (0, 0), (-1, 0)):
            self.assertEqual(new_start(rows, 40, NOW, policy(nebula_retention_segments=limit), NOBODY), start, limit)

    def test_never_above_the_high_watermark(self) -> None:
        """If this failed, records that no majority has would be deleted (scenario 64)."""
        rows = pieces(0, 0, 0, 0)
        self.assertEqual(new_start(rows, 25, NOW, policy(retention_ms=0), NOBODY), 20)

    def test_compacted_topics_are_not_shortened(self) -> None:
        """If this fails, a compacted topic loses keys by age."""
        only = policy(retention_ms=0)._replace(delete=False)
        self.assertEqual(new_start(pieces(0, 0), 20, NOW, only, NOBODY), 0)


class GroupTests(SynchronousTestCase):
    """Segments that consumer groups still need."""

    rows = pieces(0, 0, 0, 0)

    def test_a_live_group_keeps_what_it_has_not_consumed(self) -> None:
        """If this fails, a group that lags finds its records deleted."""
        for live, start in ((0, 0), (9, 0), (10, 10), (25, 20), (40, 30)):
            self.assertEqual(
                new_start(self.rows, 40, NOW, policy(retention_ms=0), NeededOffsets(True, live, live)), start
            )
        off = policy(retention_ms=0, nebula_retention_groups="false")
        self.assertEqual(new_start(self.rows, 40, NOW, off, NeededOffsets(True, 0, 0)), 30)

    def test_the_cap_limits_what_groups_retain(self) -> None:
        """If this fails, a group that stopped reading fills the disk."""
        for cap, start in ((300, 0), (299, 10), (100, 20), (0, 30), (-1, 0)):
            capped = policy(retention_ms=0, nebula_retention_group_bytes=cap)
            self.assertEqual(new_start(self.rows, 40, NOW, capped, NeededOffsets(True, 3, 3)), start, cap)

    def test_not_knowing_is_keeping(self) -> None:
        """If this fails, while a coordinator is down, what its groups have not consumed is deleted."""
        self.assertEqual(new_start(self.rows, 40, NOW, policy(retention_ms=0), NeededOffsets(False)), 0)
        capped = policy(retention_ms=0, nebula_retention_group_bytes=100)
        self.assertEqual(new_start(self.rows, 40, NOW, capped, NeededOffsets(False)), 20)
        eager = policy(nebula_retention_consumed="true")
        self.assertEqual(new_start(self.rows, 40, NOW, eager, NeededOffsets(False)), 0)

    def test_consumed_by_every_group(self) -> None:
        """If this fails, records are kept that every group has read,
        or one group's progress deletes another's records."""
        eager = policy(nebula_retention_consumed="true")
        for every, start in ((0, 0), (19, 10), (20, 20), (40, 30), (None, 0)):
            self.assertEqual(new_start(self.rows, 40, NOW, eager, NeededOffsets(True, every, every)), start, every)

    @in_tier("gate")
    @given(
        st.lists(st.tuples(st.integers(0, 100), st.integers(-1, 1000)), min_size=1, max_size=8),
        st.integers(0, 80),
        st.integers(-1, 1000),
        st.integers(-1, 400),
        st.integers(-1, 5),
        st.booleans(),
        st.one_of(st.none(), st.integers(0, 80)),
        st.booleans(),
    )
    def test_properties(
        self,
        rows: list[tuple[int, int]],
        high: int,
        ms: int,
        size: int,
        number: int,
        consumed: bool,
        live: int | None,
        known: bool,
    ) -> None:
        """If this fails, some mixture of limits deletes above the commit,
        or what an uncapped live group still needs."""
        log = [SegmentSummary(10 * i, 10 * i + 10, bytes_, newest) for i, (bytes_, newest) in enumerate(rows)]
        chosen = policy(
            retention_ms=ms,
            retention_bytes=size,
            nebula_retention_segments=number,
            nebula_retention_consumed=str(consumed).lower(),
            nebula_retention_group_bytes=-1,
        )
        start = new_start(log, high, 1000, chosen, NeededOffsets(known, live, live))
        self.assertIn(start, [piece.base for piece in log])
        self.assertLessEqual(start, high)
        if not known:
            self.assertEqual(start, 0)
        elif live is not None:
            self.assertLessEqual(start, live)


class RollTests(SynchronousTestCase):
    """Rolling the active segment before it is full."""

    def test_reasons(self) -> None:
        """If this fails, a quiet topic keeps its last records indefinitely,
        or segments of no records come into being."""
        calm = policy(segment_ms=1000)
        young = SegmentSummary(0, 10, 100, NOW)
        self.assertFalse(wants_roll(young, NOW - 999, 0, 10, NOW, calm))
        self.assertTrue(wants_roll(young, NOW - 1000, 0, 10, NOW, calm))
        self.assertTrue(wants_roll(young, NOW, 10, 10, NOW, calm), "nothing in it is needed")
        self.assertTrue(wants_roll(young, NOW - 1000, 0, 9, NOW, calm), "followers of a busy topic would never end one")
        self.assertFalse(wants_roll(SegmentSummary(0, 0, 0, -1), -1, 0, 0, NOW, calm))
        self.assertFalse(
            wants_roll(SegmentSummary(7, 7, 80, -1), -1, 7, 7, NOW, calm),
            "each election would cost each idle log a segment",
        )
        old = SegmentSummary(0, 10, 100, NOW - 51)
        self.assertTrue(wants_roll(old, NOW - 1, 0, 10, NOW, policy(retention_ms=50)))
        self.assertFalse(wants_roll(old, NOW - 1, 0, 9, NOW, policy(retention_ms=50)), "it could not be deleted yet")
        self.assertTrue(wants_roll(young, NOW - 50, 0, 10, NOW, policy(retention_ms=50)), "its first record is due")
        self.assertFalse(wants_roll(old, NOW - 51, 0, 10, NOW, policy()))


class CompactionTests(SynchronousTestCase):
    """The conditions under which compaction is due."""

    rows = pieces(NOW, NOW, NOW, NOW)

    def tick(self, clean: int, *first_ms: int, **configs: str) -> tuple[CompactionGain, bool, list[int]]:
        """Return the gain of a compaction pass, whether it is due, and the segments whose first batch was read."""
        policy = CompactionConfig.of({name.replace("_", "."): text for name, text in configs.items()})
        read: list[int] = []

        def first(number: int) -> int:
            read.append(number)
            return first_ms[number]

        gain = compaction_gain(self.rows, clean, NOW, policy, first)
        return gain, is_due(gain, policy), read

    def test_by_the_ratio_alone(self) -> None:
        """If this failed, a log without `max.compaction.lag.ms` would be read needlessly,
        or compacted before it is dirty enough."""
        self.assertEqual(self.tick(20, cleanup_policy="compact"), (CompactionGain(4, 0.5), True, []))
        self.assertEqual(self.tick(30, cleanup_policy="compact"), (CompactionGain(4, 0.25), False, []))
        self.assertFalse(self.tick(0, 1, 1, 1, 1, max_compaction_lag_ms="1")[1], "the topic is not compacted")
        eager, patient = {"min_cleanable_dirty_ratio": "0.25"}, {"min_cleanable_dirty_ratio": "0.51"}
        self.assertTrue(self.tick(30, cleanup_policy="compact", **eager)[1])
        self.assertFalse(self.tick(20, cleanup_policy="compact", **patient)[1])

    def test_young_records_wait(self) -> None:
        """If this fails, `min.compaction.lag.ms` has no effect:
        a consumer that is a little behind misses what was replaced."""
        self.rows = pieces(NOW - 60, NOW - 50, NOW - 49, NOW - 70)
        lag = {"cleanup_policy": "compact", "min_compaction_lag_ms": "50"}
        self.assertEqual(self.tick(0, **lag)[0].segments, 2)
        self.assertEqual(self.tick(20, **lag)[1:], (False, []), "what may be compacted is clean")

    def test_a_record_that_waited_too_long(self) -> None:
        """If this fails, `max.compaction.lag.ms` has no effect, counts what is clean,
        or counts a segment without records as old."""
        lag = {"cleanup_policy": "compact", "max_compaction_lag_ms": "50", "min_cleanable_dirty_ratio": "1"}
        old, young = NOW - 51, NOW - 50
        self.assertEqual(self.tick(30, 0, 0, 0, old, **lag), (CompactionGain(4, 0.25, True), True, [3]))
        self.assertEqual(self.tick(30, old, old, old, young, **lag), (CompactionGain(4, 0.25), False, [3]))
        self.assertEqual(self.tick(20, 0, 0, -1, young, **lag)[1:], (False, [2, 3]))
        self.assertEqual(self.tick(20, 0, 0, young, old, **lag)[1:], (True, [2, 3]), "whichever it is")
        self.assertFalse(self.tick(40, old, old, old, old, **lag)[1], "all is clean")

    def test_few_segments_are_read_in_one_pass(self) -> None:
        """If this fails, a log of a million segments is read on the reactor's thread."""
        self.rows = pieces(*[NOW] * 100)
        lag = {"cleanup_policy": "compact", "max_compaction_lag_ms": "50"}
        self.assertEqual(len(self.tick(0, *[NOW] * 100, **lag)[2]), MAX_AGE_CHECKS)

    def test_the_active_segment_ends_by_then(self) -> None:
        """If this fails, the records of a quiet topic stay uncompacted for `segment.ms`, whatever
        `max.compaction.lag.ms` says."""
        young = SegmentSummary(0, 10, 100, NOW)
        for cleanup, rolled in (("compact", True), ("compact,delete", True), ("delete", False)):
            chosen = policy(cleanup_policy=cleanup, max_compaction_lag_ms=50)
            self.assertEqual(wants_roll(young, NOW - 50, 0, 10, NOW, chosen), rolled, cleanup)
            self.assertFalse(wants_roll(young, NOW - 49, 0, 10, NOW, chosen), cleanup)
