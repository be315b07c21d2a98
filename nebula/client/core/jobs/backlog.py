"""The records that a worker has fetched and not finished, and the order in which its handlers may have them.

The core adds records, and handlers take them in the program's threads or tasks,
so that a record costs no call into the core.

Rules:

1. Of the records with one ordering key, only the oldest is ready, running or paused for a retry.
   The others are blocked.
2. A record that is not finished never lets a later one of its key run, unless that was fetched anew.
3. Each record that leaves the backlog, finished or not, is appended to `settled` once.
4. The core wakes one idle handler for new records, and each woken handler wakes more while records remain. Short
   records are then finished by a few handlers, without a thread switch for each.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Hashable, Iterable
from heapq import heapify, heappop, heappush
from typing import Any

from nebula.client.core.loop import HostLock
from nebula.client.core.records.building import Message
from nebula.records.retries import RetryState


class WorkItem:
    """One record in the backlog."""

    __slots__ = (
        "delay",
        "dropped",
        "failing_since",
        "failures",
        "finished",
        "history",
        "job",
        "key",
        "number",
        "outages",
        "record",
        "rejected",
        "relocked",
        "source",
        "started",
    )

    def __init__(self, record: Message, source: Any, key: Hashable) -> None:
        self.record = record
        self.job = record
        """The record for the handler. For a record of a retry topic, that is the original one."""
        self.history: RetryState | None = None
        """The earlier attempts of a job that comes from a retry topic."""
        self.source = source
        """The state of its partition, which only the core uses."""
        self.key = key
        """The ordering key; None if the record is independent of all others."""
        self.number = 0
        """The record's place in the order of starts: `Backlog.add` adds its place in the order of arrival."""
        self.started = False
        self.finished = False
        self.dropped = False
        """Whether it is given up to another member while it runs. It is then not retried here."""
        self.failures = 0
        """The failed attempts in this worker that count against the record."""
        self.failing_since: float | None = None
        """The time of its first failure, on the core's clock. Postponing the record moves it."""
        self.outages = 0
        """The attempts that failed because the cluster was unavailable."""
        self.delay: float | None = None
        """Seconds for which a queue withholds a job that has failed. None: the job has not failed, so its delivery does
        not count.
        """
        self.relocked = False
        """Whether a queue has delivered the job again meanwhile. Its lock was lost, so another worker may have run
        it.
        """
        self.rejected = False
        """Whether a queue gives the job up if it is settled unfinished."""


class Backlog:
    """Hands out the oldest record that is not blocked. Any thread may call its methods."""

    def __init__(self, lock: HostLock) -> None:
        self._lock = lock
        self._count = 0
        self.is_closed = False
        self._ready: list[tuple[int, WorkItem]] = []
        self._running: set[WorkItem] = set()
        self._paused: set[WorkItem] = set()
        self._blocked: dict[Hashable, deque[WorkItem] | None] = {}
        """For each key with a ready, running or paused record, the records behind it."""
        self._idle: list[Callable[[], object]] = []
        """The function that wakes each idle handler. The last to become idle is woken first."""
        self.settled: deque[WorkItem] = deque()
        """The records that have left the backlog. The core removes them from here."""

    @property
    def ready(self) -> int:
        """How many records a handler could take now."""
        return 0 if self.is_closed else len(self._ready)

    def running(self) -> list[WorkItem]:
        """The records that handlers have."""
        with self._lock:
            return list(self._running)

    def add(self, items: Iterable[WorkItem], paused: Container[WorkItem] = ()) -> None:
        """Add records. Those in `paused` wait for `resume`, unless they wait for an earlier record of their key."""
        blocked = self._blocked
        with self._lock:
            for item in items:
                self._count += 1
                item.number += self._count
                key = item.key
                if key is None or key not in blocked:
                    if key is not None:
                        blocked[key] = None
                    if item in paused:
                        self._paused.add(item)
                    else:
                        heappush(self._ready, (item.number, item))
                elif (behind := blocked[key]) is None:
                    blocked[key] = deque((item,))
                else:
                    behind.append(item)

    def take(self) -> WorkItem | None:
        """The next record for a handler; None if none is ready."""
        with self._lock:
            if not self._ready or self.is_closed:
                return None
            item = heappop(self._ready)[1]
            item.started = True
            self._running.add(item)
            return item

    def add_idle_handler(self, wake: Callable[[], object]) -> bool:
        """Call `wake` when a record may be ready, or the backlog is closed. False: that is so already."""
        with self._lock:
            if self._ready or self.is_closed:
                return False
            self._idle.append(wake)
            return True

    def wake_handlers(self, count: int) -> None:
        """Wake up to `count` idle handlers, but no more than records are ready."""
        if self._ready:
            with self._lock:
                woken = [self._idle.pop() for _ in range(min(count, len(self._ready), len(self._idle)))]
            for wake in woken:
                wake()

    def settle(self, item: WorkItem, finished: bool = True) -> None:
        """A running record leaves the backlog, and the next one of its key becomes ready."""
        with self._lock:
            item.finished = finished
            self._leave(item)
            self._running.remove(item)

    def pause(self, item: WorkItem) -> None:
        """A running record has failed. It blocks its key until `resume` makes it ready again."""
        with self._lock:
            if item.dropped:
                self._leave(item)
            else:
                self._paused.add(item)
            self._running.remove(item)

    def resume(self, item: WorkItem) -> None:
        """Make a paused record ready, unless it was dropped meanwhile."""
        with self._lock:
            if item in self._paused:
                self._paused.remove(item)
                heappush(self._ready, (item.number, item))

    def drop(self, chosen: Callable[[WorkItem], bool]) -> None:
        """Remove records that go to other members. Those that are running may still finish."""
        with self._lock:
            for key, behind in self._blocked.items():
                if behind:
                    self.settled.extend(filter(chosen, behind))
                    self._blocked[key] = deque(each for each in behind if not chosen(each))
            for item in filter(chosen, self._running):
                item.dropped = True
            waiting = list(filter(chosen, [*(item for _number, item in self._ready), *self._paused]))
            self._ready = [each for each in self._ready if not chosen(each[1])]
            heapify(self._ready)
            self._paused.difference_update(waiting)
            for item in waiting:
                self._leave(item)

    def close(self) -> None:
        """Drop all records, hand out no more, and wake all idle handlers."""
        self.is_closed = True
        self.drop(lambda _item: True)
        with self._lock:
            woken, self._idle = self._idle, []
        for wake in woken:
            wake()

    def _leave(self, item: WorkItem) -> None:
        self.settled.append(item)
        if item.key is not None:
            if behind := self._blocked[item.key]:
                following = behind.popleft()
                heappush(self._ready, (following.number, following))
            else:
                del self._blocked[item.key]
