"""Parsers of authentication tokens, sealed datagrams, consumers' subscriptions, and browsers' requests."""

import json
import random
import time
from collections.abc import Callable
from urllib.parse import parse_qs

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from scramp import ScramClient, ScramMechanism
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from nebula.broker.admin.search import parse_search
from nebula.broker.admin.tables import page_of
from nebula.broker.security.clients.bearer import BearerExchange, Verifier
from nebula.broker.security.clients.exchange import AuthenticatedUser, CredentialsRejected, Reply
from nebula.broker.security.clients.passwords import credential
from nebula.broker.security.clients.plain import PlainExchange
from nebula.broker.security.clients.scram import TOKEN_EXTENSION, ScramExchange
from nebula.cluster.access.users import SetCredential
from nebula.cluster.groups.classic.member import topics_of
from nebula.gossip.seal import Seal
from tests.support.fuzzing.inputs import Parser

KEY = ec.generate_private_key(ec.SECP256R1())
SCRAM = "SCRAM-SHA-256"
ALICE = credential("alice", "secret")


class AnyPassword:
    """Stands for the queue of password checks: here only the token is of interest."""

    def enqueue(self, _address: str, check: Callable[[], Reply]) -> Reply:
        return check()

    def is_verified(self, _password: str, _known: SetCredential) -> bool:
        return True


class OneToken:
    """One delegation token of alice, with her password."""

    def credential(self, token_id: str, _mechanism: str) -> Deferred[SetCredential | None]:
        """Return the credential of the token "t"."""
        return succeed(ALICE if token_id == "t" else None)

    def proved(self, _token_id: str) -> AuthenticatedUser:
        """Whom it stands for."""
        return AuthenticatedUser("alice")


class OneKey:
    """A provider's."""

    key = jwt.PyJWK(json.loads(jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key())), "ES256")
    error = ""

    def reloaded(self, _key_id: str) -> Deferred[None]:
        return succeed(None)

    def get(self, key_id: str) -> jwt.PyJWK | None:
        """Return the key with the ID "k"."""
        return self.key if key_id == "k" else None


class Scram:
    """One login with a server's part of the nonce that is always the same."""

    def __init__(self) -> None:
        self._exchange = ScramExchange(SCRAM, lambda _user, _mechanism: ALICE, OneToken())
        self._exchange._server = ScramMechanism(SCRAM).make_server(self._exchange._look_up, s_nonce="s")

    def answer(self, token: bytes) -> bytes:
        """Return the response to the client. :raises CredentialsRejected: there is none."""
        return _result(maybeDeferred(self._exchange.answer, token)).token


def _result(reply: Deferred[Reply]) -> Reply:
    """Return or raise the result of a reply that has not had to wait."""
    replies: list[Reply] = []
    failures: list[Failure] = []
    reply.addCallbacks(replies.append, failures.append)
    for failure in failures:
        failure.raiseException()
    return replies[0]


def _scram(data: bytes) -> None:
    """Both messages of a client, with a line between them."""
    first, _, final = data.partition(b"\n")
    exchange = Scram()
    exchange.answer(first)
    exchange.answer(final)


def _dialogue(name: str, more: str = "") -> bytes:
    """Return the messages of a client that knows the password."""
    client = ScramClient([SCRAM], name, "secret", c_nonce="c")
    first = (client.get_client_first() + more).encode()
    client.client_first_bare += more
    client.set_server_first(Scram().answer(first).decode())
    return first + b"\n" + client.get_client_final().encode()


def _plain(data: bytes) -> None:
    PlainExchange(lambda _user: ALICE, AnyPassword()).answer(data)  # type: ignore[arg-type]


def _bearer() -> Parser:
    verifier = Verifier(OneKey(), "i", "a")
    token = jwt.encode({"sub": "alice", "iss": "i", "aud": "a", "exp": time.time() + 1e6}, KEY, "ES256", {"kid": "k"})
    return Parser(
        lambda data: _result(BearerExchange(verifier).answer(data)), [f"n,,\1auth=Bearer {token}\1\1".encode()]
    )


def _seal() -> Callable[[bytes], object]:
    seal = Seal([b"k" * 32], "n1", 1, random.Random(1))
    return lambda data: seal.open(data, 0.0)


def _question(data: bytes) -> None:
    """The parameters of a search and of a table, as a URL has them."""
    query = parse_qs(data.decode("latin-1"))
    page_of([], 0, query)
    parse_search(query, 3, 1_000_000)


LOGINS = {
    "scram": Parser(_scram, [_dialogue("alice"), _dialogue("t", TOKEN_EXTENSION)], (CredentialsRejected,)),
    "plain": Parser(_plain, [b"\0alice\0secret", b"alice\0alice\0secret"], (CredentialsRejected,)),
    "bearer": _bearer(),
    "sealed": Parser(_seal(), [Seal([b"k" * 32], "n2", 1, random.Random(2)).close(b"ping")]),
    "subscription": Parser(topics_of, [b"\0\3\0\0\0\2\0\1a\0\2bc\xff\xff\xff\xff\0\0\0\0\xff\xff\xff\xff\xff\xff"]),
    "question": Parser(_question,
        [b"rows=30&page=2&from=-600&to=1e9&partition=2&key=id=7&limit=10&offset=5&order=oldest"]),
}  # fmt: skip
