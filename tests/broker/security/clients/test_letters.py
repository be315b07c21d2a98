"""Names and passwords in all scripts, also with letters unknown to SASLprep: any that can be set can be used."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.passwords import credential
from nebula.client.core.administration.users import UserCalls
from nebula.client.core.connections import connection
from nebula.client.core.settings import Settings
from nebula.errors.client import InvalidRequest
from nebula.wire.scram import is_ambiguous, is_refused, sasl_prepare
from tests.broker.security.clients.client import LoginClient, use_fast_hashing
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier

TIER = "quick"

KNOWN = ("correct horse", "Grüße", "パスワード", "a=b,c=2C", "пароль")
NEWER = ("correct😀horse", "₹500only", "STRAẞE", "שלום1", "2026שלום", "😀=,n=x")
AMBIGUOUS = ("ﬁsh", "１２３", "Gru\u0308ße", "❤\ufe0f", "a\u00a0b")


class LetterTests(SynchronousTestCase):
    """Nebula's client and a node of its own."""

    def setUp(self) -> None:
        use_fast_hashing(self)
        self.node = ManualBroker(auth="on")

    def log_in(self, user: str, password: str) -> int:
        """Authenticate as the Python client does, and return the error code."""
        client = LoginClient(self.node)
        client.choose()
        tokens = connection._scram(Settings(user=user, password=password))
        token = next(tokens)
        while True:
            response = client.token(token)
            if response["error_code"]:
                return int(response["error_code"])
            try:
                token = tokens.send(bytes(response["auth_bytes"]))
            except StopIteration:
                self.assertEqual(client.connection.principal, f"User:{user}")
                return 0

    @in_tier("gate")
    def test_any_accepted_password_can_be_used(self) -> None:
        """If this failed, a user would be made who can never log in."""
        for text in KNOWN + NEWER:
            self.assertFalse(is_ambiguous(text), text)
            self.assertEqual(is_refused(text), text in NEWER)
            self.node.submit(credential(text, text))
            self.assertEqual(self.log_in(text, text), 0, text)
            self.assertNotEqual(self.log_in(text, text + "x"), 0, text)

    def test_unicode_normalization(self) -> None:
        """If this failed, a password could be set that some clients send otherwise,
        or one typed on a Mac would be a wrong one."""
        users = UserCalls(Mock(), Mock())
        for text in AMBIGUOUS:
            self.assertTrue(is_ambiguous(text), text)
            setting = users.set_password("alice", text, b"salt", 0.0)
            self.assertIn("SASLprep would change", str(self.assertRaises(InvalidRequest, setting.send, None)))
            self.node.submit(credential("alice", sasl_prepare(text)))
            self.assertEqual(self.log_in("alice", text), 0, text)
