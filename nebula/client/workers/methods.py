"""The public methods that run workers. They check their arguments, and run a `HandlerPool`."""

from __future__ import annotations

import inspect
import math
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from types import UnionType
from typing import TYPE_CHECKING, Any, Unpack

from nebula.client.checked_calls import (
    Duration,
    ErrorTypes,
    HandlerContext,
    NonNegativeSpan,
    TopicOrder,
    WorkerOrder,
    as_converted,
    call,
    check_error_types,
    checked_call,
)
from nebula.client.core.arguments import suggest_argument
from nebula.client.core.client import Consume
from nebula.client.core.jobs.dead_letters import LetterRoute
from nebula.client.core.jobs.policy import PAUSE_S, RetryRules
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.core.membership.coordinated_group import is_pattern
from nebula.client.core.records.building import Message
from nebula.client.core.settings import AtLeastOne, AtLeastZero
from nebula.client.core.values import invalid_argument
from nebula.client.options import OF_CLIENT, ConsumeArguments, JobArguments, reading
from nebula.client.serialization.methods import SchemaMethods
from nebula.client.workers.handler import AttemptHook, DeadLetterHook, Handler
from nebula.client.workers.letters import LetterMethods
from nebula.client.workers.pool import HandlerPool, PoolOptions
from nebula.errors.client import InvalidArgument
from nebula.model import RESERVED_TOPIC_NAMES, TOPIC_NAME

if TYPE_CHECKING:
    from nebula.client.core.consuming.starts import Where

BUFFER = 10_000
"""The default maximum of a worker's unfinished records."""
RETRY_FOR_S = 86_400.0
"""The default time for which a worker retries a job: a day."""
OF_RUN = OF_CLIENT | dict.fromkeys(
    ("order", "errors", "buffer", "context", *ConsumeArguments.__annotations__), "it is an argument of run"
)
STOP_TIMEOUT_S = 25.0
"""The default time for which a stop waits for running handlers. Kubernetes kills a process after 30 s."""


def _check_names(given: Iterable[str], method: Any, allowed: Iterable[str], others: Mapping[str, str]) -> None:
    """Check the names of a method's further keyword arguments. `others` has hints for those that belong elsewhere.

    :raises TypeError: one is not in `allowed`. The message suggests a correction.
    """
    for name in given:
        if name not in allowed:
            keyword_names = [
                each.name for each in inspect.signature(method).parameters.values() if each.kind is each.KEYWORD_ONLY
            ]
            raise TypeError(f"unknown argument {name!r}: {suggest_argument(name, [*keyword_names, *allowed], others)}")


def _event_of(deferred: Any) -> threading.Event:
    """An event that is set when a Deferred fires or fails. The Deferred keeps its result."""
    fired = threading.Event()

    def set_event(result: object) -> object:
        fired.set()
        return result

    deferred.addBoth(set_event)
    return fired


def source_options(consume_options: Consume, options: SourceOptions, stop: Any) -> SourceOptions:
    """Validate how the arguments of `run` fit together, and complete the options."""
    order = options.order
    if not consume_options.auto_commit:
        raise invalid_argument(
            "auto_commit", False, "omitted: a worker commits the records that its handler has finished"
        )
    if callable(getattr(stop, "addBoth", None)):
        stop = _event_of(stop)
    if stop is not None and not callable(getattr(stop, "is_set", None)):
        raise invalid_argument("stop", stop, "a threading.Event, an asyncio.Event or a Deferred")
    if consume_options.protocol == "share" and order not in ("auto", None):
        raise InvalidArgument("a queue keeps no order: omit order, or use a consumer group")
    if options.prefetch and consume_options.protocol != "share":
        raise InvalidArgument("prefetch is for queues: add protocol='share', or omit it and set buffer")
    if order == "auto":
        order = None if consume_options.protocol == "share" else "key"
    return options._replace(order=order, must_stop=None if stop is None else stop.is_set)


def topic_ranks(topics: Sequence[str], topic_order: str) -> dict[str, int] | None:
    """Each topic's place in a strict order; None without one."""
    if topic_order != "strict":
        return None
    if any(map(is_pattern, topics)):
        raise invalid_argument("topic", topics, "names without patterns, for topic_order='strict'")
    return {name: rank for rank, name in enumerate(dict.fromkeys(topics))}


def letter_route(topic: str | None, topics: Sequence[str]) -> LetterRoute:
    """Validate the dead letter topic of a worker that reads `topics`."""
    if topic in topics:
        raise invalid_argument("dead_letter_topic", topic, "a topic that this worker does not read")
    if topic is not None and (topic in RESERVED_TOPIC_NAMES or not TOPIC_NAME.fullmatch(topic)):
        raise invalid_argument("dead_letter_topic", topic, "a topic's name: letters, digits, '.', '_' and '-'")
    return LetterRoute(topic)


