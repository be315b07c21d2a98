"""Holds the messages for groups whose creation this node has not applied yet."""

from dataclasses import replace

from nebula.model import GroupID, Voter
from nebula.raft.messages import Append, Install, RaftMessage

GROUPS, MESSAGES = 1000, 8
"""A topic with many partitions, and the last few messages for each."""
BYTES = 16 << 20
"""Memory for the records in all held messages: enough for the first writes to a new topic. It needs a bound,
because a node that comes back after partitions were made without it is sent up to 4 MiB for each at once."""

EarlyMessage = tuple[Voter, RaftMessage]


class EarlyMessages:
    """Messages about groups that are not here yet: a peer may have applied a group's creation sooner than this node.

    They are kept until the replica is made, because a lost vote would cost the group an election timeout without
    leader. Whatever does not fit is dropped, as a network may do: Raft sends it again.
    """

    def __init__(self) -> None:
        self._rows: dict[GroupID, list[EarlyMessage]] = {}
        self.size = 0
        """Bytes of records."""

    def keep(self, sender: Voter, group: GroupID, message: RaftMessage) -> None:
        """Buffer `message` for `group`. If the buffer is full, the oldest messages are dropped."""
        if isinstance(message, Install):
            return  # its snapshot may be large, and no replica that is new needs it at once
        if isinstance(message, Append):
            if message.run.size > BYTES // 4:
                return
            # A copy: what came is a view into a frame, which may hold many more messages, and would stay for this one.
            run = message.run._replace(chunks=tuple(bytes(chunk) for chunk in message.run.chunks))
            message = replace(message, run=run)
            self.size += run.size
        rows = self._rows.setdefault(group, [])
        rows.append((sender, message))
        if len(rows) > MESSAGES:
            self.size -= _size(rows.pop(0))
        while len(self._rows) > GROUPS or self.size > BYTES:
            self.take(next(iter(self._rows)))

    def take(self, group: GroupID) -> list[EarlyMessage]:
        """Remove and return the messages for `group`, oldest first."""
        rows = self._rows.pop(group, [])
        self.size -= sum(map(_size, rows))
        return rows

    def forget_before(self, group: GroupID) -> None:
        """Drop the messages for groups below `group`.
        Groups are created in order, so these will never be on this node."""
        while self._rows and (oldest := next(iter(self._rows))) < group:
            self.take(oldest)


def _size(row: EarlyMessage) -> int:
    message = row[1]
    return message.run.size if isinstance(message, Append) else 0
