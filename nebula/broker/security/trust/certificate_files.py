"""Reads certificates and private keys from files, in the formats that certificate authorities use.

- PEM: as many certificates and keys as there are in the file, in any order, with any text around them,
  also with a byte-order mark or in UTF-16, as editors save it.
- DER, PKCS#7 (`.p7b`) and PKCS#12 (`.p12`, `.pfx`).
"""

import re
import ssl
from base64 import b64decode
from collections.abc import Callable
from typing import Any, NamedTuple

from nebula.text_files import BYTE_ORDER_MARKS

PEM_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----\n(.*?)\n-----END \1-----", re.DOTALL)
PKCS12_VERSION = b"\x02\x01\x03\x30"
"""The encoded version, which is near the beginning of every PKCS#12 file (RFC 7292, 4)."""
JAVA_KEYSTORE_MAGIC = b"\xfe\xed\xfe\xed"
"""The beginning of a Java keystore."""
ENCRYPTED = (
    "its private key is encrypted: specify a file with the passphrase (passwordFile=FILE), or decrypt the key: "
    "openssl pkey -in FILE "
    "-out NEW"
)


class UnusableFile(ValueError):
    """A file contains no usable certificate or key. The message gives the cause and the remedy."""


class PassphraseRequired(UnusableFile):
    """A file's private key is encrypted, and no passphrase was given."""


class Contents(NamedTuple):
    """The parsed contents of a certificate or key file."""

    certificates: list[Any]
    """The certificates as `cryptography` objects, in the file's order."""
    keys: list[Any]


def read_file(path: str, password: bytes | None = None) -> Contents:
    """Read the certificates and keys in a file. `password` is the passphrase of encrypted keys.

    :raises OSError: it cannot be read. :raises UnusableFile: it contains neither, or they cannot be parsed.
    """
    with open(path, "rb") as file:
        data = file.read()
    contents = Contents([], [])
    blocks = PEM_BLOCK.findall(_normalize_pem(data))
    if not blocks:
        _parse_binary(data, password, contents)
    for kind, body in blocks:
        _parse_pem_block(kind, body, password, contents)
    if not contents.certificates and not contents.keys:
        kinds = ", ".join(sorted({kind.decode().lower() for kind, _body in blocks}))
        raise UnusableFile(f"it contains neither a certificate nor a private key, only: {kinds}")
    return contents


def trusting_context(path: str) -> ssl.SSLContext:
    """A client's TLS context that trusts the certificates in a file.

    :raises OSError: it cannot be read. :raises UnusableFile: it has no certificates.
    """
    with open(path, "rb") as file:
        has_byte_order_mark = file.read(4).startswith(BYTE_ORDER_MARKS)
    if not has_byte_order_mark:
        try:
            return ssl.create_default_context(cafile=path)
        except ssl.SSLError:
            pass  # OpenSSL cannot parse the file as PEM
    certificates = read_file(path).certificates
    if not certificates:
        raise UnusableFile("it contains a private key, but no certificate")
    return ssl.create_default_context(cadata="".join(map(_as_pem, certificates)))


def _as_pem(certificate: Any) -> str:
    from cryptography.hazmat.primitives.serialization import Encoding

    text: bytes = certificate.public_bytes(Encoding.PEM)
    return text.decode()


def _normalize_pem(data: bytes) -> bytes:
    """Strip the zero bytes of UTF-16 and the whitespace around lines. PEM is ASCII, so nothing else changes."""
    return b"\n".join(line.strip() for line in data.replace(b"\0", b"").splitlines())


def _parse_pem_block(kind: bytes, body: bytes, password: bytes | None, contents: Contents) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import load_pem_private_key, pkcs7

    pem = b"-----BEGIN %b-----\n%b\n-----END %b-----\n" % (kind, body, kind)
    try:
        if kind in (b"CERTIFICATE", b"X509 CERTIFICATE"):
            contents.certificates.append(x509.load_pem_x509_certificate(pem))
        elif kind == b"TRUSTED CERTIFICATE":  # OpenSSL's trust settings follow the DER value, whose header has 4 bytes
            data = b64decode(body)
            contents.certificates.append(x509.load_der_x509_certificate(data[: 4 + int.from_bytes(data[2:4])]))
        elif kind in (b"PKCS7", b"CMS"):
            contents.certificates.extend(pkcs7.load_pem_pkcs7_certificates(pem))
        elif kind.endswith(b"PRIVATE KEY"):
            contents.keys.append(_load_private_key(load_pem_private_key, pem, password))
    except UnusableFile:
        raise
    except Exception as error:  # `cryptography` raises many types, and not all are ValueErrors
        raise UnusableFile(f"its {kind.decode().lower()} is corrupt, or of an unknown type: {error}") from error


def _load_private_key(load: Callable[..., Any], data: bytes, password: bytes | None) -> Any:
    """A private key, which may be encrypted."""
    try:
        return load(data, None)
    except TypeError:  # this is how the library reports an encrypted key
        if password is None:
            raise PassphraseRequired(ENCRYPTED) from None
    try:
        return load(data, password)
    except ValueError:
        raise UnusableFile("the passphrase does not decrypt its private key") from None


def _parse_binary(data: bytes, password: bytes | None, contents: Contents) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import load_der_private_key, pkcs7

    if data.startswith(JAVA_KEYSTORE_MAGIC):
        raise UnusableFile(
            "it is a Java keystore: convert it to a .p12 file with `keytool -importkeystore -deststoretype PKCS12`"
        )
    if PKCS12_VERSION in data[:16]:
        _parse_pkcs12(data, password, contents)
        return
    readers: tuple[tuple[list[Any], Callable[[], list[Any]]], ...] = (
        (contents.certificates, lambda: [x509.load_der_x509_certificate(data)]),
        (contents.keys, lambda: [_load_private_key(load_der_private_key, data, password)]),
        (contents.certificates, lambda: list(pkcs7.load_der_pkcs7_certificates(data))),
    )
    for destination, read in readers:
        try:
            destination.extend(read())
            return
        except UnusableFile:
            raise
        except Exception:  # try the next format
            continue
    raise UnusableFile(
        "it is empty"
        if not data.strip()
        else "it contains no certificates or keys in PEM, DER, PKCS#7 or PKCS#12 format"
    )


def _parse_pkcs12(data: bytes, password: bytes | None, contents: Contents) -> None:
    from cryptography.hazmat.primitives.serialization import pkcs12

    for attempt in dict.fromkeys((password, None, b"")):
        try:
            store = pkcs12.load_pkcs12(data, attempt)
        except ValueError:
            continue
        own = [store.cert] if store.cert is not None else []
        contents.certificates.extend(each.certificate for each in (*own, *store.additional_certs))
        contents.keys.extend([store.key] if store.key is not None else [])
        return
    if password is None:
        raise PassphraseRequired(ENCRYPTED)
    raise UnusableFile("the passphrase does not decrypt it")
