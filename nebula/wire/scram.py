"""SCRAM's keys (RFC 5802): the values derived from a password for sending and storage.

A client never sends the broker more than the *salted* password.
The broker keeps two keys made from that, and neither the password nor the salted password can be computed from them.
"""

import hashlib
import hmac
import unicodedata
from typing import NamedTuple

USUAL_SALT = 12
"""A salt size in bytes. `scramp` refuses shorter salts, but other tools create them and Kafka accepts them."""
NUMBERS = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""The mechanisms, by their numbers in Kafka's protocol."""
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
ITERATIONS = 4096
"""The default iteration count for new passwords, as in Kafka."""
MAX_ITERATIONS = 16_384
"""Kafka's maximum. Each client computes the iterations on each authentication."""


def sasl_prepare(text: str) -> str:
    """Normalize a user name or password with SASLprep (RFC 4013).

    Other Kafka clients do not normalize at all, so text that SASLprep rejects is returned unchanged.
    """
    found = _saslprep(text)
    return text if found is None else found


def is_refused(text: str) -> bool:
    """Whether SASLprep rejects the text, for example for a character that was added to Unicode after 2002."""
    return _saslprep(text) is None


def _saslprep(text: str) -> str | None:
    from scramp import ScramException  # it takes long to import, and few processes need it
    from scramp.utils import saslprep

    try:
        return str(saslprep(text))
    except ScramException:
        return None


def is_ambiguous(text: str) -> bool:
    """Whether some clients would normalize this text to something else before sending or salting it."""
    return sasl_prepare(text) != text or unicodedata.normalize("NFKC", text) != text


class ScramKeys(NamedTuple):
    """The keys with which a broker verifies a password."""

    stored: bytes
    server: bytes


def salt_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """Compute the salted password, which takes a few milliseconds."""
    return hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)


def derive_keys(mechanism: str, salted_password: bytes) -> ScramKeys:
    name = HASHES[mechanism]
    client = hmac.digest(salted_password, b"Client Key", name)
    return ScramKeys(hashlib.new(name, client).digest(), hmac.digest(salted_password, b"Server Key", name))
