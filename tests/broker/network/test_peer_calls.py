"""Calls between nodes: the table of those that answer, and what a peer hears that asks wrongly."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.peer_calls import PeerCalls, UnknownPeerCall
from nebula.model import DecodeError


class PeerCallsTests(SynchronousTestCase):
    """A node that answers a few calls."""

    def setUp(self) -> None:
        self.calls = PeerCalls()
        self.calls.serve("nothing", lambda: "pong", None)
        self.calls.serve("rows", len, [(str, int)])
        self.calls.serve("terms", len, [(int, range(9))])
        self.calls.serve("two", lambda name, groups: succeed([name, *groups]), (str, [int]))

    def ask(self, method: str, params: Any) -> Deferred[Any]:
        return self.calls.answer(method, params)

    def test_answers(self) -> None:
        """Broken: a part hears other parameters than its peers sent."""
        self.assertEqual(self.successResultOf(self.ask("nothing", None)), "pong")
        self.assertEqual(self.successResultOf(self.ask("rows", [["a", 1], ["b", 2]])), 2)
        self.assertEqual(self.successResultOf(self.ask("terms", [[9, 8]])), 1)
        self.assertEqual(self.successResultOf(self.ask("two", ["n1", [3, 4]])), ["n1", 3, 4])

    def test_what_does_not_fit(self) -> None:
        """Broken: a peer of another version gets the text of some TypeError, and nobody sees which side is wrong."""
        for method, params in (
            ("rows", [["a"]]),
            ("rows", "a"),
            ("rows", [["a", "1"]]),
            ("two", ["n1"]),
            ("terms", [[1, 9]]),
            ("terms", [[1, "1"]]),
            ("nothing", 1),
        ):
            self.failureResultOf(self.ask(method, params), DecodeError)
        said = self.failureResultOf(self.ask("rows", {"a": 1}), DecodeError).getErrorMessage()
        self.assertEqual(said, "the peer request 'rows' takes [[str, int], …], not {'a': 1}")

    def test_what_nobody_answers(self) -> None:
        """Broken: a call that an older node does not know costs the caller its connection."""
        said = self.failureResultOf(self.ask("new", None), UnknownPeerCall).getErrorMessage()
        self.assertEqual(said, "this node does not support the peer request 'new'")
