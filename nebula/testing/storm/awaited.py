"""Runs coroutines on a thread that may block: what they await is done when it is awaited.

So the operations of a storm, which have threads, can be the same as those of simulated clusters, which have a reactor.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from nebula.client import NebulaClient, Records

T = TypeVar("T")


class AwaitedClient:
    """A blocking client whose methods can be awaited."""

    def __init__(self, client: NebulaClient | Records, timeout: float | None = None) -> None:
        """`timeout` limits each call, in seconds. With None, the call's own timeout or the client's default applies."""
        self._client = client
        self._limit = {} if timeout is None else {"timeout": timeout}

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = getattr(self._client, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            return method(*arguments, **self._limit, **named)

        return call


def finished(program: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end, and return its result."""
    try:
        program.send(None)
    except StopIteration as over:
        return over.value
    program.close()
    raise RuntimeError(f"{program} waits for something that only a reactor can bring")
