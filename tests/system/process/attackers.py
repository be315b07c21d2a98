"""Ten unauthenticated clients, each with its own loopback address and one kind of attack, which it repeats."""

import json
import os
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from crc32c import crc32c

from nebula import wire
from nebula.gossip.messages import Datagram, DatagramKind, encode
from nebula.ports import Ports
from nebula.records.compression import compress
from nebula.records.record import build_batch
from tests.support.apis import Api

LENGTH = struct.Struct(">i")
PAUSE_S = 0.02
FETCH: dict[str, Any] = {
    "replica_id": -1,
    "max_wait_ms": 0,
    "min_bytes": 0,
    "max_bytes": 52_428_800,
    "isolation_level": 0,
}
JOIN = {
    "session_timeout_ms": 1_800_000,
    "rebalance_timeout_ms": 1_800_000,
    "member_id": "",
    "protocol_type": "consumer",
}


def bomb() -> bytes:
    """A batch of a kilobyte that holds two million records."""
    batch = bytearray(build_batch([(b"", b"", (), 0)])[:61])
    batch += compress(4, b"\x0c\0\0\0\0\0\0" * 2_000_000)
    batch[8:12], batch[21:23] = LENGTH.pack(len(batch) - 12), b"\0\4"
    batch[23:27], batch[57:61] = LENGTH.pack(1_999_999), LENGTH.pack(2_000_000)
    batch[17:21] = crc32c(bytes(batch[21:])).to_bytes(4, "big")
    return bytes(batch)


class Attackers:
    """The attacking clients. `start` begins, and `stop` ends them and returns the count of each kind of attack."""

    def __init__(self, ports: Ports, topic: str) -> None:
        """The ports of a node on 127.0.0.1, and a topic that has records."""
        self._gossip, self._raft, self._clients, self._http = ports
        self._topic = topic
        self._stopped = threading.Event()
        self._held: dict[str, list[socket.socket]] = {}
        """The open connections of each attacker."""
        self._bomb = bomb()
        self.counts: dict[str, int] = {}
        kinds: list[Callable[[str, int], None]] = [
            self.lengths, self.silence, self.hellos, self.gossip, self.pages, self.bombs, self.unread, self.topics,
            self.groups, self.nonsense,
        ]  # fmt: skip
        self._threads = [
            threading.Thread(target=self._attack, args=(kind, f"127.0.0.{number}"), daemon=True)
            for number, kind in enumerate(kinds, 2)
        ]

    def start(self) -> None:
        """Begin all attacks."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> dict[str, int]:
        """End them, and close their connections."""
        self._stopped.set()
        for thread in self._threads:
            thread.join(30)
        return self.counts

    def _attack(self, kind: Callable[[str, int], None], address: str) -> None:
        count = 0
        while not self._stopped.is_set():
            with suppress(OSError):  # the node defends itself
                kind(address, count)
            count += 1
            self.counts[kind.__name__] = count
            self._stopped.wait(PAUSE_S)
        for connection in self._held.pop(address, []):
            connection.close()

    def _connect(self, address: str, port: int, hold: int = 100) -> socket.socket:
        """A connection from `address`. The latest `hold` of them stay open."""
        held = self._held.setdefault(address, [])
        if len(held) >= hold:
            held.pop(0).close()
        held.append(socket.create_connection(("127.0.0.1", port), 5, (address, 0)))
        return held[-1]

    def _ask(self, address: str, api: int, version: int, body: dict[str, Any], hold: int = 20, times: int = 1) -> None:
        data = b"".join(map(bytes, wire.encode_request(api, version, 1, "x", body)))
        self._connect(address, self._clients, hold).sendall(data * times)

    # ── the attacks ─────────────────────────────────────────────────────────────────────────────────────────────────

    def lengths(self, address: str, count: int) -> None:
        """Four bytes that announce a hundred megabytes."""
        self._connect(address, (self._clients, self._raft)[count % 2]).sendall(LENGTH.pack(100 << 20))

    def silence(self, address: str, count: int) -> None:
        """Connections that say nothing."""
        self._connect(address, (self._clients, self._raft, self._http)[count % 3], 300)

    def hellos(self, address: str, count: int) -> None:
        """Nodes that do not exist."""
        hello = {
            "node": f"x{count}",
            "incarnation": "e" * 32,
            "host": address,
            "port": 9,
            "raft": 9,
            "cluster": "",
            "voters": [],
            "members": [],
        }
        data = b"H" + json.dumps(hello).encode()
        self._connect(address, self._raft).sendall(LENGTH.pack(len(data)) + data)

    def gossip(self, address: str, count: int) -> None:
        """Send pings from unknown members, and meaningless datagrams."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
            datagrams.bind((address, 0))
            for nonce in range(20):
                ping = Datagram(
                    kind=DatagramKind.PING, cluster="", sender=f"x{count}", nonce=nonce, echo=0, cookie=1, target=""
                )
                datagrams.sendto(encode(ping).ljust(192, b"\0"), ("127.0.0.1", self._gossip))
                datagrams.sendto(os.urandom(1200), ("127.0.0.1", self._gossip))

    def pages(self, address: str, _count: int) -> None:
        """HTTP requests that never end."""
        self._connect(address, self._http, 200).sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nX: ")

    def bombs(self, address: str, _count: int) -> None:
        """The bomb, for a topic whose records have to be looked at."""
        data = [{"name": "compacted", "partition_data": [{"index": 0, "records": self._bomb}]}]
        self._ask(
            address, Api.Produce, 8, {"transactional_id": None, "acks": -1, "timeout_ms": 5000, "topic_data": data}
        )

    def unread(self, address: str, _count: int) -> None:
        """Fetches whose responses nobody reads."""
        part = {
            "partition": 0,
            "current_leader_epoch": -1,
            "fetch_offset": 0,
            "log_start_offset": -1,
            "partition_max_bytes": 52_428_800,
        }
        body = {
            **FETCH,
            "session_id": 0,
            "session_epoch": -1,
            "forgotten_topics_data": [],
            "topics": [{"topic": self._topic, "partitions": [part]}],
        }
        self._ask(address, Api.Fetch, 8, body, hold=10, times=20)

    def topics(self, address: str, count: int) -> None:
        """Topics, dozens at a time."""
        rows = [
            {
                "name": f"t{count}-{number}",
                "num_partitions": 1,
                "replication_factor": 1,
                "assignments": [],
                "configs": [],
            }
            for number in range(30)
        ]
        self._ask(address, Api.CreateTopics, 4, {"topics": rows, "timeout_ms": 5000, "validate_only": False})
        self._stopped.wait(1.0)

    def groups(self, address: str, count: int) -> None:
        """Members with half a megabyte about themselves, each in a group of its own."""
        protocols = [{"name": "range", "metadata": os.urandom(500_000)}]
        self._ask(address, Api.JoinGroup, 3, {**JOIN, "group_id": f"g{count}", "protocols": protocols})

    def nonsense(self, address: str, count: int) -> None:
        """Requests that do not decode."""
        data = os.urandom(64 + count % 1000)
        self._connect(address, self._clients).sendall(LENGTH.pack(len(data)) + data)
