"""Exchange: what a mechanism does with the tokens of one login."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred

MAX_MESSAGE_BYTES = 1024
"""Bytes of a message that has a user's name in it. Each letter takes some 8 µs to check, and anybody may send the longest frame."""


class CredentialsRejected(Exception):
    """Authentication failed. The message is for the node's log; the client gets the same message for every cause."""

    def __init__(self, text: str, user: str = "") -> None:
        super().__init__(text)
        self.user = user
        """The user name that the client claimed."""


class Proved(NamedTuple):
    """The authenticated identity of a client."""

    user: str
    until_ms: int | None = None
    """When the proof ends, by the wall clock; None if it has no end of its own."""
    token: str = ""
    """The ID of the delegation token that was used; empty for other credentials."""
    key_id: str | None = None
    """The id of the identity provider's key that signed the bearer token; None for other credentials."""


class Reply(NamedTuple):
    """The server's reply to a SASL token."""

    token: bytes
    proved: Proved | None = None
    """Set by the last reply."""


class Exchange(Protocol):
    def answer(self, token: bytes) -> Reply | Deferred[Reply]:
        """Reply to the client's next token. :raises CredentialsRejected: (possibly through the Deferred) authentication
        has failed.
        """
