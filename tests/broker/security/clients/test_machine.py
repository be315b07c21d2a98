"""One connection's way from its first frame to a principal:
every message at the wrong time, and some that are not valid."""

import json
from pathlib import Path

from scramp import ScramClient
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.connection_limits import ConnectionLimits
from nebula.broker.kafka.server import MAX_PENDING_UNAUTHENTICATED
from nebula.broker.security.clients import authentication
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.users import DropCredential
from nebula.wire import errors
from tests.broker.security.clients.client import (
    ALL_TOPICS,
    AUTHENTICATE,
    HANDSHAKE,
    METADATA,
    VERSIONS,
    LoginClient,
    request,
    use_fast_hashing,
)
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

HOUR_MS = 3_600_000


class Base(SynchronousTestCase):
    """A node that knows alice and bob."""

    def setUp(self) -> None:
        use_fast_hashing(self)
        self.node = ManualBroker(auth="on")
        self.node.submit(credential("alice", "secret"), credential("bob", "secret"))
        self.client = LoginClient(self.node)


class OrderTests(Base):
    """The permitted order of requests."""

    def test_the_usual_way(self) -> None:
        """If this fails, nobody can log in."""
        self.assertEqual(self.client.ask(VERSIONS, 0, {})["error_code"], 0)
        response = self.client.log_in()
        self.assertEqual((response["error_code"], response["session_lifetime_ms"]), (0, HOUR_MS))
        self.assertEqual(self.client.connection.principal, "User:alice")
        self.assertIn("topics", self.client.ask(METADATA, 1, ALL_TOPICS))
        self.assertEqual(self.client.logged, [])

    def test_audited(self) -> None:
        """If this fails, nobody can find out who logged in, or that somebody tried passwords;
        or a password is written down."""
        path = Path(self.mktemp())
        node = ManualBroker(auth="on", audit_log=str(path))
        node.submit(credential("alice", "secret"))
        for password in ("secret", "hunter2"):
            LoginClient(node).log_in("alice", password)
        rows = [json.loads(line) for line in path.read_text().splitlines()]
        self.assertEqual(
            [(row["event"], row["outcome"], row["from"]) for row in rows],
            [("login", "done", "10.0.0.3"), ("login", "refused", "10.0.0.3")],
        )
        self.assertEqual({row["who"] for row in rows}, {"User:alice"})
        self.assertNotIn("hunter2", path.read_text())

    def test_all_else_closes(self) -> None:
        """If this fails, a user without a password is served."""
        metadata, token = request(METADATA, 1, ALL_TOPICS), request(AUTHENTICATE, 2, {"auth_bytes": b"x"})
        chosen = request(HANDSHAKE, 1, {"mechanism": "SCRAM-SHA-256"})
        for frames in ([metadata], [token], [chosen, metadata], [chosen, chosen], [b"\0\0\0\1\0"]):
            client = LoginClient(self.node)
            answers = client.send(*frames, metadata)
            self.assertEqual((len(answers), client.closed, len(client.logged)), (len(frames) - 1, True, 1), frames)

    def test_a_request_after_the_last_token(self) -> None:
        """If this fails, a request that was sent along with a wrong password is carried out."""
        for password, count in (("secret", 2), ("wrong", 1)):
            client = LoginClient(self.node)
            last = request(AUTHENTICATE, 2, {"auth_bytes": client.final("alice", password)})
            self.assertEqual(len(client.send(last, request(METADATA, 1, ALL_TOPICS))), count, password)

    def test_another_mechanism_after_an_unknown_one(self) -> None:
        """If this fails, a client is not told which mechanisms there are."""
        response = self.client.ask(HANDSHAKE, 1, {"mechanism": "GSSAPI"})
        self.assertEqual(response["error_code"], errors.UNSUPPORTED_SASL_MECHANISM)
        self.assertIn("SCRAM-SHA-256", response["mechanisms"])
        self.assertEqual(self.client.log_in()["error_code"], 0)

    def test_without_logins(self) -> None:
        """If this fails, a client that wants to log in where nobody does hangs, or believes that it has."""
        client = LoginClient(ManualBroker())
        self.assertEqual(client.choose(), errors.ILLEGAL_SASL_STATE)
        self.assertEqual(client.token(b"x")["error_code"], errors.ILLEGAL_SASL_STATE)
        self.assertIn("topics", client.ask(METADATA, 1, ALL_TOPICS))

    def test_a_password_that_is_gone(self) -> None:
        """If this failed, a removed user would keep reading,
        or a change of another user's password would end the session."""
        changes = (DropCredential("alice", "SCRAM-SHA-256"), credential("alice", "another"))
        for change in changes:
            client = LoginClient(self.node)
            client.log_in()
            self.node.submit(credential("bob", "new"), credential("alice", "secret", "SCRAM-SHA-512"))
            self.assertIn("topics", client.ask(METADATA, 1, ALL_TOPICS))
            self.node.submit(change)
            self.assertEqual((client.send(request(METADATA, 1, ALL_TOPICS)), client.closed), ([], True))
            self.node.submit(credential("alice", "secret"))

    def test_old_clients(self) -> None:
        """If this fails, clients of before 2017 cannot log in: their tokens have no header."""
        for password in ("secret", "wrong"):
            client, scram = LoginClient(self.node), ScramClient(["SCRAM-SHA-256"], "alice", password)
            self.assertEqual(client.choose(version=0), 0)
            scram.set_server_first(client.bare(scram.get_client_first()))
            answer = client.bare(scram.get_client_final())
            if password == "wrong":
                self.node.step_on(authentication.DISCONNECT_DELAY_S)
                self.assertEqual((answer, client.closed), ("", True))
            else:
                scram.set_server_final(answer)
                self.assertIn("topics", client.ask(METADATA, 1, ALL_TOPICS))


