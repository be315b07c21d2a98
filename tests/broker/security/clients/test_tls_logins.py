"""Logins for which a connection must have TLS: by password, token and certificate, against one real node."""

import json
import os
import ssl
import time
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import AuthenticationFailed, NotAuthorised
from tests.support.shared_clusters import shared

TIER = "gate"

KEY = ec.generate_private_key(ec.SECP256R1())
"""Of the identity provider, and of the authority for clients."""
ISSUER, AUDIENCE = "https://id.example", "nebula"


def certificate(name: str, path: str) -> None:
    """Write a certificate and its key (KEY, to be quick); the one named "ca" has signed all."""
    now = datetime.now(UTC)

    def x509_name(text: str) -> x509.Name:
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])

    builder = (
        x509.CertificateBuilder()
        .subject_name(x509_name(name))
        .issuer_name(x509_name("ca"))
        .public_key(KEY.public_key())
    )
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - timedelta(hours=1))
    builder = builder.not_valid_after(now + timedelta(hours=1))
    builder = builder.add_extension(x509.BasicConstraints(name == "ca", None), True)
    with open(path, "wb") as file:
        file.write(builder.sign(KEY, SHA256()).public_bytes(Encoding.PEM))
        file.write(KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


@cache
def files() -> tuple[str, dict[str, str]]:
    """Alice's certificate, and the settings of a node that knows the authority and the provider."""
    folder = os.path.abspath("tls-logins")
    os.makedirs(folder, exist_ok=True)
    alice, authority, keys = (os.path.join(folder, name) for name in ("alice.pem", "clients.pem", "keys.json"))
    certificate("alice", alice)
    certificate("ca", authority)
    with open(keys, "w") as file:
        row = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key()))
        json.dump({"keys": [{**row, "kid": "k1"}]}, file)
    return alice, {
        "CLIENT_CA": authority,
        "OAUTH_KEYS": keys,
        "OAUTH_ISSUER": ISSUER,
        "OAUTH_AUDIENCE": AUDIENCE,
        "SUPER_USERS": "User:admin;User:alice",
    }


def token(user: str = "alice", seconds: float = 600, key: ec.EllipticCurvePrivateKey = KEY) -> str:
    """Return a user's token from the identity provider, or one that is forged with another key."""
    now = time.time()
    claims = {"sub": user, "iss": ISSUER, "aud": AUDIENCE, "iat": now, "exp": now + seconds}
    return jwt.encode(claims, key, "ES256", {"kid": "k1"})


class TLSTests(SynchronousTestCase):
    """One node."""

    def setUp(self) -> None:
        self.alice, settings = files()
        self.node = shared("tls-logins", 1, settings, secured=True)

    def names(self, shown: str = "", **settings: Any) -> list[str]:
        """Return the names that a client sees after it has authenticated with these settings."""
        context = ssl.create_default_context(cafile=self.node.trusted)
        if shown:
            context.load_cert_chain(shown)
        with NebulaClient(self.node.bootstrap, ssl_context=context, **settings) as client:
            return [user.name for user in client.users()]

    def test_password(self) -> None:
        """If this fails, clients that know only PLAIN cannot log in over TLS."""
        assert self.node.login is not None
        user, password = self.node.login
        self.assertEqual(self.names(user=user, password=password, mechanism="PLAIN"), ["admin"])
        self.assertRaises(AuthenticationFailed, self.names, user=user, password="no", mechanism="PLAIN")

    def test_token(self) -> None:
        """If this fails, an identity provider's users cannot log in, or anybody can."""
        good = token()
        self.assertEqual(self.names(token=lambda: good), ["admin"])
        self.assertRaises(NotAuthorised, self.names, token=token("bob"))
        forged = token(key=ec.generate_private_key(ec.SECP256R1()))
        self.assertRaises(AuthenticationFailed, self.names, token=forged)

    def test_certificate(self) -> None:
        """If this fails, a client with a certificate has to log in as well."""
        self.assertEqual(self.names(self.alice), ["admin"])
