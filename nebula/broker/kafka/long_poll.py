"""A request that waits until there is enough data for its response.

The request watches partitions and is retried when one of them changes, at most once per reactor turn. At the timeout it
responds with the available data. A disconnect releases all its state.

An attempt may span several reactor turns. Only one runs at a time, and another follows if a partition changed
meanwhile.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.process.clock import Timer
from nebula.broker.process.turns import Turns

MAX_WAIT_MS = 60_000
"""The maximum wait, whatever the client requests: a response is still sent after the client's session has expired."""


class WatchedPartition(Protocol):
    """A partition that notifies watchers when it changes."""

    def watch(self, wake: Callable[[], None]) -> None: ...
    def unwatch(self, wake: Callable[[], None]) -> None: ...


class LongPoll[A]:
    def __init__(
        self,
        turns: Turns,
        connection: KafkaConnection,
        attempt: Callable[[bool], tuple[A, bool] | Deferred[tuple[A, bool]]],
        finish: Callable[[A], A | Deferred[A]],
    ) -> None:
        """:param attempt: builds the response and returns whether it is sufficient. Its argument is True for the last
        attempt.
        :param finish: post-processes the final response, possibly asynchronously.
        """
        self._turns = turns
        self._connection = connection
        self._attempt = attempt
        self._finish = finish
        self._watched: list[WatchedPartition] = []
        self._timer: Timer | None = None
        """The timer of the timeout; None once it has expired."""
        self._waits = False
        """True until the request is completed or abandoned."""
        self._trying = False
        """Whether an attempt is in progress."""
        self._due = False
        """Whether a partition has changed since the latest attempt began."""
        self._done: Deferred[A] = Deferred(self._on_cancel)

    def wait(
        self, watched: Sequence[WatchedPartition], max_wait_ms: int, first: Deferred[tuple[A, bool]] | None = None
    ) -> Deferred[A]:
        """Watch the partitions and fire with the response; never fire if the client disconnects.
        `first` is an attempt in progress."""
        self._waits = True
        self._watched = list(watched)
        for partition in watched:
            partition.watch(self._wake)
        self._connection.at_close.add(self._left)
        self._timer = self._turns.clock.callLater(max(0, min(max_wait_ms, MAX_WAIT_MS)) / 1000, self._expire)
        if first is not None:
            self._follow(first, last=False)
        return self._done

    def attempt_now(self) -> None:
        """Make an attempt at once, for a caller that needs to know what the request has left for others."""
        self._due = True
        self._try_attempt()

    def _wake(self) -> None:
        if not self._due:
            self._due = True
            self._turns.soon(self._try_attempt)

    def _expire(self) -> None:
        self._timer = None
        self._turns.short_calls.call(self._try_attempt)

    def _try_attempt(self) -> None:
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
                self._try_attempt()

        def failed(failure: Failure) -> None:
            self._release()
            if not self._done.called:
                self._done.errback(failure)

        self._trying = True
        attempt.addCallback(tried).addErrback(failed)

    def _give(self, response: A) -> None:
        self._release()
        finished = self._finish(response)
        if isinstance(finished, Deferred):
            finished.addCallback(self._answer)
        else:
            self._answer(finished)

    def _answer(self, response: A) -> None:
        if not self._done.called:
            self._done.callback(response)

    def _on_cancel(self, _done: Any) -> None:
        self._release()

    def _left(self) -> None:
        """Handle a disconnect. The unfired Deferred must not keep the connection in memory."""
        self._release()
        self._done = Deferred()

    def _release(self) -> None:
        """Stop watching the partitions, the timer and the connection."""
        self._waits = False
        for partition in self._watched:
            partition.unwatch(self._wake)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._connection.at_close.discard(self._left)
