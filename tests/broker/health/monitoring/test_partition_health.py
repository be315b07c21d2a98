"""Partition health from fake replica reports: the status letters, the verdict, and whether a node may be stopped."""

import time
from collections import Counter
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, cast

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.raft import letters
from nebula.broker.health.fitness.quorum import PartialFailures
from nebula.broker.health.monitoring.cluster_health import ClusterAssessment
from nebula.broker.health.monitoring.health_checks import disk_usage_problems
from nebula.broker.health.monitoring.partition_health import (
    ExpectedPartition,
    PartitionHealth,
    PartitionTotals,
    assess_health,
    partitions_in_words,
)
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.health.monitoring.verdict import (
    NodeAssessment,
    lost_partition,
    may_stop,
    missing_nodes_advice,
    verdict,
)
from nebula.broker.health.problems import health_problem

TIER = "quick"

NODES = ("n1", "n2", "n3")
PLACES = {name: rank for rank, name in enumerate(NODES)}
HERE = ExpectedPartition("orders-3", "orders", 3, 7, NODES)
UP = [NodeAssessment(name, "up") for name in NODES]


def replica(role: str = "follower", **options: Any) -> ReplicaRow:
    """A replica with 100 records, all of them committed."""
    matches = (("n1", 100), ("n3", 100)) if role == "leader" else ()
    row = ReplicaRow(7, role, 5, "n2", 100, 100, 0, 10, (0, 0), (0, 0), NODES, matches, True)
    return row._replace(**options)


def health(place: ExpectedPartition = HERE, before: int | None = None, **rows: ReplicaRow | None) -> PartitionHealth:
    """Assess a partition that n2 leads, with these overrides. None stands for a node that does not report."""
    reports = {"n1": replica(), "n2": replica("leader"), "n3": replica(), **rows}
    reports_received = {name: row for name, row in reports.items() if row is not None}
    return assess_health(place, reports_received, reports_received, {} if before is None else {"n2": before})


