"""Requests to the bucket. They run on threads of their own, so the reactor never waits for the store (tier rule 8).

A failed request is repeated up to five times within about a second. After that, a partition tries again with pauses of
up to a minute. An upload of 128 KiB or more is given up after five minutes. Up to four run at once, and fewer while
they take over a minute, so a link of 256 kbit/s is enough for an object of 8 MiB.

These are the regular requests:

- An upload takes one PUT, and one GET of the ID object.
- A partition's description takes one PUT and one GET. It is written after a change of its leader, log start or configs,
  and after its uploads, at most once in 10 s.
- A new leader takes one LIST for every 1,000 objects of the partition. It lists again an hour later, and then daily.
- Each node takes one LIST and two GETs a minute. The lease, and each topic whose positions have changed, take one PUT
  and one GET a minute.

A deletion of up to 1,000 objects takes one GET of the ID object, and one bulk deletion. `nebula tier check` and
`nebula tier adopt` take one GET for the end of each object; a check stops after 20 s, and the next one continues. A
partition with a missing object takes one LIST every minute at first, and later every hour, or every 10 s while a
consumer waits.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from twisted.internet.defer import Deferred

from nebula.broker.disk.system import Thread
from nebula.buckets import ObjectMissing, ObjectStore, StoreError

StoreOperation = Literal["get", "put", "list", "delete"]
THREADS = 4
"""The number of threads in each of the three pools: downloads, uploads, and other requests."""
MAX_CONSECUTIVE_FAILURES = 3
"""The consecutive failures after which queued requests fail unsent.
Otherwise each would wait for its own timeout at a hung store."""
FAILURE_EXPIRY_S = 180.0
"""Seconds after which a failure no longer counts. A request that is still needed has been retried by then."""
FAILING_S = 3.0
"""Seconds for which requests must have failed before that is a problem."""
SLOW_UPLOAD_S = 60.0
"""After an upload that takes longer, one fewer runs at a time.
Uploads share the link, and all of them would time out together."""


class StoreFailure(NamedTuple):
    """An operation that has failed every time since `since`."""

    since: float
    latest: float
    error: str

    @classmethod
    def after(cls, earlier: StoreFailure | None, now: float, error: object) -> StoreFailure:
        return cls(earlier.since if earlier is not None else now, now, str(error))

    @property
    def has_lasted(self) -> bool:
        return self.latest - self.since >= FAILING_S


@dataclass(slots=True)
class StoreRequest:
    operation: StoreOperation
    work: Callable[[ObjectStore], Any] | None
    began: float = 0.0
    done: Deferred[Any] = field(default_factory=Deferred)
    result: Any = None
    error: Exception | None = None
    thread: Thread[StoreRequest] | None = None


NewThread = Callable[[str, Callable[[StoreRequest], object], Callable[[StoreRequest], object]], Thread[StoreRequest]]


@dataclass(slots=True)
class _Pool:
    idle: list[Thread[StoreRequest]]
    queue: deque[StoreRequest] = field(default_factory=deque)
    failures: int = 0
    held_back: int = 0
    """Threads that are kept idle, because the link is slow."""


class TierStore:
    """The node's bucket. The queues are bounded by their users:
    a partition has one request in flight, apart from its downloads."""

    def __init__(self, bucket: ObjectStore, new_thread: NewThread, seconds: Callable[[], float]) -> None:
        self.bucket = bucket
        self._seconds = seconds
        downloads, uploads, others = (
            _Pool([new_thread(name, self._run, self._finished) for _ in range(THREADS)])
            for name in ("download", "upload", "listing")
        )
        self._pools: dict[StoreOperation, _Pool] = {"get": downloads, "put": uploads, "list": others, "delete": others}
        self._failures: dict[StoreOperation, StoreFailure] = {}
        self._stopped = False
        self.requests = Counter[tuple[StoreOperation, str]]()
        """The number of requests by operation and outcome."""

    def request[T](self, operation: StoreOperation, work: Callable[[ObjectStore], T]) -> Deferred[T]:
        """Call `work` on a thread. Fires with its result or fails with its exception; never fires after `stop`.

        `work` must hold only values.
        A replica, its log and its producers belong to the reactor's thread, even for reading.
        """
        request = StoreRequest(operation, work)
        done: Deferred[T] = request.done
        self._pools[operation].queue.append(request)
        self._dispatch(self._pools[operation])
        return done

    @property
    def failures(self) -> dict[StoreOperation, StoreFailure]:
        """The current failures, by operation. Only a success of the same operation ends one."""
        since = self._seconds() - FAILURE_EXPIRY_S
        self._failures = {operation: each for operation, each in self._failures.items() if each.latest > since}
        return self._failures

    def stop(self) -> None:
        """End the idle threads. The others end after their requests, which nobody waits for."""
        self._stopped = True
        for pool in self._pools.values():
            pool.queue.clear()
            while pool.idle:
                pool.idle.pop().stop()

    def _dispatch(self, pool: _Pool) -> None:
        while pool.queue and len(pool.idle) > pool.held_back:
            request = pool.queue.popleft()
            request.began = self._seconds()
            request.thread = pool.idle.pop()
            request.thread.give(request)

    def _run(self, request: StoreRequest) -> None:
        """Execute a request, on a worker thread."""
        work, request.work = request.work, None  # the thread keeps its last request, which must not keep an object
        try:
            request.result = work(self.bucket) if work is not None else None
        except Exception as error:
            request.error = error

    def _finished(self, request: StoreRequest) -> None:
        assert request.thread is not None
        if self._stopped:
            return request.thread.stop()
        pool = self._pools[request.operation]
        pool.idle.append(request.thread)
        done, result, error = request.done, request.result, request.error
        request.done, request.result, request.error = Deferred(), None, None
        has_failed = isinstance(error, StoreError) and not isinstance(error, ObjectMissing)
        self._record(request, str(error) if has_failed else None)
        self.requests[request.operation, "ok" if error is None else "error"] += 1
        pool.failures = pool.failures + 1 if has_failed else 0
        if request.operation == "put":
            self._adapt_to_link(pool, self._seconds() - request.began, has_failed)
        abandoned = [
            pool.queue.popleft() for _ in range(len(pool.queue) if pool.failures >= MAX_CONSECUTIVE_FAILURES else 0)
        ]
        self._dispatch(pool)
        if error is None:
            done.callback(result)
        else:
            done.errback(error)
        for each in abandoned:
            each.done.errback(StoreError(str(error)))

    def _adapt_to_link(self, pool: _Pool, seconds: float, has_failed: bool) -> None:
        if seconds > SLOW_UPLOAD_S:
            pool.held_back = min(THREADS - 1, pool.held_back + 1)
        elif not has_failed and seconds < SLOW_UPLOAD_S / 2:
            pool.held_back = max(0, pool.held_back - 1)

    def _record(self, request: StoreRequest, error: str | None) -> None:
        earlier = self._failures.pop(request.operation, None)
        if error is not None:
            since = earlier.since if earlier is not None else request.began
            self._failures[request.operation] = StoreFailure(since, self._seconds(), error)
