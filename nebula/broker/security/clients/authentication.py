"""Client authentication: the state that a node's connections share, and each connection's `AuthenticationSession`."""

import hmac
import math
import re
import struct
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from enum import Enum
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

from cryptography import x509
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula import wire
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.view import ClusterView
from nebula.broker.health.problems import HealthProblem
from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.process.clock import Clock
from nebula.broker.process.jobs import JobRunner
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.exchange import (
    AuthenticatedUser,
    CredentialsRejected,
    CredentialsUnverifiable,
    Exchange,
    Reply,
)
from nebula.broker.security.clients.passwords import credential, fits
from nebula.broker.security.clients.plain import Checks, PlainExchange
from nebula.broker.security.clients.tokens import TokenKeys
from nebula.broker.settings import NodeSettings
from nebula.cluster.access.users import SetCredential
from nebula.cluster.results import Result
from nebula.model import NebulaError, StartRefused
from nebula.wire import bodies, errors
from nebula.wire.scram import HASHES, ITERATIONS

if TYPE_CHECKING:
    from nebula.broker.process.clock import Timer
    from nebula.broker.security.clients.bearer import Provider, Verifier

CATCH_UP_TIMEOUT_S = 5.0
"""How long authentication waits for a newly started node to load the users; less than client timeouts."""


FIRST_USER = "admin"
"""The name of the first user."""


class AuthenticationClaim(NamedTuple):
    """The identity that a client claims, and its address."""

    principal: str
    host: str