class PartitionHealthTests(SynchronousTestCase):
    """The assessment of replicas' reports."""

    def test_states(self) -> None:
        """If this failed, the map would show a leaderless partition as healthy,
        or as led by a node that has been silent for minutes."""
        two = (("n1", 40), ("n3", 100))
        for assessed, state, two_letters in (
            (health(), "ok", "2+"),
            (health(n1=None), "silent", "2-"),
            (health(n2=replica("leader", matches=two)), "behind", "2."),
            (health(HERE._replace(settled=False)), "moving", "2~"),
            (health(n2=None), "leaderless", "!!"),
            (assess_health(HERE, NODES, {}, {}), "leaderless", "!!"),
            (health(n1=None, n2=None, n3=None), "silent", "?-"),
            (health(n1=replica("leader", term=4)), "disputed", "xx"),
        ):
            self.assertEqual((assessed.state, "".join(letters(assessed, PLACES))), (state, two_letters))

    def test_a_leader_beyond_a_cut_link(self) -> None:
        """If this fails, the console says that a partition takes no records,
        when only the console's node is cut off from its leader."""
        rows = {"n1": replica(), "n3": replica(end=90, commit=90)}
        for follows, state, two_letters in (("n2", "silent", "2-"), ("", "leaderless", "!!")):
            reports = {name: row._replace(follows=follows) for name, row in rows.items()}
            assessed = assess_health(HERE, rows, reports, {}, {"n2"})
            self.assertEqual((assessed.state, "".join(letters(assessed, PLACES))), (state, two_letters))
            self.assertEqual((assessed.spare, assessed.isr), (0, {"n1", "n2"}) if follows else (-2, frozenset()))

    def test_two_leaders(self) -> None:
        """If this fails, of two nodes that claim to lead only one is shown, or the older term is believed."""
        assessed = health(n1=replica("leader", term=4), n2=replica("leader", term=6))
        self.assertEqual((assessed.leader, assessed.claims), ("n2", (("n2", 6), ("n1", 4))))

    def test_records_in_flight(self) -> None:
        """If this fails, under load every follower is said to be behind, since a record is always in flight."""
        late = replica("leader", end=200, commit=190, matches=(("n1", 150), ("n3", 190)))
        self.assertEqual(health(n2=late).state, "behind")
        self.assertEqual(health(n2=late, before=150).state, "ok")

    def test_a_rotten_or_new_disk(self) -> None:
        """If this fails, a replica that does not count is taken for one that does,
        and the next stop takes the majority."""
        self.assertEqual(health(n1=replica(is_intact=False)).isr, {"n2", "n3"})
        self.assertEqual(health(n2=replica("leader", voters=("n2", "n3"))).isr, {"n2", "n3"})

    def test_a_follower_of_unknown_progress_is_not_in_sync(self):
        """If this failed, a node would be safe to stop right after an election."""
        self.assertEqual(health(n2=replica("leader", commit=0, matches=(("n1", 0),))).isr, {"n1", "n2"})

    def test_followers_of_an_unheard_leader(self):
        """If this failed, a learner, or a leader whose disk is unknown, would make a node safe to stop."""
        rows = {"n1": replica(), "n3": replica(), "n4": replica("learner")}
        assessed = assess_health(HERE, rows, rows, {}, {"n2"})
        self.assertEqual((assessed.isr, assessed.is_safe_without(["n1"])), (set(NODES), False))

    def test_several_nodes_and_partitions(self):
        """If this failed, stopping two nodes would be safe because one of them is not needed."""
        self.assertFalse(may_stop(["n2", "n4"], UP, [health(), health(n1=None), health()])["ok"])
        self.assertFalse(may_stop(["n4"], UP, [health(n2=None)])["ok"])
        self.assertFalse(may_stop(["n3"], UP, [health(HERE._replace(hosts=("n1", "n2")), n1=None)])["ok"])

    def test_one_possible_leader_is_enough(self):
        """If this failed, one cut link would make every node of five unsafe to stop."""
        failures = PartialFailures(cuts=frozenset([frozenset("ab")]))
        assessed = health()._replace(isr=frozenset("abcde"), voters=5, failures=failures)
        self.assertEqual([assessed.is_safe_without(names) for names in ("de", "cde")], [True, False])


