"""Runs the coroutines that the CLI shares with the console."""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.client.core.client import Core


def run_with_core[T](client: NebulaClient, call: Callable[[Core, float], Coroutine[Any, Any, T]]) -> T:
    """Run a coroutine that takes the client's core and a deadline."""
    return client._call(lambda deadline: call(client._core, deadline), None)
