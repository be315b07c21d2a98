"""ClientTrust: the certificates that this node presents to clients.

Their authority differs from that of the certificates for peers.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from ipaddress import ip_address
from time import monotonic
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from OpenSSL.crypto import X509
from OpenSSL.SSL import NO_OVERLAPPING_PROTOCOLS, Connection
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator
from twisted.internet.ssl import Certificate, CertificateOptions, PrivateCertificate, trustRootFromCertificates
from zope.interface import implementer

from nebula.broker.security.trust.authority import Authority
from nebula.broker.security.trust.certificate_files import UnusableFile, read_file
from nebula.broker.security.trust.node_trust import RENEWED_AFTER, Now, is_due, utc_now
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.watched_files import WatchedFiles
from nebula.model import StartRefused

HTTP = b"http/1.1"
MAX_CHAIN_LENGTH = 3
"""The number of secret rotations for which a client's trusted certificate keeps working."""
LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
"""The names by which clients on the same machine reach the node."""


def client_authorities(secrets: Sequence[Secret]) -> bytes:
    """The CA certificates that clients should trust, as PEM: one per secret."""
    return b"".join(Authority(secret, "clients").certificate.public_bytes(Encoding.PEM) for secret in secrets)


def are_client_authorities(pem: bytes) -> bool:
    """Whether a file has only such certificates as `client_authorities` returns."""
    with suppress(ValueError):
        subjects = {each.subject.rfc4514_string() for each in x509.load_pem_x509_certificates(pem)}
        return subjects == {"CN=Nebula clients"}
    return False


def read_client_ca(path: str) -> Sequence[x509.Certificate]:
    """The CA certificates for clients. :raises StartRefused: the file holds none."""
    try:
        found = read_file(path).certificates
        if not found:
            raise UnusableFile("it contains a private key, but no certificate")
    except (OSError, UnusableFile) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise StartRefused(f"NEB-1206 client_ca: cannot use the certificates in {path}: {why}") from error
    return found


@implementer(IOpenSSLServerConnectionCreator)
class ClientTrust:
    """Certificates for the names under which clients know this node,
    and for the address that each of them has connected to."""

    def __init__(
        self,
        secrets: Sequence[Secret],
        names: Sequence[str],
        now: Now = utc_now,
        client_ca: str = "",
        kept: str = "",
        seconds: Callable[[], float] = monotonic,
    ) -> None:
        """:param client_ca: a file with the certificates that sign those of clients.
        :raises StartRefused: it cannot be read.
        :param kept: the file in which the cross-signed certificates are saved."""
        self._chain_path = kept
        self._authority: Authority | None = None
        self._chain: list[x509.Certificate] = _stored_certificates(kept)
        self._client_ca = client_ca
        self._client_trust_root: Any = None
        self._client_authorities: set[x509.Certificate] = set()
        self.on_client_ca_removed: Callable[[], None] = lambda: None
        """Called when a certificate has been removed from the file `client_ca`."""
        self._names = tuple(dict.fromkeys((*names, *LOOPBACK_NAMES)))
        self._now = now
        self.use(secrets)
        self._watched = (
            WatchedFiles(client_ca, lambda: [client_ca], self._read_client_ca, seconds) if client_ca else None
        )

    def _read_client_ca(self) -> None:
        """:raises StartRefused: the file holds no certificates."""
        found = read_client_ca(self._client_ca)
        self._client_trust_root = trustRootFromCertificates(
            [Certificate(X509.from_cryptography(each)) for each in found]
        )
        self._options.clear()
        removed = self._client_authorities.difference(found)
        self._client_authorities = set(found)
        if removed:
            self.on_client_ca_removed()

    def tick(self) -> None:
        """Reload the CA certificates for clients if their file has changed."""
        if self._watched is not None:
            self._watched.tick()

    def use(self, secrets: Sequence[Secret]) -> None:
        """Present certificates from the first secret's authority from now on.
        Clients that trust the previous authority keep working."""
        previous, self._authority = self._authority, Authority(secrets[0], "clients")
        public_key = self._authority.certificate.public_key()
        if previous is not None and previous.certificate.public_key() != public_key:
            self._chain = [previous.cross_sign(self._authority), *self._chain][:MAX_CHAIN_LENGTH]
            self._save_chain()
        if self._chain and self._chain[0].public_key() != public_key:
            self._chain = []
        self._options: dict[str, tuple[datetime, CertificateOptions]] = {}
        """For each of the node's addresses, the renewal time and the TLS options to use until then."""

    @property
    def former(self) -> str:
        """The cross-signed certificates, as PEM, for clients that trust a former authority; empty if there are none."""
        return b"".join(each.public_bytes(Encoding.PEM) for each in self._chain).decode()

    def adopt(self, former: str) -> None:
        """Adopt another node's cross-signed certificates, if this node has none.
        Anything that is not a certificate is ignored."""
        certificates = []
        with suppress(ValueError):
            certificates = x509.load_pem_x509_certificates(former.encode()) if former else []
        public_key = self._authority.certificate.public_key() if self._authority is not None else None
        if certificates and not self._chain and certificates[0].public_key() == public_key:
            self._chain = certificates[:MAX_CHAIN_LENGTH]
            self._options.clear()
            self._save_chain()

    def _save_chain(self) -> None:
        """Save the certificates for the next start.
        Clients need them only until they are updated, so a full disk is not fatal."""
        if self._chain_path:
            with suppress(OSError), open(self._chain_path, "wb") as file:
                file.write(self.former.encode())

    def serverConnectionForTLS(self, protocol: Any) -> Connection:
        """Create the server side of a TLS connection.

        A node that listens on all interfaces has a certificate for each local address.
        """
        self.tick()
        local_address = getattr(protocol.transport.getHost(), "host", "localhost")
        if local_address not in self._options or is_due(self._options[local_address][0], self._now()):
            self._options[local_address] = self._issue(local_address)
        return self._options[local_address][1].serverConnectionForTLS(protocol)

    def _issue(self, local_address: str) -> tuple[datetime, CertificateOptions]:
        names = [_general_name(name) for name in dict.fromkeys((*self._names, local_address))]
        now = self._now()
        assert self._authority is not None
        certificate, key = self._authority.issue(names, now)
        private_certificate = PrivateCertificate.loadPEM(key + certificate.public_bytes(Encoding.PEM))
        options = CertificateOptions(
            privateKey=private_certificate.privateKey.original,
            certificate=private_certificate.original,
            trustRoot=self._client_trust_root,
            extraCertChain=[X509.from_cryptography(each) for each in self._chain],
        )
        options.requireCertificate = False  # a client without one authenticates by SASL
        options.getContext().set_alpn_select_callback(select_alpn_protocol)
        return now + RENEWED_AFTER, options


def select_alpn_protocol(_connection: Connection, offered: Sequence[bytes]) -> Any:
    """Select the protocol by ALPN (RFC 7301), which browsers use.
    Twisted's own callback closes the connection if none matches."""
    return HTTP if HTTP in offered else NO_OVERLAPPING_PROTOCOLS


def _stored_certificates(path: str) -> list[x509.Certificate]:
    """Load the saved cross-signed certificates. Return an empty list if the file is missing or invalid."""
    try:
        with open(path, "rb") as file:
            return x509.load_pem_x509_certificates(file.read())
    except OSError, ValueError:
        return []


def _general_name(name: str) -> x509.GeneralName:
    """Convert a host name or an IP address to a subject alternative name."""
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)
