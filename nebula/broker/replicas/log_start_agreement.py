"""LogStartAgreement: the replicas of a group agree where their logs begin, and calls wait until a majority has got there.

The furthest start that any replica has on disk is the goal of all (`RaftNode.start_goal`). A leader says its own start with its
heartbeats, a follower with its answers. So a start that a majority has survives the loss of any minority: a new leader hears of it from
the majority that confirms its leadership.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.model import NebulaError, NotLeading, Offset

if TYPE_CHECKING:
    from nebula.broker.replicas.listener import ReplicaListener
    from nebula.broker.replicas.replica import Replica

MAX_WAITS = 1000
"""DeleteRecords that wait for one partition's followers; each costs a connection its next answer already."""


class TooManyWaits(NebulaError):
    """So many calls wait for this partition's log to begin later that one more is refused."""

    code = "NEB-2110"


class LogStartAgreement:
    """The calls that wait for one log's start to move."""

    def __init__(self) -> None:
        self._waits: list[tuple[Offset, Deferred[Offset]]] = []

    def wait(self, offset: Offset) -> Deferred[Offset]:
        """Fires with the log's start once a majority's begins at `offset` or later; fails with NotLeading.

        :raises TooManyWaits: (at once) try again later.
        """
        self._waits = [row for row in self._waits if not row[1].called]  # given up by their callers
        if len(self._waits) >= MAX_WAITS:
            raise TooManyWaits(f"{MAX_WAITS} calls wait for the start of this log")
        done: Deferred[Offset] = Deferred()
        self._waits.append((offset, done))
        return done

    @property
    def waited_for(self) -> bool:
        return bool(self._waits)

    def advance(self, replica: Replica, listener: ReplicaListener) -> None:
        """Once a drain: report a log that begins before the goal, and answer the calls that waited for a majority."""
        raft = replica.raft
        if raft.start_goal and raft.start_goal > replica.log.log_start and raft.start_goal <= raft.commit.offset:
            listener.start_lags(replica)
        if self._waits and raft.lead is not None:
            agreed = raft.lead.agreed_start
            over = [done for offset, done in self._waits if offset <= agreed]
            self._waits = [row for row in self._waits if row[0] > agreed]
            for done in over:
                if not done.called:
                    # Not `log_start`, which may be on its way to a later deletion that can still be lost.
                    done.callback(agreed)

    def fail(self) -> None:
        """Fail all calls: leadership is lost, and the next leader knows where the log begins."""
        waits, self._waits = self._waits, []
        for _, done in waits:
            if not done.called:
                done.errback(NotLeading("the partition is led elsewhere now"))
