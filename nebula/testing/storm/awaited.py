"""Runs coroutines on a thread that may block. Each awaited call completes synchronously.

This lets a storm, which uses threads, share its operations with the simulator, which uses a reactor.
"""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nebula.client import NebulaClient, Records


class AwaitedClient:
    """A blocking client whose methods can be awaited."""

    def __init__(self, client: NebulaClient | Records, timeout: float | None = None) -> None:
        """`timeout` limits each call, in seconds. With None, the call's own timeout or the client's default applies."""
        self._client = client
        self._timeout_argument = {} if timeout is None else {"timeout": timeout}

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = getattr(self._client, name)

        async def call(*arguments: Any, **keywords: Any) -> Any:
            return method(*arguments, **self._timeout_argument, **keywords)

        return call


def finished[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    coroutine.close()
    raise RuntimeError(f"{coroutine} waits for something that only a reactor can bring")
