"""The program's side of a worker: `concurrency` threads or tasks, each of which takes a record,
decodes it and calls the handler.

Like `nebula.client.base`, this is written once for all three clients. The core's side is `nebula.client.core.jobs`.
"""

from __future__ import annotations

import inspect
import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from types import UnionType
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, Unpack

from nebula.client.administering import Administration
from nebula.client.checked_calls import Duration, NonNegativeSpan, TopicOrder, WorkerOrder, call, checked
from nebula.client.core.administration.letter_topics import create_letter_topic
from nebula.client.core.arguments import suggest_argument
from nebula.client.core.client import Consume
from nebula.client.core.jobs.backlog import WorkItem
from nebula.client.core.jobs.dead_letters import PAUSE_S, Rules, error_text, is_outage, uses_attempt, without_traceback
from nebula.client.core.jobs.queue.fetcher import QueueFeed
from nebula.client.core.jobs.queue.retry_topic import JobRetries, NextAttempt
from nebula.client.core.jobs.source import Feed, FeedOptions, GroupFeed
from nebula.client.core.membership.coordinated_group import is_pattern
from nebula.client.core.records.building import Message, counted_deliveries, size_of
from nebula.client.core.settings import AtLeastOne, AtLeastZero
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.client.host import ClientHost
from nebula.client.options import OF_CLIENT, ConsumeArguments, reading, rules
from nebula.client.serialization.methods import SchemaMethods
from nebula.client.workers.handler import AttemptHook, Handler, WorkerFault, in_new_context, traceback_of
from nebula.client.workers.letter_hook import PassingLetter
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    DeliveryUnknown,
    InvalidArgument,
    NoSuchTopic,
    RecordTooLarge,
    TransactionMisuse,
)
from nebula.model import RESERVED_TOPIC_NAMES, TOPIC_NAME

if TYPE_CHECKING:
    from nebula.client.core.consuming.starts import Where
    from nebula.client.tracing import ClientTracer

T = TypeVar("T")
BUFFER = 10_000
"""The default maximum of a worker's unfinished records."""
STOP_TIMEOUT_S = 25.0
"""The default time for which a stop waits for running handlers. Kubernetes kills a process after 30 s."""
YIELD_EVERY = 16
"""Records after which a task lets its event loop run, in case the handler never waits."""
WAKES_PER_HANDLER = 2
"""The idle handlers that each woken one wakes in turn, while records are ready."""
BATCH_BYTES, DEFAULT_MAX_MESSAGE_BYTES = 100, 1 << 20
"""The space for a batch's own header, and the default limit on its size."""
TIME_LIMIT_CHECK_S = 1.0
"""The longest time between two checks of the handlers' time limits."""
STALLED_S = 2.0
"""Seconds without an acknowledgement of a published record after which the cluster counts as unavailable."""
MAX_FINISHED_LATE = 1000
"""The records that a worker remembers as finished by a thread after its time limit."""


class HandlerReplaced(Exception):
    """A handler has ended after its time limit. Its record and its place belong to another thread or task."""


class TimedAttempt(NamedTuple):
    """A running call of a handler that has a time limit."""

    deadline: float
    call: Coroutine[Any, Any, None]
    thread: int | None
    """The thread that the call blocks; None if it is awaited."""


def _check_names(more: Iterable[str]) -> None:
    """:raises TypeError: `run` has no argument of one of these names. The message suggests a correction."""
    for name in more:
        if name not in ConsumeArguments.__optional_keys__:
            own = inspect.signature(checked(WorkerMethods).run).parameters.values()
            names = [*(each.name for each in own if each.kind is each.KEYWORD_ONLY), *ConsumeArguments.__annotations__]
            raise TypeError(f"unknown argument {name!r}: {suggest_argument(name, names, OF_CLIENT)}")


def _event_of(deferred: Any) -> threading.Event:
    """An event that is set when a Deferred fires or fails. The Deferred keeps its result."""
    fired = threading.Event()

    def set_event(result: object) -> object:
        fired.set()
        return result

    deferred.addBoth(set_event)
    return fired


