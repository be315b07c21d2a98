"""The transport of a client's core that runs inside the node.

The core's connections are no sockets: each hands its requests to the `KafkaRelay`, one after another, with the identity
of a user. In the metadata that they get, a node's address is its name and its ID.
"""

import random
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula import wire
from nebula.broker.admin.console_users import http_caller
from nebula.broker.admin.relay import KafkaRelay, api_of
from nebula.broker.kafka.connection import IN_PROCESS, Caller
from nebula.broker.process.clock import Clock, Timer, pause
from nebula.client.core.client import Core
from nebula.client.core.connections.network import Address, Receiver
from nebula.client.core.loop import NEVER, Loop, Promise
from nebula.client.core.settings import Settings
from nebula.errors.client import ClientError, NodeSilent
from nebula.model import Buffer, NebulaError, NodeName

FETCH = wire.NUMBERS["Fetch"]


class InProcessHost:
    """A core, and its `Network` and `Environment`. It runs the core's loop on the node's clock."""

    log = Logger()
    secure = False

    def __init__(
        self, relay: KafkaRelay, clock: Clock, wall_ms: Callable[[], int], caller: Caller, settings: Settings, seed: int
    ) -> None:
        """:param seed: the seed of the core's jitter."""
        self._relay, self._clock = relay, clock
        self.caller = caller
        """The user who sends the next requests."""
        self.wall_ms, self.random = wall_ms, random.Random(seed).random
        self.loop = Loop(clock.seconds())
        self.loop.on_error = lambda error: self.log.failure("a client in the node failed", Failure(error))
        self.core = Core(self.loop, self, self, [Address(*relay.own_node)], settings)
        self._settled: deque[tuple[Deferred[Any], Promise[Any]]] = deque()
        """The calls that have ended in this iteration. Their callers continue after it."""
        self._timer: Timer | None = None
        self._timer_at = NEVER
        self._is_iterating = self._is_stopped = False

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> InProcessLink:
        self.loop.soon(receiver.opened)
        return InProcessLink(self, address, receiver)

    def warn(self, text: str) -> None:
        self.log.warn("a client in the node: {text}", text=text)

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Run a coroutine on the core's loop."""
        outcome: Deferred[T] = Deferred()
        self.loop.add_call(self.loop.spawn(coroutine), lambda task: self._settled.append((outcome, task)))
        self.iterate()
        return outcome

    def promised[T](self, outcome: Awaitable[T]) -> Promise[T]:
        """Let a coroutine on the core's loop wait for the node."""
        promise: Promise[T] = Promise(self.loop)

        async def settle() -> None:
            try:
                self.call(promise.resolve, await outcome)
            except Exception as error:
                self.call(promise.reject, error)

        Deferred.fromCoroutine(settle())
        return promise

    async def send(self, node: NodeName, request: bytearray) -> bytes:
        """The response to a request of the core. Both are frames without their size."""
        # Only the identity is passed on, so that no state of a connection outlasts a change of the user.
        caller = http_caller(self.caller.principal, self.caller.host.removeprefix("/"), IN_PROCESS)
        if api_of(request) != FETCH:
            return await self._relay.send(node, request, caller)
        fetching = Deferred.fromCoroutine(self._relay.send(node, request, caller))
        if fetching.called:  # a series of fetches that do not wait would stall the node
            await pause(self._clock)
        return await fetching

    def deliver(self, receiver: Receiver, api: int, frame: bytes) -> None:
        """Give a connection the response to its oldest request."""
        receiver.received(frame)

    def call(self, function: Callable[..., object], *arguments: object) -> None:
        """Call a function of the core on its loop."""
        self.loop.soon(function, *arguments)
        self.iterate()

    def iterate(self) -> None:
        """Run the loop, unless it is running."""
        if self._is_iterating:
            return
        self._is_iterating = True
        self.loop.run(self._clock.seconds())
        self._is_iterating = False
        if not self._is_stopped and (due := self.loop.next_time()) is not None and due < self._timer_at:
            self._cancel_timer()
            self._timer_at = due
            self._timer = self._clock.callLater(max(0.0, due - self._clock.seconds()), self._on_timer)
        while self._settled:
            outcome, task = self._settled.popleft()
            outcome.callback(Failure(task.error) if task.error else task.value())

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, NEVER
        self.iterate()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, NEVER

    def stop(self) -> None:
        """Close the core, and fail its calls."""
        self._is_stopped = True
        self._cancel_timer()
        self.loop.stop()
        self.call(self.core.close)


@dataclass
class InProcessLink:
    """A core's connection to one node."""

    host: InProcessHost
    address: Address
    receiver: Receiver
    requests: deque[bytearray] = field(default_factory=deque)
    """The requests without a response. The first is in progress."""
    is_sending: bool = False

    def write(self, chunks: list[Buffer]) -> None:
        self.requests.append(request := bytearray().join(chunks))
        del request[:4]
        if not self.is_sending:
            self.is_sending = True
            Deferred.fromCoroutine(self._send())

    def close(self) -> None:
        self.requests.clear()

    async def _send(self) -> None:
        host = self.host
        while self.requests:
            request = self.requests[0]
            try:
                response = await host.send(self.address.host, request)
            except Exception as error:
                if not isinstance(error, NebulaError | TimeoutError):
                    host.log.failure("a request of a client in the node failed")
                lost = error if isinstance(error, ClientError) else NodeSilent(f"{self.address.host}: {error}")
                self.close()
                host.call(self.receiver.lost, lost)
            else:
                if self.requests:  # unless the link was closed meanwhile
                    self.requests.popleft()
                    host.call(host.deliver, self.receiver, api_of(request), len(response).to_bytes(4) + response)
        self.is_sending = False
