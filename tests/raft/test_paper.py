"""Paper tests: each quotes the sentence it checks."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvariantBroken, NotLeading, Position, Voter
from nebula.raft import Ballot, RaftNode, RaftSettings
from nebula.raft import leader as raft_leader
from nebula.raft import messages as m
from nebula.raft import node as raft_node
from nebula.records import control
from nebula.records.batch import stamp
from nebula.records.entries import Run, StartRecord
from nebula.records.record import build_batch
from nebula.storage import NebulaLog
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"

N1, N2, N3 = (Voter(name, name) for name in ("n1", "n2", "n3"))


def node(me: Voter = N1, voters: tuple[Voter, ...] = (N1, N2, N3), term: int = 0) -> RaftNode:
    """A fresh member over a fresh log."""
    disk = SimulatedDisk()
    NebulaLog.create(disk, "/d/p", StartRecord(START, (), voters, (), b"", b""))
    log = NebulaLog.open(disk, "/d/p")
    return RaftNode(me, 1, log, Ballot(term, None), random.Random(1), 0.0, RaftSettings())


def drain(raft: RaftNode, persist: bool = True) -> list[tuple[Voter, m.RaftMessage]]:
    """Carry out what the node asks for, and return its messages."""
    messages: list[tuple[Voter, m.RaftMessage]] = []
    for _ in range(4):
        ready = raft.ready()
        messages += ready.messages
        if ready.truncate is not None:
            raft.tail.log.truncate(ready.truncate)  # type: ignore[attr-defined]
        if ready.entries:
            raft.tail.log.append(ready.entries)  # type: ignore[attr-defined]
        if persist and ready.ballot is not None:
            raft.ballot_persisted(ready.ballot)
        if persist and ready.entries:
            raft.persisted(ready.entries[-1].end)
        raft.applied(ready.commit)
    return messages


def a_leader() -> RaftNode:
    """A node n1 that leads term 1. Only its own disk has its marker yet."""
    raft = node()
    raft.tick(0.1)
    raft.campaign()
    raft.tick(0.2)
    drain(raft)
    raft.step(N2, m.PreVoteReply(1, True))
    drain(raft)
    raft.step(N2, m.VoteReply(1, True))
    drain(raft)
    assert raft.role == "leader"
    return raft


def propose(raft: RaftNode) -> Position:
    return raft.propose(build_batch([(None, b"v", (), 0)]), 1)


class ElectionTests(SynchronousTestCase):
    """§5.2, §5.4.1 and the dissertation's chapter 9."""

    def test_one_vote_per_term(self) -> None:
        """
        "Each server will vote for at most one candidate in a given term, on a first-come-first-served basis." (§5.2)

        If this failed, two leaders could be elected in one term.
        """
        raft = node()
        raft.step(N2, m.Vote(1, START))
        raft.step(N3, m.Vote(1, START))
        replies = {to: message.granted for to, message in drain(raft) if isinstance(message, m.VoteReply)}
        self.assertEqual(replies, {N2: True, N3: False})

    def test_a_vote_leaves_only_after_the_ballot_is_on_disk(self) -> None:
        """
        "Updated on stable storage before responding to RPCs." (figure 2)

        If this failed, a voter that crashes could vote twice in one term.
        """
        raft = node()
        raft.step(N2, m.Vote(1, START))
        ready = raft.ready()
        self.assertEqual(ready.messages, [])
        assert ready.ballot is not None
        raft.ballot_persisted(ready.ballot)
        self.assertEqual(raft.ready().messages, [(N2, m.VoteReply(1, True))])

    def test_a_stale_log_gets_no_pre_vote(self) -> None:
        """
        "Would be willing to grant the candidate their votes … if the candidate's log is sufficiently up-to-date."
        (dissertation §9.6)

        If this failed, a node that cannot win would raise the term again and again, and depose healthy leaders.
        """
        follower = node()
        marker = bytes(control.term_marker(1, 0, 0))
        follower.step(N2, m.Append(1, START, Run((marker,), Position(1, 0), len(marker)), START, 0))
        drain(follower)
        follower.tick(1.0)
        follower.step(N3, m.PreVote(2, START))
        self.assertIn((N3, m.PreVoteReply(1, False)), drain(follower))
        follower.step(N3, m.PreVote(2, Position(1, 0)))
        self.assertIn((N3, m.PreVoteReply(2, True)), drain(follower))

    def test_an_older_ballot_on_disk_releases_nothing(self) -> None:
        """
        "Updated on stable storage before responding to RPCs." (figure 2)

        If this failed, a vote would leave when the disk has written the ballot before it,
        and could be given again after a crash.
        """
        raft = node()
        raft.step(N2, m.Heartbeat(1, START, 0))
        older = raft.ready().ballot
        assert older is not None
        raft.step(N3, m.Vote(2, START))
        raft.ballot_persisted(older)
        ready = raft.ready()
        self.assertEqual(ready.messages, [])
        assert ready.ballot is not None
        raft.ballot_persisted(ready.ballot)
        self.assertEqual(raft.ready().messages, [(N3, m.VoteReply(2, True))])

    def test_a_stale_log_gets_no_vote(self) -> None:
        """
        "The voter denies its vote if its own log is more up-to-date than that of the candidate." (§5.4.1)

        If this failed, a leader without acknowledged records could be elected.
        """
        leader = a_leader()
        propose(leader)
        drain(leader)
        leader.step(N3, m.Vote(5, START))
        self.assertIn((N3, m.VoteReply(5, False)), drain(leader))

    def test_pre_vote_is_refused_while_the_leader_is_heard(self) -> None:
        """
        If this failed, a node that comes back from a partition would depose a healthy leader (dissertation §9.6).
        """
        raft = node()
        raft.tick(5.0)
        raft.step(N2, m.Heartbeat(1, START, 0))
        drain(raft)
        raft.step(N3, m.PreVote(2, START))
        self.assertIn((N3, m.PreVoteReply(1, False)), drain(raft))
        raft.suspect_leader()
        raft.step(N3, m.PreVote(2, START))
        self.assertIn((N3, m.PreVoteReply(2, True)), drain(raft))

    def test_a_leader_that_hears_nobody_steps_down(self) -> None:
        """If this failed, an isolated leader would keep its clients waiting indefinitely (dissertation §6.2)."""
        leader = a_leader()
        for step in range(30):
            leader.tick(0.2 + step / 10)
        self.assertEqual(leader.role, "follower")
        self.assertRaises(NotLeading, propose, leader)