def feed_options(given: Consume, options: FeedOptions, stop: Any) -> FeedOptions:
    """Validate how the arguments of `run` fit together, and complete the options."""
    order = options.order
    if not given.auto_commit:
        raise invalid_argument(
            "auto_commit", False, "omitted: a worker commits the records that its handler has finished"
        )
    if callable(getattr(stop, "addBoth", None)):
        stop = _event_of(stop)
    if stop is not None and not callable(getattr(stop, "is_set", None)):
        raise invalid_argument("stop", stop, "a threading.Event, an asyncio.Event or a Deferred")
    if given.protocol == "share" and order not in ("auto", None):
        raise InvalidArgument("a queue keeps no order: omit order, or use a consumer group")
    if options.prefetch and given.protocol != "share":
        raise InvalidArgument("prefetch is for queues: add protocol='share', or omit it and set buffer")
    if order == "auto":
        order = None if given.protocol == "share" else "key"
    return options._replace(order=order, must_stop=bool if stop is None else stop.is_set)


def topic_ranks(topics: Sequence[str], topic_order: str) -> dict[str, int] | None:
    """Each topic's place in a strict order; None without one."""
    if topic_order != "strict":
        return None
    if any(map(is_pattern, topics)):
        raise invalid_argument("topic", topics, "names without patterns, for topic_order='strict'")
    return {name: rank for rank, name in enumerate(dict.fromkeys(topics))}


def failure_rules(given: Rules, topics: Sequence[str]) -> Rules:
    """Validate how the arguments of `run` for retries and dead letters fit together."""
    if given.topic in topics:
        raise invalid_argument("dead_letter_topic", given.topic, "a topic that this worker does not read")
    if given.topic is not None and (given.topic in RESERVED_TOPIC_NAMES or not TOPIC_NAME.fullmatch(given.topic)):
        raise invalid_argument("dead_letter_topic", given.topic, "a topic's name: letters, digits, '.', '_' and '-'")
    if given.retry_for is not None and not given.pause:
        raise invalid_argument("pause", 0, "more than 0 with retry_for, or the pauses would never grow")
    return given


