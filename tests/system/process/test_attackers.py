"""A node keeps serving its clients, with little memory, while unauthenticated clients attack it concurrently."""

import os
import threading
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.system.process.attackers import Attackers

TIER = "full"

SECONDS = 10.0
GROWTH = 128 << 20
"""Bytes that ten attackers may cost a node: what groups' members may take,
and as much again for all other bounds together."""


class AttackTests(SynchronousTestCase):
    """One open node under the limit of open files that most systems give."""

    def memory(self, cluster: ProcessCluster) -> int:
        """Bytes that the node has in memory."""
        with open(f"/proc/{cluster.processes['n1'].pid}/statm") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def healthy(self, port: int) -> bool:
        with urlopen(f"http://127.0.0.1:{port}/healthz", timeout=20) as response:
            return bool(response.status == 200)

    def test_ten_at_once(self) -> None:
        """If this fails, a user who reaches a node's ports can end it, fill its memory,
        or keep its clients and its supervisor out."""
        cluster = ProcessCluster(1, settings={"GROUP_INITIAL_DELAY": "0"})
        cluster.wrapper = ["sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh"]
        with cluster, WireClient(cluster.client_address("n1"), 60) as client:
            compacted = {
                "name": "compacted",
                "num_partitions": 1,
                "replication_factor": 1,
                "assignments": [],
                "configs": [{"name": "cleanup.policy", "value": "compact"}],
            }
            client.call(Api.CreateTopics, 5, {"topics": [compacted], "timeout_ms": 30_000, "validate_only": False})
            client.metadata(["orders"])
            eventually("led", lambda: client.produce("orders", 0, [(b"k", bytes(900_000))])["error_code"] == 0)
            for _ in range(20):
                client.produce("orders", 0, [(b"k", os.urandom(900_000))])
            ports, before, peak = Ports.of(cluster.base), self.memory(cluster), 0
            attackers = Attackers(ports, "orders")
            attackers.start()
            over, acknowledged = threading.Event(), 0
            threading.Timer(SECONDS, over.set).start()
            while not over.is_set():
                self.assertEqual(client.produce("orders", 1, [(b"k", b"v")])["error_code"], 0)
                acknowledged += 1
                self.assertTrue(self.healthy(ports.http))
                with WireClient(cluster.client_address("n1"), 60) as newcomer:
                    self.assertEqual(newcomer.produce("orders", 1, [(b"k", b"v")])["error_code"], 0)
                acknowledged += 1
                peak = max(peak, self.memory(cluster))
            reports = attackers.stop()
            self.assertEqual(len(reports), 10, reports)
            self.assertLess(peak - before, GROWTH, reports)
            self.assertGreaterEqual(client.produce("orders", 1, [(b"k", b"v")])["base_offset"], acknowledged)
            self.assertIsNone(cluster.processes["n1"].poll())