class CommitTests(SynchronousTestCase):
    """§5.3, §5.4.2 and durability."""

    def test_each_question_has_a_round_of_its_own(self) -> None:
        """
        "Exchange heartbeat messages with a majority of the cluster before responding to read-only requests." (§8)

        If this failed, a deposed leader would answer with old offsets,
        because a majority had confirmed it before the question.
        """
        leader = a_leader()
        for _ in range(2):
            round_number = leader.confirm()
            self.assertLess(leader.confirmed_round, round_number)
            leader.step(N2, m.HeartbeatReply(1, START, round_number - 1))
            self.assertLess(leader.confirmed_round, round_number)
            leader.step(N2, m.HeartbeatReply(1, START, round_number))
            self.assertEqual(leader.confirmed_round, round_number)

    def test_an_earlier_term_confirms_nothing(self) -> None:
        """
        If this failed, a leader that was elected twice, and does not know that it is deposed, would answer with old
        offsets: it took the rounds of its earlier term, in a late rejection, for those of this one.
        """
        leader = a_leader()
        round_number = leader.confirm()
        leader.step(N2, m.AppendReject(1, START, round_number + 40))
        self.assertLess(leader.confirmed_round, round_number)

    def test_a_majority_on_disk_commits(self) -> None:
        """
        "A log entry is committed once the leader that created the entry has replicated it on a majority of the
        servers." (§5.3)

        If this failed, nothing would be acknowledged, or too early.
        """
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        self.assertEqual(leader.commit, START)
        leader.step(N3, m.AppendReply(1, end, 0))
        self.assertEqual(leader.commit, end)

    def test_a_restarted_follower_learns_the_commit_from_heartbeats(self) -> None:
        """
        "If two entries in different logs have the same index and term, then the logs are identical in all preceding
        entries." (§5.3)

        If this failed, a follower restarted while nothing is published would not know what is committed.
        """
        follower = node()
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        run = leader.tail.run(START, 1 << 20)
        follower.step(N2, m.Append(1, START, run, START, 0))
        drain(follower)
        again = RaftNode(N1, 1, follower.tail.log, follower.ballot, random.Random(1), 0.0, RaftSettings())
        self.assertEqual(again.commit, START)
        again.step(N2, m.Heartbeat(1, end, 0))
        self.assertEqual(again.commit, end)
        self.assertEqual(again.end(), end)

    def test_a_follower_that_lost_what_it_had_is_fed_again(self) -> None:
        """
        "The leader handles inconsistencies by forcing the followers' logs to duplicate its own." (§5.3)

        If this failed, a follower whose bit rot was cut at its restart would stay behind until the next election.
        """
        leader = a_leader()
        first, end = propose(leader), propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, end, 3))
        drain(leader)
        leader.step(N2, m.AppendReject(1, START, 2, end))  # of before: it has more by now
        self.assertEqual(leader.progress(N2), end)
        leader.step(N2, m.AppendReject(1, first, 3, end))
        self.assertEqual(leader.progress(N2), first)
        fed = [message for to, message in drain(leader) if to == N2 and isinstance(message, m.Append)]
        self.assertEqual([(message.prev, message.run.end) for message in fed], [(first, end)])
        self.assertEqual(leader.commit, end)

    def test_committed_entries_are_cut_only_where_they_may_be_lost(self) -> None:
        """
        "If a log entry is committed in a given term, then that entry will be present in the logs of the leaders for all
        higher-numbered terms." (§5.2, figure 3)

        If this failed, a leader that lacks what was committed would be followed silently; or a topic with write.caching
        would stop after a power cut.
        """
        for may_lose in (False, True):
            leader, follower = a_leader(), node()
            follower.may_lose = may_lose
            end = propose(leader)
            drain(leader)
            follower.step(N2, m.Append(1, START, leader.tail.run(START, 1 << 20), end, 0))
            drain(follower)
            self.assertEqual(follower.commit, end)
            marker = Run((control.term_marker(2, 0, 0),), Position(2, 0), 0)
            append = m.Append(2, Position(1, 0), marker, START, 0)
            if not may_lose:
                self.assertRaises(InvariantBroken, follower.step, N3, append)
                continue
            follower.step(N3, append)
            ready = follower.ready()
            self.assertEqual((ready.lost, ready.commit), ((end, Position(1, 0)), Position(1, 0)))
            self.assertIsNone(follower.ready().lost)

    def test_a_follower_of_an_idle_group_that_lost_what_it_had_is_asked(self) -> None:
        """
        "Leaders send periodic heartbeats" (§5.2), and here the answer says how far the follower is.

        If this failed, bit rot that a restart has cut would be repaired only when somebody publishes.
        """
        leader = a_leader()
        first, end = propose(leader), propose(leader)
        drain(leader)
        for voter in (N2, N3):
            leader.step(voter, m.AppendReply(1, end, 3))
        drain(leader)
        leader.step(N3, m.HeartbeatReply(1, end, 3, 0))
        leader.step(N2, m.HeartbeatReply(1, first, 3, 0))
        appends = [
            (to, message.prev, message.run.size) for to, message in drain(leader) if isinstance(message, m.Append)
        ]
        self.assertEqual(appends, [(N2, end, 0)])
        leader.step(N2, m.AppendReject(1, first, 3, end))
        fed = [(to, message.prev, message.run.end) for to, message in drain(leader) if isinstance(message, m.Append)]
        self.assertEqual(fed, [(N2, first, end)])

    def test_steady_load_is_not_taken_for_an_overload(self) -> None:
        """If this failed, a producer that always has a batch in flight would be refused after 64 MB in all."""
        self.patch(raft_leader, "MAX_UNCOMMITTED", 2000)
        leader = a_leader()
        before = propose(leader)
        for _ in range(100):
            end = propose(leader)
            drain(leader)
            leader.step(N3, m.AppendReply(1, before, 0))
            self.assertEqual(leader.commit, before)
            before = end
        with self.assertRaises(raft_node.Overloaded):
            for _ in range(100):
                propose(leader)

    def test_the_leader_counts_itself_only_when_persisted(self) -> None:
        """If this failed, a power cut at leader and one follower could lose an acknowledged record
        (durability rule 1)."""
        leader = a_leader()
        end = propose(leader)
        drain(leader, persist=False)
        leader.step(N3, m.AppendReply(1, end, 0))
        self.assertLess(leader.commit, end)
        leader.persisted(end)
        self.assertEqual(leader.commit, end)

    def test_only_the_own_term_is_committed_by_counting(self) -> None:
        """
        "Only log entries from the leader's current term are committed by counting replicas." (§5.4.2)

        If this failed, figure 8 of the paper would lose an acknowledged record.
        """
        leader = a_leader()
        old = propose(leader)
        drain(leader)
        leader.step(N2, m.Heartbeat(2, START, 0))
        drain(leader)
        leader.tick(10.0)
        drain(leader)
        leader.step(N2, m.PreVoteReply(3, True))
        drain(leader)
        leader.step(N2, m.VoteReply(3, True))
        drain(leader)
        self.assertEqual((leader.role, leader.term), ("leader", 3))
        leader.step(N3, m.AppendReply(3, old, 0))
        self.assertEqual(leader.commit, START)
        leader.step(N3, m.AppendReply(3, Position(3, 1), 0))
        self.assertEqual(leader.commit, Position(3, 1))

    def test_a_late_completion_of_an_overwritten_disk_write_is_ignored(self) -> None:
        """If this failed, a follower would claim to have what a newer leader has replaced (scenario 25)."""
        leader = a_leader()
        lost = propose(leader)
        drain(leader, persist=False)
        marker = bytes(control.term_marker(2, 0, 0))
        leader.step(N2, m.Append(2, START, Run((marker,), Position(2, 0), len(marker)), START, 0))
        drain(leader)
        leader.persisted(lost)
        self.assertEqual(leader.persisted_end, Position(2, 0))

    def test_the_same_leader_in_a_new_term_is_another_leader(self) -> None:
        """
        "The leader handles inconsistencies by forcing the followers' logs to duplicate its own." (§5.3)

        If this failed, a follower would claim to share a tail that its leader lost between two of its
        terms, or commit it.
        """
        follower = node()
        marker, batch = bytes(control.term_marker(1, 0, 0)), build_batch([(None, b"lost", (), 0)])
        stamp(batch, 0, 1)
        run = Run((marker, bytes(batch)), Position(1, 1), len(marker) + len(batch))
        follower.step(N2, m.Append(1, START, run, START, 0))
        drain(follower)
        follower.step(N2, m.Heartbeat(3, START, 7))
        self.assertEqual(drain(follower)[-1], (N2, m.HeartbeatReply(3, START, 7)))
        follower.step(N2, m.Append(3, START, Run((), START, 0), Position(3, 5), 8))
        self.assertEqual(drain(follower)[-1], (N2, m.AppendReply(3, START, 8)))
        self.assertEqual(follower.commit, START)

    def test_a_run_that_is_damaged_has_no_effect(self) -> None:
        """If this failed, a flipped bit on the way would be stored as if it were the leader's word."""
        raft = node()
        marker = bytearray(control.term_marker(1, 0, 0))
        marker[40] ^= 1
        raft.step(N2, m.Append(1, START, Run((bytes(marker),), Position(1, 0), len(marker)), START, 0))
        self.assertEqual(raft.end(), START)
        self.assertTrue(any(isinstance(message, m.AppendReject) for _, message in drain(raft)))

    def test_a_run_that_breaks_off_in_between_has_no_effect(self) -> None:
        """If this failed, two logs could agree on a position and differ before it (position rule 3)."""
        marker = bytes(control.term_marker(1, 0, 0))
        for before, offset in ((marker, 1), (b"", 0)):  # a gap; a term without its marker
            raft, batch = node(), build_batch([(None, b"v", (), 0)])
            stamp(batch, offset, 1)
            data = before + bytes(batch)
            raft.step(N2, m.Append(1, START, Run((data,), Position(1, offset + 1), len(data)), START, 0))
            self.assertEqual(raft.end(), START)


