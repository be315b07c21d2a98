"""Delegation tokens: creation, authentication and expiry."""

from base64 import b64encode
from functools import partial
from typing import Any

from scramp import ScramClient
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.apis.users import MAX_TOKEN_LIFETIME_MS, TOKEN_EXPIRY_MS
from nebula.broker.security.clients.passwords import credential
from nebula.broker.security.trust.secret import Secret
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.access.tokens import MAX_TOKENS_PER_OWNER, DelegationToken, DelegationTokens, MakeToken
from nebula.cluster.access.users import DropCredential
from nebula.cluster.state import ClusterState
from nebula.wire import errors
from tests.broker.security.clients.client import ALL_TOPICS, METADATA, LoginClient, use_fast_hashing
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier

TIER = "quick"

CREATE, RENEW, EXPIRE, DESCRIBE = (
    Api.CreateDelegationToken,
    Api.RenewDelegationToken,
    Api.ExpireDelegationToken,
    Api.DescribeDelegationToken,
)
SECRET = Secret(b"0123456789abcdef0123456789abcdef")
SIGN = ",tokenauth=true"


class Base(SynchronousTestCase):
    """A node of a secured cluster, and a client that is logged in as alice."""

    def setUp(self) -> None:
        use_fast_hashing(self)
        self.node = ManualBroker(auth="on")
        self.node.clock.wall_ms = lambda: int(self.node.clock.seconds() * 1000)  # type: ignore[method-assign]
        self.node.broker.tokens.secrets = lambda: (SECRET,)
        self.node.submit(credential("alice", "secret"), credential("bob", "secret"), credential("eve", "secret"))
        self.alice = self.client("alice")

    def client(self, user: str) -> LoginClient:
        """Return a client that has authenticated with the user's password."""
        client = LoginClient(self.node, tls=True)
        self.assertEqual(client.log_in(user)["error_code"], 0)
        return client

    def make(self, client: LoginClient | None = None, **fields: Any) -> dict[str, Any]:
        """A new token, or why there is none."""
        return (client or self.alice).ask(CREATE, 3, {"renewers": [], "max_lifetime_ms": -1, **fields})

    def log_in(
        self, token_id: str, password: bytes, client: LoginClient | None = None, first: str = ""
    ) -> dict[str, Any]:
        """Authenticate with a token, and return the response. `first` replaces the client's first message."""
        client = client or LoginClient(self.node, tls=True)
        scram = ScramClient(["SCRAM-SHA-256"], token_id, b64encode(password).decode())
        client.choose()
        message = first or scram.get_client_first() + SIGN
        scram.get_client_first() if first else None
        scram.client_first_bare += SIGN
        response = client.token(message.encode())
        if response["error_code"]:
            return response
        scram.set_server_first(bytes(response["auth_bytes"]).decode())
        return client.token(scram.get_client_final().encode())


