"""The program's side of a worker: `concurrency` threads or tasks, each of which takes a record,
decodes it and calls the handler.

Like `nebula.client.base`, this is written once for all three clients. The core's side is `nebula.client.core.feed`.
"""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Unpack

from nebula.client.administering import Administration
from nebula.client.checked_calls import NonNegativeSpan, WorkerOrder, call, checked
from nebula.client.core.arguments import suggest_argument
from nebula.client.core.backlog import WorkItem
from nebula.client.core.building import Message, counted_deliveries, size_of
from nebula.client.core.client import Consume
from nebula.client.core.dead_letters import MAX_DELAY_S, PAUSE_S, Rules, is_outage, without_traceback
from nebula.client.core.feed import Feed, FeedOptions
from nebula.client.core.letter_topics import create_letter_topic
from nebula.client.core.settings import AtLeastOne, Span
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.client.host import ClientHost
from nebula.client.letter_hook import PassingLetter
from nebula.client.options import OF_CLIENT, ConsumeArguments, reading, rules
from nebula.client.serialization.instances import check_target
from nebula.client.serialization.methods import SchemaMethods
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    InvalidArgument,
    NoSuchTopic,
    RecordTooLarge,
    TransactionMisuse,
    UndecodableRecord,
)
from nebula.model import RESERVED_TOPIC_NAMES, TOPIC_NAME

if TYPE_CHECKING:
    from nebula.client.core.starts import Where
    from nebula.client.tracing import ClientTracer

BUFFER = 10_000
"""The default maximum of a worker's unfinished records."""
STOP_TIMEOUT_S = 25.0
"""The default time for which a stop waits for running handlers. Kubernetes kills a process after 30 s."""
YIELD_EVERY = 16
"""Records after which a task lets its event loop run, in case the handler never waits."""
BATCH_BYTES, DEFAULT_MAX_MESSAGE_BYTES = 100, 1 << 20
"""The space for a batch's own header, and the default limit on its size."""
TIME_LIMIT_CHECK_S = 1.0
"""The longest time between two checks of the handlers' time limits."""
PLAIN_HANDLER = "a function that takes a record and does not yield"
ASYNC_HANDLER = "a plain function; for `async def`, use nebula.client.aio.Client"


class WorkerFault(Exception):
    """The worker cannot handle any record as it is configured, so the error is no reason for a dead letter.
    It is the cause."""


class HandlerReplaced(Exception):
    """A handler has ended after its time limit. Its record and its place belong to another thread or task."""


class Handler:
    """A program's handler, with the decoding of its argument."""

    def __init__(
        self, function: Any, into: Any, decode: Callable[[Message, Any], Awaitable[Any]], host: ClientHost
    ) -> None:
        """:raises InvalidArgument: the function cannot be a handler.
        Otherwise each record would fail, and become a dead letter."""
        if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise invalid_argument("handler", function, PLAIN_HANDLER)
        if host.blocks and inspect.iscoroutinefunction(function):
            raise invalid_argument("handler", function, ASYNC_HANDLER)
        self._with_record = into is not None and not _accepts(function, 1)
        if not _accepts(function, 2 if self._with_record else 1):
            raise invalid_argument(
                "handler", function, f"a function of {'(record)' if into is None else '(value) or (value, record)'}"
            )
        if into is not None and not check_target(into):
            raise invalid_argument(
                "into", into, "a class, such as a dataclass or a pydantic model, or a union of classes"
            )
        self._function, self._into, self._decode, self._host = function, into, decode, host
        if into is None and (wanted := _value_class(function)):
            raise InvalidArgument(f"the handler takes {wanted}, but would get a record: pass into={wanted}")

    async def call(self, record: Message) -> None:
        """Call the handler, and wait for its end."""
        if self._into is None:
            result = self._function(record)
        else:
            try:
                value = await self._decode(record, self._into)
            except ClientError as failed:
                if isinstance(failed, UndecodableRecord) or is_outage(failed):
                    raise
                raise WorkerFault from failed
            result = self._function(value, record) if self._with_record else self._function(value)
        await self._finish(result)

    async def _finish(self, result: Any) -> None:
        """Wait for all the work that a handler's result stands for. :raises Exception: some of it has failed."""
        # A coroutine can return a future in turn.
        # Some objects, such as rows of an ORM, give themselves when they are awaited.
        while result is not None and (outcome := await self._outcome(result)) is not result:
            result = outcome
        # Twisted's code reports an error by returning a Failure. The other two clients do not import Twisted.
        if (twisted := sys.modules.get("twisted.python.failure")) and isinstance(result, twisted.Failure):
            result.raiseException()
        for each in result if isinstance(result, list | tuple | set) else ():
            if hasattr(each, "add_done_callback") or hasattr(each, "addBoth"):
                await self._finish(each)

    async def _outcome(self, result: Any) -> Any:
        """Wait for a result that stands for unfinished work, and return its value.
        Any other result is returned as it is."""
        if inspect.isgenerator(result) or inspect.isasyncgen(result):  # a decorator has hidden that the handler yields
            raise WorkerFault from invalid_argument("handler", self._function, PLAIN_HANDLER)
        if not isinstance(result, Future) and not hasattr(result, "__await__"):
            return result
        if self._host.blocks and not isinstance(result, Future):
            getattr(result, "close", int)()
            raise WorkerFault from invalid_argument("handler", self._function, ASYNC_HANDLER)
        if hasattr(result, "addBoth"):  # a Deferred gives its result only to the first of the records that share it
            if (outcome := vars(result).get("_nebula_outcome")) is None:
                outcome = result._nebula_outcome = []
                result.addBoth(outcome.append)
            await result
            return outcome[0]
        try:
            return await (self._host.result_of(result) if isinstance(result, Future) else result)
        except BaseException as error:
            if self._host.is_foreign_cancellation(error):
                raise RuntimeError("the handler awaited something that was cancelled") from error
            raise


