"""A leader throttles its messages to a follower that is silent or rejects them.
Also the messages of a leader that stops."""

from dataclasses import replace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.raft import messages as m
from nebula.records.entries import Run
from nebula.storage import CorruptLog
from tests.raft.script import Script
from tests.raft.test_paper import N2, N3, a_leader, drain, node, propose
from tests.raft.test_scenarios import ends, played

TIER = "quick"


class ProbingTests(SynchronousTestCase):
    """n1 leads; n3 is behind by 40 batches of 10 kB."""

    def setUp(self) -> None:
        self.script = played("runs 100000", "cluster n1 n2 n3", "elect n1", "settle", "tick 0.5", "crash n3")
        for _ in range(40):
            self.script.run("propose n1 " + "x" * 10_000)
            self.script.run("tick 0.02")
        self.read = 0
        log, plain = self.script.members["n1"].log, self.script.members["n1"].log.read

        def read(place: Position, max_bytes: int) -> Run:
            run = plain(place, max_bytes)
            self.read += run.size
            return run

        self.patch(log, "read", read)

    def sent(self, change: Any = lambda message: message) -> list[m.RaftMessage]:
        """Collect all messages to n3 from now on. `change` may alter each in transit."""
        sent: list[m.RaftMessage] = []
        plain = self.script.send

        def send(sender: str, to: str, message: Any) -> None:
            if to == "n3":
                sent.append(message)
                message = change(message)
            plain(sender, to, message)

        self.patch(self.script, "send", send)
        return sent

    def test_a_silent_follower_costs_no_reads(self) -> None:
        """If this failed, a node that is down costs each leader a run from its disk several times a
        second, for hours."""
        sent = self.sent()
        self.script.run("tick 60")
        self.assertLessEqual(self.read, 100_000)
        self.assertLessEqual(len([message for message in sent if isinstance(message, m.Append)]), 1)
        self.script.run("restart n3")
        self.script.run("tick 0.5")
        self.assertEqual(len(ends(self.script)), 1)

    def test_a_silent_follower_is_sent_one_start_record(self) -> None:
        """If this failed, the controller's whole snapshot is sent to a dead node several times a second."""

        def dying(message: m.RaftMessage) -> m.RaftMessage:
            if isinstance(message, m.Install):
                self.script.cuts |= {("n1", "n3"), ("n3", "n1")}
            return message

        self.script.run("compact n1")
        sent = self.sent(dying)
        self.script.run("restart n3")
        self.script.run("tick 60")
        self.assertEqual(len([message for message in sent if isinstance(message, m.Install)]), 1)

    def test_runs_that_are_damaged_on_the_way(self) -> None:
        """If this failed, a leader and a follower with a bad network card between them send nothing but the same
        run, at full speed."""

        def damaged(message: m.RaftMessage) -> m.RaftMessage:
            if not isinstance(message, m.Append) or not message.run.size:
                return message
            data = bytearray(b"".join(map(bytes, message.run.chunks)))
            data[-1] ^= 1
            return replace(message, run=message.run._replace(chunks=(bytes(data),)))

        sent = self.sent(damaged)
        self.script.run("restart n3")
        self.script.run("tick 30")
        runs = [message for message in sent if isinstance(message, m.Append) and message.run.size]
        self.assertLess(len(runs), 15)
        self.assertGreater(len(runs), 3)
        self.script.send = Script.send.__get__(self.script)
        self.script.run("tick 12")
        self.assertEqual(len(ends(self.script)), 1)

    def test_a_leader_whose_log_is_damaged_finds_out(self) -> None:
        """If this failed, a follower refuses what its leader has on a corrupt disk indefinitely,
        and the leader keeps leading."""
        disk = self.script.members["n1"].disk
        disk.durable_files("/d/p/", ".log")[0].flip(250_000, 3)
        self.script.run("restart n3")
        self.assertRaises(CorruptLog, self.script.run, "tick 0.5")  # which stops a replica
        self.assertTrue(disk.exists("/d/p/quarantine"))


class SlowLinkTests(SynchronousTestCase):
    """n3 responds to heartbeats, but has acknowledged none of three appends for an election timeout."""

    def setUp(self) -> None:
        self.leader = a_leader()
        self.leader.step(N3, m.AppendReply(1, Position(1, 0), 0))
        for _ in range(3):
            propose(self.leader)
            drain(self.leader)
        for _ in range(2):
            self.leader.tick(self.leader.now + 0.6)
            self.leader.step(N3, m.HeartbeatReply(1, Position(1, 0), 0))
        self.assertEqual(self.appends(), [(3, 3)])

    def appends(self) -> list[tuple[int, int]]:
        """The offsets from which and up to which the appends reach that n3 is sent now."""
        sent = [message for to, message in drain(self.leader) if to == N3 and isinstance(message, m.Append)]
        return [(message.prev.offset, message.run.end.offset) for message in sent]

    def test_late_appends_are_not_sent_again(self) -> None:
        """If this failed, a link or disk that is too slow for its load would get that load twice."""
        for offset in 1, 2, 3:
            self.leader.step(N3, m.AppendReply(1, Position(1, offset), 0))
            self.assertEqual(self.appends(), [])
        propose(self.leader)
        self.assertEqual(self.appends(), [(3, 4)])

    def test_lost_appends_are_sent_again(self) -> None:
        """If this failed, a follower would never get the appends that were lost with a connection."""
        self.leader.step(N3, m.AppendReject(1, Position(1, 1), 0, Position(1, 3)))
        self.assertEqual(self.appends(), [(1, 3)])


class ResignationTests(SynchronousTestCase):
    """A leader whose replica is stopped."""

    def test_the_fullest_of_those_that_answer_is_to_stand(self) -> None:
        """If this failed, a partition whose leader met bit rot would have no leader for an election timeout,
        or be handed to a dead node, or to one that cannot win."""
        leader = a_leader()
        end = propose(leader)
        drain(leader)
        leader.step(N2, m.AppendReply(1, end, 0))
        leader.step(N3, m.AppendReply(1, Position(1, 0), 0))
        self.assertEqual(leader.resign(), [(N2, m.TimeoutNow(1))])
        leader.tick(leader.now + 0.9)
        leader.step(N3, m.HeartbeatReply(1, Position(1, 0), 0))
        leader.tick(leader.now + 0.2)
        self.assertEqual(leader.resign(), [(N3, m.TimeoutNow(1))])

    def test_only_a_leader_resigns(self) -> None:
        """If this failed, a follower that is stopped would have another one stand against a good leader."""
        self.assertEqual(node().resign(), [])
