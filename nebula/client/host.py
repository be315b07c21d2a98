"""What `BaseClient` needs of threads, asyncio or Twisted: a core that runs, and a way to wait for it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol, TypeVar

from nebula.client.core.batches import Target
from nebula.client.core.client import Core
from nebula.client.core.consumer import Consumer
from nebula.client.core.loop import Promise
from nebula.client.core.values import MAX_TIMEOUT_S
from nebula.errors.client import ClientError

T = TypeVar("T")
CoreCall = Callable[[float], Coroutine[Any, Any, T]]
"""Begins a coroutine of the core, which has until a deadline."""


def nothing(_result: Any) -> None:
    """What is done with a result that nobody waits for any more, unless it must be given back."""


class FutureTarget(Target, Protocol):
    """Learns the outcome of one record, and settles a future or Deferred."""

    future: Any

    def refused(self, error: ClientError) -> None:
        """The record cannot even be handed to the core. This is called in the caller's thread."""


class ClientHost(ABC):
    """Runs a core, and lets a program wait for it in its own way."""

    core: Core
    blocks = False
    """Waiting blocks the caller's thread, so no coroutine of `BaseClient` is ever suspended."""
    holds_back = True
    """Whoever publishes faster than the cluster stores can be made to wait."""

    @property
    @abstractmethod
    def live(self) -> ClientHost:
        """The host for a call that begins now, in this process."""

    @abstractmethod
    def tell(self, act: Callable[..., object], *args: Any) -> None:
        """Have the core do this, before all that it is told or asked later. :raises ClientClosed: it does nothing any more."""

    @abstractmethod
    def ask(self, begin: Callable[[], Promise[T]], patience: float, unwanted: Callable[[T], object]) -> Awaitable[T]:
        """Have the core call `begin`, and wait for its promise, which it settles within `patience`. Whoever stops waiting cancels it.

        :param unwanted: the core calls it with a result that came just then.
        """

    @abstractmethod
    def target(self, topic: str) -> FutureTarget:
        """Something new that waits for one record."""

    @abstractmethod
    def sleep(self, seconds: float) -> Awaitable[None]:
        """Wait."""

    @abstractmethod
    def shut(self, timeout: float | None) -> Awaitable[None]:
        """Let the core end as `Core.shut` does, and stop running it."""

    @abstractmethod
    def guard(self) -> None:
        """From now on, do not let the process be stopped before the core has ended."""

    @abstractmethod
    def work(self, job: Callable[[], T]) -> Awaitable[T]:
        """Compute something that takes long, and hold up nobody else."""

    def run(self, begin: CoreCall[T], timeout: float | None, unwanted: Callable[[T], object] = nothing) -> Awaitable[T]:
        """Run a coroutine in the core, and wait for its result."""
        core = self.core
        patience = core.settings.timeout if timeout is None else timeout
        return self.ask(lambda: core.loop.spawn(begin(core.deadline(patience))), patience, unwanted)

    async def do(self, act: Callable[[], object]) -> None:
        """Have the core do something that takes no time, and may fail."""

        async def once(_deadline: float) -> None:
            act()

        await self.run(once, None)

    def published(self, begin: Callable[[float | None], Promise[T]], timeout: float | None) -> Awaitable[T]:
        """Wait for what is published. `begin` gets the seconds after which the core gives up."""
        return self.ask(lambda: begin(timeout), MAX_TIMEOUT_S, nothing)

    def ends_loop(self, consumer: Consumer) -> bool:
        """Does a loop over this consumer simply end, now that it is closed?"""
        return True
