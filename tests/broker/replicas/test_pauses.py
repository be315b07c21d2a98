"""A node that did not run for a while, and a leader that was just elected: what they may answer (scenarios 32, 33)."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.replica import Replica
from nebula.model import NotLeading, Position, Voter
from nebula.raft import messages as m
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.host import ManualHost
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"

N1, N2, N3 = (Voter(name, "i") for name in ("n1", "n2", "n3"))


class Three(ManualHost):
    """Node n1 of three, over one disk; what it says is kept, and the others' answers are made by the tests."""

    def __init__(self) -> None:
        super().__init__(me=N1)
        self.replica = self.replicas.open(1, "t-0", (N1, N2, N3), None, 1 << 20)

    def hear(self, sender: Voter, message: Any) -> None:
        self.replicas.step(sender, 1, message)

    def elect(self) -> Replica:
        """n1 leads term 1; its marker is on its own disk only."""
        self.replica.raft.campaign()
        self.replicas.tick()
        self.run()
        self.hear(N2, m.PreVoteReply(1, True))
        self.run()
        self.hear(N2, m.VoteReply(1, True))
        self.run()
        assert self.replica.leads
        return self.replica

    def publish(self) -> Any:
        data = build_batch([(None, b"v", (), 0)])
        return self.replica.append(memoryview(data), read_header(data))


class PauseTests(SynchronousTestCase):
    """SIGSTOP, a machine that was paused, a turn that took too long."""

    def setUp(self) -> None:
        self.node = Three()
        self.replica = self.node.elect()
        self.node.hear(N2, m.AppendReply(1, Position(1, 0), 0))
        self.node.run()
        self.assertTrue(self.replica.serving)

    def test_what_was_queued_is_refused(self) -> None:
        """Broken: after a pause a leader acknowledges, although others may have led, and written, since long ago."""
        done = self.node.publish()
        self.node.run()
        read = self.replica.confirmed()
        self.node.now = 2.5
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 9))
        self.node.run()
        self.failureResultOf(done, NotLeading)
        self.failureResultOf(read, NotLeading)
        self.assertFalse(self.replica.leads)
        self.assertEqual(self.node.replicas.pauses, 1)
        self.assertRaises(NotLeading, self.node.publish)

    def test_a_sync_round_that_ends_in_the_pause(self) -> None:
        """Broken: the disk's word comes first after a pause, and what a majority had is acknowledged at once."""
        rounds = SyncsWhenTold()
        self.patch(self.node.drain, "_log_syncs", rounds)
        done = self.node.publish()
        self.node.run()
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()
        self.assertNoResult(done)
        self.node.now = 2.5
        rounds.end()
        self.node.run()
        self.failureResultOf(done, NotLeading)

    def test_no_client_is_kept_waiting(self) -> None:
        """Broken: a leader that steps down by itself leaves its publishes unanswered until somebody else leads."""
        done = self.node.publish()
        self.node.run()
        self.node.now = 2.5
        self.node.replicas.tick()
        self.node.run()
        self.failureResultOf(done, NotLeading)

    def test_a_pause_of_a_busy_machine(self) -> None:
        """Broken: a turn that took long ends in elections of all that the node led, and so in another;
        or reads are answered that others may have overtaken."""
        done = self.node.publish()
        self.node.run()
        self.node.now = 1.5
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()
        self.assertEqual(self.successResultOf(done), 0)  # a majority has it, whoever leads
        self.assertEqual((self.replica.leads, self.replica.serving), (True, False))
        self.node.tick()
        self.node.run()
        self.assertFalse(self.replica.serving)
        self.node.hear(N2, m.HeartbeatReply(1, Position(1, 1), self.replica.raft.lead.round))
        self.node.run()
        self.assertTrue(self.replica.serving)

    def test_a_short_pause_costs_nothing(self) -> None:
        """Broken: leaders resign whenever a turn takes a little long."""
        self.node.now = 0.9
        self.node.hear(N2, m.HeartbeatReply(1, Position(1, 0), 1))
        self.node.run()
        self.assertTrue(self.replica.serving)


class ServingTests(SynchronousTestCase):
    """Elected is not ready."""

    def test_not_before_the_marker_is_committed(self) -> None:
        """Broken: a new leader answers with a high watermark below what its predecessor acknowledged
        (Redpanda #5090)."""
        node = Three()
        replica = node.elect()
        self.assertFalse(replica.serving)
        self.assertRaises(NotLeading, replica.confirmed)
        node.hear(N2, m.AppendReply(1, Position(1, 0), 0))
        node.run()
        self.assertTrue(replica.serving)

    def test_not_before_it_is_applied(self) -> None:
        """Broken: a new controller answers from a state that lacks committed commands (etcd #7331)."""
        node = Three()
        committed: list[Position] = []
        machine: Any = SimpleNamespace(committed=committed.append)
        node.replica.drive(machine)
        replica = node.elect()
        node.hear(N2, m.AppendReply(1, Position(1, 0), 0))
        node.run()
        self.assertEqual(committed[-1], Position(1, 0))
        self.assertFalse(replica.serving)
        replica.raft.applied(committed[-1])
        self.assertTrue(replica.serving)
