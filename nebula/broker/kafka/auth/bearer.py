"""OAUTHBEARER (RFC 7628): the client presents a token that an identity provider has signed.

A token is accepted only if it is signed by one of the provider's published keys with an algorithm in ALGORITHMS, names
that key and the configured issuer and audience, and has not expired.
"""

from __future__ import annotations

import json
import os
import urllib.request
from collections.abc import Callable
from typing import Any, Protocol

import jwt
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from twisted.logger import Logger

from nebula import __version__
from nebula.broker.kafka.auth.exchange import AuthenticatedUser, CredentialsRejected, Reply
from nebula.broker.process.jobs import Job, JobRunner
from nebula.model import StartRefused
from nebula.text_files import decode_text

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512")
"""The accepted signature algorithms, all asymmetric.
`none` and HMAC are excluded: a public key could be misused as the HMAC secret."""
SKEW_S = 30
"""How far the provider's clock may be from ours."""
INVALID_TOKEN_REPLY = json.dumps({"status": "invalid_token"}).encode()


class ProviderKeys(Protocol):
    def get(self, key_id: str) -> Any:
        """The key with this ID, in a form that PyJWT accepts; None if it is unknown or not fetched yet."""


class Verifier:
    """Verifies bearer tokens and identifies their users."""

    def __init__(self, keys: ProviderKeys, issuer: str, audience: str) -> None:
        self._keys = keys
        self._issuer = issuer
        self._audience = audience

    def verify(self, token: str) -> AuthenticatedUser:
        """Return the token's user and expiry. :raises CredentialsRejected: the token is invalid."""
        try:
            header = jwt.get_unverified_header(token)
            key_id = str(header.get("kid", ""))
            key = self._keys.get(key_id)
            if key is None:
                raise CredentialsRejected(f"the token refers to an unknown key: {str(header.get('kid'))[:80]!r}")
            claims: dict[str, Any] = jwt.decode(
                token,
                key,
                list(ALGORITHMS),
                {"require": ["exp", "iss", "aud", "sub"]},
                issuer=self._issuer,
                audience=self._audience,
                leeway=SKEW_S,
            )
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise CredentialsRejected(f"the token was rejected: {error}") from None
        user = claims["sub"]
        if not isinstance(user, str) or not user or not user.isprintable():
            raise CredentialsRejected("the token has no user name")
        return AuthenticatedUser(user, int(claims["exp"]) * 1000, key_id=key_id)

    def public_key(self, key_id: str) -> object:
        """Return the provider's current key with this id, or None if the provider has withdrawn it."""
        key = self._keys.get(key_id)
        return key.key if isinstance(key, jwt.PyJWK) else key


class BearerExchange:
    """One OAUTHBEARER authentication.
    An invalid token gets an error status, and the failure follows the client's acknowledgement."""

    def __init__(self, verifier: Verifier) -> None:
        self._verifier = verifier
        self._refused: CredentialsRejected | None = None

    def answer(self, token: bytes) -> Reply:
        """Handle the client's token, or its acknowledgement of an error.

        :raises CredentialsRejected: authentication has failed.
        """
        if self._refused is not None:
            raise self._refused
        try:
            proved = self._verifier.verify(_extract_token(token))
        except CredentialsRejected as refused:
            self._refused = refused
            return Reply(INVALID_TOKEN_REPLY)
        return Reply(b"", proved)


def _extract_token(message: bytes) -> str:
    """The token in ``n,[a=USER],^Aauth=Bearer TOKEN^A...^A``."""
    header, *pairs = message.split(b"\1")
    if not header.startswith(b"n,") or header != b"n,,":
        raise CredentialsRejected("the client requested to act as another user, or sent no bearer token")
    for pair in pairs:
        name, _, value = pair.partition(b"=")
        kind, _, token = value.partition(b" ")
        if name == b"auth" and kind.lower() == b"bearer":
            return token.decode("ascii", "replace").strip()
    raise CredentialsRejected("the client sent no bearer token")


