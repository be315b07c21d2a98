"""Readiness and liveness of a node that is unfit, rejected or isolated, or whose leaders hang."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred

from nebula.broker.control.lost_quorum import is_quorum_lost
from nebula.broker.health.monitoring.health import ISOLATED, NO_QUORUM_LEFT, Health
from nebula.model import Position, Voter
from tests.broker.health.monitoring.test_health import VOTERS, Replica, StandIn

TIER = "quick"


class ReadinessLimitTests(StandIn):
    def setUp(self):
        super().setUp()
        self.findings, self.refusals = [], []
        self.fitness = SimpleNamespace(findings=self.findings.copy, is_disk_dead=False)
        self.health = Health(
            cluster=self.cluster,
            replicas=self.held,
            links=self,
            clock=self.clock,
            awaited=str,
            refusals=self.refusals.copy,
            fitness=self.fitness,
        )

    def missing(self, pending=None):
        pending = pending or self.health.ready()
        self.clock.pump([0.5] * 8)
        return self.successResultOf(pending)

    def test_an_unfit_or_rejected_node(self):
        """If this failed, a load balancer would send clients to a node with a hung disk, or to one outside the
        cluster."""
        for reasons in (self.findings, self.refusals):
            reasons.append("a reason")
            self.assertEqual((self.missing(), self.health.alive()), (["a reason"], ""))
            reasons.clear()
        self.fitness.is_disk_dead = True
        self.assertIn("no fsync", self.health.alive())

    def test_the_metric(self):
        """If this failed, `nebula_ready` would be 1 for a node that is starting, unfit or stopping."""
        for self.cluster.caught_up, self.findings[:], expected in ((False, [], 0), (True, ["unfit"], 0), (True, [], 1)):
            self.assertEqual(next(self.health.samples()), ("nebula_ready", (), expected))
        self.health.stopping()
        self.assertEqual(next(self.health.samples())[2], 0)

    def test_a_fault_during_the_check(self):
        """If this failed, a node that becomes unfit would keep the probe waiting."""
        self.answer = lambda *_call: Deferred()
        pending = self.health.ready()
        self.findings.append("unfit")
        self.assertEqual(self.missing(pending), ["unfit"])

    def test_a_hung_leader_is_replaced(self):
        """If this failed, one hung node would make all others fail their readiness checks."""
        self.answer = lambda *_call: Deferred()
        pending = self.health.ready()
        for leader in ("n2", None, "n1"):
            self.assertNoResult(pending)
            self.leaders = {1: leader, 2: leader}
            self.clock.pump([0.5] * 3)
        self.assertEqual(self.successResultOf(pending), [])

    def test_an_isolated_node(self):
        """If this failed, a node that misses all elections would be ready."""
        self.answer, self.others, self.cluster.is_isolated = lambda *_call: Deferred(), {}, True
        self.assertIn(ISOLATED, self.missing()[0])

    def test_each_replica_counts(self):
        """If this failed, one missing record, or a missing vote for the controller, would not delay a rolling
        restart."""
        self.replicas[1].end_offset = 9
        self.replicas[0], self.leaders[0] = Replica("controller", 0, 10), "n2"
        behind = "not caught up: t-1 (1 record behind)"
        for self.replicas[0].members.voters, expected in (
            (VOTERS[1:], []),
            ((Voter("n1", "old"), VOTERS[1]), ["not a voter yet: controller"]),
        ):
            self.assertEqual(self.missing(), [behind, *expected])

    def test_the_old_disk_must_be_removed(self):
        """If this failed, replacing the next node's disk would leave two of four voters, and no quorum."""
        self.replicas[0], self.leaders[0] = Replica("controller", 0, 10), "n2"
        for node, expected in (("n1", ["the old disk is still a voter: controller, t-0"]), ("n2", [])):
            for group in (0, 1):
                self.replicas[group].members.voters = (*VOTERS, Voter(node, "old"))
            self.assertEqual(self.missing(), expected)

    def test_only_a_lost_single_replica_is_ignored(self):
        """If this failed, a node would wait indefinitely for a lost partition,
        or not wait for one that can be repaired."""
        self.replicas[1].members.voters, self.leaders[1] = (), None
        placement = SimpleNamespace()
        self.cluster.partition = lambda _group: placement
        for placement.hosts, self.replicas[1].quarantine, count in (
            (("n1",), None, 0),
            (("n1", "n2"), None, 2),
            (("n1",), Position(1, 1), 2),
        ):
            self.assertEqual(len(self.missing()), count)

    def test_why_the_controller_has_no_leader(self):
        """If this failed, an operator would wait for a quorum that is lost, or give up one that returns."""
        self.replicas[0] = controller = Replica("controller", 0, 0)
        self.leaders[0] = None
        for self.others, is_corrupt, expected in (
            ({}, False, "n2 (unreachable)"),
            ({}, True, "(NEB-1303)"),
            ({"n2": "new"}, False, NO_QUORUM_LEFT),
        ):
            controller.former_end_unknown = is_corrupt
            self.assertEqual(self.health.without_controller()[-len(expected) :], expected)
            self.assertEqual(is_quorum_lost(self.health._cluster, self.held), expected == NO_QUORUM_LEFT)
        self.leaders[0] = "n1"
        self.assertEqual(self.health.without_controller(), "")
        self.assertFalse(is_quorum_lost(self.health._cluster, self.held))

    def test_partitions_of_other_nodes_do_not_count(self):
        """If this failed, a node would be ready only if it had a replica of every partition."""
        self.cluster.topic("t").partitions.append(SimpleNamespace(group=9, replicas=("n2",)))
        self.assertEqual(self.missing(), [])

    def test_the_replica_of_an_abandoned_reassignment(self):
        """If this failed, redirecting a reassignment would keep its first target unready until the second has ended."""
        placement, replica = self.cluster.topic("t").partitions[0], self.replicas[1]
        placement.replicas, replica.end_offset = ("n2",), 9
        self.cluster.partition = lambda _group: placement
        behind = ["not caught up: t-1 (1 record behind)"]
        for placement.leaving, replica.members.voters, expected in (
            (("n1",), VOTERS[1:], []),
            (("n1",), VOTERS, behind),
            (("n3",), VOTERS[1:], behind),
        ):
            self.assertEqual(self.missing(), expected)

    def test_the_offsets_of_every_leader_count(self):
        """If this failed, a node would be ready when it has caught up with only one of its leaders."""
        self.leaders[2], self.replicas[1].end_offset = "n3", 9
        self.refusals.append("a reason")
        self.assertEqual(self.missing(), ["a reason", "not caught up: t-1 (1 record behind)"])

    def test_a_single_voter_needs_its_election(self):
        """If this failed, a node would be ready before it leads its unreplicated partitions."""
        self.replicas[1].members.voters, self.leaders[1] = VOTERS[:1], None
        self.cluster.partition = lambda _group: SimpleNamespace(hosts=("n1",))
        self.assertEqual(self.missing(), ["no leader: t-1"])

    def test_one_repair_does_not_end_the_wait(self):
        """If this failed, a node would be ready while one of two corrupt replicas is still being repaired."""
        for replica in self.replicas.values():
            replica.quarantine = Position(1, 9)
        pending = self.health.ready()
        self.replicas[2].quarantine = None
        self.assertEqual(self.missing(pending), ["corrupt, being repaired from the leader: t-0"])