class TotalsTests(SynchronousTestCase):
    """Sums that are kept as partitions change."""

    def test_changes(self) -> None:
        """If this fails, after a fail-over the overview counts a partition twice,
        or says indefinitely that nobody leads it."""
        totals, states = PartitionTotals(), (health(), health(n1=None), health(n2=None), health())
        for before, after in pairwise(states):
            totals.count(before, 1)
            totals.count(before, -1)
            totals.count(after, 1)
            self.assertEqual(totals.states, Counter({after.state: 1}))
            self.assertEqual(
                (bool(totals.offline), bool(totals.at_min_isr)), (after.leader is None, after.state == "silent")
            )
            totals.count(after, -1)
        self.assertEqual([+totals.leads, +totals.needed, totals.offline, totals.at_min_isr], [{}, {}, {}, {}])

    def test_a_partition_without_a_leader(self) -> None:
        """If this failed, the last running node would be called safe to stop, although the next election needs it."""
        totals = PartitionTotals()
        totals.count(health(n1=None, n2=None), 1)
        self.assertEqual((totals.needed["n3"], totals.needed["n4"]), (1, 0))

    def test_a_replica_that_is_not_in_sync(self) -> None:
        """If this failed, a lagging or full node would be called safe to stop,
        although the others have no quorum without it."""
        leader = replica("leader", matches=(("n1", 40), ("n3", 100)))
        for assessed, is_safe in (
            (health(n2=leader), True),
            (health(n2=leader, n3=None), False),
            (health(HERE._replace(min_isr=3), n2=leader), False),
        ):
            totals = PartitionTotals()
            totals.count(assessed, 1)
            self.assertEqual([not totals.needed["n1"], may_stop(["n1"], UP, [assessed])["ok"]], [is_safe, is_safe])
            self.assertEqual([totals.needed["n4"], may_stop(["n4"], UP, [assessed])["ok"]], [0, True])

    def test_a_disk_without_free_space(self) -> None:
        """If this failed, a node would be called safe to stop although an idle peer's disk will refuse
        the next records."""
        totals, assessed = PartitionTotals(), health()._replace(failures=PartialFailures(unreliable=frozenset(["n1"])))
        totals.count(assessed, 1)
        self.assertEqual((totals.needed, totals.at_min_isr), ({"n2": 1, "n3": 1}, {}))
        self.assertEqual(
            may_stop(["n3"], [UP[0]._replace(remedy="Free it."), *UP[1:]], [assessed])["first"], "Free it."
        )
        self.assertTrue(may_stop(["n1"], UP, [assessed])["ok"])

    def test_a_suspected_cut_raises_no_alarm(self) -> None:
        """If this failed, one late probe would turn the verdict into a warning,
        or the only bridge would be safe to stop."""
        totals, failures = PartitionTotals(), PartialFailures(suspected_cuts=frozenset([frozenset(("n1", "n3"))]))
        assessed = health()._replace(failures=failures)
        totals.count(assessed, 1)
        self.assertEqual((totals.needed, totals.at_min_isr), ({"n2": 1}, {}))
        self.assertIn("Try again", may_stop(["n2"], UP, [assessed])["first"])

    def test_a_cut_to_an_unheard_leader_counts(self) -> None:
        """If this failed, a node that is cut off from a leader would call that leader's only follower safe to stop."""
        rows, failures = {"n1": replica(), "n3": replica()}, PartialFailures(cuts=frozenset([frozenset(("n1", "n2"))]))
        rows = {name: row._replace(follows="n2") for name, row in rows.items()}
        self.assertFalse(assess_health(HERE, rows, rows, {}, {"n2"}, failures).is_safe_without(["n3"]))

    def test_internal_partitions(self) -> None:
        """If this fails, of 26 partitions 42 are behind,
        for some counts have the cluster's own partitions and others have not."""
        totals = PartitionTotals()
        for name, topic in (
            ("orders-3", "orders"),
            ("__consumer_offsets-0", "__consumer_offsets"),
            ("controller", None),
        ):
            totals.count(health(HERE._replace(name=name, topic=topic), n1=None), 1)
        self.assertEqual((totals.states, totals.leads), ({"silent": 1}, {"n2": 1}))
        self.assertEqual(totals.needed["n2"], 3, "they are needed all the same")
        names = ["orders-3", "a-1", "__consumer_offsets-0", "controller"]
        for number, words in (
            (1, "1 partition"),
            (3, "2 partitions and 1 internal one"),
            (4, "2 partitions and 2 internal ones"),
        ):
            self.assertEqual(partitions_in_words(names[:number]), words)
        self.assertEqual(partitions_in_words(names[2:]), "2 internal partitions")


