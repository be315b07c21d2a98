"""Passwords over TLS, tokens of an identity provider, certificates, and lockouts."""

import hmac
import json
import time
import urllib.request
from base64 import urlsafe_b64encode
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from unittest import mock

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from scramp import ScramClient
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients import authentication
from nebula.broker.security.clients.authentication import parse_rules, user_of
from nebula.broker.security.clients.bearer import Provider, Verifier, parse
from nebula.broker.security.clients.exchange import CredentialsRejected
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.access.users import DropCredential
from nebula.model import StartRefused
from nebula.records.record import build_batch
from nebula.wire import errors
from nebula.wire.scram import HASHES
from tests.broker.security.clients.client import (
    ALL_TOPICS,
    AUTHENTICATE,
    METADATA,
    LoginClient,
    request,
    use_fast_hashing,
)
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"

KEY = rsa.generate_private_key(65537, 2048)
CLAIMS = {"sub": "alice", "iss": "https://id.example", "aud": "nebula"}


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


class PasswordTests(SynchronousTestCase):
    """PLAIN, and limits of failures."""

    def setUp(self) -> None:
        use_fast_hashing(self)
        self.node = ManualBroker(auth="on")
        self.node.submit(credential("alice", "secret"), credential("bob", "secret", "SCRAM-SHA-512"))

    def code(self, token: bytes, address: str = "10.0.0.3") -> int:
        client = LoginClient(self.node, address, tls=True)
        self.assertEqual(client.choose("PLAIN"), 0)
        return int(client.token(token)["error_code"])

    def test_plain(self) -> None:
        """If this fails, clients that know only PLAIN cannot log in, or log in as somebody else."""
        for token in (b"\0alice\0secret", b"alice\0alice\0secret", b"\0bob\0secret"):
            self.assertEqual(self.code(token), 0, token)
        for token in (b"\0alice\0wrong", b"\0eve\0secret", b"bob\0alice\0secret", b"\0alice\0", b"alice", b"\0\0\0\0"):
            self.assertEqual(self.code(token), errors.SASL_AUTHENTICATION_FAILED, token)

    def test_a_repeated_nonce(self) -> None:
        """If this fails, kcat and other programs with a librdkafka before 2.6.1 cannot log in, or the node takes a
        nonce that is not its own."""
        for sent, code in (
            ("{own}{whole}", 0),
            ("{whole}{own}", errors.SASL_AUTHENTICATION_FAILED),
            ("{own}", errors.SASL_AUTHENTICATION_FAILED),
        ):
            client, scram = LoginClient(self.node, tls=True), ScramClient(["SCRAM-SHA-256"], "alice", "secret")
            client.choose()
            scram.set_server_first(bytes(client.token(scram.get_client_first().encode())["auth_bytes"]).decode())
            scram.nonce = sent.format(own=scram.c_nonce, whole=scram.nonce)
            self.assertEqual(client.token(scram.get_client_final().encode())["error_code"], code, sent)

    def test_only_over_tls(self) -> None:
        """If this fails, clients send passwords and tokens that everybody on the way can read."""
        self.assertEqual(LoginClient(self.node).choose("PLAIN"), errors.UNSUPPORTED_SASL_MECHANISM)

    def test_nothing_is_looked_at_meanwhile(self) -> None:
        """If this failed, a request that directly follows a password would be executed before the password is
        checked."""
        for password, answers in (("secret", 2), ("wrong", 1), ("secret", 1)):
            self.node.submit(credential("alice", "secret"))  # so that it is not remembered
            client, held = LoginClient(self.node, tls=True), list[Callable[[], object]]()
            client.choose("PLAIN")
            with mock.patch.object(
                JobsAtOnce, "run", lambda _self, *job, run=JobsAtOnce.run: held.append(partial(run, _self, *job))
            ):
                token = request(AUTHENTICATE, 2, {"auth_bytes": f"\0alice\0{password}".encode()})
                self.assertEqual(client.send(token, request(METADATA, 1, ALL_TOPICS)), [])
            if (password, answers) == ("secret", 1):
                self.node.submit(DropCredential("alice", "SCRAM-SHA-256"))
            held.pop()()
            self.assertEqual(len(client.send()), answers, password)

    def test_long_names(self) -> None:
        """If this fails, an unauthenticated client's one frame with a name of 60,000 letters keeps the node busy for
        half a second."""
        client = LoginClient(self.node)
        client.choose()
        response = client.token(b"n,,n=" + b"a" * 60_000 + b",r=x")
        self.assertEqual(response["error_code"], errors.SASL_AUTHENTICATION_FAILED)

    def test_repeated_failures(self) -> None:
        """If this fails, a user tries passwords as fast as the network carries them;
        or one old password locks out a whole machine."""
        for _ in range(authentication.EACH):
            self.code(b"\0alice\0wrong")
        self.assertEqual(self.code(b"\0alice\0secret"), errors.SASL_AUTHENTICATION_FAILED)
        scram = LoginClient(self.node)
        scram.choose()
        self.assertEqual(scram.token(b"n,,n=alice,r=x")["error_code"], errors.SASL_AUTHENTICATION_FAILED)
        self.assertEqual((self.code(b"\0bob\0secret"), self.code(b"\0alice\0secret", "10.0.0.4")), (0, 0))
        self.node.step_on(authentication.PERIOD_S)
        self.assertEqual(self.code(b"\0alice\0secret"), 0)

    def test_the_next_password_was_no_guess(self) -> None:
        """If this failed, a user who uses a new password before every node has it would be locked out for a minute."""
        for _ in range(authentication.EACH):
            self.code(b"\0alice\0next")
        self.node.submit(credential("alice", "next"))
        self.assertEqual(self.code(b"\0alice\0next"), 0)

    def set_with_one_salt(self, *passwords: str) -> None:
        with mock.patch("secrets.token_bytes", bytes):
            commands = [credential("alice", password, hash_name) for password in passwords for hash_name in HASHES]
        self.node.submit(*commands)

    def is_accepted(self, mechanism: str, password: str) -> bool:
        if mechanism == "PLAIN":
            return not self.code(f"\0alice\0{password}".encode())
        return not LoginClient(self.node).log_in("alice", password, mechanism)["error_code"]

    def test_the_previous_password_is_no_guess(self) -> None:
        """If this failed, the previous password would be accepted, lock out clients with the new one,
        or allow further guesses."""
        self.set_with_one_salt("oldest", "old", "new", "new")
        for mechanism in ("PLAIN", *HASHES):
            for _ in range(authentication.EACH):
                self.assertEqual(
                    [self.is_accepted(mechanism, password) for password in ("old", "new", "oldest")],
                    [False, True, False],
                )
            self.assertFalse(self.is_accepted("PLAIN", "new"), mechanism)
            self.node.step_on(authentication.PERIOD_S)

    def test_a_removed_user_has_no_previous_password(self) -> None:
        """If this failed, a node would keep the keys of removed users."""
        self.set_with_one_salt("old", "new")
        self.node.submit(*(DropCredential("alice", hash_name) for hash_name in HASHES))
        self.assertEqual(self.node.cluster.state.access.users.previous_keys, {})

    def test_removing_a_sha_512_password_ends_its_sessions(self) -> None:
        """If this failed, only passwords of the default mechanism could be revoked."""
        plain, scram = clients = [LoginClient(self.node, tls=True) for _ in range(2)]
        plain.choose("PLAIN")
        responses = plain.token(b"\0bob\0secret"), scram.log_in("bob", "secret", "SCRAM-SHA-512")
        self.assertEqual([response["error_code"] for response in responses], [errors.NONE] * 2)
        self.node.submit(DropCredential("bob", "SCRAM-SHA-512"))
        self.assertEqual([client.ask(METADATA, 1, ALL_TOPICS) for client in clients], [{}, {}])


