"""The first user, lockouts, the identity provider's keys, and the authorizer's cache."""

import json
import urllib.request
from base64 import b64encode
from io import BytesIO
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.security.clients import authentication, bearer
from nebula.broker.security.clients.authorizer import requester
from nebula.broker.security.clients.exchange import CredentialsRejected, CredentialsUnverifiable
from nebula.broker.security.clients.passwords import StartRefused, read_password
from nebula.broker.security.clients.scram import ScramExchange
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.access.tokens import DelegationToken, MakeToken
from nebula.records.schedules import PREFIX as SCHEDULES_OF
from nebula.wire import errors
from tests.broker.kafka.api_case import ADMIN, ALICE, BOB, ApiTestCase
from tests.broker.security.clients.client import LoginClient
from tests.broker.security.clients.test_tokens import SECRET
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"

CLAIMS = {"exp": 2**33, "iss": "i", "aud": "a", "sub": "u"}


class AuthenticatorTests(ApiTestCase):
    auth = "on"

    @property
    def authenticator(self):
        return self.node.broker.authenticator

    def test_the_first_password_is_set_once(self):
        """If this failed, a node that starts with another password file would replace the administrator's password."""
        self.authenticator.make_first("first")
        self.authenticator.make_first("second")
        self.node.run()
        self.assertEqual(sorted(self.authenticator.first_with(["first"])), ["SCRAM-SHA-256", "SCRAM-SHA-512"])
        self.authenticator.replace_first(["SCRAM-SHA-256"], "new")
        self.node.run()
        self.assertEqual(self.authenticator.first_with(["other", "first"]), ["SCRAM-SHA-512"])

    def test_a_token_over_http_needs_its_password(self):
        """If this failed, a token's ID would suffice to act as its owner."""
        keys, token = self.node.broker.tokens, DelegationToken("id", ALICE, BOB, (), 0, 2000, 2000, SECRET.name)
        keys.secrets = lambda: (SECRET,)
        self.node.submit(MakeToken(token))
        password = b64encode(keys.password(token)).decode()
        self.assertEqual(self.authenticator.by_password("host", "id", password).proved.user, "alice")
        self.failureResultOf(self.authenticator.by_password("host", "id", password[:-1]), CredentialsRejected)
        self.now_ms = 2000
        self.failureResultOf(self.authenticator.by_password("host", "id", password), CredentialsRejected)
        self.failureResultOf(self.authenticator.by_bearer("token"), CredentialsRejected)

    def test_a_decision_applies_only_to_its_own_question(self):
        """If this failed, a cached permission would be granted to another user, address, operation or resource."""
        self.node.submit(
            AddRules((Rule(ALICE, "127.0.0.2", Operation.READ, Resource.TOPIC, Pattern.LITERAL, "t", True),))
        )
        authorizer, alice = self.node.broker.authorizer, Caller(None, host="/127.0.0.2", principal=ALICE)
        for *question, expected in (
            (alice, Operation.READ, Resource.TOPIC, True),
            (alice._replace(principal=BOB), Operation.READ, Resource.TOPIC, False),
            (alice._replace(principal=ADMIN), Operation.WRITE, Resource.TOPIC, True),
            (alice._replace(host="/127.0.0.3"), Operation.READ, Resource.TOPIC, False),
            (alice, Operation.WRITE, Resource.TOPIC, False),
            (alice, Operation.READ, Resource.GROUP, False),
        ):
            self.assertEqual(
                (authorizer.may(*question, "t"), authorizer.somewhere(*question)), (expected, expected), question
            )
        self.assertRaises(CallRefused, authorizer.require, alice, Operation.READ, Resource.TOPIC, "t", "u")

    def test_a_stale_node_serves_only_super_users(self):
        """If this failed, a node that misses ACL changes would honour revoked permissions."""
        self.allow(Operation.READ)
        may = self.node.broker.authorizer.may
        for self.node.cluster.is_stale, expected in ((False, [True, True]), (True, [False, True])):
            self.assertEqual(
                [
                    may(Caller(None, principal=principal), Operation.READ, Resource.TOPIC, "t")
                    for principal in (ALICE, ADMIN)
                ],
                expected,
            )

    def test_authentication_is_required_by_setting_or_by_the_cluster(self):
        """If this failed, a secured cluster would be open, or an open one would lock its clients out."""
        for self.auth, expected in (("auto", True), ("off", False)):
            self.start()
            self.assertFalse(self.node.broker.authorizer.enabled)
            self.node.broker.identity.auth_required = True
            self.assertEqual(self.node.broker.authorizer.enabled, expected)

    def test_only_a_schedule_topic_uses_the_acls_of_its_target(self):
        """If this failed, a similar name would give access, or an explained decision would differ from the real one."""
        authorizer, alice = self.node.broker.authorizer, Caller(None, principal=ALICE)
        for kind in (Resource.TOPIC, Resource.GROUP):
            self.allow(Operation.READ, "t", kind)
            for name, expected in ((SCHEDULES_OF + "t", kind is Resource.TOPIC), (f"x{SCHEDULES_OF}t", False)):
                self.assertEqual(authorizer.may(alice, Operation.READ, kind, name), expected)
                self.assertEqual(authorizer.verdict(requester(alice), Operation.READ, kind, name).allowed, expected)


