"""The threads or tasks of one worker. Each takes a job from the source, calls the handler, and settles the job."""

import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.client.core.client import Consume
from nebula.client.core.jobs.dead_letters import LetterRoute, leaf_errors
from nebula.client.core.jobs.job import FINISHED, RUNNING, TAKEN, FetchedJob, JobOutcome, NextAttempt, RetryReason
from nebula.client.core.jobs.policy import FailedAttempt, NoRetry, RetryRules, decide, is_transient
from nebula.client.core.jobs.source import JobSource, SourceOptions
from nebula.client.core.producing.outputs import AttemptScope
from nebula.client.core.records.building import Message, is_decoding_error, knows_lock_lost
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.client.host import ClientHost
from nebula.client.partition_hooks import serve_hooks
from nebula.client.workers.direct import DirectFetcher
from nebula.client.workers.handler import (
    Handler,
    HandlerSlot,
    WorkerFault,
    in_new_context,
    is_cancellation,
    traceback_of,
)
from nebula.client.workers.superseded import SupersededOccurrences
from nebula.errors.client import ClientClosed, ClientError, DeliveryUnknown, InvalidArgument, TransactionMisuse

if TYPE_CHECKING:
    from nebula.client.tracing import ClientTracer

YIELD_EVERY = 16
"""Records after which a task lets its event loop run, in case the handler never waits."""
TIME_LIMIT_CHECK_S = 1.0
"""The longest time between two checks of the handlers' time limits."""
LOCK_CHECK_S = 0.1
"""Seconds between two checks of whether a failed job still has its lock."""
STALLED_S = 2.0
"""Seconds without an acknowledgement of a published record after which the cluster counts as unavailable."""
MAX_OVERDUE_THREADS, MAX_OVERDUE_PER_HANDLER = 32, 4
"""While so many threads run beyond their time limit, in all and for each handler, no further one is replaced. Each may
hold a connection, and only the end of the process ends a thread that hangs."""
MAX_FINISHED_LATE = 1000
"""The records that a worker remembers as finished by a thread after its time limit."""
TOO_MANY_OVERDUE = (
    "{count} threads are still running after time_limit={seconds:g}, so the worker has {left} of {concurrency} "
    "handlers until some end. If they hang, restart the process, and give the handler's calls timeouts of their own"
)


class HandlerReplaced(Exception):
    """A handler has ended after its time limit. Its record and its place belong to another thread or task."""


class TimedAttempt(NamedTuple):
    """A running call of a handler that has a time limit."""

    deadline: float
    call: Coroutine[Any, Any, None]
    thread: int | None
    """The thread that the call blocks; None if it is awaited."""


class OverdueJob(NamedTuple):
    """The job of a handler that has exceeded its time limit."""

    job: FetchedJob[Any]
    error: Exception
    hook_context: Context | None
    is_replaced: bool
    """Whether the thread or task that settles the job then takes further ones."""


class PoolOptions(NamedTuple):
    """The arguments of a worker that concern its attempts."""

    rules: RetryRules
    route: LetterRoute
    time_limit: float | None
    keeps_context: bool
    """Whether each thread begins with an empty context and keeps it. Otherwise each attempt copies the caller's."""
    skips_superseded: bool = False


