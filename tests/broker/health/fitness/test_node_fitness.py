"""`NodeFitness` of n1 with given measurements: the checks that fail, and their consequences."""

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness import service
from nebula.broker.health.fitness.checks import Storage
from nebula.broker.network.calls import NodeStatus
from tests.broker.health.fitness.fakes import VOTERS, LedReplica, replicas_of

TIER = "quick"


class Node:
    """Plays all collaborators of `NodeFitness`. The defaults are those of a fit node."""

    me, nodes = VOTERS[0], ("n1", "n2", "n3")
    formed = caught_up = reaches_peers = True
    is_stale = is_disk_full = lacks_descriptors = lacks_inodes = is_in_memory = is_expired = False
    hung_disks = behind_cut_links = frozenset()
    free = size = applied = 100
    sync_age_s = latest_s = lasting_s = repairs = 0
    cut = unanswered = overdue = blocked = blocked_peers = down = full_peers = stalled = ()
    location = "tls.pem"

    def __init__(self):
        self.space = self.usage = self.slow_syncs = self.state = self.controller = self.presence = self.dormancy = (
            self.steady
        ) = self
        self.replica, self.clock, self.own_certificates = LedReplica(1), Clock(), [self]
        self.replicas, self.clock.wall_ms = replicas_of(self.replica), int
        self.statuses = {name: NodeStatus(name, [], 100, True, [], [], [], "", False) for name in ("n2", "n3")}
        self.refusals, self.cut_notices = [], []
        self.tick = self.stop = self.passes_small_packets = self.loses_large_packets = lambda *_arguments: False
        self.reached = lambda voter: voter.node not in self.down
        self.can_call = lambda name: name not in self.down
        self.has_expired = lambda _now_ms: self.is_expired
        self.is_stalled = lambda: self.latest_s > 0
        self.unwritable_disks = lambda: {*self.full_peers, *self.hung_disks}

    def __len__(self):
        return self.repairs

    def monitor(self, _peers, status):
        self.status = status
        return self


class FitnessCase(SynchronousTestCase):
    def start(self, n2=None, n3=None, **measured):
        """`n2` and `n3` are fields of those nodes' statuses."""
        self.node = node = Node()
        vars(node).update(measured)
        for name, fields in (("n2", n2), ("n3", n3)):
            node.statuses[name] = node.statuses[name]._replace(**fields or {})
        self.patch(service, "LinkMonitor", node.monitor)
        self.patch(service, "ClientPorts", lambda *_parts: node)
        self.fitness = service.NodeFitness(
            *[node] * 5,
            node.clock,
            listeners=node,
            refuse_clients=node.refusals.append,
            on_cut=node.cut_notices.append,
            election_timeout=1.0,
        )
        self.fitness.startService()

    def failed_after(self, seconds):
        self.node.clock.pump([1] * seconds)
        return " ".join(check.name for check in self.fitness.failed)

    def successor(self):
        return "".join(self.node.replica.transfers[:1])


SLOW = {"latest_s": 2.0, "lasting_s": 4.0}
ROWS = {
    # check: (measurements, name in the status if unfit, storage, accepts writes, kind of the health problem)
    "descriptors": ({"lacks_descriptors": True}, "disk_space", Storage.FAILED, False, "fitness"),
    "inodes": ({"lacks_inodes": True}, "slow_syncs", Storage.UNRELIABLE, True, "fitness"),
    "disk_space": ({"is_disk_full": True}, "disk_space", Storage.FAILED, False, ""),
    "free_space": ({"free": 0}, "", Storage.UNRELIABLE, True, "disk"),
    "file_system": ({"is_in_memory": True}, "", Storage.RELIABLE, True, "file_system"),
    "syncs": ({"sync_age_s": 5.1}, "syncs", Storage.FAILED, True, "fitness"),
    "slow_syncs": (SLOW, "slow_syncs", Storage.UNRELIABLE, True, "fitness"),
    "reads": ({"repairs": 3}, "reads", Storage.RELIABLE, True, "fitness"),
    "metadata": ({"applied": 99}, "metadata", Storage.RELIABLE, False, "fitness"),
    "links": ({"cut": ["n2"]}, "links", Storage.RELIABLE, True, "fitness"),
    "client_ports": ({"blocked": [7001]}, "client_ports", Storage.RELIABLE, False, "fitness"),
    "certificates": ({"is_expired": True}, "client_ports", Storage.RELIABLE, False, ""),
}


