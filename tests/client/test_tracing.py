"""OpenTelemetry: the spans of all three clients, and one trace across them and confluent-kafka's instrumentation."""

import asyncio
import subprocess
import sys
import threading
from typing import Any

import confluent_kafka
from opentelemetry import propagate, trace
from opentelemetry.instrumentation.confluent_kafka import ConfluentKafkaInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from twisted.trial.unittest import TestCase

from nebula.client import NebulaClient
from nebula.client.tracing import context_of
from nebula.errors import InvalidArgument, InvalidRecord, RecordTooLarge
from nebula.testing.processes import eventually
from tests.client import test_contract as contract
from tests.client.test_contract import PATIENCE, got, program

TIER = "full"


class Traced:
    """Runs the clients' whole contract with tracing on, and checks the spans."""

    def setUp(self: Any) -> None:
        super().setUp()  # type: ignore[misc]
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = self.provider.get_tracer("test")

    def client(self: Any, **settings: Any) -> Any:
        return super().client(tracing=self.provider, **settings)  # type: ignore[misc]

    def spans(self: Any, name: str) -> list[Any]:
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    @program
    async def test_one_trace_from_request_to_handler(self: Any) -> None:
        """If this failed, a handler's spans would not belong to the request that published its record,
        or would leak into later work."""
        async with self.client() as client:
            with self.tracer.start_as_current_span("request") as request:
                await got(client.publish("out", "k", "1", headers={"traceparent": "stale", "own": "x"}))
                await got(await self.later(client, "2"))
                await got(client.publish_many("out", [("k", "3"), ("k", "4")]))
            headers = []
            async with self.block(await got(client.consume("out", group="g"))) as records:
                async for record in self.each(records):
                    headers.append([name for name, _value in record.headers])
                    self.tracer.start_span("handler").end()
                    if record.offset == 3:
                        break
            self.assertIs(trace.get_current_span(), trace.INVALID_SPAN)
        self.assertEqual(headers, [["own", "traceparent"], *[["traceparent"]] * 3])
        sends, processes, handlers = (self.spans(name) for name in ("send out", "process out", "handler"))
        sends.sort(key=lambda span: span.start_time)
        self.assertEqual(
            [(span.kind, span.parent) for span in sends], [(SpanKind.PRODUCER, request.get_span_context())] * 3
        )
        self.assertEqual([span.parent.span_id for span in processes], [sends[n].context.span_id for n in (0, 1, 2, 2)])
        self.assertEqual([handler.parent for handler in handlers], [span.context for span in processes])
        common = {
            "messaging.system": "kafka",
            "messaging.client.id": "nebula-client",
            "messaging.destination.name": "out",
            "messaging.destination.partition.id": "0",
            "messaging.kafka.offset": 1,
            "server.address": "127.0.0.1",
            "server.port": int(self.broker.bootstrap.rpartition(":")[2]),
        }
        send = {"messaging.operation.name": "send", "messaging.operation.type": "send"}
        process = {
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.consumer.group.name": "g",
        }
        self.assertEqual((dict(sends[1].attributes), dict(processes[1].attributes)), (common | send, common | process))
        self.assertEqual(sends[2].attributes["messaging.batch.message_count"], 2)

    @program
    async def test_a_poll_links_its_senders(self: Any) -> None:
        """If this failed, a batch could not be traced to its producers, or each idle poll would make a span."""
        self.other.publish("out", None, "untraced", headers={"traceparent": b"\xff", "null": None})
        async with self.client() as client:
            await got(client.publish("out", None, "traced"))
            records = await got(client.consume("out"))
            batch = await got(records.poll(timeout=PATIENCE))
            self.assertEqual(await got(records.poll(timeout=0.01)), [])
        (send,), (poll,) = self.spans("send out"), self.spans("poll out")
        self.assertEqual([link.context.span_id for link in poll.links], [send.context.span_id])
        self.assertEqual(trace.get_current_span(context_of(batch[1])).get_span_context().span_id, send.context.span_id)

    @program
    async def test_failures(self: Any) -> None:
        """If this failed, a refused record or a failed handler would look successful, or its span would never end."""
        async with self.client() as client:
            with self.assertRaises(InvalidRecord):
                await got(client.publish("out", None, "v", headers=5))
            with self.assertRaises(RecordTooLarge):
                await got(await self.later(client, "x" * (5 << 20)))
            await got(client.publish("out", None, "no JSON"))
            async for record in self.each(await got(client.consume("out", until_end=True))):
                with self.tracer.start_as_current_span("own") as own:
                    async with self.block(client.dead_letters(record)):
                        record.json()
        sends = sorted(self.spans("send out"), key=lambda span: span.start_time)
        self.assertEqual(
            [span.attributes.get("error.type") for span in sends], ["InvalidRecord", "RecordTooLarge", None]
        )
        (process,), (letter,) = self.spans("process out"), self.spans("send out-dead")
        self.assertEqual((process.status.status_code, letter.parent), (StatusCode.ERROR, own.get_span_context()))

    @program
    async def test_a_context_that_the_program_passes(self: Any) -> None:
        """If this failed, an outbox relay would cut each record off from the request that wrote it."""
        headers: dict[str, str] = {}
        with self.tracer.start_as_current_span("request") as request:
            propagate.inject(headers)
        async with self.client() as client:
            await got(client.publish("out", "k", "1", headers=headers))
            await got(client.publish_many("out", [("k", "2", headers)] * 2))
        stored = [record.headers for record in self.other.consume("out", until_end=True)]
        self.assertEqual(stored, [(("traceparent", headers["traceparent"].encode()),)] * 3)
        links = [[link.context.span_id for link in span.links] for span in self.spans("send out")]
        self.assertEqual(links, [[request.get_span_context().span_id]] * 2)

    @program
    async def test_a_rejected_job(self: Any) -> None:
        """If this failed, a rejected job would look successful, or its trace would lack the acknowledgements."""
        self.other.publish("out", "k", None)
        async with (
            self.client() as client,
            self.block(await got(client.consume("out", group="q", protocol="share"))) as jobs,
        ):
            async for job in self.each(jobs):
                await got(jobs.reject(job))
                await got(jobs.commit())
                break
        (process,), (reject,), (commit,) = (self.spans(name) for name in ("process out", "reject out", "commit"))
        self.assertEqual(
            (process.status.status_code, process.attributes["messaging.kafka.message.tombstone"]),
            (StatusCode.ERROR, True),
        )
        self.assertEqual([span.attributes["messaging.operation.type"] for span in (reject, commit)], ["settle"] * 2)

    @program
    async def test_a_worker(self: Any) -> None:
        """If this failed, a worker's attempts would be missing from the record's trace,
        or a failed one would look successful."""
        stop, seen = threading.Event(), []

        def handle(_record: Any) -> None:
            seen.append(trace.get_current_span().get_span_context())
            if len(seen) == 1:
                raise OSError("away")
            stop.set()

        async with self.client() as client:
            await got(client.publish("out", "k", "v"))
            await got(client.run(handle, "out", group="g", pause=0.01, stop=stop))
        (send,), attempts = self.spans("send out"), self.spans("process out")
        observed = [(attempt.context, attempt.parent.span_id, attempt.status.is_ok) for attempt in attempts]
        self.assertEqual(observed, [(seen[0], send.context.span_id, False), (seen[1], send.context.span_id, True)])


