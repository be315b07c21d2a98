"""Mutants of the fitness table: one for each row, and for each rule of the handover and of the link monitor."""

from nebula.broker.control.view import ClusterView, UnreachableNodes
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.disk.probe import DiskProbe
from nebula.broker.health.fitness import checks
from nebula.broker.health.fitness.handover import Handover
from nebula.broker.health.fitness.quorum import PartialFailures
from nebula.broker.health.fitness.recent_cuts import RecentCuts
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.partition_health import PartitionHealth
from nebula.broker.kafka.api_table import Calls
from nebula.broker.network.link_monitor import LinkMonitor
from nebula.broker.network.peers import Peers
from tests.support.mutants.catchers import Seeds, Test
from tests.support.mutants.mutation import Mutant


def _by(name: str) -> tuple[Test]:
    return (Test(f"broker.health.fitness.test_fitness.{name}"),)


def _by_handover(name: str) -> tuple[Test]:
    return (Test(f"broker.health.fitness.test_handover_limits.{name}"),)


UNFIT = "broker.health.fitness.test_unfit_nodes"
HUNG = (Test(f"{UNFIT}.RowTests.test_an_idle_node_with_a_hung_disk_hands_over_and_is_not_live"),)
VANISH = _by("RowTests.test_a_leader_whose_appends_vanish_steps_down")
CUT = _by("RowTests.test_the_third_node_leads_while_a_link_is_cut")
FULL = _by_handover("HelpfulHandoverTests.test_a_full_leader_hands_over_although_its_heir_needs_a_slow_disk")
FLAPPING = _by_handover("FlappingLinkTests.test_a_flapping_link_moves_each_leadership_once")
PORTS = "broker.health.fitness.test_client_ports.ClientPortTests"