class PasswordTests(SynchronousTestCase):
    def test_lockouts_per_user_and_per_address(self):
        """If this failed, passwords could be guessed without limit, or other clients would be locked out."""
        clock = Clock()
        failures = authentication.Failures(clock.seconds)
        for users in (["u"] * authentication.EACH, map(str, range(authentication.ALL))):
            for user in users:
                self.assertFalse(failures.too_many("here", "u"))
                failures.count("here", user)
            clock.advance(59)
            self.assertEqual((failures.too_many("here", "u"), failures.too_many("there", "u")), (True, False))
            clock.advance(1)

    def test_programs_with_old_passwords_lock_out_no_other(self):
        """If this failed, programs with old passwords would lock out every user of their machine,
        or guessing would be unlimited."""
        failures, guesses = authentication.Failures(Clock().seconds), 0
        for user in range(authentication.ALL):
            self.assertFalse(failures.too_many("here", "admin"))
            for _ in range(2 * authentication.ALL):
                guesses += not failures.too_many("here", user)
                failures.count("here", user)
        self.assertEqual((guesses, failures.too_many("here", "admin")), (190, True))

    def test_the_log_names_a_lockout(self):
        """If this failed, the log would show an internal error of the SCRAM library instead of the reason."""

        def locked_out(user, _mechanism):
            raise CredentialsRejected("too many failed attempts", user)

        exchange = ScramExchange("SCRAM-SHA-256", locked_out, None)
        rejected = self.assertRaises(CredentialsRejected, exchange.answer, b"n,,n=alice,r=x")
        self.assertEqual((str(rejected), rejected.user), ("too many failed attempts", "alice"))

    def test_a_missing_or_empty_password_file_is_refused(self):
        """If this failed, the administrator would get an empty password."""
        path = Path(self.mktemp())
        self.assertRaises(StartRefused, read_password, str(path))
        path.write_text("\nsecond line\n")
        self.assertRaises(StartRefused, read_password, str(path))
        path.write_text("secret\nsecond line\n")
        self.assertEqual(read_password(str(path)), "secret")


