"""The consumer that `consume` returns, written once for the blocking, asyncio and Twisted clients."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Self

from nebula.client.checked_calls import as_converted, call, checked_call
from nebula.client.core.consuming.consumer import DEFAULT_MAX_RECORDS, Consumer, one_by_one
from nebula.client.core.jobs.queue.loop import QueueLoop
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.producing.outputs import CollectedOutputs, collect_for_loop, error_of, unread_failures
from nebula.client.core.records.building import Message
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.client.host import ClientHost, CoreCall
from nebula.client.partition_hooks import run_hooks
from nebula.client.started_tasks import LOOP_MARK, StartedTasks
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    CommitFailed,
    InvalidArgument,
    MadeBeforeFork,
    NotAssigned,
)
from nebula.model import TopicPartition

if TYPE_CHECKING:
    from nebula.client.core.arguments import PartitionName
    from nebula.client.core.consuming.starts import Where
    from nebula.client.tracing import ClientTracer


class BaseRecords:
    """The methods of the consumers that `consume` returns."""

    def __init__(self, host: ClientHost, begin: CoreCall[Consumer], timeout: float | None) -> None:
        self._host = host
        self._begin = begin
        self._timeout = timeout
        self._consumer: Consumer | None = None
        self._closed = False
        self._records: Iterator[Message | None] = iter(())
        self._left_loop: Iterator[Message | None] | None = None
        """The records of the previous loop, from the beginning of a new one until it asks for its first record."""
        self._has_looped = False
        self._outputs: CollectedOutputs | None = None
        """None without a group."""
        self._tasks: StartedTasks | None = None
        """None without a group, and without asyncio."""
        self._tracer: ClientTracer | None = None

    def __del__(self) -> None:
        _mark_dropped(self._consumer)
        if self._outputs is not None:
            self._outputs.is_open = False

    def _collect_outputs(self) -> None:
        """Attribute what the caller publishes from now on to its current record or batch."""
        if self._outputs is None:
            self._outputs = CollectedOutputs() if self._consumer is None else self._consumer.outputs
            self._tasks = StartedTasks(LOOP_MARK) if self._host.has_tasks else None
        collect_for_loop(self._outputs)

    def _begin_loop(self) -> None:
        if self._outputs is None:
            return
        collect_for_loop(self._outputs)
        if self._has_looped and self._left_loop is None:
            self._left_loop, self._records = self._records, iter(())
        self._has_looped = True

    async def _opened(self, timeout: float | None = None) -> Consumer:
        if self._consumer is None:
            if self._closed:
                raise ClientClosed("the consumer was closed")
            self._consumer = consumer = await self._host.run(self._begin, timeout, _mark_dropped)
            if self._outputs is not None:
                consumer.outputs = self._outputs
            self._tracer = self._host.tracer(
                consumer.coordinator.group if isinstance(consumer, GroupConsumer) else None
            )
        return self._consumer

    async def _read(self, max_records: int, timeout: float | None, mark: bool) -> list[Message]:
        consumer = await self._opened()
        consumer.reader = threading.current_thread()
        while True:
            if isinstance(consumer, GroupConsumer):
                collect_for_loop(consumer.outputs)
                await self._let_tasks_begin()
                consumer.hold_outputs()
                # A queue's member fetches only when it has finished all of its records.
                await self._confirm_outputs(consumer, waits=isinstance(consumer, QueueLoop))
                await run_hooks(self._host, consumer)  # even if none is due now, the loop may have left records for one
            records = await self._host.run(
                lambda _deadline: consumer.records(max_records, timeout, mark), MAX_TIMEOUT_S, consumer.give_back
            )
            consumer.outputs.clear()  # other tasks have published them, while the program had no record
            if records or not (consumer.is_interrupted or consumer.is_hook_due):
                return records

    async def _let_tasks_begin(self, commits: bool = False) -> None:
        if self._tasks is not None and self._tasks.check():
            await self._yield_to_tasks(self._tasks, commits)

    async def _yield_to_tasks(self, tasks: StartedTasks, commits: bool = False) -> None:
        """Let the tasks of the program's records begin. Their later publishes cannot hold back the commit."""
        await self._host.let_tasks_begin()
        if isinstance(consumer := self._consumer, GroupConsumer) and (commits or consumer._auto_commit):
            positions = list(consumer.positions.values())
            if any(each.has_unfinished_record or each.has_unprocessed for each in positions):
                tasks.leave_behind()

    async def _confirm_outputs(self, consumer: GroupConsumer, waits: bool, is_new_loop: bool = False) -> None:
        """Let the records whose outputs are stored count as finished, and repeat those whose outputs have failed.

        :param waits: wait for the pending outputs, even if none has failed.
        :param is_new_loop: also repeat for failures that the program has read, since they may have ended its loop.
        :raises ClientError: an output has failed, and the program has not read that.
        """
        waits, consumer.is_interrupted = waits or consumer.is_interrupted, False
        if (not waits and consumer.confirm_outputs()) or not (outputs := consumer.unconfirmed_outputs()):
            return
        await self._host.wait_for_outputs(outputs)
        unread = unread_failures(outputs)
        if repeated := {each for each in outputs if each.error is not None} if is_new_loop else set(unread):
            await self._host.run(lambda _deadline: consumer.repeat_records(repeated), None)
        for each in unread:
            each.mark_read()
        consumer.confirm_outputs()
        if unread:
            raise error_of(unread)

    async def _continue_loop(self, consumer: GroupConsumer) -> None:
        """Go on with the fetched records, after a failed output or in a new loop."""
        if self._left_loop is None:
            return await self._confirm_outputs(consumer, waits=True)
        for each in list(consumer.positions.values()):
            if each.has_unfinished_record and not each.again:
                self._host.core.cluster.environment.warn(
                    f"a new loop repeats offset {each.handed - 1} of {each.tp}, because the previous loop did not "
                    "finish that record. To go on after it, call commit() first, or take all slices from one iterator"
                )
                each.repeat_given()
        await self._confirm_outputs(consumer, waits=True, is_new_loop=True)
        self._records, self._left_loop = self._left_loop, None

    async def _more(self) -> bool:
        """Wait for the next records of a loop. Returns False if the loop has ended."""
        try:
            consumer = await self._opened()
            if isinstance(consumer, GroupConsumer) and (self._left_loop is not None or consumer.is_interrupted):
                await self._continue_loop(consumer)
                return True
            found = [] if consumer.at_end else await self._read(DEFAULT_MAX_RECORDS, self._timeout, mark=False)
            if not found and isinstance(consumer, GroupConsumer):
                await self._confirm_outputs(consumer, waits=True)
                await run_hooks(self._host, consumer, revokes_all=True)  # the member is about to leave its group
        except ClientClosed:
            has_ended = self._closed if self._consumer is None else self._host.ends_loop(self._consumer)
            if has_ended:
                return False
            raise
        if not found and consumer.outage.error is not None and not consumer.at_end:
            raise consumer.outage.error  # it is unknown whether more records exist
        if isinstance(consumer, QueueLoop):
            records = consumer.one_by_one() if found else iter(())
        elif isinstance(consumer, GroupConsumer) and consumer.hooks is not None:
            records = one_by_one(consumer, takewhile(lambda _: not consumer.is_hook_due, found))
        else:
            records = one_by_one(consumer, found)
        self._records = records if self._tracer is None else self._tracer.processed(records)
        return bool(found)

    @call
    async def poll(self, timeout: float | None = 0.0, max_records: int = DEFAULT_MAX_RECORDS) -> list[Message]:
        """Return up to `max_records` records. If there are none, wait up to `timeout` seconds for some (None: forever).

        The records of the previous poll now count as processed, so they may be committed.

        :raises nebula.errors.OffsetOutOfRange: a partition does not hold the next offset;
            `low` and `high` are its ends.
        """
        self._records, self._left_loop = iter(()), None
        start_ns = time.time_ns()
        records = await self._read(max_records, timeout if max_records > 0 else 0.0, mark=True)
        if records and self._tracer is not None:
            self._tracer.polled(records, start_ns)
        return records

    @checked_call
    def assignment(self) -> list[TopicPartition]:
        """The partitions that this consumer reads now. In a group, a rebalance changes them."""
        return [] if self._consumer is None else sorted(self._consumer.positions)

    @checked_call
    def position(self, topic: str, partition: int) -> int:
        """The offset of the next record to be returned; -1 until it is known.

        :raises nebula.errors.NotAssigned: the partition is not assigned to this consumer.
        """
        return self._require_consumer().position(TopicPartition(topic, partition)).handed

    @checked_call
    def lag(self, topic: str, partition: int) -> int:
        """How many records lie between the position and the partition's end, as of the last fetch;
        -1 until both are known."""
        return self._require_consumer().position(TopicPartition(topic, partition)).lag

    def _require_consumer(self) -> Consumer:
        if self._consumer is None:
            raise NotAssigned("this consumer has not started reading")
        return self._consumer

    @call
    async def seek(self, topic: str, partition: int, offset: Where) -> None:
        """Seek to an offset, "earliest", "latest", a time or an age, as for `consume`."""
        await self._do(lambda consumer: consumer.seek(TopicPartition(topic, partition), as_converted(offset)))

    @call
    async def pause(self, *places: PartitionName) -> None:
        """Pause the given partitions, each (topic, partition); without arguments, pause all."""
        await self._do(lambda consumer: consumer.pause(as_converted(places)))

    @call
    async def resume(self, *places: PartitionName) -> None:
        """Resume the given partitions; without arguments, resume all."""
        await self._do(lambda consumer: consumer.pause(as_converted(places), paused=False))

    async def _do(self, act: Callable[[Consumer], object]) -> None:
        consumer = await self._opened()
        await self._host.do(lambda: act(consumer))

    @call
    async def commit(self, offsets: Mapping[PartitionName, Any] | None = None, timeout: float | None = None) -> None:
        """Commit all records returned so far, or the given offsets: {(topic, partition): offset or (offset, text)}.
        This first waits until the records that the program has published for them are stored, and fails if one is not.

        :raises nebula.errors.CommitFailed: there is no group, or the partitions now belong to another member.
        """
        consumer = await self._opened()
        if not isinstance(consumer, GroupConsumer):
            raise CommitFailed("this consumer is not in a group")
        with self._settling("commit"):
            await self._let_tasks_begin(commits=True)
            consumer.hold_outputs()
            await self._confirm_outputs(consumer, waits=True)
            await self._host.run(lambda deadline: consumer.commit(deadline, as_converted(offsets)), timeout)

    def _settling(self, operation: str, record: Message | None = None) -> AbstractContextManager[None]:
        return nullcontext() if self._tracer is None else self._tracer.settling(operation, record)

    @call
    async def release(self, record: Message, delay: float = 0.0) -> None:
        """Release a share group's record for redelivery to any member, after at least `delay` seconds.

        :raises nebula.errors.CommitFailed: this member no longer holds the record.
        """
        queue = await self._share_consumer_for(record)
        with self._settling("release", record), queue.reserve(record):
            await self._host.run(lambda deadline: queue.release(record, delay, deadline), None)

    @call
    async def reject(self, record: Message) -> None:
        """Reject a share group's record, so that it is never delivered again.

        :raises nebula.errors.CommitFailed: this member no longer holds the record.
        """
        queue = await self._share_consumer_for(record)
        with self._settling("reject", record), queue.reserve(record):
            await self._host.run(lambda deadline: queue.reject(record, deadline), None)

    async def _share_consumer_for(self, record: Message) -> QueueLoop:
        consumer = await self._opened()
        if not isinstance(record, Message):
            raise invalid_argument("record", record, "a record that this consumer returned")
        if not isinstance(consumer, QueueLoop):
            raise InvalidArgument(
                "only a share group consumer can release or reject records: consume(topic, group=…, protocol='share')"
            )
        return consumer

    @call
    async def close(self, timeout: float | None = None) -> None:
        """Stop reading. In a group, commit the processed records (with auto_commit), then leave the group.

        A record counts as processed once you ask for the next one. So the last record of a loop, or the last batch of
        `poll`, is delivered again. If you have finished it, call `commit` first, or pass
        `commit_on_close=True` to `consume`.
        """
        await self._exit(None, timeout, sys.exception())

    async def _exit(
        self, failed: BaseException | None, timeout: float | None = None, handled: BaseException | None = None
    ) -> None:
        if self._tracer is not None:
            if isinstance(failed, Exception):
                self._tracer.failed(failed)
            self._records, self._left_loop = iter(()), None  # ends the span of the last record
        self._closed, consumer = True, self._consumer
        if consumer is None or consumer.closed is not None:
            return
        leave_timeout = self._host.core.settings.timeout if timeout is None else timeout
        with suppress(ClientClosed, MadeBeforeFork):
            if isinstance(consumer, GroupConsumer):
                try:
                    await end_normally(self._host, [consumer], failed or handled)
                finally:
                    await self._host.run(lambda _deadline: consumer.leave(leave_timeout), leave_timeout)
            else:
                await self._host.do(consumer.close)


