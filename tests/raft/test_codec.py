"""The encoding of Raft messages: valid ones survive a round trip, and those of impossible logs are refused."""

import struct
from dataclasses import replace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import TERMS, DecodeError, Position, Voter
from nebula.raft import codec
from nebula.raft import messages as m
from nebula.raft.node import MAX_TERM_JUMP
from nebula.records.entries import Run, StartRecord
from tests.raft.test_paper import N2, node

TIER = "quick"

HERE = Position(3, 7)
START = StartRecord(HERE, ((1, 0), (3, 5)), (Voter("n1", "i"),), (), b"", b"")
EVERY_KIND: tuple[Any, ...] = (
    m.PreVote(4, HERE), m.PreVoteReply(4, True), m.Vote(4, HERE), m.VoteReply(4, False),
    m.Append(4, HERE, Run((), HERE, 0), HERE, 1), m.AppendReply(4, HERE, 1), m.AppendReject(4, HERE, 1, HERE),
    m.Heartbeat(4, HERE, 1, 2, 3), m.HeartbeatReply(4, HERE, 1, 2, 3), m.Install(4, START), m.TimeoutNow(4),
)  # fmt: skip
FOUR_NUMBERS = struct.pack(">qqqq", *HERE, 1, 2)
"""The body of a heartbeat's answer in the first release."""
NOWHERE = (Position(1 << 31, 0), Position(1, 1 << 62), Position(1, -1), Position(-1, 0))


def sent(message: Any) -> Any:
    """The message as its receiver has it."""
    return codec.decode(memoryview(b"".join(map(bytes, codec.encode(5, message)))))


class CodecTests(SynchronousTestCase):
    """Messages between nodes."""

    def refused(self, message: Any) -> None:
        with self.assertRaises(DecodeError, msg=str(message)):
            sent(message)

    def test_every_kind_arrives(self) -> None:
        """If this failed, nodes of one version would not understand each other."""
        for message in (*EVERY_KIND, m.AppendReject(4, HERE, 1)):
            self.assertEqual(sent(message), (5, message))

    def test_terms_that_no_batch_can_say(self) -> None:
        """If this failed, one message would end a group permanently:
        its leader could not write its term into any batch."""
        for message in EVERY_KIND:
            for term in (1 << 31, (1 << 63) - 1, -1):
                self.refused(replace(message, term=term))

    def test_a_term_far_ahead(self) -> None:
        """If this failed, one message with the last term there is would end a group permanently:
        no election could follow it."""
        last = TERMS.stop - 1
        for message in EVERY_KIND:
            raft = node(term=4)
            raft.step(N2, replace(message, term=last, **({"granted": False} if hasattr(message, "granted") else {})))
            raft.follow(N2, last, Position(0, 0), 0)
            self.assertEqual((raft.term, raft.leader), (4, None), message)
        raft.step(N2, m.Heartbeat(4 + MAX_TERM_JUMP, Position(0, 0), 1))  # it was away for very long
        self.assertEqual((raft.term, raft.leader), (4 + MAX_TERM_JUMP, N2))

    def test_positions_that_no_log_has(self) -> None:
        """If this failed, a log could be made to begin where nothing can be appended any more."""
        for message in EVERY_KIND:
            for field in ("last", "prev", "commit", "match", "last_common"):
                if hasattr(message, field):
                    for position in NOWHERE:
                        self.refused(replace(message, **{field: position}))
        for position in NOWHERE:
            self.refused(m.Append(4, HERE, Run((), position, 0), HERE, 1))
            self.refused(m.Install(4, replace(START, position=position)))
            self.refused(m.Install(4, replace(START, terms=(position,))))
        self.refused(m.Install(2, START))  # its leader's term could not follow
        self.refused(m.Install(4, replace(START, visible=1 << 62)))
        self.refused(m.Heartbeat(4, HERE, 1, 1 << 62))
        self.refused(m.HeartbeatReply(4, HERE, 1, -1))
