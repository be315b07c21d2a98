"""The declaration of a call between nodes."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from types import NoneType
from typing import Any, NamedTuple, Protocol, get_type_hints

from nebula.broker.calls.errors import OtherTerm, PeerGone
from nebula.broker.calls.json_types import compile_reader, compile_validator, describe_type
from nebula.levels import OLDEST, Level
from nebula.model import DecodeError, NebulaError

CALL_S = 10.0
"""The timeout of every call on a link: the length of several elections. A hung peer keeps its connections open."""
LEADER_CALL_S = 3.0
"""The timeout of a call that a client waits for, and that is repeated at the partition's next leader,
which exists by then."""


class ReceiverChecks(NamedTuple):
    """Why a late or repeated copy of a call is harmless."""

    number: str
    """The number by which the receiver recognizes such a copy; empty if the call only reads."""


READ_ONLY = ReceiverChecks("")
CALL_NUMBER = ReceiverChecks("the call's number")
"""For a call whose retry goes to the same node (call rule 1).
The transport checks it, for all calls that can be relayed."""
LEADER_TERM = ReceiverChecks("its own term as leader")
"""For a call whose retry may go to the next leader of a Raft group (call rule 2).
`PeerCalls.ask_in_term` names the term."""
CONNECTION_ORDER = ReceiverChecks("TCP's sequence number, since the call is never relayed")


class Handlers(Protocol):
    def register(self, call: PeerCall[Any, Any], handler: Callable[..., Any]) -> None: ...


@dataclass(frozen=True, eq=False)
class PeerCall[**P, R]:
    """The declaration of one call between nodes. See `peer_call` for the fields."""

    stub: Callable[P, R]
    name: str
    checks: ReceiverChecks
    raises: tuple[type[NebulaError], ...]
    since: Level
    timeout_s: float
    is_relayed: bool

    def serve(self, handlers: Handlers, handler: Callable[P, R | Awaitable[R]]) -> None:
        """Register this node's handler."""
        handlers.register(self, handler)

    @cached_property
    def types(self) -> dict[str, Any]:
        """The type of each parameter by its name, and last that of the result, as "return"."""
        return get_type_hints(self.stub, include_extras=True)

    @cached_property
    def params_type(self) -> Any:
        """The JSON type of the parameters: null for none, the parameter's type for one, and a list for several."""
        *parameters, _result = self.types.values()
        return tuple.__class_getitem__(tuple(parameters)) if len(parameters) > 1 else next(iter(parameters), None)

    @staticmethod
    def to_params(arguments: tuple[Any, ...]) -> Any:
        """Convert a call's arguments to a value of `params_type`."""
        if not arguments:
            return None
        return arguments if len(arguments) > 1 else arguments[0]

    @cached_property
    def to_arguments(self) -> Callable[[Any], tuple[Any, ...]]:
        """The inverse of `to_params`.
        It raises DecodeError if the parameters are malformed, so handlers need no checks."""
        is_valid, read = compile_validator(self.params_type), compile_reader(self.params_type)
        count = len(self.types) - 1

        def convert(params: Any) -> tuple[Any, ...]:
            if not is_valid(params):
                expected = describe_type(self.params_type)
                raise DecodeError(f"the peer request {self.name!r} takes {expected}, not {str(params)[:100]}")
            value = read(params) if read is not None else params
            return value if count > 1 else (value,)[:count]

        return convert

    @cached_property
    def is_result(self) -> Callable[[Any], bool]:
        """Whether a value has the type of the result. Only callers that judge a peer by its response check that."""
        return compile_validator(self.types["return"])

    @cached_property
    def to_result(self) -> Callable[[Any], R]:
        """Converts the JSON value of a result. It raises PeerGone if that is impossible."""
        read = (lambda _ignored: None) if self.types["return"] is NoneType else compile_reader(self.types["return"])

        def convert(value: Any) -> Any:
            try:
                return read(value) if read is not None else value
            except TypeError, ValueError:
                raise PeerGone(f"the response to the peer request {self.name!r} is malformed") from None

        return convert


def peer_call[**P, R](
    name: str,
    checks: ReceiverChecks,
    *raises: type[NebulaError],
    since: Level = OLDEST,
    timeout_s: float = CALL_S,
    is_relayed: bool = True,
) -> Callable[[Callable[P, R]], PeerCall[P, R]]:
    """Declare a call, by a function with positional parameters, a docstring and no body.

    :param name: its name on the wire.
    :param checks: `READ_ONLY`, or what makes a late copy harmless.
    :param raises: the handler's errors. They and their subclasses reach the caller with their classes and attributes.
    :param since: the level of the first release that serves it, if that is above `OLDEST`.
    :param timeout_s: when the call fails with `CallTimedOut`.
        Only a timeout below `CALL_S` applies on the caller's own node.
    :param is_relayed: whether a third node may pass it on, and so see it.
    """
    assert timeout_s <= CALL_S and (checks is not CONNECTION_ORDER or not is_relayed), name
    errors = (*raises, OtherTerm) if checks is LEADER_TERM else raises
    return lambda stub: PeerCall(stub, name, checks, errors, since, timeout_s, is_relayed)