class FailureTests(Base):
    """Failed authentication, and its responses."""

    def test_all_causes_look_alike(self) -> None:
        """If this fails, an unauthenticated client finds out which users exist."""
        results = []
        for user, password, mechanism in (
            ("alice", "wrong", "SCRAM-SHA-256"),
            ("nobody", "secret", "SCRAM-SHA-256"),
            ("alice", "secret", "SCRAM-SHA-512"),
        ):
            client = LoginClient(self.node)
            results.append(client.log_in(user, password, mechanism))
            self.assertEqual((client.closed, len(client.logged)), (False, 1))
            self.node.step_on(authentication.DISCONNECT_DELAY_S)
            self.assertTrue(client.closed)
        self.assertEqual(results[0]["error_code"], errors.SASL_AUTHENTICATION_FAILED)
        self.assertEqual(results, results[:1] * 3)

    def test_an_unknown_user_s_salt_stays(self) -> None:
        """If this fails, an unauthenticated client who asks twice finds out which users exist."""
        first = []
        for _ in range(2):
            client = LoginClient(self.node)
            client.choose()
            first.append(bytes(client.token(b"n,,n=nobody,r=abc")["auth_bytes"]).split(b",")[1:])
        self.assertEqual(first[0], first[1])

    def test_tokens_that_are_none(self) -> None:
        """If this failed, an invalid token would make the node log a traceback, or would be accepted."""
        for token in (b"", b"\xff", b"n,,n=alice", b"n,a=bob,n=alice,r=x", b"p=tls-unique,,n=alice,r=x", b"n,,n==,r=x"):
            client = LoginClient(self.node)
            client.choose()
            self.assertEqual(client.token(token)["error_code"], errors.SASL_AUTHENTICATION_FAILED, token)

    def test_large_frames(self) -> None:
        """If this fails, unauthenticated clients have the node take 100 MiB each."""
        self.client.send((authentication.MAX_FRAME + 1).to_bytes(4, "big"))
        self.assertTrue(self.client.closed)
        friend = LoginClient(self.node)
        friend.log_in()
        friend.send((authentication.MAX_FRAME + 1).to_bytes(4, "big"))
        self.assertFalse(friend.closed)

    def test_many_requests_at_once(self) -> None:
        """If this fails, unauthenticated clients send thousands of tiny requests at once,
        and heartbeats wait for the responses."""
        self.client.connection.dataReceived(request(VERSIONS, 0, {}) * 100)
        self.assertEqual(len(self.client.connection.row), MAX_PENDING_UNAUTHENTICATED)
        self.assertEqual(len(self.client.send()), 100)

    def test_unauthenticated_connections_are_evicted(self) -> None:
        """If this fails, unauthenticated clients who only ask for versions, again and again, keep clients out."""
        self.node.server.connections = ConnectionLimits(3, 3)
        friend, unauthenticated, other = (LoginClient(self.node) for _ in range(3))
        friend.log_in()
        for connection in (unauthenticated, other):
            connection.ask(VERSIONS, 0, {})
        late = LoginClient(self.node, "10.0.0.4")
        self.assertEqual([each.closed for each in (friend, unauthenticated, other, late)], [False, True, False, False])

    def test_a_connection_that_does_not_authenticate(self) -> None:
        """If this fails, connections of unauthenticated clients stay, and take the place of clients."""
        friend, gone = LoginClient(self.node), LoginClient(self.node)
        friend.log_in()
        gone.connection.connectionLost()
        self.node.step_on(authentication.AUTHENTICATION_TIMEOUT_S)
        self.assertEqual((self.client.closed, friend.closed, gone.closed), (True, False, False))


