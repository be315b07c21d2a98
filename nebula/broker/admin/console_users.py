"""Authentication and authorization of console users.
If clients must authenticate, so must console users, and the same ACLs apply."""

import base64
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING, cast

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.admin.tables import BadRequest, not_caught_up
from nebula.broker.health.monitoring.types import Event
from nebula.broker.kafka.connection import ANONYMOUS, Caller, KafkaConnection, RefusedBatches
from nebula.broker.replicas.commit_budget import BudgetAccount
from nebula.broker.security.clients.authentication import CERTIFICATE, Authenticator
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.exchange import (
    AuthenticatedUser,
    CredentialsRejected,
    CredentialsUnverifiable,
    Reply,
)
from nebula.cluster.access.acls import Operation, Resource
from nebula.errors.client import NotAuthorised

if TYPE_CHECKING:
    from cryptography import x509

PLAIN = "PLAIN"
"""The SASL mechanism that corresponds to HTTP's Basic authentication."""
HTTP = "HTTP"
"""The mechanism name of console authentication in the audit log."""
MAX_CACHED_CREDENTIALS = 1000
"""The number of cached authentications, which save hashing a password for every page."""


class NoConnection:
    """Stands for a client's connection in calls that come through HTTP."""

    open = True
    login = None

    def __init__(self) -> None:
        self.refused = RefusedBatches()
        self.account = BudgetAccount()
        self.software = "nebula"
        self.fetch_session = None
        self.at_close: set[object] = set()

    def pause_requests(self, leave: object) -> None:
        """Do nothing: the connection has no other requests."""

    def resume_requests(self, leave: object) -> None:
        """Do nothing: the connection has no other requests."""

    def max_response_bytes(self) -> int:
        """A limit that suffices for all of the console's requests."""
        return 1 << 20

    def abort(self) -> None:
        """Do nothing: the HTTP connection stays open."""

    end_soon = abort


def http_caller(principal: str, host: str, listener: int = 0) -> Caller:
    """The `Caller` for a user who sends requests over HTTP."""
    return Caller(cast(KafkaConnection, NoConnection()), "console", f"/{host}", listener, None, principal)


def _digest(authorization: str) -> bytes:
    """The cache key of an Authorization header. It is a digest, so that no password stays in memory."""
    return sha256(authorization.encode()).digest()


def _bearer_token(authorization: str) -> str | None:
    """The token of an Authorization header; None if it has other credentials."""
    kind, _, token = authorization.partition(" ")
    return token.strip() if kind.lower() == "bearer" else None


class CredentialsRequired(BadRequest):
    """The request has no credentials, or wrong ones."""

    code = "NEB-2404"


class ShownCertificate(str):
    """The client certificate of one connection. It stands for the `Authorization` header of requests that have none.
    A header is a plain string, so no client can imitate this."""

    certificate: x509.Certificate
    disconnect: Callable[[], object]
    user: AuthenticatedUser | None = None
    client_ca_version: int | None = None
    """The `Authenticator`'s version of `client_ca` at the connection's first request."""

    @classmethod
    def of(cls, certificate: x509.Certificate, disconnect: Callable[[], object]) -> ShownCertificate:
        shown = cls(CERTIFICATE)
        shown.certificate, shown.disconnect = certificate, disconnect
        return shown


