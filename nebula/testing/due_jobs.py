"""Runs a queue's due jobs in the thread of a test, with the same worker as in production."""

import inspect
import time
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, Protocol

from nebula.client import GiveUp, Lag, Message, NebulaClient, Retry, aio
from nebula.client.core.client import Consume
from nebula.client.core.jobs.job import FetchedJob, JobOutcome, JobState
from nebula.client.core.jobs.policy import intended_error
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.workers.handler import HandlerSlot
from nebula.client.workers.pool import HandlerPool
from nebula.errors import InvalidGroup
from nebula.records.retries import retry_topic
from nebula.testing.consumed import MIN_POLL_S, NotConsumed, has_unconsumed
from nebula.testing.faults.kinds import OWN_CLIENT
from nebula.testing.faults.named import is_number
from nebula.wire.queue_restrictions import QueueRestrictions

MAX_HELD = 100_000
"""The number of jobs that the pool may acquire.

It holds retries that became due during the run, and these must not block other jobs.
"""


class InlinePool(HandlerPool):
    """A worker whose only handler is its caller, and which ends when no job is due.

    A retry is due only if it has arrived before the call. Otherwise the attempts that a test sees would depend on the
    speed of its machine.
    """

    def __init__(
        self, *arguments: Any, observer: NebulaClient, attempted: list[Message], raises: bool, timeout: float
    ) -> None:
        """`observer` reads the offsets, and `attempted` gets the record of each attempt."""
        super().__init__(*arguments)
        self._observer, self._attempted, self._raises, self._timeout = observer, attempted, raises, timeout
        self._postponed: list[FetchedJob[Any]] = []

    async def run(self, topics: Sequence[str], given: Consume, options: SourceOptions) -> None:
        self._topics, self._group = frozenset(topics), given.group or ""
        self._clock_ahead_ms = options.clock_ahead_ms
        self._retry_topic = retry_topic(self._group)
        exists = self._retry_topic in self._observer.topics()
        self._due_retries = self._observer.offsets(self._retry_topic) if exists else {}
        if self._has_due_jobs():
            await super().run(topics, given, options._replace(concurrency=MAX_HELD, prefetch=0))

    def _has_due_jobs(self) -> bool:
        """Whether the group has yet to acknowledge a job of its topics, or a retry that was due at the start.
        A paused queue has no due jobs."""
        client = self._observer
        configs = {name: each.value or "" for name, each in client.group_configs(self._group).items()}
        if QueueRestrictions.of(configs, self._environment.wall_ms() + self._clock_ahead_ms()).paused:
            return False
        ranges = {topic: client.offsets(topic) for topic in self._topics.intersection(client.topics())}
        rows: dict[tuple[str, int], Lag] = {}
        with suppress(InvalidGroup):  # no worker has joined it yet
            rows = {(row.topic, row.partition): row for row in client.group_lag(self._group)}
        return any(
            end < 0 or has_unconsumed(client, topic, partition, range(start, end), rows.get((topic, partition)))
            for topic, offsets in (ranges | {self._retry_topic: self._due_retries}).items()
            for partition, (start, end) in offsets.items()
        )

    async def _serve(self, concurrency: int) -> None:
        try:
            await self._work(HandlerSlot(), None)
        finally:
            self._source.stop()
            for job in self._postponed:
                self._source.settle(job, JobOutcome.RETURNED)
        await self._ended()

    def _continue_in_new_task(self, slot: HandlerSlot) -> bool:
        return False

    async def _wait_for_job(self) -> FetchedJob[Any] | None:
        source, deadline = self._source, time.monotonic() + self._timeout
        source.flush()
        while not source.is_stopping:
            if (job := source.take()) is not None:
                return job
            await self._host.sleep(MIN_POLL_S)
            if not source.ready and not self._has_due_jobs():
                return None
            if time.monotonic() >= deadline and not source.ready:
                raise NotConsumed(
                    f"group {self._group} has due jobs, but none has arrived within {self._timeout:g} s. "
                    "Another worker of the group may hold them"
                )
        return None

    async def _attempt(self, slot: HandlerSlot, job: FetchedJob[Any]) -> None:
        topic, partition, offset = job.record[:3]
        if topic == self._retry_topic and offset >= self._due_retries.get(partition, (0, 0))[1]:
            job.move(JobState.TAKEN)
            self._postponed.append(job)
        else:
            self._attempted.append(job.message)
            await super()._attempt(slot, job)

    async def _fail(self, job: FetchedJob[Any], error: Exception, hook_context: Context | None) -> None:
        if self._raises and not isinstance(intended_error(error), Retry | GiveUp):
            self._abort(job, JobOutcome.RELEASED, error)
            raise error
        await super()._fail(job, error, hook_context)


class ClientFactory(Protocol):
    """A test broker."""

    def client(self, **settings: Any) -> NebulaClient: ...
    def aio_client(self, **settings: Any) -> aio.Client: ...


def run_due_jobs(
    broker: ClientFactory,
    handler: Any,
    topic: str | Sequence[str],
    raise_errors: bool,
    timeout: float,
    options: dict[str, Any],
) -> list[Message] | Awaitable[list[Message]]:
    """See `Broker.run_due_jobs`."""
    __tracebackhide__ = True
    if not is_number(timeout) or not timeout > 0:
        raise ValueError(f"run_due_jobs: timeout must be a positive number of seconds, not {timeout!r}")
    attempted: list[Message] = []
    observer = broker.client(client_id=OWN_CLIENT)
    new_pool = partial(InlinePool, observer=observer, attempted=attempted, raises=raise_errors, timeout=timeout)

    async def run_in_task() -> list[Message]:
        __tracebackhide__ = True
        with observer:
            async with broker.aio_client() as worker:
                worker._new_pool = new_pool
                await worker.run_jobs(handler, topic, **options)
        return attempted

    if inspect.iscoroutinefunction(handler):
        return run_in_task()
    with observer, broker.client() as worker:
        worker._new_pool = new_pool
        worker.run_jobs(handler, topic, **options)
    return attempted
