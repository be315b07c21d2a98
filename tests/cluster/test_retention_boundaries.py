"""The exact limits at which records are deleted or compacted, and the warnings before a change of them."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.administration.admin import Config
from nebula.cluster.cleaning import (
    CompactionConfig,
    CompactionGain,
    NeededOffsets,
    RetentionConfig,
    SegmentSummary,
    compaction_gain,
    count_arrived,
    is_due,
    new_start,
    wants_roll,
)
from nebula.cluster.config_deletions import deletion_warning
from nebula.cluster.configs import PROMOTION, UNFINISHED, UNRECONCILED, described_values
from nebula.cluster.equality import inherited_differences
from nebula.cluster.mirrors import MIRROR

TIER = "quick"

SEGMENTS = [SegmentSummary(10 * index, 10 * index + 10, 100, 100 * index + 100) for index in range(4)]
"""Each has 10 offsets and 100 bytes. Their newest timestamps are 100 to 400."""
NOW = 1000
KEEP_ALL = RetentionConfig(True, -1, -1, -1, False, -1, 0, False, 5000)
UNKNOWN = NeededOffsets(False)
DAY_MS, GIB = 86_400_000, 1 << 30
COMPACTED, TIERED = {"cleanup.policy": "compact"}, {"remote.storage.enable": "true"}


def start(needs=UNKNOWN, high=40, **limits):
    return new_start(SEGMENTS, high, NOW, KEEP_ALL._replace(**limits), needs)


class RetentionTests(SynchronousTestCase):
    def test_each_limit_at_its_boundary(self):
        """If this failed, retention would delete a segment early, or take a limit of 0 for none."""
        self.assertEqual([start(ms=limit_value) for limit_value in (-1, 900, 899, 0)], [0, 0, 10, 30])
        self.assertEqual([start(bytes=limit_value) for limit_value in (301, 300, 0)], [0, 10, 30])
        self.assertEqual([start(segments=limit_value) for limit_value in (0, 4, 3, 1)], [0, 0, 10, 30])
        self.assertEqual([start(high=high, ms=0) for high in (19, 20)], [10, 20])

    def test_the_boundary_of_the_offsets_that_groups_need(self):
        """If this failed, a group would lose its next record, or records would be deleted on incomplete knowledge."""
        self.assertEqual(
            [start(NeededOffsets(True, offset, 0), groups=True, ms=0) for offset in (0, 19, 20, None)], [0, 10, 20, 30]
        )
        self.assertEqual(start(NeededOffsets(True, 40, 40), groups=True), 0)
        self.assertEqual(
            [start(groups=True, ms=0, group_bytes=limit_value) for limit_value in (300, 299, 0)], [0, 10, 30]
        )
        self.assertEqual(
            [start(NeededOffsets(True, 40, offset), consumed=True) for offset in (None, 19, 20, 40)], [0, 10, 20, 30]
        )
        self.assertEqual(start(NeededOffsets(False, 40, 40), groups=True, consumed=True, ms=0), 0)

    def test_when_groups_are_asked(self):
        """If this failed, retention would decide without the offsets that it depends on."""
        for limit, value in ("ms", 0), ("bytes", 0), ("segments", 1):
            self.assertEqual(
                [KEEP_ALL._replace(groups=flag, **{limit: value}).asks_groups for flag in (True, False)], [True, True]
            )
        self.assertEqual(
            [KEEP_ALL._replace(consumed=True, delete=flag).asks_groups for flag in (True, False)], [True, False]
        )
        self.assertFalse(KEEP_ALL._replace(groups=True).asks_groups)

    def test_when_the_active_segment_rolls(self):
        """If this failed, expired records would stay in the active segment, or segments would roll without need."""

        def rolls(log_start=0, high=10, began=50, **limits):
            return wants_roll(SEGMENTS[0], began, log_start, high, NOW, KEEP_ALL._replace(**limits))

        self.assertEqual([rolls(10), rolls(segment_ms=950), rolls(ms=899), rolls(ms=0)], [True] * 4)
        self.assertEqual(
            [
                rolls(9),
                rolls(segment_ms=951),
                rolls(ms=900),
                rolls(ms=0, high=9),
                rolls(ms=0, delete=False),
                rolls(began=-1, segment_ms=1),
            ],
            [False] * 6,
        )

    def test_the_segment_limit_spares_the_bucket(self):
        """If this failed, a limit on local files would delete a tiered topic's records."""
        limit = {"nebula.retention.segments": "2"}
        self.assertEqual([RetentionConfig.of(configs).segments for configs in (limit, limit | TIERED)], [2, -1])

    def test_consumption_and_other_limits_add_up(self):
        """If this failed, consumed retention would pass the high watermark, or switch off the other limits."""
        self.assertEqual(start(NeededOffsets(True, 40, 40), high=19, consumed=True), 10)
        self.assertEqual(start(NeededOffsets(True, None, 10), consumed=True, ms=0), 30)
        self.assertEqual(start(NeededOffsets(True, 40, 40), consumed=True, delete=False), 0)

    def test_the_size_limit_with_unequal_segments(self):
        """If this failed, retention would leave less than retention.bytes, or less than a group may keep."""
        segments = [segment._replace(size=size) for segment, size in zip(SEGMENTS, (10, 500, 20, 30), strict=True)]
        for limits, expected in (
            ({"bytes": 51}, 10),
            ({"bytes": 50}, 20),
            ({"ms": 0, "groups": True, "group_bytes": 20}, 20),
        ):
            self.assertEqual(new_start(segments, 40, NOW, KEEP_ALL._replace(**limits), UNKNOWN), expected)


