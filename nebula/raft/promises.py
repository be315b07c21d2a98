"""The check of each message as it leaves a node: it must promise nothing that a power failure could take back.

The roles build their messages, and the node holds them back. This check depends on neither, and is always on.
"""

from nebula.model import Position, Term, Voter
from nebula.raft import messages as m


def broken_promise(
    to: Voter, message: m.RaftMessage, term: Term, stored: m.Ballot, persisted: Position, may_have_forgotten: bool
) -> str:
    """The rule that sending this message would break; empty if there is none.

    :param term: the current term.
    :param stored: the ballot that is on disk.
    :param persisted: the position up to which the log is on disk.
    :param may_have_forgotten: the log may have reached further before corruption.
    """
    if isinstance(message, (m.PreVote, m.PreVoteReply)) or message.term < stored.term:
        return ""  # a pre-vote promises nothing, and the stored ballot says nothing about an earlier term
    if message.term > stored.term:
        return "durability rule 2: its term is not on disk"
    if isinstance(message, m.VoteReply) and message.granted:
        if stored.voted_for != to:
            return "durability rule 2: its vote is not on disk"
        if may_have_forgotten and not message.if_unanimous:
            return "durability rule 13: its vote would count toward a majority"
    # The leader of a later term may have truncated the log since the message was built.
    if isinstance(message, (m.AppendReply, m.HeartbeatReply)) and message.match > persisted and message.term == term:
        return f"durability rule 1: the log is on disk only up to {persisted}"
    return ""
