"""Bursts at one node with TLS and ACLs: the longest turn of its event loop, and whether every client is served.

    python benchmarks/bursts.py [--systems nebula,release] [--scale 0.1] [--bursts commands,groups,PLAIN,SCRAM]

    commands   1,000 idle consumers read 12 partitions each. A config of another topic changes, and then one of theirs
    groups     1,000 groups of one member join at the same moment
    PLAIN      3,000 clients connect within a second, and authenticate as one of 20 users
    SCRAM      the same with SCRAM-SHA-256

Turns are in CPU time; those up to 2 ms are shown as 2 ms. A login that takes 10 s, or loses its connection, is
repeated. A client fails if it gets an error, loses its connection later, or is not served within two minutes, and the
exit status is then 1. `release` is the Nebula of the interpreter in NEBULA_RELEASE_PYTHON.
"""

import argparse
import asyncio
import hashlib
import hmac
import random
import resource
import secrets
import ssl
import sys
import tempfile
import time
from asyncio import sslproto
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Awaitable, Iterable
from contextlib import ExitStack, closing, suppress
from functools import cache
from math import ceil
from pathlib import Path
from typing import Any

from peers.grown.servers import GrownServers, start_servers
from peers.traffic.turns import RECORDED_MS, read_turns

from nebula import wire
from nebula.wire import errors
from nebula.wire.scram import derive_keys, salt_password

BURSTS = ("commands", "groups", "PLAIN", "SCRAM")
CONSUMERS, GROUPS, LOGINS, USERS, PARTITIONS = 1000, 1000, 3000, 20, 12
MECHANISM = "SCRAM-SHA-256"
TIMEOUT_S, SETTLE_S = 120.0, 6.0
SETUP_TIMEOUT_S, RECONNECT_BACKOFF_S = 10.0, (0.1, 1.0)
salted = cache(salt_password)


class Refused(Exception):
    """A response has an error code."""


