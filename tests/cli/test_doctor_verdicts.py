"""The findings and the exit status of `nebula doctor` for each state of a cluster."""

from nebula.broker.health.monitoring.verdict import NodeAssessment, verdict
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import health_problem, is_minor
from nebula.cli.doctor.cluster_checks import OLD_BACKUP_S, REFUSED_SKEW_S, WARNED_SKEW_S
from nebula.cli.doctor.node_checks import LONG_STALL_MS, SLOW_SYNC_MS
from nebula.client import GroupRow
from nebula.errors.client import ConnectionRefused, ControllerUnavailable, NotAuthorised, ServerError, TimedOut
from tests.cli.fake_cluster import NOW, UNKNOWN_REPORT, FakeClusterCase, in_turn, partition
from tests.cli.test_security_doctor import node as security

TIER = "quick"


class DoctorCase(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.verdict = {"status": "ok", "text": "Everything works.", "todo": None}
        self.counts = {"total": 3, "leaderless": 0, "behind": 0}
        self.summary |= {"verdict": self.verdict, "partitions": self.counts}
        self.reports["ready"] = {"missing": []}

    def assert_findings(self, status, expected):
        """Check the exit status, and the findings that are not ok, by their check and node."""
        rows = self.columns(status, "doctor", "check", "node", "status")
        found = {f"{check} {node or ''}".strip(): state for check, node, state in rows if state != "ok"}
        self.assertEqual(found, expected)


class ClusterTests(DoctorCase):
    def test_a_healthy_cluster(self):
        """If this failed, a healthy cluster would raise an alarm."""
        self.assert_findings(0, {})
        self.assertEqual((self.expect(0, "doctor").out, self.time.elapsed), ("Everything works.\n", 0))
        self.expect(0, "doctor -v", "can be stopped safely")

    def test_any_other_verdict_is_unhealthy(self):
        """If this failed, a script would continue a rolling restart in spite of a problem."""
        for status in ("warn", "bad"):
            self.verdict.update(status=status, text="A disk is full.", todo="Free space.")
            self.assert_findings(10, {"cluster": status})
            self.expect(10, "doctor", "A disk is full.\nDo: free space.", without=["Everything"])

    def test_partitions_and_health_problems(self):
        """If this failed, a good verdict would hide a finding that contradicts it."""
        self.counts["behind"] = 1
        self.assert_findings(0, {"partitions": "warn"})
        self.counts["leaderless"] = 1
        self.assert_findings(10, {"cluster": "warn", "partitions": "bad"})
        self.counts.update(behind=0, leaderless=0)
        self.summary["troubles"] = [{"status": "bad", "kind": "disk", "text": "It is full.", "todo": "Free space."}]
        self.assert_findings(10, {"cluster": "warn", "disk": "bad"})

    def test_each_problem_is_printed_once(self):
        """If this failed, the summary would repeat its verdict or omit a problem."""
        nodes = [NodeAssessment(f"n{number}", "up") for number in (1, 2, 3)]
        other = health_problem(ProblemKind.GROUP, "g", "Other.", "Wait.")
        problems = [health_problem(kind, "n1", "Cause.", "Run `nebula members`.") for kind in ProblemKind]
        fence = health_problem(ProblemKind.MIRROR, "t", "Cause.", "Wait.") | {"fence": True}
        for problem in (*problems, fence):
            self.summary |= {"verdict": verdict(nodes, [], [], problems=[other, problem]), "troubles": [other, problem]}
            out = self.expect(0 if is_minor(problem) else 10, f"doctor -b {self.address}").out
            self.assertEqual((out.count("Cause."), out.count("Other.")), (1, 1), out)

    def test_wording_decides_nothing(self):
        """If this failed, rewording a node's sentence would change which lines are printed."""
        self.verdict.update(text="Other.", problem_index=0, mentions_upgrade=True)
        self.summary["troubles"] = [health_problem(ProblemKind.GROUP, "g", text, "") for text in ("Cause.", "Other.")]
        self.levels.update(finalized=5, nodes={"n1": 5})
        self.nodes[1].update(fast_path="off: as requested", fast_path_disabled=True)
        self.nodes[2].update(fast_path="off: x=py", fast_path_disabled=False)
        self.expect(0, "doctor", "group: Other.", "off: x=py", without=["Cause.", "upgrade:", "as requested"])
        self.verdict["mentions_upgrade"] = False
        self.expect(0, "doctor", "upgrade:")

    def test_clock_skew(self):
        """If this failed, a cluster that refuses this machine's records would be called healthy."""
        for sign, phrase in ((1, "ahead of"), (-1, "behind")):
            for skew, status, findings in (
                (WARNED_SKEW_S - 1, 0, {}),
                (WARNED_SKEW_S, 0, {"clock": "warn"}),
                (REFUSED_SKEW_S, 10, {"cluster": "warn", "clock": "warn"}),
            ):
                self.summary["at"] = NOW + sign * skew
                self.assert_findings(status, findings)
            self.expect(10, "doctor", phrase, without=["clock:"])
        self.verdict["status"] = "bad"
        self.assert_findings(10, {"cluster": "bad", "clock": "warn"})

    def test_backups(self):
        """If this failed, a missing or overdue backup would go unnoticed."""
        recent = {"is_recorded": True, "age_s": OLD_BACKUP_S, "tier_grace_ms": None}
        for response, findings in (
            (recent, {}),
            (recent | {"age_s": 0, "tier_grace_ms": 1}, {}),
            (recent | {"age_s": OLD_BACKUP_S + 1}, {"backup": "warn"}),
            (recent | {"age_s": None}, {"backup": "unknown"}),
            (recent | {"tier_grace_ms": 0}, {"grace": "warn"}),
            (UNKNOWN_REPORT, {"backup": "unknown"}),
        ):
            self.reports["backups"] = response
            self.assert_findings(0, findings)

    def test_groups_do_not_change_the_exit_status(self):
        """If this failed, a stuck consumer would be hidden, or count as a fault of the cluster."""
        for row, findings in (
            ({"trouble": ""}, {}),
            ({"trouble": "it lags"}, {"groups": "unknown"}),
            ({"trouble": "it lags", "held_up": True}, {"groups": "unknown", "group": "warn"}),
        ):
            self.reports["groups?"] = {"total": 1, "rows": [{"group": "billing"} | row]}
            self.assert_findings(0, findings)
        self.reports["groups?"] = NotAuthorised()
        self.expect(0, "doctor", "left out: the groups")

    def test_failures_do_not_change_the_exit_status(self):
        """If this failed, dead letters would go unnoticed, or stop an upgrade script."""
        row = {"group": "billing", "dead_letters": 3, "waiting_retries": 2, "topics": [{"topic": "jobs-dead"}]}
        report = {"rows": [row], "uncounted": 0, "expiring": [{"topic": "jobs-dead", "retention_ms": 604_800_000}]}
        self.reports["failures?"] = report
        self.assert_findings(0, {"dead_letters": "warn", "retries": "warn", "letter_retention": "warn"})
        commands = (
            "nebula topic resend jobs-dead --group billing --yes",
            "nebula topic alter jobs-dead -c retention.ms=-1",
        )
        self.expect(0, "doctor", "billing has 3 dead letters in jobs-dead", "2 jobs waiting for a retry", *commands)
        self.responses["groups"] = [GroupRow("billing", "Empty", "share", "share")]
        self.expect(0, "doctor", "nebula job resend billing --all --yes")
        report["uncounted"] = 1
        self.expect(0, "doctor", "at least 3 dead letters")
        for self.reports["failures?"] in ({"rows": [], "uncounted": 1}, UNKNOWN_REPORT):
            self.assert_findings(0, {"failures": "unknown"})

    def test_the_next_step_of_an_upgrade(self):
        """If this failed, the command would advise finalizing an upgrade too early, or never."""
        for level, phrase in ((6, "Finalize it"), (None, "Start n3."), (5, "n3")):
            self.levels.update(finalized=5, newest=6, nodes={"n1": 6, "n3": level})
            self.assert_findings(0, {"upgrade": "warn"})
            self.assertEqual("Finalize it" in self.expect(0, "doctor", phrase).out, level == 6)

    def test_secured_only_if_every_node_says_so(self):
        """If this failed, a cluster with one open node would be called secured."""
        secured = security(3, guarded=True)
        for others, third, findings in (
            (secured, secured, {}),
            (secured, TimedOut(), {"security": "unknown"}),
            (security(3), TimedOut(), {"security": "warn"}),
            (secured, security(2, guarded=True), {"security": "warn"}),
            (secured, secured | {"accepts": ["old"]}, {"security": "warn"}),
            (security(0), security(0, guarded=True), {"security": "warn"}),
        ):
            self.reports["security"] = {1: others, 2: others, 3: third}.get
            self.assert_findings(0, findings)

    def test_nodes_without_a_quorum(self):
        """If this failed, running nodes without a quorum would be called unreachable."""
        timeout = TimedOut()
        self.responses["nodes"] = timeout
        self.expect(3, "doctor")
        timeout.__cause__ = ControllerUnavailable("n1 has no quorum")
        self.expect(10, "doctor", "n1 has no quorum", "Do not delete a data directory")
        self.responses["nodes"] = lost = ControllerUnavailable("in any words")
        lost.is_quorum_lost = True
        self.expect(10, "doctor", "rescue", without=["the missing nodes"])


class NodeTests(DoctorCase):
    def test_figures_of_a_node(self):
        """If this failed, a node that a quorum needs would be called safe to stop, or a slow one quick."""
        for fields, findings in (
            ({"sync_ms": None}, {}),
            ({"sync_ms": SLOW_SYNC_MS}, {"pace n3": "unknown"}),
            ({"stall_ms": LONG_STALL_MS}, {"pace n3": "unknown"}),
            ({"stall_ms": None}, {"pace n3": "unknown"}),
            ({"long_turns": 1, "longest_turn": "1 s"}, {"turns n3": "unknown"}),
            ({"fast_path": "off: no C compiler"}, {"kernel n3": "unknown"}),
            ({"may_stop": False}, {"stopping n3": "unknown"}),
        ):
            self.add_node(3, **fields)
            self.assert_findings(0, findings)
        self.assertRegex(self.expect(0, "doctor -v").out, "n3 +must not be stopped")

    def test_a_node_that_is_down(self):
        """If this failed, the details would not name the missing node."""
        self.verdict["status"] = "warn"
        self.stop_node(3)
        for state in ("away", "silent"):
            self.nodes[3].update(state=state, drained=True)
            self.assert_findings(10, {"cluster": "warn", "runs n3": "bad"})

    def test_a_node_that_clients_cannot_reach(self):
        """If this failed, a wrong advertised address would pass."""
        late = TimedOut()
        late.__cause__ = ControllerUnavailable("any words")
        for error, check in (
            (late, "ready n3"),
            (late.__cause__, "ready n3"),
            (ServerError("it has not caught up"), "address n3"),
            (ConnectionRefused(), "address n3"),
        ):
            self.unreachable[3] = error
            self.assert_findings(10, {"cluster": "warn", check: "bad"})
        self.expect(10, "doctor", "n3 needs attention", "--advertise")

    def test_a_node_that_is_not_ready(self):
        """If this failed, a node that is catching up would pass, or a brief delay would raise an alarm."""
        self.reports["ready"] = lambda node: {"missing": ["it lags"] if node == 3 else []}
        self.assert_findings(10, {"cluster": "warn", "ready n3": "bad"})
        self.reports["ready"] = in_turn({"missing": ["it lags"]}, {"missing": []})
        self.assert_findings(0, {})
        self.reports["ready"] = {1: {"missing": []}, 2: {"missing": []}}.get
        self.assert_findings(0, {"ready n3": "unknown"})

    def test_a_verdict_that_has_become_bad_stays(self):
        """If this failed, the command would say that a cluster has quorum which has just lost it."""
        self.reports["ready"] = lambda _node: self.verdict.update(status="bad") or {"missing": ["it lags"]}
        self.expect(10, "doctor", without=["has quorum"])

    def test_a_problem_that_moves_to_another_node(self):
        """If this failed, a node that has recovered would be blamed."""
        self.reports["ready"] = lambda node: {"missing": ["it lags"] if node == (2 if self.time.elapsed else 3) else []}
        self.expect(10, "doctor", "state is changing", "n2: it lags", without=["n3"])

    def test_a_drained_node(self):
        """If this failed, the command would advise removing a node that still has replicas."""
        for replicas, phrase in ((1, "Finish with `nebula members drain n3`"), (0, "Stop and remove")):
            self.add_node(3, drained=True, replicas=replicas)
            self.expect(0, "doctor", phrase)

    def test_a_nearly_empty_node(self):
        """If this failed, a new node would stay unused, or a balance be advised that moves nothing."""
        for counts, findings in (((3, 2, 1), {}), ((2, 0, 0), {}), ((2, 1, 0), {"balance n3": "warn"})):
            owners = [node for node, count in enumerate(counts, 1) for _ in range(count)]
            self.topics["orders"] = [partition(number, (node,)) for number, node in enumerate(owners)]
            for node, row in self.nodes.items():
                row["replicas"] = owners.count(node)
            self.assert_findings(0, findings)
        self.topics.clear()
        self.assert_findings(0, {})

    def test_the_verdict_comes_from_a_majority(self):
        """If this failed, an unregistered node or one half of a cluster would speak for all."""
        self.add_node(4)
        good = self.cluster_report()
        bad = good | {"verdict": self.verdict | {"status": "bad"}}
        half = [row | {"state": "up" if row["id"] < 3 else "away"} for row in good["nodes"]]
        for first in (bad | {"seen_from": "new"}, bad | {"nodes": half}):
            self.reports["cluster"] = ({None: first} | dict.fromkeys(self.nodes, good)).get
            self.assert_findings(0, {})


class KafkaTests(DoctorCase):
    """Brokers without reports."""

    FOREIGN = {"readiness": "unknown"}

    def setUp(self):
        super().setUp()
        self.reports.clear()

    def test_partitions(self):
        """If this failed, an unavailable or under-replicated partition of Kafka would pass."""
        for fields, status, findings in (
            ({"leader": 0}, 0, {}),
            ({"leader": -1}, 10, {"every partition has a leader": "bad"}),
            ({"in_step": [1, 2]}, 10, {"every replica is in sync": "bad"}),
        ):
            self.topics["__own"] = [partition(0), partition(1, **fields)]
            self.assert_findings(status, self.FOREIGN | findings)
        self.expect(10, "doctor", "1 of 2 failed this check: __own-1;", "reachable as advertised")

    def test_brokers(self):
        """If this failed, a slow or unreachable broker, or a missing controller, would pass."""
        self.stop_node(3)
        nodes = self.client.nodes()
        self.responses |= {"leader": TimedOut(), "nodes": lambda: self.time.sleep(0.5) or nodes}
        failed = ("the cluster responds", "a controller is elected", "address 3")
        self.assert_findings(10, self.FOREIGN | dict.fromkeys(failed, "bad"))
