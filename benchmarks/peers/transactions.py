"""Producers that write one transaction after the other: a batch of records, then the commit.
They speak as Kafka's newest clients do."""

import os
import struct
import time
from collections.abc import Iterator
from contextlib import closing
from threading import Event, Thread
from typing import Any

from crc32c import crc32c

from nebula.ports import HostPort
from nebula.records.batch import CRC_FROM, PRODUCER_AT, TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.testing.wireclient import WireClient
from nebula.wire import errors

PRODUCE, FIND_COORDINATOR, INIT, END = (0, 12), (10, 4), (22, 5), (26, 5)
"""Calls and their versions.
By these a publish adds its partition to the transaction, and the answer to a commit has the next epoch."""
RECORDS, SIZE = 100, 100
"""Records of a transaction, and bytes of a record's value."""
PATIENCE_S = 60.0
BUSY = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
    errors.CONCURRENT_TRANSACTIONS,
))  # fmt: skip
"""Errors after which the same request is sent again."""


class TransactionFailed(Exception):
    """A producer was refused."""


class TransactionalProducer:
    """One producer with a name of its own."""

    def __init__(self, name: str, broker: HostPort, leader: HostPort, topic: str) -> None:
        """`leader` leads the topic's first partition, and `broker` knows the others."""
        self._name, self._topic = name, topic
        self.took_s: list[float] = []
        self.failure: Exception | None = None
        now_ms = int(time.time() * 1000)
        self._batch = build_batch(
            [(None, os.urandom(SIZE), (), now_ms) for _ in range(RECORDS)], attributes=TRANSACTIONAL
        )
        """Made once, as the other loads' are: the generator shares its cores with the nodes."""
        self._leader = WireClient(leader, PATIENCE_S)
        self._leader.metadata([])  # a server may close connections that say nothing
        with WireClient(broker, PATIENCE_S) as client:
            (found,) = self._ask(client, FIND_COORDINATOR, {"key_type": 1, "coordinator_keys": [name]})["coordinators"]
        self._coordinator = WireClient((found["host"], found["port"]), PATIENCE_S)
        wanted = {"transactional_id": name, "transaction_timeout_ms": 60_000, "producer_id": -1, "producer_epoch": -1}
        self._who = self._ask(self._coordinator, INIT, wanted)

    def _ask(self, client: WireClient, call: tuple[int, int], body: dict[str, Any]) -> dict[str, Any]:
        """The answer, once it is not that the server is busy. :raises TransactionFailed: it is an error."""
        give_up = time.monotonic() + PATIENCE_S
        while True:
            answer = client.call(*call, body)
            rows = [answer, *answer.get("coordinators", ())]
            rows += [row for topic in answer.get("responses", ()) for row in topic["partition_responses"]]
            code = next((row["error_code"] for row in rows if row.get("error_code")), 0)
            if not code:
                return answer
            if code not in BUSY or time.monotonic() > give_up:
                raise TransactionFailed(f"error code {code} for {self._name}")
            time.sleep(0.001)

    def write(self, over: Event) -> None:
        """Write transactions until it is `over`."""
        try:
            while not over.is_set():
                began = time.perf_counter()
                self._transact()
                self.took_s.append(time.perf_counter() - began)
        except (OSError, TransactionFailed) as failure:
            self.failure = failure

    def _transact(self) -> None:
        number, epoch, batch = self._who["producer_id"], self._who["producer_epoch"], self._batch
        struct.pack_into(">qhi", batch, PRODUCER_AT.start, number, epoch, 0)
        struct.pack_into(">I", batch, CRC_FROM - 4, crc32c(batch[CRC_FROM:]))
        data = [{"name": self._topic, "partition_data": [{"index": 0, "records": batch}]}]
        body = {"transactional_id": self._name, "acks": -1, "timeout_ms": 30_000, "topic_data": data}
        self._ask(self._leader, PRODUCE, body)
        ends = {"transactional_id": self._name, "producer_id": number, "producer_epoch": epoch, "committed": True}
        self._who = self._ask(self._coordinator, END, ends)

    def close(self) -> None:
        """End its connections."""
        self._leader.close()
        self._coordinator.close()


def transactions(
    broker: HostPort, leader: HostPort, topic: str, producers: int, seconds: float
) -> Iterator[list[float]]:
    """Let so many producers write for some time.
    Yields nothing when they begin, and then how long each transaction took, in seconds.

    :raises TransactionFailed: one of them was refused.
    """
    prefix = f"bench-{time.time_ns()}"
    writers = [TransactionalProducer(f"{prefix}-{number}", broker, leader, topic) for number in range(producers)]
    over = Event()
    threads = [Thread(target=writer.write, args=(over,)) for writer in writers]
    yield []
    for thread in threads:
        thread.start()
    time.sleep(seconds)
    over.set()
    for thread in threads:
        thread.join()
    for writer in writers:
        with closing(writer):
            if writer.failure is not None:
                raise TransactionFailed(str(writer.failure))
    yield sorted(took for writer in writers for took in writer.took_s)