def _value_class(function: Callable[..., Any]) -> str:
    """The name of the dataclass or pydantic model with which a function's first parameter is annotated;
    empty if there is none."""
    with suppress(Exception):  # evaluating an annotation can raise anything
        first, *_others = inspect.signature(function, eval_str=True, follow_wrapped=False).parameters.values()
        cls = first.annotation
        if (is_dataclass(cls) or hasattr(cls, "model_validate")) and not issubclass(Message, cls):
            return str(cls.__name__)
    return ""


def _accepts(function: Callable[..., Any], arguments: int) -> bool:
    try:
        inspect.signature(function).bind(*[None] * arguments)
    except TypeError:
        return False
    except ValueError:  # a built-in function without a signature
        pass
    return True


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


def feed_options(given: Consume, order: str | None, stop: Any, **more: Any) -> FeedOptions:
    """Validate how the arguments of `run` fit together."""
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
    if order == "auto":
        order = None if given.protocol == "share" else "key"
    return FeedOptions(order=order, must_stop=bool if stop is None else stop.is_set, **more)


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
        self._deadlines: dict[tuple[object, WorkItem], float] = {}
        """With a time limit: the deadline of each running handler, by its token and record.

        The caller that removes one settles its record.
        """

    async def run(self, topics: Sequence[str], given: Consume, options: FeedOptions) -> None:
        """Handle records until the worker is stopped. Cancelling, or Ctrl-C, stops it in order too."""
        host, self._topics = self._host, frozenset(topics)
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

    def _start(self, overdue: WorkItem | None = None) -> None:
        token = object()
        self._cancels[token] = self._host.start(self._work(token, overdue))

    async def _enforce_time_limit(self, seconds: float) -> None:
        """Replace each thread or task whose handler has run for too long."""
        while not self._feed.over:
            await self._host.sleep(min(seconds / 10, TIME_LIMIT_CHECK_S))
            for (token, item), deadline in self._deadlines.copy().items():
                if self._host.now() >= deadline and self._deadlines.pop((token, item), 0.0):
                    self._cancels.pop(token, int)()
                    self._start(item)

    async def _work(self, token: object, overdue: WorkItem | None) -> None:
        """Handle one record after the other. `overdue` is the record of the thread or task that this one replaces."""
        feed, backlog, count = self._feed, self._feed.backlog, 0
        attempt = self._attempt if self._tracer is None else partial(self._traced_attempt, self._tracer)
        while not feed.over:
            item = overdue or backlog.take()
            if item is None:
                await self._in_core(feed.wait)
                continue
            try:
                if overdue is not None:
                    overdue = None
                    await self._handle_error(
                        item, TimeoutError(f"the handler has exceeded time_limit={self._time_limit:g}")
                    )
                elif feed.may_start(item, self._host.now()):
                    await attempt(token, item)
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

    async def _traced_attempt(self, tracer: ClientTracer, token: object, item: WorkItem) -> None:
        with tracer.processing(item.record):
            await self._attempt(token, item)

    async def _attempt(self, token: object, item: WorkItem) -> None:
        """Call the handler once, and settle or pause the record. An error that this raises stops the worker."""
        record, group = item.record, self._feed.consumer.coordinator.group
        if self._time_limit is not None:
            self._deadlines[token, item] = self._host.now() + self._time_limit
        try:
            try:
                # A pattern can match the dead letter topic too. A letter would be set aside again, without end.
                if record.topic in self._topics or not self._rules.is_own_letter(record, group):
                    await self._handler.call(record)
            finally:
                if self._time_limit is not None and not self._deadlines.pop((token, item), 0.0):
                    raise HandlerReplaced
        except (WorkerFault, HandlerReplaced):
            raise
        except Exception as error:
            if self._tracer is not None:
                self._tracer.handler_failed(error)
            await self._handle_error(item, error)
        except BaseException:
            if not self._feed.stopping and not self._host.is_task_cancelled():
                item.delay = 0.0  # it is the record's own failure, such as a call of sys.exit
            raise
        else:
            self._feed.backlog.settle(item)

    async def _handle_error(self, item: WorkItem, error: Exception) -> None:
        if self._feed.over or not (self._rules.handles(error) or is_outage(error)):
            item.delay = 0.0  # it is the record's own failure
            raise error
        await self._failed(item, error)

    async def _failed(self, item: WorkItem, error: Exception) -> None:
        feed, rules, record = self._feed, self._rules, item.record
        limit, environment = feed.delivery_limit, self._host.core.cluster.environment
        if is_outage(error):  # it says nothing about the record, so it uses up no attempt
            item.outages += 1
            pause: float | None = rules.backoff(item.outages)
        else:
            item.failures += 1
            attempts = item.failures + (counted_deliveries(record) - 1 if limit else 0)
            pause = None if 0 < limit <= attempts else rules.next_pause(attempts, error)
            if 0 < limit <= attempts < (rules.tries or 0):
                environment.warn(f"tries={rules.tries} is limited by the group's share.delivery.count.limit of {limit}")
        environment.warn(rules.notice(record, error, pause))
        if pause is None:
            letter = rules.letter(record, error, feed.consumer.coordinator.group)
            feed.backlog.settle(item, finished=await self._published(letter, record.topic))
        elif limit and not is_outage(error) and pause <= MAX_DELAY_S:
            item.delay = pause
            feed.backlog.settle(item, finished=False)
        else:
            feed.backlog.pause(item)
            with suppress(ClientClosed):
                self._host.schedule(feed.retry, item, pause)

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
        handler: Callable[..., Any],
        topic: str | Sequence[str],
        *,
        group: str,
        concurrency: AtLeastOne = 1,
        order: WorkerOrder | None = "auto",
        into: Any = None,
        offset: Where = "earliest",
        errors: type[Exception] | tuple[type[Exception], ...] = Exception,
        tries: AtLeastOne | None = None,
        pause: NonNegativeSpan = PAUSE_S,
        dead_letter_topic: str | None = None,
        buffer: AtLeastOne = BUFFER,
        stop: Any = None,
        stop_timeout: NonNegativeSpan = STOP_TIMEOUT_S,
        timeout: NonNegativeSpan | None = None,
        time_limit: Span | None = None,
        **more: Unpack[ConsumeArguments],
    ) -> None:
        """Call a handler for each record of a consumer group or, with ``protocol="share"``, for each job of a queue,
        until it is stopped.

        ::

            client.run(bill, "orders", group="billing", concurrency=32, into=Order)

        A record is committed when its handler has returned. If the handler raises, the record is retried and then
        dead-lettered, by the rules of `dead_letters`. SIGTERM, Ctrl-C, cancelling and `close` stop the worker, and wait
        for the running handlers.

        :param handler: takes a record. With `into`, it takes the decoded value, or the value and the record. The
            blocking client calls it in threads, and the other two await it. All wait for a future that it returns.
        :param concurrency: the maximum number of handlers that run at the same time.
        :param order: which records run one after the other: those with the same "key", those of a "partition", or None.
            "auto" is "key" in a consumer group, and None in a queue.
        :param into: the class of the values, as for `decode`.
        :param errors: the exceptions that are retried and dead-lettered. Others stop the worker, and are raised.
        :param tries: the number of attempts, whatever the error.
        :param pause: seconds before the second attempt; doubled before each further one while it is below 30 s.
        :param dead_letter_topic: by default the record's topic plus "-dead".
        :param buffer: the maximum number of unfinished records in a consumer group. Each partition has an equal share.
        :param stop: a `threading.Event`, `asyncio.Event` or Deferred that stops the worker when it is set or fires.
        :param stop_timeout: the maximum seconds that a stop waits for running handlers.
        :param timeout: stop after this many seconds without a record; None: never.
        :param time_limit: the seconds after which an attempt fails with TimeoutError. A task is cancelled; a thread
            runs on, and is replaced.
        :param more: as for `consume`: protocol, assignors, instance, reset …
        """
        _check_names(more)
        host, given = self._host.live, reading(topic, None, offset, None, False, group, dict(more))
        limits = {"concurrency": concurrency, "buffer": buffer, "stop_timeout": stop_timeout, "idle_timeout": timeout}
        options = feed_options(given, order, stop, **limits)
        decoding = Handler(handler, into, partial(checked(SchemaMethods).decode, self), host)
        failures = rules(dead_letter_topic, errors, tries, pause)
        if dead_letter_topic in list(topic):
            raise invalid_argument("dead_letter_topic", dead_letter_topic, "a topic that this worker does not read")
        if dead_letter_topic is not None and (
            dead_letter_topic in RESERVED_TOPIC_NAMES or not TOPIC_NAME.fullmatch(dead_letter_topic)
        ):
            raise invalid_argument(
                "dead_letter_topic", dead_letter_topic, "a topic's name: letters, digits, '.', '_' and '-'"
            )
        publish = self._publish_letter
        await HandlerPool(host, decoding, failures, publish, host.tracer(group), time_limit).run(topic, given, options)