class ProviderTests(SynchronousTestCase):
    def setUp(self):
        self.key, self.path, self.clock = ec.derive_private_key(7, ec.SECP256R1()), Path(self.mktemp()), Clock()
        self.publish("old")
        self.provider = bearer.Provider(str(self.path), JobsAtOnce(), self.clock.seconds)

    def publish(self, key_id):
        public = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        self.path.write_text(
            json.dumps({"keys": [{**public, "kid": key_id}, {"kty": "oct", "k": "AAAA", "kid": "hmac"}]})
        )

    def knows(self, key_id, after_s):
        self.clock.advance(after_s)
        self.provider.tick()
        return self.provider.get(key_id) is not None

    def verify(self, key_id, claims=CLAIMS):
        token = jwt.encode(claims, self.key, "ES256", {"kid": key_id})
        return Deferred.fromCoroutine(bearer.Verifier(self.provider, "i", "a").verify(token))

    def test_keys_are_refreshed(self):
        """If this failed, a withdrawn key would stay valid, or an outage of the provider would lock all clients out."""
        self.path.unlink()
        self.assertEqual([self.knows("hmac", 0), self.knows("old", bearer.RENEWED_S)], [False, True])
        self.assertEqual([each["status"] for each in self.provider.problems("n1")], ["warn"])
        self.publish("new")
        self.assertTrue(self.knows("new", bearer.RETRY_S))
        self.assertEqual(list(self.provider.problems("n1")), [])
        self.publish("third")
        self.assertEqual([self.knows("new", bearer.RENEWED_S - 1), self.knows("new", 1)], [True, False])

    def test_an_unknown_key_waits_for_a_later_fetch(self):
        """If this failed, the first token of a new key would be refused, or each token would cause a fetch."""
        fetches = []
        self.patch(JobsAtOnce, "run", lambda *call, run=JobsAtOnce.run: fetches.append(lambda: run(*call)))
        self.clock.advance(bearer.AGAIN_S)
        forged = self.verify("forged")
        early, other = self.verify("new"), self.verify("forged")
        fetches.pop()()
        self.failureResultOf(forged, CredentialsRejected)
        self.publish("new")
        self.assertFalse(self.knows("new", bearer.AGAIN_S / 2) or fetches or early.called)
        self.knows("new", bearer.AGAIN_S / 2)
        fetches.pop()()
        self.assertEqual((self.successResultOf(early).user, fetches), ("u", []))
        self.failureResultOf(other, CredentialsRejected)

    def test_a_running_fetch_can_accept_a_token(self):
        """If this failed, the first clients of a node would wait for a slow provider twice, and give up."""
        fetches = []
        self.patch(JobsAtOnce, "run", lambda *call, run=JobsAtOnce.run: fetches.append(lambda: run(*call)))
        self.patch(bearer, "_read", lambda _location: self.path.read_bytes())
        self.provider = bearer.Provider("https://127.0.0.1/keys", JobsAtOnce(), self.clock.seconds)
        valid = self.verify("old")
        fetches.pop()()
        self.assertEqual(self.successResultOf(valid).user, "u")
        self.assertTrue(self.knows("old", bearer.AGAIN_S))
        self.assertEqual(fetches, [])

    def test_a_node_without_keys(self):
        """If this failed, a node that starts during an outage would refuse valid tokens, and `doctor` not say why."""
        self.patch(bearer, "_read", lambda _location: b"<html>")
        self.provider = bearer.Provider("https://127.0.0.1/keys", JobsAtOnce(), self.clock.seconds)
        self.clock.advance(bearer.AGAIN_S)
        self.failureResultOf(self.verify("old"), CredentialsUnverifiable)
        self.assertEqual([(each["kind"], each["status"]) for each in self.provider.problems("n1")], [("oauth", "bad")])
        self.patch(bearer, "_read", lambda _location: self.path.read_bytes())
        self.assertTrue(self.knows("old", bearer.RETRY_S))

    def test_all_claims_are_required(self):
        """If this failed, a token without an expiry, an issuer, an audience or a usable name would be accepted."""
        self.assertEqual(self.successResultOf(self.verify("old"))[:2], ("u", 1000 * 2**33))
        for name in CLAIMS:
            claims = {key: CLAIMS[key] for key in CLAIMS.keys() - {name}}
            self.failureResultOf(self.verify("old", claims), CredentialsRejected)
        for user in ("", "a\nb"):
            self.failureResultOf(self.verify("old", {**CLAIMS, "sub": user}), CredentialsRejected)

    def test_a_bearer_exchange_has_one_attempt_for_the_tokens_own_user(self):
        """If this failed, a client could name another user, or try tokens without a failure being counted."""
        token = jwt.encode(CLAIMS, self.key, "ES256", {"kid": "old"})
        valid, verifier = f"n,,\1auth=Bearer {token}\1\1".encode(), bearer.Verifier(self.provider, "i", "a")
        self.assertEqual(self.successResultOf(bearer.BearerExchange(verifier).answer(valid)).proved.user, "u")
        for right, wrong in ((b"n,,", b"n,a=admin,"), (b"Bearer", b"Basic"), (b"auth=", b"other=")):
            exchange = bearer.BearerExchange(verifier)
            self.assertIsNone(self.successResultOf(exchange.answer(valid.replace(right, wrong))).proved)
            self.failureResultOf(exchange.answer(valid), CredentialsRejected)

    def test_keys_are_accepted_only_over_https(self):
        """If this failed, a redirect could supply keys that were replaced in transit."""
        for scheme in ("https", "http"):
            response = BytesIO(self.path.read_bytes())
            response.url = f"{scheme}://127.0.0.1/keys"
            self.patch(urllib.request, "urlopen", lambda *_request, response=response, **_options: response)
            provider = bearer.Provider("https://127.0.0.1/keys", JobsAtOnce(), self.clock.seconds)
            self.assertEqual(provider.get("old") is not None, scheme == "https")


class ExchangeTests(ApiTestCase):
    auth = "on"

    def test_malformed_plain_messages(self):
        """If this failed, an empty or oversized password would be checked, or a client could act as another user."""
        exchange = self.node.broker.authenticator.plain("host")
        for message in (b"\0\0p", b"\0u\0", b"\0u\0" + b"p" * 2000, b"admin\0u\0p", b"u\0p"):
            self.assertRaises(CredentialsRejected, exchange.answer, message)

    def test_a_name_outside_saslprep_gets_a_challenge(self):
        """If this failed, a user whose name has an emoji could be created, and never authenticate."""
        client = LoginClient(self.node)
        client.choose()
        self.assert_ok(client.token("n,,n=\N{GRINNING FACE},r=nonce".encode()))

    def test_authentication_waits_for_the_users(self):
        """If this failed, a valid password would be refused by a node that has just started or lags behind."""
        cluster, seen = self.node.cluster, Deferred()
        cluster.caught_up, cluster.wait_for_seen_topics = False, lambda: seen
        informed = Deferred.fromCoroutine(self.node.broker.authenticator.informed())
        self.assertFalse(seen.callbacks)
        cluster.become_current()
        self.node.step_on()
        self.assertNoResult(informed)
        seen.callback(None)
        self.assertTrue(self.successResultOf(informed))

    def test_only_deciding_acls_count_as_used(self):
        """If this failed, an operator would be told that a needed ACL is unused, or creation would need no ACL."""
        self.allow(Operation.CREATE, "u")
        self.allow(Operation.READ)
        rows = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in "uv"]
        self.assert_errors(self.ask("CreateTopics", topics=rows, validate_only=True), errors.TOPIC_AUTHORIZATION_FAILED)
        self.assertEqual([rule.name for rule in self.node.broker.authorizer.needed], ["u"])
