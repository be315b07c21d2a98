"""Declared calls between two nodes, whose transport encodes them as JSON."""

import json
from typing import Annotated

from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.declaration import LEADER_TERM, READ_ONLY, peer_call
from nebula.broker.calls.errors import (
    CallTimedOut,
    OtherTerm,
    PeerGone,
    UnknownPeerCall,
    describe_failure,
    read_failure,
)
from nebula.broker.calls.transport_calls import call_in_term
from nebula.cluster.admission import RecordsRefused
from nebula.errors.client import ClientError, TimedOut
from nebula.model import DecodeError, InvalidBatch, NotLeading, Voter
from tests.support.simulator.calls import calls_through

TIER = "quick"


@peer_call("voters", READ_ONLY, InvalidBatch, ClientError, timeout_s=2.0)
def list_voters(rows: list[tuple[Voter, Annotated[int, range(9)]]], limit: int | None, /) -> list[Voter]:
    """A call with nested types."""


@peer_call("append", LEADER_TERM)
def append(value: str, /) -> None:
    """A call with one parameter."""


ROWS = [(Voter("n3", "disk"), 8)]


def through_json(value):
    return json.loads(json.dumps(value))


class PeerCallsTests(SynchronousTestCase):
    """n1 calls itself and n2."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.sent = []
        self.handler = lambda rows, _limit: [Voter(voter.node, "other") for voter, _number in rows]
        self.nodes = {name: calls_through(self.send, name, self.clock) for name in ("n1", "n2")}
        self.calls = self.nodes["n1"]
        for calls in self.nodes.values():
            list_voters.serve(calls, lambda *arguments: self.handler(*arguments))

    def send(self, name, method, params):
        self.sent.append((method, through_json(params)))
        response = self.nodes[name].answer(method, through_json(params))
        return response.addCallbacks(through_json, lambda failure: fail(self.transmitted(failure.value)))

    def transmitted(self, error):
        return read_failure(through_json(describe_failure(error)))

    def refusals(self, error):
        """Return the error that n1 gets from each node if the handlers raise `error`."""
        self.handler = lambda *_: fail(error)
        return [self.failureResultOf(self.calls.ask(name, list_voters, ROWS, 1)).value for name in self.nodes]

    def test_each_node_returns_the_declared_types(self) -> None:
        """If this failed, a handler or a caller would get lists from a peer where it gets tuples from its own node."""
        for name in self.nodes:
            (voter,) = self.successResultOf(self.calls.ask(name, list_voters, ROWS, None))
            self.assertEqual((type(voter), voter), (Voter, Voter("n3", "other")))

    def test_a_declared_refusal_is_the_same_from_each_node(self) -> None:
        """If this failed, the code of an error would depend on the node that the client has asked."""
        for error in (RecordsRefused("invalid_record", "no schema", []), TimedOut("the source", kafka_code=7)):
            local, remote = self.refusals(error)
            self.assertEqual((type(remote), str(remote), vars(remote)), (type(local), str(local), vars(local)))

    def test_a_relay_passes_a_refusal_on(self) -> None:
        """If this failed, the code of an error would change while a link is cut."""
        self.transmitted = lambda error, once=self.transmitted: once(once(error))
        self.assertIsInstance(self.refusals(InvalidBatch("too large"))[1], InvalidBatch)

    def test_other_errors_of_a_peer_keep_only_their_text(self) -> None:
        """If this failed, a caller could take a peer's failure, such as a corrupt log, for its own."""
        for error in (NotLeading("not here"), KeyError("not here")):
            remote = self.refusals(error)[1]
            self.assertEqual((type(remote), str(remote)), (PeerGone, str(error)))

    def test_a_timeout_does_not_cancel_the_handler(self) -> None:
        """If this failed, a call would wait for a hung node, or its timeout would interrupt a write on this node."""
        for name in self.nodes:
            running = Deferred()
            self.handler = lambda *_, running=running: running
            call = self.calls.ask(name, list_voters, ROWS, 1)
            self.clock.advance(2.0)
            self.assertEqual(str(self.failureResultOf(call, CallTimedOut).value), f"{name} did not respond within 2 s")
            self.assertFalse(running.called)
            running.callback([])

    def test_a_caller_cannot_cancel_a_handler_on_its_own_node(self) -> None:
        """If this failed, a service that stops would interrupt a write, as it cannot do on any other node."""
        running, steps = Deferred(), []

        async def write(value):
            steps.extend([value, await running])

        append.serve(self.calls, write)
        call = self.calls.ask("n1", append, "first")
        call.cancel()
        self.failureResultOf(call, CancelledError)
        running.callback("second")
        self.assertEqual(steps, ["first", "second"])

    def test_malformed_parameters_are_refused(self) -> None:
        """If this failed, a peer of another version would get the text of some TypeError."""
        voter = ["n3", "disk"]
        for params in ([[[voter, 9]], 1], [[[voter, "1"]], 1], [[[["n3"], 1]], 1], [[], "1"], [[]], ["a", 1], None):
            self.failureResultOf(self.calls.answer("voters", params), DecodeError)
        message = self.failureResultOf(self.calls.answer("voters", {}), DecodeError).getErrorMessage()
        self.assertEqual(message, "the peer request 'voters' takes [[[[str, str], 0..8], …], int or null], not {}")

    def test_a_malformed_result_fails_the_call(self) -> None:
        """If this failed, a peer of another version could raise a TypeError in its caller."""
        self.handler = lambda *_: [["n3"]]
        self.failureResultOf(self.calls.ask("n2", list_voters, ROWS, 1), PeerGone)

    def test_an_unknown_call_is_refused(self) -> None:
        """If this failed, a call that an older node does not know would cost the caller its connection."""
        message = self.failureResultOf(self.calls.answer("new", None), UnknownPeerCall).getErrorMessage()
        self.assertEqual(message, "this node does not support the peer request 'new'")

    def test_a_term_is_named(self) -> None:
        """If this failed, a leader would execute a late call."""
        self.calls.ask_in_term("n2", 5, 3, append, "x").addErrback(str)
        self.assertEqual(self.sent, [("in_term", [5, 3, "append", "x"])])
        self.assertRaises(AssertionError, self.calls.ask, "n2", append, "x")

    def test_a_node_that_leads_calls_itself_directly(self):
        """If this failed, a call to a leader on the same node would need a link, or a known level."""
        calls = calls_through(self.fail, level=0)
        call_in_term.serve(calls, lambda *arguments: arguments)
        self.assertEqual([calls.is_served_by(name, call_in_term) for name in ("n1", "n2")], [True, False])
        self.assertEqual(
            self.successResultOf(calls.ask_in_term("n1", 1, 1, call_in_term, 1, 2, "name", None)), (1, 2, "name", None)
        )

    def test_a_call_is_served_from_its_level_on(self):
        """If this failed, a peer would get a call that its release lacks, or miss one that it has."""
        for above in -1, 0, 1:
            calls = calls_through(self.send, level=call_in_term.since + above)
            self.assertEqual(calls.is_served_by("n2", call_in_term), above >= 0)

    def test_another_term_is_a_refusal(self):
        """If this failed, a call that a former leader refused would have an unknown outcome, and not be retried."""
        call_in_term.serve(self.nodes["n2"], lambda *_: fail(OtherTerm("term 4")))
        self.failureResultOf(self.calls.ask_in_term("n2", 5, 3, append, "x"), OtherTerm)
