"""Visits a node's replicas round-robin, some at a time, so that no pass takes long even with many thousands."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nebula.broker.replicas.replica import Replica
from nebula.model import GroupID

REPLICAS_PER_PASS = 500
"""The maximum number of replicas per pass, which takes a few milliseconds."""


class Rounds:
    """A cursor for one periodic task that visits all replicas."""

    def __init__(self, groups: Mapping[GroupID, Replica]) -> None:
        """`groups`: all replicas of the node; they may come and go."""
        self._groups = groups
        self._next = 0

    def some(self) -> Iterator[Replica]:
        """The next replicas, or all if they are few. If the caller stops early, the next call continues from there."""
        rows = list(self._groups.values())
        for _ in range(min(len(rows), REPLICAS_PER_PASS)):
            replica = rows[self._next % len(rows)]
            self._next = (self._next + 1) % len(rows)
            yield replica
