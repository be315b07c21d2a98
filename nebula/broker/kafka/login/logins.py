"""Logins: what all connections of a node share when their clients log in."""

from __future__ import annotations

import hmac
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.kafka.login.exchange import Exchange, LoginFailed, Proved
from nebula.broker.kafka.login.machine import Login
from nebula.broker.kafka.login.passwords import credential, fits
from nebula.broker.kafka.login.plain import PlainExchange
from nebula.broker.process.jobs import JobRunner
from nebula.cluster.access.users import SetCredential
from nebula.cluster.results import Result
from nebula.model import NebulaError, StartRefused
from nebula.wire.scram import HASHES, ITERATIONS

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import KafkaBroker
    from nebula.broker.kafka.login.bearer import Verifier

CAUGHT_UP_S = 5.0
"""How long a login waits for a node that has just started and does not know the users yet; less than clients wait."""


FIRST = "admin"
"""The name of the first user."""


class LoginClaim(NamedTuple):
    """Who logs in, or says so, and from where."""

    principal: str
    host: str


class Logins(ClusterListener):
    """The mechanisms of one node, and what they are checked with."""

    log = Logger()

    def __init__(self, broker: KafkaBroker, fetches: JobRunner, optional: bool = False) -> None:
        """:param fetches: waits for an identity provider.
        :param optional: may clients log in where they need not? So they can be changed one by one before they have to.
        :raises StartRefused: a setting is not valid.
        """
        self._broker = broker
        self.clock = broker.reactor
        self._failures = Failures(broker.reactor.seconds)
        self.checks = broker.checks
        self._verifier = self._bearers(fetches)
        self._rules = parse_rules(broker.settings.certificate_users)
        self.wall_ms = broker.wall_ms
        self._first_on_way = False
        """The first user is being made."""
        self._optional = optional
        self.served: set[Login] = set()
        """Those whose clients have logged in, and are connected."""
        broker.cluster.listen(self)

    def make_first(self, password: str) -> None:
        """Make the user `admin` if the cluster has no users. Clients that come meanwhile wait for it."""
        cluster = self._broker.cluster

        def made(outcome: Result) -> None:
            if "error" not in outcome:
                self.log.info("the cluster's first user is made: {user}", user=FIRST)
                cluster.submit(credential(FIRST, password, "SCRAM-SHA-512")).addErrback(failed)

        def failed(failure: Failure) -> None:
            failure.trap(NebulaError)
            text = "the first user, {user}, was not made: {error}. Start the node again"
            self.log.warn(text, user=FIRST, error=failure.getErrorMessage())

        def over(_none: None) -> None:
            self._first_on_way = False
            cluster.advanced()

        if not cluster.state.access.users.credentials:
            self._first_on_way = True
            made_by = cluster.submit(credential(FIRST, password, first=True))
            made_by.addCallbacks(made, failed).addBoth(over)

    def first_with(self, known: Iterable[str]) -> list[str]:
        """The mechanisms for which `admin` has one of these passwords."""
        mine, known = self._passwords(FIRST), list(known)
        return [mechanism for mechanism, made in mine.items() if any(fits(each, made) for each in known)]

    def replace_first(self, mechanisms: Iterable[str], password: str) -> None:
        """Give `admin` this password for these mechanisms. If that fails, whoever asks for it asks again."""
        for mechanism in mechanisms:
            replaced = self._broker.cluster.submit(credential(FIRST, password, mechanism))
            replaced.addErrback(lambda failure: failure.trap(NebulaError))

    def logins_changed(self) -> None:
        """A client whose password was changed or taken away has to log in again."""
        for login in [login for login in self.served if not login.is_valid]:
            login.end()

    def restored(self) -> None:
        self.logins_changed()

    def key_of(self, proved: Proved, mechanism: str) -> str:
        """What the password was checked with; nothing for logins without one, and for a token that ends before its login."""
        if proved.token:
            token = self._broker.tokens.living(proved.token)
            return token.id if token is not None and token.ends_ms >= (proved.until_ms or 0) else ""
        user = proved.user
        mine = self._passwords(user)
        found = mine.get(self._any_mechanism(user) if mechanism == "PLAIN" else mechanism)
        return found.stored_key if found is not None else ""

    def begin(self, connection: KafkaConnection) -> Login | None:
        """The login of a new connection; None if clients need not log in here."""
        guarded = self._broker.guarded
        return Login(connection, self, needed=guarded) if guarded or self._optional else None

    def _bearers(self, fetches: JobRunner) -> Verifier | None:
        """Who judges tokens; None if none are taken. :raises StartRefused: a setting is missing, or the keys cannot be had."""
        s = self._broker.settings
        given = {"oauth_keys": s.oauth_keys, "oauth_issuer": s.oauth_issuer, "oauth_audience": s.oauth_audience}
        missing = [name for name, value in given.items() if not value]
        if len(missing) == len(given):
            return None
        if missing:
            raise StartRefused(
                f"NEB-1206 {missing[0]} is missing: with {', '.join(given)} together tokens can be checked"
            )
        from nebula.broker.kafka.login.bearer import Verifier  # PyJWT takes long to import, and few nodes need it
        from nebula.broker.kafka.login.provider import Provider

        return Verifier(Provider(s.oauth_keys, fetches, self.clock.seconds), s.oauth_issuer, s.oauth_audience)

    def mechanisms(self, connection: KafkaConnection) -> dict[str, Callable[[], Exchange]]:
        """Those that a connection may use, by name. Passwords and tokens themselves are sent over TLS only."""
        from nebula.broker.kafka.login.scram import ScramExchange  # scramp takes long to import, and few nodes need it

        credential = partial(self.credential_for, connection.address)
        known: dict[str, Callable[[], Exchange]] = {
            name: partial(ScramExchange, name, credential, self._broker.tokens) for name in HASHES
        }
        if connection.certificate is not None:
            known["PLAIN"] = partial(self.plain, connection.address)
            verifier = self._verifier
            if verifier is not None:
                known["OAUTHBEARER"] = lambda: self._bearer(verifier)
        return known

    def plain(self, address: str) -> PlainExchange:
        """A login by the password itself, from there."""
        return PlainExchange(lambda user: self.credential_for(address, user, self._any_mechanism(user)), self.checks)

    def _bearer(self, verifier: Verifier) -> Exchange:
        from nebula.broker.kafka.login.bearer import BearerExchange

        return BearerExchange(verifier)

    def _any_mechanism(self, user: str) -> str:
        """One for which the user has a password."""
        return next(iter(sorted(self._passwords(user))), next(iter(HASHES)))

    def by_certificate(self, connection: KafkaConnection) -> Proved | None:
        """Who the client is by its certificate; None if it has shown none. :raises LoginFailed: the certificate names nobody."""
        certificate = connection.certificate() if connection.certificate is not None else None
        return user_of(certificate, self._rules) if certificate is not None else None

    def failed(self, address: str, mechanism: str, failure: LoginFailed) -> None:
        """Write it down, and count it."""
        self._failures.count(address, self._tried(failure.user))
        self._broker.audit.login(LoginClaim(f"User:{failure.user}", address), mechanism, str(failure))

    def succeeded(self, address: str, mechanism: str, user: str) -> None:
        """Write it down."""
        self._broker.audit.login(LoginClaim(f"User:{user}", address), mechanism)

    def credential_for(self, address: str, user: str, mechanism: str) -> SetCredential:
        """The user's credential, for somebody who logs in from there. :raises LoginFailed: they failed too often."""
        if self._failures.too_many(address, self._tried(user)):
            raise LoginFailed("it has failed too often, and has to wait", user)
        return self.credential(user, mechanism)

    def _tried(self, user: str) -> tuple[str, ...]:
        """What somebody tries to guess: the user's passwords as they are now."""
        return user, *(each.stored_key for each in self._passwords(user).values())

    def _passwords(self, user: str) -> dict[str, SetCredential]:
        """What the user's passwords are checked with, by mechanism; nothing for who has none."""
        return self._broker.cluster.state.access.users.credentials.get(user, {})

    def credential(self, user: str, mechanism: str) -> SetCredential:
        """What a user's password is checked with. Who has none is given a made-up one, which is always the same and fits no password."""
        users = self._broker.cluster.state.access.users
        found = self._passwords(user).get(mechanism)
        if found is not None:
            return found
        salt, stored, server = (
            hmac.digest(users.secret, f"{use} {mechanism} {user}".encode(), "sha256") for use in "abc"
        )
        return SetCredential(user, mechanism, ITERATIONS, salt.hex(), stored.hex(), server.hex())

    def informed(self) -> Deferred[bool]:
        """Fires once this node knows all users that its clients may have heard of: a user who was made at another node just now is
        not to be told that the password is wrong. False: the node does not know enough to judge."""
        cluster = self._broker.cluster
        caught_up = cluster.wait_until(lambda: cluster.caught_up and not self._first_on_way, CAUGHT_UP_S)
        return caught_up.addCallback(lambda _none: cluster.wait_for_seen_topics()).addCallback(
            lambda _none: cluster.caught_up
        )