class MembershipTests(SynchronousTestCase):
    """Dissertation §4."""

    def test_not_before_the_own_marker_is_committed(self) -> None:
        """If this failed, the single-server bug of 2015 would be ours."""
        leader = a_leader()
        self.assertRaises(NotLeading, leader.change, (N1, N2), ())
        leader.step(N2, m.AppendReply(1, Position(1, 0), 0))
        self.assertRaises(NotLeading, leader.change, (N1, N2), ())
        drain(leader)
        leader.change((N1, N2), ())
        self.assertEqual(leader.voters, (N1, N2))

    def test_a_voter_of_another_incarnation_never_stands(self) -> None:
        """If this failed, a node whose disk was wiped would vote as if it still had its records (durability rule 5)."""
        raft = node(me=Voter("n1", "another disk"))
        raft.tick(100.0)
        self.assertEqual(drain(raft), [])


class SentenceTests(SynchronousTestCase):
    """More sentences of the paper, one each."""

    def test_a_stale_leader_reverts(self) -> None:
        """
        "If a candidate or leader discovers that its term is out of date,
        it immediately reverts to follower state." (§5.1)

        If this failed, a deposed leader would go on promising.
        """
        leader = a_leader()
        leader.step(N2, m.AppendReject(4, START, 0))
        self.assertEqual((leader.role, leader.term), ("follower", 4))

    def test_a_stale_request_is_rejected(self) -> None:
        """
        "If a server receives a request with a stale term number, it rejects the request." (§5.1)

        If this failed, a deposed leader's appends would be stored, or it would never hear that it is deposed.
        """
        follower = node(term=5)
        marker = bytes(control.term_marker(2, 0, 0))
        follower.step(N2, m.Append(2, START, Run((marker,), Position(2, 0), len(marker)), START, 3))
        self.assertEqual(follower.end(), START)
        self.assertEqual(drain(follower), [(N2, m.AppendReject(5, START, 3))])

    def test_a_candidate_recognises_the_leader(self) -> None:
        """
        "If the leader's term (included in its RPC) is at least as large as the candidate's current term, then the
        candidate recognizes the leader as legitimate and returns to follower state." (§5.2)

        If this failed, losers of an election would disturb the winner.
        """
        raft = node()
        raft.tick(5.0)
        drain(raft)
        raft.step(N2, m.PreVoteReply(1, True))
        drain(raft)
        self.assertEqual(raft.role, "candidate")
        raft.step(N3, m.Heartbeat(1, START, 0))
        self.assertEqual((raft.role, raft.leader), ("follower", N3))

    def test_timeouts_are_drawn_again(self) -> None:
        """
        "Raft uses randomized election timeouts to ensure that split votes are rare and that they are resolved quickly."
        (§5.2)

        If this failed, two candidates could split the vote for ever.
        """
        raft, waits = node(), set()
        for _ in range(20):
            raft.elector.wait()
            waits.add(raft.elector._deadline)
        self.assertEqual(len(waits), 20)
        self.assertTrue(all(1.0 <= wait <= 2.0 for wait in waits))

    def test_a_leader_only_appends(self) -> None:
        """
        "A leader never overwrites or deletes entries in its log; it only appends new entries." (figure 3)

        If this failed, what a leader has acknowledged could vanish while it leads.
        """
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReject(1, START, 0))
        leader.step(N3, m.AppendReply(1, end, 0))
        ready = leader.ready()
        self.assertEqual((ready.truncate, leader.end()), (None, end))

    def test_conflicts_and_all_that_follow_are_deleted(self) -> None:
        """
        "If an existing entry conflicts with a new one (same index but different terms),
        delete the existing entry and all that follow it." (figure 2)

        If this failed, two histories would be mixed in one log.
        """
        follower = a_leader()
        for _ in range(3):
            propose(follower)
        drain(follower)
        marker = bytes(control.term_marker(2, 1, 0))
        follower.step(N2, m.Append(2, Position(1, 1), Run((marker,), Position(2, 1), len(marker)), START, 0))
        drain(follower)
        self.assertEqual((follower.end(), follower.tail.log.end()), (Position(2, 1), Position(2, 1)))

    def test_repetition_does_no_harm(self) -> None:
        """
        "Raft RPCs are idempotent, so this causes no harm." (§5.5)

        If this failed, a repeated append would store a record twice, or cut what came after it.
        """
        leader, follower = a_leader(), node()
        for _ in range(2):
            propose(leader)
        drain(leader)
        first = m.Append(1, START, leader.tail.run(START, 70), START, 0)
        complete = m.Append(1, START, leader.tail.run(START, 1 << 20), START, 0)
        for message in (complete, first, complete):
            follower.step(N2, message)
            drain(follower)
        self.assertEqual(follower.end(), leader.end())

    def test_followers_find_out_what_is_committed(self) -> None:
        """
        "It includes that index in future AppendEntries RPCs (including heartbeats) so that the other servers eventually
        find out." (§5.3)

        If this failed, a new leader would have to commit again what consumers have seen already.
        """
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        leader.step(N3, m.AppendReply(1, end, 0))
        leader.tick(0.5)
        beats = {to: message.commit for to, message in drain(leader) if isinstance(message, m.Heartbeat)}
        self.assertEqual(beats, {N2: START, N3: end})

    def test_each_leader_begins_with_its_marker(self) -> None:
        """
        "Raft handles this by having each leader commit a blank no-op entry into the log at the start of its term." (§8)

        If this failed, a new leader would not know what is committed until somebody publishes.
        """
        leader = a_leader()
        self.assertEqual(leader.end(), Position(1, 0))
        leader.step(N2, m.AppendReply(1, Position(1, 0), 0))
        drain(leader)
        self.assertTrue(leader.serving)

    def test_a_configuration_acts_when_it_is_in_the_log(self) -> None:
        """
        "A server always uses the latest configuration in its log, regardless of whether the entry is committed." (§6)

        If this failed, old and new members could form majorities that know nothing of each other.
        """
        leader = a_leader()
        leader.step(N2, m.AppendReply(1, Position(1, 0), 0))
        drain(leader)
        leader.change((N1, N2), ())
        self.assertEqual(leader.voters, (N1, N2))
        self.assertLess(leader.commit, leader.members.since)
