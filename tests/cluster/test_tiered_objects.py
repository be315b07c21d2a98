"""The offsets that a partition's objects cover, their expiry, and the retention of local files."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import tiering
from nebula.cluster.configs import BadConfig
from nebula.cluster.tiering import (
    ListedObject,
    ObjectList,
    ObjectName,
    TierConfig,
    deleted_before,
    local_retention,
    validate_tiering,
    with_deletion,
)

TIER = "quick"

TIERED = {"remote.storage.enable": "true"}


def listed(first, end, newest_ms):
    """An object with 10 bytes for each offset, uploaded at the time 900."""
    return ListedObject(ObjectName(end, first, newest_ms, 0), 10 * (end - first), 900)


FIRST, INNER, OVERLAPPING, AFTER_GAP = listed(0, 10, 300), listed(2, 5, 1), listed(8, 20, 200), listed(30, 40, -1)


class ObjectListTests(SynchronousTestCase):
    def setUp(self):
        self.objects = ObjectList()
        for tier_object in (OVERLAPPING, FIRST, INNER, AFTER_GAP):
            self.objects.add(tier_object)

    def test_coverage_ends_at_a_gap(self):
        """If this failed, local files would be deleted although the bucket lacks their records."""
        offsets = (0, 10, 19, 20, 29, 30, 40)
        self.assertEqual([*map(self.objects.covered_until, offsets)], [20, 20, 20, 20, 29, 40, 40])
        self.assertEqual(
            [*map(self.objects.find, offsets)], [FIRST, OVERLAPPING, OVERLAPPING, None, None, AFTER_GAP, None]
        )
        self.assertEqual([[*self.objects.gaps(0, end)] for end in (20, 25, 45)], [[], [(20, 25)], [(20, 30), (40, 45)]])
        self.objects.add(listed(20, 30, 1))
        self.assertEqual(self.objects.covered_until(0), 40)

    def test_only_objects_wholly_before_the_start_expire(self):
        """If this failed, an object would be deleted with records that the log still has."""
        self.assertEqual([len(self.objects.expired(start, 9)) for start in (4, 5, 9, 10, 39, 40)], [0, 1, 1, 2, 3, 4])
        expired = self.objects.expired(40, 2)
        self.assertEqual(expired, [INNER.name, FIRST.name])
        self.objects.remove(expired)
        self.assertEqual((self.objects.expired(40, 9), self.objects.size), ([OVERLAPPING.name, AFTER_GAP.name], 220))

    def test_lookups(self):
        """If this failed, a search by time or by offset would skip an object."""
        objects = self.objects
        self.assertEqual(
            [objects.first_at_time(*arguments) for arguments in ((300, 9), (301, 0), (200, 10), (-1, 20))],
            [FIRST, None, OVERLAPPING, None],
        )
        self.assertEqual([*map(objects.newest_ms, (0, 1, 31))], [300, 200, -1])
        self.assertEqual((objects.after(20), objects.after(40), objects.count_after(10)), (AFTER_GAP, None, 2))
        self.assertEqual(objects.tail(lambda name: name.first > 0, 1), [OVERLAPPING.name, AFTER_GAP.name])
        self.assertEqual(objects.tail(lambda name: name.first == 0, 2), [])

    def test_retention_counts_each_offset_once(self):
        """If this failed, retention would see more bytes or older records than there are, and delete too much."""
        self.assertEqual(
            [*self.objects.summaries(5, 35)], [(5, 10, 50, 900), (10, 20, 100, 900), (20, 30, 0, -1), (30, 35, 50, 900)]
        )
        self.assertEqual([*self.objects.summaries(10, 25)], [(10, 20, 100, 900), (20, 25, 0, -1)])
        self.patch(tiering, "MAX_SUMMARIES", 1)
        self.assertEqual([*self.objects.summaries(0, 35)], [(0, 10, 100, 900), (10, 35, 100, 900)])

    def test_an_object_is_no_older_than_its_upload(self):
        """If this failed, imported records would vanish from the bucket as soon as they have left the disks."""
        for newest_ms, expected in (0, 900), (300, 900), (950, 950):
            self.assertEqual([*ObjectList([listed(0, 10, newest_ms)]).summaries(0, 10)], [(0, 10, 100, expected)])


class TierPolicyTests(SynchronousTestCase):
    def test_no_grace_period_is_shortened(self):
        """If this failed, objects would be deleted before their grace period is over, or never."""
        known, grace_ms = ((10, 100), (20, 200)), 100 * tiering.GRACE_STEPS
        self.assertEqual([deleted_before(known, time) for time in (99, 100, 200)], [0, 10, 20])
        for log_start, now_ms, expected in (
            (20, 999, known),
            (30, 300, (*known, (30, 300))),
            (30, 299, ((10, 100), (30, 299))),
            (15, 300, ((10, 100), (15, 300))),
            (30, 2600, ((20, 200), (30, 2600))),
        ):
            self.assertEqual(with_deletion(known, log_start, now_ms, grace_ms), expected)

    def test_uploads_and_discards(self):
        """If this failed, the bucket's records would be discarded without confirmation,
        or local ones without uploads."""
        confirmed, read_only = {"remote.log.delete.on.disable": "true"}, TIERED | {"remote.log.copy.disable": "true"}
        for configs, uploads, discards in (
            ({}, False, False),
            (confirmed, False, True),
            (TIERED | confirmed, True, False),
            (read_only, False, False),
        ):
            self.assertEqual(TierConfig.of(configs)[:2], (uploads, discards))
            self.assertEqual(local_retention(configs) is not None, uploads)

    def test_local_retention_is_within_the_total(self):
        """If this failed, contradictory retention limits would be accepted, or equal ones refused."""
        for name in ("retention.ms", "retention.bytes"):

            def validate(total, local, name=name):
                validate_tiering("t", TIERED, TIERED | {name: total, f"local.{name}": local}, False)

            validate("5", "5")
            validate("-1", "9")
            for limits in (("5", "6"), ("0", "1"), ("5", "-1")):
                self.assertRaises(BadConfig, validate, *limits)

    def test_disabling_needs_a_confirmation(self):
        """If this failed, one config change would delete the bucket's records, or tiering could never be disabled."""
        self.assertRaises(BadConfig, validate_tiering, "t", TIERED, {}, True)
        validate_tiering("t", TIERED, {"remote.log.delete.on.disable": "true"}, True)

    def test_local_limits_are_inherited_only_by_default(self):
        """If this failed, a local limit of -1 or 0 would be replaced by the topic's retention."""
        total = TIERED | {
            "retention.ms": "5",
            "retention.bytes": "7",
            "nebula.retention.consumed": "true",
            "nebula.retention.segments": "3",
        }
        for value, expected in (("-2", (5, 7)), ("-1", (-1, -1)), ("0", (0, 0))):
            local = local_retention(total | {"local.retention.ms": value, "local.retention.bytes": value})
            self.assertEqual((local.ms, local.bytes, local.segments, local.consumed), (*expected, 3, False))
