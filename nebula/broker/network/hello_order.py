"""The order of a node's hellos.

A node sends a hello on each connection, and again when something about it changes. Connections may overtake each
other, so the hello that was sent last wins, not the one that arrives last. Otherwise an empty node could miss that
its cluster has been created, and wait forever.
"""

from collections.abc import Callable, Iterable
from itertools import count

from nebula.broker.network.call_order import ProcessStamp
from nebula.broker.network.duplicate_names import GreetedConnection
from nebula.broker.replicas.environment import Hello


def numbered(hello: Callable[[], Hello]) -> Callable[[], Hello]:
    """Wrap `hello` so that each result has an increasing sequence number."""
    said = count(1)

    def numbered() -> Hello:
        return {**hello(), "said": next(said)}

    return numbered


def newest(hello: Hello, connections: Iterable[GreetedConnection]) -> Hello:
    """The latest hello of the process that has just sent `hello`: this one, or a later one from another connection."""
    known = [
        other
        for each in connections
        if (other := each.remote) is not None
        and other["node"] == hello["node"]
        and other.get("run") == hello.get("run")
    ]
    return max([hello, *known], key=lambda each: ProcessStamp.of(each).number)
