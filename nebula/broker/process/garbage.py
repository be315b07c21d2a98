"""GarbageCollection: collects reference cycles in steps whose length does not depend on the number of partitions.

Python collects when the number of objects has *grown* by a threshold, and then examines every object that is newer than
the previous collection. A node mostly *replaces* objects: the positions of its partitions, committed offsets, the rows
of reports. With 1,000 active partitions, such a collection finds up to 40,000 live objects, and takes 30 ms. So:

1. The youngest generation is collected after every few milliseconds of work, while it is small and in the CPU's caches.
2. Nearly all survivors are named tuples of numbers and strings, which cannot be part of a cycle. Python stops tracking
   only plain tuples of that kind. The C extension does it for named ones, so no collection examines them.
3. The middle generation holds the other survivors, and is collected when it has `MAX_MIDDLE_OBJECTS`.
4. The oldest generation cannot be collected in steps. That is done only if the heap has doubled and stays so, without
   new replicas to explain it. This bounds the memory of all cycles.
"""

import gc
import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Protocol

from nebula import native
from nebula.broker.lifecycle.service import NodeService

YOUNGEST, MIDDLE, OLDEST = range(3)
WORK_S = 0.01
"""Seconds of work in Python between two collections of the youngest generation."""
MAX_MIDDLE_OBJECTS = 2_000
"""A collection of so many takes one or two milliseconds."""
COUNT_AFTER_OBJECTS = 1_000
"""The growth after which the middle generation is counted before the next tick."""
HEAP_CHECK_TICKS, HEAP_CHECKS, MAX_HEAP_GROWTH = 60, 10, 2
"""All objects are examined if so many checks in a row find the heap larger by this factor. Backlogs pass sooner."""
NEVER = 2**31 - 1


class WorkTimer(Protocol):
    def repeat_after_work(self, seconds: float, call: Callable[[], None]) -> None: ...


def can_collect_in_steps() -> bool:
    """Whether the process has the C extension, three generations, and an allocator that counts its blocks.
    Python's incremental collector has no third threshold."""
    return native.EXTENSION is not None and gc.get_threshold()[OLDEST] > 0 and sys.getallocatedblocks() > 0


class GarbageCollection(NodeService):
    """The garbage collections of a node that has its own process. It requires `can_collect_in_steps`."""

    def __init__(self, reactor: WorkTimer, count_replicas: Callable[[], int]) -> None:
        self._reactor = reactor
        self._count_replicas = count_replicas
        self._untrack = partial(native.EXTENSION.untrack_tuples, partial(gc.get_objects, YOUNGEST))
        self._thresholds = gc.get_threshold()
        self._growth = self._ticks = 0
        self._max_replicas = -1
        self._needed_blocks = 0
        """The size of the heap after the latest full collection, or when the node had more replicas than ever."""
        self._recent_blocks: deque[int] = deque(maxlen=HEAP_CHECKS)

    def startService(self) -> None:
        super().startService()
        gc.callbacks.append(self._untrack)
        gc.set_threshold(self._thresholds[YOUNGEST], self._thresholds[MIDDLE], NEVER)
        self._reactor.repeat_after_work(WORK_S, self.collect_youngest)

    def stopService(self) -> None:
        if self.running:
            gc.callbacks.remove(self._untrack)
            gc.set_threshold(*self._thresholds)
        super().stopService()

    def collect_youngest(self) -> None:
        self._growth += gc.get_count()[YOUNGEST]
        gc.collect(YOUNGEST)
        if self._growth >= COUNT_AFTER_OBJECTS:
            self._limit_middle()

    def tick(self) -> None:
        self._limit_middle()
        self._ticks += 1
        if not self._ticks % HEAP_CHECK_TICKS:
            self._limit_heap()

    def _limit_middle(self) -> None:
        self._growth = 0
        if _count_objects(MIDDLE) >= MAX_MIDDLE_OBJECTS:
            gc.collect(MIDDLE)

    def _limit_heap(self) -> None:
        self._recent_blocks.append(sys.getallocatedblocks())
        if (replicas := self._count_replicas()) > self._max_replicas:
            self._max_replicas, self._needed_blocks = replicas, self._recent_blocks[-1]
        elif min(self._recent_blocks) > MAX_HEAP_GROWTH * self._needed_blocks:
            gc.collect(OLDEST)
            self._needed_blocks = sys.getallocatedblocks()
            self._recent_blocks.append(self._needed_blocks)


def _count_objects(generation: int) -> int:
    """Count without running bytecode while the list exists, so that no other thread runs (`native/src/tuples.h`)."""
    return sum(map(len, map(gc.get_objects, [generation])))
