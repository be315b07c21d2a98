"""SCRAM's keys (RFC 5802): what a password becomes before anybody keeps or sends it.

A client sends the broker at most the *salted* password. The broker keeps two keys made from that, and neither the password nor the salted
password can be computed from them.
"""

from __future__ import annotations

import hashlib
import hmac
import unicodedata
from typing import NamedTuple

USUAL_SALT = 12
"""Bytes. `scramp` refuses shorter salts; other tools make them, and Kafka takes them."""
NUMBERS = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""The mechanisms, by their numbers in Kafka's protocol."""
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
ITERATIONS = 4096
"""Of new passwords, unless somebody says more: Kafka's default too."""
MAX_ITERATIONS = 16_384
"""Kafka's bound. Each client computes them at each login."""


def prepared(text: str) -> str:
    """A user's name or password in the one form in which clients send and salt it, whatever form was typed (SASLprep, RFC 4013).

    Other clients of Kafka take all text as it is. So what SASLprep refuses stays as it is, too.
    """
    found = _saslprep(text)
    return text if found is None else found


def is_refused(text: str) -> bool:
    """Does SASLprep refuse it? It does so with letters that Unicode got after 2002, and with some text from right to left."""
    return _saslprep(text) is None


def _saslprep(text: str) -> str | None:
    from scramp import ScramException  # it takes long to import, and few processes need it
    from scramp.utils import saslprep

    try:
        return str(saslprep(text))
    except ScramException:
        return None


def is_ambiguous(text: str) -> bool:
    """Do some clients send or salt something else than this text?"""
    return prepared(text) != text or unicodedata.normalize("NFKC", text) != text


class ScramKeys(NamedTuple):
    """The keys with which a broker verifies a password."""

    stored: bytes
    server: bytes


def salted(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """The salted password: some milliseconds of computing."""
    return hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)


def keys(mechanism: str, salted_password: bytes) -> ScramKeys:
    name = HASHES[mechanism]
    client = hmac.digest(salted_password, b"Client Key", name)
    return ScramKeys(hashlib.new(name, client).digest(), hmac.digest(salted_password, b"Server Key", name))
