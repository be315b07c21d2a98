"""OwnCertificates: a listener's operator-supplied certificates, from files that may be replaced while the node runs."""

import os
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from time import monotonic
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from OpenSSL import SSL
from OpenSSL.crypto import X509, PKey
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator
from twisted.internet.ssl import CertificateOptions, DiffieHellmanParameters
from twisted.logger import Logger
from twisted.python.filepath import FilePath
from zope.interface import implementer

from nebula.broker.security.trust.certificate_files import Contents, UnusableFile, read_file
from nebula.broker.security.trust.client_trust import select_alpn_protocol
from nebula.broker.security.trust.node_trust import Now, utc_now
from nebula.broker.security.trust.watched_files import WatchedFiles
from nebula.text_files import first_line, is_public

EXTENSIONS = (".pem", ".crt", ".cer", ".der", ".key", ".p7b", ".p12", ".pfx")
"""The extensions of the files that are read from a certificate directory."""
EXPIRY_WARNING_PERIOD = timedelta(days=14)
"""How long before a certificate expires warnings begin."""


class CertificateFiles(NamedTuple):
    """Where a listener's certificates and keys are."""

    paths: tuple[str, ...] = ()
    directory: str = ""
    """A directory whose files are read too, if they have one of the EXTENSIONS."""
    password_file: str = ""
    """The file with the passphrase of encrypted keys."""
    method: str = ""
    """Twisted's `sslmethod`: the name of a method of OpenSSL."""
    dh_parameters: str = ""

    def all(self) -> list[str]:
        """Return the paths of all these files, in a stable order."""
        found = list(self.paths)
        for folder, _folders, names in os.walk(self.directory) if self.directory else ():
            found += [os.path.join(folder, name) for name in names if name.lower().endswith(EXTENSIONS)]
        return sorted(found) + ([self.password_file] if self.password_file else [])

    def world_readable_secrets(self) -> list[str]:
        """The world-readable files that contain a private key or a passphrase."""
        readable = filter(is_public, self.all())
        return [path for path in readable if path == self.password_file or _holds_key(path)]


class _CertifiedKey(NamedTuple):
    """A certificate with its private key and its intermediate certificates."""

    certificate: x509.Certificate
    key: PrivateKeyTypes
    chain: list[x509.Certificate]

    @property
    def not_before(self) -> datetime:
        return max(link.not_valid_before_utc for link in (self.certificate, *self.chain))

    @property
    def not_after(self) -> datetime:
        return min(link.not_valid_after_utc for link in (self.certificate, *self.chain))

    def is_valid(self, now: datetime) -> bool:
        return self.not_before <= now <= self.not_after


@implementer(IOpenSSLServerConnectionCreator)
class OwnCertificates:
    """Presents the certificate that matches the server name (SNI), or else the address, that a client connects to."""

    log = Logger()

    def __init__(self, files: CertificateFiles, seconds: Callable[[], float] = monotonic, now: Now = utc_now) -> None:
        """:raises OSError: a file cannot be read. :raises UnusableFile: they hold no certificate with its key."""
        self.files = files
        self.location = files.directory or " and ".join(dict.fromkeys(files.paths))
        """A description of the files, for messages."""
        self._now = now
        self._presented: dict[str, _CertifiedKey] = {}
        """The certificates in use, by host name; "" is the default one."""
        self._by_name: dict[str, CertificateOptions] = {}
        """The TLS options of each certificate in use, by host name."""
        self.ends: dict[x509.Certificate, datetime] = {}
        """The effective expiry of each certificate, which may be that of an earlier-expiring one in its chain."""
        self._retry_at: datetime | None = None
        """When to read files again that were refused for their dates."""
        self._watched = WatchedFiles(self.location, files.all, self._read, seconds)

    @property
    def certificates(self) -> list[x509.Certificate]:
        """The certificates in use."""
        return list(self.ends)

    @property
    def end(self) -> datetime:
        """The earliest expiry."""
        return min(self.ends.values())

    def tick(self) -> None:
        """Reload the files if they have changed."""
        if self._retry_at is not None and self._now() > self._retry_at:
            self._retry_at = None
            self._watched.forget()
        self._watched.tick()

    def has_expired(self, now_ms: int) -> bool:
        """Whether all the certificates have expired, so that every client rejects the listener."""
        return all(end.timestamp() * 1000 < now_ms for end in self.ends.values())

    def serverConnectionForTLS(self, protocol: Any) -> SSL.Connection:
        """Create the server side of a TLS connection."""
        self.tick()
        local_address = getattr(protocol.transport.getHost(), "host", "")
        return self._by_name.get(local_address, self._by_name[""]).serverConnectionForTLS(protocol)

    def _read(self) -> None:
        pairs, problems = self._load_pairs()
        if not pairs:
            raise UnusableFile("; ".join(problems))
        now = self._now()
        pairs.sort(key=lambda each: (each.is_valid(now), each.certificate.not_valid_after_utc))
        presented = {name: each for each in pairs for name in names_of(each.certificate)} | {"": pairs[-1]}
        self._refuse_invalid_replacement(presented, now)
        used = {each.certificate: each for each in presented.values()}
        options = {certificate: self._options_of(each) for certificate, each in used.items()}
        self._presented = presented
        self._by_name = {name: options[each.certificate] for name, each in presented.items()}
        self.ends = {certificate: each.not_after for certificate, each in used.items()}
        for text in (*problems, *filter(None, (_validity_warning(each, now) for each in self.certificates))):
            self.log.warn("certificates of {files}: {text}", files=self.location, text=text)

    def _refuse_invalid_replacement(self, presented: dict[str, _CertifiedKey], now: datetime) -> None:
        """:raises UnusableFile: a valid certificate would be replaced by one that has expired or is not valid yet."""
        for name, new in presented.items():
            old = self._presented.get(name)
            if old is not None and old.is_valid(now) and not new.is_valid(now):
                early = now < new.not_before
                self._retry_at = min(new.not_before, old.not_after) if early else old.not_after
                problem = f"is not valid before {new.not_before}" if early else f"expired at {new.not_after}"
                raise UnusableFile(f"the certificate for {name_of(new.certificate)}, or one in its chain, {problem}")

    def _load_pairs(self) -> tuple[list[_CertifiedKey], list[str]]:
        """Each key with its certificate, and the problems found in the files."""
        password: bytes | None = None
        if self.files.password_file:
            with open(self.files.password_file, "rb") as file:
                password = first_line(file).encode()
        combined, problems = Contents([], []), []
        for path in dict.fromkeys(self.files.all()):
            if path != self.files.password_file:
                try:
                    contents = read_file(path, password)
                except UnusableFile as error:
                    problems.append(f"{path}: {error}")
                else:
                    combined.certificates.extend(contents.certificates)
                    combined.keys.extend(contents.keys)
        found = [_CertifiedKey(each, key, _chain(each, combined.certificates)) for key, each in _pairs(combined)]
        return found, problems if found or problems else [_explain_missing_pair(combined, self.location)]

    def _options_of(self, presented: _CertifiedKey) -> CertificateOptions:
        extra_options: dict[str, Any] = {"method": getattr(SSL, self.files.method)} if self.files.method else {}
        if self.files.dh_parameters:
            extra_options["dhParameters"] = DiffieHellmanParameters.fromFile(FilePath(self.files.dh_parameters))
        options = CertificateOptions(
            privateKey=PKey.from_cryptography_key(presented.key),  # type: ignore[arg-type]  # it checks the type
            certificate=X509.from_cryptography(presented.certificate),
            extraCertChain=[X509.from_cryptography(each) for each in presented.chain],
            contextForServerName=self._context_for,
            **extra_options,
        )
        options.getContext().set_alpn_select_callback(select_alpn_protocol)
        return options

    def _context_for(self, name: bytes | None) -> SSL.Context | None:
        """The TLS context for a requested server name (SNI); None keeps the one chosen by address."""
        matching = self._options_for_name((name or b"").decode("ascii", "replace"))
        return matching.getContext() if matching is not None else None

    def _options_for_name(self, name: str) -> CertificateOptions | None:
        name = name.lower()
        return (self._by_name.get(name) or self._by_name.get("*." + name.partition(".")[2])) if name else None

    def is_for(self, host: str) -> bool:
        """Whether there is a certificate for this host name or address."""
        return self._options_for_name(host) is not None