class WorkerMethods(LetterMethods):
    """The part of `nebula.client.base.BaseClient` that runs handlers."""

    _clock_ahead_ms = 0
    """How far a test has advanced the broker's clock. A relative due time counts from that clock."""
    _new_pool: Callable[..., HandlerPool] = HandlerPool
    """`nebula.testing` has a pool that runs jobs in the caller's thread."""

    @call
    async def run_jobs[T](
        self,
        handler: Callable[[T], object] | Callable[[T, Message], object] | Callable[[Message], object],
        topic: str | Sequence[str],
        *,
        group: str,
        into: type[T] | UnionType | None = None,
        concurrency: AtLeastOne = 1,
        retry_for: Duration = RETRY_FOR_S,
        time_limit: Duration | None = None,
        around_attempt: AttemptHook | None = None,
        on_dead_letter: DeadLetterHook | None = None,
        stop: Any = None,
        timeout: NonNegativeSpan | None = None,
        **more: Unpack[JobArguments],
    ) -> None:
        """Run the jobs of a queue, until it is stopped. The workers of a group share its jobs, in no order.

        ::

            client.run_jobs(send_mail, "mails", group="mailers")

        A job is finished when its handler has returned. If the handler raises, the job is retried with growing pauses,
        and becomes a dead letter after a day. Only `GiveUp` and a record that cannot be decoded end it at once.
        SIGTERM, Ctrl-C, cancelling and `close` stop the worker, and wait for the running handlers.

        :param handler: takes a record. With `into`, it takes the decoded value, or the value and the record. The
            blocking client calls it in threads, each of which begins with an empty context. The other two await it.
        :param into: the class of the values, as for `decode`.
        :param concurrency: the maximum number of handlers that run at the same time.
        :param retry_for: the time from a job's first failure to its last attempt.
        :param time_limit: the seconds after which an attempt fails with TimeoutError.
        :param around_attempt: takes a record, and returns the context manager in which its attempt runs.
        :param on_dead_letter: takes a record that has become a dead letter, and its last error.
        :param stop: a `threading.Event`, `asyncio.Event` or Deferred that stops the worker when it is set or fires.
        :param timeout: stop after this many seconds without a job; None: never.
        :param more: as for `run`: tries, give_up_on, retry_undecodable, pause, max_pause, dead_letter_topic,
            prefetch, topic_order, offset, skip_superseded and stop_timeout.
        """
        _check_names(more, WorkerMethods.run_jobs, JobArguments.__annotations__, OF_RUN)
        await _checked_run(
            self,
            handler,
            topic,
            group=group,
            into=into,
            concurrency=concurrency,
            retry_for=retry_for,
            time_limit=time_limit,
            around_attempt=around_attempt,
            on_dead_letter=on_dead_letter,
            stop=stop,
            timeout=timeout,
            protocol="share",
            context="thread" if self._host.blocks else "attempt",
            **more,
        )

    @call
    async def run[T](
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
        give_up_on: ErrorTypes | None = (),
        retry_undecodable: bool = False,
        tries: AtLeastOne | None = None,
        retry_for: Duration | None = RETRY_FOR_S,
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
        on_dead_letter: DeadLetterHook | None = None,
        context: HandlerContext = "attempt",
        skip_superseded: bool = False,
        **more: Unpack[ConsumeArguments],
    ) -> None:
        """Call a handler for each record of a consumer group, in the order of each key, until it is stopped.

        A record is committed when its handler has returned. If the handler raises, the record is retried for a day, and
        the later records of its key wait. For background jobs, use `run_jobs`, which has the same rules for retries and
        stops, and explains the arguments that are not listed here.

        :param order: which records run one after the other: those with the same "key", those of a "partition", or None.
            "auto" is "key" in a consumer group, and None in a queue.
        :param topic_order: with "strict", a topic's records start only while the topics before it have none.
        :param errors: the exceptions that are retried and dead-lettered. Others stop the worker, and are raised.
        :param give_up_on: the exceptions that get no second attempt, besides `GiveUp` and those of decoding.
        :param retry_undecodable: retry a record that cannot be decoded too, since a newer worker may know its class.
        :param tries: the maximum number of attempts.
        :param retry_for: the time from a record's first failure to its last attempt; None: no limit.
        :param pause: seconds before the second attempt; doubled before each further one.
        :param max_pause: the longest pause; by default five minutes. Each is shortened by a random part of up to half.
        :param dead_letter_topic: by default the record's topic plus "-dead".
        :param buffer: the maximum number of unfinished records in a consumer group. Each partition has an equal share.
        :param prefetch: the maximum number of a queue's jobs that are fetched ahead. Each waits for up to a second.
        :param stop_timeout: the maximum seconds that a stop waits for running handlers.
        :param context: each "attempt" gets a copy of the caller's context variables, or each "thread" its own.
        :param skip_superseded: finish an occurrence of a recurring schedule without an attempt if the next one is due.
        :param more: as for `consume`: protocol, assignors, instance, reset … With ``protocol="share"``, it is a queue.
        """
        _check_names(more, WorkerMethods.run, ConsumeArguments.__annotations__, OF_CLIENT)
        host, consume_options = self._host.live, reading(topic, None, offset, None, False, group, dict(more))
        retried = check_error_types("errors", errors)
        limits = as_converted((pause, retry_for or math.inf, max_pause, give_up_on or (), retry_undecodable))
        rules = RetryRules(retried, tries, *limits)
        options = SourceOptions(
            concurrency, order, buffer, as_converted(stop_timeout), as_converted(timeout), prefetch=prefetch
        )
        options = options._replace(ranks=topic_ranks(topic, topic_order), clock_ahead_ms=lambda: self._clock_ahead_ms)
        decode = partial(SchemaMethods.decode, self)
        wrapped_handler = Handler(handler, self._checked_into(into), decode, host, around_attempt, on_dead_letter)
        route = letter_route(dead_letter_topic, topic)
        pool_options = PoolOptions(rules, route, as_converted(time_limit), context == "thread", skip_superseded)
        pool = self._new_pool(host, wrapped_handler, pool_options, self._publish_letter, host.tracer(group))
        await pool.run(topic, consume_options, source_options(consume_options, options, stop))


_checked_run: Any = checked_call(WorkerMethods.run)
"""`run` with the checks of its arguments, as a coroutine for all three clients."""
