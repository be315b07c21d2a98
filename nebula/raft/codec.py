"""Raft messages as bytes: a fixed head per kind, then a run's batches uncopied."""

import struct

from nebula.model import OFFSETS, TERMS, Buffer, DecodeError, GroupID, Offset, Position, Term
from nebula.raft import messages as m
from nebula.raft.messages import RaftMessage
from nebula.records.entries import Run, StartRecord

HEAD = struct.Struct(">BIq")
"""Kind, group, term."""
POSITION = struct.Struct(">qq")
GRANT = struct.Struct(">B")
IF_UNANIMOUS = 2
"""The code of a vote that counts only if all voters grant theirs; an ordinary vote has 1."""
ROUND = struct.Struct(">qqq")
BEAT = struct.Struct(">qqqqq")
BEAT_REPLY = struct.Struct(">qqqqq")
REJECTION = struct.Struct(">qqqqq")
APPEND = struct.Struct(">qqqqqqq")
PREVOTE, PREVOTE_REPLY, VOTE, VOTE_REPLY, APPEND_, REPLY, REJECT, HEARTBEAT, HEARTBEAT_REPLY, INSTALL, TIMEOUT = range(
    11
)
_LASTS: dict[type, int] = {m.PreVote: PREVOTE, m.Vote: VOTE}
_GRANTS: dict[type, int] = {m.PreVoteReply: PREVOTE_REPLY, m.VoteReply: VOTE_REPLY}


def encode(group: GroupID, message: RaftMessage) -> list[Buffer]:
    """Chunks of one message; record bytes are the run's own buffers."""
    if isinstance(message, m.Append):
        head = HEAD.pack(APPEND_, group, message.term) + APPEND.pack(
            *message.prev, *message.commit, *message.run.end, message.round
        )
        return [head, *message.run.chunks]
    if isinstance(message, m.AppendReply):
        return [HEAD.pack(REPLY, group, message.term) + ROUND.pack(*message.match, message.round)]
    if isinstance(message, m.Heartbeat):
        beat = BEAT.pack(*message.commit, message.round, message.start, message.settled)
        return [HEAD.pack(HEARTBEAT, group, message.term) + beat]
    if isinstance(message, m.HeartbeatReply):
        reply = BEAT_REPLY.pack(*message.match, message.round, message.start, message.compacted)
        return [HEAD.pack(HEARTBEAT_REPLY, group, message.term) + reply]
    return [_encode_other(group, message)]


def _encode_other(group: GroupID, message: RaftMessage) -> bytes:
    if isinstance(message, (m.PreVote, m.Vote)):
        return HEAD.pack(_LASTS[type(message)], group, message.term) + POSITION.pack(*message.last)
    if isinstance(message, (m.PreVoteReply, m.VoteReply)):
        grant = IF_UNANIMOUS if message.granted and message.if_unanimous else message.granted
        return HEAD.pack(_GRANTS[type(message)], group, message.term) + GRANT.pack(grant)
    if isinstance(message, m.AppendReject):
        body = REJECTION.pack(*message.last_common, message.round, *message.prev)
        return HEAD.pack(REJECT, group, message.term) + body
    if isinstance(message, m.Install):
        return HEAD.pack(INSTALL, group, message.term) + message.start.encode()
    assert isinstance(message, m.TimeoutNow)
    return HEAD.pack(TIMEOUT, group, message.term)


def decode(view: memoryview) -> tuple[GroupID, RaftMessage]:
    """Decode one message. :raises DecodeError: its bytes are not valid."""
    try:
        kind, group, term = HEAD.unpack_from(view)
        if term not in TERMS:
            raise DecodeError(f"term {term}")
        if kind == APPEND_:
            pt, po, ct, co, et, eo, round_ = APPEND.unpack_from(view, HEAD.size)
            data = view[HEAD.size + APPEND.size :]
            run = Run((data,) if len(data) else (), _checked_position(et, eo), len(data))
            return group, m.Append(term, _checked_position(pt, po), run, _checked_position(ct, co), round_)
        if kind == REPLY:
            t, o, round_ = ROUND.unpack(view[HEAD.size :])
            return group, m.AppendReply(term, _checked_position(t, o), round_)
        return group, _decode_other(kind, term, view[HEAD.size :])
    except (struct.error, KeyError) as bad:
        raise DecodeError(f"not a Raft message: {bad}") from bad


def _checked_position(term: Term, offset: Offset) -> Position:
    """Return the position. :raises DecodeError: its term or offset is out of range."""
    if term not in TERMS or offset not in OFFSETS:
        raise DecodeError(f"the position {offset}@{term}")
    return Position(term, offset)


def _install(term: Term, start: StartRecord) -> RaftMessage:
    """The log that is installed must leave room for the leader's own term, and for what it appends."""
    if _checked_position(*start.position).term > term or start.visible >= OFFSETS.stop:
        raise DecodeError(f"in term {term}, a log that begins at {start.position}, for consumers at {start.visible}")
    for position in start.terms:
        _checked_position(*position)
    return m.Install(term, start)


def _decode_other(kind: int, term: int, body: memoryview) -> RaftMessage:
    if kind == REJECT:
        t, o, round_, pt, po = REJECTION.unpack(body)
        prev = Position(pt, po)
        return m.AppendReject(
            term, _checked_position(t, o), round_, prev if prev == m.NO_POSITION else _checked_position(*prev)
        )
    if kind == HEARTBEAT:
        t, o, round_, start, settled = BEAT.unpack(body)
        return m.Heartbeat(term, _checked_position(t, o), round_, _checked_position(0, start).offset, settled)
    if kind == HEARTBEAT_REPLY:
        t, o, round_, start, compacted = BEAT_REPLY.unpack(body)
        return m.HeartbeatReply(term, _checked_position(t, o), round_, _checked_position(0, start).offset, compacted)
    if kind in (PREVOTE, VOTE):
        last = _checked_position(*POSITION.unpack(body))
        return m.PreVote(term, last) if kind == PREVOTE else m.Vote(term, last)
    if kind in (PREVOTE_REPLY, VOTE_REPLY):
        grant = GRANT.unpack(body)[0]
        return (m.PreVoteReply if kind == PREVOTE_REPLY else m.VoteReply)(term, grant > 0, grant == IF_UNANIMOUS)
    if kind == INSTALL:
        return _install(term, StartRecord.decode(body))
    if kind == TIMEOUT:
        return m.TimeoutNow(term)
    raise DecodeError(f"unknown Raft message kind {kind}")