async def end_normally(host: ClientHost, members: list[GroupConsumer], failed: BaseException | None) -> None:
    """Tell the members that the program is closing them normally, and call their `on_revoke`.

    Do nothing if it is handling an exception, `failed`.
    """
    if failed is not None:
        return
    await host.let_tasks_begin()
    for member in members:
        is_read_elsewhere = member.reader not in (None, threading.current_thread()) and member.reader.is_alive()
        if not is_read_elsewhere:
            await run_hooks(host, member, revokes_all=True)
        with suppress(ClientError):
            await host.do(partial(member.end_normally, is_read_elsewhere))


def _mark_dropped(consumer: Consumer | None) -> None:
    if consumer is not None:
        consumer.dropped = True


class ClosedByAsyncWith:
    """A client or consumer that ``async with`` closes."""

    _exit: Callable[..., Awaitable[None]]

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, value: BaseException | None, tb: object) -> None:
        await self._exit(value)

    if not TYPE_CHECKING:

        def __enter__(self):
            raise TypeError("use this client's context managers with `async with`")

        __exit__ = __enter__


class AwaitedRecords(BaseRecords, ClosedByAsyncWith):
    """Records for ``async for``."""

    async def __aenter__(self) -> Self:
        await self._opened()
        return self

    def __aiter__(self) -> AsyncIterator[Message]:
        self._begin_loop()
        return AwaitedLoop(self)

    async def __anext__(self) -> Message:
        if self._tasks is not None and self._tasks.check():  # `_let_tasks_begin`, without its coroutine
            await self._yield_to_tasks(self._tasks)
        while (record := next(self._records, None)) is None:
            if not await self._more():
                raise StopAsyncIteration
        return record

    if not TYPE_CHECKING:

        def __iter__(self):
            raise TypeError("iterate over this client's records with `async for`")


class AwaitedLoop:
    """The iterator of one ``async for``. Unlike on the records themselves, `aiter` on it begins no new loop."""

    def __init__(self, records: AwaitedRecords) -> None:
        self._next = records.__anext__

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Awaitable[Message]:
        return self._next()