AGAIN_S = 60.0
"""The minimum interval between key fetches. An unknown key triggers a fetch, since providers rotate keys, but anyone
can send such tokens.
"""
RENEWED_S = 3600.0
REQUEST_TIMEOUT_S = 10.0
"""The timeout of requests to the provider."""
MAX_RESPONSE_BYTES = 1 << 20
"""The maximum size of the identity provider's response."""


USER_AGENT = f"nebula/{__version__}"
"""The User-Agent header. Web application firewalls block that of Python's own library."""
Key = jwt.PyJWK | RSAPublicKey
"""A key for one algorithm, or a plain RSA key if the provider has named no algorithm (RFC 7517, 4.4)."""


def parse(text: str | bytes) -> dict[str, Key]:
    """Parse a JSON Web Key Set into keys by ID. :raises ValueError: it is invalid, or has no usable key."""
    document = json.loads(text if isinstance(text, str) else decode_text(text))
    if not isinstance(document, dict):
        raise ValueError('it is not a JSON Web Key Set, which is an object with the member "keys"')
    try:
        key_set = jwt.PyJWKSet.from_dict(document)
    except jwt.PyJWTError as error:
        raise ValueError(str(error)) from error
    ids_with_algorithm = {row.get("kid") for row in document["keys"] if row.get("alg")}
    return {
        str(key.key_id): key if key.key_id in ids_with_algorithm or key.key_type != "RSA" else key.key
        for key in key_set.keys
        if key.key_id and key.key_type != "oct"
    }


class Provider:
    """The public keys of an identity provider, from a file or an https address in the node's settings."""

    log = Logger()

    def __init__(
        self, location: str, jobs: JobRunner, seconds: Callable[[], float], refreshed: Callable[[], None] = lambda: None
    ) -> None:
        """:param refreshed: called after the keys were read again.
        :raises StartRefused: the location is neither a readable file with keys nor an https address."""
        self._refreshed = refreshed
        self._location = location
        self._jobs = jobs
        self._seconds = seconds
        self._keys = first_keys(location)
        self._fetched_at = float("-inf")
        self._reload_keys()

    def get(self, key_id: str) -> Key | None:
        """Return the key with this ID.
        If it is unknown or the keys are stale, refresh them for later authentications."""
        found = self._keys.get(key_id)
        age = self._seconds() - self._fetched_at
        if age >= (AGAIN_S if found is None else RENEWED_S):
            self._reload_keys()
        return found

    def _reload_keys(self) -> None:
        self._fetched_at = self._seconds()

        def read() -> Job[dict[str, Key]]:
            yield
            return parse(_read(self._location))

        self._jobs.run(read(), self._on_fetched)

    def _on_fetched(self, keys: dict[str, Key] | None, error: BaseException | None) -> None:
        if keys:
            self._keys = keys
            self._refreshed()
        else:
            text = (
                "cannot fetch keys from {place}: {error}. "
                "OAuth authentication continues with the previously loaded keys"
            )
            self.log.warn(text, place=self._location, error=error or "it contains no keys")


def first_keys(location: str) -> dict[str, Key]:
    """The keys with which a node starts: those of a file, or none yet for a URL.

    :raises StartRefused: `location` is unusable.
    """
    if location.startswith("https://"):
        return {}
    if "://" in location:
        raise StartRefused(
            f"NEB-1206 oauth_keys: {location} is not an HTTPS URL, so the keys could be replaced in transit"
        )
    try:
        return parse(_read(location))
    except (OSError, ValueError) as error:
        raise StartRefused(f"NEB-1206 oauth_keys: cannot use the keys in {location}: {error}") from error


def _read(location: str) -> bytes:
    if "://" not in location:
        with open(os.path.expanduser(location), "rb") as file:
            return file.read(MAX_RESPONSE_BYTES)
    request = urllib.request.Request(location, headers={"user-agent": USER_AGENT, "accept": "application/json"})
    with urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S) as response:
        if not str(response.url).startswith("https://"):
            raise ValueError("the request was redirected to a URL without HTTPS")
        return response.read(MAX_RESPONSE_BYTES)