# Users by certificate: which name in a client's certificate is the user's.
#
# A rule is written like the name itself, with ``{user}`` for the user: ``CN={user},OU=services`` or ``DNS={user}.clients.example``. Each
# part of a rule must fit one name of the certificate from its first letter to its last, and a certificate that fits no rule is refused.
# Rules see names that `cryptography` has parsed, never text in which a comma may belong to a name.

SUBJECT = {
    "CN": x509.NameOID.COMMON_NAME, "OU": x509.NameOID.ORGANIZATIONAL_UNIT_NAME, "O": x509.NameOID.ORGANIZATION_NAME,
    "UID": x509.NameOID.USER_ID, "EMAIL": x509.NameOID.EMAIL_ADDRESS,
}  # fmt: skip
OTHERS: dict[str, type[x509.DNSName] | type[x509.UniformResourceIdentifier]] = {
    "DNS": x509.DNSName, "URI": x509.UniformResourceIdentifier,
}  # fmt: skip
USER = "{user}"
NameRule = tuple[tuple[str, re.Pattern[str]], ...]


def parse_rules(texts: Sequence[str]) -> tuple[NameRule, ...]:
    """:raises StartRefused: a rule is not valid."""
    return tuple(map(_rule, texts))


def _rule(text: str) -> NameRule:
    parts = [part.strip().partition("=")[::2] for part in text.split(",")]
    if text.count(USER) != 1 or any(name not in (*SUBJECT, *OTHERS) or not value for name, value in parts):
        names = ", ".join((*SUBJECT, *OTHERS))
        raise StartRefused(f"NEB-1206 certificate_users: {text!r} is not like CN={USER},OU=services; names are {names}")
    return tuple((name, re.compile(re.escape(value).replace(re.escape(USER), "([^/,]+)"))) for name, value in parts)