class LoginTests(Base):
    """Authentication with a delegation token."""

    def test_a_token_logs_in_as_its_owner(self) -> None:
        """If this fails, programs cannot work for a user without the user's password,
        or do so for longer than the token lasts."""
        token = self.make(max_lifetime_ms=600_000)
        self.assertEqual((token["error_code"], token["principal_name"]), (0, "alice"))
        client = LoginClient(self.node, tls=True)
        response = self.log_in(token["token_id"], token["hmac"], client)
        self.assertEqual(response["error_code"], 0)
        self.assertLessEqual(response["session_lifetime_ms"], 600_000)
        self.assertEqual(client.connection.principal, "User:alice")
        self.assertIn("topics", client.ask(METADATA, 1, ALL_TOPICS))
        self.node.step_on(601)
        self.assertEqual(client.ask(METADATA, 1, ALL_TOPICS), {})
        self.assertNotEqual(self.log_in(token["token_id"], token["hmac"])["error_code"], 0)

    def test_authentication_without_the_tokens_secret(self) -> None:
        """If this fails, a user who knows a token's id, or has another token, logs in as its owner."""
        own_token, other = self.make(), self.make(self.client("eve"))
        for token_id, password in (
            (own_token["token_id"], b"wrong"),
            (own_token["token_id"], other["hmac"]),
            ("alice", b"secret"),
        ):
            self.assertEqual(self.log_in(token_id, password)["error_code"], errors.SASL_AUTHENTICATION_FAILED)
        plain = LoginClient(self.node, tls=True)
        self.assertNotEqual(plain.log_in(own_token["token_id"], b64encode(own_token["hmac"]).decode())["error_code"], 0)

    def test_two_names(self) -> None:
        """If this fails, a message that names two tokens is checked with one and logs in as the owner of the other."""
        own_token, other = self.make(self.client("eve")), self.make()
        for first in (
            f"n,a=,n={own_token['token_id']},n={other['token_id']},r=x{SIGN}",
            f"n,,n={other['token_id']},r=x,n={own_token['token_id']}{SIGN}",
            f"n,n={own_token['token_id']},n={other['token_id']},r=x{SIGN}",
            f"n,a=x,n={own_token['token_id']},r=x{SIGN}",
            SIGN,
            f"x{SIGN}",
        ):
            self.assertNotEqual(self.log_in("x", own_token["hmac"], first=first)["error_code"], 0, first)

    def test_a_token_that_is_ended(self) -> None:
        """If this fails, a token that got into wrong hands cannot be taken away,
        or only from those who are not connected."""
        for end in (
            lambda token: self.alice.ask(EXPIRE, 2, {"hmac": token["hmac"], "expiry_time_period_ms": -1}),
            lambda _token: self.node.submit(DropCredential("alice", "SCRAM-SHA-256")),
        ):
            token, client = self.make(), LoginClient(self.node, tls=True)
            self.assertEqual(self.log_in(token["token_id"], token["hmac"], client)["error_code"], 0)
            end(token)
            self.assertEqual(client.ask(METADATA, 1, ALL_TOPICS), {})
            self.assertNotEqual(self.log_in(token["token_id"], token["hmac"])["error_code"], 0)

    def test_a_secret_is_replaced(self) -> None:
        """If this fails, tokens end with the first step of a new secret, or outlive the secret."""
        token, new = self.make(), Secret(b"fedcba9876543210fedcba9876543210")
        for secrets, good in (((new, SECRET), True), ((new,), False)):
            self.node.broker.tokens.secrets = partial(tuple[Secret, ...], secrets)
            self.assertEqual(not self.log_in(token["token_id"], token["hmac"])["error_code"], good)


