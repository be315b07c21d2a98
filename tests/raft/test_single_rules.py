"""Single conditions of Raft's rules, each on one node whose messages the test writes."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvalidBatch, InvariantBroken, NotLeading, Position, Voter
from nebula.raft import messages as m
from nebula.raft.invariants import SeenState, check_state, check_step
from nebula.raft.messages import Ballot
from nebula.raft.node import MAX_TERM_JUMP, ChangeRefused
from nebula.raft.offload import OffloadedProgress, apply_progress
from nebula.raft.runs import entries_of
from nebula.records.entries import Run, StartRecord
from tests.raft.test_paper import N1, N2, N3, a_leader, drain, node, propose
from tests.storage.world import data, mark

TIER = "quick"

N4 = Voter("n4", "n4")


def append(raft, term, prev, *entries, commit=START):
    run = Run(
        tuple(entry.data for entry in entries),
        entries[-1].end if entries else prev,
        sum(len(entry.data) for entry in entries),
    )
    raft.step(N2, m.Append(term, prev, run, commit, 0))


def a_follower():
    """n1 with two uncommitted records of term 1 on its disk."""
    raft = node()
    append(raft, 1, START, mark(1, START), data(Position(1, 0)), data(Position(1, 1)))
    drain(raft)
    return raft


def a_serving_leader():
    raft = a_leader()
    raft.step(N2, m.AppendReply(1, Position(1, 0), 0))
    drain(raft)
    return raft


def sent(raft, kind, persist=True):
    return [(to, message) for to, message in drain(raft, persist) if isinstance(message, kind)]


class FollowerTests(SynchronousTestCase):
    def test_a_heartbeat_reply_promises_only_the_disk(self):
        """If this failed, a leader would commit what a follower can still lose."""
        raft = a_follower()
        append(raft, 1, raft.end(), data(raft.end()))
        raft.step(N2, m.Heartbeat(1, START, 1))
        self.assertEqual(
            [message.match for _, message in sent(raft, m.HeartbeatReply, persist=False)], [Position(1, 2)]
        )

    def test_an_offset_of_another_term_does_not_match(self):
        """If this failed, two logs with different records would count as equal."""
        raft = a_follower()
        append(raft, 2, Position(2, 1))
        self.assertEqual([message.last_common for _, message in sent(raft, m.AppendReject)], [Position(1, 2)])

    def test_only_verified_entries_count(self):
        """If this failed, a follower would commit or acknowledge the tail of an earlier leader."""
        raft = a_follower()
        raft.follow(N2, 2, Position(2, 1), 0)
        self.assertEqual(raft.commit, START)
        append(raft, 2, Position(1, 1), commit=Position(2, 1))
        raft.step(N2, m.Heartbeat(2, START, 1))
        self.assertEqual([raft.commit, *(message.match for _, message in drain(raft))], [Position(1, 1)] * 3)

    def test_a_truncation_lowers_what_is_on_disk(self):
        """If this failed, a follower would acknowledge entries that it has cut off."""
        raft = a_follower()
        append(raft, 2, Position(1, 1), mark(2, Position(1, 1)))
        self.assertEqual((raft.persisted_end, raft.cuts, raft.ready().truncate), (Position(1, 1), 1, Position(1, 1)))

    def test_an_earlier_leader_changes_nothing(self):
        """If this failed, a deposed leader could commit, delete or replace a follower's log."""
        raft = a_follower()
        raft.follow(N3, 2, START, 0)
        for term in (1, 3 + MAX_TERM_JUMP):
            raft.follow(N2, term, Position(1, 2), 2)
        start = StartRecord(Position(1, 9), (), (N1, N2, N3), (), b"", b"")
        for message in (
            m.Heartbeat(1, Position(1, 2), 1, 2, 2),
            m.Install(1, start),
            m.TimeoutNow(1),
            m.Vote(1, Position(1, 9)),
        ):
            raft.step(N2, message)
        self.assertEqual(
            (raft.ballot, raft.leader, raft.commit, raft.start_goal, raft.settled, raft.end()),
            (Ballot(2, None), N3, START, 0, 0, Position(1, 2)),
        )

    def test_runs_that_do_not_continue_the_log(self):
        """If this failed, a follower would store a gap, or a term without its marker."""
        position = Position(2, 5)
        for entry in (
            data(Position(2, 6)),
            data(Position(1, 5)),
            data(Position(3, 5)),
            mark(2, position),
            data(position)._replace(end=position),
        ):
            self.assertRaises(InvalidBatch, entries_of, Run((entry.data,), entry.end, len(entry.data)), position)

    def test_pending_entries_of_two_terms(self):
        """If this failed, entries that are not written yet would match in the wrong term."""
        raft = a_follower()
        append(raft, 2, raft.end(), data(Position(1, 2)), mark(2, Position(1, 3)), data(Position(2, 3)))
        append(raft, 3, Position(1, 4))
        self.assertEqual([message.last_common for _, message in sent(raft, m.AppendReject)], [Position(1, 3)])

    def test_a_repeated_append_is_acknowledged(self):
        """If this failed, a leader whose acknowledgement was lost would wait for a timeout."""
        raft = a_follower()
        append(raft, 1, Position(1, 1), data(Position(1, 1)))
        self.assertEqual([message.match for _, message in sent(raft, m.AppendReply)], [Position(1, 2)])

    def test_a_late_start_record(self):
        """If this failed, a start record from before the log's own start would delete committed records."""
        raft = a_follower()
        raft.follow(N2, 1, raft.end(), 0)
        log = raft.tail.log
        old = log.start_record()
        log.delete_before(log.record_at(Position(1, 1), 1, b""))
        raft.step(N2, m.Install(1, old))
        self.assertIsNone(raft.ready().reset)

    def test_a_vote_waits_for_its_own_ballot(self):
        """If this failed, storing the term would release a vote of that term that is not stored yet."""
        raft = a_follower()
        raft.step(N2, m.Vote(2, START))
        term_only = raft.ready().ballot
        raft.step(N3, m.Vote(2, raft.end()))
        raft.ballot_persisted(term_only)
        self.assertEqual(raft.ready().messages, [])

    def test_a_start_record_voids_earlier_syncs(self):
        """If this failed, a sync of the discarded log would count for the new one."""
        raft = a_follower()
        raft.step(N2, m.Install(1, StartRecord(Position(1, 9), (), raft.voters, (), b"", b"")))
        append(raft, 1, Position(1, 9), data(Position(1, 9)))
        self.assertEqual((raft.cuts, raft.is_settled(1), raft.end()), (1, False, Position(1, 9)))

    def test_a_second_conflict_keeps_the_pending_truncation(self):
        """If this failed, two leaders in one turn would leave the conflicting tail in the log."""
        raft, common = a_follower(), Position(1, 1)
        for term in (2, 3):
            append(raft, term, common, mark(term, common))
        raft.persisted(Position(1, 2))
        self.assertEqual((raft.persisted_end, raft.ready().truncate), (common, common))

    def test_an_unknown_former_end_is_bounded_by_the_furthest_evidence(self):
        """If this failed, a replica that has lost records would vote again before it has them back."""
        for known, commit, bound in (((2, 9), (2, 5), (2, 9)), ((1, 1), (2, 5), (2, 5)), ((1, 1), (1, 2), (2, 0))):
            raft = a_follower()
            raft.quarantine, raft.former_end_unknown = Position(*known), True
            append(raft, 2, raft.end(), commit=Position(*commit))
            self.assertEqual(raft.quarantine, bound)

    def test_a_conflict_inside_an_unwritten_run(self):
        """If this failed, a truncation would also drop the matching batches that arrived in the same run."""
        raft = a_follower()
        kept, dropped = data(Position(1, 2)), data(Position(1, 3))
        append(raft, 1, raft.end(), dropped._replace(data=kept.data + dropped.data))
        append(raft, 2, kept.end, marker := mark(2, kept.end))
        self.assertEqual([entry.data for entry in raft.ready().entries], [kept.data, marker.data])

    def test_impossible_states_are_noticed(self):
        """If this failed, the checks of the simulator and of the fast path would pass anything."""
        raft, beyond = a_follower(), Position(1, 3)
        for earlier in ({"term": 2}, {"voted_for": N3}, {"commit": beyond}):
            self.assertRaises(InvariantBroken, check_step, SeenState.of(raft)._replace(**earlier), raft)
        for name in ("commit", "persisted_end"):
            setattr(raft := a_follower(), name, beyond)
            self.assertRaises(InvariantBroken, check_state, raft)


