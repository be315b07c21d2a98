"""SCRAM (RFC 5802): the password itself is never sent, and the client learns that the broker knows it too.

A client with a delegation token appends ``tokenauth=true`` to its first message, and sends the token's ID as its name.
"""

import hashlib
import hmac
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, Protocol

from scramp import ScramException, ScramMechanism
from twisted.internet.defer import Deferred

from nebula.broker.security.clients.exchange import MAX_MESSAGE_BYTES, AuthenticatedUser, CredentialsRejected, Reply
from nebula.cluster.access.users import SetCredential
from nebula.wire.scram import HASHES, USUAL_SALT, is_refused

TOKEN_EXTENSION = ",tokenauth=true"


class TokenCredentials(Protocol):
    """The delegation token lookups that SCRAM needs."""

    def credential(self, token_id: str, mechanism: str) -> Deferred[SetCredential | None]:
        """The token's SCRAM credential; None if there is no such token."""

    def proved(self, token_id: str) -> AuthenticatedUser:
        """The identity that a token authenticates. :raises CredentialsRejected: the token has expired."""


class ClientFirstMessage(NamedTuple):
    """A client's first message, split around the user's name. The three parts together are the whole message."""

    before_name: str
    """The GS2 header, and ``n=``."""
    escaped_name: str
    after_name: str
    """The nonce and any extensions, with the comma before them."""

    @classmethod
    def parse(cls, message: str) -> ClientFirstMessage:
        """Split a message without validating it, which `scramp` does. A missing name is empty."""
        header, name_attribute, rest = message.partition(",n=")
        escaped_name, comma, attributes = rest.partition(",")
        return cls(header + name_attribute, escaped_name, comma + attributes)

    @property
    def name(self) -> str:
        return self.escaped_name.replace("=2C", ",").replace("=3D", "=")


class ScramExchange:
    """One SCRAM authentication. `scramp` checks the messages, the nonce and the proof."""

    def __init__(
        self, mechanism: str, credential: Callable[[str, str], SetCredential], tokens: TokenCredentials
    ) -> None:
        """`credential` must return one for any user and mechanism, fake if necessary, so that clients cannot learn
        which users exist.
        """
        self._mechanism = mechanism
        self._credential = credential
        self._tokens = tokens
        self._user = ""
        self._server = ScramMechanism(mechanism).make_server(self._look_up)
        self._begun = False
        self._expected: SetCredential | None = None
        """The credential against which the client's proof is verified."""
        self._token_credential: SetCredential | None = None
        self._by_token = False
        self._refused_name = ""
        """The user's name, if `scramp` refuses it."""
        self._auth_message = b""
        self._proof = b""
        """AuthMessage and ClientProof of RFC 5802, once the client has sent its final message."""

    def _look_up(self, user: str) -> tuple[bytes, bytes, bytes, int]:
        self._user = self._refused_name or user
        credential = self._token_credential or self._credential(self._user, self._mechanism)
        self._expected = credential
        salt = bytes.fromhex(credential.salt).ljust(USUAL_SALT)  # `_begin` sends the real salt
        stored_key = bytes.fromhex(credential.stored_key)
        server_key = bytes.fromhex(credential.server_key)
        return salt, stored_key, server_key, credential.iterations

    def answer(self, token: bytes) -> Reply | Deferred[Reply]:
        """Handle either of the client's two messages. :raises CredentialsRejected: (possibly as failure) it is invalid,
        or the proof is wrong.
        """
        if len(token) > MAX_MESSAGE_BYTES:
            raise CredentialsRejected("its message is too long", self._user)
        is_first = not self._begun
        self._begun = True
        with self._rejecting_errors():
            message = token.decode()
            if not is_first:
                return self._finish(message)
            if message.endswith(TOKEN_EXTENSION):
                return self._begin_by_token(message.removesuffix(TOKEN_EXTENSION))
            return self._begin(message)

    @contextmanager
    def _rejecting_errors(self) -> Iterator[None]:
        try:
            yield
        except (ScramException, ValueError) as error:
            # `scramp` replaces the error of a lookup, such as a lockout, with one of its own.
            reason = error.__cause__ if isinstance(error.__cause__, CredentialsRejected) else error
            raise CredentialsRejected(str(reason), self._user, self._matches) from None

    def _begin(self, message: str) -> Reply:
        first = ClientFirstMessage.parse(message)
        if is_refused(first.name):  # `scramp` sees another name, and the proof covers this one
            self._refused_name = first.name
            self._server.set_client_first(f"{first.before_name}user{first.after_name}")
            self._server.client_first_bare = f"n={first.escaped_name}{first.after_name}"
        else:
            self._server.set_client_first(message)
        assert self._expected is not None
        self._server.salt = b64encode(bytes.fromhex(self._expected.salt)).decode()
        return Reply(self._server.get_server_first().encode())

    def _begin_by_token(self, message: str) -> Deferred[Reply]:
        """`scramp` rejects extensions with names of several characters.
        So it gets the message without it, while the proof covers all of it."""
        self._by_token = True
        token_id = ClientFirstMessage.parse(message).escaped_name
        self._credential(token_id, self._mechanism)  # the lockout after repeated failures applies here too

        def on_credential(credential: SetCredential | None) -> Reply:
            self._token_credential = credential
            with self._rejecting_errors():
                reply = self._begin(message)
            if self._user != token_id:
                raise CredentialsRejected("it names two tokens", token_id)
            self._server.client_first_bare += TOKEN_EXTENSION
            return reply

        return self._tokens.credential(token_id, self._mechanism).addCallback(on_credential)

    def _matches(self, stored_key: bytes) -> bool:
        """Whether the client's proof is valid for this stored key (RFC 5802, section 3). The result grants nothing."""
        name = HASHES[self._mechanism]
        signature = hmac.digest(stored_key, self._auth_message, name)
        if len(self._proof) != len(signature):
            return False
        client_key = bytes(a ^ b for a, b in zip(self._proof, signature, strict=True))
        return hmac.compare_digest(hashlib.new(name, client_key).digest(), stored_key)

    def _finish(self, message: str) -> Reply:
        without_proof, _, proof = message.rpartition(",p=")
        self._auth_message = f"{self._server.client_first_bare},{self._server.server_first},{without_proof}".encode()
        with suppress(ValueError):  # `scramp` reports a malformed message
            self._proof = b64decode(proof, validate=True)
        nonce = next((part[2:] for part in message.split(",") if part.startswith("r=")), "")
        # librdkafka before 2.6.1 repeats its own part of the nonce. Kafka accepts that too.
        if nonce.endswith(str(self._server.nonce)):
            self._server.nonce = type(self._server.nonce)(nonce)
        self._server.set_client_final(message)
        if self._by_token:
            proved = self._tokens.proved(self._user)
        elif self._credential(self._user, self._mechanism) != self._expected:
            # A client may take its time for the proof.
            raise CredentialsRejected(
                "the password was changed or removed during authentication", self._user, self._matches
            )
        else:
            proved = AuthenticatedUser(self._user)
        return Reply(self._server.get_server_final().encode(), proved)
