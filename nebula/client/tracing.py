"""OpenTelemetry spans for a client with `tracing` on, by the semantic conventions for messaging.
It needs the extra `tracing`.

The trace context travels in record headers, in the format of the global propagator.
A client without tracing never imports this module.

- A `send` span ends with the acknowledgement or the failure. It links to a context that the record already had.
- A `process` span ends with its handler, or when the loop asks for the next record or its consumer is closed. It is
  marked as failed if the handler raises, if an exception passes through `dead_letters` or the consumer's `with` block,
  or if the loop rejects its job.
- A `poll` span exists only if the call returns records, and links to their `send` spans. Automatic commits have none.
- The server of a span is its partition's leader, or else the first bootstrap address.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager
from functools import partial
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, StatusCode

from nebula import __version__
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.records.building import Message, headers_of, size_of
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.records.record import HeaderPair

PROCESS_SPAN = context.create_key("nebula-process-span")
"""The key of a record's `process` span in the context, where it stays while the handler opens spans of its own."""
OPERATION_TYPES = {"poll": "receive", "commit": "settle", "release": "settle", "reject": "settle"}
"""The conventions' type of each operation that is not named as its type."""


def context_of(record: Message) -> Context:
    """The trace context in a record's headers, to be the parent of your own span:
    ``tracer.start_span(name, context_of(record))``."""
    return propagate.extract(_carrier(record.headers))


def _carrier(headers: Sequence[HeaderPair]) -> dict[str, str]:
    return {name: value.decode("latin-1") for name, value in headers if value is not None}


def _links(records: Sequence[Message]) -> list[Link]:
    senders = (trace.get_current_span(context_of(record)).get_span_context() for record in records)
    return [Link(each) for each in {each.span_id: each for each in senders if each.is_valid}.values()]


