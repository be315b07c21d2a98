"""The atlas keeps the faults of a storm within what a cluster must survive.

1. A node has one fault at a time.
2. Few nodes have a fault at the same time, or all of them have the same one.
3. A disk may lose what it had synced only while no other node has a fault, and the others have all records.
   Until that node has them again, no other disk loses anything.
4. While a partial failure or a link outage lasts, no other fault begins, so that a majority is healthy.

Nodes that are killed, frozen or cut off lose nothing that they acknowledged. So rules 1 and 2 are not about safety:
they let the cluster do some work, and leave a time line that people can follow.
"""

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
        self._faulty: set[str] = set()
        self._is_losing_data = False
        """Whether the chosen node is about to lose data, so that no other may be chosen."""
        self._exclusive: set[str] = set()
        """The nodes of a partial failure or a link outage."""
        self._recovering = ""
        """The node that has lost data, and has not recovered it yet."""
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
            free = sorted(set(wanted or self._nodes) - self._faulty)
            takes_all = count >= len(self._nodes)
            if self._is_losing_data or ((alone or loses or takes_all) and self._faulty) or (loses and self._recovering):
                return ()
            if self._exclusive or (exclusive and (self._faulty or self._recovering)):
                return ()
            if not takes_all and (len(self._faulty) + count > self._max_faults or len(free) < count):
                return ()
            chosen = tuple(free if takes_all else rng.sample(free, count))
            self._faulty |= set(chosen)
            self._is_losing_data = loses
            self._exclusive = set(chosen if exclusive else ())
            self._recovering = chosen[0] if loses else self._recovering
            return chosen

    def take_this(self, name: str) -> bool:
        """Reserve a specific node, for example to restart it. Return False if it has a fault."""
        with self._lock:
            if name in self._faulty:
                return False
            self._faulty.add(name)
            return True

    def lost(self) -> None:
        """Record that the data loss has happened, so that other nodes may have faults again."""
        with self._lock:
            self._is_losing_data = False

    def whole(self, name: str) -> None:
        """Record that a node has recovered the records that it had lost."""
        with self._lock:
            self._recovering = "" if self._recovering == name else self._recovering

    def give(self, names: Sequence[str]) -> None:
        """Record that these nodes no longer have a fault."""
        with self._lock:
            self._faulty -= set(names)
            self._exclusive -= set(names)
            self._is_losing_data = False
            self._calm_since = time.monotonic()

    def has(self, name: str) -> bool:
        """Whether this node has a fault."""
        with self._lock:
            return name in self._faulty

    def calm_since(self, when: float) -> bool:
        """Whether no node has had a fault since `when`, in seconds of `time.monotonic`."""
        with self._lock:
            return not self._faulty and not self._recovering and self._calm_since <= when