def names_of(certificate: x509.Certificate) -> list[str]:
    """The names and addresses of servers that a certificate is for."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, ValueError:
        return []
    addresses = names.get_values_for_type(x509.IPAddress)
    return [*map(str.lower, names.get_values_for_type(x509.DNSName)), *map(str, addresses)]


def name_of(certificate: x509.Certificate) -> str:
    """A short description of a certificate: its first names, or its subject."""
    return ", ".join(names_of(certificate)[:3]) or certificate.subject.rfc4514_string()


def _pairs(contents: Contents) -> Iterator[tuple[PrivateKeyTypes, x509.Certificate]]:
    """Pair each certificate with its key. Duplicates, which are common in an authority's files, are skipped."""
    keys = {_fingerprint(key.public_key()): key for key in contents.keys}
    for certificate in dict.fromkeys(contents.certificates):
        key = keys.get(_fingerprint(certificate.public_key()))
        if key is not None:
            yield key, certificate


def _fingerprint(public_key: PublicKeyTypes) -> bytes:
    return public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _explain_missing_pair(contents: Contents, location: str) -> str:
    if not contents.keys:
        return f"{location}: there is no private key"
    if not contents.certificates:
        return f"{location}: there is no certificate"
    return f"{location}: the private key matches none of the certificates"


def _chain(certificate: x509.Certificate, others: list[x509.Certificate]) -> list[x509.Certificate]:
    """The intermediate certificates above `certificate`, without the self-signed root, which clients already have."""
    chain = [certificate]
    while signer := next((each for each in others if each not in chain and _has_signed(each, chain[-1])), None):
        chain.append(signer)
    return chain[1:]


def _has_signed(signer: x509.Certificate, signed: x509.Certificate) -> bool:
    """Whether `signer` signed `signed`. A self-signed certificate is not an intermediate."""
    if signer.subject != signed.issuer or signer.subject == signer.issuer:
        return False
    try:
        signed.verify_directly_issued_by(signer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _validity_warning(certificate: x509.Certificate, now: datetime) -> str:
    """A warning if the certificate is not valid yet, has expired or expires soon; otherwise empty."""
    names = name_of(certificate)
    if now < certificate.not_valid_before_utc:
        return (
            f"the certificate for {names} is not valid before {certificate.not_valid_before_utc}, so clients reject "
            "it until then"
        )
    if now > certificate.not_valid_after_utc:
        return (
            f"the certificate for {names} expired at {certificate.not_valid_after_utc}, so clients reject it. "
            "Replace the file"
        )
    if certificate.not_valid_after_utc - now < EXPIRY_WARNING_PERIOD:
        return (
            f"the certificate for {names} expires at {certificate.not_valid_after_utc}. Replace the file; "
            "no restart is needed"
        )
    return ""


def _holds_key(path: str) -> bool:
    """Whether a file contains a private key. Binary files are judged only by their extension."""
    with open(path, "rb") as file:
        data = file.read().replace(b"\0", b"")
    return b"PRIVATE KEY" in data or (b"-----BEGIN" not in data and path.lower().endswith((".key", ".p12", ".pfx")))
