"""The responses of a leader that only its clients can reach, and those of the next leader (scenarios 60, 63, 65)."""

import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.netns import NetnsCluster

TIER = "full"
NEEDS = ("ip", "root")

TOPIC = "cut"


class End(NamedTuple):
    """A response to the question where the log ends, and when it was asked and answered."""

    asked: float
    answered: float
    offset: int


class Client(threading.Thread):
    """A client that repeats one request at one node until it is stopped. It reconnects when the connection breaks."""

    def __init__(self, address: tuple[str, int], work: Callable[[WireClient], None]) -> None:
        super().__init__(daemon=True)
        self._address = address
        self._work = work
        self.ended = False
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            while not self.ended:
                try:
                    with WireClient(self._address, 3.0) as client:
                        while not self.ended:
                            self._work(client)
                            time.sleep(0.01)
                except OSError:
                    time.sleep(0.05)
        except BaseException as error:
            self.error = error


class CutOffTests(SynchronousTestCase):
    """Three nodes in separate namespaces. At each, clients publish, read, and request the end of the log."""

    def setUp(self) -> None:
        self.cluster = NetnsCluster(3)
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.stored: dict[bytes, int] = {}
        self.refused: dict[bytes, int] = {}
        """Values that were refused, and with which error. An answer without an offset says that it was not stored."""
        self.sent = 0
        self.ends: list[End] = []
        self.read: dict[str, list[tuple[int, bytes]]] = {name: [] for name in self.cluster.names}
        self.codes: dict[str, set[int]] = {name: set() for name in self.cluster.names}
        """What readers were answered."""

    def publish(self, client: WireClient) -> None:
        """One record, tried once."""
        self.sent += 1
        value = b"%d %d" % (self.sent, threading.get_ident())
        row = client.produce(TOPIC, 0, [(None, value)])
        if not row["error_code"]:
            self.stored[value] = row["base_offset"]
        elif row["base_offset"] < 0:
            self.refused[value] = row["error_code"]

    def ask(self, client: WireClient) -> None:
        part = {"partition_index": 0, "current_leader_epoch": -1, "timestamp": -1}
        requested_at = time.monotonic()
        body = {"replica_id": -1, "isolation_level": 0, "topics": [{"name": TOPIC, "partitions": [part]}]}
        row = client.call(Api.ListOffsets, 4, body)["topics"][0]["partitions"][0]
        if not row["error_code"]:
            self.ends.append(End(requested_at, time.monotonic(), row["offset"]))

    def reader(self, name: str) -> Callable[[WireClient], None]:
        def fetch(client: WireClient) -> None:
            rows = self.read[name]
            row = client.fetch(TOPIC, 0, max((each[-1][0] + 1 for each in self.read.values() if each), default=0))
            self.codes[name].add(row["error_code"])
            rows.extend(row["values"])

        return fetch

    def test_two_leaders_that_do_not_see_each_other(self) -> None:
        """If this failed, a leader that was replaced would report an end that is too low, and consumers would jump
        back; a consumer would be sent to the beginning by the next leader; or a record that was refused permanently
        would turn up all the same."""
        cluster = self.cluster
        cluster.leader_of(TOPIC, 0)
        clients = [
            Client(cluster.client_address(name), work)
            for name in cluster.names
            for work in (self.publish, self.ask, self.reader(name))
        ]
        for client in clients:
            client.start()
        for _ in range(2):
            victim = cluster.leader_of(TOPIC, 0)
            before = len(self.stored)
            eventually("records", lambda: len(self.stored) > before + 20)
            cluster.cut_off(victim)
            witness = next(name for name in cluster.names if name != victim)
            eventually("another leader", lambda: self.leader(witness) not in (victim, None))
            before = len(self.stored)
            eventually("records at the next leader", lambda: len(self.stored) > before + 20)
            cluster.join_again(victim)
            eventually("it follows", lambda: self.leader(victim) == self.leader(witness) is not None)
        for client in clients:
            client.ended = True
        for client in clients:
            client.join(20)
        self.assertEqual([client.error for client in clients if client.error is not None], [])
        self.judge()

    def leader(self, witness: str) -> str | None:
        """The leader, as a node names it."""
        with WireClient(self.cluster.client_address(witness)) as client:
            response = client.metadata([TOPIC], create=False)
        hosts = {row["node_id"]: row["host"] for row in response["brokers"]}
        leader = next(row["leader_id"] for row in response["topics"][0]["partitions"] if row["partition_index"] == 0)
        return next((name for name in self.cluster.names if self.cluster.address(name) == hosts.get(leader)), None)

    def judge(self) -> None:
        log: dict[int, bytes] = {}
        with WireClient(self.cluster.client_address(self.cluster.leader_of(TOPIC, 0))) as client:
            while True:
                row: dict[str, Any] = client.fetch(TOPIC, 0, len(log))
                log.update(row["values"])
                if len(log) == row["high_watermark"]:
                    break
        self.assertEqual({value: log.get(offset) for value, offset in self.stored.items()}, {v: v for v in self.stored})
        self.assertEqual(set(self.refused) & set(log.values()), set())
        for rows in self.read.values():
            self.assertEqual(rows, [(offset, log.get(offset)) for offset, _value in rows])
        self.assertNotIn(errors.OFFSET_OUT_OF_RANGE, set().union(*self.codes.values()))
        highest = 0
        for _at, offset, is_answer in sorted(
            [(end.answered, end.offset, True) for end in self.ends]
            + [(end.asked, end.offset, False) for end in self.ends]
        ):
            if is_answer:
                highest = max(highest, offset)
            else:
                self.assertGreaterEqual(offset, highest, "the log end offset went back")
