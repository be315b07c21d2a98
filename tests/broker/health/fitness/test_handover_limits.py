"""Limits on handovers: the successor must be electable, and a flapping link moves no leadership back and forth."""

from contextlib import contextmanager
from functools import partial

from nebula.broker.health.fitness.recent_cuts import HOLD_S, RecentCuts
from nebula.broker.network import link_monitor
from nebula.broker.replicas.environment import CONTROLLER
from tests.broker.health.fitness.test_fitness import RowCase, controller_of, failed
from tests.support.simulator.cluster import cluster, reactor
from tests.support.simulator.cluster.handovers import Fault, HandoverScene

TIER = "full"

N3_STOPS = Fault("stopped_node", "n3")
NODES = "n1", "n2", "n3"
LINK = frozenset(("n1", "n2"))


class HandoverCase(RowCase):
    """Three nodes, of which n1 leads the topic `t` and the controller."""

    @contextmanager
    def playing(self):
        with HandoverScene(1) as scene:
            self.scene, self.n1, self.topic = scene, scene.members["n1"], scene.create("t", on=NODES)
            scene.run_for(2.0)
            self.assertEqual((scene.leads(self.topic), controller_of(scene).name), ("n1", "n1"))
            yield scene

    def await_finding(self, name, check):
        self.scene.wait(f"{name} is unfit", lambda: check in failed(self.scene.members[name]), 20.0, every=20)

    def assert_n1_keeps_leading(self, check):
        terms = self.scene.terms()
        self.await_finding("n1", check)
        self.scene.run_for(3.0)
        self.assertEqual(self.scene.terms(), terms)
        self.assertEqual((self.scene.leads(self.topic), controller_of(self.scene).name), ("n1", "n1"))


class ElectableHeirTests(HandoverCase):
    """A working leader hands over only if its successor can be elected."""

    def test_a_slow_leader_stays_while_a_node_is_down(self) -> None:
        """If this failed, a slow disk during maintenance would end all writes."""
        with self.playing() as scene:
            scene.inject(N3_STOPS, Fault("slow_disk", "n1", seconds=1.5))
            self.assert_n1_keeps_leading("slow_syncs")
            scene.publish(self.topic)

    def test_a_slow_leader_stays_if_a_second_disk_is_about_to_be_found_slow(self) -> None:
        """If this failed, the first of two slow nodes to fail its check would count on the vote of the second."""
        with self.playing() as scene:
            scene.inject(Fault("slow_disk", "n1", seconds=2.0))
            scene.publish(self.topic)
            scene.inject(Fault("slow_disk", "n2", seconds=2.0, after_s=2.5))
            scene.publish(self.topic)
            self.assert_n1_keeps_leading("slow_syncs")

    def test_a_disk_that_has_begun_to_hang_does_not_count(self) -> None:
        """If this failed, a leader would count on a vote for the five seconds before a hung disk fails its check."""
        with self.playing() as scene:
            scene.inject(Fault("hung_disk", "n2", seconds=15.0))
            scene.publish(self.topic)
            scene.run_for(3.5)
            self.assertEqual(failed(scene.members["n2"]), [])
            self.assertIn("n2", self.n1.node.fitness.handover.fitness.failures.unreliable)

    def test_a_hung_leader_stays_while_its_followers_are_cut_from_each_other(self) -> None:
        """If this failed, the only node that reaches a majority of working disks would stop leading."""
        with self.playing() as scene:
            scene.inject(Fault("cut_link", "n2", "n3"), Fault("hung_disk", "n1", seconds=15.0))
            self.assert_n1_keeps_leading("syncs")
            scene.publish(self.topic)

    def test_a_missed_probe_between_the_followers_is_enough(self) -> None:
        """If this failed, a leader would hand over in the seconds before a cut is proven."""
        self.patch(link_monitor, "CONTROL_PROOFS", 1000)
        self.test_a_hung_leader_stays_while_its_followers_are_cut_from_each_other()

    def test_a_follower_that_is_behind_does_not_count(self) -> None:
        """If this failed, a successor would depend on a node whose replica of this partition does not work."""
        self.patch(reactor, "WITH_FAST_PATH", 0.0)
        with self.playing() as scene:
            group = scene.replica("n1", self.topic).group
            patch = self.drop_messages(scene.members["n3"], lambda _to, of, _message: of == group)
            scene.inject(Fault("slow_disk", "n1", seconds=1.5))
            scene.publish(self.topic)
            self.await_finding("n1", "slow_syncs")
            scene.run_for(3.0)
            self.assertEqual(scene.leads(self.topic), "n1")
            patch.restore()

    def test_a_preferred_leader_that_cannot_be_elected_is_not_asked(self) -> None:
        """If this failed, the return of a restarted node would end the writes that a slow leader still commits."""
        with self.playing() as scene:
            scene.inject(N3_STOPS, Fault("slow_disk", "n1", seconds=1.5))
            replica = scene.replica("n1", self.topic)
            may_return = partial(
                self.n1.node.fitness.handover.may_take_over, replica, scene.members["n2"].node.replicas.me
            )
            self.assertTrue(may_return())
            self.await_finding("n1", "slow_syncs")
            self.assertFalse(may_return())

    def test_the_controller_does_not_move_behind_a_cut_link(self) -> None:
        """If this failed, the other end of the link would miss the controller's changes,
        and refuse the clients of its partitions."""
        with self.playing() as scene:
            scene.inject(Fault("cut_link", "n2", "n3"), Fault("blocked_port", "n1", after_s=2.0))
            scene.wait("another node leads", lambda: scene.leads(self.topic) in ("n2", "n3"), 10.0, every=20)
            scene.run_for(2.0)
            self.assertEqual(controller_of(scene).name, "n1")

    def test_no_leadership_returns_to_one_of_two_blocked_nodes(self) -> None:
        """If this failed, a second blocked node would send leaderships back to the first,
        which then passes its check."""
        with self.playing() as scene:
            scene.inject(Fault("blocked_port", "n1", after_s=2.0))
            scene.wait("another node leads", lambda: scene.leads(self.topic) in ("n2", "n3"), 10.0, every=20)
            successor = scene.leads(self.topic)
            scene.inject(Fault("blocked_port", "n2" if successor == "n3" else "n3"))
            scene.wait("n1 passes its check", lambda: not failed(self.n1), 10.0, every=20)
            scene.run_for(6.0)
            self.assertEqual(scene.leads(self.topic), successor)