class TableTests(FitnessCase):
    def test_the_effects_of_each_row(self):
        """If this failed, a node with a fault would be ready, keep leading, or make another node look safe to stop."""
        for name, (measured, sent, storage, accepts_writes, kind) in ROWS.items():
            self.start(**measured)
            fitness, node = self.fitness, self.node
            self.assertEqual(self.failed_after(10), name)
            self.assertEqual(
                (node.status().unfit, bool(fitness.findings()), bool(self.successor())),
                (sent.split(), bool(sent), bool(sent)),
                name,
            )
            self.assertEqual(fitness.limits[:2], (storage, accepts_writes), name)
            self.assertEqual([fault[0] for fault in fitness.faults()], kind.split(), name)
            self.assertEqual([labels for _name, labels, value in fitness.samples() if value], [(name,)] * bool(sent))
            self.assertEqual(not node.hung_disks, not (sent and storage), name)
            self.assertEqual(node.is_stale, name == "metadata")

    def test_measurements_within_the_limits(self):
        """If this failed, a node that works would fail its readiness check."""
        for measured in (
            {},
            {"free": 1},
            {"free": 0, "size": 0},
            {"sync_age_s": 5.0},
            SLOW | {"lasting_s": 3.8},
            {"repairs": 2},
            {"applied": 99, "caught_up": False},
            {"n2": {"applied": 101, "has_controller": False}},
            {"unanswered": ["n2"]},
            {"n2": {"cut": ["n1", "n3"]}},
        ):
            self.start(**measured)
            self.assertEqual(
                (self.failed_after(10), self.successor(), [*self.fitness.faults()]), ("", "", []), measured
            )

    def test_faults_of_all_nodes_are_only_reported(self):
        """If this failed, a load balancer would take all nodes out of service, or `doctor` would not name the fault."""
        slow = {"was_sync_slow": True}
        for measured in (SLOW | {"n2": slow, "n3": slow}, {"blocked": [7001], "reaches_peers": False}):
            self.start(**measured)
            self.assertEqual((self.failed_after(3), len([*self.fitness.faults()])), ("", 1))
        self.start(slow, **SLOW)
        self.assertEqual(self.failed_after(1), "slow_syncs")

    def test_the_worst_row_sets_the_limits(self):
        """If this failed, a minor fault would hide that a node stores nothing."""
        self.start(lacks_inodes=True, is_disk_full=True)
        self.failed_after(1)
        self.assertEqual(self.fitness.limits[:2], (Storage.FAILED, False))
        self.assertIn("df -i", self.fitness.limits.remedy)

    def test_each_change_is_logged_once(self):
        """If this failed, the log would lack a fault or its end, or repeat it every second."""
        self.start(repairs=3, free=0, is_disk_full=True)
        with capturedLogs() as events:
            for self.node.repairs in (3, 0):
                self.failed_after(2)
        self.assertEqual([formatEvent(event)[:8] for event in events], ["NEB-1320", "The disk", "n1 passe"])

    def test_a_harmless_row_hides_no_other(self):
        """If this failed, a node with two findings would count as fit, or as storing records."""
        self.start(n3={"unfit": ["links", "syncs"]}, is_in_memory=True, is_disk_full=True)
        self.failed_after(1)
        self.assertEqual(self.node.hung_disks, {"n1", "n3"})

    def test_a_cut_peer_without_a_relay_is_unreachable(self):
        """If this failed, clients would be sent to a node that no call reaches."""
        self.start(cut=["n2", "n3"], down={"n3"})
        self.failed_after(1)
        self.assertEqual(self.node.behind_cut_links, {"n2"})


