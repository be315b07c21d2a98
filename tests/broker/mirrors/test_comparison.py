"""The parts of a comparison with the source: obstacles, stillness, log ranges, compaction changes and polled jobs."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.mirrors import sources
from nebula.broker.mirrors.compaction_changes import CLOSE_FOLLOWING_S, CompactionChanges, PossibleLosses
from nebula.broker.mirrors.comparison import MAX_LINES, STILL_S, Comparison, Stillness
from nebula.broker.mirrors.log_comparison import MAX_LAG_S, LogComparison
from nebula.broker.mirrors.polled_jobs import LEASE_S, MAX_JOBS, WAIT_S, PolledJobs
from nebula.broker.mirrors.requests import parse_mirror_request
from nebula.broker.mirrors.types import LocalLog, MirrorRefused
from nebula.cluster.mirrors import NOT_FENCED
from tests.broker.mirrors.manual_mirror import ORDERS, Source, SourceCore

TIER = "quick"


class ObstacleTests(SynchronousTestCase):
    def test_invalid_requests(self):
        """If this failed, an operator could accept differing records, or a comparison that has not ended."""
        accepts = ('["records"]', '["checking"]', '["lag", "error:x"]', '{"lag": 1}', "[" + '"lag",' * 1000 + '"lag"]')
        for text in ("", "[]", "{}", *(f'{{"name": "old", "accept": {each}}}' for each in accepts)):
            self.assertRaises(MirrorRefused, parse_mirror_request, text)

    def test_each_line_has_its_kind(self):
        """If this failed, a command would not set a fence again, or would advise --accept needlessly."""
        comparison = Comparison(0.0, True)
        comparison.add("lag", "it lags", "orders")
        comparison.add("fence", NOT_FENCED, "orders")
        kinds = [(obstacle["kind"], obstacle["is_acceptable"]) for obstacle in comparison.blocking_details()]
        self.assertEqual(kinds, [("lag", True), ("fence", False)])
        for number in range(MAX_LINES):
            comparison.add("configs", f"config {number} differs")
        last = {"kind": "", "text": "and 2 more obstacles", "is_acceptable": False}
        self.assertEqual(comparison.blocking_details()[MAX_LINES:], [last])

    def test_stillness_counts_until_a_round_begins(self):
        """If this failed, a slow round would count as time in which the source stood still."""
        stillness = Stillness("producers", "moved")
        for started_at, ended, value, expected in (
            (0, 1, "a", ["checking"]),
            (STILL_S, 9, "a", ["checking"]),
            (1 + STILL_S, 9, "a", []),
            (10, 10, "b", ["producers"]),
            (9 + STILL_S, 20, "b", ["producers"]),
            (10 + STILL_S, 20, "b", []),
        ):
            stillness.observe({"orders": value}, ended, comparison := Comparison(started_at, True))
            self.assertEqual([obstacle.kind for obstacle in comparison.obstacles], expected, started_at)

    def test_an_acceptance_names_one_kind_and_one_subject(self):
        """If this failed, --accept would cover topics with similar names, or other differences of its topic."""
        comparison = Comparison(0, True)
        for kind, topic in ("lag", "order"), ("lag", "orders"), ("lag", "orders2"), ("starts", "orders"):
            comparison.add(kind, "differs", topic)
        self.assertEqual(
            comparison.blocking(["lag:orders"]), ["differs: order and orders2 [lag]", "differs: orders [starts]"]
        )

    def test_a_comparison_clears_only_the_state_that_it_saw(self):
        """If this failed, one equal comparison would excuse later losses, or run while records still arrive."""
        losses, topic = (
            PossibleLosses(),
            SimpleNamespace(name="orders", configs={}, partitions=[SimpleNamespace(group=1)]),
        )
        for end, loss_ms, is_behind, expected in (
            (3, 0, True, "lag losses"),
            (3, 0, False, "losses checking"),
            (3, 0, False, ""),
            (4, 0, False, "losses checking"),
            (4, 1, False, "losses checking"),
        ):
            comparison = Comparison(0, True)
            if is_behind:
                comparison.add("lag", "behind")
            losses.report(topic, ORDERS, (end, loss_ms), comparison, ())
            losses.end_round(comparison)
            self.assertEqual(" ".join(obstacle.kind for obstacle in comparison.obstacles), expected)
            self.successResultOf(losses.compare(lambda _group: succeed((end, ""))))


class LogRangeTests(SynchronousTestCase):
    """The source has the offsets 1 and 2 in epoch 3."""

    def setUp(self):
        source = Source()
        self.log = source.create("orders", "a=1", "b=2", "c=3")
        self.log.start = 1
        self.patch(sources, "ReactorHost", lambda *_settings: SourceCore(source))
        self.patch(sources, "list_offsets", SourceCore.list_offsets)
        self.client = sources.SourceClient(Clock(), sources.MirrorSource([], None, None))
        self.successResultOf(self.client.refresh(None))

    def kinds(self, start=1, appended_end=None, epoch=3, **changes):
        row = {"state": "copying", "end": 3, "source_end": 3, "lag_seconds": 0.0, **changes}
        log, found = LocalLog(start, appended_end or row["end"], 3, epoch), Comparison(STILL_S, True)
        comparison = LogComparison(self.client, SimpleNamespace(topic={}.get), Clock())
        self.successResultOf(
            comparison.compare(self.client.cluster.metadata.topics, {ORDERS: row}, {ORDERS: log}, found)
        )
        return " ".join(obstacle.kind for obstacle in found.obstacles)

    def test_only_an_equal_and_settled_log_passes(self):
        """If this failed, a partition would be promoted with other offsets than the source's, or on outdated
        evidence."""
        for changes, expected in (
            ({}, ""),
            ({"lag_seconds": MAX_LAG_S}, ""),
            ({"lag_seconds": MAX_LAG_S + 1}, "checking"),
            ({"end": 2}, "lag"),
            ({"end": 2, "source_end": 2}, "lag"),  # the source has grown since the last fetch
            ({"end": 4}, "checking stopped"),
            ({"start": 0}, "lag"),
            ({"start": 2}, "starts"),
            ({"appended_end": 4}, "checking"),
            ({"epoch": 2}, "checking"),
            *(({"state": state}, state) for state in ("stopped", "failing", "checking")),
        ):
            self.assertEqual(self.kinds(**changes), expected, changes)

    def test_an_unconfirmed_epoch_is_an_obstacle(self):
        """If this failed, a lost epoch, or an election during the comparison, would not block a promotion."""
        self.log.epoch_end = 2, 3
        self.assertEqual(self.kinds(), "stopped")
        self.log.epoch = 4
        self.assertEqual(self.kinds(), "checking")


def compacted(seconds):
    return {"cleanup.policy": "compact", "delete.retention.ms": str(int(seconds * 1000))}


class CompactionChangeTests(SynchronousTestCase):
    def test_which_changes_may_leave_other_records(self):
        """If this failed, tombstones could expire uncopied under a new config, or every change would be a loss."""
        changes, long, short = (
            CompactionChanges(),
            compacted(2 * CLOSE_FOLLOWING_S + 1),
            compacted(2 * CLOSE_FOLLOWING_S),
        )
        changes.note_configs("followed", 0)
        for old, new, expected in (
            ({}, {}, [False, False]),
            (short, short, [False, False]),
            (long, {}, [True, True]),
            ({}, long, [False, True]),
            (long, short, [True, True]),
            (short, long, [True, True]),
        ):
            self.assertEqual(
                [changes.may_differ(name, old, new, CLOSE_FOLLOWING_S) for name in ("followed", "other")],
                expected,
                (old, new),
            )

    def test_a_lag_or_a_pause_ends_close_following(self):
        """If this failed, a change during an outage of the mirror would count as harmless."""
        for lag, pause, expected in (
            (CLOSE_FOLLOWING_S, CLOSE_FOLLOWING_S, False),
            (CLOSE_FOLLOWING_S + 1, 1, True),
            (None, 1, True),
            (0, CLOSE_FOLLOWING_S + 1, True),
        ):
            changes = CompactionChanges()
            changes.note_configs("orders", 0)
            changes.note_lags({ORDERS: {"lag_seconds": lag}}, pause)
            self.assertEqual(changes.may_differ("orders", {}, compacted(3600), pause + 1), expected, (lag, pause))

    def test_one_lagging_partition_ends_close_following(self):
        """If this failed, an up-to-date partition would hide that another may have missed tombstones."""
        changes = CompactionChanges()
        changes.note_configs("orders", 0)
        changes.note_lags({ORDERS: {"lag_seconds": 0}, ORDERS._replace(partition=1): {"lag_seconds": None}}, 1)
        self.assertTrue(changes.may_differ("orders", {}, compacted(3600), 1))


class PolledJobTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.started = Clock(), []
        self.jobs = PolledJobs(self.clock)

    def poll(self, key="job"):
        async def work():
            self.started.append(Deferred())
            return await self.started[-1]

        polled = ensureDeferred(self.jobs.poll(key, work))
        self.clock.advance(WAIT_S)
        self.jobs.tick()
        return polled

    def test_a_job_lives_while_it_is_polled(self):
        """If this failed, a long comparison would never end, or an abandoned one would run on."""
        self.assertEqual({self.successResultOf(self.poll()) for _ in range(int(2 * LEASE_S))}, {None})
        self.started[0].callback("equal")
        self.assertEqual([self.successResultOf(self.poll()) for _ in range(2)], ["equal", None])
        self.clock.advance(LEASE_S - WAIT_S)
        self.jobs.tick()
        self.assertEqual([pending.called for pending in self.started], [True, True])

    def test_the_number_of_jobs_is_limited(self):
        """If this failed, clients could start any number of comparisons."""

        async def wait():
            await Deferred()

        polls = [ensureDeferred(self.jobs.poll(key, wait)) for key in range(MAX_JOBS + 1)]
        self.assertIn("in progress", self.failureResultOf(polls.pop(), MirrorRefused).getErrorMessage())
        self.jobs.tick(0.0)
        for poll in polls:
            self.assertIn("cancelled", self.failureResultOf(poll, MirrorRefused).getErrorMessage())
