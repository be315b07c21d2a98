"""Mutants of the checks that make late and repeated calls harmless (call rules 1 to 3)."""

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.membership import ClusterMembership
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.share_group_states import ShareGroupStates
from nebula.broker.coordinators.share_states import ShareStates, ShareStateShard
from nebula.broker.coordinators.transaction_markers import MarkerWriter
from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from nebula.broker.lifecycle.components.raft import RaftService
from nebula.broker.mirrors.group_offsets import MirroredOffsets
from nebula.broker.network.call_order import CallOrder
from nebula.broker.network.link_monitor import LinkMonitor, _Peer
from nebula.broker.network.peers import Peers
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.steady import SteadyGroups
from nebula.broker.security.cluster_secret.rotation import Rotation
from nebula.broker.tiers.service import Tiers
from nebula.cluster.transactions import transitions
from tests.support.mutants.catchers import Seeds, Test
from tests.support.mutants.mutation import Mutant

ORDER = Test("broker.network.test_call_order.CallOrderTests.test_only_late_and_repeated_calls_are_refused")


def _scene(name: str) -> Test:
    return Test(f"broker.calls.test_late_call_scenes.{name}")


def _long_scene(name: str) -> Test:
    return Test(f"broker.calls.test_late_calls.{name}")


SHARE_WRITES = Test("broker.queues.test_late_share_writes")
EVERY_FIELD = (_scene("HelloTests.test_every_field_reaches_a_peer_that_the_node_cannot_dial"),)

# fmt: off
LATE_CALLS = (
    Mutant("a call is executed after a later one",
           CallOrder.unwrap, "number <= self._executed.get(caller, ())", "False",
           (_scene("MarkerTests.test_a_marker_from_the_buffer_of_a_cut_link_is_refused"), Seeds("late calls", (1,)))),
    Mutant("a call is executed twice",
           CallOrder.unwrap, "number <= self._executed", "number < self._executed", (ORDER,)),
    Mutant("a call is executed by the receiver's next process",
           CallOrder.unwrap, "run != own_run", "False", (ORDER,)),
    Mutant("the numbers of calls fall when their path changes",
           CallOrder.wrap, "max(receiver.number, self._stamps.get(receiver.run, 0))", "receiver.number",
           (Test("broker.network.test_call_order.CallOrderTests.test_a_path_with_an_older_stamp_continues_the_numbers"),
            )),
    Mutant("a call in a paused relay stays valid",
           LinkMonitor._follow_path, 'self._calls.ask(name, get_applied_offset).addErrback(_ignore)', "pass",
           (_scene("RelayTests.test_a_call_in_a_paused_relay_is_refused_once_the_path_has_changed"),)),
    Mutant("a call without a number is relayed",
           LinkMonitor._forward, "if method not in", "if False and method not in",
           (_scene("RelayTests.test_a_call_without_a_number"),)),
    Mutant("a leader executes a call that names another term",
           ClusterMembership._call_in_term, " or replica.term != term", "",
           (_long_scene("LeaderTermTests"), Seeds("late writes of nodes", (4,)))),
    Mutant("a call to a leader names no term",
           PeerCalls.ask_in_term, "call.checks is LEADER_TERM", "False", (_long_scene("LeaderTermTests"),)),
    Mutant("a mirror applies the offsets of an earlier controller",
           MirroredOffsets.check_term, "term < max(", "False and term < max(",
           (_long_scene("MirroredOffsetTests"),)),
    Mutant("a late status replaces a later one",
           _Peer.take, "stamp.number > known.number", "True", (_scene("StatusTests"),)),
    Mutant("a late announcement replaces a later leader",
           ClusterView.hinted, "term >= known[0] and ", "", (Test("broker.control.test_view"),)),
    Mutant("a follower becomes dormant in another term than its leader's",
           Dormancy._agrees, "and raft.term == term", "",
           (Test("broker.replicas.test_dormancy.DormancyTests.test_who_sees_it_otherwise_stays_awake"),)),
    Mutant("a node confirms the leadership of an earlier term",
           SteadyGroups._leads_in, "replica.term == term and ", "",
           (Test("broker.replicas.test_steady.LeaderFaultTests.test_a_question_about_an_earlier_term"),)),
    Mutant("a late call lowers a follower's local goal",
           Tiers._on_local_goals, "max(replica.local_goal, ", "max(0, ", (_scene("LocalGoalTests"),)),
    Mutant("a late call adds partitions for an earlier epoch of the producer",
           transitions._check, "row.epoch != producer.epoch or ", "",
           (Test("broker.coordinators.test_transaction_costs.VerificationTests.test_another_epoch"),)),
    Mutant("a late recall drops the permit of a later epoch",
           VerifiedPartitions.recall, "ProducerEpoch(producer_id, epoch)",
           "ProducerEpoch(producer_id, self.permits[producer_id].epoch if producer_id in self.permits else 0)",
           (Test("broker.coordinators.test_transaction_costs"),)),
    Mutant("a share state is written for an earlier state epoch",
           ShareStateShard.replace, "state.state_epoch != current.state_epoch", "False", (SHARE_WRITES,)),
    Mutant("a share state is written for an earlier leader",
           ShareStateShard.replace, "state.leader_epoch < current.leader_epoch", "False", (SHARE_WRITES,)),
    Mutant("a share state is replaced by an earlier one of its leader",
           ShareStateShard.replace, "not is_later(state.serial, current.serial)", "False", (SHARE_WRITES,)),
    Mutant("a late call begins the rotation to an earlier secret",
           Rotation.begin, " or new.rank < max(each.rank for each in own_secrets)", "",
           (Test("broker.security.cluster_secret.test_secret_rotation.RotationTests.test_old_news"),)),
    Mutant("a marker is written in any term",
           MarkerWriter.write_in_term, "replica is None or replica.term == row[-1]", "True",
           (_scene("MarkerTests.test_a_marker_for_an_earlier_term_is_refused"),)),
    Mutant("a share state is reset in any term",
           ShareStateShard.admit_reset, "term != self.term", "False",
           (_scene("ShareStateTests.test_a_reset_for_an_earlier_term_is_refused"),)),
    Mutant("a share state is reset for an earlier coordinator",
           ShareStateShard.admit_reset, "coordinator_term < self._coordinator_terms.get(coordinator, 0)", "False",
           (_scene("ShareStateTests.test_a_reset_of_an_earlier_coordinator_is_refused"),)),
    Mutant("a deposed coordinator repeats the reset of a share state",
           ShareStates._reset_at, "not await coordinator.still_leads()", "False",
           (_scene("ShareStateTests.test_an_earlier_coordinator_stops_repeating_its_reset"),)),
    Mutant("the resets of a share group overtake each other",
           ShareGroupStates._reset, "is_idle = name not in self._queues",
           "name, is_idle = operation, operation not in self._queues",
           (_scene("ShareStateTests.test_the_deletion_of_a_state_precedes_the_next_group_of_that_name"),)),
    Mutant("a changed hello is sent only when the change is announced",
           RaftService.tick, "self._peers.greet_again()", "pass", EVERY_FIELD),
    Mutant("a changed hello is sent only on the node's own connections",
           Peers.greet_again, ' or not self.up(protocol.remote["node"])', "", EVERY_FIELD),
)
# fmt: on