class TableTests(SynchronousTestCase):
    """The table of docs/retention.md. Each segment has 1 GiB, and they are 40, 30, 20 and 10 days old."""

    def start(self, needs, **configs):
        policy = RetentionConfig.of({name.replace("_", "."): str(value) for name, value in configs.items()})
        segments = [each._replace(size=GIB, newest_ms=each.base * DAY_MS) for each in SEGMENTS]
        return new_start(segments, 40, 40 * DAY_MS + 1, policy, needs)

    def test_nothing_is_set(self):
        """If this failed, a consumer that starts at the end would delete a topic's unread history."""
        cases = UNKNOWN, NeededOffsets(True), NeededOffsets(True, 40, 40), NeededOffsets(True, None, 40)
        self.assertEqual({self.start(each) for each in cases}, {0})

    def test_a_limit_ignores_groups_that_have_left(self):
        """If this failed, a stopped group would keep records that somebody has ordered deleted."""
        stopped = NeededOffsets(True, None, 0)
        self.assertEqual(self.start(stopped, retention_ms=18 * DAY_MS), 30)
        self.assertEqual(self.start(stopped, retention_bytes=3 * GIB), 10)
        self.assertEqual(self.start(stopped, nebula_retention_segments=2), 20)

    def test_a_reader_delays_a_limit_by_a_gibibyte_and_a_week(self):
        """If this failed, a stuck reader would keep records for ever, or a slow one would lose them at once."""
        for needs in NeededOffsets(True, 0, 0), UNKNOWN:
            self.assertEqual(self.start(needs, retention_ms=18 * DAY_MS), 20)
            starts = [
                self.start(needs, retention_ms=days * DAY_MS, nebula_retention_group_bytes=-1) for days in (23, 24)
            ]
            self.assertEqual(starts, [20, 10])
            self.assertEqual(self.start(needs, retention_ms=18 * DAY_MS, nebula_retention_groups="false"), 30)

    def test_the_delay_of_a_size_limit_ends(self):
        """If this failed, a stuck reader would keep a topic above its size for ever, or for no time at all."""
        limits = {"retention_bytes": GIB, "nebula_retention_group_bytes": -1}
        starts = [
            self.start(NeededOffsets(True, 0, 0), nebula_retention_group_idle_ms=days * DAY_MS, **limits)
            for days in (15, 25, 35)
        ]
        self.assertEqual(starts, [20, 10, 0])

    def test_what_all_groups_have_passed(self):
        """If this failed, unread records would be deleted, passed ones would stay, or the minimum age be ignored."""
        cases = UNKNOWN, NeededOffsets(True), *(NeededOffsets(True, 40, each) for each in (0, 19, 20, 40))
        for value, starts in ("true", [0, 0, 0, 10, 20, 30]), (30 * DAY_MS, [0, 0, 0, 10, 20, 20]):
            self.assertEqual([self.start(each, nebula_retention_consumed=value) for each in cases], starts)

    def test_one_old_file_proves_the_arrival_of_earlier_ones(self):
        """If this failed, a touched file would stop retention, or records would be deleted soon after they arrived."""
        for times, count in (([1, 2, 3], 3), ([9, 2, 3], 3), ([1, 5, 6], 1), ([1, 4, 6], 2), ([5, 6, 7], 0), ([], 0)):
            self.assertEqual(count_arrived(len(times), times.__getitem__, 5), count, times)

    def test_a_copy_has_the_limit_that_its_source_applies(self):
        """If this failed, a copy would get the seven days that 0.8.0 only describes, or lose those of Kafka."""

        def copied(source, *other_names, **defaults):
            described = {name: Config(name, "true", True, False, 5) for name in other_names}
            described["retention.ms"] = Config("retention.ms", "604800000", True, False, source)
            return inherited_differences(described_values(described), defaults and {"retention.ms": defaults["ms"]})

        week, of_nebula = {"retention.ms": "604800000"}, "nebula.retention.groups"
        self.assertEqual([copied(5), copied(3, of_nebula), copied(5, of_nebula)], [week, week, {}])
        self.assertEqual([copied(5, ms="604800000"), copied(5, of_nebula, ms="9")], [{}, {"retention.ms": "-1"}])


