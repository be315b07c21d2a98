"""The invitation tokens that a node accepts."""

import json
from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.security.cluster_secret.invitations import Invitations
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.token import TOKEN_LIFETIME_S, JoinToken, NoToken, authority_of
from nebula.cluster.access.tokens import MAX_JOIN_TOKENS
from nebula.cluster.state import ClusterState
from nebula.model import NebulaError
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class TokensTests(SynchronousTestCase):
    """One node's tokens, with time in the test's hand."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.now_ms = 0
        self.secret = "first"
        self.token = JoinToken.make(authority_of(Secret(b"s")))
        self.tokens = self.start()

    def start(self) -> Invitations:
        return Invitations(self.node.cluster, lambda: self.now_ms, lambda: self.secret)

    def apply(self, change: Coroutine[Any, Any, Any]) -> Any:
        deferred = Deferred.fromCoroutine(change)
        self.node.run()
        return self.successResultOf(deferred)

    def add(self, nodes: int = 1) -> None:
        self.apply(self.tokens.add(self.token.id, self.token.digest, nodes))

    def admits(self, claim: str = "n2") -> bool:
        return self.apply(self.tokens.admit(self.token.id, self.token.secret, claim))

    def test_valid_and_invalid_invitations(self) -> None:
        """If this failed, a user could join with an expired, revoked or guessed token,
        or with one for a replaced secret."""
        tokens, token = self.tokens, self.token
        self.assertFalse(self.admits())
        for revoke in (
            lambda: setattr(self, "now_ms", self.now_ms + TOKEN_LIFETIME_S * 1000),
            lambda: setattr(self, "secret", self.secret + "'"),
            lambda: self.apply(tokens.revoke(token.id)),
        ):
            self.add()
            self.assertFalse(self.apply(tokens.admit(token.id, token.digest, "guesser")))
            self.assertTrue(self.admits())
            revoke()
            self.assertEqual((self.admits(), tokens.rows()), (False, []))
        for number in range(MAX_JOIN_TOKENS + 5):
            self.apply(tokens.add(str(number), token.digest, 1))
        self.assertEqual(len(tokens.rows()), MAX_JOIN_TOKENS)

    def test_a_token_admits_its_number_of_nodes(self) -> None:
        """If this failed, a used token would hand out the secret again, or a node that has crashed could not retry."""
        self.add()
        self.assertEqual([self.admits(claim) for claim in ("", "a", "b", "a")], [False, True, False, True])
        self.add(2)
        self.assertEqual([self.admits(claim) for claim in "aabcab"], [True, True, True, False, True, True])
        self.assertEqual(self.tokens.rows()[0]["nodes_left"], 0)

    def test_two_nodes_at_once(self) -> None:
        """If this failed, a token would admit a second node that asks before the first one is counted."""
        self.add()
        joins = [Deferred.fromCoroutine(self.start().admit(self.token.id, self.token.secret, claim)) for claim in "ab"]
        self.node.run()
        self.assertEqual(list(map(self.successResultOf, joins)), [True, False])

    def test_restart(self) -> None:
        """If this failed, a restart would void a token, or revive one that was used or revoked."""
        view = self.node.cluster
        self.add()
        self.admits("a")
        view.state.access = ClusterState.decode(view.state.encode()).access
        self.assertEqual([self.admits("b"), self.admits("a")], [False, True])
        view.caught_up = False
        self.assertFalse(self.admits("a"))

    def test_malformed_tokens(self) -> None:
        """If this failed, a user who reaches the port for nodes could write a traceback into the log with every
        attempt."""
        unusable = json.loads('"\\ud800"')
        self.assertFalse(self.apply(self.tokens.admit(unusable, unusable, unusable)))

    def test_its_text(self) -> None:
        """If this failed, a token that was copied in part would be taken, or a whole one would not."""
        token = JoinToken.make(authority_of(Secret(b"s")))
        self.assertEqual(JoinToken.parse(f"{token}\n"), token)
        for wrong in ("", "neb1", str(token)[:-1], str(token).replace("neb1", "neb2"), str(token) + ".x"):
            self.assertRaises(NoToken, JoinToken.parse, wrong)

    def test_a_refused_revocation_is_an_error(self):
        """If this failed, a token would be reported as revoked while it is valid."""
        self.node.cluster.submit = lambda _command: succeed(OLDER_NODES)
        self.failureResultOf(self.tokens.revoke(self.token.id), NebulaError)