class CandidateTests(SynchronousTestCase):
    def test_replies_that_do_not_count(self):
        """If this failed, a refusal, an old reply or a stranger would elect a leader."""
        raft = node(term=1)
        raft.campaign()
        raft.tick(0.1)
        for role, kind, other in (
            ("precandidate", m.PreVoteReply, m.VoteReply(1, True)),
            ("candidate", m.VoteReply, m.PreVoteReply(3, True)),
        ):
            for sender, reply in ((N2, kind(raft.term, False)), (N2, kind(1, True)), (N4, kind(2, True)), (N2, other)):
                raft.step(sender, reply)
                drain(raft)
                self.assertEqual(raft.role, role, reply)
            raft.step(N2, kind(2, True))
        self.assertEqual(raft.role, "leader")

    def test_a_learner_does_not_stand(self):
        """If this failed, a node without a vote could lead."""
        raft = node(N4)
        raft.step(N2, m.TimeoutNow(1))
        self.assertEqual((raft.role, raft.term), ("learner", 1))

    def test_only_one_of_two_continues_alone(self):
        """If this failed, a minority of three would elect itself."""
        for voters, expected in (((N1, N2), (N1,)), ((N1, N3), (N1, N3)), ((N1, N2, N3), (N1, N2, N3))):
            raft = node(N1, voters)
            raft.continue_without(N2)
            self.assertEqual(raft.voters, expected)


