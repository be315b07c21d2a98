"""Authority: a certificate authority that each node derives from the cluster secret. It is never stored.

Nodes have an authority of their own.
Certificates for other purposes come from other authorities, which nodes do not trust for peer connections.

The keys are P-256 keys, derived with HKDF, and kept only in memory.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from hashlib import sha256

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from nebula.broker.security.trust.secret import Secret
from nebula.model import NodeName

P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the P-256 group (SEC 2, 2.4.2)."""
AUTHORITY_VALIDITY = datetime(2020, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""An authority's certificate never expires (RFC 5280, 4.1.2.5): it is valid for as long as the secret is in use.

The dates are constant, so that all nodes compute the same certificate.
"""
LIFETIME = timedelta(days=90)
SKEW = timedelta(days=30)
"""The clock skew that certificates tolerate; they are also renewed this long before they expire.
A node with a wrong clock must still reach the others, to learn their time."""


def host_name(node: NodeName) -> str:
    """The DNS name in a node's certificate.
    The node's own name may have characters, or a length, that DNS does not allow."""
    return f"{sha256(node.encode()).hexdigest()[:32]}.node.nebula"


class Authority:
    """The authority of a secret for one purpose."""

    def __init__(self, secret: Secret, purpose: str) -> None:
        number = int.from_bytes(secret.derive(f"authority {purpose}", 48)) % (P256_ORDER - 1) + 1  # FIPS 186-5, A.2.1
        self._key = ec.derive_private_key(number, ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Nebula {purpose}")])
        public = self._key.public_key()
        self._key_identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(public)
        builder = _builder(name, name, public, 1, *AUTHORITY_VALIDITY).add_extension(
            x509.BasicConstraints(ca=True, path_length=None), critical=True
        )
        builder = builder.add_extension(self._key_identifier, critical=False).add_extension(
            _key_usage(signs=True), critical=True
        )
        self.certificate = builder.sign(self._key, SHA256(), ecdsa_deterministic=True)

    def cross_sign(self, successor: Authority) -> x509.Certificate:
        """Cross-sign the next secret's authority (RFC 4210, 4.4, "new with old"),
        so that clients which trust this one trust both."""
        name, key = self.certificate.subject, successor.certificate.public_key()
        assert isinstance(key, ec.EllipticCurvePublicKey)
        builder = _builder(name, name, key, x509.random_serial_number(), *AUTHORITY_VALIDITY)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        builder = builder.add_extension(self._key_identifier, critical=False).add_extension(
            _key_usage(signs=True), critical=True
        )
        return builder.sign(self._key, SHA256())

    def issue(self, names: Sequence[x509.GeneralName], now: datetime) -> tuple[x509.Certificate, bytes]:
        """Issue a certificate for these names, valid for servers and clients. Return it with its private key as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, str(names[0].value)[:64])])
        serial, not_before, not_after = x509.random_serial_number(), now - SKEW, now + LIFETIME
        builder = _builder(subject, self.certificate.subject, key.public_key(), serial, not_before, not_after)
        extended_usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        for extension, critical in (
            (x509.BasicConstraints(ca=False, path_length=None), True),
            (_key_usage(signs=False), True),
            (extended_usage, False),
            (self._key_identifier, False),
            (x509.SubjectAlternativeName(names), False),
        ):
            builder = builder.add_extension(extension, critical)
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return builder.sign(self._key, SHA256()), pem


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    serial: int,
    not_before: datetime,
    not_after: datetime,
) -> x509.CertificateBuilder:
    """A builder with the fields common to all certificates.
    Python rejects certificates without key identifiers."""
    builder = x509.CertificateBuilder(subject_name=subject, issuer_name=issuer, public_key=key, serial_number=serial)
    builder = builder.not_valid_before(not_before).not_valid_after(not_after)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)


def _key_usage(signs: bool) -> x509.KeyUsage:
    """The key usage extension: signing certificates, or signing handshakes."""
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
