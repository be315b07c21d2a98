"""OAUTHBEARER (RFC 7628): the client presents a token that an identity provider has signed.

A token is accepted only if it is signed by one of the provider's published keys with an algorithm in ALGORITHMS, names
that key and the configured issuer and audience, and has not expired.

Clients treat a refusal as final, and a provider may sign with a key as soon as it has published it. So a token with an
unknown key waits until a fetch finds that key. Only a fetch that begins after the token's arrival can refuse it. If
that fetch fails, the token is neither accepted nor refused (`CredentialsUnverifiable`).
"""

import json
import os
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Protocol

import jwt
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from jwt.algorithms import RSAAlgorithm
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula import __version__
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.jobs import Job, JobRunner
from nebula.broker.process.turns import WaitList
from nebula.broker.security.clients.exchange import (
    AuthenticatedUser,
    CredentialsRejected,
    CredentialsUnverifiable,
    Reply,
)
from nebula.model import NodeName, StartRefused
from nebula.text_files import decode_text

RSA_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS = (*RSA_ALGORITHMS, "ES256", "ES384", "ES512")
"""The accepted signature algorithms, all asymmetric.
`none` and HMAC are excluded: a public key could be misused as the HMAC secret."""
SKEW_S = 30
"""How far the provider's clock may be from ours."""
INVALID_TOKEN_REPLY = json.dumps({"status": "invalid_token"}).encode()


class ProviderKeys(Protocol):
    error: str
    """The reason why the latest fetch has failed; empty if it has not."""

    def get(self, key_id: str) -> Key | None:
        """The key with this ID; None if it is unknown."""

    def reloaded(self, key_id: str) -> Deferred[None]:
        """Fires when a fetch has found this key, or at the end of one that begins after this call."""


class Verifier:
    """Verifies bearer tokens and identifies their users."""

    def __init__(self, keys: ProviderKeys, issuer: str, audience: str) -> None:
        self._keys = keys
        self._issuer = issuer
        self._audience = audience

    async def verify(self, token: str) -> AuthenticatedUser:
        """Return the token's user and expiry.

        :raises CredentialsRejected: the token is invalid.
        :raises CredentialsUnverifiable: its key is unknown, and the provider's keys cannot be fetched.
        """
        if (unknown := self._unknown_key_id(token)) is not None:
            await self._keys.reloaded(unknown)
            if self.is_unverifiable(token):
                raise CredentialsUnverifiable(f"the identity provider's keys cannot be fetched: {self._keys.error}")
        try:
            header = jwt.get_unverified_header(token)
            key_id = str(header.get("kid", ""))
            key = self._keys.get(key_id)
            if key is None:
                raise CredentialsRejected(f"the token refers to an unknown key: {str(header.get('kid'))[:80]!r}")
            if isinstance(key, RSAPublicKey):
                algorithm = header["alg"] if header.get("alg") in RSA_ALGORITHMS else RSA_ALGORITHMS[0]
                key = jwt.PyJWK(RSAAlgorithm.to_jwk(key, as_dict=True), algorithm)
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

    def is_unverifiable(self, token: str) -> bool:
        """Whether the token's key is unknown while the provider's keys cannot be fetched."""
        return bool(self._keys.error) and self._unknown_key_id(token) is not None

    def _unknown_key_id(self, token: str) -> str | None:
        try:
            key_id = jwt.get_unverified_header(token).get("kid")
        except jwt.PyJWTError, ValueError:
            return None
        return None if key_id is None or self._keys.get(str(key_id)) is not None else str(key_id)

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

    def answer(self, token: bytes) -> Deferred[Reply]:
        """Handle the client's token, or its acknowledgement of an error. It fails as `Verifier.verify` does."""
        return Deferred.fromCoroutine(self._answer(token))

    async def _answer(self, token: bytes) -> Reply:
        if self._refused is not None:
            raise self._refused
        try:
            proved = await self._verifier.verify(_extract_token(token))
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


AGAIN_S = 2.0
"""The minimum interval between key fetches, because anyone can send a token with an unknown key."""
RETRY_S, RENEWED_S = 5.0, 3600.0
"""Seconds after which a failed fetch is repeated, and a successful one."""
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
    """The public keys of an identity provider, from a file or an https address in the node's settings.
    Implements `ProviderKeys`."""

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
        self.error = ""
        self._fetched_at = float("-inf")
        self._is_fetching = False
        self._waiting: dict[str, WaitList[None]] = {}
        """The authentications that wait for the next fetch, by the ID of their key."""
        self.tick()

    def get(self, key_id: str) -> Key | None:
        return self._keys.get(key_id)

    def reloaded(self, key_id: str) -> Deferred[None]:
        done = self._waiting.setdefault(key_id, WaitList()).add()
        self.tick()
        return done

    def tick(self) -> None:
        """Fetch the keys if that is due."""
        interval_s = AGAIN_S if self._waiting else RETRY_S if self.error else RENEWED_S
        if self._is_fetching or self._seconds() - self._fetched_at < interval_s:
            return
        self._is_fetching, self._fetched_at = True, self._seconds()
        waiting, self._waiting = list(self._waiting.values()), {}

        def read() -> Job[dict[str, Key]]:
            yield
            return parse(_read(self._location))

        self._jobs.run(read(), partial(self._on_fetched, waiting))

    def _on_fetched(
        self, waiting: list[WaitList[None]], keys: dict[str, Key] | None, error: BaseException | None
    ) -> None:
        had_failed, self._is_fetching = bool(self.error), False
        self.error = "" if keys else str(error or "it contains no keys") or repr(error)
        if keys:
            self._keys = keys
            self._refreshed()
        elif not had_failed:
            self.log.warn("cannot fetch the OAuth keys from {place}: {error}", place=self._location, error=self.error)
        for each in waiting + [self._waiting.pop(key_id) for key_id in self._keys if key_id in self._waiting]:
            each.fire(None)

    def problems(self, node: NodeName) -> Iterator[HealthProblem]:
        if self.error:
            effect = "tokens of new keys" if self._keys else "any token"
            text = f"{node} cannot fetch the OAuth keys from {self._location}, so it cannot verify {effect}"
            todo = f"Check the identity provider and `oauth_keys`. The node retries every {RETRY_S:g} s."
            yield health_problem(ProblemKind.OAUTH, node, f"{text}: {self.error}.", todo, bad=not self._keys)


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