class SessionTests(Base):
    """Logins end, and are renewed."""

    def test_the_end(self) -> None:
        """If this fails, a user whose password was taken away is served indefinitely."""
        self.client.log_in()
        self.node.step_on(authentication.SESSION_S)
        self.assertFalse(self.client.closed)
        self.assertEqual(self.client.ask(METADATA, 1, ALL_TOPICS), {})
        self.assertTrue(self.client.closed)

    def test_again(self) -> None:
        """If this fails, clients lose their connections every hour (KIP-368)."""
        self.client.log_in()
        for seconds in (authentication.SESSION_S * 0.9, authentication.SESSION_S):
            self.node.step_on(seconds)
            self.assertEqual(self.client.log_in()["error_code"], 0)
            self.assertIn("topics", self.client.ask(METADATA, 1, ALL_TOPICS))

    def test_reauthentication_as_another_user(self) -> None:
        """If this failed, a connection could use one user's permissions after authenticating as another."""
        self.client.log_in()
        self.assertEqual(self.client.log_in("bob")["error_code"], errors.SASL_AUTHENTICATION_FAILED)
        self.assertEqual(self.client.ask(METADATA, 1, ALL_TOPICS), {})

    def test_a_proof_that_waits(self) -> None:
        """If this fails, a user who was removed gets in for another hour with each login that was begun before."""
        self.client.log_in()
        proof = self.client.final("alice", "secret")
        self.node.submit(DropCredential("alice", "SCRAM-SHA-256"))
        self.assertEqual(self.client.token(proof)["error_code"], errors.SASL_AUTHENTICATION_FAILED)

    def test_a_token_without_a_handshake(self) -> None:
        """If this fails, the node logs a traceback."""
        self.client.log_in()
        self.assertEqual(self.client.token(b"x")["error_code"], errors.ILLEGAL_SASL_STATE)

    def test_an_unfinished_reauthentication_does_not_prolong_a_session(self) -> None:
        """If this failed, a client could keep its session forever by sending only a handshake."""
        self.client.log_in()
        self.client.choose()
        self.node.step_on(authentication.SESSION_S)
        self.assertEqual((self.client.ask(METADATA, 1, ALL_TOPICS), self.client.closed), ({}, True))
