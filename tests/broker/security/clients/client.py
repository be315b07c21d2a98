"""A client of a node in hand: frames in, answers out, without a socket."""

import hashlib
from typing import Any

from cryptography import x509
from OpenSSL.crypto import X509
from scramp import ScramClient
from twisted.internet.address import IPv4Address
from twisted.internet.testing import StringTransport

from nebula import wire
from nebula.broker.process.limited_warnings import LimitedWarnings
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker

HANDSHAKE, AUTHENTICATE, VERSIONS, METADATA = Api.SaslHandshake, Api.SaslAuthenticate, Api.ApiVersions, Api.Metadata
ALL_TOPICS = {"topics": None, "allow_auto_topic_creation": False}


def request(api: int, version: int, body: dict[str, Any]) -> bytes:
    """A whole frame."""
    return b"".join(map(bytes, wire.encode_request(api, version, 7, "c", body)))


def use_fast_hashing(case: Any) -> None:
    """Give PBKDF2 one iteration during a test. Its result still depends on the iteration count."""
    real = hashlib.pbkdf2_hmac
    case.patch(hashlib, "pbkdf2_hmac", lambda name, text, salt, count: real(name, text, salt + b"%d" % count, 1))


class LoginClient:
    """A client connection that authenticates."""

    def __init__(
        self,
        node: ManualBroker,
        address: str = "10.0.0.3",
        tls: bool = False,
        certificate: x509.Certificate | None = None,
    ) -> None:
        self.node = node
        self.logged: list[str] = []
        self.connection = node.server.buildProtocol(None)
        self.connection.warnings = LimitedWarnings(lambda: 0.0)
        self.connection.log = self  # type: ignore[assignment]
        self.transport = StringTransport(peerAddress=IPv4Address("TCP", address, 40000))
        if tls:
            certificate_shown = X509.from_cryptography(certificate) if certificate is not None else None
            self.transport.getPeerCertificate = lambda: certificate_shown  # type: ignore[attr-defined]
        self.connection.makeConnection(self.transport)

    def warn(self, text: str, **fields: Any) -> None:
        """Record a warning of the node's log."""
        self.logged.append(text.format(**fields))

    @property
    def closed(self) -> bool:
        """Has the node closed the connection?"""
        return bool(self.transport.disconnecting or self.transport.disconnected)

    def send(self, *frames: bytes) -> list[bytes]:
        """Send frames in one piece; the responses, without their lengths."""
        self.connection.dataReceived(b"".join(frames))
        for _ in range(3):
            self.node.run()
        data, answers = self.transport.value(), []
        self.transport.clear()
        while data:
            size = int.from_bytes(data[:4], "big")
            answers.append(data[4 : 4 + size])
            data = data[4 + size :]
        return answers

    def ask(self, api: int, version: int, body: dict[str, Any]) -> dict[str, Any]:
        """A call's response; empty if there is none."""
        answers = self.send(request(api, version, body))
        return wire.decode_response(api, version, memoryview(answers[0]))[1] if answers else {}

    def choose(self, mechanism: str = "SCRAM-SHA-256", version: int = 1) -> int:
        """SaslHandshake; the error code."""
        return int(self.ask(HANDSHAKE, version, {"mechanism": mechanism})["error_code"])

    def token(self, token: bytes) -> dict[str, Any]:
        """SaslAuthenticate."""
        return self.ask(AUTHENTICATE, 2, {"auth_bytes": token})

    def bare(self, token: str) -> str:
        """The response to a token without a header; empty if there is none."""
        return b"".join(self.send(len(token).to_bytes(4, "big") + token.encode())).decode()

    def final(self, user: str, password: str, mechanism: str = "SCRAM-SHA-256") -> bytes:
        """All of SCRAM but its last message, which is returned."""
        scram = ScramClient([mechanism], user, password)
        self.choose(mechanism)
        scram.set_server_first(bytes(self.token(scram.get_client_first().encode())["auth_bytes"]).decode())
        return scram.get_client_final().encode()

    def log_in(self, user: str = "alice", password: str = "secret", mechanism: str = "SCRAM-SHA-256") -> dict[str, Any]:
        """The response to the last message."""
        return self.token(self.final(user, password, mechanism))