class TokenTests(SynchronousTestCase):
    """OAUTHBEARER."""

    def setUp(self) -> None:
        keys = {"keys": [{**json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(KEY.public_key())), "kid": "k1"}]}
        self.path = self.mktemp()
        with open(self.path, "w") as file:
            json.dump(keys, file)
        self.settings = {
            "oauth_keys": self.path,
            "oauth_issuer": CLAIMS["iss"],
            "oauth_audience": CLAIMS["aud"],
            "auth": "on",
        }

    def test_each_way_to_forge(self) -> None:
        """If this fails, a user who writes a token is served."""
        now = time.time()
        good, other = {**CLAIMS, "exp": now + 600}, rsa.generate_private_key(65537, 2048)
        public = KEY.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        signed = jwt.encode(good, KEY, "RS256", {"kid": "k1"})
        head, body, signature = signed.split(".")
        admin = _base64(json.dumps({**good, "sub": "admin"}).encode())
        shared = f"{_base64(json.dumps({'alg': 'HS256', 'kid': 'k1'}).encode())}.{body}"
        forged = {
            "another key": jwt.encode(good, other, "RS256", {"kid": "k1"}),
            "no signature": jwt.encode(good, "", "none", {"kid": "k1"}),
            "the public key as a secret": f"{shared}.{_base64(hmac.digest(public, shared.encode(), 'sha256'))}",
            "another user": f"{head}.{admin}.{signature}", "cut": f"{head}.{body}.", "nothing": "",
            "no key named": jwt.encode(good, KEY, "RS256"),
            "over": jwt.encode({**good, "exp": now - 60}, KEY, "RS256", {"kid": "k1"}),
            **{
                f"no {name}": jwt.encode({k: v for k, v in good.items() if k != name}, KEY, "RS256", {"kid": "k1"})
                for name in good
            },
            **{
                f"wrong {name}": jwt.encode({**good, name: "x"}, KEY, "RS256", {"kid": "k1"}) for name in ("iss", "aud")
            },
        }  # fmt: skip
        node = ManualBroker(**self.settings)
        for forgery, token in forged.items():
            client = LoginClient(node, tls=True)
            client.choose("OAUTHBEARER")
            response = client.token(f"n,,\1auth=Bearer {token}\1\1".encode())
            self.assertEqual(
                (response["error_code"], bytes(response["auth_bytes"])), (0, b'{"status": "invalid_token"}'), forgery
            )
            self.assertEqual(client.token(b"\1")["error_code"], errors.SASL_AUTHENTICATION_FAILED, forgery)
        client = LoginClient(node, tls=True)
        client.choose("OAUTHBEARER")
        client.token(f"n,,\1auth=Bearer {signed}\1\1".encode())
        self.assertEqual(client.connection.principal, "User:alice")

    def test_a_provider_that_names_no_algorithm(self) -> None:
        """If this failed, nobody could log in whose provider leaves `alg` out of its keys and signs
        otherwise than by RS256, or PyJWT 3 would refuse the plain key."""
        used_keys, decode = [], jwt.decode
        self.patch(jwt, "decode", lambda *given, **more: used_keys.append(given[1]) or decode(*given, **more))
        with open(self.path, "rb") as file:
            keys = parse(b"\xef\xbb\xbf" + file.read())
        good = {**CLAIMS, "exp": time.time() + 600}
        for algorithm in ("RS256", "RS512", "PS384"):
            token = jwt.encode(good, KEY, algorithm, {"kid": "k1"})
            verified = Verifier(keys, CLAIMS["iss"], CLAIMS["aud"]).verify(token)
            self.assertEqual(self.successResultOf(verified).user, "alice")
        self.assertEqual({type(key) for key in used_keys}, {jwt.PyJWK})

    def test_the_request_to_the_identity_provider(self) -> None:
        """If this failed, firewalls that refuse Python's own name would leave the node without keys."""
        requests: list[Any] = []
        self.patch(urllib.request, "urlopen", lambda request, **_more: requests.append(request))
        Provider("https://id.example/keys", JobsAtOnce(), lambda: 0.0)
        self.assertTrue(requests[0].get_header("User-agent").startswith("nebula/"))

    def test_nothing_by_default(self) -> None:
        """If this fails, a node that knows no identity provider takes any token."""
        client = LoginClient(ManualBroker(auth="on"), tls=True)
        self.assertEqual(client.choose("OAUTHBEARER"), errors.UNSUPPORTED_SASL_MECHANISM)

    def test_half_a_configuration(self) -> None:
        """If this fails, a node starts without knowing whose tokens it may take."""
        for name, value in (
            ("oauth_keys", ""),
            ("oauth_issuer", ""),
            ("oauth_audience", ""),
            ("oauth_keys", "http://x"),
        ):
            self.assertRaises(StartRefused, ManualBroker, **{**self.settings, name: value})
        with open(self.path, "w") as file:
            file.write("{}")
        self.assertRaises(StartRefused, ManualBroker, **self.settings)


