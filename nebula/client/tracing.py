"""OpenTelemetry spans for a client with `tracing` on, by the semantic conventions for messaging. It needs the extra `tracing`.

The trace context travels in record headers, in the format of the global propagator. A client without tracing never imports this module.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, StatusCode

from nebula import __version__
from nebula.client.core.building import Message, headers_of, size_of
from nebula.client.core.settings import Settings
from nebula.errors.client import ClientError
from nebula.records.record import HeaderPair


def context_of(record: Message) -> Context:
    """The trace context in a record's headers, to be the parent of your own span: ``tracer.start_span(name, context_of(record))``."""
    return propagate.extract(_carrier(record))


def _carrier(record: Message) -> dict[str, str]:
    return {name: value.decode("latin-1") for name, value in record.headers if value is not None}


def _links(records: Sequence[Message]) -> list[Link]:
    senders = (trace.get_current_span(context_of(record)).get_span_context() for record in records)
    return [Link(each) for each in {each.span_id: each for each in senders if each.is_valid}.values()]


def _fail(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(StatusCode.ERROR, str(error))
    span.record_exception(error)


class TracedHeaders:
    """A record's headers with the context of its span. They are converted when the producer reads them, so it reports their errors."""

    def __init__(self, send: SendSpan, headers: Any) -> None:
        self._send = send
        self._headers = headers

    def items(self) -> Sequence[HeaderPair]:
        return self._send.with_context(headers_of(self._headers))


class SendSpan:
    """The span of one publish call. It ends with the acknowledgement or the failure."""

    def __init__(self, span: Span) -> None:
        self._span = span
        carrier: dict[str, str] = {}
        propagate.inject(carrier, trace.set_span_in_context(span))
        self._context = tuple((name, value.encode()) for name, value in carrier.items())
        self._replaced = {*carrier, "tracestate"} if "traceparent" in carrier else set(carrier)
        """Headers that a copied record must not keep from its earlier trace."""

    def __enter__(self) -> SendSpan:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """End the span if the publish could not even begin."""
        if error is not None:
            self._end(error)

    def with_context(self, headers: Sequence[HeaderPair]) -> Sequence[HeaderPair]:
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

        A failure still counts as not retrieved afterwards, so that it is logged if the program ignores it.
        """
        if isinstance(result, Future):
            Future.add_done_callback(result, self._future_done)
            return result
        if isinstance(result, asyncio.Future):
            return self._mirrored(result)
        if hasattr(result, "addCallbacks"):
            return result.addCallbacks(self._end, lambda failure: (self._end(failure.value), failure)[1])
        return self._awaited(result)

    def _future_done(self, future: Future[Any]) -> None:
        self._end(CancelledError() if future.cancelled() else Future.exception(future) or Future.result(future))

    def _mirrored(self, inner: asyncio.Future[Any]) -> asyncio.Future[Any]:
        outer = inner.get_loop().create_future()

        def settle(_inner: object) -> None:
            outcome = self._end(asyncio.CancelledError() if inner.cancelled() else inner.exception() or inner.result())
            if not outer.done():
                (outer.set_exception if isinstance(outcome, BaseException) else outer.set_result)(outcome)

        inner.add_done_callback(settle)
        outer.add_done_callback(lambda _outer: inner.cancel())
        return outer

    async def _awaited(self, result: Awaitable[Any]) -> Any:
        with self:
            return self._end(await result)

    def _end(self, outcome: Any) -> Any:
        if isinstance(outcome, BaseException):
            _fail(self._span, outcome)
        elif isinstance(outcome, dict):
            self._span.set_attribute("messaging.destination.partition.id", str(outcome["partition"]))
            if outcome["offset"] >= 0:
                self._span.set_attribute("messaging.kafka.offset", outcome["offset"])
        self._span.end()
        return outcome


class ClientTracer:
    """Makes the spans of one client, or of one of its consumers."""

    def __init__(self, settings: Settings, group: str | None = None) -> None:
        provider = None if settings.tracing is True else settings.tracing
        self._tracer = trace.get_tracer("nebula.client", __version__, provider)
        self._common = {"messaging.system": "kafka", "messaging.client.id": settings.client_id}
        if group is not None:
            self._common["messaging.consumer.group.name"] = group
        self._processing: Span | None = None

    def _start(self, name: str, kind: SpanKind, topic: str | None, attributes: dict[str, Any], **more: Any) -> Span:
        attributes |= self._common
        attributes["messaging.operation.name"] = name
        attributes["messaging.operation.type"] = "receive" if name == "poll" else name
        if topic is not None:
            attributes["messaging.destination.name"] = topic
        return self._tracer.start_span(
            name if topic is None else f"{name} {topic}", kind=kind, attributes=attributes, **more
        )

    def send(self, topic: Any, tombstone: bool = False) -> SendSpan:
        """Start the span of a publish call."""
        name = str.__str__(topic) if isinstance(topic, str) else None  # a member of an Enum may stand for a name
        attributes = {"messaging.kafka.message.tombstone": True} if tombstone else {}
        return SendSpan(self._start("send", SpanKind.PRODUCER, name, attributes))

    def polled(self, records: Sequence[Message], start_ns: int) -> None:
        """Record a poll that has returned records, with links to the spans that sent them."""
        topics = {record.topic for record in records}
        attributes = {"messaging.batch.message_count": len(records)}
        topic = topics.pop() if len(topics) == 1 else None
        self._start("poll", SpanKind.CLIENT, topic, attributes, links=_links(records), start_time=start_ns).end()

    def processed(self, records: Iterator[Message]) -> Iterator[Message]:
        """Give each record a span, which is current until the loop asks for the next one or the iterator is dropped."""
        for record in records:
            before = context.get_current()
            parent = propagate.extract(_carrier(record), before)
            attributes = {
                "messaging.destination.partition.id": str(record.partition),
                "messaging.kafka.offset": record.offset,
            }
            span = self._start(
                "process", SpanKind.CONSUMER, record.topic, attributes, context=parent, links=_links([record])
            )
            self._processing = span
            context.attach(trace.set_span_in_context(span, parent))
            try:
                yield record
            finally:
                self._processing = None
                span.end()
                # Not `detach`: it fails in another thread or task, which may be the one that closes the consumer.
                if trace.get_current_span() is span:
                    context.attach(before)

    def failed(self, error: BaseException) -> None:
        """Mark the span of the record that is being processed, if there is one."""
        if self._processing is not None:
            _fail(self._processing, error)

    @staticmethod
    def handler_failed(error: BaseException) -> None:
        """Mark the current span: a block of `dead_letters` has caught an error."""
        _fail(trace.get_current_span(), error)
