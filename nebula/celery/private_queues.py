"""Private queues, which only the declaring process reads. They carry control commands, replies, events and results.

The cluster keeps nothing for such a queue, so a killed process leaves nothing behind. The queue is an offset in its
exchange's topic, and selects records by their keys, which are the routing keys. It outlives connections, because Celery
declares and reads it on different ones.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from nebula.celery.bindings import QueueBinding
from nebula.celery.messages import PART_HEADER
from nebula.celery.options import Rank
from nebula.celery.topics import end_offset
from nebula.client import Consume, Message, NebulaClient
from nebula.client.core.jobs.job import FetchedJob, JobOutcome, JobState
from nebula.errors.client import CancelledByCaller, ClientClosed, OffsetOutOfRange

MAX_BUFFERED = 500
"""Reading pauses while this many records wait in memory."""
FULL_BUFFER_POLL_S = 0.05
MAX_PART_AGE_MS = 600_000
"""The time after which the rest of a large message is no longer expected."""


class PrivateQueue:
    """The records of an exchange's topic that match the bindings, from the queue's creation on."""

    def __init__(self, client: NebulaClient, topic: str, max_age_ms: float | None) -> None:
        self.client = client
        self.topic = topic
        self.max_age_ms = max_age_ms
        """The age at which messages expire; None: never."""
        self._parts: dict[bytes, list[Message]] = {}
        """The records of incomplete messages, by their `PART_HEADER`."""
        self.bindings: frozenset[QueueBinding] = frozenset()
        self.records: deque[Message] = deque()
        self.listeners: frozenset[Callable[[], None]] = frozenset()
        """The functions to call when records are added."""
        self._offset = end_offset(client, topic)

    def take(self) -> FetchedJob[Any] | None:
        try:
            job = FetchedJob(self.records.popleft(), None, None)
        except IndexError:
            return None
        job.move(JobState.TAKEN)
        return job

    def get(self) -> FetchedJob[Any] | None:
        """Like `take`, but None means that the cluster has no record either."""
        if not self.records and end_offset(self.client, self.topic) != self._offset:
            self.client._call(lambda _deadline: self.read(until_end=True), None)
        return self.take()

    def settle(self, job: FetchedJob[Any], outcome: JobOutcome) -> None:
        if outcome in (JobOutcome.RELEASED, JobOutcome.RETURNED):
            self.records.appendleft(job.record)
            self._notify()

    def _notify(self) -> None:
        for listener in self.listeners:
            listener()

    async def read(self, until_end: bool = False) -> None:
        """Buffer records, in the client's thread. Several calls may run at the same time."""
        while True:
            try:
                return await self._read(until_end)
            except OffsetOutOfRange as error:  # the records have expired, or the topic was restored
                self._offset = min(max(self._offset, error.low), error.high)

    async def _read(self, until_end: bool) -> None:
        core = self.client._core
        options = Consume(partitions=[0], start=self._offset, until_end=until_end)
        consumer = await core.consumer([self.topic], core.deadline(None), options)
        try:
            while not (until_end and (consumer.at_end or self.records)):
                if len(self.records) >= MAX_BUFFERED:
                    await core.loop.sleep(FULL_BUFFER_POLL_S)
                else:
                    self._add(await consumer.records(MAX_BUFFERED, None, True))
        finally:
            consumer.close()

    def _add(self, records: list[Message]) -> None:
        for record in records:
            if record.offset >= self._offset:
                self._offset = record.offset + 1
                routing_key = (record.key or b"").decode(errors="replace")
                if any(binding.matches(routing_key) for binding in self.bindings):
                    self._reassemble(record)
        if self.records:
            self._notify()

    def _reassemble(self, record: Message) -> None:
        """Buffer a record. The parts of a large message become one record when the last has arrived."""
        if (label := dict(record.headers).get(PART_HEADER)) is None:
            self.records.append(record)
            return
        oldest = record.timestamp - MAX_PART_AGE_MS
        self._parts = {key: parts for key, parts in self._parts.items() if parts[-1].timestamp >= oldest}
        self._parts.setdefault(label, []).append(record)
        if label.endswith(b" %d" % len(self._parts[label])):
            self.records.append(record._replace(value=b"".join(part.value or b"" for part in self._parts.pop(label))))


class PrivateReader:
    """A consumer of a private queue, with the interface of `TaskReader`."""

    rank: Rank = 0, 0, ""
    """Private queues have the rank of the most urgent task queue."""

    def __init__(self, queue: PrivateQueue, wake: Callable[[], None]) -> None:
        self._queue = queue
        self._wake = wake
        self.settle, self.max_age_ms = queue.settle, queue.max_age_ms
        queue.client._call(self._start, None)

    @property
    def has_records(self) -> bool:
        return bool(self._queue.records)

    def take(self) -> FetchedJob[Any] | None:
        if self._reading.error is not None and not isinstance(self._reading.error, CancelledByCaller):
            raise self._reading.error
        return self._queue.take()

    def cancel(self) -> None:
        with suppress(ClientClosed):
            self._queue.client._host.schedule(self._stop)

    async def _start(self, _deadline: float) -> None:
        self._queue.listeners |= {self._wake}
        self._reading = self._queue.client._core.loop.spawn(self._queue.read())
        self._reading.then(lambda _ended: self._wake())

    def _stop(self) -> None:
        self._queue.listeners -= {self._wake}
        self._reading.cancel()
