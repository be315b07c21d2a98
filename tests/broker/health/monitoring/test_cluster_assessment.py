"""Deriving the cluster's verdict, and the nodes that are safe to stop, from the nodes' reports."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness.checks import Storage
from nebula.broker.health.monitoring.cluster_health import ClusterAssessment
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.node_snapshot import MAX_REPORT_AGE_S
from nebula.broker.health.monitoring.partition_health import ExpectedPartition
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.health.monitoring.verdict import lost_partition
from nebula.broker.health.problems import health_problem
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.commands import CreateTopic, DeleteTopic, EditConfigs, RegisterNode
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST

TIER = "quick"

NODES = ("n1", "n2", "n3")


def problem(kind, bad=False):
    return health_problem(kind, "n1", f"A {kind} problem.", "Repair it.", bad)


class AssessmentCase(SynchronousTestCase):
    """n1 leads the controller and orders-0, whose replicas are in sync on three nodes."""

    def setUp(self):
        self.state, self.now, self.lookups, self.down = ClusterState(), 0.0, 0, set()
        self.state.level = NEWEST
        for name in NODES:
            self.state.carry_out(RegisterNode(name, "disk", "127.0.0.1", 5000))
        self.state.carry_out(CreateTopic("orders", "ab" * 16, ((0, NODES),)))
        (self.group,) = self.state.topics.by_group
        self.hellos = {name: {"incarnation": "disk", "level": NEWEST} for name in NODES[1:]}
        links = SimpleNamespace(
            hellos=self.hellos.copy,
            up=lambda name: name not in self.down,
            ended=self.down.__contains__,
            silence=lambda _name: None,
        )
        self.snapshot = ClusterSnapshot("n1", lambda: self.state, lambda: self.now, links.up)
        self.assessment = ClusterAssessment(self.snapshot, links, lambda _name: None)
        for name in self.snapshot.sync_nodes():
            self.report(name, [self.row(name), self.row(name, group=CONTROLLER)])
        self.assertEqual(self.outcome(), ("ok", "n1 n2 n3"))

    def row(self, name, **changes):
        role, matches = ("leader", (("n2", 9), ("n3", 9))) if name == "n1" else ("follower", ())
        return ReplicaRow(self.group, role, 1, "n1", 9, 9, 0, 0, (0, 0), (0, 0), NODES, matches, True)._replace(
            **changes
        )

    def report(self, name, rows=(), gone=(), life="first", **gauges):
        self.lookups += 1
        now = {"histograms": {}, "links": {}, "disk_free": 50, "disk_size": 100, "disk_full": False, **gauges}
        unchanged = {"about": {"started": 0}, "age": 0, "groups": (0, [], []), "events": [], "beats": [], "more": False}
        self.snapshot.nodes[name].apply_report(
            {"life": life, "now": now, "look": self.lookups, "replicas": (0, rows, gone), **unchanged}, self.now
        )

    def outcome(self):
        """The verdict's status, and the nodes that are safe to stop. `text` becomes the verdict's."""
        self.successResultOf(self.snapshot.reassess(Pace(None)))
        assessment = self.assessment
        verdict = assessment.verdict(assessment.assess_nodes(), assessment.problems(), assessment.lost())
        safe, self.text = [name for name in NODES if assessment.check_stop([name])["ok"]], verdict["text"]
        self.assertEqual(safe, [name for name in NODES if not self.snapshot.totals.needed[name]])
        return verdict["status"], " ".join(safe)


class SafeToStopTests(AssessmentCase):
    def test_the_limits_of_a_node_count(self):
        """If this failed, a node would be called safe to stop although the rest of its quorum has a bad disk or
        link."""
        for gauges, expected in (
            ({"limits": (Storage.FAILED, True, "")}, ("warn", "n3")),
            ({"limits": (Storage.UNRELIABLE, True, "")}, ("ok", "n3")),
            ({"cut": ["n2"]}, ("warn", "n2 n3")),
            ({"cut": ["n1"]}, ("warn", "n3")),
            ({"overdue": ["n2"]}, ("ok", "n2 n3")),
            ({}, ("ok", "n1 n2 n3")),
        ):
            self.report("n3", **gauges)
            self.assertEqual(self.outcome(), expected, gauges)

    def test_the_last_node_for_clients_is_needed(self):
        """If this failed, the only node that clients can write through would be called safe to stop."""
        for name, expected in (("n3", "n1 n2 n3"), ("n2", "n2 n3"), ("n1", "n1 n2 n3")):
            self.report(name, limits=(Storage.RELIABLE, False, ""))
            self.assertEqual(self.outcome()[1], expected)

    def test_a_node_that_is_down_or_silent(self):
        """If this failed, an old report would count as a running node."""
        self.down.add("n3")
        self.assertEqual(self.outcome(), ("warn", "n3"))
        self.assertIn("n3 is unreachable", self.text)
        self.down.clear()
        self.now = MAX_REPORT_AGE_S
        self.report("n1")
        self.assertEqual(self.outcome(), ("bad", ""))
        self.assertIn("n2 is not responding", self.text)

    def test_a_replica_that_is_gone(self):
        """If this failed, a replica that was closed, or is not open after a restart, would count as in sync."""
        for change in ({"gone": [self.group]}, {"life": "second"}):
            self.report("n3", [self.row("n3")])
            self.assertEqual(self.outcome()[0], "ok")
            self.report("n3", **change)
            self.assertEqual(self.outcome(), ("warn", "n3"))

    def test_a_follower_that_stays_behind(self):
        """If this failed, a record in flight would be an alarm, or a follower that never gets it would be none."""
        self.report("n1", [self.row("n1", end=10, commit=10, matches=(("n2", 10), ("n3", 9)))])
        self.assertEqual((self.outcome()[0], self.snapshot.totals.has_behind), ("ok", False))
        self.report("n1")
        self.assertEqual((self.outcome(), self.snapshot.totals.has_behind), (("warn", "n3"), True))

    def test_changes_of_topics(self):
        """If this failed, min.insync.replicas would be ignored, or a deleted topic would still block a stop."""
        self.state.carry_out(EditConfigs("topic", "orders", (("min.insync.replicas", "set", "3"),)))
        self.assertEqual(self.outcome(), ("ok", ""))
        self.report("n3", gone=[self.group])
        self.assertEqual(self.outcome(), ("bad", ""))
        self.state.carry_out(DeleteTopic("orders"))
        self.assertEqual(self.outcome(), ("ok", "n1 n2 n3"))
        self.down.add("n3")
        self.assertEqual(self.outcome(), ("warn", "n3"), "the controller needs its quorum too")

    def test_a_leader_that_only_others_reach(self):
        """If this failed, such a partition would count as leaderless, or its followers as safe to stop."""
        self.down.add("n1")
        self.assertEqual(self.outcome(), ("bad", ""))
        self.report("n2", links={"n1": (True, "alive")})
        self.assertEqual(self.outcome(), ("warn", "n1"))
        for change in ({"is_intact": False}, {"follows": ""}):
            self.report("n3", [self.row("n3", term=0, **change)])
            self.assertEqual(self.outcome()[1], "", change)

    def test_a_new_topic_without_replicas(self):
        """If this failed, a partition that no node has opened would count as healthy."""
        self.state.carry_out(CreateTopic("new", "cd" * 16, ((0, NODES),)))
        self.assertEqual(self.outcome(), ("bad", ""))

    def test_problems_of_several_nodes(self):
        """If this failed, one node's warning would hide another node's failure."""
        self.report("n1", troubles=[problem("replica")])
        self.report("n3", troubles=[problem("replica", bad=True) | {"text": "Another replica."}])
        self.assertEqual((self.outcome()[0], len(self.assessment.problems())), ("bad", 2))


class VerdictTests(AssessmentCase):
    def test_the_most_urgent_problem_decides(self):
        """If this failed, `doctor` would exit with success despite a fault, or fail for a stalled group."""
        for troubles, status, text in (
            ([problem("group"), problem("turn")], "ok", "Everything works"),
            ([problem("group"), problem("mirror")], "warn", "A mirror"),
            ([problem("mirror"), problem("replica", bad=True)], "bad", "A replica"),
            ([problem("mirror"), problem("fitness")], "warn", "A fitness"),
        ):
            self.report("n2", troubles=troubles)
            self.assertEqual((self.outcome()[0], self.text[: len(text)]), (status, text))
        self.report("n2", troubles=[problem("file_system") | {"minor": True}])
        self.assertEqual((self.outcome()[0], self.text[:13]), ("ok", "A file_system"))
        self.report("n2", troubles=[problem("lost_jobs") | {"minor": True}, problem("dead_letter") | {"minor": True}])
        self.assertEqual(self.outcome()[0], "ok")

    def test_problems_beside_a_missing_node(self):
        """If this failed, a warning would hide that a node is down, or that partitions accept no writes."""
        self.down.add("n3")
        for trouble, status, text in (
            (problem("mirror"), "warn", "One more"),
            (problem("replica", bad=True), "bad", "A replica"),
            (problem("fitness"), "warn", "A fitness"),
        ):
            self.report("n2", troubles=[trouble])
            self.assertEqual((self.outcome()[0], self.text[: len(text)]), (status, text))
        self.report("n2", troubles=[problem("fitness")], limits=(Storage.FAILED, True, ""))
        self.assertEqual(self.outcome()[0], "bad")
        self.down.add("n1")
        self.assertEqual(self.outcome()[0], "bad")

    def test_disks(self):
        """If this failed, a full disk would be a mere warning."""
        for gauges, status, count in (
            ({"disk_free": 11}, "ok", 0),
            ({"disk_free": 1, "disk_full": True}, "bad", 0),
        ):
            self.report("n2", **gauges)
            self.assertEqual((self.outcome()[0], len(self.assessment.problems())), (status, count))

    def test_an_upgrade_changes_no_status(self):
        """If this failed, a rolling upgrade would stop playbooks, or its advice would replace that for a fault."""
        self.hellos["n2"]["level"] -= 1
        self.assertEqual((self.outcome()[0], "upgrade is in progress: n2" in self.text), ("ok", True))
        self.down.add("n3")
        self.assertEqual((self.outcome()[0], "upgrade" in self.text), ("warn", False))

    def test_only_a_node_without_replicas_may_be_removed(self):
        """If this failed, an operator would be told to remove a node that still has records."""
        self.state.carry_out(RegisterNode("n4", "disk", "127.0.0.1", 5000))
        self.state.drained = {"n3", "n4"}
        self.snapshot.sync_nodes()
        self.down.add("n4")
        self.assertEqual((self.outcome()[0], self.text), ("warn", "n4 is drained and stopped."))
        self.report("n4")
        self.down ^= {"n3", "n4"}
        self.outcome()
        self.assertEqual(self.assessment.check_stop(["n1"])["first"], "Start n3.")

    def test_new_disks_that_are_not_registered(self):
        """If this failed, an operator would wait for an impossible election, or give up a partition that can
        recover."""
        self.report("n1", [self.row("n1", role="precandidate")])
        for name, expected in (("n2", []), ("n3", [{"name": "orders-0", "new_disks": ["n2", "n3"], "empty": False}])):
            self.hellos[name]["incarnation"] = "new"
            self.assertEqual((self.outcome()[0], self.assessment.lost()), ("bad", expected))
            self.assertEqual("has no leader, and cannot" in self.text, not expected)

    def test_half_of_the_voters_is_no_majority(self):
        """If this failed, a lost controller or moving partition would be expected to recover, or one with records
        called empty."""
        pair, blank = ExpectedPartition("orders-0", "orders", 0, 1, NODES[:2]), self.row("n2", voters=(), end=0)
        for expected in (pair._replace(settled=False), pair._replace(topic=None)):
            self.assertEqual(lost_partition(expected, {"n2": blank})["new_disks"], ["n2"])
        self.assertFalse(lost_partition(pair._replace(topic=None), {"n1": blank, "n2": blank})["empty"])
        self.assertIsNone(lost_partition(pair, {"n1": blank._replace(end=1), "n2": blank}))

    def test_an_empty_voter_is_not_a_new_disk(self):
        """If this failed, a partition without records would be called lost during an election."""
        rows = {name: self.row(name, role="precandidate", end=0) for name in NODES}
        self.assertIsNone(lost_partition(self.snapshot.expected(self.group), rows))


class FenceTests(AssessmentCase):
    def test_a_fence_hides_no_other_cause(self):
        """If this failed, `doctor --allow-fenced` would exit with status 0 beside another problem."""
        self.outcome()
        nodes, other = self.assessment.assess_nodes(), health_problem("clock", "n1", "Late.", "")
        fence = {**health_problem("mirror", "t", "Fenced.", ""), "fence": True}
        for problems, expected in ([fence], ("Fenced.", True)), ([fence, other], ("Late.", None)):
            outcome = self.assessment.verdict(nodes, problems, [])
            self.assertEqual((outcome["status"], outcome["text"], outcome.get("only_fences")), ("warn", *expected))