class LeaderTests(SynchronousTestCase):
    def test_a_learner_counts_for_nothing(self):
        """If this failed, a learner would commit, confirm reads, or satisfy min.insync.replicas."""
        raft = a_serving_leader()
        end = raft.change(raft.voters, (N4,))
        drain(raft)
        raft.step(N4, m.HeartbeatReply(1, end, raft.confirm()))
        raft.transfer(N4)
        self.assertEqual(
            (raft.commit, raft.confirmed_round, raft.lead.reachable(), raft.lead.target), (Position(1, 0), 0, 3, None)
        )
        self.assertEqual([raft.lead.durable(count) for count in (1, 2, 3, 4)], [end, Position(1, 0), START, START])

    def test_refused_changes(self):
        """If this failed, two majorities that do not overlap could decide."""
        self.assertRaises(NotLeading, a_leader().change, (N1, N2), ())
        raft = a_serving_leader()
        for voters in ((N1,), (N1, N2, N4), (N1, N2, N3, N4)):
            self.assertRaises(ChangeRefused, raft.change, voters, ())
        raft.change((N1, N2), ())
        self.assertRaises(ChangeRefused, raft.change, (N1,), ())

    def test_a_transfer_waits_for_the_commit(self):
        """If this failed, a transfer would leave producers without a response."""
        raft = a_serving_leader()
        end = propose(raft)
        raft.transfer(N2)
        self.assertRaises(NotLeading, propose, raft)
        raft.step(N2, m.AppendReply(1, end, 0))
        self.assertEqual(sent(raft, m.TimeoutNow, persist=False), [])
        raft.persisted(end)
        self.assertEqual(sent(raft, m.TimeoutNow), [(N2, m.TimeoutNow(1))])

    def test_stepping_down_for_a_successor(self):
        """If this failed, an unfit leader would keep leading, or leave its group to a timeout."""
        raft = a_serving_leader()
        raft.step_down_for(N3)
        self.assertEqual((raft.role, sent(raft, m.TimeoutNow)), ("follower", [(N3, m.TimeoutNow(1))]))

    def test_heartbeats_announce_what_each_follower_has(self):
        """If this failed, a follower would be told a commit beyond its log."""
        raft = a_serving_leader()
        raft.beat_soon()
        self.assertEqual(
            {to: message.commit for to, message in sent(raft, m.Heartbeat)}, {N2: Position(1, 0), N3: START}
        )

    def test_only_committed_entries_are_paced(self):
        """If this failed, a new replica would stall its leader, or the pacing would delay producers."""
        raft = a_serving_leader()
        propose(raft)
        raft.step(N3, m.AppendReject(1, START, 0))
        for allowed, receivers in ((False, [N2]), (True, [N3])):
            budget = Mock(allows=Mock(return_value=allowed), is_queue_full=lambda _follower: False)
            self.assertEqual(
                (
                    [to for to, message in raft.ready(budget=budget).messages if isinstance(message, m.Append)],
                    budget.spend.called,
                ),
                (receivers, allowed),
            )

    def test_nothing_is_added_to_a_full_queue(self):
        """If this failed, an append would be dropped, and all that follow it would cross the link needlessly."""
        for full, receivers in ((N3, [N2]), (None, [N2, N3])):
            raft = a_serving_leader()
            raft.step(N3, m.AppendReply(1, Position(1, 0), 0))
            propose(raft)
            budget = Mock(is_queue_full=lambda follower, full=full: follower == full)
            appends = [to for to, message in raft.ready(budget=budget).messages if isinstance(message, m.Append)]
            self.assertEqual(appends, receivers)

    def test_late_events_change_nothing(self):
        """If this failed, an old rejection or sync would lower what a leader counts."""
        raft = a_serving_leader()
        end = propose(raft)
        drain(raft)
        raft.step(N2, m.AppendReject(0, START, 9, end))
        raft.persisted(Position(1, 0))
        raft.follow(N2, 1, START, 0)
        self.assertEqual((raft.progress(N2), raft.persisted_end, raft.role), (Position(1, 0), end, "leader"))
        raft.step(N2, m.AppendReply(1, end, 0))
        self.assertRaises(InvariantBroken, raft.set_commit, Position(1, 0))

    def test_half_of_four_voters_decide_nothing(self):
        """If this failed, two halves of a group could each elect a leader, commit, and confirm reads."""
        raft = node(N1, (N1, N2, N3, N4))
        raft.step(N2, m.TimeoutNow(0))
        drain(raft)
        for sender in (N2, N2, N3):
            self.assertEqual(raft.role, "candidate")
            raft.step(sender, m.VoteReply(1, True))
        drain(raft)
        number = raft.confirm()
        for sender in (N2, N2, N3):
            self.assertEqual((raft.commit, raft.confirmed_round), (START, 0))
            raft.step(sender, m.HeartbeatReply(1, raft.end(), number))
        self.assertEqual((raft.commit, raft.confirmed_round), (raft.end(), number))

    def test_a_reply_of_an_earlier_term_confirms_nothing(self):
        """If this failed, a late reply to an earlier leadership would confirm a read."""
        raft = a_serving_leader()
        raft.step(N2, m.HeartbeatReply(0, START, raft.confirm()))
        self.assertEqual(raft.confirmed_round, 0)

    def test_the_leader_counts_only_what_it_has_stored(self):
        """If this failed, an unsynced record or an unwritten log start would count toward a quorum."""
        raft = a_serving_leader()
        raft.step(N2, m.HeartbeatReply(1, propose(raft), 0, start=1))
        self.assertEqual(
            (raft.lead.durable(2), raft.progress(N1), raft.lead.agreed_start), (Position(1, 0), Position(1, 0), 0)
        )

    def test_compaction_is_settled_by_every_replica(self):
        """If this failed, a tombstone would be removed that a learner or a repaired replica still needs."""
        raft = a_serving_leader()
        raft.change(raft.voters, (N4,))
        self.patch(type(raft.tail.log), "compacted", 8)
        for sender, compacted, settled in ((N2, 9, 0), (N3, 9, 0), (N4, 9, 8), (N2, 3, 3)):
            raft.step(sender, m.HeartbeatReply(1, START, 0, 0, compacted))
            self.assertEqual(raft.lead.settled, settled)


class OffloadedTests(SynchronousTestCase):
    def test_a_followers_commit_only_rises(self):
        """If this failed, a follower on the fast path would not learn commits, or would guess one."""
        raft = a_follower()
        for reported, commit in ((0, START), (2, Position(1, 2)), (1, Position(1, 2))):
            apply_progress(raft, OffloadedProgress(2, 0, 2, reported))
            self.assertEqual(raft.commit, commit)

    def test_a_leader_counts_uncommitted_bytes(self):
        """If this failed, a group without a majority would grow without a limit."""
        raft = a_serving_leader()
        apply_progress(raft, OffloadedProgress(1, 70, 1, 0))
        self.assertEqual(raft.lead.uncommitted, 70)