class CompactionTests(SynchronousTestCase):
    def test_which_topics_are_compacted(self):
        """If this failed, compaction would drop tombstones that a bucket or a former mirror still needs."""
        for extra, expected in (
            ({}, True),
            (TIERED, False),
            ({UNRECONCILED: "x"}, False),
            ({UNRECONCILED: "x", MIRROR: "m"}, True),
        ):
            self.assertEqual(CompactionConfig.of(COMPACTED | extra).compact, expected, extra)

    def test_lags_and_ratio_at_their_boundaries(self):
        """If this failed, records would be compacted before min.compaction.lag.ms, or not after the maximum."""
        policy = CompactionConfig(True, 0.5, 800, 0, 900)
        self.assertEqual(compaction_gain(SEGMENTS, 10, NOW, policy, lambda _at: 100), (2, 0.5, False))
        self.assertEqual(compaction_gain(SEGMENTS, 9, NOW - 1, policy, lambda _at: 98), (1, 1.0, True))
        gains = ((0.5, False), (0.49, False), (0.1, True), (0, True))
        self.assertEqual([is_due(CompactionGain(1, *gain), policy) for gain in gains], [True, False, True, False])
        self.assertFalse(is_due(CompactionGain(1, 1.0), policy._replace(compact=False)))

    def test_an_unfinished_promotion_holds_compaction(self):
        """If this failed, compaction would remove schedules that the promotion has yet to compare."""
        for extra, expected in (
            ({PROMOTION: UNFINISHED}, False),
            ({PROMOTION: "x" + UNFINISHED}, True),
            ({PROMOTION: UNFINISHED, MIRROR: "m"}, True),
        ):
            self.assertEqual(CompactionConfig.of(COMPACTED | extra).compact, expected, extra)

    def test_each_config_has_its_own_effect(self):
        """If this failed, tombstones would be deleted by another limit than delete.retention.ms."""
        policy = CompactionConfig.of({"delete.retention.ms": "3", "min.compaction.lag.ms": "4"})
        self.assertEqual((policy.tombstone_ms, policy.lag_ms), (3, 4))
        for text, deletes in (("", False), ("compact", False), ("compact,delete", True)):
            self.assertEqual(RetentionConfig.of({"cleanup.policy": text}).delete, deletes)


class WarningTests(SynchronousTestCase):
    def test_only_the_direction_that_deletes_is_warned_of(self):
        """If this failed, a config change would delete records without a warning, or a harmless one would get one."""
        groups = {"retention.ms": "5"}
        for base, name, keeps, deletes in (
            ({}, "retention.ms", "-1", "0"),
            ({}, "retention.ms", "2", "1"),
            ({}, "retention.bytes", "-1", "0"),
            ({}, "nebula.retention.segments", "0", "1"),
            (groups, "cleanup.policy", "compact", "compact,delete"),
            ({}, "cleanup.policy", "delete", "compact,delete"),
            (COMPACTED, "delete.retention.ms", "2", "1"),
            (COMPACTED, "min.compaction.lag.ms", "2", "1"),
            (groups, "nebula.retention.groups", "true", "false"),
            (COMPACTED, "delete.retention.ms", "-1", "999999999"),
            ({}, "nebula.retention.consumed", "2", "1"),
            (groups, "nebula.retention.group.bytes", "-1", "0"),
            (groups, "nebula.retention.group.idle.ms", "2", "1"),
            ({}, "nebula.retention.consumed", "false", "true"),
            ({}, "remote.storage.enable", "true", "false"),
        ):
            safe, unsafe = base | {name: keeps}, base | {name: deletes}
            self.assertIn("cannot be recovered", deletion_warning(safe, unsafe) or name)
            self.assertEqual(
                {deletion_warning(*pair) for pair in ((unsafe, safe), (safe, safe), (unsafe, unsafe))}, {None}, name
            )
        self.assertIsNone(deletion_warning(COMPACTED, COMPACTED | {"retention.ms": "1"}))
