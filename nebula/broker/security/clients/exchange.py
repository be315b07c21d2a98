"""The interface of a SASL mechanism: the exchange of tokens in one authentication."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred

MAX_MESSAGE_BYTES = 1024
"""The maximum size of a message with a user name.
Checking takes about 8 µs per character, and the sender is unauthenticated."""


class CredentialsRejected(Exception):
    """Authentication failed. The message is for the node's log; the client gets the same message for every cause."""

    def __init__(self, text: str, user: str = "", matches: Callable[[bytes], bool] = lambda _key: False) -> None:
        super().__init__(text)
        self.user = user
        """The user name that the client claimed."""
        self.matches = matches
        """Returns whether the client has proved that it knows the password of a given stored key."""


class CredentialsUnverifiable(Exception):
    """The node cannot tell at present whether the credentials are valid, so the client must try again."""


class AuthenticatedUser(NamedTuple):
    """The authenticated identity of a client."""

    user: str
    until_ms: int | None = None
    """When the credential expires, in wall-clock time; None if it never does."""
    token: str = ""
    """The ID of the delegation token that was used; empty for other credentials."""
    key_id: str | None = None
    """The id of the identity provider's key that signed the bearer token; None for other credentials."""


class Reply(NamedTuple):
    """The server's reply to a SASL token."""

    token: bytes
    proved: AuthenticatedUser | None = None
    """Set by the last reply."""


class Exchange(Protocol):
    def answer(self, token: bytes) -> Reply | Deferred[Reply]:
        """Reply to the client's next token.

        :raises CredentialsRejected: (possibly through the Deferred) authentication has failed.
        :raises CredentialsUnverifiable: (through the Deferred) it has neither failed nor succeeded.
        """
