"""The conditions under which the client sends its credentials and considers itself authenticated."""

from base64 import b64encode

from twisted.internet.task import Clock

from nebula.client import Settings
from nebula.client.core.connections import apis
from nebula.client.deferred import ReactorHost
from nebula.client.endpoints import BrokerEndpoints
from nebula.client.iothread import IOThread
from nebula.errors import AuthenticationFailed, NotAuthorised
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, one_partition

TIER = "quick"

PLAIN = {"user": "bob", "password": "secret", "mechanism": "PLAIN"}


class SaslTests(ScriptedCase):
    def connect(self, settings, *responses, secure=True):
        self.begin(**settings)
        self.world.secure = secure
        self.always(apis.SASL_HANDSHAKE, {})
        self.respond(apis.SASL_AUTHENTICATE, *responses)
        return self.client.topics()

    def tokens(self):
        return [bytes(body["auth_bytes"]) for body in self.sent(apis.SASL_AUTHENTICATE)]

    def test_readable_credentials_need_tls(self):
        """If this failed, a password or token would cross the network in plaintext."""
        bearer = b"n,,\1auth=Bearer abc\1\1"
        for settings, token in (
            (PLAIN, b"\0bob\0secret"),
            ({"token": "abc"}, bearer),
            ({"token": "abc".strip}, bearer),
        ):
            self.fails(AuthenticationFailed, self.connect(settings, {}, secure=False), "without TLS")
            self.assertEqual(self.tokens(), [])
            self.assertEqual((self.result(self.connect(settings, {})), self.tokens()), (["stars"], [token]))

    def test_refused_token(self):
        """If this failed, the client would take the broker's challenge for success."""
        responses = {"auth_bytes": b'{"status":"invalid_token"}'}, {"error_code": errors.SASL_AUTHENTICATION_FAILED}
        self.fails(AuthenticationFailed, self.connect({"token": "abc"}, *responses))
        self.assertEqual(self.sent(apis.METADATA), [])

    def test_broker_must_know_the_password(self):
        """If this failed, the client would send its records to any server that says yes."""

        def challenge(body):
            nonce = bytes(body["auth_bytes"]).partition(b",r=")[2]
            return {"auth_bytes": b"r=%b,s=%b,i=4096" % (nonce + b"x" * 32, b64encode(bytes(32)))}

        proof = {"auth_bytes": b"v=" + b64encode(bytes(32))}
        self.fails(AuthenticationFailed, self.connect({"user": "bob", "password": "secret"}, challenge, proof), "prove")
        self.assertEqual((len(self.tokens()), self.sent(apis.METADATA)), (2, []))

    def test_denial_names_the_missing_acl(self):
        """If this failed, an operator would be told to grant another permission."""
        self.result(self.connect(PLAIN, {}))
        self.respond(apis.DELETE_RECORDS, one_partition(errors.TOPIC_AUTHORIZATION_FAILED))
        self.fails(NotAuthorised, self.client.delete_records("stars", 0, 1), "nebula acl add bob delete topic stars")

    def test_real_networks_are_secure_only_with_tls(self):
        """If this failed, a client without TLS would send its password in plaintext."""
        for tls, expected in ((None, False), (object(), True)):
            networks = IOThread(tls), ReactorHost(Clock(), [], Settings(), BrokerEndpoints(None, tls))
            self.assertEqual([network.secure for network in networks], [expected] * 2)

    def test_refused_mechanism_gets_no_credentials(self):
        """If this failed, a password would be sent to a broker that has not asked for it."""
        connecting = self.connect(PLAIN, {})
        self.always(apis.SASL_HANDSHAKE, {"error_code": errors.UNSUPPORTED_SASL_MECHANISM})
        self.fails(AuthenticationFailed, connecting)
        self.assertEqual(self.tokens(), [])
