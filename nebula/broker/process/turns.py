"""Reactor turns (event-loop iterations): hooks at the end of each, and time slicing for long responses.

Work is done once per iteration, not once per message (hot path rule 1): everything read in one iteration becomes one
write, one sync round and one burst of responses.

A turn is bounded by time, whatever arrives at once. Work that comes in many short pieces is done at once until the turn
is full (`must_wait`). The rest waits in a `SlicedQueue`, or in its socket (`epoll.py`). Each queue, and each class
of sockets, then gets one time slice per turn, so that a burst delays only work of its own kind. The fast path runs
between two turns, so slices are short as long as the node keeps up (`SliceLength`).

Long responses share one queue (`Turns`), and one of them gets a slice per iteration. If each got a slice in every
iteration, a hundred reconnecting clients would block the reactor for a hundred slices. The node's own jobs run one at a
time, and need only `pause`.

Slices and periodic tasks that are due together would add up, so each waits briefly for a turn of its own
(`should_postpone`).
"""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from enum import IntEnum, auto
from heapq import merge
from math import inf
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python import log

from nebula.broker.process.clock import Clock, pause

MAX_PASSES = 8
"""How often hooks registered by hooks still run in the same turn: drain -> responses -> flush takes three."""
TIME_SLICE_S = 0.003
"""The most time that one kind of work gets in a turn. A turn's own overhead is a few per cent of it."""
SHORT_SLICE_S = 0.001
"""The time slice in steady state, where it sets the tail latency."""
BACKLOG_S = 0.1
"""A node is behind once work has been left over from each of its turns for so long."""
BUSY_TURN_S = 0.0005
"""The length from which a turn takes no work that can wait."""
OVERDUE_S, MAX_POSTPONED_S = 0.004, 0.03
"""The waits after which a task joins a busy turn that has no other task, and any turn."""


class SocketClass(IntEnum):
    """The sockets that share a time slice. A transport names its class in the attribute `socket_class`."""

    CLIENTS = auto()
    """The default."""
    BULK_PRODUCERS = auto()
    """Clients that have had to wait for the commit budget. One read of their requests can use up a slice."""
    LOGINS = auto()
    """Listening sockets, and connections before their first authenticated request."""
    PEERS = auto()
    GOSSIP = auto()


class TurnEndHooks:
    """The broker's additions to a Twisted reactor: a monotonic clock, and hooks that run at the end of each iteration.

    Rules: A hook runs before the reactor next waits for anything, wherever it was registered, in a timed call too. A
    hook that raises is logged and does not stop the others. Hooks that register hooks cannot keep the reactor
    from its sockets.
    """

    seconds = staticmethod(time.monotonic)
    """Twisted's timers use the wall clock, and stand still when that is set back."""

    def __init__(self) -> None:
        self._turn_end: list[Callable[[], None]] = []
        super().__init__()

    def at_turn_end(self, call: Callable[[], None]) -> None:
        """Run `call` once, at the end of this turn; from a timed call, before the reactor waits again."""
        self._turn_end.append(call)

    def _run_turn_end(self) -> None:
        for _ in range(MAX_PASSES):
            calls, self._turn_end = self._turn_end, []
            for call in calls:
                try:
                    call()
                except BaseException:  # as Twisted does for timed calls
                    log.err(None, "a callback at the end of an event-loop iteration failed")
            if not self._turn_end:
                return


def at_turn_end(reactor: Clock, call: Callable[[], object]) -> None:
    """Run `call` once, at the end of the current turn of `reactor`, or as soon as a reactor that is not ours can."""
    hook = getattr(reactor, "at_turn_end", None)
    if hook is not None:
        hook(call)
    else:
        reactor.callLater(0, call)


def turn_end(reactor: Clock) -> Deferred[None]:
    """Fires at the end of the current turn of `reactor`."""
    done: Deferred[None] = Deferred()
    at_turn_end(reactor, lambda: done.callback(None))
    return done


def turn_seconds(clock: Clock) -> float:
    """Return the length of the current turn so far; 0 if the reactor does not measure it, as in simulations."""
    measure = getattr(clock, "turn_seconds", None)
    return measure() if measure is not None else 0.0


class SliceLength:
    """Chooses the time slice of each turn: short while the node keeps up, and long while it works off a backlog,
    where the overhead of more turns would only add to the wait."""

    def __init__(self, seconds: float = TIME_SLICE_S) -> None:
        self.seconds = seconds
        self.has_work_left = False
        """Set by a queue or a class of sockets whose slice in this turn was too short."""
        self._caught_up_at = inf

    def end_turn(self, now: float) -> None:
        if not self.has_work_left:
            self._caught_up_at = now
        self.has_work_left = False
        self.seconds = SHORT_SLICE_S if now - self._caught_up_at < BACKLOG_S else TIME_SLICE_S


