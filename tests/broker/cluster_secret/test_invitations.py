"""Which tokens a node honours."""

from __future__ import annotations

import json

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.cluster_secret.node_security import MAX_INVITATIONS, Invitations
from nebula.broker.trust.secret import Secret
from nebula.broker.trust.token import LASTS_S, JoinToken, NoToken, authority_of, digest_of


class TokensTests(SynchronousTestCase):
    """One node's tokens, with time in the test's hand."""

    def test_who_is_invited(self) -> None:
        """If this failed, somebody could join with an old, revoked or guessed token."""
        now = [0.0]
        tokens, token = Invitations(lambda: now[0]), JoinToken.make(authority_of(Secret(b"s")))
        self.assertFalse(tokens.admits(token.id, token.digest))
        tokens.add(token.id, token.digest)
        self.assertTrue(tokens.admits(token.id, token.digest))
        self.assertFalse(tokens.admits(token.id, JoinToken.make(token.authority).digest))
        now[0] = LASTS_S
        self.assertFalse(tokens.admits(token.id, token.digest))
        tokens.add(token.id, token.digest)
        self.assertTrue(tokens.revoke(token.id))
        self.assertFalse(tokens.admits(token.id, token.digest))
        for number in range(MAX_INVITATIONS + 5):
            tokens.add(str(number), token.digest)
        self.assertEqual(len(tokens.rows()), MAX_INVITATIONS)

    def test_what_strangers_show(self) -> None:
        """If this failed, whoever reaches the port for nodes could write a traceback into the log with every attempt."""
        shown = json.loads('"\\ud800"')
        self.assertFalse(Invitations(lambda: 0.0).admits(shown, digest_of(shown)))

    def test_its_text(self) -> None:
        """If this failed, a token that was copied in part would be taken, or a whole one would not."""
        token = JoinToken.make(authority_of(Secret(b"s")))
        self.assertEqual(JoinToken.parse(f"{token}\n"), token)
        for wrong in ("", "neb1", str(token)[:-1], str(token).replace("neb1", "neb2"), str(token) + ".x"):
            self.assertRaises(NoToken, JoinToken.parse, wrong)
