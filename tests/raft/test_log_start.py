"""The start of the logs in a group: followers move theirs too, and one whose log ends before it starts over (§7)."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.raft import RaftNode
from nebula.raft import messages as m
from nebula.records.entries import StartRecord
from tests.raft.test_paper import N1, N2, N3, a_leader, drain, node, propose

TIER = "quick"


def begin_at(raft: RaftNode, place: Position, visible: int = -1) -> StartRecord:
    """Let the node's log begin at this place."""
    record = StartRecord(place, ((1, 0),), (N1, N2, N3), (), b"", b"", visible)
    raft.tail.log.delete_before(record)  # type: ignore[attr-defined]
    return record


class InstallTests(SynchronousTestCase):
    """Followers whose log ends before the leader's begins."""

    def test_a_follower_before_the_start_is_given_the_start(self) -> None:
        """ "…the leader must send snapshots to followers that lag behind" (§7). Broken: the leader probes forever."""
        leader = a_leader()
        for _ in range(6):
            propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, Position(1, 6), 0))
        record = begin_at(leader, Position(1, 4))
        leader.step(N3, m.AppendReject(1, Position(1, 2), 0))
        messages = [message for to, message in drain(leader) if to == N3]
        self.assertEqual([x for x in messages if isinstance(x, m.Install)], [m.Install(1, record)])

        behind = node(N3)
        behind.step(N1, m.Install(1, record))
        ready = behind.ready()
        self.assertEqual(ready.reset, record)
        behind.tail.log.reset(record)  # type: ignore[attr-defined]
        behind.installed(record)
        drain(behind)
        self.assertEqual((behind.end(), behind.commit, behind.start_goal), (Position(1, 4), Position(1, 4), 4))
        leader.step(N3, m.AppendReply(1, Position(1, 4), 0))
        runs = [x for to, x in drain(leader) if to == N3 and isinstance(x, m.Append)]
        self.assertEqual((runs[0].prev, runs[0].run.end), (Position(1, 4), Position(1, 6)))

    def test_a_rotten_log_does_not_lead(self) -> None:
        """If this fails, a replica that lost committed records to bit rot stands for election,
        and may win with another that lacks them (5)."""
        rotten = node(N3)
        rotten.quarantine = Position(1, 3)
        rotten.tick(5.0)
        rotten.step(N1, m.TimeoutNow(0))
        self.assertEqual((rotten.role, drain(rotten)), ("follower", []))

    def test_a_rotten_log_elects_one_that_has_all(self) -> None:
        """If this fails, a partition with two replicas is lost when rot hits its leader,
        for the other cannot be elected."""
        rotten = node(N3)
        rotten.quarantine = Position(1, 3)
        rotten.step(N2, m.Vote(2, Position(1, 2)))
        rotten.step(N2, m.Vote(2, Position(1, 3)))
        self.assertEqual(drain(rotten), [(N2, m.VoteReply(2, False)), (N2, m.VoteReply(2, True))])

    def test_the_start_repairs_corruption_before_it(self) -> None:
        """If this fails, a replica that was repaired gives no vote until it is started again;
        if the leader dies, nobody leads."""
        rotten = node(N3)
        rotten.quarantine = Position(1, 3)
        record = StartRecord(Position(1, 4), ((1, 0),), (N1, N2, N3), (), b"", b"")
        rotten.step(N1, m.Install(1, record))
        rotten.step(N2, m.Vote(2, Position(1, 2)))
        self.assertIn((N2, m.VoteReply(2, False)), drain(rotten))
        rotten.tail.log.reset(record)  # type: ignore[attr-defined]
        rotten.installed(record)
        rotten.step(N2, m.Vote(3, Position(1, 9)))
        self.assertIn((N2, m.VoteReply(3, True)), drain(rotten))

    def test_a_lost_install_is_sent_again(self) -> None:
        """If this fails, one lost message and the follower is never fed again."""
        leader = a_leader()
        for _ in range(6):
            propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, Position(1, 6), 0))
        begin_at(leader, Position(1, 4))
        leader.step(N3, m.AppendReject(1, Position(1, 2), 0))
        drain(leader)
        leader.tick(leader.now + 0.2)
        leader.step(N2, m.HeartbeatReply(1, Position(1, 6), 0))
        leader.step(N3, m.HeartbeatReply(1, Position(1, 0), 0))
        leader.tick(leader.now + 0.2)
        messages = [message for to, message in drain(leader) if to == N3]
        self.assertEqual(len([x for x in messages if isinstance(x, m.Install)]), 1)

    def test_entries_after_the_start_are_kept(self) -> None:
        """
        "If existing log entry has same index and term as snapshot's last included entry, retain log entries following
        it and reply" (figure 13). Broken: entries that were counted as durable here are thrown away.
        """
        leader, follower = a_leader(), node(N2)
        for _ in range(6):
            propose(leader)
        drain(leader)
        run = leader.tail.run(Position(0, 0), 1 << 20)
        follower.step(N1, m.Append(1, Position(0, 0), run, Position(1, 2), 0))
        drain(follower)
        record = StartRecord(Position(1, 4), ((1, 0),), (N1, N2, N3), (), b"", b"")
        follower.step(N1, m.Install(1, record))
        ready = follower.ready()
        self.assertIsNone(ready.reset)
        self.assertEqual((follower.end(), follower.commit), (Position(1, 6), Position(1, 4)))
        self.assertEqual([type(x) for _, x in ready.messages], [m.AppendReply])


class StartTests(SynchronousTestCase):
    """The start that consumers see."""

    def test_the_start_is_sent_with_heartbeats_and_only_grows(self) -> None:
        """If this fails, followers keep indefinitely what the leader deleted,
        or a late heartbeat brings a start back."""
        follower = node(N2)
        for start in (5, 3):
            follower.step(N1, m.Heartbeat(1, Position(0, 0), 1, start, 4))
        self.assertEqual((follower.start_goal, follower.settled), (5, 4))

    def test_a_leader_takes_up_a_later_start_of_a_follower(self) -> None:
        """If this fails, records whose deletion was answered are there again once another node leads."""
        leader = a_leader()
        leader.step(N2, m.HeartbeatReply(1, Position(0, 0), 1, 7))
        self.assertEqual(leader.start_goal, 7)

    def test_a_start_counts_when_a_majority_has_it(self) -> None:
        """If this fails, a deletion is answered that the loss of one node undoes."""
        leader = a_leader()
        assert leader.lead is not None
        for _ in range(6):
            propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, Position(1, 6), 0))
        begin_at(leader, Position(1, 4), 5)
        self.assertEqual(leader.lead.agreed_start, 0)
        leader.step(N2, m.HeartbeatReply(1, Position(1, 6), 1, 3))
        self.assertEqual(leader.lead.agreed_start, 3)
        leader.step(N3, m.HeartbeatReply(1, Position(1, 6), 1, 5))
        self.assertEqual(leader.lead.agreed_start, 5)

    def test_settled_is_what_all_have_compacted(self) -> None:
        """If this failed, compaction would forget a deletion while some replica has an older record of that key:
        it need only be cut at bit rot, or feed a replica that joins, and the key is back."""
        leader = a_leader()
        assert leader.lead is not None
        self.patch(type(leader.tail.log), "compacted", 5)
        for sender, compacted, expected in ((N2, 6, 0), (N3, 3, 3), (N3, 9, 5), (N2, 0, 0)):
            leader.step(sender, m.HeartbeatReply(1, Position(1, 0), 1, 0, compacted))
            self.assertEqual(leader.lead.settled, expected)
