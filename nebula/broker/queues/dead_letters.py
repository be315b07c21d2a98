"""Writes the dead letters of share groups. `nebula.cluster.shares` decides when a record is given up."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import islice
from typing import NamedTuple

from attrs import define
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import Clock, pause
from nebula.broker.process.memory_budget import MemoryAccount, MemoryBudget
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.letter_topics import LetterTopics
from nebula.broker.replicas.replica import Replica
from nebula.cluster.configs import effective_config
from nebula.cluster.shares import RecordSpan
from nebula.cluster.topics import Topic
from nebula.model import Buffer, InvalidBatch, NebulaError, Offset
from nebula.records.batch_memory import PROCESSED, max_batch_bytes
from nebula.records.columns import records_between
from nebula.records.compression import ZSTD
from nebula.records.letters import BROKER_PREFIX, COPY_ERROR, MAX_COPY_ERROR_LENGTH
from nebula.records.record import HeaderPair, Record, record_size
from nebula.storage import CorruptLog

PREFIX = BROKER_PREFIX
READ = 1 << 20
"""Bytes that are read for copies at once, and that are decoded of them."""
MAX_COPIES = 200
"""The records that are decoded in one reactor turn."""
RETRY_S = 1.0
"""Seconds before a dead letter is retried while its topic is unavailable."""


class GivenUpJob(NamedTuple):
    """The facts that the headers of a dead letter state, in their order."""

    topic: str
    partition: int
    offset: Offset
    group: str
    deliveries: int
    message: str

    def headers(self) -> list[HeaderPair]:
        names = "topic", "partition", "offset", "group", "delivery.count", "message"
        return [(PREFIX + name, str(value).encode()) for name, value in zip(names, self, strict=True)]


@define(eq=False, repr=False, slots=False)
class DeadLetters:
    """Dead letters (KIP-1191): records that a share group gives up go to the group's dead letter topic.

    A letter's headers say where the record was, which group gave it up, and why. The letter also has the record's key,
    value and headers; if the topic refuses that copy, the letter goes without it.
    While the topic is missing or unavailable, or refuses even that, the letter waits and its record stays unsettled.
    Kafka drops such a letter.
    """

    log = Logger()

    _cluster: ClusterView
    topics: LetterTopics
    _publish: Callable[..., Awaitable[object]]
    """`InProcessPublisher.publish`."""
    _clock: Clock
    _memory: MemoryBudget

    async def write(self, led: LedSharePartition, given_up: RecordSpan) -> None:
        """Write a dead letter for each of these records.
        Returns early if leadership is lost; the next leader then writes them."""
        offset = given_up.first
        while offset < given_up.end and led.alive and (settings := led.settings).dead_letter_topic:
            source = self._cluster.topic(None, bytes.fromhex(led.key.topic_id))
            if source is None or source.name == settings.dead_letter_topic:  # a letter's letter would never end
                break
            count = given_up.delivery_count
            is_at_limit = count >= settings.delivery_count_limit
            why = f"delivered {count} times, which is the limit" if is_at_limit else "rejected by a member"
            try:
                target, has_copies = await self.topics.prepare(led.key.group, settings, source)
                async with self.copies(led.replica, offset, given_up.end if has_copies else offset) as copies:
                    last = max(copies, default=given_up.end - 1)
                    while offset <= last and led.alive:
                        job = GivenUpJob(source.name, led.key.partition, offset, led.key.group, count, why)
                        await self.publish(target, job, copies.get(offset))
                        offset += 1
                        led.dead_letter_error = ""
            except NebulaError as error:
                self._report(led, offset, error)
                await pause(self._clock, RETRY_S)
        led.dead_letter_error = ""

    @asynccontextmanager
    async def copies(self, replica: Replica, first: Offset, end: Offset) -> AsyncIterator[dict[Offset, Record]]:
        """Some of the records, from the first on, which count as decoded memory during the block.
        None if the log cannot be read. :raises NotLocal: try again."""
        account, copies, size = MemoryAccount(self._memory), dict[Offset, Record](), 0
        if first < end:
            await account.wait()
            for record in islice(records_between(await _read_batches(replica, first), first, end), MAX_COPIES):
                copies[record.offset], size = record, size + record_size(record)
                if size >= READ:
                    break
        with account.holding(size):
            yield copies
        copies.clear()

    def _report(self, led: LedSharePartition, offset: Offset, error: NebulaError) -> None:
        """Keep the error for the health check, and log it unless it is the same as at the last attempt."""
        if led.dead_letter_error != str(error):
            led.dead_letter_error = str(error)
            self.log.warn(
                "the dead letter of share group {group} for offset {offset} of {name} cannot be written, and will be "
                "retried: {error}",
                group=led.key.group,
                offset=offset,
                name=led.replica.name,
                error=error,
            )

    async def publish(
        self, target: Topic, job: GivenUpJob, copy: Record | None, without_copy: GivenUpJob | None = None
    ) -> None:
        """Write one letter to a topic that `LetterTopics.prepare` has returned.

        :param without_copy: replaces `job` if the letter has no copy, so that a resend finds the record.
        :raises PublishFailed: the topic is unavailable.
        :raises InvalidBatch: it refuses the letter even without the copy.
        """
        publish = partial(self._publish, target.name, partition=job.partition % len(target.partitions))
        is_compacted = "compact" in effective_config(target.configs, "cleanup.policy")

        def generated_key(of: GivenUpJob) -> bytes | None:
            return f"{of.group}:{of.topic}:{of.partition}:{of.offset}".encode() if is_compacted else None

        reason: list[HeaderPair] = []
        if copy is not None:
            headers = [*(header for header in copy.headers if not header[0].startswith(PREFIX)), *job.headers()]
            key, value = generated_key(job) if copy.key is None else bytes(copy.key), _plain(copy.value)
            # The job may have fitted its own topic only because it was compressed.
            for codec in (ZSTD,) if record_size(copy) > max_batch_bytes(PROCESSED) else (0, ZSTD):
                try:
                    await publish(key, value, headers, codec=codec)
                    return
                except InvalidBatch as refused:
                    reason = reason or [(PREFIX + COPY_ERROR, str(refused)[:MAX_COPY_ERROR_LENGTH].encode())]
        job = without_copy or job
        await publish(generated_key(job), b"" if is_compacted else None, [*job.headers(), *reason])


async def _read_batches(replica: Replica, first: Offset) -> list[Buffer]:
    try:
        # Deleted records have no copy.
        return (await replica.await_batches(max(first, replica.log_start), READ, replica.high_watermark)).chunks
    except (CorruptLog, OSError) as error:
        replica.read_failed(error)
        return []


def _plain(data: bytes | memoryview | None) -> bytes | None:
    return bytes(data) if data is not None else None
