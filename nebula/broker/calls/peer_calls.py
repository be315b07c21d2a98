"""One node's end of the calls between nodes."""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.calls.declaration import CALL_S, LEADER_TERM, PeerCall
from nebula.broker.calls.errors import CallTimedOut, PeerGone, UnknownPeerCall, restore_refusal
from nebula.broker.calls.transport_calls import call_in_term
from nebula.broker.process.clock import Clock
from nebula.levels import Level
from nebula.model import GroupID, NodeName, NodeRun, Term


class CallTransport(Protocol):
    """Carries calls as JSON values. Each fires with the result, or fails with `PeerGone`."""

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        """Call another node, through a third one if the link to it is cut."""

    def call_directly(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        """Call another node on its own link."""

    def level_for_calls(self, name: NodeName) -> Level:
        """A feature level that is supported by the process that a call to `name` would reach now; 0 if none."""

    def run_of(self, name: NodeName) -> str:
        """The ID of that process; empty if none."""


class PeerCalls:
    """Holds this node's call handlers, and makes calls to any node."""

    def __init__(self, me: NodeName, transport: CallTransport, clock: Clock) -> None:
        self._me = me
        self._transport = transport
        self._clock = clock
        self._handlers: dict[str, tuple[PeerCall[Any, Any], Callable[..., Any]]] = {}

    def register(self, call: PeerCall[Any, Any], handler: Callable[..., Any]) -> None:
        """Use `PeerCall.serve` instead, which lets the type checker compare the handler with the declaration."""
        assert call.name not in self._handlers, f"two handlers for the peer request {call.name!r}"
        self._handlers[call.name] = call, handler

    def answer(self, method: str, params: Any) -> Deferred[Any]:
        """Handle a peer's call.

        :raises UnknownPeerCall: (as failure) it has no handler. :raises DecodeError: its parameters are malformed.
        """
        return maybeDeferred(self._answer, method, params)

    def _answer(self, method: str, params: Any) -> Any:
        call, handler = self._handler(method)
        return handler(*call.to_arguments(params))

    def _handler(self, method: str) -> tuple[PeerCall[Any, Any], Callable[..., Any]]:
        if method not in self._handlers:
            raise UnknownPeerCall(f"this node does not support the peer request {method!r}")
        return self._handlers[method]

    def is_served_by(self, node: NodeName, call: PeerCall[Any, Any]) -> bool:
        """Whether the release of a node is known to serve a call. It is not while no link leads to the node."""
        return node == self._me or self._transport.level_for_calls(node) >= call.since

    def process_of(self, node: NodeName) -> NodeRun:
        """The process that runs a node now, as far as this one knows."""
        return NodeRun(node, "" if node == self._me else self._transport.run_of(node))

    def ask[**P, R](self, node: NodeName, call: PeerCall[P, R], /, *args: P.args, **_none: P.kwargs) -> Deferred[R]:
        """Call a node, which may be this one.

        :raises PeerGone: (as failure) the outcome is unknown. :raises NebulaError: one that the call declares.
        """
        if node == self._me:
            return self._ask_here(call, args)
        assert call.checks is not LEADER_TERM, f"the peer request {call.name!r} must name a term"
        return self._send(node, call, call.name, call.to_params(args))

    def ask_in_term[**P, R](
        self, node: NodeName, group: GroupID, term: Term, call: PeerCall[P, R], /, *args: P.args, **_none: P.kwargs
    ) -> Deferred[R]:
        """Like `ask`, for the node that leads a Raft group in a term. A call that checks `LEADER_TERM` names that term.

        :raises OtherTerm: (as failure) the node does not lead in that term, and has not executed the call.
        """
        if node == self._me:
            return self._ask_here(call, args)
        params = call.to_params(args)
        if call.checks is LEADER_TERM:
            return self._send(node, call, call_in_term.name, (group, term, call.name, params))
        return self._send(node, call, call.name, params)

    def _ask_here[**P, R](self, call: PeerCall[P, R], args: tuple[Any, ...]) -> Deferred[R]:
        """As on a peer, the handler runs to its end even if the caller cancels the call."""
        outcome: Deferred[R] = Deferred()
        maybeDeferred(lambda: self._handler(call.name)[1](*args)).chainDeferred(outcome)
        return self._with_timeout(self._me, call, outcome)

    def _send[**P, R](self, node: NodeName, call: PeerCall[P, R], method: str, params: Any) -> Deferred[R]:
        send = self._transport.call if call.is_relayed else self._transport.call_directly
        outcome = send(node, method, params).addCallbacks(call.to_result, _raise_refusal, errbackArgs=(call,))
        return self._with_timeout(node, call, outcome)

    def _with_timeout[**P, R](self, node: NodeName, call: PeerCall[P, R], outcome: Deferred[R]) -> Deferred[R]:
        """Apply the call's timeout. The transport enforces `CALL_S`."""
        if call.timeout_s >= CALL_S:
            return outcome
        limited: Deferred[R] = Deferred()
        timer = self._clock.callLater(call.timeout_s, _time_out, limited, node, call.timeout_s)

        def finish(result: Any) -> None:
            if timer.active():
                timer.cancel()
                limited.callback(result)  # a Failure too

        outcome.addBoth(finish)
        return limited


def _time_out(outcome: Deferred[Any], node: NodeName, seconds: float) -> None:
    outcome.errback(CallTimedOut(f"{node} did not respond within {seconds:g} s"))


def _raise_refusal(failure: Failure, call: PeerCall[Any, Any]) -> Any:
    if isinstance(failure.value, PeerGone) and failure.value.refusal is not None:
        raise restore_refusal(failure.value, call.raises)
    return failure