class HandlerPool:
    """One call of `run`."""

    _feed: Feed
    _topics: frozenset[str]
    """The names and patterns that the program has subscribed to."""

    def __init__(
        self,
        host: ClientHost,
        handler: Handler,
        rules: Rules,
        publish: Callable[[dict[str, Any], str], Awaitable[Any]],
        tracer: ClientTracer | None,
        time_limit: float | None,
    ) -> None:
        """`publish` sends a dead letter, and takes the topic of its record too."""
        if host.core.producer.transactions is not None:
            raise TransactionMisuse("a worker uses no transactions: call run on a client without transactional_id")
        if host.core.settings.acks == 0 and rules.errors:
            raise InvalidArgument("with acks=0, a refused dead letter would be lost: call run on a client without it")
        self._host = host
        self._handler = handler
        self._rules = rules
        self._publish = publish
        self._tracer = tracer
        self._time_limit = time_limit
        self._cancels: dict[object, Callable[[], object]] = {}
        """For each thread or task, by a token of its own, the function that cancels it."""
        self._timed: dict[tuple[object, WorkItem], TimedAttempt] = {}
        """With a time limit: each running handler, by its token and record.

        The caller that removes one settles its record.
        """
        self._finished_late = OrderedDict[tuple[Any, ...], bool]()
        """The topic, partition, offset and timestamp of each record that a thread has finished after its time limit."""

    async def run(self, topics: Sequence[str], given: Consume, options: FeedOptions) -> None:
        """Handle records until the worker is stopped. Cancelling, or Ctrl-C, stops it in order too."""
        host, self._topics = self._host, frozenset(topics)
        options = options._replace(retries_are_timed=self._rules.retry_for is not None)
        host.delay_exit()
        self._feed = feed = await host.run(
            lambda deadline: host.core.feed(topics, deadline, given, options), None, Feed.stop
        )
        try:
            for _ in range(options.concurrency):
                self._start()
            if self._time_limit is not None:
                self._cancels[self] = host.start(self._enforce_time_limit(self._time_limit))
            await self._in_core(feed.ended)
        except GeneratorExit:  # its event loop is gone, so nothing can be awaited
            self._stop(None)
            raise
        except BaseException:
            self._stop(None)
            await self._in_core(feed.ended)
            raise
        finally:
            for cancel in list(self._cancels.values()):
                cancel()
        if feed.error is not None:
            raise feed.error

    async def _in_core(self, wait: Callable[[], Any]) -> None:
        with suppress(ClientClosed):
            await self._host.run(lambda _deadline: wait(), MAX_TIMEOUT_S)

    def _stop(self, error: BaseException | None) -> None:
        with suppress(ClientClosed):
            self._host.schedule(self._feed.stop, error)

    def _start(self, overdue: tuple[WorkItem, Exception] | None = None) -> None:
        token = object()
        self._cancels[token] = self._host.start(self._work(token, overdue))

    async def _enforce_time_limit(self, seconds: float) -> None:
        """Replace each thread or task whose handler has run for too long."""
        host = self._host

        async def is_stalled(_deadline: float) -> bool:
            return host.core.producer.is_stalled(min(seconds / 2, STALLED_S))

        while not self._feed.over:
            await host.sleep(min(seconds / 10, TIME_LIMIT_CHECK_S))
            if not (late := {key: each for key, each in self._timed.copy().items() if host.now() >= each.deadline}):
                continue
            text = f"the handler has exceeded time_limit={seconds:g}"
            try:
                in_outage = await host.run(is_stalled, MAX_TIMEOUT_S)
            except ClientClosed:
                return
            for (token, item), attempt in late.items():
                error = DeliveryUnknown(f"{text} while publishing was stalled") if in_outage else TimeoutError(text)
                error.__traceback__ = traceback_of(attempt.call, attempt.thread)
                if self._timed.get((token, item)) is attempt and self._timed.pop((token, item), None) is not None:
                    self._cancels.pop(token, int)()
                    self._start((item, error))

    async def _work(self, token: object, overdue: tuple[WorkItem, Exception] | None) -> None:
        """Handle one record after the other.
        `overdue` is the record of the thread or task that this one replaces, with its error."""
        feed, backlog, count = self._feed, self._feed.backlog, 0
        attempt = self._attempt if self._tracer is None else partial(self._traced_attempt, self._tracer)
        while not feed.over:
            item = (backlog.take() or await self._wait_for_record()) if overdue is None else overdue[0]
            if item is None:
                return
            try:
                if overdue is not None:
                    timeout, overdue = overdue[1], None
                    await self._handle_error(item, timeout)
                elif feed.may_start(item, self._host.now()):
                    await in_new_context(attempt(token, item))
                else:
                    item.started = False
                    backlog.settle(item, finished=False)
            except HandlerReplaced:
                return
            except BaseException as error:
                backlog.close()  # first, so that no later record of its key starts
                backlog.settle(item, finished=False)
                self._stop(None if feed.over else error.__cause__ if isinstance(error, WorkerFault) else error)
                return
            count += 1
            if not count % YIELD_EVERY and not self._host.blocks:
                await self._host.sleep(0)

    async def _wait_for_record(self) -> WorkItem | None:
        """Wait for a record and take it. None: the worker stops."""
        feed, backlog = self._feed, self._feed.backlog
        while not backlog.is_closed:
            wake, wait = self._host.wakeup()
            if backlog.add_idle_handler(wake):
                if backlog.settled:
                    try:
                        self._host.schedule(feed.pump_soon)
                    except ClientClosed:
                        break
                await wait()
            if (item := backlog.take()) is not None:
                backlog.wake_handlers(WAKES_PER_HANDLER)
                return item
        return None

    async def _traced_attempt(self, tracer: ClientTracer, token: object, item: WorkItem) -> None:
        with tracer.processing(item.job):
            await self._attempt(token, item)

    async def _attempt(self, token: object, item: WorkItem) -> None:
        """Call the handler once, and settle or pause the record. An error that this raises stops the worker."""
        if item.job.topic not in self._topics and self._skip_foreign(item):
            return
        try:
            if self._time_limit is None:
                await self._handler.call(item.job)
            elif not self._finished_late.pop(item.job[:4], False):
                await self._call_with_limit(token, item, self._time_limit)
        except HandlerReplaced:
            raise
        except Exception as error:
            if self._tracer is not None:
                self._tracer.handler_failed(error)
            await self._handle_error(item, error)
        except BaseException as error:
            if not (isinstance(error, WorkerFault) or self._feed.stopping or self._host.is_task_cancelled()):
                item.delay = 0.0  # it is the record's own failure, such as a call of sys.exit
            raise
        else:
            self._feed.backlog.settle(item)

    def _skip_foreign(self, item: WorkItem) -> bool:
        """Dispose of a record from a topic that the program has not named, and return True, if it is not for the
        handler.
        """
        feed = self._feed
        if item.history is not None and item.job.topic != item.record.topic:  # the group has several kinds of workers
            self._call_retries(JobRetries.pass_on, item)
        elif self._rules.is_own_letter(item.job, feed.consumer.coordinator.group):
            feed.backlog.settle(item)  # a pattern has matched it. It would be set aside again, without end
        else:
            return False
        return True

    def _call_retries(self, method: Callable[..., None], *arguments: Any) -> None:
        assert isinstance(self._feed, QueueFeed)
        with suppress(ClientClosed):
            self._host.schedule(method, self._feed.retries, *arguments)

    async def _call_with_limit(self, token: object, item: WorkItem, seconds: float) -> None:
        """:raises HandlerReplaced: the time limit has expired."""
        host, call, has_returned = self._host, self._handler.call(item.job), False
        self._timed[token, item] = TimedAttempt(
            host.now() + seconds, call, threading.get_ident() if host.blocks else None
        )
        try:
            await call
            has_returned = True
        finally:
            if not self._timed.pop((token, item), None):
                if has_returned and host.blocks:
                    self._note_finished_late(item.job, seconds)
                raise HandlerReplaced

    def _note_finished_late(self, job: Message, seconds: float) -> None:
        """Let the work of a thread count although it has taken too long, if the record is still to be retried here."""
        self._host.core.cluster.environment.warn(
            f"the handler of {job.topic}-{job.partition}, offset {job.offset} has finished after its time_limit="
            f"{seconds:g}. A thread cannot be cancelled, so raise the limit if the record was not meant to be retried"
        )
        self._finished_late[job[:4]] = True
        if len(self._finished_late) > MAX_FINISHED_LATE:
            self._finished_late.popitem(last=False)

    async def _handle_error(self, item: WorkItem, error: Exception) -> None:
        if self._feed.over or not (self._rules.handles(error) or is_outage(error)):
            item.delay = 0.0  # it is the record's own failure
            raise error
        if self._finished_late.pop(item.job[:4], False):
            self._feed.backlog.settle(item)
        elif is_outage(error):  # it says nothing about the record, so it uses up no attempt
            item.outages += 1
            pause = self._rules.backoff(item.outages)
            self._host.core.cluster.environment.warn(self._rules.notice(item.job, error, pause))
            self._pause(item, pause)
        else:
            await self._failed(item, error)

    def _pause(self, item: WorkItem, seconds: float) -> None:
        self._feed.backlog.pause(item)
        with suppress(ClientClosed):
            self._host.schedule(self._feed.retry, item, seconds)

    async def _failed(self, item: WorkItem, error: Exception) -> None:
        """Retry a record, or make it a dead letter."""
        feed, rules, job, now = self._feed, self._rules, item.job, self._host.now()
        limit, environment, counts = feed.delivery_limit, self._host.core.cluster.environment, uses_attempt(error)
        item.failures += counts
        if counts and item.failing_since is None:
            item.failing_since = now
        attempts = item.failures + (counted_deliveries(job) - 1 if limit else 0)
        elapsed = 0.0 if item.failing_since is None else now - item.failing_since
        pause = rules.next_pause(attempts, error, elapsed, environment.random(), limit)
        if pause is None:
            self._host.log_failure(rules.notice(job, error, None), error)
            letter = rules.letter(job, error, feed.consumer.coordinator.group)
            feed.backlog.settle(item, finished=await self._published(letter, job.topic))
            return
        if counts:
            elapsed += pause
            environment.warn(rules.notice(job, error, pause))
        elif item.failing_since is not None:
            item.failing_since += pause
        if isinstance(feed, QueueFeed):
            attempt = NextAttempt(pause, attempts, elapsed, error_text(error), counts)
            self._call_retries(JobRetries.postpone, item, attempt)
            return
        if rules.retry_for or rules.max_pause or not counts:  # otherwise workers of 0.5.0 must understand the commit
            with suppress(ClientClosed):
                self._host.schedule(GroupFeed.commit_retry, feed, item, pause, elapsed)
        self._pause(item, pause)

    async def _published(self, letter: dict[str, Any], source: str) -> bool:
        """Publish a dead letter, through any outage. False: the worker is over.

        :raises ClientError: the letter is refused.
        """
        while not self._feed.over:
            try:
                await self._publish(letter, source)
                return True
            except ClientError as failed:
                if not is_outage(failed):
                    self._host.core.cluster.environment.warn(
                        f"{letter['topic']} has refused a dead letter, so the worker stops and its record "
                        f"stays in {source}"
                    )
                    raise
                self._host.core.cluster.environment.warn(
                    f"a dead letter for {letter['topic']} will be sent again: {failed}"
                )
                await self._host.sleep(self._host.core.settings.retry_max)
        return False