class SlicedQueue:
    """Short calls that are made in order at the end of this turn and of the next ones, for one time slice in each.
    Its users bound its length, usually to one call per connection or request."""

    log = Logger()

    def __init__(self, clock: Clock, slice_s: float | None = None) -> None:
        """:param slice_s: a fixed length of the slices, instead of the reactor's `SliceLength`."""
        self.clock = clock
        shared: SliceLength | None = getattr(clock, "slice_length", None) if slice_s is None else None
        self._length = shared or SliceLength(slice_s or TIME_SLICE_S)
        self._calls: deque[Callable[[], object]] = deque()
        self._is_scheduled = False
        self._slice_ends_at = inf

    def __len__(self) -> int:
        return len(self._calls)

    def add(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        if not self._is_scheduled:
            self._is_scheduled = True
            at_turn_end(self.clock, self._run_slice)

    def call(self, call: Callable[[], object]) -> None:
        """Make the call at once if the turn has time for it, and otherwise add it."""
        if self.must_wait():
            self.add(call)
        else:
            call()

    def visit[T](
        self, items: Iterable[T], call: Callable[[T], object], then: Callable[[], object] | None = None
    ) -> None:
        """Make a short call for each item, beginning at once if the turn has time. `then` follows the last."""
        rest = iter(items)

        def continue_visits() -> None:
            for item in rest:
                call(item)
                if self.must_wait():
                    return self.add(continue_visits)
            if then is not None:
                then()

        self.call(continue_visits)

    async def wait_for_slice(self) -> None:
        """Return once there is time for the caller's next piece of work."""
        if self.must_wait():
            granted: Deferred[None] = Deferred()
            self.add(lambda: granted.callback(None))
            await granted

    def must_wait(self) -> bool:
        """Return whether the caller's next piece of work has to wait in this queue:
        in one of its calls at the end of the slice, and elsewhere once the turn is full."""
        if self._slice_ends_at == inf:
            return turn_seconds(self.clock) > self._length.seconds
        return self.clock.seconds() >= self._slice_ends_at

    def _run_slice(self) -> None:
        self._slice_ends_at = self.clock.seconds() + self._length.seconds
        for _ in range(len(self._calls)):  # calls that add calls must not keep the turn from ending
            try:
                self._calls.popleft()()
            except Exception:
                self.log.failure("a call that waited for its time slice has failed")
            if self.must_wait():
                break
        is_used_up, self._slice_ends_at = self.must_wait(), inf
        self._is_scheduled = bool(self._calls)
        if self._calls and is_used_up:
            self._length.has_work_left = True
            self.clock.callLater(0, at_turn_end, self.clock, self._run_slice)
        elif self._calls:
            at_turn_end(self.clock, self._run_slice)


class PostponedTasks:
    """Gives each turn of a reactor about one of the tasks that can wait, the oldest first.
    A task that is postponed asks again in the next turn."""

    def __init__(self) -> None:
        self._oldest = self._next_oldest = inf
        """When the oldest task was due that the previous turn has postponed, and the same for this turn."""
        self._has_task = False

    def begin_turn(self) -> None:
        self._oldest, self._next_oldest, self._has_task = self._next_oldest, inf, False

    def admits(self, due: float, waited_s: float, turn_s: float) -> bool:
        has_room = turn_s <= BUSY_TURN_S or (waited_s >= OVERDUE_S and not self._has_task)
        if waited_s < MAX_POSTPONED_S and not (has_room and due <= self._oldest):
            self._next_oldest = min(self._next_oldest, due)
            return False
        self._oldest, self._has_task = inf, True
        return True


def should_postpone(clock: Clock, due: float) -> bool:
    """Return whether work that was `due` at that time should wait for the next turn."""
    tasks: PostponedTasks | None = getattr(clock, "postponed_tasks", None)
    return tasks is not None and not tasks.admits(due, clock.seconds() - due, turn_seconds(clock))


async def pause_for_own_turn(clock: Clock, seconds: float = 0.0) -> None:
    """Like `pause`, but end in a turn that has done little so far, if one comes soon."""
    due = clock.seconds() + seconds
    await pause(clock, seconds)
    while should_postpone(clock, due):
        await pause(clock)


class Once:
    """A deferred call that runs once, however often it is requested until then.
    `later` schedules it, as `Turns.soon` does."""

    def __init__(self, later: Callable[[Callable[[], None]], object], call: Callable[[], None]) -> None:
        self._later, self._call = later, call
        self._due = False

    def __call__(self) -> None:
        if not self._due:
            self._due = True
            self._later(self._run)

    def _run(self) -> None:
        self._due = False
        self._call()


class WaitList[T](list[Deferred[T]]):
    """A list of waiters for the same event."""

    def add(self) -> Deferred[T]:
        self.append(Deferred())
        return self[-1]

    def fire(self, result: T) -> None:
        """Fire all waiters. A waiter that is added meanwhile waits for the next time."""
        waiting, self[:] = list(self), []
        for each in waiting:
            each.callback(result)


class Turns:
    """A node's queue of long-running work.
    It has at most one entry per request in flight, which is bounded per connection."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.short_calls = SlicedQueue(clock)
        """The attempts of waiting requests, of which one record may wake thousands."""
        self.soon = self.short_calls.add
        self.changes = SlicedQueue(clock)
        """The rows of requests that change many topics, users or quotas."""
        self._line: deque[Deferred[None]] = deque()
        self._due: float | None = None
        """Since when the first in line has been waiting for a turn."""

    def next(self) -> Deferred[None]:
        """Fires in a later turn of the reactor, when all that asked before have had theirs."""
        waiter: Deferred[None] = Deferred()
        self._line.append(waiter)
        self._next_turn()
        return waiter

    def _next_turn(self) -> None:
        if self._due is None:
            self._due = self.clock.seconds()
            self.clock.callLater(0, self._go)

    def _go(self) -> None:
        if self._due is not None and should_postpone(self.clock, self._due):
            self.clock.callLater(0, self._go)
            return
        self._due = None
        self._line.popleft().callback(None)
        if self._line:
            self._next_turn()


class Pace:
    """Paces one long-running request: call `spend` for the work done, and `rest` when `spend` returns True."""

    SLICE = 2000
    """Units of work per reactor turn. A unit is about a microsecond, so a slice takes two or three milliseconds."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._left = self.SLICE

    @property
    def left(self) -> int:
        """The units of work that remain in this slice."""
        return self._left

    def spend(self, units: int) -> bool:
        """Count work done. Returns True if it is time to yield to other work."""
        self._left -= units
        return self._left <= 0

    async def rest(self) -> None:
        """Let the others have their turn."""
        await self._turns.next()
        self._left = self.SLICE

    async def through[T](self, items: Iterable[T], units: int) -> AsyncIterator[T]:
        """Iterate over a snapshot of `items`, yielding to other work in between. Each item costs `units`."""
        for item in list(items):
            yield item
            if self.spend(units):
                await self.rest()

    async def sort(self, items: Iterable[Any]) -> Iterator[Any]:
        """Sort a snapshot of `items` in slices. The result merges them, at about two units for each item."""
        rows = list(items)
        runs = []
        for first in range(0, len(rows), self.SLICE):
            runs.append(sorted(rows[first : first + self.SLICE]))
            if self.spend(len(runs[-1])):
                await self.rest()
        return merge(*runs)


class TimedPace(Pace):
    """Paces work that recurs in steady state, and so sets the tail latency. Its slices also end by the clock,
    because a unit takes several microseconds with cold CPU caches.
    """

    USUAL_SLICE_S = 0.002
    """The time that `SLICE` units take with warm caches."""
    MIN_UNITS = 300
    """Work that is never interrupted, so that small requests take one turn."""
    SHARE_OF_WAIT, MAX_SLICE_S = 0.2, 0.008
    """An overloaded node has few turns, so a slice grows to this share of its wait, up to this length."""

    def __init__(self, turns: Turns) -> None:
        super().__init__(turns)
        self._max_turn_s = SHORT_SLICE_S
        self._units = self.SLICE

    def spend(self, units: int) -> bool:
        self._left -= units
        return self._left <= 0 or (
            self._units - self._left >= self.MIN_UNITS and turn_seconds(self._turns.clock) > self._max_turn_s
        )

    async def rest(self) -> None:
        clock = self._turns.clock
        began = clock.seconds()
        await super().rest()
        slice_s = min(max(SHORT_SLICE_S, self.SHARE_OF_WAIT * (clock.seconds() - began)), self.MAX_SLICE_S)
        self._max_turn_s = turn_seconds(clock) + slice_s
        self._left = self._units = int(self.SLICE * max(1.0, slice_s / self.USUAL_SLICE_S))