class Connection:
    """A cheap client, of which thousands fit into one process."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def exchange(self, request: bytes) -> bytes:
        self._writer.write(request)
        return await self._reader.readexactly(int.from_bytes(await self._reader.readexactly(4), "big"))

    async def call(self, api: str, version: int, body: dict[str, Any], expected: int = 0) -> dict[str, Any]:
        """:raises Refused: the response has another error code than `expected`."""
        response = await self.exchange(encode(api, version, body))
        found = wire.decode_response(wire.NUMBERS[api], version, memoryview(response))[1]
        if found.get("error_code", 0) != expected:
            raise Refused(f"{api}: error {found['error_code']}")
        return found

    async def log_in(self, user: str, password: str, mechanism: str) -> None:
        await self.call("SaslHandshake", 1, {"mechanism": mechanism})
        if mechanism == "PLAIN":
            await self._send_token(f"\0{user}\0{password}")
            return
        first = f"n={user},r={secrets.token_hex(8)}"
        challenge = await self._send_token(f"n,,{first}")
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        secret, final = salted(mechanism, password, b64decode(fields["s"]), int(fields["i"])), f"c=biws,r={fields['r']}"
        message = f"{first},{challenge},{final}".encode()
        signature = hmac.digest(derive_keys(mechanism, secret).stored, message, hashlib.sha256)
        proof = bytes(a ^ b for a, b in zip(hmac.digest(secret, b"Client Key", hashlib.sha256), signature, strict=True))
        await self._send_token(f"{final},p={b64encode(proof).decode()}")

    async def _send_token(self, token: str) -> str:
        return bytes((await self.call("SaslAuthenticate", 2, {"auth_bytes": token.encode()}))["auth_bytes"]).decode()

    def close(self) -> None:
        self._writer.transport.abort()


def encode(api: str, version: int, body: dict[str, Any]) -> bytes:
    return b"".join(wire.encode_request(wire.NUMBERS[api], version, 1, "burst", body))


class Bursts:
    """The bursts at one node. Each prints its rows."""

    def __init__(self, servers: GrownServers, scale: float) -> None:
        self._servers, self._scale = servers, scale
        self._trust = ssl.create_default_context(cafile=servers.credentials["ca_file"])
        self._trust.set_ecdh_curve("prime256v1")  # some builds of OpenSSL take ten times as long for X25519
        self._users = [servers.add_user(f"user{number}", "app.") for number in range(ceil(USERS * min(1, scale)))]
        self._connections: list[Connection] = []
        self.failures = 0
        servers.add_topics(["app.read", "app.other"], PARTITIONS, {})

    async def run(self, name: str) -> None:
        try:
            if name == "commands":
                await self._commands()
            elif name == "groups":
                await self._groups()
            else:
                await self._logins(name)
        finally:
            while self._connections:
                self._connections.pop().close()
        await asyncio.sleep(1)

    async def _connect(self, number: int, mechanism: str = MECHANISM, delay_s: float = 0.0) -> Connection:
        """Connect and authenticate. As in Java's clients, only a lost connection and a timeout are retried."""
        await asyncio.sleep(delay_s)
        user = self._users[number % len(self._users)]
        while True:
            with suppress(OSError, EOFError), ExitStack() as unless_logged_in:
                async with asyncio.timeout(SETUP_TIMEOUT_S):
                    connection = Connection(*await asyncio.open_connection(*self._servers.brokers[0], ssl=self._trust))
                    unless_logged_in.callback(connection.close)
                    await connection.log_in(user["user"], user["password"], mechanism)
                unless_logged_in.pop_all()
                self._connections.append(connection)
                return connection
            await asyncio.sleep(random.uniform(*RECONNECT_BACKOFF_S))

    async def _measure(self, name: str, clients: Iterable[Awaitable[object]]) -> None:
        began = time.monotonic()
        results = await asyncio.gather(*(asyncio.wait_for(each, TIMEOUT_S) for each in clients), return_exceptions=True)
        seconds, failed = time.monotonic() - began, Counter(repr(r) for r in results if isinstance(r, Exception))
        turns = [turn for turn in read_turns(self._servers.folder) if turn.at >= began]
        longest = max(turns, key=lambda turn: turn.cpu_ms, default=None)
        cpu_ms, cause = (longest.cpu_ms, longest.cause) if longest is not None else (RECORDED_MS, "")
        print(f"{name:28}{len(results):8}{failed.total():7}{seconds:8.1f}{cpu_ms:13.0f}  {cause}", flush=True)
        for reason, count in failed.items():
            print(f"    {count} failed with {reason}")
        self.failures += failed.total()

    async def _logins(self, name: str) -> None:
        count, mechanism = ceil(LOGINS * self._scale), MECHANISM if name == "SCRAM" else name
        await self._measure(f"logins, {name}", (self._connect(n, mechanism, n / count) for n in range(count)))

    async def _commands(self) -> None:
        count = ceil(CONSUMERS * self._scale)
        rows = [{"partition": index, "partition_max_bytes": 1 << 20} for index in range(PARTITIONS)]
        topics = [{"topic": "app.read", "partitions": rows}]
        fetch = encode("Fetch", 11, {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 1 << 24, "topics": topics})

        async def consume(number: int) -> None:
            connection = await self._connect(number, delay_s=number / 100)
            connected.release()
            while True:
                await connection.exchange(fetch)

        async def stays(consumer: asyncio.Task[None]) -> None:
            if (await asyncio.wait([consumer], timeout=SETTLE_S))[0]:
                consumer.result()

        connected, admin = asyncio.Semaphore(0), await self._connect(0)
        consumers = [asyncio.create_task(consume(number)) for number in range(count)]
        await asyncio.wait_for(asyncio.gather(*(connected.acquire() for _ in consumers)), TIMEOUT_S + count / 100)
        await asyncio.sleep(SETTLE_S)
        configs = [{"name": "retention.ms", "config_operation": 0, "value": "86400000"}]
        for name, topic in (("another topic's config", "app.other"), ("their own topic's config", "app.read")):
            body = {"resources": [{"resource_type": 2, "resource_name": topic, "configs": configs}]}
            measured = asyncio.create_task(self._measure(name, map(stays, consumers)))
            await asyncio.sleep(1)
            if code := (await admin.call("IncrementalAlterConfigs", 1, body))["responses"][0]["error_code"]:
                raise Refused(f"IncrementalAlterConfigs: error {code}")
            await measured
        for consumer in consumers:
            consumer.cancel()

    async def _groups(self) -> None:
        async def join(connection: Connection, group: str) -> None:
            body = {
                "group_id": group,
                "session_timeout_ms": 45_000,
                "rebalance_timeout_ms": 60_000,
                "protocol_type": "burst",
                "protocols": [{"name": "none", "metadata": b""}],
            }
            member = (await connection.call("JoinGroup", 5, body, errors.MEMBER_ID_REQUIRED))["member_id"]
            generation = (await connection.call("JoinGroup", 5, {**body, "member_id": member}))["generation_id"]
            assignments = [{"member_id": member, "assignment": b"a"}]
            body = {"group_id": group, "generation_id": generation, "member_id": member, "assignments": assignments}
            await connection.call("SyncGroup", 3, body)

        groups = [f"app.group{number}" for number in range(ceil(GROUPS * self._scale))]
        with self._servers.client() as client:
            client.call(wire.NUMBERS["FindCoordinator"], 2, {"key": groups[0]})
            everything = {"groups": [{"group_id": group, "topics": None} for group in groups]}
            self._servers.wait(
                "the coordinators have loaded",
                lambda: (
                    not any(g["error_code"] for g in client.call(wire.NUMBERS["OffsetFetch"], 8, everything)["groups"])
                ),
            )
        connections = await asyncio.gather(*(self._connect(n, delay_s=n / 200) for n in range(len(groups))))
        await self._measure("groups that join", map(join, connections, groups, strict=False))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default="nebula", choices=("nebula", "release", "nebula,release"), metavar="NAMES")
    parser.add_argument("--scale", default=1.0, type=float, help="multiplies the numbers of clients")
    parser.add_argument("--bursts", default=",".join(BURSTS), help="default: %(default)s")
    options = parser.parse_args()
    _soft, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    if not set(options.bursts.split(",")) <= set(BURSTS):
        parser.error(f"--bursts takes {', '.join(BURSTS)}")
    if not 0 < 2 * LOGINS * options.scale < files:
        parser.error(f"--scale must be positive, and needs {2 * LOGINS:,} open files for each 1 (ulimit -Hn)")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    sslproto.SSLProtocol.max_size = 16 << 10  # asyncio's 256 kB for each connection would make the clients the limit
    failures = 0
    for system in options.systems.split(","):
        print(f"{system:28}{'clients':>8}{'failed':>7}{'s':>8}{'longest (ms)':>13}  cause", flush=True)
        with (
            tempfile.TemporaryDirectory(prefix="nebula-bursts-") as folder,
            closing(start_servers(system, Path(folder), 1, True)) as servers,
        ):
            bursts = Bursts(servers, options.scale)
            for name in options.bursts.split(","):
                asyncio.run(bursts.run(name))
            servers.check()
            failures += bursts.failures
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
