"""The invitation tokens that a node accepts."""

from __future__ import annotations

import json
from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.security.cluster_secret.invitations import Invitations
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.token import TOKEN_LIFETIME_S, JoinToken, NoToken, authority_of, digest_of
from nebula.cluster.access.tokens import MAX_JOIN_TOKENS
from nebula.cluster.state import ClusterState
from nebula.levels import FIFTH, FOURTH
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

    def apply(self, change: Coroutine[Any, Any, None]) -> None:
        deferred = Deferred.fromCoroutine(change)
        self.node.run()
        self.successResultOf(deferred)

    def test_valid_and_invalid_invitations(self) -> None:
        """If this failed, a user could join with an expired, revoked or guessed token,
        or with one for a replaced secret."""
        tokens, token = self.tokens, self.token
        for level in (FOURTH, FIFTH):
            self.node.cluster.state.level = level
            self.assertFalse(tokens.admits(token.id, token.digest))
            for revoke in (
                lambda: setattr(self, "now_ms", self.now_ms + TOKEN_LIFETIME_S * 1000),
                lambda: setattr(self, "secret", self.secret + "'"),
                lambda: self.apply(tokens.revoke(token.id)),
            ):
                self.apply(tokens.add(token.id, token.digest))
                self.assertTrue(tokens.admits(token.id, token.digest))
                self.assertFalse(tokens.admits(token.id, JoinToken.make(token.authority).digest))
                revoke()
                self.assertEqual((tokens.admits(token.id, token.digest), tokens.rows()), (False, []))
        for number in range(MAX_JOIN_TOKENS + 5):
            self.apply(tokens.add(str(number), token.digest))
        self.assertEqual(len(tokens.rows()), MAX_JOIN_TOKENS)

    def test_restart(self) -> None:
        """If this failed, a restart would void a token, or revive one that was revoked while the node was down."""
        token, view = self.token, self.node.cluster
        self.apply(self.tokens.add(token.id, token.digest))
        view.state.access = ClusterState.decode(view.state.encode()).access
        self.assertTrue(self.start().admits(token.id, token.digest))
        view.caught_up = False
        self.assertFalse(self.start().admits(token.id, token.digest))

    def test_malformed_tokens(self) -> None:
        """If this failed, a user who reaches the port for nodes could write a traceback into the log with every
        attempt."""
        unusable = json.loads('"\\ud800"')
        self.assertFalse(self.tokens.admits(unusable, digest_of(unusable)))

    def test_its_text(self) -> None:
        """If this failed, a token that was copied in part would be taken, or a whole one would not."""
        token = JoinToken.make(authority_of(Secret(b"s")))
        self.assertEqual(JoinToken.parse(f"{token}\n"), token)
        for wrong in ("", "neb1", str(token)[:-1], str(token).replace("neb1", "neb2"), str(token) + ".x"):
            self.assertRaises(NoToken, JoinToken.parse, wrong)

    def test_a_token_from_before_an_upgrade_is_revoked(self):
        """If this failed, a token that nodes keep in memory would outlive its revocation."""
        self.node.cluster.state.level = FOURTH
        self.apply(self.tokens.add(self.token.id, self.token.digest))
        self.node.cluster.state.level = FIFTH
        self.apply(self.tokens.revoke(self.token.id))
        self.assertFalse(self.tokens.admits(self.token.id, self.token.digest))

    def test_a_refused_revocation_is_an_error(self):
        """If this failed, a token would be reported as revoked while it is valid."""
        self.node.cluster.submit = lambda _command: succeed(OLDER_NODES)
        self.failureResultOf(self.tokens.revoke(self.token.id), NebulaError)
