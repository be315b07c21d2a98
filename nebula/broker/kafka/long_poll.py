"""LongPoll: a request that waits until there is enough to answer it with.

It watches partitions. When one of them has moved, the request is tried again, once a turn of the reactor, however many moved in it. When
the time is over it is answered with what there is. A client that goes away leaves nothing behind.

An attempt may take several turns. Only one is under way at a time, and another follows if a partition has moved meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, Protocol, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.process.clock import Timer
from nebula.broker.process.turns import Turns

MAX_WAIT_MS = 60_000
"""An answer waits no longer, whatever is asked: it still comes when its client's login has ended."""
A = TypeVar("A")
"""The answer."""


class WatchedPartition(Protocol):
    """What tells when it has moved."""

    def watch(self, wake: Callable[[], None]) -> None: ...
    def unwatch(self, wake: Callable[[], None]) -> None: ...


class LongPoll(Generic[A]):
    def __init__(
        self,
        turns: Turns,
        connection: KafkaConnection,
        attempt: Callable[[bool], tuple[A, bool] | Deferred[tuple[A, bool]]],
        finish: Callable[[A], A | Deferred[A]],
    ) -> None:
        """:param attempt: makes the answer as of now, and says whether it is enough. It is told whether this is the last attempt.
        :param finish: sees the answer that is given, and may take a moment."""
        self._turns = turns
        self._connection = connection
        self._attempt = attempt
        self._finish = finish
        self._watched: list[WatchedPartition] = []
        self._timer: Timer | None = None
        """None: the time is over."""
        self._waits = False
        """It is neither answered nor given up."""
        self._trying = False
        """An attempt is under way."""
        self._due = False
        """A partition has moved since the latest attempt began."""
        self._done: Deferred[A] = Deferred(self._cancelled)

    def wait(
        self, watched: Sequence[WatchedPartition], max_wait_ms: int, first: Deferred[tuple[A, bool]] | None = None
    ) -> Deferred[A]:
        """Wait for these partitions. Fires with the answer; never, if the client has gone. `first`: an attempt that is under way."""
        self._waits = True
        self._watched = list(watched)
        for partition in watched:
            partition.watch(self._wake)
        self._connection.at_close.add(self._left)
        self._timer = self._turns.clock.callLater(max(0, min(max_wait_ms, MAX_WAIT_MS)) / 1000, self._expire)
        if first is not None:
            self._follow(first, last=False)
        return self._done

    def _wake(self) -> None:
        if not self._due:
            self._due = True
            self._turns.soon(self._look)

    def _expire(self) -> None:
        self._timer = None
        self._look()

    def _look(self) -> None:
        last = self._timer is None
        if self._waits and not self._trying and (self._due or last):
            self._due = False
            outcome = self._attempt(last)
            if isinstance(outcome, Deferred):
                self._follow(outcome, last)
            elif outcome[1] or last:
                self._give(outcome[0])

    def _follow(self, attempt: Deferred[tuple[A, bool]], last: bool) -> None:
        def tried(outcome: tuple[A, bool]) -> None:
            self._trying = False
            if self._waits and (outcome[1] or last):
                self._give(outcome[0])
            else:
                self._look()

        def failed(failure: Failure) -> None:
            self._release()
            if not self._done.called:
                self._done.errback(failure)

        self._trying = True
        attempt.addCallback(tried).addErrback(failed)

    def _give(self, answer: A) -> None:
        self._release()
        finished = self._finish(answer)
        if isinstance(finished, Deferred):
            finished.addCallback(self._answer)
        else:
            self._answer(finished)

    def _answer(self, answer: A) -> None:
        if not self._done.called:
            self._done.callback(answer)

    def _cancelled(self, _done: Any) -> None:
        self._release()

    def _left(self) -> None:
        """The client has gone. The answer that never comes must not keep its connection in memory."""
        self._release()
        self._done = Deferred()

    def _release(self) -> None:
        """Wait for nothing any more."""
        self._waits = False
        for partition in self._watched:
            partition.unwatch(self._wake)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._connection.at_close.discard(self._left)
