"""With tracing, a failure marks its span and still reaches the program."""

import asyncio
from concurrent.futures import Future

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from nebula.client.core.connections import apis
from nebula.client.tracing import ClientTracer
from nebula.errors import CommitFailed, InvalidRecord, NotAuthorised
from nebula.wire import errors
from tests.client.scripted import produced
from tests.client.scripted_queue import QueueCase

TIER = "quick"


class SpanStatusTests(QueueCase):
    def setUp(self):
        self.exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.begin(tracing=provider)

    def outcomes(self, name):
        spans = [span for span in self.exporter.get_finished_spans() if span.name == name]
        return ["ok" if span.status.is_ok else span.attributes["error.type"] for span in spans]

    def test_publishing(self):
        """If this failed, tracing would hide a refusal, or change a record."""
        for publish in (
            lambda key: self.client.publish("stars", key, "v", headers={"own": "x"}, timeout=1),
            lambda key: self.client.publish_later("stars", key, "v", headers={"own": "x"}),
            lambda key: self.client.publish_many("stars", [(key, "v", {"own": "x"})]),
        ):
            self.respond(apis.PRODUCE, produced(errors.TOPIC_AUTHORIZATION_FAILED))
            self.fails(NotAuthorised, publish("k"))
            self.fails(InvalidRecord, publish(5))
            self.result(publish("k"))
            record = self.stored()[-1]
            self.assertEqual((record.key, record.value, [*dict(record.headers)]), (b"k", b"v", ["own", "traceparent"]))
        self.assertEqual(self.outcomes("send stars"), ["NotAuthorised", "InvalidRecord", "ok"] * 3)

    def test_futures_and_coroutines(self):
        """If this failed, the blocking or asyncio client would report a failed publish as successful."""
        tracer = ClientTracer(self.core.cluster)

        async def refused():
            raise KeyError

        async def program():
            for result in (refused(), asyncio.create_task(refused())):
                with self.assertRaises(KeyError):
                    await tracer.send("stars").until(result)

        asyncio.run(program())
        tracer.send("stars").until(Future()).set_exception(KeyError())
        self.assertEqual(self.outcomes("send stars"), ["KeyError"] * 3)

    def test_rejection(self):
        """If this failed, a rejected job or a failed acknowledgement would look successful."""

        async def program():
            async with await self.client.consume("stars", group="g", protocol="share") as jobs:
                await jobs.reject(await anext(jobs))
                await anext(jobs)
                self.leaders.refusals = [errors.INVALID_RECORD_STATE]
                await jobs.commit()

        self.offer(0, 1)
        self.fails(CommitFailed, program())
        observed = [self.outcomes(name) for name in ("reject stars", "commit", "process stars")]
        self.assertEqual(observed, [["ok"], ["CommitFailed"], ["rejected", "CommitFailed"]])

    def test_worker(self):
        """If this failed, a handler's error would be missing from its trace."""
        self.offer(0, 1)
        self.result(
            self.client.run(lambda job: 1 / job.offset, "stars", group="g", protocol="share", timeout=0.3, tries=1)
        )
        self.assertEqual(
            (self.outcomes("process stars"), self.values("stars-dead")), (["ZeroDivisionError", "ok"], [b"0"])
        )
