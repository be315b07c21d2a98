"""Mutants of steady groups: at least one for each rule of `broker/replicas/steady.py`."""

from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.election_queue import ElectionQueue
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.steady import SteadyGroups
from nebula.raft.election import LeaderElector
from nebula.raft.follower import Follower
from tests.support.mutants.catchers import Catcher, Model, Test, TimedModel
from tests.support.mutants.mutation import Mutant


def _by(test: str, *timed_scenarios: str) -> tuple[Catcher, ...]:
    return Test(f"broker.replicas.test_steady.{test}"), *map(TimedModel, timed_scenarios)


# fmt: off
STEADY = (
    Mutant("a leader becomes steady while it probes a follower",
           SteadyGroups._is_in_sync, " and all(map(lead.streams_to, others))", "",
           _by("FollowerFaultTests.test_a_lost_probe", "lost appends")),
    Mutant("a leader stays steady though a follower refuses",
           SteadyGroups._announce, "self._replicas.wake(refused)", "pass",
           _by("FollowerFaultTests.test_a_refusal", "a follower in a later term")),
    Mutant("a rejection or a vote leaves a steady replica dormant",
           Replica.step, " and type(message) in REPLICATION", "",
           _by("FollowerFaultTests.test_a_rejection", "lost appends")),
    Mutant("a steady leader never repeats a lost append",
           SteadyGroups._chase, "raft.probe(voter)", "pass",
           _by("FollowerFaultTests.test_a_dead_follower", "failing followers")),
    Mutant("a steady leader probes without timers",
           SteadyGroups._chase, "if expected:", "if False:",
           _by("FollowerFaultTests.test_a_lost_probe", "lost appends")),
    Mutant("a steady leader checks its followers only once",
           SteadyGroups._check_followers, "if not idle:", "if False:",
           _by("FollowerFaultTests.test_a_lost_last_append", "lost appends")),
    Mutant("a steady leader without a majority keeps its producers waiting",
           SteadyGroups._chase, "raft.commit < raft.end() and", "False and",
           _by("LeaderFaultTests.test_cut_off", "unreachable leaders")),
    Mutant("followers of a steady leader never learn the last commit",
           SteadyGroups._check_followers, "idle or replica.log.compacted", "replica.log.compacted",
           _by("TrafficTests.test_records_wake_nobody", "healthy steady groups")),
    Mutant("steady groups with traffic do not exchange their compaction progress",
           SteadyGroups._check_followers, "idle or replica.log.compacted", "idle",
           _by("TrafficTests.test_compaction_progress", "healthy steady groups")),
    Mutant("a follower becomes steady without records that it has acknowledged",
           SteadyGroups._accept, "raft.commit < commit or ", "",
           (*_by("FollowerFaultTests.test_a_follower_that_has_lost_records"), Model("steady groups with faults"))),
    Mutant("a follower confirms the reads of an earlier term",
           SteadyGroups._accept, " or not raft.is_settled(term)", "",
           (*_by("LeaderFaultTests.test_a_read_of_a_deposed_leader"), Model("steady groups with faults"))),
    Mutant("a steady follower takes a commit that is not in its log",
           Follower.learn, "self._raft.tail.contains(commit)", "True",
           (Test("raft.test_single_rules.FollowerTests.test_only_verified_entries_count"),
            Model("steady groups with faults"))),
    Mutant("a greeting declares the end of a steady log committed",
           Dormancy._greet_some, " and replica.commit == replica.end", "",
           _by("FollowerFaultTests.test_a_greeting_commits_nothing", "lost replies")),
    Mutant("a leader steps down without telling its steady followers",
           SteadyGroups.tick, "self._send_resignations()", "pass",
           _by("LeaderFaultTests.test_deaf", "unreachable leaders")),
    Mutant("a resignation of an earlier term counts",
           SteadyGroups._on_resigned, "(replica.term, replica.leader) != (term, leader)", "replica.leader != leader",
           _by("LeaderFaultTests.test_a_late_resignation", "healthy steady groups")),
    Mutant("a follower that wakes alone does not ask its steady leader",
           SteadyGroups._is_leader_silent, "replica.group != CONTROLLER", "False",
           _by("FollowerFaultTests.test_followers_that_wake_alone", "healthy steady groups")),
    Mutant("steady followers do not ask a leader that is back",
           Dormancy._greet_some, "self.steady.ask_leaders(followers)", "pass",
           _by("LeaderFaultTests.test_restarted_and_unable_to_stand", "unreachable leaders")),
    Mutant("steady followers are not audited",
           SteadyGroups._audit, "followers.append(replica)", "pass",
           _by("AuditTests.test_a_leader_that_is_gone_unnoticed", "unnoticed faults")),
    Mutant("steady leaders are not audited",
           SteadyGroups._audit, "self._audit_leader(replica)", "pass",
           _by("AuditTests.test_a_follower_that_has_moved_on", "unnoticed faults")),
    Mutant("a steady leader with traffic serves reads after a pause",
           Replicas.step_down_after_pause, "self.activity.steady_with_traffic(pause)", "()",
           _by("LeaderFaultTests.test_paused", "hung leaders")),
    Mutant("steady groups with traffic wait for a hung leader as long as idle ones",
           ElectionQueue.lost, "WITH_TRAFFIC * timeout", "SILENT * timeout",
           _by("LeaderFaultTests.test_hung", "hung leaders")),
    Mutant("groups elect leaders in the order of their numbers",
           ElectionQueue._enter, "-replica.appended_at", "0.0",
           _by("ManyGroupsTests.test_elections_in_the_order_of_the_latest_append", "competing elections")),
    Mutant("a voter that refuses a shorter log waits for its timer",
           LeaderElector.pre_vote, "self._suspects_leader and self.campaign is None", "False",
           _by("LeaderFaultTests.test_killed_and_the_first_candidate_is_behind", "killed leaders")),
    Mutant("a leader that needs all replicas becomes steady under traffic",
           Dormancy.propose_sleep, "idle or not replica.is_strict", "True",
           _by("FollowerFaultTests.test_a_strict_topic", "strict topics")),
    Mutant("a leader in doubt does not take back a silent second voter",
           ReplicaMover._due, "replica.elected", "replica.serving",
           _by("FollowerFaultTests.test_a_move_whose_second_voter_hangs", "moves")),
    Mutant("an idle steady leader does not take back a silent second voter",
           ReplicaMover._take_back, "if replica.doubted:", "if False:",
           (Test("broker.control.test_move_steps.MoveStepTests.test_a_doubted_leader_of_two_wakes"),
            TimedModel("moves"))),
    Mutant("a changed config wakes a steady group",
           Drain.mark, " and not replica.steady", "",
           _by("TrafficTests.test_rolls_and_configs_wake_nobody", "healthy steady groups")),
)
# fmt: on
