"""Every cached authentication against every way to revoke it: Kafka connections, HTTP requests and HTTP streams."""

import json
import time
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from scramp import ScramClient
from twisted.internet.address import IPv4Address
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.http.server import HttpServer
from nebula.broker.security.clients.bearer import AGAIN_S, RENEWED_S
from nebula.broker.security.clients.passwords import credential
from nebula.broker.security.trust.secret import Secret
from nebula.client.core.connections.apis import FIND_COORDINATOR
from nebula.cluster.access.tokens import DelegationToken, EndToken, MakeToken
from nebula.cluster.access.users import DropCredential
from tests.broker.http.test_server import FakeNode, Socket
from tests.broker.security.clients.client import ALL_TOPICS, METADATA, LoginClient, use_fast_hashing
from tests.broker.security.clients.test_mechanisms import CLAIMS, certificate
from tests.broker.security.clients.test_tokens import SECRET, SIGN
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

NEXT_SECRET = Secret(b"fedcba9876543210fedcba9876543210")
KEY, NEXT_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
LIFETIME_S = 600
"""Of the delegation token and the bearer token."""


class Deployment:
    """A node that requires authentication, its HTTP port, and one credential of each kind for the user alice."""

    def __init__(self, keys: Path) -> None:
        self._keys = keys
        self.publish_key("k1", KEY)
        self.node = node = ManualBroker(
            auth="on", oauth_keys=str(keys), oauth_issuer=CLAIMS["iss"], oauth_audience=CLAIMS["aud"]
        )
        start = time.time() - RENEWED_S + LIFETIME_S / 2
        node.clock.wall_ms = lambda: int((start + node.clock.seconds()) * 1000)  # type: ignore[method-assign]
        node.step_on(RENEWED_S - LIFETIME_S / 2)  # the provider's keys are read again before anything expires
        self.use_secrets(SECRET)
        now = node.wall_ms()
        end = now + LIFETIME_S * 1000
        token = DelegationToken("t", "User:alice", "User:alice", (), now, end, end, SECRET.name)
        node.submit(credential("alice", "secret"), MakeToken(token))
        self.hmac = b64encode(node.broker.tokens.password(token) or b"").decode()
        self.bearer = jwt.encode({**CLAIMS, "exp": end // 1000}, KEY, "ES256", {"kid": "k1"})
        users = ConsoleUsers(node.broker.authorizer, node.broker.authenticator)
        self.source = FakeNode()
        reactor = MemoryReactorClock()
        self.http = HttpServer(
            self.source,
            lambda site: reactor.listenTCP(0, site),
            reactor,
            check=lambda header, host, _whole: users.reader(header, host),
            prove=users.prove,
        )

    def publish_key(self, key_id: str, key: ec.EllipticCurvePrivateKey) -> None:
        """Make this the identity provider's only key."""
        public = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(key.public_key()))
        self._keys.write_text(json.dumps({"keys": [{**public, "kid": key_id}]}))

    def refresh_keys(self, key_id: str, key: ec.EllipticCurvePrivateKey) -> None:
        """Publish a key, and wait until the node has read it."""
        self.publish_key(key_id, key)
        self.node.step_on(LIFETIME_S / 2 + 1)
        self.node.broker.authenticator.tick()

    def use_secrets(self, *secrets: Secret) -> None:
        self.node.broker.tokens.secrets = lambda: secrets
        self.node.broker.authenticator.credentials_changed()

    def end_token(self, in_ms: int) -> None:
        now = self.node.wall_ms()
        self.node.submit(EndToken("t", now + in_ms, now))
        self.node.step_on(in_ms / 1000 + 1)

    def get(self, path: str, authorization: str) -> Socket:
        """Send an HTTP request from another machine."""
        address = IPv4Address("TCP", "10.0.0.1", 8001)
        protocol = self.http.connections.buildProtocol(address)
        socket = Socket(address, address)
        socket.protocol = protocol
        protocol.makeConnection(socket)
        protocol.dataReceived(f"GET {path} HTTP/1.1\r\nHost: n1\r\nAuthorization: {authorization}\r\n\r\n".encode())
        return socket

    def header(self, kind: str) -> str:
        if kind == "bearer":
            return f"Bearer {self.bearer}"
        return "Basic " + b64encode(("alice:secret" if kind == "password" else f"t:{self.hmac}").encode()).decode()

    def connect(self, kind: str, plain: bool = False) -> LoginClient:
        """Open an authenticated Kafka connection."""
        certificate_shown = certificate((x509.NameOID.COMMON_NAME, "alice")) if kind == "certificate" else None
        client = LoginClient(self.node, tls=True, certificate=certificate_shown)
        if kind == "bearer":
            client.choose("OAUTHBEARER")
            client.token(f"n,,\1auth=Bearer {self.bearer}\1\1".encode())
        elif kind == "token":
            client.token(self.begin_scram_with_token(client))
        elif plain:
            client.choose("PLAIN")
            client.token(b"\0alice\0secret")
        elif kind == "password":
            client.log_in()
        return client

    def begin_scram_with_token(self, client: LoginClient) -> bytes:
        """Perform SCRAM with the delegation token up to its final message, and return that message."""
        scram = ScramClient(["SCRAM-SHA-256"], "t", self.hmac)
        client.choose()
        first = scram.get_client_first() + SIGN
        scram.client_first_bare += SIGN
        scram.set_server_first(bytes(client.token(first.encode())["auth_bytes"]).decode())
        return scram.get_client_final().encode()


Probe = Callable[[], bool]
"""Uses an authentication once, and returns whether it was served."""


def kafka_connection(deployment: Deployment, kind: str, plain: bool = False) -> Probe:
    client = deployment.connect(kind, plain)
    return lambda: "topics" in client.ask(METADATA, 1, ALL_TOPICS)


def http_request(deployment: Deployment, kind: str) -> Probe:
    return lambda: deployment.get("/metrics", deployment.header(kind)).value().startswith(b"HTTP/1.1 200")


def http_stream(deployment: Deployment, kind: str) -> Probe:
    socket = deployment.get("/events", deployment.header(kind))

    def receives() -> bool:
        socket.clear()
        deployment.source.events.emit("node", "probe")
        return b"probe" in socket.value()

    return receives


class Change(NamedTuple):
    name: str
    apply: Callable[[Deployment], object]
    revokes: set[str]
    """The kinds of credential that must stop working. All others must keep working."""


CHANGES = (
    Change("new password", lambda d: d.node.submit(credential("alice", "other")), {"password"}),
    Change("user removed", lambda d: d.node.submit(DropCredential("alice", "SCRAM-SHA-256")), {"password", "token"}),
    Change("another user added", lambda d: d.node.submit(credential("bob", "other")), set()),
    Change("token expired by request", lambda d: d.end_token(0), {"token"}),
    Change("token shortened", lambda d: d.end_token(5000), {"token"}),
    Change("tokens reach their expiry", lambda d: d.node.step_on(LIFETIME_S + 1), {"token", "bearer"}),
    Change("rotation begun", lambda d: d.use_secrets(NEXT_SECRET, SECRET), set()),
    Change("rotation finished", lambda d: d.use_secrets(NEXT_SECRET), {"token"}),
    Change("provider's key unchanged", lambda d: d.refresh_keys("k1", KEY), set()),
    Change("provider's key withdrawn", lambda d: d.refresh_keys("k2", NEXT_KEY), {"bearer"}),
    Change("provider's key replaced", lambda d: d.refresh_keys("k1", NEXT_KEY), {"bearer"}),
    Change("client CA removed", lambda d: d.node.broker.authenticator.client_ca_removed(), {"certificate"}),
)


class RevocationTests(SynchronousTestCase):
    def setUp(self) -> None:
        use_fast_hashing(self)
        self.keys = Path(self.mktemp())

    def test_every_authentication_against_every_change(self) -> None:
        """If this failed, a revoked credential would keep working where it was used before,
        or a valid one would be cut off."""
        for change in CHANGES:
            deployment = Deployment(self.keys)
            probes = {
                (kind, use.__name__): use(deployment, kind)
                for kind in ("password", "token", "bearer")
                for use in (kafka_connection, http_request, http_stream)
            }
            probes["password", "PLAIN"] = kafka_connection(deployment, "password", plain=True)
            probes["certificate", "mTLS"] = kafka_connection(deployment, "certificate")
            self.assertEqual([key for key, probe in probes.items() if not probe()], [])
            change.apply(deployment)
            refused = [key for key, probe in probes.items() if not probe()]
            self.assertEqual(refused, [key for key in probes if key[0] in change.revokes], change.name)

    def test_a_certificate_at_a_starting_node(self) -> None:
        """If this failed, a node would authorize a client with a certificate by outdated ACLs,
        and its denial would stop the client."""
        deployment = Deployment(self.keys)
        for caught_up in (False, True):
            deployment.node.cluster.caught_up = caught_up
            response = deployment.connect("certificate").ask(FIND_COORDINATOR, 3, {"key_type": 0, "key": "g"})
            self.assertEqual(bool(response), caught_up)

    def test_an_unknown_password_at_a_starting_node(self) -> None:
        """If this failed, a node that has not loaded its users would reject a correct password,
        which stops the registry's clients."""
        deployment = Deployment(self.keys)
        for caught_up, status in ((False, b"503"), (True, b"401")):
            deployment.node.cluster.caught_up = caught_up
            response = deployment.get("/metrics", "Basic " + b64encode(b"bob:secret").decode())
            self.assertEqual(response.value().split()[1], status)

    def test_a_new_signing_key(self) -> None:
        """If this failed, a rotation of the provider's keys, or its outage, would stop clients with valid tokens."""
        deployment = Deployment(self.keys)
        deployment.bearer = jwt.encode({**CLAIMS, "exp": 2**33}, NEXT_KEY, "ES256", {"kid": "k2"})
        self.keys.unlink()
        client = LoginClient(deployment.node, tls=True)
        client.choose("OAUTHBEARER")
        self.assertEqual(
            (client.token(f"n,,\1auth=Bearer {deployment.bearer}\1\1".encode()), client.closed), ({}, True)
        )
        deployment.node.step_on(AGAIN_S)
        self.assertEqual(deployment.get("/metrics", deployment.header("bearer")).value().split()[1], b"503")
        deployment.publish_key("k2", NEXT_KEY)
        deployment.node.step_on(AGAIN_S)
        self.assertEqual(deployment.connect("bearer").connection.principal, "User:alice")

    def test_revoked_during_authentication(self) -> None:
        """If this failed, a client that delays its last message, or its first,
        would get a session with a revoked credential."""
        deployment = Deployment(self.keys)
        with_token = LoginClient(deployment.node, tls=True)
        final = deployment.begin_scram_with_token(with_token)
        with_certificate = kafka_connection(deployment, "certificate")
        deployment.use_secrets(NEXT_SECRET)
        deployment.node.broker.authenticator.client_ca_removed()
        self.assertNotEqual(with_token.token(final)["error_code"], 0)
        self.assertFalse(with_certificate())
        self.assertTrue(kafka_connection(deployment, "certificate")())
