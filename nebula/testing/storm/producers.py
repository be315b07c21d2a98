"""Producers of several libraries with one small interface."""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from threading import Thread
from typing import Any, NamedTuple, Protocol

Report = Callable[[int, int, str], None]
"""Called once for each record: with partition, offset and "", or with -1, -1 and the error."""
NumberedRow = tuple[bytes | None, bytes, Report]
"""Key, value, and the function that gets the result."""
DELIVERY_S = 60
"""The delivery timeout in seconds. A cluster with one node down at a time needs a tenth of it."""
CLOSE_S = DELIVERY_S + 20
"""The seconds within which every record must be stored or have failed."""


class StormProducer(Protocol):
    """One client. `send` and `serve` are called by one thread."""

    def send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        """Send records, in order."""

    def serve(self, seconds: float) -> None:
        """Wait for some time. Some libraries do their work on the caller's thread meanwhile."""

    def close(self) -> None:
        """Wait for unanswered records, for `CLOSE_S` at most, and end."""


class LibrdkafkaProducer:
    def __init__(self, bootstrap: str, idempotent: bool) -> None:
        from confluent_kafka import Producer

        settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": idempotent,
            "linger.ms": 5,
            "message.timeout.ms": DELIVERY_S * 1000,
            "topic.metadata.refresh.interval.ms": 5000,
            "max.in.flight.requests.per.connection": 5 if idempotent else 1,
            "acks": "all",
        }
        self._producer = Producer(settings, logger=logging.getLogger("librdkafka"))

    def send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        for key, value, report in rows:
            while True:
                try:
                    self._producer.produce(topic, value, key, on_delivery=partial(self._on_delivery, report))
                    break
                except BufferError:
                    self.serve(0.1)
                except Exception as error:
                    report(-1, -1, f"{type(error).__name__}: {error}")
                    break
        self.serve(0)

    @staticmethod
    def _on_delivery(report: Report, error: Any, message: Any) -> None:
        report(*((message.partition(), message.offset(), "") if error is None else (-1, -1, str(error))))

    def serve(self, seconds: float) -> None:
        from confluent_kafka import KafkaException

        until = time.monotonic() + seconds
        try:
            self._producer.poll(0)
            while (left := until - time.monotonic()) > 0:  # it returns as soon as it has reported anything
                self._producer.poll(left)
        except KafkaException:  # it has ended permanently, and its records have reported that
            time.sleep(seconds)

    def close(self) -> None:
        self._producer.flush(CLOSE_S)


class KafkaPythonProducer:
    def __init__(self, bootstrap: str, idempotent: bool) -> None:
        from kafka import KafkaProducer

        self._producer = KafkaProducer(
            bootstrap_servers=bootstrap.split(","),
            enable_idempotence=idempotent,
            acks="all",
            max_block_ms=5000,
            delivery_timeout_ms=DELIVERY_S * 1000,
            metadata_max_age_ms=5000,
            request_timeout_ms=20_000,
            max_in_flight_requests_per_connection=5 if idempotent else 1,
            linger_ms=5,
        )

    def send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        for number, (key, value, report) in enumerate(rows):
            try:
                future = self._producer.send(topic, value, key)
            except Exception as error:  # each would wait `max_block_ms` for the same topic
                for _key, _value, other in rows[number:]:
                    other(-1, -1, f"{type(error).__name__}: {error}")
                return
            future.add_callback(lambda found, report=report: report(found.partition, found.offset, ""))
            future.add_errback(lambda error, report=report: report(-1, -1, f"{type(error).__name__}: {error}"))

    def serve(self, seconds: float) -> None:
        time.sleep(seconds)

    def close(self) -> None:
        from kafka.errors import KafkaTimeoutError

        try:
            self._producer.close(CLOSE_S)
        except KafkaTimeoutError:
            pass  # the writer counts records without a response


class AiokafkaProducer:
    """aiokafka, on a loop and a thread of its own."""

    def __init__(self, bootstrap: str, idempotent: bool) -> None:
        self._loop = asyncio.new_event_loop()
        Thread(target=self._loop.run_forever, daemon=True, name="aiokafka").start()
        self._producer: Any = self._run(self._open(bootstrap, idempotent))

    def _run(self, coroutine: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    @staticmethod
    async def _open(bootstrap: str, idempotent: bool) -> Any:
        from aiokafka import AIOKafkaProducer

        producer = AIOKafkaProducer(
            bootstrap_servers=bootstrap,
            enable_idempotence=idempotent,
            acks="all",
            linger_ms=5,
            metadata_max_age_ms=5000,
            request_timeout_ms=20_000,
        )
        await producer.start()
        return producer

    def send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        self._run(self._send(topic, rows))

    async def _send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        for number, (key, value, report) in enumerate(rows):
            try:
                future = await self._producer.send(topic, value, key)
            except Exception as error:
                for _key, _value, other in rows[number:]:
                    other(-1, -1, f"{type(error).__name__}: {error}")
                return
            future.add_done_callback(partial(self._on_delivery, report))

    @staticmethod
    def _on_delivery(report: Report, future: Any) -> None:
        error = asyncio.CancelledError() if future.cancelled() else future.exception()
        if error is None:
            report(future.result().partition, future.result().offset, "")
        else:
            report(-1, -1, f"{type(error).__name__}: {error}")

    def serve(self, seconds: float) -> None:
        self._run(asyncio.sleep(seconds))

    def close(self) -> None:
        try:
            self._run(asyncio.wait_for(self._producer.stop(), CLOSE_S))
        except TimeoutError:
            pass
        self._loop.call_soon_threadsafe(self._loop.stop)


class NebulaProducer:
    def __init__(self, bootstrap: str, idempotent: bool) -> None:
        from nebula.client import NebulaClient

        self._client = NebulaClient.at(bootstrap, idempotence=idempotent, delivery_timeout=float(DELIVERY_S))

    def send(self, topic: str, rows: Sequence[NumberedRow]) -> None:
        for key, value, report in rows:
            self._client.publish_later(topic, key, value).add_done_callback(partial(self._on_delivery, report))

    @staticmethod
    def _on_delivery(report: Report, future: Any) -> None:
        error = future.exception()
        if error is None:
            report(future.result()["partition"], future.result()["offset"], "")
        else:
            report(-1, -1, f"{type(error).__name__}: {error}")

    def serve(self, seconds: float) -> None:
        time.sleep(seconds)

    def close(self) -> None:
        self._client.close(CLOSE_S)


class ProducerKind(NamedTuple):
    """A producer library, and how it is configured."""

    make: Callable[[str, bool], StormProducer]
    idempotent: bool
    module: str
    """The module that this kind of producer requires."""


PRODUCERS = {
    "librdkafka": ProducerKind(LibrdkafkaProducer, idempotent=True, module="confluent_kafka"),
    "librdkafka-plain": ProducerKind(LibrdkafkaProducer, idempotent=False, module="confluent_kafka"),
    "kafka-python": ProducerKind(KafkaPythonProducer, idempotent=False, module="kafka"),
    "aiokafka": ProducerKind(AiokafkaProducer, idempotent=True, module="aiokafka"),
    "nebula": ProducerKind(NebulaProducer, idempotent=True, module="nebula"),
}
"""The kinds of producer by name. kafka-python's is not idempotent, because it would then send nothing more after a
record for a deleted topic (docs/clients.md)."""