class ConsoleUsers:
    """Authenticates HTTP requests, caches the results, and checks the users' permissions."""

    def __init__(self, authorizer: Authorizer, authenticator: Authenticator) -> None:
        self._authorizer = authorizer
        self._authenticator = authenticator
        self._verified: dict[bytes, tuple[AuthenticatedUser, object]] = {}
        """The user and the key that verified it (`Authenticator.key_of`), by the digest of an `Authorization`
        header."""

    def prove(self, authorization: str, host: str) -> Deferred[None] | None:
        """Verify a password that is not cached yet, on the thread that verifies those of clients,
        so that `reader` finds it.

        Returns None if there is nothing to verify. Failures count like those of Kafka clients.
        """
        if not authorization or not self._authorizer.enabled or self._cached_user(authorization) is not None:
            return None
        if isinstance(authorization, ShownCertificate):
            self._prove_certificate(authorization, host)
            return None

        def proved(reply: Reply) -> None:
            if reply.proved is not None:
                if len(self._verified) >= MAX_CACHED_CREDENTIALS:
                    self._verified.clear()
                self._verified[_digest(authorization)] = reply.proved, self._authenticator.key_of(reply.proved, PLAIN)
                self._authenticator.succeeded(host, HTTP, reply.proved.user)

        def failed(failure: Failure) -> None:
            if failure.trap(CredentialsRejected, CredentialsUnverifiable) is CredentialsRejected:
                self._authenticator.failed(host, HTTP, cast(CredentialsRejected, failure.value))

        if (token := _bearer_token(authorization)) is not None:
            return Deferred.fromCoroutine(self._authenticator.by_bearer(token)).addCallbacks(proved, failed)
        kind, _, header = authorization.partition(" ")
        try:
            user, _, password = base64.b64decode(header, validate=True).decode().partition(":")
        except ValueError:
            user = password = ""
        if kind.lower() != "basic" or not user:
            return None
        return maybeDeferred(self._authenticator.by_password, host, user, password).addCallbacks(proved, failed)

    def _prove_certificate(self, shown: ShownCertificate, host: str) -> None:
        authenticator = self._authenticator
        if shown.client_ca_version is None:
            shown.client_ca_version = authenticator.client_ca_version
            try:
                shown.user = authenticator.by_certificate(shown.certificate)
            except CredentialsRejected as rejected:
                authenticator.failed(host, CERTIFICATE, rejected)
            else:
                authenticator.succeeded(host, CERTIFICATE, shown.user.user)
        elif shown.user is not None:  # only a new handshake can show whether it is still trusted
            shown.disconnect()

    def _cached_user(self, authorization: str) -> AuthenticatedUser | None:
        """The user who sends this header, if the password was checked and is still the user's,
        or the token or the certificate is still valid."""
        authenticator = self._authenticator
        if isinstance(authorization, ShownCertificate):
            proved, is_valid = authorization.user, authorization.client_ca_version == authenticator.client_ca_version
        else:
            proved, key = self._verified.get(_digest(authorization), (None, None))
            is_valid = proved is not None and authenticator.key_of(proved, PLAIN) == key
        if proved is None or (proved.until_ms is not None and proved.until_ms <= authenticator.wall_ms()):
            return None
        return proved if is_valid else None

    def reader(self, authorization: str, host: str) -> Caller:
        """The user whose name and password are in an HTTP request's `Authorization` header;
        in an open cluster the anonymous one.

        :raises CredentialsRequired: authentication is required and the credentials are invalid,
            or `prove` was not called.
        :raises BadRequest: this node has just started, so it may not know the user yet, or it cannot verify
            the token at present.
        """
        if not self._authorizer.enabled:
            return http_caller(ANONYMOUS, host)
        proved = self._cached_user(authorization)
        is_unknown = authorization and (proved is None or isinstance(authorization, ShownCertificate))
        if is_unknown and self._authenticator.lacks_acls:
            raise not_caught_up()
        if proved is None and (token := _bearer_token(authorization)) and self._authenticator.is_unverifiable(token):
            raise BadRequest(
                "This node cannot fetch the identity provider's keys.", "Retry, or run `nebula doctor`.", 503
            )
        if proved is None:
            problem = f"{'These credentials are not valid. ' * bool(authorization)}Sign in as a user of this cluster."
            raise CredentialsRequired(problem, "`nebula user` adds users and sets passwords.", 401)
        return http_caller(f"User:{proved.user}", host)

    # ── authorization ───────────────────────────────────────────────────────────────────────────────────────────────

    def sees(self, reader: Caller, resource: Resource, name: str) -> bool:
        """Whether the reader may know that this resource exists."""
        return self._authorizer.may(reader, Operation.DESCRIBE, resource, name)

    def sees_any(self, reader: Caller, resource: Resource) -> bool:
        """Whether the reader may see any resource of this type, existing or not."""
        return self._authorizer.somewhere(reader, Operation.DESCRIBE, resource)

    def sees_every(self, reader: Caller, resource: Resource) -> bool:
        """Whether the reader may see every resource of this type, existing or not."""
        return self._authorizer.everywhere(reader, Operation.DESCRIBE, resource)

    def sees_all(self, reader: Caller) -> bool:
        """Whether no topic or group is hidden from the reader, not even a deleted one."""
        return self.sees_every(reader, Resource.TOPIC) and self.sees_every(reader, Resource.GROUP)

    def sees_event(self, reader: Caller, event: Event | None) -> bool:
        """Whether the reader may know of all that an event names. The text of an action may name anything."""
        if event is None or event["kind"] == "console":
            return event is None or self.sees_all(reader)
        if event["kind"] == "group":
            return self.sees(reader, Resource.GROUP, event["group"] or "")
        topic = (event["group"] or "").rpartition("-")[0]  # empty for a node, and for the controller
        return not topic or self.sees(reader, Resource.TOPIC, topic)

    def visible_configs[Row](self, reader: Caller, resource: Resource, name: str, rows: list[Row]) -> list[Row]:
        return rows if self._authorizer.may(reader, Operation.DESCRIBE_CONFIGS, resource, name) else []

    def writes(self, reader: Caller, topic: str) -> bool:
        """Whether the reader may publish to this topic."""
        return self._authorizer.may(reader, Operation.WRITE, Resource.TOPIC, topic)

    def check(self, reader: Caller, operation: Operation, resource: Resource, name: str) -> None:
        """:raises BadRequest: the reader lacks this permission."""
        if not self._authorizer.may(reader, operation, resource, name):
            raise BadRequest(self._authorizer.denied(reader, operation, resource, name), "", 403, NotAuthorised.code)

    @contextmanager
    def without_suggestions(self, reader: Caller) -> Iterator[None]:
        """Suppress suggestions for misspelt names, for a reader who may not see everything."""
        try:
            yield
        except BadRequest as error:
            if error.status == 404 and not self.sees_all(reader):
                error.remedy = ""
            raise