class Authenticator(ClusterListener):
    """A node's SASL mechanisms, and the credentials that they verify against."""

    log = Logger()

    def __init__(
        self,
        cluster: ClusterView,
        authorizer: Authorizer,
        settings: NodeSettings,
        tokens: TokenKeys,
        checks: Checks,
        reactor: Clock,
        wall_ms: Callable[[], int],
        fetches: JobRunner,
        optional: bool = False,
    ) -> None:
        """:param fetches: runs requests to the identity provider.
        :param optional: allow authentication although it is not required, so that clients can migrate one by one.
        :raises StartRefused: a setting is not valid.
        """
        self._cluster, self._authorizer, self._settings, self._tokens = cluster, authorizer, settings, tokens
        self.clock = reactor
        self._failures = Failures(reactor.seconds)
        self.checks = checks
        self.served: set[AuthenticationSession] = set()
        """The sessions of connected, authenticated clients."""
        self.client_ca_version = 0
        """How often a certificate authority was removed from `client_ca`."""
        self._provider: Provider | None = None
        self._verifier = self._create_verifier(fetches)
        self._rules = parse_rules(self._settings.certificate_users)
        self.wall_ms = wall_ms
        self._is_creating_first_user = False
        """Whether the first user is being created."""
        self._optional = optional
        self._cluster.listen(self)
        if optional or authorizer.enabled:
            import_module("nebula.broker.security.clients.scram")  # at the first login, that would stall the event loop

    def make_first(self, password: str) -> None:
        """Create the user `admin` if the cluster has no users. Clients that connect meanwhile wait for that."""
        cluster = self._cluster

        def on_created(outcome: Result) -> None:
            if "error" not in outcome:
                self.log.info("created the cluster's first user: {user}", user=FIRST_USER)
                cluster.submit(credential(FIRST_USER, password, "SCRAM-SHA-512")).addErrback(failed)

        def failed(failure: Failure) -> None:
            failure.trap(NebulaError)
            text = "could not create the first user, {user}: {error}. Restart the node"
            self.log.warn(text, user=FIRST_USER, error=failure.getErrorMessage())

        def finished(_none: None) -> None:
            self._is_creating_first_user = False
            cluster.advanced()

        if not cluster.state.access.users.credentials:
            self._is_creating_first_user = True
            submitted = cluster.submit(credential(FIRST_USER, password, first=True))
            submitted.addCallbacks(on_created, failed).addBoth(finished)

    def first_with(self, known: Iterable[str]) -> list[str]:
        """The mechanisms for which `admin` has one of these passwords."""
        credentials, known = self._passwords(FIRST_USER), list(known)
        return [mechanism for mechanism, stored in credentials.items() if any(fits(each, stored) for each in known)]

    def replace_first(self, mechanisms: Iterable[str], password: str) -> None:
        """Set this password for `admin` with these mechanisms. On failure, the caller retries."""
        for mechanism in mechanisms:
            replaced = self._cluster.submit(credential(FIRST_USER, password, mechanism))
            replaced.addErrback(lambda failure: failure.trap(NebulaError))

    def credentials_changed(self) -> None:
        """End every session whose credential has been revoked. Its client must authenticate again."""
        self.checks.forget_revoked(self._passwords)
        for session in [session for session in self.served if not session.is_valid]:
            session.end()

    def restored(self) -> None:
        self.credentials_changed()

    def client_ca_removed(self) -> None:
        """End the sessions that rest on a client certificate: only a new TLS handshake can verify its chain again."""
        self.client_ca_version += 1
        self.credentials_changed()

    def key_of(self, proved: AuthenticatedUser, mechanism: str) -> object:
        """Return the key that currently verifies a credential, or None if the credential has been revoked.

        A cached authentication is valid only while this returns what it returned when the client authenticated.
        """
        if proved.token:
            token = self._tokens.living(proved.token)
            return token.id if token is not None and token.ends_ms >= (proved.until_ms or 0) else None
        if proved.key_id is not None and self._verifier is not None:
            return self._verifier.public_key(proved.key_id)
        user = proved.user
        found = self._passwords(user).get(self._any_mechanism(user) if mechanism == "PLAIN" else mechanism)
        return found.stored_key if found is not None else None

    def begin(self, connection: KafkaConnection) -> AuthenticationSession | None:
        """Start authentication for a new connection; None if authentication is disabled."""
        required = self._authorizer.enabled
        return AuthenticationSession(connection, self, needed=required) if required or self._optional else None

    def _create_verifier(self, fetches: JobRunner) -> Verifier | None:
        """Create the bearer token verifier; None without OAuth. :raises StartRefused: a setting is missing, or the keys
        are unavailable.
        """
        settings = self._settings
        if not uses_oauth(settings):
            return None
        # PyJWT takes long to import, and few nodes need it.
        from nebula.broker.security.clients.bearer import Provider, Verifier

        self._provider = Provider(settings.oauth_keys, fetches, self.clock.seconds, self.credentials_changed)
        return Verifier(self._provider, settings.oauth_issuer, settings.oauth_audience)

    def tick(self) -> None:
        if self._provider is not None:
            self._provider.tick()

    def problems(self) -> Iterable[HealthProblem]:
        return self._provider.problems(self._cluster.me.node) if self._provider is not None else ()

    def mechanisms(self, connection: KafkaConnection) -> dict[str, Callable[[], Exchange]]:
        """The mechanisms that a connection may use, by name. Those that send a password or token itself require TLS."""
        from nebula.broker.security.clients.scram import (
            ScramExchange,  # scramp takes long to import, and few nodes need it
        )

        credential = partial(self.credential_for, connection.address)
        factories: dict[str, Callable[[], Exchange]] = {
            name: partial(ScramExchange, name, credential, self._tokens) for name in HASHES
        }
        if connection.certificate is not None:
            factories["PLAIN"] = partial(self.plain, connection.address)
            verifier = self._verifier
            if verifier is not None:
                factories["OAUTHBEARER"] = lambda: self._bearer_exchange(verifier)
        return factories

    def plain(self, address: str) -> PlainExchange:
        """Start a SASL/PLAIN exchange with a client at `address`."""
        return PlainExchange(
            lambda user: self.credential_for(address, user, self._any_mechanism(user)), self.checks, address
        )

    def by_password(self, address: str, user: str, password: str) -> Reply | Deferred[Reply]:
        """Authenticate an HTTP client by a user's password, or by a delegation token's ID and HMAC.

        :raises CredentialsRejected: (possibly through the Deferred) the credentials are invalid.
        """
        token = self._tokens.living(user)
        expected = self._tokens.password(token) if token is not None else None
        if expected is not None and hmac.compare_digest(b64encode(expected), password.encode()):
            return Reply(b"", self._tokens.proved(user))
        return self.plain(address).answer(f"\0{user}\0{password}".encode())

    async def by_bearer(self, token: str) -> Reply:
        """Authenticate an HTTP client by a bearer token. It fails as `Verifier.verify` does."""
        if self._verifier is None:
            raise CredentialsRejected("this node does not accept bearer tokens")
        return Reply(b"", await self._verifier.verify(token))

    def is_unverifiable(self, token: str) -> bool:
        """Whether a bearer token can be neither accepted nor refused at present."""
        return self._verifier is not None and self._verifier.is_unverifiable(token)

    def _bearer_exchange(self, verifier: Verifier) -> Exchange:
        from nebula.broker.security.clients.bearer import BearerExchange

        return BearerExchange(verifier)

    def _any_mechanism(self, user: str) -> str:
        """A mechanism for which the user has a password."""
        return next(iter(sorted(self._passwords(user))), next(iter(HASHES)))

    def by_certificate(self, certificate: x509.Certificate) -> AuthenticatedUser:
        """Identify a client by a certificate that TLS has verified. :raises CredentialsRejected: no rule matches."""
        return user_of(certificate, self._rules)

    def failed(self, address: str, mechanism: str, failure: CredentialsRejected) -> None:
        """Count a failed authentication and write it to the audit log.

        An attempt with the user's previous password is no guess, so it does not count. Clients derive their keys from
        the current salt, so that password is recognized only if the change has kept the salt.
        """
        previous = self._cluster.state.access.users.previous_keys
        if not any(failure.matches(bytes.fromhex(previous.get((failure.user, each), ""))) for each in HASHES):
            self._failures.count(address, self._failure_key(failure.user))
        self._authorizer.audit.login(AuthenticationClaim(f"User:{failure.user}", address), mechanism, str(failure))

    def succeeded(self, address: str, mechanism: str, user: str) -> None:
        """Write a successful authentication to the audit log."""
        self._authorizer.audit.login(AuthenticationClaim(f"User:{user}", address), mechanism)

    def credential_for(self, address: str, user: str, mechanism: str) -> SetCredential:
        """Return the user's credential for an attempt from `address`.

        :raises CredentialsRejected: too many attempts have failed.
        """
        if self._failures.too_many(address, self._failure_key(user)):
            raise CredentialsRejected("too many failed attempts; it must wait before retrying", user)
        return self.credential(user, mechanism)

    def _failure_key(self, user: str) -> tuple[str, ...]:
        """The key under which failures are counted: the user and the current credentials."""
        return user, *(each.stored_key for each in self._passwords(user).values())

    def _passwords(self, user: str) -> dict[str, SetCredential]:
        """The user's credentials by mechanism; empty for an unknown user."""
        return self._cluster.state.access.users.credentials.get(user, {})

    def credential(self, user: str, mechanism: str) -> SetCredential:
        """Return the user's credential. An unknown user gets a deterministic fake one that matches no password."""
        users = self._cluster.state.access.users
        found = self._passwords(user).get(mechanism)
        if found is not None:
            return found
        salt, stored, server = (
            hmac.digest(users.secret, f"{use} {mechanism} {user}".encode(), "sha256") for use in "abc"
        )
        return SetCredential(user, mechanism, ITERATIONS, salt.hex(), stored.hex(), server.hex())

    @property
    def is_required(self) -> bool:
        """Whether clients must authenticate."""
        return self._authorizer.enabled

    @property
    def lacks_acls(self) -> bool:
        """Whether ACLs are enforced, but this node has not yet applied those that were committed before its start."""
        return self._authorizer.enabled and not self._cluster.caught_up

    async def informed(self) -> bool:
        """Wait until this node knows every user that its clients may know, so that a user just created through another
        node is not rejected. Return False if the node has not caught up.
        """
        cluster = self._cluster
        await cluster.wait_until(lambda: cluster.caught_up and not self._is_creating_first_user, CATCH_UP_TIMEOUT_S)
        await cluster.wait_for_seen_topics()
        return cluster.caught_up