class HandlerPool:
    """The threads or tasks that call one worker's handler."""

    _source: JobSource
    _direct: DirectFetcher | None
    _superseded: SupersededOccurrences
    _topics: frozenset[str]
    """The names and patterns that the program has subscribed to."""

    def __init__(
        self,
        host: ClientHost,
        handler: Handler,
        options: PoolOptions,
        publish: Callable[[dict[str, Any]], Awaitable[Any]],
        tracer: ClientTracer | None,
    ) -> None:
        """`publish` sends a dead letter."""
        if host.core.producer.transactions is not None:
            raise TransactionMisuse("a worker uses no transactions: run it on a client without transactional_id")
        if host.core.settings.acks == 0 and options.rules.errors:
            raise InvalidArgument("with acks=0, a refused dead letter would be lost: give the worker another client")
        if options.rules.errors and options.rules.tries is None and not options.rules.pause:
            raise invalid_argument("pause", 0, "more than 0 without tries, or the pauses would never grow")
        if options.keeps_context and not host.blocks:
            raise invalid_argument("context", "thread", "omitted, because this client's handlers share one thread")
        self._host = host
        self._environment = host.core.cluster.environment
        self._handler = handler
        self._options = options
        self._publish = publish
        self._tracer = tracer
        self._cancels: dict[object, Callable[[], object]] = {}
        """For each thread or task, the function that cancels it."""
        self._timed: dict[tuple[HandlerSlot, FetchedJob[Any]], TimedAttempt] = {}
        """With a time limit: each running handler, by its slot and job. The caller that removes one settles it."""
        self._finished_late = OrderedDict[tuple[Any, ...], bool]()
        """The topic, partition, offset and timestamp of each record that a thread has finished after its time limit."""

    async def run(self, topics: Sequence[str], given: Consume, options: SourceOptions) -> None:
        """Handle jobs until the worker is stopped. Cancelling, or Ctrl-C, stops it in order too."""
        host, self._topics = self._host, frozenset(topics)
        options = options._replace(rules=self._options.rules, schedule=host.schedule)
        self._superseded = SupersededOccurrences(lambda: self._environment.wall_ms() + options.clock_ahead_ms())
        host.delay_exit()
        self._source = source = await host.run(
            lambda deadline: host.core.job_source(topics, deadline, given, options),
            None,
            lambda created: created.stop(),
        )
        self._direct = DirectFetcher.of(host, source)
        if source.consumer.hooks is not None:
            self._cancels[source.consumer] = host.start(serve_hooks(host, source.consumer, source.stop))
        try:
            await self._serve(options.concurrency)
        except GeneratorExit:  # its event loop is gone, so nothing can be awaited
            source.stop()
            raise
        except BaseException:
            source.stop()
            await self._ended()
            raise
        finally:
            for cancel in list(self._cancels.values()):
                cancel()
        if source.error is not None:
            raise source.error

    async def _serve(self, concurrency: int) -> None:
        """Start the handlers, and wait until the source is over."""
        for _ in range(concurrency):
            self._add_handler()
        if (time_limit := self._options.time_limit) is not None:
            self._cancels[self] = self._host.start(self._enforce_time_limit(time_limit, concurrency))
        if not self._host.blocks:
            self._cancels[self._source] = self._host.start(self._cancel_on_lost_locks())
        await self._ended()

    async def _cancel_on_lost_locks(self) -> None:
        """Cancel the attempts whose jobs belong to other workers now.

        Reading `lock_lost` keeps a handler that catches the cancellation and returns from finishing its job.
        """
        while not self._source.is_over:
            self._source.on_lost_lock, wait = self._host.wakeup()
            for slot, cancel in list(self._cancels.items()):
                if (
                    isinstance(slot, HandlerSlot)
                    and (job := slot.job)
                    and job.state is RUNNING
                    and job.message.lock_lost
                ):
                    slot.job = None
                    cancel()
            await wait()

    async def _ended(self) -> None:
        with suppress(ClientClosed):
            await self._host.run(lambda _deadline: self._source.ended(), MAX_TIMEOUT_S)

    def _add_handler(self, overdue: OverdueJob | None = None) -> None:
        slot = HandlerSlot()
        context = Context() if self._options.keeps_context else copy_context()
        self._cancels[slot] = context.run(self._host.start, self._work(slot, overdue))

    # Running a job.

    async def _work(self, slot: HandlerSlot, overdue: OverdueJob | None) -> None:
        """Handle one job after the other. `overdue` is from the thread or task that this one replaces."""
        slot.scope = AttemptScope()
        try:
            await self._run_jobs(slot, overdue)
        finally:
            slot.scope.end()

    async def _run_jobs(self, slot: HandlerSlot, overdue: OverdueJob | None) -> None:
        source, keeps_context, count = self._source, self._options.keeps_context, 0
        attempt = self._attempt if self._tracer is None else partial(self._traced_attempt, self._tracer)
        if self._options.skips_superseded:
            attempt = partial(self._unless_superseded, attempt)
        while not source.is_over:
            job = (source.take() or await self._wait_for_job()) if overdue is None else overdue.job
            if job is None:
                return
            try:
                if overdue is not None:
                    await self._fail(job, overdue.error, overdue.hook_context)
                    if not overdue.is_replaced:
                        self._cancels.pop(slot, None)
                        return
                    overdue = None
                elif source.start(job, self._host.now()):
                    if keeps_context:
                        await attempt(slot, job)
                    elif await in_new_context(attempt(slot, job)) and self._continue_in_new_task(slot):
                        return
                else:
                    source.settle(job, JobOutcome.RETURNED)
            except HandlerReplaced:
                slot.has_ended = True
                return
            except BaseException as error:
                if job.state in (TAKEN, RUNNING):
                    self._abort(job, JobOutcome.RETURNED, error.__cause__ if isinstance(error, WorkerFault) else error)
                else:
                    source.stop(error)
                return
            if slot.scope.outputs.was_used:  # a task that the attempt has left behind must not add to later ones
                slot.scope.end()
                slot.scope = AttemptScope()
            count += 1
            if not count % YIELD_EVERY and not self._host.blocks:
                await self._host.sleep(0)

    def _continue_in_new_task(self, slot: HandlerSlot) -> bool:
        """End a task whose attempt has waited, so that cancelling it, or state in it, concerns no later job."""
        if not self._host.has_tasks or self._source.is_stopping:
            return False
        self._cancels.pop(slot, None)
        self._add_handler()
        return True

    async def _wait_for_job(self) -> FetchedJob[Any] | None:
        """Wait for a job and take it. None: the worker stops."""
        if self._direct is not None and (job := await self._direct.next_job()) is not None:
            return job
        while not self._source.is_stopping:
            wake, wait = self._host.wakeup()
            if self._source.notify_when_ready(wake):
                await wait()
            if (job := self._source.take()) is not None:
                self._source.wake_others()
                return job
        return None

    async def _unless_superseded(
        self,
        attempt: Callable[[HandlerSlot, FetchedJob[Any]], Awaitable[None]],
        slot: HandlerSlot,
        job: FetchedJob[Any],
    ) -> None:
        if self._superseded.should_skip(job.message):
            self._source.settle(job, FINISHED)
        else:
            await attempt(slot, job)

    async def _traced_attempt(self, tracer: ClientTracer, slot: HandlerSlot, job: FetchedJob[Any]) -> None:
        with tracer.processing(job.message):
            await self._attempt(slot, job)

    async def _attempt(self, slot: HandlerSlot, job: FetchedJob[Any]) -> None:
        """Call the handler once, and settle the job. An error that this raises stops the worker."""
        source, time_limit = self._source, self._options.time_limit
        if job.message.topic not in self._topics and self._options.route.is_own_letter(job.message, source.group):
            source.settle(job, FINISHED)  # a pattern has matched it. It would be dead-lettered again, without end
            return
        slot.job = job
        try:
            if time_limit is None:
                await self._handler.call(job.message, slot)
            elif not self._finished_late.pop(job.message[:4], False):
                await self._call_with_limit(slot, job, time_limit)
        except HandlerReplaced:
            raise
        except Exception as error:
            slot.job = None
            if self._tracer is not None:
                self._tracer.handler_failed(error)
            await self._fail(job, error, slot.hook_context)
        except BaseException as error:
            slot.job = None
            if is_cancellation(error):
                return await self._end_cancelled(slot, job, error)
            if not (isinstance(error, WorkerFault) or source.is_stopping):
                self._abort(job, JobOutcome.RELEASED, error)  # it is the job's own failure, such as a call of sys.exit
            raise
        else:
            source.settle(job, JobOutcome.RETURNED if job.has_lost_lock and knows_lock_lost(job.message) else FINISHED)

    async def _end_cancelled(self, slot: HandlerSlot, job: FetchedJob[Any], cancellation: BaseException) -> None:
        """Fail an attempt that was cancelled, or has awaited something that was. During a stop, return its job."""
        await self._host.sleep(0)  # an event loop that ends cancels `run` too, which then stops the source
        if self._source.is_stopping:
            self._source.settle(job, JobOutcome.RETURNED)
            return
        error = RuntimeError("the attempt was cancelled, or has awaited something that was")
        error.__cause__ = cancellation
        await self._fail(job, error, slot.hook_context)

    async def _fail(self, job: FetchedJob[Any], error: Exception, hook_context: Context | None) -> None:
        """End a failed attempt as `decide` says, and log it with the context variables of its hook."""
        host, source, route, record = self._host, self._source, self._options.route, job.message
        leaves = leaf_errors(error)
        causes = all(map(host.is_own_outage, leaves)), all(is_decoding_error(each, record) for each in leaves)
        failed = FailedAttempt(error, *causes, host.now(), self._environment.random())
        decision = decide(self._options.rules, source.history(job, failed.now), failed)
        in_context = (hook_context or copy_context()).run
        while decision is NoRetry.DEAD_LETTER and source.is_in_doubt(job, host.now()):
            await host.sleep(LOCK_CHECK_S)
        if job.has_lost_lock:  # its new worker would write a second retry or dead letter
            return source.settle(job, JobOutcome.RETURNED)
        if decision is NoRetry.RAISE or source.is_over:
            self._abort(job, JobOutcome.RELEASED, error)
            raise error
        if self._finished_late.pop(record[:4], False):
            source.settle(job, FINISHED)
        elif isinstance(decision, NextAttempt):
            if decision.reason is not RetryReason.POSTPONED or decision.pauses_queue:
                in_context(self._environment.warn, route.notice(record, error, decision.pause))
            source.settle(job, decision)
        else:
            in_context(host.log_failure, route.notice(record, error, None), error)
            await self._dead_letter(job, error)

    async def _dead_letter(self, job: FetchedJob[Any], error: Exception) -> None:
        """Make a job a dead letter. It is finished only after `on_dead_letter`, so a crash does not skip that."""
        source, record = self._source, job.message
        letter = self._options.route.letter(record, error, source.group, record.attempt)
        if not await self._publish_with_retries(letter, job):
            source.settle(job, JobOutcome.RETURNED)
            return
        try:
            await self._handler.report_dead_letter(record, error)
        except BaseException as raised:
            if not isinstance(raised, Exception) and (source.is_stopping or not is_cancellation(raised)):
                raise
            where = f"{record.topic}-{record.partition}, offset {record.offset}"
            self._host.log_failure(f"on_dead_letter has failed for {where}; the dead letter is stored", raised)
        source.note_dead_letter(job, self._host.now())
        source.settle(job, FINISHED)

    def _abort(self, job: FetchedJob[Any], outcome: JobOutcome, error: BaseException | None) -> None:
        """Stop the worker with an error, and then settle the job, so that no later job of its key starts."""
        self._source.stop(error)
        self._source.settle(job, outcome)

    async def _publish_with_retries(self, letter: dict[str, Any], job: FetchedJob[Any]) -> bool:
        """Publish a dead letter, through any outage. False: the worker is over.

        :raises ClientError: the letter is refused even without its record. That uses one of the job's deliveries.
        """
        while not self._source.is_over:
            try:
                await self._publish(letter)
                return True
            except ClientError as raised:
                if not is_transient(raised):
                    self._environment.warn(
                        f"{letter['topic']} has refused a dead letter, so the worker stops and its record "
                        f"stays in {job.message.topic}"
                    )
                    self._abort(job, JobOutcome.RELEASED, raised)
                    raise
                self._environment.warn(f"a dead letter for {letter['topic']} will be sent again: {raised}")
                await self._host.sleep(self._host.core.settings.retry_max)
        return False

    # Time limits.

    async def _enforce_time_limit(self, seconds: float, concurrency: int) -> None:
        """Replace each thread or task whose handler has run for too long."""
        host, limit = self._host, max(MAX_OVERDUE_THREADS, MAX_OVERDUE_PER_HANDLER * concurrency)
        overdue: list[HandlerSlot] = []
        handlers = concurrency

        async def is_stalled(_deadline: float) -> bool:
            return host.core.producer.is_stalled(min(seconds / 2, STALLED_S))

        while not self._source.is_over:
            await host.sleep(min(seconds / 10, TIME_LIMIT_CHECK_S))
            overdue = [each for each in overdue if not each.has_ended]
            while handlers < concurrency and len(overdue) < limit:
                handlers += 1
                self._source.set_concurrency(handlers)
                self._add_handler()
            if not (late := {key: each for key, each in self._timed.copy().items() if host.now() >= each.deadline}):
                continue
            text = f"the handler has exceeded time_limit={seconds:g}"
            try:
                in_outage = await host.run(is_stalled, MAX_TIMEOUT_S)
            except ClientClosed:
                return
            for (slot, job), attempt in late.items():
                error = DeliveryUnknown(f"{text} while publishing was stalled") if in_outage else TimeoutError(text)
                error.__traceback__ = traceback_of(attempt.call, attempt.thread)
                if self._timed.get((slot, job)) is attempt and self._timed.pop((slot, job), None) is not None:
                    self._cancels.pop(slot, lambda: None)()
                    if host.blocks:
                        overdue.append(slot)
                    if len(overdue) >= limit:
                        handlers -= 1
                        self._source.set_concurrency(handlers)
                        counts = {"count": len(overdue), "left": handlers, "concurrency": concurrency}
                        host.log_failure(TOO_MANY_OVERDUE.format(seconds=seconds, **counts), error)
                    self._add_handler(OverdueJob(job, error, slot.hook_context, len(overdue) < limit))

    async def _call_with_limit(self, slot: HandlerSlot, job: FetchedJob[Any], seconds: float) -> None:
        """:raises HandlerReplaced: the time limit has expired."""
        host, call, has_returned = self._host, self._handler.call(job.message, slot), False
        self._timed[slot, job] = TimedAttempt(
            host.now() + seconds, call, threading.get_ident() if host.blocks else None
        )
        try:
            await call
            has_returned = True
        finally:
            if not self._timed.pop((slot, job), None):
                if has_returned and host.blocks and not job.has_lost_lock:
                    self._note_finished_late(job.message, seconds)
                raise HandlerReplaced

    def _note_finished_late(self, record: Message, seconds: float) -> None:
        """Let the work of a thread count although it has taken too long, if the record is still to be retried here."""
        self._environment.warn(
            f"the handler of {record.topic}-{record.partition}, offset {record.offset} has finished after its "
            f"time_limit={seconds:g}. A thread cannot be cancelled, so raise the limit if the record was not meant to "
            "be retried"
        )
        self._finished_late[record[:4]] = True
        if len(self._finished_late) > MAX_FINISHED_LATE:
            self._finished_late.popitem(last=False)
