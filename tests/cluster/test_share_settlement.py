"""Settling and archiving a share group's records. Each such change is marked for storing."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.configs import BadConfig
from nebula.cluster.group_configs import in_effect, share_settings, validate_group
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch, AcknowledgeType
from nebula.cluster.shares.partition import SharePartition, ShareRefused
from nebula.cluster.shares.settings import ShareSettings, duration_ms
from nebula.cluster.shares.spans import RecordState, StoredSpan

TIER = "quick"

SETTINGS = ShareSettings(lock_s=10, delivery_count_limit=2, dead_letter_topic="dlq.a")
ACCEPT, RELEASE, REJECT = AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT


class SettlementTests(SynchronousTestCase):
    """Member a has the offsets 0 and 1, b has 2 and 3, and 4 is available."""

    def setUp(self):
        self.jobs = SharePartition(0)
        for member in "ab":
            self.jobs.acquire(member, 0, 5, 2, 0, SETTINGS)

    def answer(self, member, first, last, kind=ACCEPT, **options):
        self.jobs.acknowledge(member, [AcknowledgementBatch(first, last, [kind], **options)], 0, SETTINGS)

    def unsettled(self):
        return [
            index for span in self.jobs.spans if not span.state.is_terminal for index in range(span.first, span.end)
        ]

    def test_each_change_settles_only_its_records_and_is_stored(self):
        """If this failed, a job would be lost, or an acknowledgement confirmed without a write."""
        for change, unsettled in (
            (lambda: self.answer("b", 2, 3), [0, 1, 4]),
            (lambda: self.answer("b", 2, 2), [0, 1, 3, 4]),
            (lambda: self.answer("a", 1, 4, lock_lost=True), [0, 2, 3]),
            (lambda: self.answer("a", 0, 1, RELEASE), [0, 1, 2, 3, 4]),
            (lambda: self.answer("a", 0, 1, REJECT), [0, 1, 2, 3, 4]),
            (lambda: self.jobs.skip(0, 5), [0, 1, 2, 3]),
            (lambda: self.jobs.trim(1), [1, 2, 3, 4]),
            (lambda: self.jobs.expire(10, SETTINGS), [0, 1, 2, 3, 4]),
        ):
            self.setUp()
            change()
            self.assertEqual((self.unsettled(), self.jobs.version > 0), (unsettled, True))

    def test_only_the_holder_settles_a_record(self):
        """If this failed, a member could accept a job that another is running, or that nobody has run."""
        for arguments in (("a", 2, 3), ("a", 0, 2), ("b", 4, 4), ("b", 5, 5), ("a", 1, 0)):
            self.assertRaises(ShareRefused, self.answer, *arguments)
        self.assertFalse(self.jobs.expire(9.9, SETTINGS))
        self.jobs.release("a", SETTINGS)
        self.assertEqual((self.unsettled(), self.jobs.acquired_count), ([0, 1, 2, 3, 4], 2))

    def test_a_lowered_limit_leads_to_dead_letters(self):
        """If this failed, a job beyond the delivery limit would run again, or vanish without a dead letter."""
        self.jobs = SharePartition(
            0, [StoredSpan(0, 1, RecordState.AVAILABLE, 2), StoredSpan(1, 2, RecordState.AVAILABLE, 1)]
        )
        self.assertEqual(self.jobs.acquire("a", 0, 2, 9, 0, SETTINGS), [(1, 2, 2)])
        (letter,) = self.jobs.pending_dead_letters()
        self.assertEqual((self.unsettled(), self.jobs.version), ([0, 1], 1))
        self.jobs.mark_dead_lettered(letter._replace(end=2))
        self.assertEqual((self.unsettled(), self.jobs.version), ([1], 2))

    def test_durations(self):
        """If this failed, a group with by_duration would skip records that it should read."""
        self.assertEqual([*map(duration_ms, ("P1D", "PT1H2M3S", "pt0.5s"))], [86_400_000, 3_723_000, 500])
        for text in ("P", "PT", "1H", "PT-1S"):
            self.assertRaises(ValueError, duration_ms, text)

    def test_all_rows_of_a_request_are_applied(self):
        """If this failed, only a request's first acknowledgement would count, although all are confirmed."""
        self.jobs.acquire("a", 4, 5, 1, 0, SETTINGS)
        self.jobs.acknowledge(
            "a", [AcknowledgementBatch(*bounds, [ACCEPT]) for bounds in ((0, 1), (4, 4))], 0, SETTINGS
        )
        self.assertEqual(self.unsettled(), [2, 3])

    def test_a_job_is_given_up_only_after_two_crashes_of_its_own(self):
        """If this failed, a job would be given up for the crashes of others, or crash workers indefinitely."""
        settings, self.jobs = SETTINGS._replace(delivery_count_limit=3), SharePartition(0)
        for alone in (False, False, True, True):
            reloaded = SharePartition(0, self.jobs.stored_spans())
            reloaded.restore_uncounted(self.jobs.uncounted)
            self.jobs = reloaded
            self.assertEqual(
                (self.jobs.pending_dead_letters(), self.jobs.next_delivery(settings).last_attempt), ([], alone)
            )
            self.jobs.acquire("w", 0, 1, 1, 0, settings)
            self.jobs.note_worker("w", alone)
            self.jobs.release("w", settings)
        self.assertEqual(len(self.jobs.pending_dead_letters()), 1)

    def test_renewals_can_be_disabled(self):
        """If this failed, a member could hold a job indefinitely against the group's config, or accept none."""
        settings = SETTINGS._replace(renew_enabled=False)
        self.assertRaises(
            ShareRefused, self.jobs.acknowledge, "a", [AcknowledgementBatch(0, 0, [AcknowledgeType.RENEW])], 0, settings
        )
        self.jobs.acknowledge("a", [AcknowledgementBatch(0, 0, [ACCEPT])], 0, settings)
        self.assertEqual(self.jobs.start, 1)

    def test_an_interrupted_job_is_remembered_until_it_is_settled(self):
        """If this failed, a job that has already started once would be reported as new."""
        for offset in (0, 1):
            self.answer("a", offset, offset, RELEASE, not_started=True, interrupted=bool(offset))
        for log_start, remembered in ((1, {1: 1}), (2, {})):
            self.jobs.trim(log_start)
            self.jobs.expire(0, SETTINGS)
            self.assertEqual(self.jobs.uncounted.total, remembered)

    def test_a_pending_dead_letter_is_never_passed(self):
        """If this failed, a rejected record behind a delayed or long job would be settled without its dead letter."""
        for kind, delay_ms in ((RELEASE, 1000), (AcknowledgeType.RENEW, 0)):
            self.setUp()
            self.answer("a", 1, 1, REJECT)
            self.answer("b", 2, 3)
            self.jobs.note_worker("a", False)
            self.jobs.acknowledge(
                "a", [AcknowledgementBatch(0, 0, [kind], delay_ms)], 0, SETTINGS._replace(max_record_locks=2)
            )
            self.answer("b", 1, 1, lock_lost=True)
            self.jobs.skip(1, 2)
            self.assertEqual((self.unsettled(), self.jobs.delivery_complete_count), ([0, 1, 4], 2))

    def test_only_a_release_can_take_back_a_delivery(self):
        """If this failed, an unstarted job would use up an attempt, or an accepted one would run again."""
        self.answer("a", 0, 1, RELEASE, not_started=True)
        self.answer("b", 2, 2, not_started=True)
        self.assertEqual(self.jobs.stored_spans(), [StoredSpan(2, 3, RecordState.ACKNOWLEDGED, 1)])
        self.assertEqual((self.jobs.is_quiescent, self.jobs.available(1, SETTINGS)), (False, [(0, 1)]))

    def test_released_records_come_before_new_ones(self):
        """If this failed, the shortcut for new records would skip or overwrite a released one."""
        self.jobs.acquire_undelivered("c", 6, 8, 10)
        self.assertEqual(
            (self.jobs.next_undelivered(1, SETTINGS), self.jobs.acquired_count, self.unsettled()), (6, 6, [*range(8)])
        )
        self.answer("a", 0, 0, RELEASE)
        self.assertIsNone(self.jobs.next_undelivered(1, SETTINGS))

    def test_the_delivery_limit_stays_within_the_clusters_bounds(self):
        """If this failed, records would be given up after another number of deliveries than configured."""
        name = "share.delivery.count.limit"
        cluster = {
            f"group.{name}": "4",
            "group.share.min.delivery.count.limit": "3",
            "group.share.max.delivery.count.limit": "6",
        }
        self.assertEqual(share_settings("g", in_effect({}, cluster)).delivery_count_limit, 4)
        for value, effective in ((2, 3), (3, 3), (6, 6), (7, 6)):
            own = {name: str(value)}
            self.assertEqual(share_settings("g", in_effect(own, cluster)).delivery_count_limit, effective)
            if value == effective:
                validate_group(own, own, cluster, {})
            else:
                self.assertRaises(BadConfig, validate_group, own, own, cluster, {})
