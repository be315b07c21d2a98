"""Each library logs in by every mechanism that it has, and again when its session ends."""

import asyncio
import json
import os
import ssl
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from aiokafka import AIOKafkaProducer
from aiokafka.abc import AbstractTokenProvider as AsyncTokens
from confluent_kafka import Producer
from kafka import KafkaProducer
from kafka.net.sasl.oauth import AbstractTokenProvider as Tokens
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from tests.broker.security.clients.test_tls_logins import files, token
from tests.support.shared_clusters import shared
from tests.support.tiers import in_tier
from tests.support.tools import run
from tests.system.interop.go_program import program
from tests.system.interop.test_kafkajs import packages

TIER = "full"
NEEDS = ("go", "node")
ALSO_TESTS = ("broker/security/clients",)

PASSWORDS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")
BEARER, CERTIFICATE = "OAUTHBEARER", "certificate"
MECHANISMS = (*PASSWORDS, BEARER, CERTIFICATE)
SESSION_S, LASTS_S = 10, 25
"""How long a token lasts, and how long records are published: over several sessions."""
WRONG = "wrong"
LOGIN = Path(__file__).parent / "node" / "login.js"


def patience_s(password: str) -> int:
    """Return how long a library may try. librdkafka and kafka-python retry after a refusal,
    because the password may yet be set."""
    return 5 if password == WRONG else 120


def the_node() -> ProcessCluster:
    return shared(__name__, 1, {**files()[1], "AUTO_CREATE": "true"}, secured=True)


class KafkaPythonTokens(Tokens):  # type: ignore[misc]
    """A new one each time."""

    def token(self) -> str:
        """Return the token."""
        return token(seconds=SESSION_S)


class AiokafkaTokens(AsyncTokens):  # type: ignore[misc]
    """A new one each time."""

    async def token(self) -> str:
        """Return the token."""
        return token(seconds=SESSION_S)


def librdkafka(mechanism: str, password: str, seconds: float) -> None:
    """confluent-kafka."""
    settings: dict[str, Any] = {
        "bootstrap.servers": the_node().bootstrap,
        "ssl.ca.location": the_node().trusted,
        "log_level": 0,
        "security.protocol": "SASL_SSL",
        "message.timeout.ms": patience_s(password) * 1000,
    }
    if mechanism == CERTIFICATE:
        pem = files()[0]
        settings |= {"security.protocol": "SSL", "ssl.certificate.location": pem, "ssl.key.location": pem}
    elif mechanism == BEARER:
        settings |= {
            "sasl.mechanism": mechanism,
            "oauth_cb": lambda _config: (token(seconds=SESSION_S), time.time() + SESSION_S),
        }
    else:
        settings |= {"sasl.mechanism": mechanism, "sasl.username": "admin", "sasl.password": password}
    producer, errors = Producer(settings), list[Any]()

    def send() -> None:
        producer.produce("t", b"x", on_delivery=lambda error, _message: errors.append(error))
        producer.flush(130)

    repeat(send, seconds)
    if not errors or any(errors):
        raise AssertionError(errors)


def kafka_python(mechanism: str, password: str, seconds: float) -> None:
    """kafka-python."""
    settings: dict[str, Any] = {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism}
    settings["bootstrap_timeout_ms"] = patience_s(password) * 1000
    if mechanism == CERTIFICATE:
        settings = {"security_protocol": "SSL", "ssl_certfile": files()[0], "ssl_keyfile": files()[0]}
    elif mechanism == BEARER:
        settings["sasl_oauth_token_provider"] = KafkaPythonTokens()
    else:
        settings |= {"sasl_plain_username": "admin", "sasl_plain_password": password}
    producer = KafkaProducer(bootstrap_servers=the_node().bootstrap, ssl_cafile=the_node().trusted, **settings)
    try:
        repeat(lambda: producer.send("t", b"x").get(patience_s(password)), seconds)
    finally:
        producer.close(5)