def user_of(certificate: x509.Certificate, rules: Sequence[NameRule]) -> Proved:
    """Who a certificate belongs to. :raises LoginFailed: no rule fits."""
    for rule in rules:
        found = [_fit(pattern, _names(certificate, name)) for name, pattern in rule]
        if None not in found:
            (user,) = [group for groups in found if groups is not None for group in groups]
            return Proved(user, int(certificate.not_valid_after_utc.timestamp() * 1000))
    raise LoginFailed(f"no rule fits its certificate for {certificate.subject.rfc4514_string()[:200]}")


def _names(certificate: x509.Certificate, name: str) -> list[str]:
    if name in SUBJECT:
        return [str(each.value) for each in certificate.subject.get_attributes_for_oid(SUBJECT[name])]
    try:
        others = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [str(each) for each in others.get_values_for_type(OTHERS[name])]


def _fit(pattern: re.Pattern[str], names: list[str]) -> tuple[str, ...] | None:
    """What the only name that fits has for the user. Two that fit name two users: then nobody is meant."""
    fits = [match.groups() for match in map(pattern.fullmatch, names) if match is not None]
    return fits[0] if len(fits) == 1 else None


EACH, ALL = 10, 100
"""Failures a minute from one address: of one user, and of all."""
PERIOD_S = 60.0
MOST = 50_000
"""Names that are counted in a period: some megabytes. Beyond, only addresses that are known already are."""


class Failures:
    """Who fails to log in again and again from one address has to wait, even with the right password.

    The name counts with the address, so that one program with an old password does not lock out others on its machine. All names
    together count too, for whoever tries one password with many names.

    Each password has its own count. While it is replaced, a program that knows the new one already fails at nodes that do not: it must
    not have to wait once they do.

    Those of the present minute.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._counts: Counter[tuple[str, int]] = Counter()
        """By address and the hash of what was tried: whoever fails chooses how long the name is. 0 stands for all."""
        self._until = 0.0

    def count(self, address: str, tried: Hashable) -> None:
        """A login has failed. `tried` is the user, and which password that user has now."""
        self._renew()
        for key in {(address, 0), (address, hash(tried))}:
            if key in self._counts or len(self._counts) < MOST:
                self._counts[key] += 1

    def too_many(self, address: str, tried: Hashable) -> bool:
        """Has this user to wait?"""
        self._renew()
        return self._counts[address, hash(tried)] >= EACH or self._counts[address, 0] >= ALL

    def _renew(self) -> None:
        if self._seconds() >= self._until:
            self._counts.clear()
            self._until = self._seconds() + PERIOD_S
