"""SASL/PLAIN (RFC 4616), and the queue in which its password checks and those of HTTP wait.

The client sends its password, so this requires TLS. Checking it against the SCRAM credential takes milliseconds on a
thread. Overload only makes a client wait, because Java's clients never retry a failed authentication (KIP-152):

1. The clients' addresses take turns, so a flood from one delays another's login by one check.
2. A password is hashed only once while it is valid, so a reconnection storm costs one check per user.
3. The lockout applies when a check has its turn, so the waiting guesses of a user who is locked out cost nothing.
4. A check leaves the queue when its connection closes, so the limit on connections bounds the queue.
"""

import hmac
import secrets
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, cast

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.process.clock import Clock
from nebula.broker.process.jobs import Job, JobRunner
from nebula.broker.process.turns import SlicedQueue
from nebula.broker.security.clients.exchange import MAX_MESSAGE_BYTES, AuthenticatedUser, CredentialsRejected, Reply
from nebula.broker.security.clients.passwords import stored_key
from nebula.cluster.access.users import SetCredential


class Checks:
    """Runs a node's password checks one at a time, off the reactor thread."""

    def __init__(self, jobs: JobRunner, clock: Clock) -> None:
        self._jobs = jobs
        self._time_slices = SlicedQueue(clock)
        self._waiting: dict[str, dict[Deferred[Any], Callable[[], object]]] = {}
        """The checks of each address, oldest first. The first address is next."""
        self._is_busy = False
        self._digest_key = secrets.token_bytes(32)
        self._verified: dict[SetCredential, bytes] = {}
        """A keyed digest of each password that has matched its credential."""

    def is_verified(self, password: str, credential: SetCredential) -> bool:
        """Whether this password has matched the credential before."""
        return hmac.compare_digest(self._digest(password), self._verified.get(credential, b""))

    def remember(self, password: str, credential: SetCredential) -> None:
        """Record that the password matches the credential."""
        self._verified[credential] = self._digest(password)

    def forget_revoked(self, credentials_of: Callable[[str], Mapping[str, SetCredential]]) -> None:
        """Forget the passwords that their users no longer have."""
        self._verified = {
            known: digest for known, digest in self._verified.items() if known in credentials_of(known.user).values()
        }

    def _digest(self, password: str) -> bytes:
        return hmac.digest(self._digest_key, password.encode(), "sha256")

    def compute[T](self, function: Callable[[], T]) -> Deferred[T]:
        """Run `function` on the thread."""
        outcome: Deferred[T] = Deferred()

        def job() -> Job[T]:
            yield
            return function()

        def done(result: T | None, error: BaseException | None) -> None:
            if error is not None:
                outcome.errback(error)
            else:
                outcome.callback(cast(T, result))

        self._jobs.run(job(), done)
        return outcome

    def enqueue[T](self, address: str, check: Callable[[], T | Deferred[T]]) -> Deferred[T]:
        """Call `check` when it is the turn of `address`, and fire with its result. Cancelling withdraws it."""
        outcome: Deferred[T] = Deferred(partial(self._withdraw, address))
        self._waiting.setdefault(address, {})[outcome] = check
        if not self._is_busy:
            self._run_next()
        return outcome

    def enqueue_computation[T](self, function: Callable[[], T]) -> Deferred[T]:
        """Run `function` on the thread. All such functions share one queue, which takes turns with the addresses."""
        return self.enqueue("", partial(self.compute, function))

    def _withdraw(self, address: str, outcome: Deferred[Any]) -> None:
        checks = self._waiting.get(address, {})
        if checks.pop(outcome, None) is not None and not checks:
            del self._waiting[address]

    def _run_next(self) -> None:
        self._is_busy = bool(self._waiting)
        if not self._is_busy:
            return
        address = next(iter(self._waiting))
        checks = self._waiting.pop(address)
        outcome = next(iter(checks))
        check = checks.pop(outcome)
        if checks:
            self._waiting[address] = checks
        maybeDeferred(check).addBoth(self._finished, outcome)

    def _finished(self, result: object, outcome: Deferred[Any]) -> None:
        self._is_busy = bool(self._waiting)
        if self._is_busy:
            self._time_slices.add(self._run_next)
        if outcome.called:  # cancelled
            return
        if isinstance(result, Failure):
            outcome.errback(result)
        else:
            outcome.callback(result)


class PlainExchange:
    """One PLAIN authentication: a single token, and an empty reply."""

    def __init__(self, credential: Callable[[str], SetCredential], checks: Checks, address: str = "") -> None:
        """`credential` returns a user's credential, or raises `CredentialsRejected` if the user is locked out."""
        self._credential = credential
        self._checks = checks
        self._address = address

    def answer(self, token: bytes) -> Deferred[Reply]:
        """Check the PLAIN message: an authorization ID (empty or the user), the user name and the password."""
        try:
            authorization_id, user, password = token.decode().split("\0")
        except ValueError:
            raise CredentialsRejected("the message is not valid for the PLAIN mechanism") from None
        if not user or not password or len(token) > MAX_MESSAGE_BYTES:
            raise CredentialsRejected("the user name or password is missing or too long")
        if authorization_id not in ("", user):
            raise CredentialsRejected(f"it requested to act as {authorization_id}", user)
        return self._checks.enqueue(self._address, partial(self._check, user, password))

    def _check(self, user: str, password: str) -> Reply | Deferred[Reply]:
        credential, accepted = self._credential(user), Reply(b"", AuthenticatedUser(user))
        if self._checks.is_verified(password, credential):
            return accepted

        def compare(key: bytes) -> Reply:
            matches = partial(hmac.compare_digest, key)
            # The password may have been changed meanwhile.
            if not matches(bytes.fromhex(credential.stored_key)) or self._credential(user) != credential:
                raise CredentialsRejected("invalid password or unknown user", user, matches)
            self._checks.remember(password, credential)
            return accepted

        return self._checks.compute(partial(stored_key, password, credential)).addCallback(compare)