class DurationTests(FitnessCase):
    def test_a_hung_disk(self):
        """If this failed, a supervisor would restart a node too early or never, or leaderships would return too
        soon."""
        self.start(sync_age_s=1000)
        self.assertEqual((self.failed_after(60), self.fitness.is_disk_dead), ("syncs", False))
        self.assertEqual((self.failed_after(1), self.fitness.is_disk_dead), ("syncs", True))
        self.node.sync_age_s = 0
        self.assertEqual((self.failed_after(9), self.failed_after(1), self.fitness.is_disk_dead), ("syncs", "", False))

    def test_a_pause_of_the_process_is_no_fault(self):
        """If this failed, a node that was suspended would blame its disk."""
        self.start(sync_age_s=100)
        self.node.clock.advance(100)
        self.assertEqual(self.failed_after(1), "")

    def test_outdated_metadata_refuses_clients(self):
        """If this failed, a revoked ACL would stay valid on a node that misses the controller's log."""
        self.start({"applied": 200})
        self.assertEqual((self.failed_after(7), self.node.refusals), ("", []))
        self.assertEqual((self.failed_after(1), self.failed_after(1)), ("metadata", "metadata"))
        self.node.applied += 1
        self.assertEqual((self.failed_after(1), self.node.is_stale), ("", False))
        self.assertEqual([bool(refusal) for refusal in self.node.refusals], [True, False])

    def test_stalled_commits(self):
        """If this failed, a leader that commits nothing would stay, or would be blamed for its followers."""
        for measured, expected in (
            ({}, True),
            ({"down": {"n1", "n2"}}, True),
            ({"down": {"n2", "n3"}}, False),
            ({"down": {"n2"}, "full_peers": {"n3"}}, False),
            ({"down": {"n2"}, "n3": {"cut": ["n1", "n2"]}}, False),
        ):
            self.start(**measured)
            self.node.replica.end = 9
            self.assertEqual(self.failed_after(9), "")
            self.assertEqual(
                (self.failed_after(1), self.successor()), ("commits", "n3") if expected else ("", ""), measured
            )
            self.node.replica.commit += 1
            self.assertEqual(self.failed_after(1), "")

    def test_followers_and_crowded_nodes_do_not_stall(self):
        """If this failed, a start with thousands of elections would cause more of them."""
        for leads in (True, False):
            self.start()
            self.node.replica.end, self.node.replica.leads, self.node.replicas.crowded = 9, leads, leads
            self.assertEqual(self.failed_after(12), "")


class HandoverTests(FitnessCase):
    def test_the_statuses_of_peers_choose_the_successor(self):
        """If this failed, a leadership would move to a node that is unfit, or that cannot be elected."""
        slow, expired = {"was_sync_slow": True}, {"unfit": ["client_ports"]}
        for measured, expected in (
            ({}, "n3"),
            ({"caught_up": False}, ""),
            ({"n3": {"unfit": ["reads"]}}, "n2"),
            ({"n3": {"unfit": ["of a later release"]}}, "n2"),
            ({"n3": {"unfit": ["commits", "links"]}}, "n3"),
            ({"full_peers": {"n3"}}, "n2"),
            ({"n3": slow}, "n2"),
            ({"n2": slow, "n3": slow, "latest_s": 0.25}, "n3"),
            ({"n2": slow, "n3": slow, "latest_s": 0.3}, ""),
            ({"n3": expired}, "n2"),
            ({"n2": expired, "n3": expired, "is_expired": True}, "n3"),
            ({"lacks_inodes": True, "down": {"n2"}}, ""),
            ({"lacks_inodes": True, "n2": {"unanswered": ["n3"]}}, ""),
            ({"is_disk_full": True, "full_peers": {"n2"}}, ""),
            ({"is_disk_full": True, "n2": {"unfit": ["slow_syncs"]}}, "n3"),
        ):
            self.start(repairs=3, **measured)
            self.failed_after(1)
            self.assertEqual(self.successor(), "", "it waits for the next statuses")
            self.failed_after(1)
            self.assertEqual(self.successor(), expected, measured)

    def test_a_cut_link(self):
        """If this failed, a cut would not be announced or reported, or two nodes with the same cut would swap their
        leaderships."""
        self.start({"cut": ["n1"], "link_fault": "it fails"}, {"unanswered": ["n2"], "link_fault": "another link"})
        self.assertEqual((self.failed_after(2), self.successor()), ("links", ""))
        self.assertEqual((self.node.behind_cut_links, self.node.cut_notices), ({"n2"}, ["n2"]))
        self.assertEqual([fault[1] for fault in self.fitness.faults()], ["n1", "n2"])
        self.node.overdue = ["n3"]
        self.assertEqual(self.fitness.suspected_peers, ["n2", "n3"])

    def test_no_leadership_returns_to_a_blocked_peer(self):
        """If this failed, a partition would move to a node that clients cannot reach."""
        for blocked, expected in (([], False), ([7001], True)):
            self.start(blocked_peers={"n2"}, blocked=blocked, reaches_peers=False)
            self.failed_after(1)
            self.assertEqual(self.fitness.handover.may_take_over(self.node.replica, VOTERS[1]), expected)

    def test_a_stop_leaves_no_timer(self):
        """If this failed, a stopped node would keep handing over."""
        self.start(repairs=3)
        self.failed_after(2)
        self.fitness.stopping()
        self.assertEqual(self.node.clock.getDelayedCalls(), [])
