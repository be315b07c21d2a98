"""PeerCalls: what the nodes of a cluster may ask each other. Each part that answers a call registers it; `node.py` has them all.

A call has a name and parameters, which travel as JSON. With its name is registered what its parameters look like, so that a peer that sends
others hears what is wrong, and the functions behind the calls need not look.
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


class UnknownCall(NebulaError):
    """A peer asks what this node does not answer: it is of another version, or this node belongs to no cluster yet."""


def checker(form: ParameterForm) -> Callable[[Any], bool]:
    """A function that says whether a value that came as JSON looks like `form`. A peer that comes back may send thousands of rows."""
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
        """Let `answer` answer the call `method`, now or with a Deferred.

        Parameters of the form (a, b) are passed as two arguments, those of the form None not at all, others as one.
        """
        self._answers[method] = answer, form, checker(form)

    def answer(self, method: str, params: Any) -> Deferred[Any]:
        """Answer a peer's call. The text of a failure goes back to the peer.

        :raises UnknownCall: (as failure) nothing here answers it. :raises DecodeError: its parameters do not fit.
        """
        return maybeDeferred(self._answer, method, params)

    def _answer(self, method: str, params: Any) -> Any:
        if method not in self._answers:
            raise UnknownCall(f"this node does not answer the call {method!r}")
        answer, form, fits = self._answers[method]
        if not fits(params):
            raise DecodeError(f"the call {method!r} takes {shown(form)}, not {str(params)[:100]}")
        if form is None:
            return answer()
        return answer(*params) if isinstance(form, tuple) else answer(params)