def certificate(*subject: tuple[x509.ObjectIdentifier, str], dns: tuple[str, ...] = ()) -> x509.Certificate:
    """Return a certificate that expires in an hour."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(*attribute) for attribute in subject])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(now).not_valid_after(now + timedelta(hours=1))
    if dns:
        builder = builder.add_extension(
            x509.SubjectAlternativeName([x509.DNSName(dns_name) for dns_name in dns]), False
        )
    return builder.sign(key, SHA256())


class CertificateTests(SynchronousTestCase):
    """Clients that show a certificate."""

    def test_rules(self) -> None:
        """If this fails, a certificate for one user is taken for another's,
        because a name has a comma or only begins alike."""
        cn, ou = x509.NameOID.COMMON_NAME, x509.NameOID.ORGANIZATIONAL_UNIT_NAME
        alice = certificate((cn, "alice"), (ou, "services"), dns=("alice.clients.example", "other.example"))
        cases: tuple[tuple[str, x509.Certificate, str | None], ...] = (
            ("CN={user}", alice, "alice"),
            ("CN={user},OU=services", alice, "alice"),
            ("CN={user},OU=service", alice, None),
            ("DNS={user}.clients.example", alice, "alice"),
            ("DNS={user}.example", certificate(dns=("a.example", "b.example")), None),
            ("CN={user},OU=services", certificate((cn, "admin,OU=services")), None),
            ("CN={user}", certificate((cn, "admin,OU=services")), None),
            ("CN={user}", certificate((cn, "a"), (cn, "b")), None),
            ("CN={user}", certificate(), None),
            ("DNS={user}.clients.example", certificate(dns=("a.clients.example.org", "a.clients-example")), None),
            ("CN=app-{user}", certificate((cn, "my-app-admin")), None),
            ("CN=app-{user}", certificate((cn, "app-a/admin")), None),
        )
        for rule, certificate_shown, user in cases:
            if user is None:
                self.assertRaises(CredentialsRejected, user_of, certificate_shown, parse_rules([rule]))
            else:
                self.assertEqual(user_of(certificate_shown, parse_rules([rule])).user, user)
        for bad in ("CN=alice", "CN={user},X=1", "{user}", "CN={user},OU={user}", ""):
            self.assertRaises(StartRefused, parse_rules, [bad])

    def test_served_without_a_login(self) -> None:
        """If this fails, a certificate is not enough, or one that names nobody is."""
        node = ManualBroker(auth="on")
        certificate_shown: dict[str, Any] = {
            "alice": certificate((x509.NameOID.COMMON_NAME, "alice")),
            "": certificate(),
        }
        for user, each in certificate_shown.items():
            client = LoginClient(node, tls=True, certificate=each)
            response = client.ask(METADATA, 1, ALL_TOPICS)
            self.assertEqual(("topics" in response, client.closed), (bool(user), not user))
            self.assertEqual(client.connection.principal, f"User:{user}" if user else "User:ANONYMOUS")

    def test_another_user_on_the_same_connection(self) -> None:
        """If this fails, a client that showed alice's certificate, and then logs in as bob,
        publishes with alice's rights."""
        node = ManualBroker(auth="on")
        node.create("orders")
        rule = Rule("User:alice", "*", Operation.WRITE, Resource.TOPIC, Pattern.LITERAL, "orders", True)
        node.submit(credential("bob", "secret"), AddRules((rule,)))
        client = LoginClient(node, tls=True, certificate=certificate((x509.NameOID.COMMON_NAME, "alice")))
        data = [{"index": 0, "records": build_batch([(None, b"x", (), 1000)])}]
        body = {"acks": -1, "timeout_ms": 1000, "topic_data": [{"name": "orders", "partition_data": data}]}

        def publish() -> int:
            return int(client.ask(Api.Produce, 9, body)["responses"][0]["partition_responses"][0]["error_code"])

        self.assertEqual(publish(), 0)
        self.assertEqual(client.log_in("bob")["error_code"], 0)
        self.assertEqual(publish(), errors.TOPIC_AUTHORIZATION_FAILED)

    def test_the_first_matching_rule_names_the_user_until_the_expiry(self) -> None:
        """If this failed, a certificate would give the wrong user's permissions, or give them after it has expired."""
        certificate_shown = certificate((x509.NameOID.COMMON_NAME, "app-a"))
        proved = user_of(certificate_shown, parse_rules(["DNS={user}", "CN=app-{user}", "CN={user}"]))
        self.assertEqual(
            (proved.user, proved.until_ms), ("a", certificate_shown.not_valid_after_utc.timestamp() * 1000)
        )