def uses_oauth(settings: NodeSettings) -> bool:
    """Whether OAuth is configured. :raises StartRefused: only some of its settings are given."""
    given = {
        "oauth_keys": settings.oauth_keys,
        "oauth_issuer": settings.oauth_issuer,
        "oauth_audience": settings.oauth_audience,
    }
    missing = [name for name, value in given.items() if not value]
    if 0 < len(missing) < len(given):
        raise StartRefused(f"NEB-1206 {missing[0]} is missing: OAuth requires it together with {', '.join(given)}")
    return not missing


# Mapping client certificates to users.
#
# A rule is written like the name itself, with ``{user}`` as the placeholder: ``CN={user},OU=services`` or
# ``DNS={user}.clients.example``. Each part of a rule must fully match one name of the certificate, and a certificate
# that matches no rule is rejected. Rules see names as parsed by `cryptography`, never as text in which a comma could be
# part of a name.

SUBJECT_ATTRIBUTES = {
    "CN": x509.NameOID.COMMON_NAME, "OU": x509.NameOID.ORGANIZATIONAL_UNIT_NAME, "O": x509.NameOID.ORGANIZATION_NAME,
    "UID": x509.NameOID.USER_ID, "EMAIL": x509.NameOID.EMAIL_ADDRESS,
}  # fmt: skip
ALTERNATIVE_NAMES: dict[str, type[x509.DNSName] | type[x509.UniformResourceIdentifier]] = {
    "DNS": x509.DNSName,
    "URI": x509.UniformResourceIdentifier,
}
USER = "{user}"
NameRule = tuple[tuple[str, re.Pattern[str]], ...]


