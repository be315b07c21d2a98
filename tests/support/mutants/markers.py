"""Mutants of membership changes in term markers (membership rule 4)."""

from nebula.broker.control.lone_replicas import LoneReplicas
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_state import ReplicaState
from nebula.broker.replicas.steady import SteadyGroups
from nebula.raft import RaftNode
from nebula.raft.election import LeaderElector
from nebula.raft.leader import Leader
from nebula.storage.outline import Outline
from nebula.storage.recovery import Recovery
from tests.support.mutants.catchers import Model, Seeds, Test, TimedModel
from tests.support.mutants.mutation import Mutant

RAFT = "raft.test_members_in_markers"
REPLICA = "broker.replicas.test_acknowledgement.LeaderTests"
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
           RaftNode.change, "not self.serving", "self.lead is None",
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
           LoneReplicas._continue_alone, "(lost, in_marker)", "(lost)",
           (Test(f"{MOVES}.test_one_of_two_disks_is_replaced"), TimedModel("a lost disk of two"))),
    Mutant("a leader that stands appends entries of the term that it has not won",
           RaftNode.propose, "before = self.tail.end()", "before = self.tail.end(); self.lead.term = self.term",
           (Test(f"{REPLICA}.test_requests_outlast_a_reelection"), Model("records during a re-election"))),
    Mutant("a leader that stands goes on leading beside its rival",
           RaftNode._accept_leader, "self.become_follower(self.term, sender)", "pass",
           (Test(f"{REPLICA}.test_requests_fail_with_a_lost_reelection"), Model("records during a re-election"))),
    Mutant("a leader that stands sends appends of the term that it has not won",
           Leader.send, "self.term != self.raft.ballot.term", "False",
           (Test(f"{RAFT}.ReelectionTests.test_new_records_stay_at_the_leader"),
            Model("records during a re-election"))),
    Mutant("a re-election fails the requests that wait",
           Replica._leadership, "raft.lead.first_term <= self._led_term", "term == self._led_term",
           (Test(f"{REPLICA}.test_requests_outlast_a_reelection"), TimedModel("re-elections"))),
    Mutant("an isolated leader serves reads while it stands",
           Dormancy._doubt_leaders, "replica.members.changing_in_marker", "False",
           (TimedModel("re-elections"),)),
    Mutant("a change in a marker hides the last record from lag",
           ReplicaState.records_end, " and position not in outline.terms.rows", "",
           (Test("broker.replicas.test_acknowledgement.LifeCycleTests.test_membership_changes_are_no_lag"),
            Seeds("moves during a restore", (3,)), TimedModel("moves in markers"))),
)
REELECTIONS = (
    Mutant("a second change replaces the one for which a leader stands",
           RaftNode.change, "self.changing_in_marker and not", "False and not",
           (Test(f"{RAFT}.StandingAloneTests.test_it_replaces_a_planned_change"),)),
    Mutant("a leader that stands becomes steady",
           SteadyGroups._is_in_sync, "or lead.is_standing", "",
           (Test("broker.replicas.test_steady.LeaderFaultTests.test_an_only_voter_stays_awake_while_it_stands"),)),
    Mutant("a re-election keeps the rejected appends in flight",
           Leader.reelected, "progress.probe(progress.next)", "pass",
           (Test(f"{RAFT}.ReelectionTests.test_a_full_window"),)),
    Mutant("a leader hands over while it stands",
           Leader.hand_over, " and not self.is_standing", "",
           (Test(f"{RAFT}.ReelectionTests.test_a_transfer_waits"),)),
    Mutant("a re-election ends the locks of a queue's jobs",
           ReplicaState.first_led_term, "lead.first_term", "lead.term",
           (Test(f"{REPLICA}.test_requests_outlast_a_reelection"),
            Test("broker.control.test_moves_without_offsets.MoveTests.test_workers_keep_their_jobs"))),
)
"""Mutants that cost progress and no safety, so that no model notices them."""
# fmt: on