class WorkerMethods(SchemaMethods):
    """The part of `nebula.client.base.BaseClient` that runs handlers."""

    _clock_ahead_ms = 0
    """How far a test has advanced the broker's clock. A relative due time counts from that clock."""

    async def _publish_letter(self, letter: dict[str, Any], source: str) -> None:
        """Publish a dead letter, without its traceback if that does not fit. A refusal would abort a transaction, so it
        is avoided.
        """
        if self._host.core.settings.acks == 0:
            raise InvalidArgument(
                "with acks=0, a refused dead letter would be lost: use dead_letters on a client without it"
            )
        if self._host.core.producer.transactions is not None and not await self._fits(letter):
            letter = without_traceback(letter)
        try:
            await self._publish_unchanged(letter, source)
        except RecordTooLarge:
            if self._host.core.producer.transactions is not None:
                raise
            await self._publish_unchanged(without_traceback(letter), source)

    async def _fits(self, letter: dict[str, Any]) -> bool:
        """Whether a dead letter is known to fit its topic. A missing topic is taken to get the usual limit."""
        size = size_of(letter["key"], letter["value"], letter["headers"]) + BATCH_BYTES
        try:
            limit = (await checked(Administration).topic_configs(self, letter["topic"])).get("max.message.bytes")
            return size <= (DEFAULT_MAX_MESSAGE_BYTES if limit is None else int(limit.value))
        except ClientError as failed:
            return isinstance(failed, NoSuchTopic) and size <= DEFAULT_MAX_MESSAGE_BYTES

    async def _publish_unchanged(self, letter: dict[str, Any], source: str) -> None:
        """A subclass's `publish` may encode values, and a dead letter's are encoded already."""
        store = partial(self._store_letter, source)
        await PassingLetter(letter, store).pass_through(checked(self).publish, self._host.blocks)

    async def _store_letter(self, source: str, topic: str, *record: Any) -> Any:
        """Publish a dead letter of `source`. A missing topic is created first, because the broker's defaults would let
        the letter expire."""
        core = self._host.core

        async def create(deadline: float) -> None:
            if await core.cluster.missing_topics([topic], deadline):
                await create_letter_topic(core.admin, topic, [source], deadline)

        if not core.cluster.metadata.partitions(topic):
            try:
                await checked(self)._ask(create, None)
            except ClientError as failed:  # publishing gives the reason for a refusal
                if is_outage(failed):
                    raise
        return await checked(self)._publish_traced(topic, *record)

    @call
    async def run(
        self,
        handler: Callable[[T], object] | Callable[[T, Message], object] | Callable[[Message], object],
        topic: str | Sequence[str],
        *,
        group: str,
        concurrency: AtLeastOne = 1,
        order: WorkerOrder | None = "auto",
        topic_order: TopicOrder = "any",
        into: type[T] | UnionType | None = None,
        offset: Where = "earliest",
        errors: type[Exception] | tuple[type[Exception], ...] = Exception,
        tries: AtLeastOne | None = None,
        retry_for: Duration | None = None,
        pause: NonNegativeSpan = PAUSE_S,
        max_pause: Duration | None = None,
        dead_letter_topic: str | None = None,
        buffer: AtLeastOne = BUFFER,
        prefetch: AtLeastZero = 0,
        stop: Any = None,
        stop_timeout: NonNegativeSpan = STOP_TIMEOUT_S,
        timeout: NonNegativeSpan | None = None,
        time_limit: Duration | None = None,
        around_attempt: AttemptHook | None = None,
        **more: Unpack[ConsumeArguments],
    ) -> None:
        """Call a handler for each record of a consumer group or, with ``protocol="share"``, for each job of a queue,
        until it is stopped.

        ::

            client.run(bill, "orders", group="billing", concurrency=32, into=Order, retry_for=timedelta(hours=6))

        A record is committed when its handler has returned. If the handler raises, the record is retried and then
        dead-lettered, by the rules of `dead_letters`. SIGTERM, Ctrl-C, cancelling and `close` stop the worker, and wait
        for the running handlers.

        :param handler: takes a record. With `into`, it takes the decoded value, or the value and the record. The
            blocking client calls it in threads, and the other two await it. All wait for a future that it returns.
        :param concurrency: the maximum number of handlers that run at the same time.
        :param order: which records run one after the other: those with the same "key", those of a "partition", or None.
            "auto" is "key" in a consumer group, and None in a queue.
        :param topic_order: with "strict", a topic's records start only while the topics before it have none.
        :param into: the class of the values, as for `decode`.
        :param errors: the exceptions that are retried and dead-lettered. Others stop the worker, and are raised.
        :param tries: the number of attempts, whatever the error.
        :param retry_for: retry until this time has passed since the record's first failure, or `tries` is reached.
        :param pause: seconds before the second attempt; doubled before each further one.
        :param max_pause: the longest pause; by default 30 s, or five minutes with `retry_for`. With either argument,
            each pause is shortened by a random part of up to half.
        :param dead_letter_topic: by default the record's topic plus "-dead".
        :param buffer: the maximum number of unfinished records in a consumer group. Each partition has an equal share.
        :param prefetch: the maximum number of a queue's jobs that are fetched ahead. Each waits for up to a second.
        :param stop: a `threading.Event`, `asyncio.Event` or Deferred that stops the worker when it is set or fires.
        :param stop_timeout: the maximum seconds that a stop waits for running handlers.
        :param timeout: stop after this many seconds without a record; None: never.
        :param time_limit: the seconds after which an attempt fails with TimeoutError. A task is cancelled; a thread
            runs on, and is replaced.
        :param around_attempt: takes a record, and returns the context manager in which its attempt runs.
        :param more: as for `consume`: protocol, assignors, instance, reset …
        """
        _check_names(more)
        host, given = self._host.live, reading(topic, None, offset, None, False, group, dict(more))
        options = FeedOptions(concurrency, order, buffer, checked(stop_timeout), checked(timeout), prefetch=prefetch)
        options = options._replace(ranks=topic_ranks(topic, topic_order), clock_ahead_ms=lambda: self._clock_ahead_ms)
        decoding = Handler(handler, into, partial(checked(SchemaMethods).decode, self), host, around_attempt)
        failures = rules(dead_letter_topic, errors, tries, checked(pause))
        failures = failure_rules(failures._replace(retry_for=checked(retry_for), max_pause=checked(max_pause)), topic)
        pool = HandlerPool(host, decoding, failures, self._publish_letter, host.tracer(group), checked(time_limit))
        await pool.run(topic, given, feed_options(given, options, stop))
