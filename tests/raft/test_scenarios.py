"""Scenarios of `tests/scenarios.md` that need a cluster or a certain order of messages;
the rest are scripts and simulations."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, Position, Voter
from nebula.raft import messages as m
from nebula.raft.node import ChangeRefused
from tests.raft.script import Script
from tests.raft.test_paper import N1, N2, N3, a_leader, drain, node, propose

TIER = "quick"


def played(*commands: str) -> Script:
    """A script that has run these commands."""
    script = Script()
    for command in commands:
        script.run(command)
    return script


def ends(script: Script) -> set[tuple[Position, Position]]:
    """(end, commit) of every node that is up."""
    return {(member.raft.end(), member.raft.commit) for member in script.members.values() if member.raft is not None}


class LateWordTests(SynchronousTestCase):
    """Messages and reports of the disk that come too late (25 to 27)."""

    def test_own_vote_of_an_older_term(self) -> None:
        """26. If this fails, a disk's late word about a ballot counts as this node's vote in a term it did not stand
        in."""
        raft = node()
        raft.tick(5.0)
        drain(raft)
        raft.step(N2, m.PreVoteReply(1, True))
        ballot = raft.ready().ballot
        assert ballot is not None
        raft.step(N3, m.Vote(2, START))
        raft.ballot_persisted(ballot)
        self.assertEqual((raft.role, raft.term), ("follower", 2))
        self.assertEqual([x for _, x in raft.ready().messages if isinstance(x, m.Vote)], [])

    def test_own_write_after_the_term_changed(self) -> None:
        """26. If this fails, a deposed leader's own late write moves a commit it has no say in any more."""
        leader = a_leader()
        end = propose(leader)
        drain(leader, persist=False)
        leader.step(N2, m.Heartbeat(2, START, 0))
        leader.persisted(end)
        self.assertEqual((leader.role, leader.commit), ("follower", START))

    def test_words_of_an_older_term(self) -> None:
        """27. If this fails, an acknowledgement that was on its way for a term counts in another,
        where the log may differ."""
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(0, end, 0))
        leader.step(N3, m.VoteReply(0, True))
        self.assertEqual(leader.commit, START)
        candidate = node(term=1)
        candidate.elector.stand()
        drain(candidate)
        candidate.step(N2, m.VoteReply(1, True))
        self.assertEqual((candidate.role, candidate.term), ("candidate", 2))

    def test_one_that_stands_in_a_higher_term_is_freed(self) -> None:
        """31. If this fails, a node whose term is higher than the leader's is never led, and never leads."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "tick 0.5", "cut n3 n1 n2", "crash n3", "restart n3")
        lonely = script.members["n3"].up
        lonely.elector.stand()
        script.run("tick 0.1")
        self.assertGreater(lonely.term, script.members["n1"].up.term)
        for command in ("heal", "tick 5", "settle"):
            script.run(command)
        self.assertEqual(len({member.up.term for member in script.members.values()}), 1)
        self.assertEqual(len(ends(script)), 1)


class RepairTests(SynchronousTestCase):
    """Logs that differ (34, 35, 39)."""

    def test_every_limit_of_a_run(self) -> None:
        """34. If this fails, with some size of appends a follower with a contradicting tail is never brought to the
        leader's log."""
        for size in (1, 61, 75, 140, 200, 1 << 20):
            script = played(f"runs {size}", "cluster n1 n2 n3", "elect n1", "settle", "cut n1 n2 n3")
            for number in range(7):
                script.run(f"propose n1 lost{number}")
            for command in ("elect n2", "settle", "propose n2 a", "propose n2 b", "settle", "heal", "tick 6"):
                script.run(command)
            self.assertEqual(len(ends(script)), 1, f"appends of {size} bytes")

    def test_one_lost_append_does_not_multiply(self) -> None:
        """34. If this fails, each append behind a lost one is rejected,
        and each rejection sends the whole window again."""
        script = played("runs 1", "cluster n1 n2 n3", "elect n1", "settle", "tick 0.2", "mute n1 n2", "propose n1 lost")
        script.run("heal")
        for number in range(40):
            script.run(f"propose n1 {number}")
        sent: list[str] = []
        plain = script.send

        def counted(sender: str, to: str, message: object) -> None:
            if to == "n2" and isinstance(message, m.Append):
                sent.append(sender)
            plain(sender, to, message)

        script.send = counted
        script.run("settle")
        self.assertEqual(script.members["n2"].up.end(), script.members["n1"].up.end())
        self.assertLessEqual(len(sent), 45)

    def test_an_older_answer_does_not_end_a_probe(self) -> None:
        """If this fails, each answer that was in progress when a probe began sends the whole window again,
        and so on indefinitely."""
        leader = a_leader()
        for _ in range(9):
            propose(leader)
        leader.step(N3, m.AppendReply(1, Position(1, 0), 0))
        drain(leader)
        leader.step(N3, m.AppendReject(1, Position(1, 4), 0, Position(1, 8)))
        self.assertEqual([message.prev for to, message in drain(leader) if to == N3], [Position(1, 4)])
        leader.step(N3, m.AppendReply(1, Position(1, 2), 0))
        self.assertEqual([message for to, message in drain(leader) if to == N3], [])
        leader.step(N3, m.AppendReply(1, Position(1, 4), 0))
        propose(leader)
        self.assertEqual([message.prev for to, message in drain(leader) if to == N3], [Position(1, 9)])

    def test_two_leaders_in_a_row_with_tails_of_their_own(self) -> None:
        """35. If this fails, a node cuts by offset or by its commit,
        and keeps records of a term that lost (KIP-101, KIP-279)."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "tick 0.2", "cut n1 n2 n3", "propose n1 a", "settle")
        for command in (
            "elect n2",
            "lead n2",
            "mute n2 n1 n3",
            "propose n2 b",
            "settle",
            "crash n2",
            "heal",
            "restart n2",
        ):
            script.run(command)
        for command in ("cut n2 n1 n3", "tick 8", "heal", "tick 8"):
            script.run(command)
        self.assertEqual(len(ends(script)), 1)
        contents = {bytes(member.log.read(START, 1 << 20).chunks[0]) for member in script.members.values()}
        self.assertEqual(len(contents), 1)

    def test_two_starts_in_a_short_time(self) -> None:
        """39. If this fails, a follower that is given a start, and soon a later one,
        is left between them (etcd #18055)."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "crash n3")
        for text in "abc":
            script.run(f"propose n1 {text}")
            script.run("settle")
        for command in ("compact n1", "restart n3", "hold n1 n3", "tick 1.5", "propose n1 d", "settle", "compact n1"):
            script.run(command)
        for command in ("release n1 n3 twice", "settle", "tick 4"):
            script.run(command)
        self.assertEqual(len(ends(script)), 1)

    def test_a_start_behind_what_was_acknowledged(self) -> None:
        """39. If this fails, a late start record takes away what the follower has acknowledged since."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "propose n1 a", "settle", "compact n1", "tick 0.2")
        record = script.members["n1"].log.start_record()
        script.run("propose n1 b")
        script.run("settle")
        before = script.members["n2"].up.end()
        script.members["n2"].up.step(N1, m.Install(1, record))
        script.run("settle")
        self.assertEqual(script.members["n2"].up.end(), before)


class TransferTests(SynchronousTestCase):
    """Leadership is handed over (40)."""

    def test_only_to_one_that_has_everything(self) -> None:
        """40. If this fails, a node that lacks records is told to stand. It cannot win,
        and the group is without leader meanwhile."""
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, end, 0))
        self.assertEqual(leader.commit, end)
        leader.transfer(N3)
        self.assertNotIn((N3, m.TimeoutNow(1)), drain(leader))
        leader.step(N3, m.AppendReply(1, end, 0))
        self.assertIn((N3, m.TimeoutNow(1)), drain(leader))


class MemberTests(SynchronousTestCase):
    """Changes of the members (45 to 49)."""

    def test_all_three_replaced(self) -> None:
        """45. If this fails, a group cannot be moved to other nodes, or loses what it had on the way."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "propose n1 kept", "settle")
        now = ["n1", "n2", "n3"]
        for old, new in (("n2", "n4"), ("n3", "n5"), ("n1", "n6")):
            steps = [
                f"join {new}", f"change LEADER voters {' '.join(now)} learners {new}", "tick 1",
                f"change LEADER voters {' '.join([*now, new])}", "tick 1",
                f"change LEADER voters {' '.join(name for name in [*now, new] if name != old)}", "tick 3",
            ]  # fmt: skip
            for step in steps:
                leader = next(
                    n
                    for n, member in script.members.items()
                    if member.raft is not None and member.raft.lead is not None
                )
                script.run(step.replace("LEADER", leader))
            now = [name for name in [*now, new] if name != old]
            script.run(f"crash {old}")
        self.assertEqual(now, ["n4", "n5", "n6"])
        self.assertEqual(len(ends(script)), 1)
        (end, commit) = next(iter(ends(script)))
        self.assertEqual(end, commit)
        self.assertGreaterEqual(commit.offset, 10)

    def test_a_removed_voter_is_not_counted(self) -> None:
        """45. If this fails, a node that was removed helps to commit what the members do not have."""
        script = played(
            "cluster n1 n2 n3", "elect n1", "settle", "tick 0.2", "change n1 voters n1 n2", "settle", "tick 0.2"
        )
        for command in ("cut n2 n1 n3", "propose n1 x", "settle"):
            script.run(command)
        leader = script.members["n1"].up
        leader.step(N3, m.AppendReply(1, leader.end(), 0))
        self.assertLess(leader.commit, leader.end())

    def test_a_voter_without_anything_does_not_freeze_the_commit(self) -> None:
        """47. If this fails, a new node is a voter before it has the log,
        and commits wait for it (§4.2.1 of the dissertation)."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "change n1 voters n1 n2 n3 learners n4", "settle")
        script.run("propose n1 x")
        script.run("settle")
        leader = script.members["n1"].up
        self.assertEqual(leader.commit, leader.end())

    def test_a_learner_that_lags_does_not_become_a_voter(self) -> None:
        """47. If this fails, a new voter lacks acknowledged records. With another one that lacks them it elects a
        leader, and they are lost."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "propose n1 x", "settle", "join n4")
        leader = script.members["n1"].up
        four = tuple(Voter(name, name) for name in ("n1", "n2", "n3", "n4"))
        self.assertRaises(ChangeRefused, leader.change, four, ())
        for command in ("slow n4", "change n1 voters n1 n2 n3 learners n4", "settle"):
            script.run(command)
        self.assertRaises(ChangeRefused, leader.change, four, ())
        script.run("sync n4")
        script.run("settle")
        leader.change(four, ())

    def test_members_and_start_survive_a_crash_together(self) -> None:
        """48. If this fails, after a restart the log's start and the members do not fit,
        and the node counts wrong majorities."""
        script = played("cluster n1 n2 n3", "elect n1", "settle", "change n1 voters n1 n2", "settle", "compact n1")
        script.run("crash n1")
        script.run("restart n1")
        self.assertEqual(script.members["n1"].up.voters, (N1, N2))