def parse_rules(texts: Sequence[str]) -> tuple[NameRule, ...]:
    """:raises StartRefused: a rule is not valid."""
    return tuple(map(_parse_rule, texts))


def _parse_rule(text: str) -> NameRule:
    parts = [part.strip().partition("=")[::2] for part in text.split(",")]
    if text.count(USER) != 1 or any(
        name not in (*SUBJECT_ATTRIBUTES, *ALTERNATIVE_NAMES) or not value for name, value in parts
    ):
        names = ", ".join((*SUBJECT_ATTRIBUTES, *ALTERNATIVE_NAMES))
        raise StartRefused(
            f"NEB-1206 certificate_users: {text!r} is not a rule such as CN={USER},OU=services; "
            f"valid attributes: {names}"
        )
    return tuple((name, re.compile(re.escape(value).replace(re.escape(USER), "([^/,]+)"))) for name, value in parts)


def user_of(certificate: x509.Certificate, rules: Sequence[NameRule]) -> AuthenticatedUser:
    """Map a certificate to a user. :raises CredentialsRejected: no rule matches."""
    for rule in rules:
        matches = [_match_one(pattern, _names(certificate, name)) for name, pattern in rule]
        if None not in matches:
            (user,) = [group for groups in matches if groups is not None for group in groups]
            return AuthenticatedUser(user, int(certificate.not_valid_after_utc.timestamp() * 1000))
    raise CredentialsRejected(f"no rule matches its certificate for {certificate.subject.rfc4514_string()[:200]}")


def _names(certificate: x509.Certificate, name: str) -> list[str]:
    if name in SUBJECT_ATTRIBUTES:
        return [str(each.value) for each in certificate.subject.get_attributes_for_oid(SUBJECT_ATTRIBUTES[name])]
    try:
        others = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [str(each) for each in others.get_values_for_type(ALTERNATIVE_NAMES[name])]


def _match_one(pattern: re.Pattern[str], names: list[str]) -> tuple[str, ...] | None:
    """The captured groups of the only matching name. None if no name matches, or if several do, which is ambiguous."""
    matches = [match.groups() for match in map(pattern.fullmatch, names) if match is not None]
    return matches[0] if len(matches) == 1 else None


EACH, ALL = 10, 100
"""The limits per minute and address: failures of one user, and failures or failing users in total."""
PERIOD_S = 60.0
MAX_COUNTED_NAMES = 50_000
"""The maximum number of counters per period, which take a few megabytes.
Beyond it, only existing counters are updated."""


class Failures:
    """Locks out a user at an address after repeated authentication failures, even with the correct password.

    A user has `EACH` attempts. Once the address has `ALL` failures, each user has one, so
    that programs with old passwords lock out no other on their machine. Once that many users have failed, which is
    password spraying, nobody has any. The retries of a user who is locked out test no password, so they do not count.

    Each password has its own count. During a password change, a program with the new password fails on nodes that still
    have the old one, and must not be locked out once they catch up.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._counts: Counter[tuple[str, object]] = Counter()
        """Failure counts by address and the hash of the attempt, since clients choose the name's length.
        "failures" and "users" are the address's totals."""
        self._period_end = 0.0

    def count(self, address: str, attempt: Hashable) -> None:
        """Count a failed authentication. `attempt` identifies the user and the current password."""
        if self.too_many(address, attempt):
            return
        own = address, hash(attempt)
        totals = [(address, "failures")] if own in self._counts else [(address, "users"), (address, "failures")]
        for key in (*totals, own):
            if key in self._counts or len(self._counts) < MAX_COUNTED_NAMES:
                self._counts[key] += 1

    def too_many(self, address: str, attempt: Hashable) -> bool:
        """Whether this user is locked out at this address after too many failures."""
        self._start_period_if_due()
        allowed = EACH if self._counts[address, "failures"] < ALL else 1
        return self._counts[address, hash(attempt)] >= allowed or self._counts[address, "users"] >= ALL

    def _start_period_if_due(self) -> None:
        if self._seconds() >= self._period_end:
            self._counts.clear()
            self._period_end = self._seconds() + PERIOD_S


