"""Each kind of health problem on both sides of its threshold, and the reports on groups and replicas."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import ensureDeferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.lag import NO_COMMIT, ROUND_S, GroupLag, PartitionLag
from nebula.broker.health.monitoring import group_reports, node_report
from nebula.broker.health.monitoring.event_log import EventLog
from nebula.broker.health.monitoring.group_reports import STALLED_S, GroupReports
from nebula.broker.health.monitoring.health_checks import MAX_PROBLEMS_PER_KIND, UNREAD_S, HealthChecks
from nebula.broker.health.monitoring.lag_history import trend
from nebula.broker.health.monitoring.node_report import REPORT_CACHE_S, NodeReporter
from nebula.broker.health.monitoring.node_snapshot import NodeSnapshot
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import health_problem, is_minor
from nebula.broker.process.turns import Pace, Turns
from nebula.cluster.commands import DeleteTopic
from nebula.cluster.groups.records import Committed
from nebula.cluster.groups.share import ShareGroup
from nebula.model import Position, TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.authorities import sign
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.host import ManualHost

TIER = "quick"

NOW = datetime(2030, 1, 1, tzinfo=UTC)


def listing(*items):
    return lambda: list(items)


def lags_of(lag):
    return lambda: {lag.group: GroupLag.of([lag])}


class ProblemKindTests(SynchronousTestCase):
    def problems_of(self, **changes):
        """The kind, subject and status of each problem. One namespace plays all parts of the node."""
        empty = "damaged problems shards recent blocked_dead_letters unwritable_states certificates others"
        empty += " lasting_limits"
        node = SimpleNamespace(
            **dict.fromkeys(empty.split(), list), seconds=float, doubt_ms=int, by_name={}, topics={}, node="n1"
        )
        node.me, node.state, node.up = node, SimpleNamespace(topics=node), lambda name: name != "down"
        node.wall_ms, node.ahead_s = lambda: NOW.timestamp() * 1000, {"n1": 0}.copy
        node.unfit, node.refused_states, node.by_group = list, list, dict
        vars(node).update(changes)
        parts = dict.fromkeys(("clock", "cluster", "replicas", "links", "groups", "lag", "shares", "turns"), node)
        checks = HealthChecks(
            **parts, certificates=node.certificates, room=lambda: (1, 2), others=node.others, unfit=node.unfit
        )
        problems = [
            (problem["kind"], problem["about"], "minor" if problem.get("minor") else problem["status"])
            for problem in checks.all()
        ]
        self.assertEqual(
            {row[1] for row in checks.samples() if row[0] == "nebula_trouble"}, {problem[:2] for problem in problems}
        )
        return [" ".join(problem) for problem in problems]

    def test_the_definition_decides_the_status(self):
        """If this failed, a kind would have another effect than it declares."""
        for kind, expected in (
            (ProblemKind.CLOCK, ("warn", False, None)),
            (ProblemKind.STORE, ("bad", False, None)),
            (ProblemKind.GROUP, ("warn", True, True)),
            (ProblemKind.LAG, ("warn", True, True)),
            (ProblemKind.BACKLOG, ("warn", True, True)),
        ):
            problem = health_problem(kind, "n1", "", "")
            self.assertEqual((problem["status"], is_minor(problem), problem.get("minor")), expected)
            self.assertIs(type(problem["kind"]), str)
        self.assertFalse(is_minor({"kind": "of a later release"}))

    def test_certificates(self):
        """If this failed, a certificate would expire without a warning, or an expired one would be only that."""
        certificate = sign(["node.example"]).certificate
        for days, expected in ((14, []), (13.9, ["certificate n1 warn"]), (-0.1, ["certificate n1 bad"])):
            end = NOW + timedelta(days=days)
            self.assertEqual(self.problems_of(certificates=listing(Mock(ends={certificate: end}, end=end))), expected)

    def test_clocks(self):
        """If this failed, a wrong clock would go unreported, or one of two would be blamed without a majority."""
        self.assertEqual(self.problems_of(ahead_s={"n1": 5, "n2": -5, "down": 99}.copy), [])
        self.assertEqual(self.problems_of(ahead_s={"n1": 6, "n2": -6}.copy), ["clock n1 warn", "clock n2 warn"])
        self.assertEqual(
            self.problems_of(ahead_s={"n1": 0, "n2": -6}.copy, doubt_ms=lambda: 6000), ["clock n1 and n2 warn"]
        )

    def test_restores_and_dead_letters(self):
        """If this failed, `doctor` would say that everything works while a topic is closed or jobs are dropped."""
        self.assertEqual(
            self.problems_of(topics={value: Mock(own={"nebula.restoring": value}) for value in ("true", "false")}),
            ["restore true warn"],
        )
        blocked = Mock(key=Mock(group="jobs"), settings=Mock(max_record_locks=1))
        self.assertEqual(self.problems_of(blocked_dead_letters=listing(blocked)), ["dead_letter jobs warn"])

    def test_stalls(self):
        """If this failed, a stalled event loop or group would go unreported, or a short pause would be reported."""
        for seconds, expected in ((0.49, []), (0.5, ["turn n1 minor"])):
            self.assertEqual(self.problems_of(recent=listing(Mock(seconds=0.1), Mock(seconds=seconds))), expected)
        shard = Mock(groups={"billing": Mock(members={}, since_ms=0, offsets={})})
        for seconds, expected in ((UNREAD_S - 1, []), (UNREAD_S, ["group billing minor"])):
            self.assertEqual(
                self.problems_of(
                    shards=listing(shard), by_group=lags_of(PartitionLag("billing", "orders", 0, 1, 2, seconds))
                ),
                expected,
            )

    def test_the_group_of_a_resend_is_not_stalled(self):
        """If this failed, `doctor` would advise deleting the group, after which a resend repeats all letters."""
        shard = Mock(groups={"t-dead-resent": Mock(members={}, since_ms=0, offsets={})})
        lag = PartitionLag("t-dead-resent", "t-dead", 0, 1, 2, UNREAD_S)
        self.assertEqual(self.problems_of(shards=listing(shard), by_group=lags_of(lag)), [])

    def test_problems_of_other_parts(self):
        """If this failed, the faults of disks, mirrors and tiers would not reach `doctor`, or one kind would crowd out
        the rest."""
        many = listing(*[("fitness", "n1", "", "")] * 99)
        self.assertEqual(
            self.problems_of(unfit=many, others=listing(listing(health_problem("tier", "t", "", "")))),
            ["fitness n1 warn"] * MAX_PROBLEMS_PER_KIND + ["fitness (others on n1) warn", "tier t warn"],
        )

    def test_no_problem_is_omitted_silently(self):
        """If this failed, twenty warnings would hide a failure from `doctor`, or another kind from its alert."""
        warnings = [health_problem("tier", "t", "", "")] * (MAX_PROBLEMS_PER_KIND + 1)
        late = health_problem("mirror", "s", "", ""), health_problem("tier", "u", "", "", bad=True)
        found = self.problems_of(others=listing(listing(*warnings, *late)))
        self.assertEqual(
            [found[0], *found[-2:]], ["tier u bad", "tier (others on n1) warn", "mirror (others on n1) warn"]
        )


class GroupReportTests(SynchronousTestCase):
    """The group has committed offset 5 in both partitions of a topic."""

    def setUp(self):
        self.node = node = ManualBroker(offsets_partitions=1, group_initial_delay=0)
        node.create("orders", 2)
        ensureDeferred(node.broker.topics.ensure("__consumer_offsets"))
        for _ in range(4):
            node.step_on()
        self.commit(5)
        self.lags = [PartitionLag("billing", "orders", number, 5, 8, 1.0 + number) for number in (0, 1)]
        self.lag = SimpleNamespace(
            by_group=lambda: {"billing": GroupLag.of(self.lags)},
            round_s=ROUND_S,
            settled=succeed,
            measured_at=node.groups.now(),
            measured_ms=10**9,
        )
        self.lag.partition_count = lambda _topic: 1
        self.reports = GroupReports(node.groups, self.lag, node.wall_ms)

    def commit(self, offset):
        shard = self.node.groups.shard("billing")
        ensureDeferred(
            shard.commit(
                shard.any_group("billing"), {("orders", number): Committed(offset, -1, "", 0) for number in (0, 1)}
            )
        )
        self.node.run()

    def row(self, *keys):
        row = self.successResultOf(self.reports.rows(Pace(None)))["billing"]
        return [row[key] for key in keys]

    def test_the_lag_follows_commits(self):
        """If this failed, the console would show a lag that the group has already read."""
        for offset, expected in ((5, [6, 2.0]), (7, [2, 2.0]), (8, [0, 0.0])):
            self.commit(offset)
            self.assertEqual(self.row("lag", "seconds"), expected)

    def test_an_incomplete_or_old_lag_is_unknown(self):
        """If this failed, a group would look caught up because a leader has not responded."""
        both = self.lags
        for self.lags, age_s in ((both[:1], 0), (both, 2 * ROUND_S + 1)):
            self.lag.measured_at -= age_s
            self.assertEqual(self.row("lag", "topics"), [None, {"orders": None}])

    def test_the_current_lag(self):
        """If this failed, a lag from the last round would be called current."""
        for measured, expected in ((None, (False, 6)), ([lag._replace(end=9) for lag in self.lags], (True, 8))):
            self.lag.of_group = lambda *_group, rows=measured: succeed(rows)
            lag_report = self.successResultOf(self.reports.describe_now("billing"))
            self.assertEqual((lag_report["current"], lag_report["lag"]), expected)
        self.assertIsNone(self.successResultOf(self.reports.describe_now("unknown")))

    def test_a_group_without_progress(self):
        """If this failed, an offset that stands still, or a queue at its limit, would go unreported."""
        first, second = self.lags
        for change, text in (
            ({"stalled_s": STALLED_S - 1}, "None"),
            ({"stalled_s": STALLED_S}, "orders-1 has not moved"),
            ({"lock_limit": 9}, "orders-1 delivers no new jobs"),
        ):
            self.lags = [first, second._replace(**change)]
            self.assertIn(text, str(*self.row("trouble")))
            self.assertEqual(self.row("held_up"), [False], "it has no members")

    def test_trends(self):
        """If this failed, a group that falls behind would be said to catch up."""
        for point, expected in (
            ((19, 0), [None, None]),
            ((20, 1050), ["steady", None]),
            ((20, 1051), ["rising", None]),
            ((20, 800), ["falling", 80.0]),
            ((181, 0), [None, None]),
        ):
            self.assertEqual(list(trend([(0, 1000), point]).values()), expected)

    def join(self):
        timeouts = {"session_timeout_ms": 45_000, "rebalance_timeout_ms": 20_000}
        protocols = [{"name": "range", "metadata": b""}]
        self.node.ask(
            "JoinGroup",
            3,
            {"group_id": "billing", "member_id": "", "protocol_type": "consumer", "protocols": protocols, **timeouts},
        )
        self.node.step_on()

    def test_a_silent_member(self):
        """If this failed, the console would not name the member that holds up its group."""
        self.join()
        (member,) = self.node.groups.shard("billing").groups["billing"].members
        self.node.ask(
            "SyncGroup", 2, {"group_id": "billing", "generation_id": 1, "member_id": member, "assignments": []}
        )
        self.node.run()
        self.assertEqual(self.row("members", "trouble", "held_up"), [1, None, False])
        self.lags = [lag._replace(stalled_s=STALLED_S) for lag in self.lags]
        self.assertEqual(self.row("held_up"), [True])
        self.node.step_on(11)
        self.assertEqual(self.row("trouble"), ["c has sent no heartbeat for 11 s, and its session expires in 34 s"])
        self.join()
        self.assertEqual(self.row("trouble"), ["a rebalance is waiting for c, for at most 20 s"])

    def test_one_stalled_partition_holds_a_group_up(self):
        """If this failed, a group would look healthy while any of its partitions makes progress."""
        self.join()
        self.lags = [self.lags[0], self.lags[1]._replace(stalled_s=STALLED_S)]
        self.assertEqual(self.row("held_up"), [True])

    def test_an_unmeasured_assignment_is_not_current(self):
        """If this failed, a group would count as caught up although one partition's end is unknown."""
        self.join()
        self.patch(group_reports, "reads_of", lambda _assignment: {"orders": [0, 1]})
        for rows, is_current in (
            (self.lags[:1], False),
            ([self.lags[0], self.lags[1]._replace(committed=NO_COMMIT)], True),
        ):
            self.lag.of_group = Mock(return_value=succeed(rows))
            lag_report = self.successResultOf(self.reports.describe_now("billing"))
            self.assertEqual(
                (lag_report["current"], lag_report["members"][0]["lag"], lag_report["partitions"][1]["committed"]),
                (is_current, None, None),
            )

    def test_the_lag_of_a_share_group(self):
        """If this failed, a queue's lag would include partitions that it no longer reads."""
        group = Mock(
            ShareGroup,
            partitions={("orders", 1)},
            members={},
            roster=[],
            offsets={},
            subscribed=list,
            state="Empty",
            generation=1,
            protocol_type="share",
        )
        group.name = "billing"
        shard = self.node.groups.shard("billing")
        shard.groups["billing"] = shard.active["billing"] = group
        self.assertEqual(self.row("lag", "partitions"), [3, 1])