def aiokafka(mechanism: str, password: str, seconds: float) -> None:
    """aiokafka."""
    context = ssl.create_default_context(cafile=the_node().trusted)
    settings: dict[str, Any] = {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism, "ssl_context": context}
    if mechanism == CERTIFICATE:
        context.load_cert_chain(files()[0])
        settings = {"security_protocol": "SSL", "ssl_context": context}
    elif mechanism == BEARER:
        settings["sasl_oauth_token_provider"] = AiokafkaTokens()
    else:
        settings |= {"sasl_plain_username": "admin", "sasl_plain_password": password}

    async def publish() -> None:
        producer = AIOKafkaProducer(bootstrap_servers=the_node().bootstrap, **settings)
        try:
            await producer.start()
            end = time.monotonic() + seconds
            while True:
                await producer.send_and_wait("t", b"x")
                if time.monotonic() >= end:
                    break
                await asyncio.sleep(0.5)
        finally:
            await producer.stop()

    asyncio.run(publish())


def tokens() -> str:
    """Alice's for many sessions: each lasts longer than the one before."""
    return json.dumps([token(seconds=SESSION_S * (1 + i)) for i in range(20)])


def kafkajs(mechanism: str, password: str, seconds: float) -> None:
    """kafkajs, in a process of its own."""
    environ = ["env", f"NODE_PATH={packages()}", f"PATH={os.environ['PATH']}"]
    outside([*environ, "node", str(LOGIN)], mechanism.lower(), password, seconds)


def franz(mechanism: str, password: str, seconds: float) -> None:
    """franz-go."""
    outside([program("login"), "franz"], mechanism, password, seconds)


def sarama(mechanism: str, password: str, seconds: float) -> None:
    """Sarama."""
    outside([program("login"), "sarama"], mechanism, password, seconds)


def outside(command: list[str], mechanism: str, password: str, seconds: float) -> None:
    """A library in a process of its own."""
    secret = tokens() if mechanism.upper() == BEARER else password
    words = [the_node().bootstrap, the_node().trusted, mechanism, "admin", secret, "t", str(seconds), files()[0]]
    run([*command, *words], seconds=300)


def repeat(send: Callable[[], object], seconds: float) -> None:
    """Send one record after the other, at least one."""
    end = time.monotonic() + seconds
    while True:
        send()
        if time.monotonic() >= end:
            return
        time.sleep(0.5)


LIBRARIES: tuple[Callable[[str, str, float], None], ...] = (librdkafka, kafka_python, aiokafka, kafkajs, franz, sarama)


class MechanismTests(SynchronousTestCase):
    """All libraries at once."""

    def setUp(self) -> None:
        login = the_node().login
        assert login is not None
        self.password = login[1]

    def failed(self, mechanisms: tuple[str, ...], password: str, seconds: float = 0) -> list[str]:
        """Return the libraries and mechanisms that cannot publish, with the reasons."""
        with ThreadPoolExecutor(len(LIBRARIES)) as threads:
            tries = {
                f"{library.__name__} {mechanism}": threads.submit(library, mechanism, password, seconds)
                for library in LIBRARIES
                for mechanism in mechanisms
            }
            return [f"{name}: {error}" for name, done in tries.items() if (error := done.exception()) is not None]

    @in_tier("gate")
    def test_all(self) -> None:
        """If this fails, a library cannot log in by a mechanism that it has."""
        self.assertEqual(self.failed(MECHANISMS, self.password), [])

    def test_wrong_passwords(self) -> None:
        """If this fails, a library with a wrong password publishes, or waits indefinitely."""
        self.assertEqual(len(self.failed(("SCRAM-SHA-256",), WRONG)), len(LIBRARIES))

    def test_sessions_end(self) -> None:
        """If this fails, programs lose records each time when their login ends."""
        self.assertEqual(self.failed((BEARER,), "", LASTS_S), [])