AUTHENTICATION_TIMEOUT_S = 30.0
"""Seconds from connecting to the end of authentication. A client on a busy machine may be slow at TLS and SCRAM, and
would start over after each timeout. A client that sends nothing is closed earlier (see `kafka/connection_limits.py`).
"""
DISCONNECT_DELAY_S = 0.1
"""Seconds between a failure response and the disconnect, so that the client reads it and does not retry immediately."""
MAX_FRAME = 64 << 10
"""The maximum frame size before authentication."""
SESSION_S = 3600.0
"""The session lifetime, unless the credential expires sooner."""
FAILURE_MESSAGE = (
    "Invalid user name or password, or too many failed attempts. "
    "After repeated failures, wait a minute before retrying."
)
"""One message for all causes, so that an unauthenticated client cannot learn which users exist."""
BEARER_FAILURE_MESSAGE = "The token is invalid or has expired. The node's log names the cause."
MAX_SESSION_S = 30 * 86_400.0
"""The session lifetime of a client with a certificate, unless the certificate expires sooner."""
CERTIFICATE = "certificate"
"""The mechanism name of certificate authentication in the audit log."""
API_VERSIONS, HANDSHAKE, AUTHENTICATE = 18, 17, 36
API_KEY = struct.Struct(">h")


class AuthenticationStage(Enum):
    """The stages of authentication, and the APIs allowed in each."""

    NEW = frozenset({API_VERSIONS, HANDSHAKE})
    CHOSEN = frozenset({API_VERSIONS, AUTHENTICATE})
    """The APIs that are allowed once a SASL mechanism is chosen."""
    RAW_TOKENS = frozenset[int]()
    """The exchange after SaslHandshake version 0, whose frames are tokens without a header."""
    SERVED = frozenset({HANDSHAKE})
    FAILED = frozenset({-1})


class _SessionIdentity(NamedTuple):
    user: str
    mechanism: str