class NodeReportTests(SynchronousTestCase):
    def test_each_change_of_a_replica_is_reported(self):
        """If this failed, other nodes would count a replica that is stopped or deleted as in sync."""
        node = ManualBroker()
        node.create("orders")
        replica, batch = node.replicas.by_name[TopicPartition("orders", 0)], build_batch([(None, b"", (), 0)])
        reporter = NodeReporter(
            node.replicas, node.clock, None, EventLog("n1"), {}, dict, lambda _pace: succeed({}), Mock()
        )
        self.serial = 99

        def changes(life=reporter.session_id):
            node.clock.rightNow += REPORT_CACHE_S + 0.01
            self.serial, rows, gone = self.successResultOf(reporter.report(life, self.serial, 0, 0, 0))["replicas"]
            return [(row.end, row.commit, row.is_intact) for row in rows if row.group == replica.group] + gone

        self.assertEqual((changes("an earlier process"), changes()), ([(0, 0, True)], []))
        replica.append(batch, read_header(batch))
        self.assertEqual(changes(), [(1, 0, True)])
        node.run()
        self.assertEqual(changes(), [(1, 1, True)])
        replica.stopped = True
        self.assertEqual(changes(), [(1, 1, False)])
        replica.stopped = False
        node.submit(DeleteTopic("orders"))
        self.assertEqual(changes(), [replica.group])

    def test_a_long_report_arrives_in_parts(self):
        """If this failed, the console would lack groups, keep deleted ones, or get each event again."""
        self.patch(node_report, "PART_ROWS", 2)
        clock, events, node_snapshot = Clock(), EventLog("n1"), NodeSnapshot("n1")
        groups = {name: {"group": name} for name in "abc"}
        reporter = NodeReporter(
            Mock(groups={}),
            clock,
            None,
            events,
            {},
            {"histograms": {}}.copy,
            lambda _pace: succeed(groups),
            Mock(since=lambda _step: []),
        )
        events.emit("node", "ready")

        def poll():
            node_snapshot.apply_report(
                report := self.successResultOf(reporter.report(*node_snapshot.request_arguments())), 0
            )
            return "".join(node_snapshot.groups), node_snapshot.is_complete, len(report["events"])

        self.assertEqual([poll(), poll()], [("ab", False, 1), ("abc", True, 0)])
        del groups["a"]
        clock.advance(REPORT_CACHE_S)
        self.assertEqual(poll(), ("bc", True, 0))

    def test_parts_are_small_until_a_report_is_late(self):
        """If this failed, a console's first load would stall all nodes, or never get all rows of a slow one."""
        clock, events, node_snapshot, sizes = Clock(), EventLog("n1"), NodeSnapshot("n1"), []
        groups = {number: {"group": number} for number in range(500)}
        gauges, traffic = {"histograms": {}}.copy, Mock(since=lambda _step: [])
        reporter = NodeReporter(
            Mock(groups={}), clock, Turns(clock), events, {}, gauges, lambda _: succeed(groups), traffic
        )
        for _ in range(450):
            events.emit("node", "ready")
        for delay in (0, 0, 1.6):
            clock.advance(delay)
            node_snapshot.apply_report(
                report := self.successResultOf(reporter.report(*node_snapshot.request_arguments())), 0
            )
            sizes.append((len(report["groups"][1]), len(report["events"])))
        self.assertEqual((sizes, node_snapshot.groups), ([(50, 50), (50, 50), (400, 350)], groups))

    def test_a_dormant_replica_that_has_changed(self):
        """If this failed, an idle partition would keep its former leader or its lag in the reports."""
        replica, clock = Mock(group=1, term=1, dormant=True, take_progress=None), Clock()
        replica.members.voters, lags, follower = (), {}, Mock(node="n2")
        replica.members.lags = lags.copy
        replica.statistics = lambda: Mock(end=5, matches={follower: 5 - lags[follower]})
        reporter = NodeReporter(
            Mock(groups={1: replica}), clock, None, EventLog("n1"), {}, dict, lambda _pace: succeed({}), Mock()
        )
        for replica.term, lags[follower] in ((1, 1), (2, 1), (2, 0)):
            clock.advance(REPORT_CACHE_S)
            (row,) = self.successResultOf(reporter.report("", 0, 0, 0, 0))["replicas"][1]
            self.assertEqual((row.term, row.matches), (replica.term, (("n2", 5 - lags[follower]),)))

    def test_a_quarantined_replica_is_unsound(self):
        """If this failed, a replica that has lost records would count as in sync."""
        replica = ManualHost().open(1)
        for quarantine, expected in ((None, True), (Position(1, 5), False)):
            replica.log.quarantine = quarantine
            self.assertEqual(node_report.row_of(replica).is_intact, expected)
