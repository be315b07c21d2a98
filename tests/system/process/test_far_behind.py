"""A follower one gigabyte behind catches up over a limited link while publishing continues."""

import os
import threading
import time
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.netns import NetnsCluster
from tests.support.process_world import folder_of

TIER = "full"
NEEDS = ("ip", "root")

BEHIND = 1 << 30
"""Bytes the follower misses."""
BATCH = 900_000
LINK_MB_S = 40
"""Of the returning follower's cable; the publishing goes through it too."""
GROWTH = 96 << 20
"""Bytes by which a node's memory may be above what it was: windows and buffers, whatever the distance."""


class Publisher(threading.Thread):
    """Publishes small batches to partition 0 of a topic, at most a few hundred a second, until it is stopped."""

    def __init__(self, address: tuple[str, int], topic: str) -> None:
        super().__init__(daemon=True)
        self._client = WireClient(address, 30.0)
        self._topic = topic
        self.offsets: list[int] = []
        self.error: object = None
        self.ended = False

    def run(self) -> None:
        value = os.urandom(1000)
        try:
            while not self.ended:
                row = self._client.produce(self._topic, 0, [(None, value)])
                if row["error_code"]:
                    raise AssertionError(f"rejected with Kafka error code {row['error_code']}")
                self.offsets.append(row["base_offset"])
                time.sleep(0.005)
        except Exception as error:
            self.error = error


class FarBehindTests(SynchronousTestCase):
    """Three nodes in namespaces of their own."""

    def setUp(self) -> None:
        self.cluster = NetnsCluster(3)
        self.addCleanup(self.cluster.close)
        self.cluster.start()

    def term(self, name: str) -> tuple[int, int]:
        """(leader, its epoch), as a node says."""
        with WireClient(self.cluster.client_address(name)) as client:
            row = client.metadata(["far"])["topics"][0]["partitions"][0]
        return row["leader_id"], row["leader_epoch"]

    def size(self, name: str) -> int:
        """Bytes of a replica's segments. Preallocated ones count whole, so this is about right, and cheap."""
        folder = folder_of(self.cluster, name, "-far-0")
        return sum(os.path.getsize(os.path.join(folder, file)) for file in os.listdir(folder) if file.endswith(".log"))

    def test_a_gigabyte_over_a_narrow_link(self) -> None:
        """If this fails, a node that was away for long is fed from memory, deposes its leader, or never gets there."""
        cluster = self.cluster
        leader = cluster.leader_of("far", 0)
        victim = next(name for name in cluster.names if name != leader)
        cluster.kill(victim)
        value = os.urandom(BATCH)
        with WireClient(cluster.client_address(leader), 30.0) as client:
            for number in range(BEHIND // BATCH):
                self.assertEqual(client.produce("far", 0, [(None, value)])["base_offset"], number)
        self.assertGreaterEqual(self.size(leader), BEHIND * 9 // 10)
        before = {name: cluster.rss_bytes(name) for name in cluster.names if name != victim}
        term = self.term(leader)
        cluster.limit(victim, LINK_MB_S)
        publisher = Publisher(cluster.client_address(leader), "far")
        publisher.start()
        cluster.restart(victim)
        before[victim] = cluster.rss_bytes(victim)
        peaks: dict[str, int] = dict.fromkeys(cluster.names, 0)

        def caught_up() -> Any:
            for name in cluster.names:
                peaks[name] = max(peaks[name], cluster.rss_bytes(name))
            self.assertIsNone(publisher.error)
            return self.size(victim) >= self.size(leader)

        eventually("the follower is where the leader is", caught_up, 240)
        published = len(publisher.offsets)
        eventually("publishing goes on", lambda: len(publisher.offsets) > published)
        publisher.ended = True
        publisher.join(60)
        self.assertIsNone(publisher.error)
        self.assertEqual(publisher.offsets, list(range(BEHIND // BATCH, BEHIND // BATCH + len(publisher.offsets))))
        self.assertEqual(self.term(leader), term)
        for name in cluster.names:
            self.assertLess(peaks[name] - before[name], GROWTH, (name, before, peaks))
        self.votes_again(leader, victim)

    def votes_again(self, leader: str, victim: str) -> None:
        """Stop the third node, so that nothing is committed unless the follower has all records."""
        third = next(name for name in self.cluster.names if name not in (leader, victim))
        self.cluster.kill(third)
        with WireClient(self.cluster.client_address(leader), 30.0) as client:
            self.assertEqual(client.produce("far", 0, [(None, b"last")])["error_code"], 0)
