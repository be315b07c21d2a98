"""The errors of calls between nodes, and the form in which a handler's refusal reaches its caller."""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from nebula.model import NebulaError, NotLeading


class PeerGone(NebulaError):
    """A call has no result: the peer is not connected, did not respond in time,
    or failed in a way that is not declared."""

    code = "NEB-2201"
    refusal: Any = None
    """The description of the peer's error, if it has sent one."""


class CallTimedOut(PeerGone):
    """A node did not respond within the call's timeout."""


class UnknownPeerCall(NebulaError):
    """A peer made a call that this node does not serve: it runs another version,
    or this node has not joined a cluster yet."""


class OtherTerm(NotLeading):
    """A call was not executed, because its receiver does not lead the Raft group in the term that the call names."""


def describe_failure(error: BaseException | None) -> dict[str, Any]:
    """The members of the response to a call that has failed. A relay passes on the refusal that it has received."""
    if not isinstance(error, NebulaError):
        return {"error": str(error)}
    if isinstance(error, PeerGone):
        return {"error": str(error), "refusal": error.refusal}
    classes = [kind.__name__ for kind in type(error).__mro__ if issubclass(kind, NebulaError)]
    return {"error": str(error), "refusal": json.loads(json.dumps([classes, error.args, vars(error)], default=str))}


def read_failure(response: dict[str, Any]) -> PeerGone:
    """The error in a response. `restore_refusal` needs the call's declaration to give it its own class."""
    error = PeerGone(response["error"])
    error.refusal = response.get("refusal")
    return error


def restore_refusal(error: PeerGone, declared: Iterable[type[NebulaError]]) -> NebulaError:
    """The error that the peer's handler has raised, if it is of a declared class or a subclass. Otherwise `error`."""
    match error.refusal:
        case [list(classes), list(arguments), dict(attributes)]:
            known = {kind.__name__: kind for kind in _with_subclasses(declared)}
            for kind in (known[name] for name in map(str, classes) if name in known):
                refusal = kind.__new__(kind, *arguments)
                vars(refusal).update(attributes)
                return refusal
    return error


def _with_subclasses(kinds: Iterable[type[NebulaError]]) -> Iterator[type[NebulaError]]:
    for kind in kinds:
        yield kind
        yield from _with_subclasses(kind.__subclasses__())
