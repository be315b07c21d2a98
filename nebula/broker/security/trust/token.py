"""JoinToken: the credential with which a new node obtains the cluster secret.

A token has the form ``neb1.AUTHORITY.ID.SECRET``. The new node verifies the cluster with AUTHORITY, the public key of
the authority for nodes, before it sends anything. It then authenticates with SECRET, of which the nodes store only a
digest.
"""

import os
from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256
from typing import NamedTuple

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from nebula.broker.security.trust.authority import Authority
from nebula.broker.security.trust.secret import Secret
from nebula.model import NebulaError

KIND = "neb1"
PART_LENGTHS = [44, 8, 43]
"""The number of characters in AUTHORITY, ID and SECRET."""
TOKEN_LIFETIME_S = 3600
"""The lifetime of a token."""


class NoToken(NebulaError):
    """The text is not a valid join token."""


class JoinToken(NamedTuple):
    authority: str
    """The public key of the authority that signs the nodes' certificates."""
    id: str
    """The token's public identifier, which grants no access."""
    secret: str

    @classmethod
    def make(cls, authority: str) -> JoinToken:
        return cls(authority, os.urandom(4).hex(), _to_base64url(os.urandom(32)))

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Parse a token's text. :raises NoToken: the text is malformed or truncated."""
        kind, *parts = text.strip().split(".")
        if kind != KIND or [len(part) for part in parts] != PART_LENGTHS:
            raise NoToken(f"a token begins with {KIND} and has four parts separated by dots")
        return cls(*parts)

    def __str__(self) -> str:
        return ".".join((KIND, *self))

    @property
    def digest(self) -> str:
        """The digest by which nodes recognize the token."""
        return digest_of(self.secret)

    @property
    def public_key(self) -> bytes:
        """The authority's public key, as a compressed P-256 point. :raises ValueError: it is not valid Base64."""
        return urlsafe_b64decode(self.authority)


def digest_of(secret: str) -> str:
    """The digest of a token's secret. The input is untrusted: JSON may contain text that UTF-8 cannot encode."""
    return sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def authority_of(secret: Secret) -> str:
    """The public key of a secret's authority for nodes, encoded as in a token."""
    key = Authority(secret, "nodes").certificate.public_key()
    return _to_base64url(key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint))


def _to_base64url(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")