class CallTests(Base):
    """Create, renew, expire, describe."""

    def test_permission_to_create_a_token(self) -> None:
        """If this fails, a token gets further tokens and never ends, others on the way read it,
        or anybody has one for anybody."""
        token, client = self.make(), LoginClient(self.node, tls=True)
        self.log_in(token["token_id"], token["hmac"], client)
        open_ = LoginClient(self.node)
        open_.log_in()
        for refused in (client, open_):
            self.assertEqual(self.make(refused)["error_code"], errors.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
            described = refused.ask(DESCRIBE, 3, {"owners": None})
            self.assertEqual(described["error_code"], errors.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        bob: dict[str, Any] = {"owner_principal_type": "User", "owner_principal_name": "bob"}
        self.assertEqual(self.make(**bob)["error_code"], errors.DELEGATION_TOKEN_AUTHORIZATION_FAILED)
        rule = Rule("User:alice", "*", Operation.CREATE_TOKENS, Resource.USER, Pattern.LITERAL, "User:bob", True)
        self.node.submit(AddRules((rule,)))
        made = self.make(**bob)
        self.assertEqual((made["principal_name"], made["token_requester_principal_name"]), ("bob", "alice"))
        wrong = [{"principal_type": "Group", "principal_name": "x"}]
        self.assertEqual(self.make(renewers=wrong)["error_code"], errors.INVALID_PRINCIPAL_TYPE)
        self.node.broker.tokens.secrets = tuple
        self.assertEqual(self.make()["error_code"], errors.DELEGATION_TOKEN_AUTH_DISABLED)

    def test_unprivileged_requests_are_bounded(self) -> None:
        """If this fails, a user without any right fills the memory of all nodes with one request,
        or has all rights judged again."""
        version = self.node.cluster.state.access.version
        for renewers in (
            [{"principal_type": "User", "principal_name": "x" * 1000}],
            [{"principal_type": "User", "principal_name": "x"}] * 11,
        ):
            self.assertEqual(self.make(renewers=renewers)["error_code"], errors.INVALID_REQUEST)
        self.make()
        self.assertEqual(self.node.cluster.state.access.version, version)

    def test_renewed(self) -> None:
        """If this fails, a token ends though its renewer keeps it alive, or lives indefinitely, or others end it."""
        token = self.make(renewers=[{"principal_type": "User", "principal_name": "bob"}])
        self.assertEqual(token["max_timestamp_ms"] - token["issue_timestamp_ms"], MAX_TOKEN_LIFETIME_MS)
        self.assertEqual(token["expiry_timestamp_ms"] - token["issue_timestamp_ms"], TOKEN_EXPIRY_MS)
        bob, eve, now = self.client("bob"), self.client("eve"), self.node.wall_ms()
        for client, api, field, period, code, lasts in (
            (bob, RENEW, "renew_period_ms", 5000, 0, 5000),
            (eve, RENEW, "renew_period_ms", 5000, errors.DELEGATION_TOKEN_OWNER_MISMATCH, None),
            (eve, EXPIRE, "expiry_time_period_ms", -1, errors.DELEGATION_TOKEN_OWNER_MISMATCH, None),
            (bob, RENEW, "renew_period_ms", -1, 0, TOKEN_EXPIRY_MS),
            (bob, EXPIRE, "expiry_time_period_ms", 30 * MAX_TOKEN_LIFETIME_MS, 0, MAX_TOKEN_LIFETIME_MS),
            (bob, EXPIRE, "expiry_time_period_ms", 9000, 0, 9000),
        ):
            response = client.ask(api, 2, {"hmac": token["hmac"], field: period})
            self.assertEqual(response["error_code"], code)
            if lasts is not None:
                self.assertAlmostEqual(response["expiry_timestamp_ms"] - now, lasts, delta=5000)
        self.node.step_on(15)
        again = {"hmac": token["hmac"], "renew_period_ms": -1}
        self.assertEqual(bob.ask(RENEW, 2, again)["error_code"], errors.DELEGATION_TOKEN_EXPIRED)
        self.assertEqual(bob.ask(RENEW, 2, {**again, "hmac": b"x"})["error_code"], errors.DELEGATION_TOKEN_NOT_FOUND)

    def test_the_visibility_of_tokens(self) -> None:
        """If this fails, a user who may look at tokens can log in with them; or owners cannot see theirs."""
        own_token, other = self.make(), self.make(self.client("eve"))
        rule = Rule("User:eve", "*", Operation.DESCRIBE_TOKENS, Resource.USER, Pattern.LITERAL, "User:alice", True)
        self.node.submit(AddRules((rule,)))
        eve, bob = self.client("eve"), self.client("bob")
        rows = {row["token_id"]: row["hmac"] for row in eve.ask(DESCRIBE, 3, {"owners": None})["tokens"]}
        self.assertEqual(rows, {own_token["token_id"]: b"", other["token_id"]: other["hmac"]})
        self.assertEqual(bob.ask(DESCRIBE, 3, {"owners": None})["tokens"], [])
        owners = [{"principal_type": "User", "principal_name": "alice"}]
        self.assertEqual(
            [row["token_id"] for row in eve.ask(DESCRIBE, 3, {"owners": owners})["tokens"]], [own_token["token_id"]]
        )


class RegisterTests(SynchronousTestCase):
    """Tokens in the cluster state."""

    @in_tier("gate")
    def test_limits_and_snapshots(self) -> None:
        """If this fails, one user fills the memory of all nodes,
        or a restart forgets tokens or brings back those that were ended."""
        tokens = DelegationTokens()
        for number in range(MAX_TOKENS_PER_OWNER + 1):
            token = DelegationToken(f"{number:04}", "User:a", "User:a", ("User:b",), 5, 90, 10, "s")
            outcome = tokens.apply(MakeToken(token))
        self.assertEqual(outcome["kind"], "TooManyTokens")
        self.assertEqual(tokens.apply(MakeToken(token._replace(made_ms=10, ends_ms=20))), {})
        self.assertEqual(len(tokens.rows), 1)
        state = ClusterState("c")
        state.access.tokens = tokens
        self.assertEqual(ClusterState.decode(state.encode()).access.tokens.rows, tokens.rows)
