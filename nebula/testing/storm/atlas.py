"""The atlas keeps the faults of a storm within what a cluster must survive.

1. A node has one fault at a time.
2. Few nodes have a fault at the same time, or all of them have the same one.
3. A disk may lose what it had synced only while no other node has a fault, and the others have all records.
   Until that node has them again, no other disk loses anything.
4. While a partial failure or a link outage lasts, no other fault begins, so that a majority is healthy.

Nodes that are killed, frozen or cut off lose nothing that they acknowledged. So rules 1 and 2 are not about safety:
they let the cluster do some work, and leave a time line that people can follow.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from random import Random
from threading import Lock


class Atlas:
    """Knows which nodes have a fault. Every thread may use it."""

    def __init__(self, nodes: Sequence[str], most: int = 2) -> None:
        """`most` nodes may have a fault at the same time."""
        self._nodes = tuple(nodes)
        self._max_faults = most
        self._taken: set[str] = set()
        self._alone = False
        """The node that is taken is about to lose something, and no other may be taken."""
        self._exclusive: set[str] = set()
        """The nodes of a partial failure or a link outage."""
        self._weak = ""
        """The node whose disk has lost something that it does not have again yet."""
        self._calm_since = time.monotonic()
        self._lock = Lock()

    def take(
        self,
        rng: Random,
        count: int = 1,
        alone: bool = False,
        loses: bool = False,
        exclusive: bool = False,
        wanted: Sequence[str] = (),
    ) -> tuple[str, ...]:
        """Choose nodes for a fault; none if there may be no such fault now.

        `alone`: only if no other node has a fault. `loses`: it will lose records that it has synced; `lost` and `whole`
        must follow. `exclusive`: only if all nodes are whole, and no other fault begins until these nodes are given
        back. `wanted`: only these nodes may be chosen.
        """
        with self._lock:
            free = sorted(set(wanted or self._nodes) - self._taken)
            all_of_them = count >= len(self._nodes)
            if self._alone or ((alone or loses or all_of_them) and self._taken) or (loses and self._weak):
                return ()
            if self._exclusive or (exclusive and (self._taken or self._weak)):
                return ()
            if not all_of_them and (len(self._taken) + count > self._max_faults or len(free) < count):
                return ()
            chosen = tuple(free if all_of_them else rng.sample(free, count))
            self._taken |= set(chosen)
            self._alone = loses
            self._exclusive = set(chosen if exclusive else ())
            self._weak = chosen[0] if loses else self._weak
            return chosen

    def take_this(self, name: str) -> bool:
        """Take a node to look after it. False if it has a fault."""
        with self._lock:
            if name in self._taken:
                return False
            self._taken.add(name)
            return True

    def lost(self) -> None:
        """The disk has lost its records, so other nodes may have faults again."""
        with self._lock:
            self._alone = False

    def whole(self, name: str) -> None:
        """A node that had lost records has them all again."""
        with self._lock:
            self._weak = "" if self._weak == name else self._weak

    def give(self, names: Sequence[str]) -> None:
        """Record that these nodes no longer have a fault."""
        with self._lock:
            self._taken -= set(names)
            self._exclusive -= set(names)
            self._alone = False
            self._calm_since = time.monotonic()

    def has(self, name: str) -> bool:
        """Whether this node has a fault."""
        with self._lock:
            return name in self._taken

    def calm_since(self, when: float) -> bool:
        """Whether no node has had a fault since `when`, in seconds of `time.monotonic`."""
        with self._lock:
            return not self._taken and not self._weak and self._calm_since <= when
