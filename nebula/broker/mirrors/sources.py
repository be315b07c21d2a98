"""The sources file, which names the clusters that mirrors may contact, and the client of one source.

Error messages name files and keys, never a password or a token.
"""

import os
import tomllib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from shlex import quote
from typing import Any

from OpenSSL import crypto
from twisted.internet.defer import Deferred, FirstError, TimeoutError, gatherResults
from twisted.internet.ssl import (
    Certificate,
    KeyPair,
    PrivateCertificate,
    optionsForClientTLS,
    trustRootFromCertificates,
)
from twisted.logger import Logger

from nebula.broker.process.clock import pause
from nebula.broker.security.trust.certificate_files import PassphraseRequired, read_file
from nebula.broker.security.trust.watched_files import WatchedFiles
from nebula.broker.settings import NAME
from nebula.client.core.connections.apis import DESCRIBE_GROUPS, METADATA, ApiKey
from nebula.client.core.connections.cluster import error_without_remedy
from nebula.client.core.connections.connection import OPEN
from nebula.client.core.connections.network import Address, parse_brokers
from nebula.client.core.consuming.offsets import OffsetAndTime, list_offsets
from nebula.client.core.settings import Settings
from nebula.client.deferred import ReactorHost
from nebula.client.endpoints import BrokerEndpoints, TLSCreator
from nebula.client.host import CoreCall
from nebula.errors.client import ClientError
from nebula.model import NebulaError, StartRefused, TopicPartition
from nebula.text_files import UnclearText, decode_text, first_line, is_public
from nebula.wire import errors

KEYS = ("brokers", "user", "password", "password_file", "mechanism", "token_file", "ca", "certificate", "key")
FILE_KEYS = ("password_file", "token_file", "ca", "certificate", "key")
MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")
SYSTEM = "system"
"""The value of `ca` that stands for the machine's trusted certificates."""
ENCRYPTED_KEY = (
    "its private key is encrypted, which a source does not support. Decrypt it: openssl pkey -in FILE -out NEW"
)
TIMEOUT_S = 10.0
"""The timeout of a call to a source, with its retries."""
UNUSED_NAME = "6f1d0c7e-nebula-mirror-probe"
"""A name that only an ACL for all names covers."""
RETRY_AFTER_CRASH_S = 5.0
MAX_CONCURRENT_REQUESTS = 32


@dataclass(frozen=True, slots=True, eq=False)
class MirrorSource:
    """One table of the sources file."""

    addresses: list[Address]
    settings: Settings
    tls: TLSCreator | None = field(repr=False)


class SourcesFile:
    """The sources by name. The file, and those that it names, are read again when they change."""

    log = Logger()

    def __init__(self, path: str) -> None:
        """:raises StartRefused: the file cannot be used."""
        self._path = path
        self._referenced_files: list[str] = []
        self.sources: dict[str, MirrorSource] = {}
        self._error = ""
        self._watched = WatchedFiles(path, lambda: [path, *self._referenced_files], self._reload)
        self.tick = self._watched.tick

    def why_absent(self, name: str) -> str:
        """Why `sources` lacks a name, as the end of a sentence about the file."""
        if self._error:
            return f"was changed, but cannot be used: {self._error}"
        return f"has no source {name!r}. It has: {', '.join(self.sources) or 'none'}"

    def _reload(self) -> None:
        self._error = ""
        try:
            self._read()
        except StartRefused as refused:
            self._error = str(refused).removeprefix("NEB-1206 sources_file: ")
            raise

    def _read(self) -> None:
        try:
            with open(self._path, "rb") as file:
                tables = tomllib.loads(decode_text(file.read()))
        except (OSError, UnclearText, tomllib.TOMLDecodeError) as error:
            raise StartRefused(f"NEB-1206 sources_file: cannot read {self._path}: {error}") from error
        self._referenced_files = []
        sources = {}
        for name, table in tables.items():
            try:
                sources[name] = _build_source(self._validate_table(name, table))
            except (OSError, ValueError, UnclearText, ClientError) as error:
                text = error.text if isinstance(error, ClientError) else error
                raise StartRefused(f"NEB-1206 sources_file: [{name}] in {self._path}: {text}") from error
        self.sources = sources

    def _validate_table(self, name: str, table: Any) -> dict[str, str]:
        """A source's keys, with its files found relative to the sources file.

        :raises ValueError: the table is malformed.
        """
        if not isinstance(table, dict) or not NAME.fullmatch(name):
            raise ValueError(
                "a source is a table whose name has up to 64 letters, digits, '-', '_' or '.', as in [old]"
            )
        config = dict(table)
        if isinstance(config.get("brokers"), list):
            config["brokers"] = ",".join(map(str, config["brokers"]))
        for key, value in config.items():
            if key not in KEYS:
                raise ValueError(f"unknown key {key!r}. The keys are {', '.join(KEYS)}")
            if not isinstance(value, str) or not value:
                raise ValueError(f"{key} must be text in quotes, and not empty")
            if key in FILE_KEYS and (key, value) != ("ca", SYSTEM):
                config[key] = os.path.join(os.path.dirname(self._path), value)
                self._referenced_files.append(config[key])
        secrets = [config.get(key) for key in ("password_file", "token_file", "key")]
        for path in filter(None, [*secrets, "password" in config and self._path]):
            if is_public(path):
                self.log.warn(
                    "every user of this machine can read the credentials in {path}: chmod 600 {path}", path=quote(path)
                )
        return config


