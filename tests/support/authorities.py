"""Certificates of an authority that signs by an intermediate one, as those on the Internet do."""

import datetime
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    KeySerializationEncryption,
    NoEncryption,
    PrivateFormat,
)

DAY = datetime.timedelta(days=1)


class Signed(NamedTuple):
    """A certificate and its key."""

    certificate: x509.Certificate
    key: Any

    def key_as(self, encoding: Encoding = Encoding.PEM, password: bytes = b"") -> bytes:
        """The private key as a file has it."""
        encryption: KeySerializationEncryption = BestAvailableEncryption(password) if password else NoEncryption()
        data: bytes = self.key.private_bytes(encoding, PrivateFormat.PKCS8, encryption)
        return data


def pem(*signed: Signed) -> bytes:
    """Certificates, one behind the other."""
    return b"".join(identity.certificate.public_bytes(Encoding.PEM) for identity in signed)


def sign(names: Sequence[str], by: Signed | None = None, days: float = 30, begins_in_days: float = -2) -> Signed:
    """A certificate for a server under these names, or for an authority, if its name has no dot."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, names[0])])
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(by.certificate.subject if by else subject)
    builder = builder.public_key(key.public_key()).serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(now + begins_in_days * DAY).not_valid_after(now + days * DAY)
    is_authority = "." not in names[0]
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    if by is not None:
        above = x509.AuthorityKeyIdentifier.from_issuer_public_key(by.key.public_key())
        builder = builder.add_extension(above, critical=False)
    if is_authority:  # Python verifies strictly, and requires this extension
        usage = x509.KeyUsage(True, False, False, False, False, True, True, False, False)
        builder = builder.add_extension(usage, critical=True)
    else:
        hosts = [x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name) for name in names]
        builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    return Signed(builder.sign(by.key if by else key, hashes.SHA256()), key)
