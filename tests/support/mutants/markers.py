"""Mutants of membership changes in term markers (membership rule 4)."""

from __future__ import annotations

from nebula.broker.control.lone_replicas import LoneReplicas
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.replicas.replica_state import ReplicaState
from nebula.broker.replicas.steady import SteadyGroups
from nebula.raft import RaftNode
from nebula.raft.election import LeaderElector
from nebula.storage.outline import Outline
from nebula.storage.recovery import Recovery
from tests.support.mutants.catchers import Model, Seeds, Test, TimedModel
from tests.support.mutants.mutation import Mutant

RAFT = "raft.test_members_in_markers"
MOVES = "broker.control.test_moves_during_restore.MoveTests"

# fmt: off
MEMBERS_IN_MARKERS = (
    Mutant("a planned change holds for any later term",
           LeaderElector.planned_change, "planned.term == self._raft.term", "True",
           (Test(f"{RAFT}.NextTermTests.test_a_later_term_drops_the_change"),
            Test(f"{RAFT}.NextTermTests.test_a_repeated_election_drops_the_change"), Model("markers of two voters"))),
    Mutant("a leader that stood alone stays alone after it has followed another",
           LeaderElector.stand_to_change, "self.stand()",
           "voters == (raft.me,) and raft.members.continue_alone(raft.me); self.stand()",
           (Test(f"{RAFT}.StandingAloneTests.test_it_ends_with_the_election"), Model("markers of two voters"))),
    Mutant("a leader needs the vote of the silent voter that it takes back",
           LeaderElector._won, "voters = change.voters", "pass",
           (Test(f"{RAFT}.StandingAloneTests.test_a_silent_second_voter_is_taken_back"),
            Model("markers of two voters"))),
    Mutant("a new leader takes back a change that it has inherited",
           RaftNode.change, " and self.changing_in_marker", "",
           (Test(f"{RAFT}.StandingAloneTests.test_an_inherited_change_is_not_taken_back"), Model("a lost marker"))),
    Mutant("a start overlooks the members in a marker",
           Recovery._control, "not batch.header.count", "batch.header.is_term_marker",
           (Test(f"{RAFT}.StandingAloneTests.test_a_lost_disk"), TimedModel("moves in markers"))),
    Mutant("a start record overlooks the members in a marker",
           Outline.note, "entry.changes_members", "entry.kind != TERM_MARKER and entry.changes_members",
           (Test(f"{RAFT}.LogTests.test_start_record"), Model("markers of two voters"))),
    Mutant("a move takes offsets of a topic that is being restored",
           ReplicaMover._change, "self._in_marker(replica.group)", "False",
           (Test("broker.control.test_move_steps.MoveStepTests.test_the_next_step"),
            Seeds("moves during a restore", (3,)), TimedModel("moves in markers"))),
    Mutant("the survivor of two replicas takes an offset of a topic that is being restored",
           LoneReplicas._go_on, "(lost, in_marker)", "(lost)",
           (Test(f"{MOVES}.test_one_of_two_disks_is_replaced"), TimedModel("a lost disk of two"))),
    Mutant("a leader whose marker names a dead voter is left alone",
           ReplicaMover._due, " or replica.members.changing_in_marker", "",
           (Test(f"{MOVES}.test_the_new_replica_dies_as_it_is_promoted"),
            TimedModel("moves in markers"))),
    Mutant("a steady leader resigns while it stands to change the members",
           SteadyGroups._send_resignations, "replica.members.changing_in_marker", "False",
           (Test("broker.replicas.test_steady.LeaderFaultTests.test_standing_to_change_members"),
            TimedModel("healthy steady groups"))),
    Mutant("a change in a marker hides the last record from lag",
           ReplicaState.records_end, " and position not in outline.terms.rows", "",
           (Test("broker.replicas.test_acknowledgement.LifeCycleTests.test_membership_changes_are_no_lag"),
            Seeds("moves during a restore", (3,)), TimedModel("moves in markers"))),
)
# fmt: on