def _fail(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(StatusCode.ERROR, str(error))
    span.record_exception(error)


class TracedHeaders:
    """A record's headers with the context of its span.
    They are converted when the producer reads them, so it reports their errors."""

    def __init__(self, send: SendSpan, headers: Any) -> None:
        self._send = send
        self._headers = headers

    def items(self) -> Sequence[HeaderPair]:
        return self._send.with_context(headers_of(self._headers))


class SendSpan:
    """The span of one publish call. It ends with the acknowledgement or the failure."""

    def __init__(self, span: Span, server: Callable[[int], dict[str, Any]]) -> None:
        """`server` returns the attributes of a partition's leader."""
        self._span = span
        self._server = server
        self._linked: set[int] = set()
        carrier: dict[str, str] = {}
        propagate.inject(carrier, trace.set_span_in_context(span))
        self._context = tuple((name, value.encode()) for name, value in carrier.items())
        self._replaced = {*carrier, "tracestate"} if "traceparent" in carrier else set(carrier)
        """Headers that a record must not keep if they hold no valid context."""

    def __enter__(self) -> SendSpan:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """End the span if the publish could not even begin."""
        if error is not None:
            self._end(error)

    def with_context(self, headers: Sequence[HeaderPair]) -> Sequence[HeaderPair]:
        """The headers with this span's context. A context that they already have stays, and the span links to it."""
        if any(name in self._replaced for name, _value in headers):
            existing = trace.get_current_span(propagate.extract(_carrier(headers))).get_span_context()
            if existing.is_valid:
                if existing.span_id not in self._linked:
                    self._linked.add(existing.span_id)
                    self._span.add_link(existing)
                return headers
        return (*(each for each in headers if each[0] not in self._replaced), *self._context)

    def headers(self, headers: Any) -> TracedHeaders:
        return TracedHeaders(self, headers)

    def rows(self, rows: Sequence[Any]) -> list[Any]:
        """The prepared records of `publish_many`, each with the span's context."""
        self._span.set_attribute("messaging.batch.message_count", len(rows))
        return [row if isinstance(row, ClientError) else self._row(*row) for row in rows]

    def _row(self, record: Any, _size: int, partition: int | None) -> Any:
        key, value, headers, timestamp = record
        headers = self.with_context(headers)
        return (key, value, headers, timestamp), size_of(key, value, headers), partition

    def until(self, result: Any) -> Any:
        """End the span when a future, Deferred or coroutine completes. Returns what the caller gets in its place.

        A failure still counts as not retrieved afterwards, so that it is raised if the program ignores it.
        """
        if isinstance(result, Future):
            Future.add_done_callback(result, self._future_done)
            return result
        if isinstance(result, asyncio.Future):
            result.add_done_callback(self._asyncio_future_done)
            return result
        if hasattr(result, "addCallbacks"):
            return result.addCallbacks(self._end, lambda failure: (self._end(failure.value), failure)[1])
        return self._awaited(result)

    def _future_done(self, future: Future[Any]) -> None:
        error = getattr(future, "error", None)  # the `exception` of a `PublishFuture` would mark it as read
        self._end(CancelledError() if future.cancelled() else error or future.exception() or future.result())

    def _asyncio_future_done(self, future: asyncio.Future[Any]) -> None:
        self._end(asyncio.CancelledError() if future.cancelled() else future._exception or future.result())

    async def _awaited(self, result: Awaitable[Any]) -> Any:
        with self:
            return self._end(await result)

    def _end(self, outcome: Any) -> Any:
        if isinstance(outcome, BaseException):
            _fail(self._span, outcome)
        elif isinstance(outcome, dict):
            self._span.set_attribute("messaging.destination.partition.id", str(outcome["partition"]))
            self._span.set_attributes(self._server(outcome["partition"]))
            if outcome["offset"] >= 0:
                self._span.set_attribute("messaging.kafka.offset", outcome["offset"])
        self._span.end()
        return outcome


class ClientTracer:
    """Makes the spans of one client, or of one of its consumers."""

    def __init__(self, cluster: Cluster, group: str | None = None) -> None:
        self._cluster, settings = cluster, cluster.settings
        provider = None if settings.tracing is True else settings.tracing
        self._tracer = trace.get_tracer("nebula.client", __version__, provider)
        self._common = {"messaging.system": "kafka", "messaging.client.id": settings.client_id}
        if group is not None:
            self._common["messaging.consumer.group.name"] = group
        self._processing: Span | None = None
        self._record: Message | None = None
        """The record of a loop that `_processing` is the span of."""

    def _server(self, topic: str | None, partition: int) -> dict[str, Any]:
        """The address of a partition's leader or, if that is unknown, the client's first bootstrap address."""
        known = self._cluster.metadata
        leader = -1 if topic is None or partition < 0 else known.leader(TopicPartition(topic, partition))
        host, port = known.nodes.get(leader) or self._cluster.seeds[0]
        return {"server.address": host, "server.port": port}

    def _of_record(self, record: Message) -> dict[str, Any]:
        attributes = {
            "messaging.destination.partition.id": str(record.partition),
            "messaging.kafka.offset": record.offset,
        }
        tombstone = {"messaging.kafka.message.tombstone": True} if record.value is None else {}
        return attributes | tombstone | self._server(record.topic, record.partition)

    def _start(
        self, name: str, kind: SpanKind, topic: str | None, attributes: dict[str, Any], **span_options: Any
    ) -> Span:
        attributes = self._server(topic, -1) | attributes | self._common
        attributes["messaging.operation.name"] = name
        attributes["messaging.operation.type"] = OPERATION_TYPES.get(name, name)
        if topic is not None:
            attributes["messaging.destination.name"] = topic
        return self._tracer.start_span(
            name if topic is None else f"{name} {topic}", kind=kind, attributes=attributes, **span_options
        )

    def send(self, topic: Any, tombstone: bool = False) -> SendSpan:
        """Start the span of a publish call."""
        name = str.__str__(topic) if isinstance(topic, str) else None  # a member of an Enum may stand for a name
        attributes = {"messaging.kafka.message.tombstone": True} if tombstone else {}
        return SendSpan(self._start("send", SpanKind.PRODUCER, name, attributes), partial(self._server, name))

    def polled(self, records: Sequence[Message], start_ns: int) -> None:
        """Record a poll that has returned records, with links to the spans that sent them."""
        topics = {record.topic for record in records}
        attributes = {"messaging.batch.message_count": len(records)}
        topic = topics.pop() if len(topics) == 1 else None
        self._start("poll", SpanKind.CLIENT, topic, attributes, links=_links(records), start_time=start_ns).end()

    @contextmanager
    def processing(self, record: Message) -> Iterator[Span]:
        """Give a record a span, which is current within the block."""
        before = context.get_current()
        parent = propagate.extract(_carrier(record.headers), before)
        span = self._start(
            "process", SpanKind.CONSUMER, record.topic, self._of_record(record), context=parent, links=_links([record])
        )
        context.attach(context.set_value(PROCESS_SPAN, span, trace.set_span_in_context(span, parent)))
        try:
            yield span
        finally:
            span.end()
            # Not `detach`: it fails in another thread or task, which may be the one that closes the consumer.
            if trace.get_current_span() is span:
                context.attach(before)

    def processed(self, records: Iterator[Message | None]) -> Iterator[Message | None]:
        """Give each record a span, which is current until the loop asks for the next one or the iterator is dropped."""
        for record in records:
            if record is None:
                yield None
                continue
            with self.processing(record) as self._processing:
                self._record = record
                try:
                    yield record
                finally:
                    self._processing = self._record = None

    @contextmanager
    def settling(self, operation: str, record: Message | None) -> Iterator[None]:
        """Give a commit, release or reject a span. A job that is rejected in its loop has failed."""
        if operation == "reject" and record is self._record and self._processing is not None:
            self._processing.set_attribute("error.type", "rejected")
            self._processing.set_status(StatusCode.ERROR, "the job was rejected")
        topic, attributes = (None, {}) if record is None else (record.topic, self._of_record(record))
        span = self._start(operation, SpanKind.CLIENT, topic, attributes)
        try:
            yield
        except BaseException as error:
            _fail(span, error)
            raise
        finally:
            span.end()

    def failed(self, error: BaseException) -> None:
        """Mark the span of the record that is being processed, if there is one."""
        if self._processing is not None:
            _fail(self._processing, error)

    @staticmethod
    def handler_failed(error: BaseException) -> None:
        """Mark the record's `process` span, and the current span:
        a worker or a block of `dead_letters` has caught an error."""
        for span in {context.get_value(PROCESS_SPAN), trace.get_current_span()}:
            if isinstance(span, Span) and span.is_recording():
                _fail(span, error)
