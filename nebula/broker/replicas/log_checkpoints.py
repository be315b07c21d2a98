"""LogCheckpoints: chooses the replicas whose logs get a new checkpoint, which shortens the next start."""

from collections import deque
from collections.abc import Mapping
from itertools import islice

from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.rounds import Rounds
from nebula.model import GroupID

CHECKPOINT_BYTES = 1 << 20
"""Bytes written between checkpoints, which cost two fsyncs each. This is roughly the most that a start has to read."""
CHECKPOINTS_PER_TICK = 8
"""The maximum number of checkpoints that are chosen at once. They share a queue with other background work."""


class LogCheckpoints:
    """Rotates checkpoints among the replicas, so that a few busy ones cannot starve the rest."""

    def __init__(self, groups: Mapping[GroupID, Replica], drain: Drain) -> None:
        self._rounds = Rounds(groups)
        self._drain = drain
        self._chosen: deque[tuple[Replica, int]] = deque()

    def choose(self, at_least: int) -> None:
        """Queue a few replicas to which `at_least` bytes came since their last checkpoint."""
        due = ((replica, at_least) for replica in self._rounds.some() if replica.is_save_due(at_least))
        self._chosen.extend(islice(due, CHECKPOINTS_PER_TICK - len(self._chosen)))

    def begin_next(self) -> None:
        """Begin the checkpoint of the first queued replica, if there is one."""
        if self._chosen:
            replica, at_least = self._chosen.popleft()
            self._drain.call_replica(replica, replica.save_soon, at_least)

    def begin_all(self) -> None:
        while self._chosen:
            self.begin_next()
