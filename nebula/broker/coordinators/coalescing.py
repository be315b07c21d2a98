"""Coalescer: merges concurrent requests with the same key into one operation."""

from collections.abc import Awaitable, Callable, Iterable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure


class Coalescer[K, T, R]:
    """Runs one operation at a time for each key.
    An operation takes the items of all requests that arrived before it began.

    A request never shares an operation that had begun before it arrived, so its result is never older than the request.
    The callers bound the number of requests.
    """

    def __init__(
        self, ready: Callable[[K], Awaitable[object]], operation: Callable[[K, list[T]], Awaitable[R]]
    ) -> None:
        """Each `operation` begins when `ready` has returned. An error of either fails all requests that it was for."""
        self._ready = ready
        self._operation = operation
        self._waiting: dict[K, list[tuple[Iterable[T], Deferred[R]]]] = {}
        """The requests for the next operation. A key is present while one of its operations is in progress."""

    def submit(self, key: K, items: Iterable[T]) -> Deferred[R]:
        """Fire with the result of the next operation for `key`, which includes `items`."""
        done: Deferred[R] = Deferred()
        if key in self._waiting:
            self._waiting[key].append((items, done))
        else:
            self._waiting[key] = [(items, done)]
            Deferred.fromCoroutine(self._run(key))
        return done

    async def _run(self, key: K) -> None:
        while self._waiting[key]:
            result: R | Failure
            try:
                try:
                    await self._ready(key)
                finally:
                    requests, self._waiting[key] = self._waiting[key], []
                result = await self._operation(key, [item for items, _done in requests for item in items])
            except Exception:
                result = Failure()
            for _items, done in requests:
                done.callback(result)
        del self._waiting[key]
