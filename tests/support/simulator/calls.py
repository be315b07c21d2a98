"""Calls between nodes that a test answers itself."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.levels import NEWEST


def calls_through(
    send: Callable[[str, str, Any], Deferred[Any]], me: str = "n1", clock: Any = None, level: int = NEWEST
) -> PeerCalls:
    """The calls of the node `me`. `send` gets the receiver, the name and the parameters of each one to another node."""
    transport = SimpleNamespace(call=send, call_directly=send, level_for_calls=lambda _name: level, run_of=str)
    return PeerCalls(me, transport, clock or Clock())