class ThreadTests(Traced, contract.Contract, TestCase):
    """`NebulaClient`."""

    make = NebulaClient
    block = contract.ThreadTests.block
    later = contract.ThreadTests.later
    each = contract.ThreadTests.each

    def test_across_confluent_kafka(self) -> None:
        """If this failed, a trace would break between this client and programs with the standard instrumentation."""
        instrumentor, config = ConfluentKafkaInstrumentor(), {"bootstrap.servers": self.broker.bootstrap}
        producer = instrumentor.instrument_producer(confluent_kafka.Producer(config), self.provider)
        producer.produce("out", b"v")
        self.assertEqual(producer.flush(PATIENCE), 0)
        client = self.broker.client(tracing=self.provider)
        for record in client.consume("out", until_end=True):
            client.publish("further", None, record.value)
        plain = confluent_kafka.Consumer(config | {"group.id": "g", "auto.offset.reset": "earliest"})
        consumer = instrumentor.instrument_consumer(plain, self.provider)
        consumer.subscribe(["further"])
        eventually("the record", lambda: consumer.poll(0.2))
        consumer.close()
        (first,), (ours,), (last,) = self.spans("out send"), self.spans("send further"), self.spans("further process")
        self.assertEqual(ours.context.trace_id, first.context.trace_id)
        self.assertEqual([link.context.span_id for link in last.links], [ours.context.span_id])

    def test_off(self) -> None:
        """If this failed, programs without tracing would import OpenTelemetry, or write headers."""
        source = (
            "import sys; from nebula import NebulaClient; client = NebulaClient(sys.argv[1]); "
            "client.publish('out', 'k', 'v')\n"
            "print([each.headers for each in client.consume('out', until_end=True)], [each for each in sys.modules if "
            "'telemetry' in each])"
        )
        self.assertEqual(subprocess.check_output([sys.executable, "-c", source, self.broker.bootstrap]), b"[()] []\n")

    def test_without_the_extra(self) -> None:
        """If this failed, a missing package would be noticed at the first publish, or not be named."""
        self.addCleanup(sys.modules.__setitem__, "opentelemetry.trace", trace)
        sys.modules["opentelemetry.trace"] = None  # type: ignore[assignment]
        self.assertIn("needs OpenTelemetry", str(self.assertRaises(InvalidArgument, NebulaClient, tracing=True)))
        self.assertRaises(InvalidArgument, NebulaClient, tracing="yes")


class AsyncioTests(Traced, contract.Contract, TestCase):
    """`nebula.client.aio.Client`."""

    make = contract.AsyncioTests.make

    @program
    async def test_a_cancelled_publish(self) -> None:
        """If this failed, cancelling the future of a traced record would not reach the client,
        and its span would stay open."""
        async with self.client() as client:
            (await client.publish_later("out", None, "v")).cancel()
            while not self.spans("send out"):
                await asyncio.sleep(0)
        self.assertEqual(self.spans("send out")[0].attributes["error.type"], "CancelledError")


class TwistedTests(Traced, contract.Contract, TestCase):
    """`nebula.client.deferred.Client`."""

    start = staticmethod(contract.TwistedTests.start)
    make = contract.TwistedTests.make
    later = contract.TwistedTests.later
    done = contract.TwistedTests.done
