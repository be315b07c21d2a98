"""Appends and acknowledgements of one replica in a healthy group."""

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, NotLeading, Position
from nebula.raft import messages as m
from nebula.raft import progress
from nebula.records import control
from nebula.records.batch import read_header
from nebula.records.entries import Run
from nebula.records.record import build_batch
from tests.broker.replicas.test_overtaken import data
from tests.broker.replicas.test_pauses import N2, N3, Three
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"


class FollowTests(SynchronousTestCase):
    """Appends to a follower."""

    def setUp(self) -> None:
        self.node = Three()
        self.rounds = SyncsWhenTold()
        self.patch(self.node.drain, "_log_syncs", self.rounds)
        self.append(1, START, [control.term_marker(1, 0, 0)], Position(1, 0))
        self.node.run()
        self.rounds.end()
        self.node.run()
        self.node.said.clear()

    def append(self, term: int, place: Position, chunks: Sequence[bytes | bytearray], end: Position) -> None:
        """An append of n2 arrives. The turn goes on."""
        joined = b"".join(chunks)
        self.node.hear(N2, m.Append(term, place, Run((joined,), end, len(joined)), START, 1))

    @property
    def answers(self) -> list[m.AppendReply | m.AppendReject]:
        return [message for _, _, message in self.node.said if isinstance(message, (m.AppendReply, m.AppendReject))]

    def test_one_answer_for_a_turn_once_it_is_on_disk(self) -> None:
        """If this failed, a follower would acknowledge what a power cut can take, or answer each append by itself."""
        for offset in range(3):
            self.append(1, Position(1, offset), [data(1, offset)], Position(1, offset + 1))
        self.node.run()
        self.assertEqual(self.node.replica.log.end(), Position(1, 3))
        self.assertEqual((self.answers, len(self.rounds.under_way)), ([], 1))
        self.rounds.end()
        self.assertEqual(self.answers, [m.AppendReply(1, Position(1, 3), 1)])

    def test_a_late_append_of_an_earlier_term(self) -> None:
        """If this failed, a follower would have another batch than its leader,
        at a place that both believe to share."""
        self.node.hear(N2, m.Heartbeat(2, START, 1))
        self.node.run()
        self.append(1, Position(1, 0), [data(1, 0)], Position(1, 1))
        self.node.run()
        self.assertEqual(self.node.replica.log.end(), Position(1, 0))
        self.assertIsInstance(self.answers[-1], m.AppendReject)

    def test_a_damaged_batch(self) -> None:
        """If this failed, bits that flipped on the way would be stored."""
        batch = data(1, 0)
        batch[-1] ^= 1
        self.append(1, Position(1, 0), [batch], Position(1, 1))
        self.node.run()
        self.assertEqual(self.node.replica.log.end(), Position(1, 0))
        self.assertIsInstance(self.answers[-1], m.AppendReject)


class LeadTests(SynchronousTestCase):
    """Acknowledgements to a leader."""

    def setUp(self) -> None:
        self.node = Three()
        self.node.elect()
        for voter in (N2, N3):
            self.node.hear(voter, m.AppendReply(1, Position(1, 0), 0))
        self.node.run()
        self.node.said.clear()

    def publish(self, value: bytes = b"v"):
        batch = build_batch([(None, value, (), 0)])
        done = self.node.replica.append(memoryview(batch), read_header(batch))
        self.node.run()
        return done

    def test_a_majority_answers(self) -> None:
        """If this failed, a client would wait for the next tick."""
        done = self.publish()
        self.assertNoResult(done)
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()
        self.assertEqual(self.successResultOf(done), 0)
        self.node.hear(N3, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()

    def test_a_full_window_goes_on(self) -> None:
        """If this failed, a follower that was sent as much as it may get at once would get the rest
        with the next tick."""
        self.patch(progress, "WINDOW", 100)
        for _ in range(2):
            self.publish(b"x" * 100)
        sent = [message for to, _, message in self.node.said if to == N2 and isinstance(message, m.Append)]
        self.assertEqual([message.run.end for message in sent], [Position(1, 1)])
        self.node.said.clear()
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()
        sent = [message for to, _, message in self.node.said if to == N2 and isinstance(message, m.Append)]
        self.assertEqual([message.run.end for message in sent], [Position(1, 2)])

    def test_a_later_term_ends_the_leadership_at_once(self) -> None:
        """If this failed, clients would wait for the next tick before they look for the new leader."""
        done = self.publish()
        self.node.hear(N2, m.AppendReply(2, Position(1, 0), 0))
        self.node.run()
        self.failureResultOf(done, NotLeading)