def _build_source(config: Mapping[str, str]) -> MirrorSource:
    """:raises ValueError, OSError, ClientError: the keys contradict each other, or a value or file cannot be used."""
    mechanism = "OAUTHBEARER" if "token_file" in config else config.get("mechanism", MECHANISMS[0]).upper()
    passwords = config.keys() & {"password", "password_file"}
    if "brokers" not in config:
        raise ValueError('brokers is missing. Add the addresses, as in brokers = "kafka1:9092,kafka2:9092"')
    if len(passwords) != ("user" in config) or ("mechanism" in config and not passwords):
        raise ValueError("SASL with a password needs user, and either password or password_file")
    if passwords and mechanism not in MECHANISMS:
        raise ValueError(
            f"the mechanism of a password is one of {', '.join(MECHANISMS)}. For OAUTHBEARER, set only token_file"
        )
    if "ca" not in config and (mechanism in OPEN or "certificate" in config):
        raise ValueError(
            f'{"a certificate" if "certificate" in config else mechanism} needs TLS. Set ca to a file, or to "{SYSTEM}"'
        )
    if "key" in config and "certificate" not in config:
        raise ValueError("key needs certificate")
    settings = Settings(
        client_id="nebula-mirror",
        user=config.get("user", ""),
        password=config.get("password") or _read_secret(config.get("password_file")),
        token=_read_secret(config.get("token_file")),
        mechanism=mechanism,
        stall_timeout=5.0,  # a long poll is silent for half a second, and sources may be far away
        request_timeout=30.0,
    )
    return MirrorSource(parse_brokers(config["brokers"]), settings, _tls_creator(config) if "ca" in config else None)


def _read_secret(path: str | None) -> str:
    if path is None:
        return ""
    with open(path, "rb") as file:
        secret = first_line(file)
    if not secret:
        raise ValueError(f"the first line of {path} is empty")
    return secret


def _tls_creator(config: Mapping[str, str]) -> TLSCreator:
    """The TLS options for each of a source's hosts. Their names are verified."""

    def contents(path: str, part: str) -> list[Any]:
        try:
            found: list[Any] = getattr(read_file(path), part)
        except ValueError as error:
            why = ENCRYPTED_KEY if isinstance(error, PassphraseRequired) else error
            raise ValueError(f"{path}: {why}") from None
        if not found:
            raise ValueError(f"{path} has no {part}")
        return found

    options: dict[str, Any] = {}
    if config["ca"] != SYSTEM:
        trusted = map(crypto.X509.from_cryptography, contents(config["ca"], "certificates"))
        options["trustRoot"] = trustRootFromCertificates(map(Certificate, trusted))
    if "certificate" in config:
        own, *chain = contents(config["certificate"], "certificates")
        key = contents(config.get("key", config["certificate"]), "keys")[0]
        if key.public_key() != own.public_key():
            raise ValueError(f"the private key does not belong to the first certificate in {config['certificate']}")
        pair = KeyPair(crypto.PKey.from_cryptography_key(key))
        options["clientCertificate"] = PrivateCertificate.fromCertificateAndKeyPair(
            Certificate(crypto.X509.from_cryptography(own)), pair
        )
        options["extraCertificateOptions"] = {"extraCertChain": [crypto.X509.from_cryptography(each) for each in chain]}
    return lambda host: optionsForClientTLS(host, **options)


