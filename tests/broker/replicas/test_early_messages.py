"""Messages that come before their group: kept within bytes, whatever peers send."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.early_messages import BYTES, GROUPS, MESSAGES, EarlyMessages
from nebula.model import START, Position, Voter
from nebula.raft.messages import Append, Heartbeat, Install, RaftMessage
from nebula.records.entries import Run, StartRecord

TIER = "quick"

N2 = Voter("n2", "i")


def append(data: memoryview) -> Append:
    return Append(1, START, Run((data,), Position(1, 1), len(data)), START, 0)


class EarlyMessagesTests(SynchronousTestCase):
    """One node's."""

    def setUp(self) -> None:
        self.early = EarlyMessages()

    def test_bytes_are_bounded(self) -> None:
        """If this failed, a node that comes back after partitions were made and filled without it would run out of
        memory: a thousand groups, eight appends each, a MiB an append."""
        frame = memoryview(bytearray(1 << 20))
        for group in range(1, 6):
            for _ in range(MESSAGES):
                self.early.keep(N2, group, append(frame))
        kept = [message for group in range(1, 6) for _, message in self.early.take(group)]
        self.assertLessEqual(sum(message.run.size for message in kept if isinstance(message, Append)), BYTES)
        self.assertGreater(len(kept), 4)
        self.assertEqual(self.early.size, 0)

    def test_a_message_does_not_hold_its_frame(self) -> None:
        """If this failed, a marker of 61 bytes would keep the frame of some MiB that it came in."""
        frame = memoryview(bytearray(1 << 20))
        self.early.keep(N2, 1, append(frame[:61]))
        (message,) = (message for _, message in self.early.take(1))
        assert isinstance(message, Append)
        self.assertEqual([type(chunk) for chunk in message.run.chunks], [bytes])

    def test_what_is_too_large_is_left_to_raft(self) -> None:
        """If this failed, one snapshot, or one large append, would push out the votes of all other groups."""
        vote: RaftMessage = Heartbeat(1, START, 0)
        self.early.keep(N2, 1, vote)
        self.early.keep(N2, 2, append(memoryview(bytearray(BYTES // 2))))
        self.early.keep(N2, 3, Install(1, StartRecord(START, (), (), (), b"", b"x" * BYTES)))
        self.assertEqual([self.early.take(group) for group in (1, 2, 3)], [[(N2, vote)], [], []])

    def test_groups_are_bounded(self) -> None:
        """If this failed, a peer could name groups without end, and each would be remembered."""
        for group in range(1, 3 * GROUPS):
            self.early.keep(N2, group, Heartbeat(1, START, 0))
        self.assertEqual(sum(bool(self.early.take(group)) for group in range(1, 3 * GROUPS)), GROUPS)