class HelpfulHandoverTests(HandoverCase):
    """Slow disks prevent no handover that writes depend on, or that the election timeout allows for."""

    def test_a_full_leader_hands_over_although_its_heir_needs_a_slow_disk(self) -> None:
        """If this failed, a partition would refuse writes although two of its disks store them."""
        with self.playing() as scene:
            scene.inject(Fault("slow_disk", "n3", seconds=1.0))
            self.await_finding("n3", "slow_syncs")
            scene.inject(Fault("full_disk", "n1"))
            scene.wait("n2 leads", lambda: scene.leads(self.topic) == "n2", 8.0, every=20)
            scene.publish(self.topic)
            self.assertEqual(controller_of(scene).name, "n1")

    def test_a_full_leader_stays_if_its_heir_could_not_commit(self) -> None:
        """If this failed, reads would stop too, because a new leader serves none before its first commit."""
        with self.playing() as scene:
            scene.inject(N3_STOPS, Fault("full_disk", "n1"))
            self.assert_n1_keeps_leading("disk_space")

    def test_a_longer_election_timeout_lets_slow_disks_count(self) -> None:
        """If this failed, no leadership would return to its preferred node while all disks are slow."""
        self.patch(cluster, "NodeSettings", partial(cluster.NodeSettings, election_timeout=4.0))
        with self.playing() as scene:
            scene.inject(*(Fault("slow_disk", name, seconds=0.6) for name in NODES))
            scene.publish(self.topic)
            scene.run_for(3.0)
            replica, successor = scene.replica("n1", self.topic), scene.members["n2"].node.replicas.me
            self.assertTrue(self.n1.node.data.is_stalled())
            self.assertTrue(self.n1.node.fitness.handover.may_take_over(replica, successor))


class FlappingLinkTests(HandoverCase):
    """A link that was cut has to work for a while before it counts again."""

    def test_a_flapping_link_moves_each_leadership_once(self) -> None:
        """If this failed, leaders and /readyz would follow each outage,
        and the third node would at moments be safe to stop."""
        with self.playing() as scene:
            scene.inject(Fault("flapping_link", "n1", "n2", 7.0))
            controller = scene.members["n3"].node.replicas.groups[CONTROLLER]
            scene.wait("n3 leads", lambda: scene.leads(self.topic) == "n3" and controller.leads, 8.0, every=100)
            terms = scene.terms()
            for _ in range(12):
                scene.run_for(1.0)
                self.assertEqual([failed(member) for member in scene.members.values()], [["links"], ["links"], []])
                self.assertEqual(self.n1.node.fitness.suspected_peers, ["n2"])
            self.assertEqual(scene.terms(), terms)

    def test_a_missed_probe_renews_the_hold(self) -> None:
        """If this failed, a link whose outages are only sometimes long enough for a proof would still move leaders."""
        recent = RecentCuts()
        recent.tick(0.0, (), [LINK], NODES)
        self.assertEqual(recent.links, set())
        recent.tick(1.0, [LINK], [LINK], NODES)
        recent.tick(8.0, (), [LINK], NODES)
        recent.tick(7.0 + HOLD_S, (), (), NODES)
        self.assertEqual(recent.links, {LINK})
        recent.tick(8.0 + HOLD_S, (), (), NODES)
        self.assertEqual(recent.links, set())

    def test_a_node_that_is_down_ends_the_hold(self) -> None:
        """If this failed, a node would stay unready for as long as the other end of its cut link is stopped."""
        recent = RecentCuts()
        recent.tick(0.0, [LINK], [LINK], NODES)
        recent.tick(1.0, (), [LINK], ("n1", "n3"))
        self.assertEqual(recent.links, set())
