"""The table of calls between nodes. Each component registers the calls that it serves; `node.py` assembles them.

A call has a name and JSON parameters. Their schema is registered with the name, so a malformed call gets a clear error,
and handlers need no checks of their own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from nebula.model import DecodeError, NebulaError

ParameterForm = Any
"""The schema of a call's parameters: a type, a range of numbers, [form] for a list of any length, (form, form) for a
list of fixed length, or None for no parameters.
"""


class UnknownPeerCall(NebulaError):
    """A peer made a call that this node does not serve: it runs another version, or this node has not joined a cluster yet."""


def checker(form: ParameterForm) -> Callable[[Any], bool]:
    """Compile `form` into a function that validates a JSON value. A returning peer may send thousands of rows."""
    if isinstance(form, list):
        each = checker(form[0])
        return lambda value: isinstance(value, list) and all(map(each, value))
    if isinstance(form, tuple):
        size = len(form)
        if all(isinstance(part, type) for part in form):
            return lambda value: isinstance(value, list) and len(value) == size and all(map(isinstance, value, form))
        parts = [checker(part) for part in form]
        return lambda value: (
            isinstance(value, list)
            and len(value) == size
            and all(fits(part) for fits, part in zip(parts, value, strict=True))
        )
    if isinstance(form, range):
        return lambda value: isinstance(value, int) and value in form
    return lambda value: value is None if form is None else isinstance(value, form)


def shown(form: ParameterForm) -> str:
    """A form as the messages have it: ``[[str, int], …]``."""
    if isinstance(form, list):
        return f"[{shown(form[0])}, …]"
    if isinstance(form, tuple):
        return f"[{', '.join(map(shown, form))}]"
    if isinstance(form, range):
        return f"{form.start}..{form.stop - 1}"
    return "null" if form is None else str(form.__name__)


class PeerCalls:
    def __init__(self) -> None:
        self._answers: dict[str, tuple[Callable[..., Any], ParameterForm, Callable[[Any], bool]]] = {}

    def serve(self, method: str, answer: Callable[..., Any], form: ParameterForm = object) -> None:
        """Register `answer` as the handler of the call `method`. It may return a Deferred.

        Parameters of the form (a, b) are passed as two arguments, those of the form None not at all, others as one.
        """
        assert method not in self._answers, f"two handlers for the peer request {method!r}"
        self._answers[method] = answer, form, checker(form)

    def answer(self, method: str, params: Any) -> Deferred[Any]:
        """Handle a peer's call. The message of a failure is sent back to the peer.

        :raises UnknownPeerCall: (as failure) it has no handler. :raises DecodeError: its parameters are malformed.
        """
        return maybeDeferred(self._answer, method, params)

    def _answer(self, method: str, params: Any) -> Any:
        if method not in self._answers:
            raise UnknownPeerCall(f"this node does not support the peer request {method!r}")
        answer, form, fits = self._answers[method]
        if not fits(params):
            raise DecodeError(f"the peer request {method!r} takes {shown(form)}, not {str(params)[:100]}")
        if form is None:
            return answer()
        return answer(*params) if isinstance(form, tuple) else answer(params)