class VerdictTests(SynchronousTestCase):
    """The summary sentence and its advice."""

    def said(self, nodes: list[NodeAssessment], *health: PartitionHealth) -> tuple[str, str, str | None]:
        totals = PartitionTotals()
        for partition_health in health:
            totals.count(partition_health, 1)
        outcome = verdict(
            nodes, *(list(listed.values()) for listed in (totals.offline, totals.at_min_isr, totals.without_redundancy))
        )
        return outcome["status"], outcome["text"], outcome["todo"]

    def test_a_healthy_cluster(self) -> None:
        """If this failed, a healthy cluster would show warnings."""
        self.assertEqual(
            self.said(UP, health()),
            ("ok", "Everything works. The cluster can tolerate the failure of any one node.", None),
        )
        alone = replica("leader", voters=("n2",), matches=())
        outcome = self.said(UP[1:2], health(HERE._replace(hosts=("n2",)), n2=alone, n1=None, n3=None))
        self.assertEqual(outcome, ("ok", "Everything works. With 1 node, the cluster cannot tolerate a failure.", None))

    def test_few_replicas(self) -> None:
        """If this fails, "any one node may fail", and then one fails and takes a topic with it."""
        alone = replica("leader", voters=("n2",), matches=())
        few = {name: ExpectedPartition(f"{name}-0", name, 0, group, ("n2",)) for group, name in enumerate("abcde", 10)}
        rows = [assess_health(tp, ["n2"], {"n2": alone._replace(group=tp.group)}, {}) for tp in few.values()]
        advice = "Add replicas with `nebula members balance --replicas 3`."
        for number, expected in (
            (1, "a, which has a single replica"),
            (2, "a or b, which have a single replica"),
            (4, "a, b, c or 1 more topic, which have a single replica"),
            (5, "a, b, c or 2 more topics, which have a single replica"),
        ):
            said = self.said(UP, health(), *rows[:number])
            self.assertEqual(said, ("ok", f"Everything works. A node failure may stop {expected}.", advice))
        for third in (NodeAssessment("n1.w2", "up"), NodeAssessment("n3", "up", drained=True)):
            self.assertIsNone(self.said([*UP[:2], third], health(), rows[0])[2])
        two = assess_health(
            few["a"]._replace(hosts=("n1", "n2")), ["n1", "n2"], {"n2": alone._replace(voters=("n1", "n2"))}, {}
        )
        self.assertIn("which has fewer than three replicas", self.said(UP, two)[1])
        nodes = [*UP, NodeAssessment("n4", "away", ended=True)]
        self.assertIn("One more failure may stop a, which has", self.said(nodes, health(), rows[0])[1])

    def test_one_node_down(self) -> None:
        """If this fails, a user who is woken up does not learn that it can wait, or stops the next node."""
        nodes = [NodeAssessment("n1", "away", 1766223594.0, ended=True), *UP[1:]]
        text = "One more failure would stop writes: n1 is unreachable (since 09:39:54 UTC)."
        self.assertEqual(self.said(nodes, health(n1=None)), ("warn", text, "Start n1. Do not stop another node."))

    def test_a_drained_node_is_stopped(self) -> None:
        """If this failed, an operator who stops a drained node as the manual says would be advised to restart it, and
        warned that publishing is at risk."""
        controller = health(HERE._replace(name="controller", topic=None), n1=None)
        snapshot: Any = SimpleNamespace(
            state=SimpleNamespace(nodes={"n1"}, drained=set()),
            health={0: controller},
            me="n2",
            nodes={"n1": None},
            reporting=("n2", "n3", "n4"),
            reached=lambda _name: False,
            cut_from=lambda _name: None,
        )
        links: Any = SimpleNamespace(up=lambda _name: False, ended=lambda _name: True, silence=lambda _name: 1.0)
        answers = ClusterAssessment(snapshot, links, lambda _name: 1766223594.0)
        _status, text, advice = self.said([*answers.assess_nodes(), *UP[1:]], controller)
        self.assertIn("One more failure would stop the controller: n1 is unreachable", text)
        self.assertIn("Or remove n1, which has no replicas: nebula members remove n1.", str(advice))
        snapshot.reporting = ("n2", "n3")
        self.assertFalse(answers.assess_nodes()[0].empty, "nobody else can take its vote")
        snapshot.state.nodes.clear()
        self.assertEqual(answers.assess_nodes(), [], "it was removed since the latest news")

    def test_no_majority(self) -> None:
        """If this fails, a cluster that takes no records is said to work."""
        nodes = [NodeAssessment("n1", "away", ended=True), NodeAssessment("n2", "silent"), UP[2]]
        status, text, advice = self.said(nodes, health(n1=None, n2=None))
        self.assertEqual((status, advice), ("bad", "Start n1. Check the process, the disk and the network of n2."))
        self.assertEqual(
            text, "orders-3 has no leader, and cannot accept writes. n1 is unreachable, n2 is not responding."
        )

    def test_lost_disks(self) -> None:
        """If this failed, the operator would wait for an election that cannot end,
        or be told to give up a partition that can recover."""
        old, blank = replica("precandidate"), replica("follower", voters=(), end=0)
        learner, pair = replica("learner"), replica("precandidate", voters=("n1", "n2"))
        for hosts, rows, expected in (
            (("n1",), {"n1": blank}, (["n1"], True)),
            (("n1",), {}, None),
            (("n1",), {"n1": blank._replace(is_intact=False)}, None),
            (("n1", "n2"), {"n1": pair, "n2": blank}, None),
            (("n1", "n2"), {"n1": blank, "n2": blank}, (["n1", "n2"], True)),
            (NODES, {"n1": old, "n2": old, "n3": blank}, None),
            (NODES, {"n1": old, "n2": learner, "n3": blank}, (["n2", "n3"], False)),
            (NODES, {"n2": blank, "n3": blank}, (["n2", "n3"], False)),
        ):
            lost = lost_partition(HERE._replace(hosts=tuple(hosts)), rows)
            self.assertEqual(lost and (lost["new_disks"], lost["empty"]), expected, rows)

    def test_a_network_that_fails(self) -> None:
        """If this fails, a user who is woken up starts a node that runs, and does not look for the cable."""
        unsure, cut = NodeAssessment("n1", "away"), NodeAssessment("n3", "away", cut_from="n2")
        for nodes, message in (
            (
                [NodeAssessment("n4", "away", ended=True, empty=True)],
                "Start n4. Or remove n4, which has no replicas: nebula members remove n4.",
            ),
            ([unsure], "Start n1; if it is running, check its network."),
            ([unsure, NodeAssessment("n3", "away")], "Start n1 and n3; if they are running, check their network."),
            ([cut], "Repair the network between n2 and n3, which is running."),
            (
                [NodeAssessment("n1", "away", ended=True), cut],
                "Start n1. Repair the network between n2 and n3, which is running.",
            ),
        ):
            self.assertEqual(missing_nodes_advice(nodes), message)

    def test_since_when(self) -> None:
        """If this failed, a node that died a minute ago would be shown as down since the console was last opened,
        which may be days ago."""
        snapshot: Any = SimpleNamespace(
            state=SimpleNamespace(nodes={"n2"}, drained=set()),
            health={},
            me="n1",
            nodes={"n2": None},
            reporting=(),
            reached=lambda _name: False,
            cut_from=lambda _name: None,
            age=lambda _name: 9999.0,
        )
        links: Any = SimpleNamespace(up=lambda _name: False, ended=lambda _name: True, silence=lambda _name: 60.0)
        answers = ClusterAssessment(snapshot, links, lambda _name: None)
        (assessed,) = answers.assess_nodes()
        self.assertLess(abs(time.time() - 60 - cast(float, assessed.since)), 30)
        links.silence = lambda _name: float("inf")  # its process has ended, and gossip has not said so yet
        (assessed,) = answers.assess_nodes()
        self.assertEqual((assessed.since, assessed.ended), (None, True))

    def test_killed_or_cut_off(self) -> None:
        """If this failed, the network would be blamed just after a node is killed, because another node's last report
        still lists it as reachable."""
        snapshot: Any = SimpleNamespace(
            state=SimpleNamespace(nodes={"n2"}, drained=set()),
            health={},
            me="n1",
            nodes={"n2": None},
            reporting=(),
            reached=lambda _name: True,
            cut_from=lambda _name: None,
            age=lambda _name: 1.0,
        )
        for refuses, message in (
            (True, "Start n2."),
            (False, "Repair the network between n1 and n2, which is running."),
        ):
            links: Any = SimpleNamespace(
                up=lambda _name: False, ended=lambda _name, it=refuses: it, silence=lambda _name: 1.0
            )
            (assessed,) = ClusterAssessment(snapshot, links, lambda _name: 5.0).assess_nodes()
            self.assertEqual(missing_nodes_advice([assessed._replace(empty=False)]), message)

    def test_a_full_disk_while_the_store_is_down(self) -> None:
        """If this fails, the first advice is to shorten retention,
        which deletes the history in the bucket and frees no space."""
        outage = {"kind": "store", "about": "n1", "status": "warn", "text": "The store fails.", "todo": "Check it."}
        outcome = verdict([node._replace(disk_full=True) for node in UP], [], [], problems=[outage])
        self.assertRegex(outcome["todo"], "^Repair tiered storage.* deletes its history in the bucket")

    def test_disks(self) -> None:
        """If this fails, publishes are refused for want of room, and nobody is told where."""
        full = [NodeAssessment("n1", "up", None, 1.0, True), *UP[1:]]
        self.assertIn("The disk of n1 is full: other nodes have taken over", self.said(full, health())[1])
        all_full = [node._replace(disk_full=True) for node in UP]
        self.assertEqual(
            self.said(all_full, health())[1], "The disks of n1, n2 and n3 are full: producers are refused."
        )
        verdict_of = verdict(UP, [], [], [], [*disk_usage_problems("n1", 5, 100)])
        self.assertEqual((verdict_of["status"], verdict_of["text"]), ("warn", "The disk of n1 (95%) is filling up."))

    def test_a_leader_without_enough_replicas(self) -> None:
        """If this failed, a partition that refuses writes would count as working, because it still has a leader."""
        alone = health(n1=None, n3=None)
        full = [node._replace(disk_full=node.name != "n2") for node in UP]
        self.assertEqual(self.said(full, alone)[1], "The disks of n1 and n3 are full: orders-3 cannot accept writes.")
        down = [NodeAssessment("n1", "away", ended=True), UP[1], NodeAssessment("n3", "away", ended=True)]
        self.assertEqual(self.said(down, alone)[::2], ("bad", "Start n1 and n3."))
        just_elected = health(n1=None, n2=replica("leader", matches=()))
        self.assertEqual(self.said([down[0], *UP[1:]], just_elected)[0], "warn")

    def test_nodes_that_may_be_stopped(self) -> None:
        """If this fails, the console allows the stop that takes the majority."""
        self.assertTrue(may_stop(["n2"], UP, [health()])["ok"])
        self.assertIn("min.insync.replicas", may_stop(["n2"], UP, [health(HERE._replace(min_isr=3))])["first"])
        both = may_stop(["n1", "n2"], UP, [health()])
        self.assertEqual(
            (both["ok"], both["partitions"], both["first"]), (False, ["orders-3"], "Stop one node at a time.")
        )
        nodes = [NodeAssessment("n1", "away", ended=True), *UP[1:]]
        self.assertEqual(may_stop(["n2"], nodes, [health(n1=None)])["first"], "Start n1.")

    def test_a_drained_node_hides_no_other(self):
        """If this failed, a failed node would be reported as drained, with the advice to remove it."""
        retired = NodeAssessment("n4", "away", drained=True, empty=True)
        for other in (NodeAssessment("n5", "away", drained=True), NodeAssessment("n5", "away", empty=True)):
            _status, text, advice = self.said([*UP, retired, other], health())
            self.assertIn("n5 is unreachable", text)
            self.assertNotIn("Remove n5", advice)

    def test_a_minor_problem_hides_no_other(self):
        """If this failed, a cluster with a stalled group and a wrong clock would be ok."""
        problems = [health_problem(kind, "n1", "", "") for kind in ("group", "clock")]
        self.assertEqual(verdict(UP, [], [], problems=problems)["status"], "warn")