class AuthenticationSession:
    """The authentication state machine of one connection.

    ::

        ApiVersions* -> SaslHandshake -> SaslAuthenticate, as often as the mechanism needs -> served

    Any other request before that closes the connection. Only the order of frames matters, not their timing: a frame
    that follows a SaslAuthenticate is not even decoded until the response is ready.

    Sessions expire. The client may reauthenticate as the same user on the same connection, and continue without
    interruption (KIP-368). Any other request after expiry closes the connection.
    """

    def __init__(self, connection: KafkaConnection, authenticator: Authenticator, needed: bool = True) -> None:
        """:param needed: whether the client must authenticate before it is served."""
        self._connection = connection
        self._authenticator = authenticator
        self._stage = AuthenticationStage.NEW
        self._exchange: Exchange | None = None
        self._reply: Deferred[Reply] | None = None
        """The latest reply that had to wait for a password check or for the identity provider."""
        self._mechanism = ""
        self._identity: _SessionIdentity | None = None
        """The user and mechanism of the first authentication."""
        self._timer: Timer | None = (
            authenticator.clock.callLater(AUTHENTICATION_TIMEOUT_S, self._on_timeout) if needed else None
        )
        self._user: AuthenticatedUser | None = None
        """The user of the latest successful authentication."""
        self._key: object = None
        """The key that verified that authentication (`Authenticator.key_of`)."""
        self._client_ca_version = authenticator.client_ca_version
        """The version of `client_ca` that the TLS handshake uses."""
        self._session_lifetime_ms = 0
        """The lifetime of the current session."""
        self._ended = False
        self._must_check_certificate = True
        """Whether the client certificate has not been checked yet."""
        if needed:
            connection.gate = self
            connection.limit_frames(MAX_FRAME)

    # ── frames ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def admits(self, frame: memoryview) -> bool:
        """Return whether this frame may be processed normally. If not, it has been handled here."""
        if self._stage is AuthenticationStage.RAW_TOKENS:
            self._answer(bytes(frame)).addCallbacks(self._send_token, self._ignore_rejection)
            return False
        if self._stage is AuthenticationStage.FAILED or not self._try_certificate():
            return False
        if self._connection.gate is None:
            return True
        api = API_KEY.unpack_from(frame)[0] if len(frame) >= API_KEY.size else -1
        if api in self._stage.value:
            return True
        schema = wire.SCHEMAS.get(("request", api))
        api_name = schema.name if schema is not None else f"API {api}"
        state = (
            "its session has expired"
            if self._identity and self._stage is AuthenticationStage.NEW
            else "it has not authenticated"
        )
        self._refuse(f"requested {api_name}, but {state}")
        return False

    def _try_certificate(self) -> bool:
        """On the first frame, when the TLS handshake is complete, authenticate by client certificate if there is one.
        False if it is rejected.
        """
        if not self._must_check_certificate:
            return True
        self._must_check_certificate = False
        certificate = self._connection.certificate() if self._connection.certificate is not None else None
        try:
            proved = self._authenticator.by_certificate(certificate) if certificate is not None else None
        except CredentialsRejected as error:
            self._authenticator.failed(self._connection.address, CERTIFICATE, error)
            self._refuse(f"cannot authenticate: {error}")
            return False
        if proved is not None:
            if self._authenticator.lacks_acls:
                self._refuse("presented a certificate, but this node has just started and has not loaded the ACLs yet")
                return False
            self._begin_session(proved, CERTIFICATE, MAX_SESSION_S)
        return True

    def _refuse(self, why: str) -> None:
        self._stage = AuthenticationStage.FAILED
        self._connection.refuse(why)

    # ── calls ───────────────────────────────────────────────────────────────────────────────────────────────────────

    async def handshake(self, mechanism: str, version: int) -> bodies.SaslHandshakeResponse:
        """Handle SaslHandshake, in which the client selects a mechanism.
        After an unsupported one, it may try another."""
        factories = self._authenticator.mechanisms(self._connection)
        names = sorted(factories, reverse=True)
        if mechanism not in factories:
            self._connection.log_warning(
                f"requested the SASL mechanism {mechanism[:40]!r}, but the enabled mechanisms are {', '.join(names)}"
            )
            return {"error_code": errors.UNSUPPORTED_SASL_MECHANISM, "mechanisms": names}
        self._exchange, self._mechanism = factories[mechanism](), mechanism
        self._stage = AuthenticationStage.RAW_TOKENS if version == 0 else AuthenticationStage.CHOSEN
        self._connection.gate = self
        if not await self._pause_until(Deferred.fromCoroutine(self._authenticator.informed())):
            self._refuse("tried to authenticate, but this node has just started and has not loaded the users yet")
        return {"error_code": 0, "mechanisms": names}

    async def authenticate(self, token: bytes) -> bodies.SaslAuthenticateResponse:
        """SaslAuthenticate: the next token of the mechanism."""
        if self._exchange is None:
            return answer(errors.ILLEGAL_SASL_STATE, "SaslHandshake must be sent first.")
        try:
            reply = await self._answer(token)
        except CredentialsRejected, CancelledError:  # a check is cancelled only when its connection has closed
            text = BEARER_FAILURE_MESSAGE if self._mechanism == "OAUTHBEARER" else FAILURE_MESSAGE
            return answer(errors.SASL_AUTHENTICATION_FAILED, text)
        return answer(0, None, reply.token, self._session_lifetime_ms if reply.proved is not None else 0)

    def _send_token(self, reply: Reply) -> None:
        self._connection.send_raw(reply.token)

    def _ignore_rejection(self, failure: Failure) -> None:
        """Ignore the failure: the old protocol cannot report it, so the client only sees the connection close."""
        failure.trap(CredentialsRejected, CancelledError)

    # ── the outcome ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _answer(self, token: bytes) -> Deferred[Reply]:
        """Compute the reply to a token. The connection's state is updated before the reply is sent."""
        assert self._exchange is not None
        reply: Deferred[Any] = maybeDeferred(self._exchange.answer, token)
        self._reply = None if reply.called else reply
        return self._pause_until(reply).addCallbacks(self._complete, self._failed)

    def _pause_until(self, outcome: Deferred[Any]) -> Deferred[Any]:
        """Process no further frames until `outcome` fires."""
        is_paused, finished = False, False

        def resume_requests(result: Any) -> Any:
            nonlocal finished
            finished = True
            if is_paused:
                self._connection.resume_requests(_no_cleanup)
            return result

        outcome.addBoth(resume_requests)
        if not finished:
            is_paused = True
            self._connection.pause_requests(_no_cleanup)
        return outcome

    def _complete(self, reply: Reply) -> Reply:
        if reply.proved is not None:
            identity = reply.proved.user, self._mechanism
            if self._identity is not None and self._identity.mechanism != CERTIFICATE and identity != self._identity:
                error = CredentialsRejected(
                    f"the connection is already authenticated as {' with '.join(self._identity)}", reply.proved.user
                )
                return self._failed(Failure(error))
            self._begin_session(reply.proved, self._mechanism, SESSION_S)
        return reply

    def _begin_session(self, proved: AuthenticatedUser, mechanism: str, longest_s: float) -> None:
        """Serve the client from now on."""
        self._identity = _SessionIdentity(proved.user, mechanism)
        self._exchange, self._stage = None, AuthenticationStage.SERVED
        left_ms = proved.until_ms - self._authenticator.wall_ms() if proved.until_ms is not None else math.inf
        self._session_lifetime_ms = int(max(0, min(longest_s * 1000, left_ms)))
        self._set_timer(self._session_lifetime_ms / 1000, self.end)
        self._connection.principal = f"User:{proved.user}"
        self._connection.gate = None
        self._connection.limit_frames()
        self._user, self._key = proved, self._authenticator.key_of(proved, mechanism)
        self._authenticator.served.add(self)
        self._authenticator.succeeded(self._connection.address, mechanism, proved.user)
        if not self.is_valid:
            self.end()

    def _failed(self, failure: Failure) -> Any:
        """Fail the authentication, and close the connection soon. The client sees no difference between the causes."""
        self._exchange, self._stage = None, AuthenticationStage.FAILED
        self._connection.gate = self
        if failure.check(CredentialsUnverifiable):
            self._refuse(f"cannot authenticate now, because {failure.value}")
            return Deferred()  # no response, because clients reconnect only if they get no error
        self._set_timer(DISCONNECT_DELAY_S, self._connection.end)
        failure.trap(CredentialsRejected)
        error = failure.value
        if isinstance(error, CredentialsRejected):
            self._authenticator.failed(self._connection.address, self._mechanism, error)
            self._connection.log_warning(f"failed to authenticate as {error.user[:80]!r}: {error}")
        return failure

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _set_timer(self, seconds: float, call: Any) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None if self._ended else self._authenticator.clock.callLater(seconds, call)

    def connection_lost(self) -> None:
        """End the session and cancel its timer and its password check."""
        self._ended = True
        self._authenticator.served.discard(self)
        self._set_timer(0, _no_cleanup)
        if self._reply is not None and not self._reply.called:
            self._reply.cancel()

    def _on_timeout(self) -> None:
        self._refuse(f"did not authenticate within {AUTHENTICATION_TIMEOUT_S:g} s")

    @property
    def is_valid(self) -> bool:
        """Whether the credential that the client authenticated with has not been revoked since."""
        if self._identity is None or self._user is None:
            return True
        mechanism = self._identity.mechanism
        if mechanism == CERTIFICATE:
            return self._client_ca_version == self._authenticator.client_ca_version
        return self._key == self._authenticator.key_of(self._user, mechanism)

    @property
    def may_have_tokens(self) -> bool:
        """Whether the client may request delegation tokens.
        That requires TLS, and a session that is not itself based on a token."""
        return self._connection.certificate is not None and not (self._user and self._user.token)

    def end(self) -> None:
        """Expire the session. The connection closes if the client's next request is anything but reauthentication."""
        if self._stage is AuthenticationStage.SERVED:
            self._stage = AuthenticationStage.NEW
            self._connection.gate = self


def answer(code: int, text: str | None, token: bytes = b"", lifetime_ms: int = 0) -> bodies.SaslAuthenticateResponse:
    """Build a SaslAuthenticate response."""
    return {"error_code": code, "error_message": text, "auth_bytes": token, "session_lifetime_ms": lifetime_ms}


def _no_cleanup() -> None:
    """Do nothing: a request that waits for authentication needs no cleanup."""
