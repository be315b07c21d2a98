"""Numbers the calls between nodes, so that no call is executed twice,
or after a later call of the same caller (call rule 1).

One TCP connection keeps that order by itself. A relay does not: a call can wait in the buffer of a cut link,
or in a relay that is paused, while its retry and further calls take another path.

A call names the process that it is meant for, and its number has two parts:

1. The highest *stamp* of that process that the caller has seen. A process stamps its hellos and statuses with a rising
   number, so a caller that has restarted continues above all numbers of its earlier process. Nothing has to be stored.
2. A serial number of the caller.

The receiver refuses a call unless its number is above that of the caller's previous one.

When the path to a node changes, the caller sends a call on the new path at once, so that those on the old one are
refused.

Calls to and from a release without such numbers are never relayed, so their connection keeps the order. Calls with
secrets are never relayed either. Statuses take two paths at once, so they have their sender's stamp instead, and a
later one of the same process wins. A late status of an earlier process, or of such a release, counts until the next
one, for at most a second.
"""

from collections.abc import Callable
from functools import cached_property
from itertools import count
from typing import Any, NamedTuple

from nebula.broker.calls.json_types import compile_validator
from nebula.broker.replicas.environment import Hello
from nebula.model import DecodeError, NebulaError, NodeName
from nebula.rare_branches import mark_rare

NUMBERED_CALL = "numbered"
"""The call that carries another one with its number."""
MAX_ENTRIES = 1_000
"""The callers, and the receiving processes, that are remembered.
Running nodes call each other every few seconds, and stay."""

_is_numbered_call = compile_validator(tuple[str, str, int, int, str, Any])


class LateCall(NebulaError):
    """A call was not executed, because it is late or repeated."""


class ProcessStamp(NamedTuple):
    """A process of a node, and a number that rises with each hello and status that it sends."""

    run: str
    number: int

    @classmethod
    def of(cls, hello: Hello) -> ProcessStamp:
        """The stamp of a hello."""
        number = hello.get("said", 0)
        return cls(str(hello.get("run", "")), number if isinstance(number, int) else 0)


class CallOrder:
    """Numbers the calls of one process, and checks the numbers of those that it receives."""

    def __init__(self, hello: Callable[[], Hello]) -> None:
        self._hello = hello
        self._serials = count(1)
        self._stamps: dict[str, int] = {}
        """The highest stamp of each process that has been called."""
        self._executed: dict[NodeName, tuple[int, int]] = {}
        """The number of each caller's latest call."""

    @cached_property
    def _own(self) -> tuple[NodeName, str]:
        hello = self._hello()
        return hello["node"], ProcessStamp.of(hello).run

    def wrap(self, receiver: ProcessStamp, method: str, params: Any) -> list[Any]:
        """The parameters of `NUMBERED_CALL` for the next call."""
        stamp = max(receiver.number, self._stamps.get(receiver.run, 0))
        _remember(self._stamps, receiver.run, stamp)
        return [self._own[0], receiver.run, stamp, next(self._serials), method, params]

    def unwrap(self, wrapped: Any) -> tuple[str, Any]:
        """The name and the parameters of a received call, which must be executed now.

        :raises LateCall: it must not be executed. :raises DecodeError: it is malformed.
        """
        if not _is_numbered_call(wrapped):
            raise DecodeError(f"a numbered peer request is malformed: {str(wrapped)[:100]}")
        caller, run, stamp, serial, method, params = wrapped
        number = stamp, serial
        me, own_run = self._own
        if run != own_run:
            mark_rare("a call arrives for an earlier process")
            raise LateCall(f"{me} has restarted since {caller} sent the request {method!r}")
        if number <= self._executed.get(caller, ()):
            mark_rare("a call arrives after a later one")
            raise LateCall(f"the request {method!r} has reached {me} after a later request of {caller}")
        _remember(self._executed, caller, number)
        return method, params


def _remember[T](entries: dict[str, T], key: str, value: T) -> None:
    """Set an entry, and evict the least recently used one if there are too many."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > MAX_ENTRIES:
        del entries[next(iter(entries))]
