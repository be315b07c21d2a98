"""Exchange: what a mechanism does with the tokens of one login."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred

MAX_MESSAGE_BYTES = 1024
"""Bytes of a message that has a user's name in it. Each letter takes some 8 µs to check, and anybody may send the longest frame."""


class CredentialsRejected(Exception):
    """The client has not proved who it is. The text is for this node's log: the client is told the same for every cause."""

    def __init__(self, text: str, user: str = "") -> None:
        super().__init__(text)
        self.user = user
        """Who it says it is."""


class Proved(NamedTuple):
    """Who the client is."""

    user: str
    until_ms: int | None = None
    """When the proof ends, by the wall clock; None if it has no end of its own."""
    token: str = ""
    """The id of the delegation token that was used; empty for other logins."""
    key_id: str | None = None
    """The id of the identity provider's key that signed the bearer token; None for other credentials."""


class Reply(NamedTuple):
    """What the client's token is answered with."""

    token: bytes
    proved: Proved | None = None
    """Set by the last reply."""


class Exchange(Protocol):
    def answer(self, token: bytes) -> Reply | Deferred[Reply]:
        """The reply to the client's next token. :raises CredentialsRejected: (perhaps as failure) that ends the login."""
