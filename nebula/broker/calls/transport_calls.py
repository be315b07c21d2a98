"""The calls that wrap other calls, and the liveness probe."""

from typing import Any

from nebula.broker.calls.declaration import READ_ONLY, ReceiverChecks, peer_call
from nebula.broker.calls.errors import OtherTerm
from nebula.model import GroupID, NodeName, Offset, Term


@peer_call("alive", READ_ONLY)
def get_applied_offset() -> Offset | None:
    """How far the receiver has applied the controller's log. It is also the probe of a link."""


@peer_call("in_term", ReceiverChecks("the term that the call names"), OtherTerm)
def call_in_term(group: GroupID, term: Term, name: str, params: Any, /) -> Any:
    """Execute another call, if the receiver leads this Raft group in this term."""


@peer_call("forward", ReceiverChecks("that the call inside has a number"), is_relayed=False)
def relay_call(receiver: NodeName, name: str, params: Any, /) -> Any:
    """Pass another call on to a node whose link to the caller is cut."""