# fmt: off
FITNESS = (
    Mutant("a node with a full disk is fit",
           checks._disk_space, "if observed.is_disk_full", "if False",
           _by("RowTests.test_a_node_with_a_full_disk_hands_over_to_one_with_space")),
    Mutant("a node whose syncs hang is fit",
           checks._syncs, "observed.sync_age_s <= MAX_SYNC_AGE_S", "True", HUNG),
    Mutant("a node whose syncs are all slow is fit",
           checks._slow_syncs, "observed.slow_sync_s and", "False and",
           (Test(f"{UNFIT}.RowTests.test_a_node_with_a_slow_disk_hands_over_and_does_not_count"),)),
    Mutant("slow disks on all nodes make all nodes unfit",
           checks._slow_syncs, "observed.has_faster_peer", "True",
           (Test(f"{UNFIT}.RowTests.test_nodes_whose_disks_are_all_slow_stay_fit"),)),
    Mutant("a node whose client port is blocked is fit",
           checks._client_ports, "if observed.blocked_ports", "if False",
           (Test(f"{PORTS}.test_a_blocked_node_is_named_and_hands_over"),)),
    Mutant("a rule on every client port makes all nodes unfit",
           checks._client_ports, "observed.reaches_client_ports", "True",
           (Test(f"{PORTS}.test_a_rule_on_all_nodes_leaves_them_ready"),)),
    Mutant("a node with many unreadable replicas is fit",
           checks._reads, "observed.repairs <= MAX_REPAIRS", "True",
           _by("RowTests.test_a_node_with_several_unreadable_replicas_hands_over_the_others")),
    Mutant("a node with outdated metadata is fit",
           checks._metadata, "observed.metadata_lag_s <= MAX_METADATA_LAG_S", "True",
           _by("RowTests.test_a_node_that_misses_the_controllers_log_hands_over_and_refuses_clients")),
    Mutant("a leader that commits nothing is fit",
           checks._commits, "not observed.stalled", "True", VANISH),
    Mutant("a node with a cut link is fit",
           checks._links, "not observed.cut_from", "True", CUT),
    Mutant("an idle disk is never probed",
           DiskProbe.tick, "now >= self._next or", "False or", HUNG),
    Mutant("an unfit node hands over to another unfit one",
           Handover._choose_successor, "and voter.node not in fitness.unfit", "",
           _by("LimitTests.test_no_handover_to_an_unfit_node_that_could_be_elected")),
    Mutant("a leader waits for ever for a transfer that cannot finish",
           Handover.tick, "self._step_down(replica)", "pass", VANISH),
    Mutant("a preferred leader with a cut link gets its leadership back",
           Handover.may_take_over, "fitness.count_cuts(voter.node, replica) <= fitness.count_cuts(self._me, replica)",
           "True", CUT),
    Mutant("a leader hands over to a node that cannot be elected",
           Handover._choose_successor, "and self._is_electable(replica, voter)", "",
           (*_by_handover("ElectableHeirTests.test_a_slow_leader_stays_while_a_node_is_down"),
            Seeds("handovers", (10, 18)))),
    Mutant("a preferred leader that cannot be elected gets its leadership back",
           Handover.may_take_over, " or not self._is_electable(replica, voter)", "",
           _by_handover("ElectableHeirTests.test_a_preferred_leader_that_cannot_be_elected_is_not_asked")),
    Mutant("a slow disk counts towards an election until it fails its check",
           NodeFitness._failures, "if each.was_sync_slow", "if False",
           _by_handover("ElectableHeirTests.test_a_slow_leader_stays_if_a_second_disk_is_about_to_be_found_slow")),
    Mutant("a hung disk counts towards an election until it fails its check",
           DataDirectory.is_stalled, "self.sync_age_s >= STALLED_S or ", "",
           _by_handover("ElectableHeirTests.test_a_disk_that_has_begun_to_hang_does_not_count")),
    Mutant("a link counts towards an election until its cut is proven",
           PartialFailures.at_worst, " | self.suspected_cuts", "",
           _by_handover("ElectableHeirTests.test_a_missed_probe_between_the_followers_is_enough")),
    Mutant("a follower that is behind counts towards an election",
           Handover._is_electable, "may_be_behind or members.has_caught_up(voter)", "True",
           _by_handover("ElectableHeirTests.test_a_follower_that_is_behind_does_not_count")),
    Mutant("the controller moves behind a cut link",
           Handover._choose_successor, "may_add_cuts or fitness", "True or fitness",
           _by_handover("ElectableHeirTests.test_the_controller_does_not_move_behind_a_cut_link")),
    Mutant("a leadership returns to one of two blocked nodes",
           Handover.may_take_over, " or voter.node in fitness.blocked", "",
           _by_handover("ElectableHeirTests.test_no_leadership_returns_to_one_of_two_blocked_nodes")),
    Mutant("a full disk counts towards an heir's majority",
           NodeFitness._failures, "frozenset(unwritable)", "frozenset()",
           _by_handover("HelpfulHandoverTests.test_a_full_leader_stays_if_its_heir_could_not_commit")),
    Mutant("a slow disk keeps a full leader from handing over",
           Handover._is_electable, "fitness.accepts_writes or", "True or", FULL),
    Mutant("the controller's leader risks an election because its disk is full",
           Handover._is_electable, " or replica.group == CONTROLLER", "", FULL),
    Mutant("slow disks never count, whatever the election timeout",
           NodeFitness._failures, "self._election_timeout / SYNCS_PER_ELECTION", "0",
           _by_handover("HelpfulHandoverTests.test_a_longer_election_timeout_lets_slow_disks_count")),
    Mutant("a cut link is trusted as soon as it works",
           RecentCuts.tick, "now < failed_at + HOLD_S", "False", (*FLAPPING, Seeds("handovers", (5,)))),
    Mutant("only a proven cut renews the hold of a link",
           RecentCuts.tick, "if link in unanswered", "if False",
           _by_handover("FlappingLinkTests.test_a_missed_probe_renews_the_hold")),
    Mutant("a link is held while one of its nodes is down",
           RecentCuts.tick, " and link.issubset(running)", "",
           _by_handover("FlappingLinkTests.test_a_node_that_is_down_ends_the_hold")),
    Mutant("a link is cut without proof that the peer runs",
           LinkMonitor._judge, "peer.responded and missed > 1", "missed",
           _by("LimitTests.test_a_paused_peer_cuts_no_link")),
    Mutant("the packet size is blamed as soon as a cut link begins to heal",
           LinkMonitor.passes_small_packets, ">= SMALL_PACKET_PROOFS", "> 0",
           _by("CutLinkTests.test_a_link_that_heals_is_not_blamed_for_its_packet_size")),
    Mutant("the packet size is never blamed while the control connection is blocked",
           LinkMonitor.passes_small_packets, " or (peer.lost_large or 0) >= LOST_LARGE_PROBES", "",
           _by("CutLinkTests.test_the_packet_size_is_blamed_while_large_calls_block_the_control_connection")),
    Mutant("a node executes an abandoned change after a pause",
           Calls._change_unless_abandoned, "if not caller.connection.open", "if False",
           (Test("system.simulation.test_late_requests.AbandonedChangeTests.test_an_abandoned_change_of_a_config_leaves_the_later_value"),)),
    Mutant("calls are not relayed around a cut link",
           Peers.call, "name in self.relays", "False",
           _by("CutLinkTests.test_calls_and_metadata_pass_through_a_third_node")),
    Mutant("an isolated node presents itself as the whole cluster",
           UnreachableNodes.__contains__, " or not self._has_majority", "",
           _by("CutLinkTests.test_an_isolated_node_lists_all_brokers")),
    Mutant("a node behind cut links keeps its clients",
           ClusterView.is_isolated, "name in self.behind_cut_links or ", "",
           _by("CutLinkTests.test_clients_leave_an_isolated_node")),
    Mutant("a peer is fitter until it has reported the same cut",
           NodeFitness._with_suspected, " | own.intersection(status.unanswered)", "",
           _by("CutLinkTests.test_nodes_with_the_same_cut_exchange_no_leaderships")),
    Mutant("the only node that reaches both ends of a cut link is safe to stop",
           PartitionHealth.has_quorum_without, "if self.failures.cuts", "if False",
           _by("DiagnosisTests.test_a_cut_link_is_named")),
    Mutant("a node is safe to stop until a cut is proven",
           PartitionHealth.is_safe_without, "not self.failures.suspected_cuts", "True",
           _by("CutLinkTests.test_a_suspected_cut_makes_the_third_node_unsafe_to_stop")),
)
# fmt: on
