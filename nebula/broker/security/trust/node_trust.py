"""NodeTrust: TLS between nodes.

Each side presents a certificate that contains its node's name, and that the authority for nodes has issued.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from socket import socket
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding
from OpenSSL.SSL import Connection
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    PrivateCertificate,
    TLSVersion,
    optionsForClientTLS,
    trustRootFromCertificates,
)
from zope.interface import implementer

from nebula.broker.security.trust.authority import LIFETIME, Authority, host_name
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.stage import SecurityStage
from nebula.model import NodeName

RENEWED_AFTER = LIFETIME * 2 / 3
"""A certificate is renewed long before it expires, on the next connection."""
Now = Callable[[], datetime]


def utc_now() -> datetime:
    return datetime.now(UTC)


def is_due(renew_at: datetime, now: datetime) -> bool:
    """Whether a certificate must be renewed. After the clock was set back, it may also be not yet valid."""
    return not timedelta(0) <= renew_at - now <= RENEWED_AFTER


@implementer(IOpenSSLServerConnectionCreator)
class NodeTrust:
    """A node's certificate and trust roots for TLS with its peers."""

    def __init__(
        self,
        node: NodeName,
        secrets: tuple[Secret, ...],
        now: Now = utc_now,
        stage: SecurityStage = SecurityStage.CLOSED,
    ) -> None:
        self._node = node
        self.stage = stage
        """The security stage. Before CLOSED, nodes without the secret are trusted as well."""
        self.lost: set[NodeName] = set()
        """The peers to which the latest connection attempt failed, because one side does not trust the other."""
        self.was_dialled = False
        """Whether a node has asked for this one by name in a TLS handshake, even if that failed."""
        self._now = now
        self.use(secrets)

    def use(self, secrets: tuple[Secret, ...]) -> None:
        """Trust every peer that has one of these secrets, and present a certificate derived from the first."""
        self.secrets = secrets
        self._authorities = [Authority(secret, "nodes") for secret in secrets]
        self._renew()

    def gossip_keys(self) -> list[bytes]:
        """The keys that protect gossip, the current one first."""
        return [secret.derive("gossip") for secret in self.secrets]

    def _renew(self) -> None:
        now = self._now()
        certificate, key = self._authorities[0].issue([x509.DNSName(host_name(self._node))], now)
        self.certificate = certificate
        self._renew_at = now + RENEWED_AFTER
        self._own_certificate = PrivateCertificate.loadPEM(key + certificate.public_bytes(Encoding.PEM))
        self.roots = trustRootFromCertificates(
            [Certificate.loadPEM(each.certificate.public_bytes(Encoding.PEM)) for each in self._authorities]
        )
        self._server_options = CertificateOptions(
            privateKey=self._own_certificate.privateKey.original,
            certificate=self._own_certificate.original,
            trustRoot=self.roots,
            raiseMinimumTo=TLSVersion.TLSv1_3,
        )
        # A joining node has no certificate. `believes` decides which peers are trusted.
        self._server_options.requireCertificate = False
        self._server_options.getContext().set_tlsext_servername_callback(self._on_server_name)
        self._client_options: dict[NodeName, Any] = {}

    def _on_server_name(self, connection: Connection) -> None:
        self.was_dialled |= connection.get_servername() == host_name(self._node).encode()

    def _renew_if_due(self) -> None:
        """Renew the certificate if it expires soon."""
        if is_due(self._renew_at, self._now()):
            self._renew()

    def serverConnectionForTLS(self, protocol: Any) -> Connection:
        """Create the server side of a TLS connection. `believes` later checks the peer's certificate, if it has one."""
        self._renew_if_due()
        return self._server_options.serverConnectionForTLS(protocol)

    def wrap_client(self, connected: socket) -> Connection:
        """Create the client side of a TLS connection to any node of the cluster, on a blocking socket."""
        connection = Connection(self._server_options.getContext(), connected)
        connection.set_connect_state()
        return connection

    def believes(self, connection: Connection, node: NodeName) -> bool:
        """Whether the peer presented a certificate for `node` from an authority that is still trusted,
        which may change after the handshake."""
        certificate = connection.get_peer_certificate(as_cryptography=True)
        if certificate is None or not any(_has_issued(each, certificate) for each in self._authorities):
            return False
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return names.get_values_for_type(x509.DNSName) == [host_name(node)]

    def towards(self, node: NodeName) -> Any:
        """The TLS options for connecting to `node`. The handshake fails if a different node responds."""
        self._renew_if_due()
        if node not in self._client_options:
            self._client_options[node] = optionsForClientTLS(
                host_name(node),
                self.roots,
                self._own_certificate,
                extraCertificateOptions={"raiseMinimumTo": TLSVersion.TLSv1_3},
            )
        return self._client_options[node]


def _has_issued(authority: Authority, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority.certificate)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True