def describe_error(error: BaseException) -> str:
    """An error for a status line. A client's remedy is left out, because it is meant for applications."""
    return error_without_remedy(error) if isinstance(error, ClientError) else str(error) or type(error).__name__


async def concurrently(jobs: Sequence[Callable[[], Any]], at_once: int = MAX_CONCURRENT_REQUESTS) -> list[Any]:
    """Run coroutines, `at_once` at a time. A NebulaError is returned in the place of its job's result."""
    results: list[Any] = [None] * len(jobs)
    waiting = iter(enumerate(jobs))

    async def work() -> None:
        for number, job in waiting:
            try:
                results[number] = await job()
            except (NebulaError, TimeoutError) as error:
                results[number] = error

    try:
        await gatherResults([Deferred.fromCoroutine(work()) for _ in jobs[:at_once]], consumeErrors=True)
    except FirstError as first:
        first.subFailure.raiseException()
    return results


class SourceClient:
    """The Python client's core on the node's reactor, and the loops that use it."""

    log = Logger()

    def __init__(self, reactor: Any, source: MirrorSource) -> None:
        self.source = source
        self._reactor = reactor
        self._host = ReactorHost(reactor, source.addresses, source.settings, BrokerEndpoints(reactor, source.tls))
        self.core = self._host.core
        self.cluster = self.core.cluster
        self.cluster.accepts_older_nodes = True
        self._loops: set[Deferred[None]] = set()
        self.closed = False

    def call[T](self, begin: CoreCall[T], timeout: float = TIMEOUT_S) -> Awaitable[T]:
        """Run a coroutine of the core. `begin` receives its deadline."""
        return self._host.run(begin, timeout)

    async def refresh(self, topics: list[str] | None) -> None:
        """Request the metadata of these topics, or of all. :raises ClientError: no broker responds."""

        async def refresh(_deadline: float) -> None:
            await self.cluster.refresh(topics)

        await self.call(refresh)

    async def hides(self, kind: str) -> bool:
        """Whether ACLs forbid the user to describe an arbitrary "topic" or "group". Listings leave such names out
        without an error."""
        requests: dict[str, tuple[ApiKey[Any, Any], dict[str, Any]]] = {
            "topic": (METADATA, {"topics": [{"name": UNUSED_NAME}], "allow_auto_topic_creation": False}),
            "group": (DESCRIBE_GROUPS, {"groups": [UNUSED_NAME]}),  # a broker checks the ACLs before the coordinator
        }
        response = await self.call(partial(self.cluster.any_node, *requests[kind]))
        code = response.body[f"{kind}s"][0]["error_code"]
        return code in (errors.TOPIC_AUTHORIZATION_FAILED, errors.GROUP_AUTHORIZATION_FAILED)

    def list_offsets(
        self, wanted: Mapping[TopicPartition, int], isolation: int = 0
    ) -> Awaitable[dict[TopicPartition, OffsetAndTime]]:
        """Send ListOffsets requests.

        :raises ClientError: they failed; for a deleted topic, without waiting for the timeout.
        """
        return self.call(lambda deadline: list_offsets(self.cluster, wanted, deadline, isolation, await_topics=False))

    def refusal(self, tp: TopicPartition, code: int) -> ClientError:
        """The exception for a partition's error code."""
        if code == errors.UNKNOWN_LEADER_EPOCH:  # the client would never accept a lower epoch
            self.cluster.metadata.topics.pop(tp.topic, None)
        return self.cluster.refusal(code, f"reading {tp}", "READ", "TOPIC", tp.topic)

    def repeat(self, step: Callable[[], Awaitable[float | None]]) -> None:
        """Run `step` until it returns None or the client is closed. It returns the seconds until its next run."""

        async def loop() -> None:
            while not self.closed:
                try:
                    delay = await step()
                except Exception:
                    if self.closed:
                        return
                    self.log.failure("a step of a mirror failed, and will be retried")
                    delay = RETRY_AFTER_CRASH_S
                if delay is None or self.closed:
                    return
                await pause(self._reactor, delay)

        running = Deferred.fromCoroutine(loop())
        self._loops.add(running)
        running.addBoth(lambda _outcome: self._loops.discard(running))

    def close(self) -> Deferred[None]:
        """End the loops and close the connections."""
        self.closed = True
        for running in list(self._loops):
            running.cancel()
        return Deferred.fromCoroutine(self._host.shut(0))
