"""Runs the Python client's core inside the node, as a console user. So an action exists once, whoever asks for it.

The core's connections are no sockets: each hands its requests to the `KafkaRelay`, one after another. In the metadata
that they get, a node's address is its name and its ID.
"""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula import wire
from nebula.broker.admin.console_users import http_caller
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.tables import BadRequest
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import ANONYMOUS, IN_PROCESS, Caller
from nebula.broker.process.clock import Clock, Timer
from nebula.client.core.client import Core
from nebula.client.core.connections.connection import EXTERNAL
from nebula.client.core.connections.network import Address, Receiver
from nebula.client.core.loop import Loop, Promise
from nebula.client.core.settings import Settings
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    DeliveryError,
    InvalidArgument,
    InvalidGroup,
    NodeSilent,
    NoSuchTopic,
    NotAuthorised,
    RecordTooLarge,
)
from nebula.errors.permissions import user_name
from nebula.model import Buffer, InvalidBatch, NebulaError
from nebula.records.batch import walk
from nebula.records.batch_memory import PROCESSED, BatchExceedsMemory, check_batch_size
from nebula.records.record import uncompressed_records

T = TypeVar("T")
TIMEOUT_S = 30.0
"""The timeout of a call, as in the Python client."""
STATUS: dict[type[ClientError], int] = {
    InvalidArgument: 400, NotAuthorised: 403, NoSuchTopic: 404, InvalidGroup: 404, ClientClosed: 503,
    DeliveryError: 503,
}  # fmt: skip
"""The HTTP status of an error. Any other has 503 if it may pass, and otherwise 409."""


def refusal_of(error: ClientError) -> BadRequest:
    """The console's response for an error of the client. It has the code that the CLI prints."""
    status = next((each for kind, each in STATUS.items() if isinstance(error, kind)), 503 if error.retriable else 409)
    text = error.text or error.what
    return BadRequest(text if text.endswith((".", "?")) else f"{text}.", error.remedy, status, error.code)


class UserClients:
    """Creates a core for each call, and closes it afterwards."""

    def __init__(self, cluster: ClusterView, relay: KafkaRelay, clock: Clock, wall_ms: Callable[[], int]) -> None:
        self._cluster, self._relay, self._clock, self._wall_ms = cluster, relay, clock, wall_ms
        self._seeds = itertools.count()
        self._running: list[InProcessHost] = []

    async def run(self, caller: Caller, call: Callable[[Core, float], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine of the core as a user. `call` gets the core and a deadline.

        :raises BadRequest: it has raised a client's error.
        """
        host = InProcessHost(self._relay, caller, self._clock, self._wall_ms, random.Random(next(self._seeds)).random)
        user = "" if caller.principal == ANONYMOUS else user_name(caller.principal)
        settings = Settings(
            client_id="console", user=user, mechanism=EXTERNAL, timeout=TIMEOUT_S, stall_timeout=5.0, topic_wait=0
        )
        core = Core(host.loop, host, host, [Address(self._cluster.me.node, self._cluster.my_id)], settings)
        self._running.append(host)
        try:
            return await host.run(call(core, core.deadline(None)))
        except ClientError as error:
            raise refusal_of(error) from error
        finally:
            self._running.remove(host)
            core.close()
            host.stop()

    def stop(self) -> None:
        """Fail the calls in progress."""
        for host in list(self._running):
            host.stop()


class InProcessHost:
    """The `Network` and the `Environment` of one core. It runs the core's loop on the node's clock."""

    log = Logger()
    secure = False

    def __init__(
        self, relay: KafkaRelay, caller: Caller, clock: Clock, wall_ms: Callable[[], int], jitter: Callable[[], float]
    ) -> None:
        self.relay, self._caller, self._clock = relay, caller, clock
        self.wall_ms, self.random = wall_ms, jitter
        self.loop = Loop(clock.seconds())
        self.loop.on_error = lambda error: self.log.failure("a console action failed", Failure(error))
        self._timer: Timer | None = None
        self._is_stopped = False

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> InProcessLink:
        caller = http_caller(self._caller.principal, self._caller.host.removeprefix("/"))
        self.loop.soon(receiver.opened)
        return InProcessLink(self, address, receiver, caller._replace(listener=IN_PROCESS))

    def warn(self, text: str) -> None:
        self.log.warn("a console action: {text}", text=text)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> Deferred[T]:
        outcome: Deferred[T] = Deferred()

        def settled(task: Promise[T]) -> None:
            self._clock.callLater(0, outcome.callback, Failure(task.error) if task.error else task.value())

        self.loop.add_call(self.loop.spawn(coroutine), settled)
        self.schedule()
        return outcome

    def schedule(self) -> None:
        """Set the timer for the loop's next iteration."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if not self._is_stopped and (due := self.loop.next_time()) is not None:
            self._timer = self._clock.callLater(max(0.0, due - self._clock.seconds()), self._iterate)

    def _iterate(self) -> None:
        self.loop.run(self._clock.seconds())
        self.schedule()

    def stop(self) -> None:
        self._is_stopped = True
        self.loop.stop()
        self._iterate()


@dataclass
class InProcessLink:
    """A core's connection to one node."""

    host: InProcessHost
    address: Address
    receiver: Receiver
    caller: Caller
    requests: deque[bytearray] = field(default_factory=deque)
    """The requests without a response. The first is in progress."""

    def write(self, chunks: list[Buffer]) -> None:
        self.requests.append(bytearray().join(chunks)[4:])
        if len(self.requests) == 1:
            Deferred.fromCoroutine(self._send())

    def close(self) -> None:
        self.requests.clear()

    async def _send(self) -> None:
        while self.requests:
            request = self.requests[0]
            try:
                response = await self.host.relay.send(self.address.host, request, self.caller)
                _check_fetched_size(request, response)
            except Exception as error:
                if not isinstance(error, NebulaError):
                    self.host.log.failure("a request of a console action failed")
                lost = error if isinstance(error, ClientError) else NodeSilent(f"{self.address.host}: {error}")
                self.close()
                self.host.loop.soon(self.receiver.lost, lost)
            else:
                if self.requests:  # a node of 0.7.0 responds without the correlation ID
                    frame = len(response).to_bytes(4) + self.requests.popleft()[4:8] + response[4:]
                    self.host.loop.soon(self.receiver.received, frame)
            self.host.schedule()


def _check_fetched_size(request: bytearray, response: bytes) -> None:
    """:raises RecordTooLarge: the core decodes a partition's records at once, and these exceed the node's memory."""
    api, version = int.from_bytes(request[:2]), int.from_bytes(request[2:4])
    if api != wire.NUMBERS["Fetch"]:
        return
    topics, size = wire.decode_response(api, version, memoryview(response))[1]["responses"], 0
    for data in (row["records"] or b"" for topic in topics for row in topic["partitions"]):
        try:
            for at, header in walk(data):
                size += len(uncompressed_records(data[at:], header, PROCESSED)) if header.codec else 0
                check_batch_size(max(size, header.size), PROCESSED)
        except BatchExceedsMemory:
            raise RecordTooLarge("these records are too large for the node's memory. Use the command") from None
        except InvalidBatch:  # the core reports it
            continue
