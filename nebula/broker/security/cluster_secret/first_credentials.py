"""The initial credentials of the user `admin`."""

from collections.abc import Callable, Sequence
from time import monotonic

from nebula.broker.security.clients.authentication import Authenticator
from nebula.broker.security.trust.secret import Secret, admin_password


class FirstCredentials:
    """Derives the password of `admin` from the cluster secret, until an operator sets another.

    After a rotation, the controller's leader replaces the password. Every node tracks the change, in case it becomes
    the leader.
    """

    def __init__(self, authenticator: Authenticator, leads: Callable[[], bool]) -> None:
        self._authenticator = authenticator
        self._leads_controller = leads
        self._obsolete_passwords: set[str] = set()
        """The passwords derived from previous secrets, which must be replaced."""
        self._current_password = ""
        self._checked_at, self._is_derived = float("-inf"), False
        """The time and the cached result of the last call to `has_derived_password`."""

    def changed(self, previous: Sequence[Secret], current: Sequence[Secret]) -> None:
        """Handle a change of the node's secrets."""
        self._current_password = admin_password(current[0])
        self._obsolete_passwords = (
            self._obsolete_passwords | {admin_password(each) for each in (*previous, *current)}
        ) - {self._current_password}
        self.tick()

    def tick(self) -> None:
        """Replace an obsolete password, if `admin` still has one. Called about once a second."""
        if self._obsolete_passwords:
            mechanisms = self._authenticator.first_with(self._obsolete_passwords)
            if not mechanisms:
                self._obsolete_passwords.clear()
            elif self._leads_controller():
                self._authenticator.replace_first(mechanisms, self._current_password)

    @property
    def pending(self) -> bool:
        """Whether a former password may still be valid."""
        return bool(self._obsolete_passwords)

    def has_derived_password(self, secrets: Sequence[Secret]) -> bool:
        """Whether `admin`'s password derives from one of these secrets.
        This takes milliseconds, so the result is cached for a second."""
        if monotonic() - self._checked_at >= 1:
            self._checked_at = monotonic()
            self._is_derived = bool(self._authenticator.first_with(map(admin_password, secrets)))
        return self._is_derived
