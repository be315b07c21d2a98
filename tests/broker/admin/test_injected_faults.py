"""The console's injected faults, on a real cluster in this process."""

import inspect
import os
import re
import time
from itertools import chain
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from nebula.broker.admin.injected_faults import InjectedFault, InjectedFaults, write_faults
from nebula.broker.process.clock import pause
from nebula.broker.replicas.environment import CONTROLLER
from nebula.model import TopicPartition
from nebula.testing.embedded import EmbeddedCluster

TIER = "full"

WAIT_S = 50


class InjectedFaultTests(TestCase):
    """Three nodes that share one file of faults."""

    timeout = 240

    def apply_faults(self, *mishaps: tuple[str, str, str]) -> None:
        write_faults(self.path, [InjectedFault(*fields, time.time() + 60) for fields in mishaps])
        for replica in self.attached:
            replica.apply_faults()

    async def until(self, what: Any) -> Any:
        deadline = time.monotonic() + WAIT_S
        while not (result := what()):
            self.assertLess(time.monotonic(), deadline, inspect.getsource(what))
            await pause(self.cluster.node.clock, 0.02)
        return result

    async def until_link_is_blamed(self, node: str, other: str) -> None:
        """Wait until a node's console advises repairing its link. The wording changes when the fitness check fails."""
        console, deadline = self.cluster.nodes[node].console, time.monotonic() + WAIT_S
        while True:
            verdict = (await console.report("cluster", console.reader("", "127.0.0.1")))["verdict"]
            text = f"{verdict['text']} {verdict['todo']}"
            if "Repair the network between" in text and re.search(
                f"between ({node} and {other}|{other} and {node})", text
            ):
                return
            self.assertLess(time.monotonic(), deadline, text)
            await pause(self.cluster.node.clock, 0.1)

    def leaders(self) -> list[str]:
        """The nodes that lead orders-0 by their own opinion."""
        tp = TopicPartition("orders", 0)
        replicas = ((name, node.replicas.by_name.get(tp)) for name, node in self.cluster.nodes.items())
        return [name for name, replica in replicas if replica is not None and replica.leads]

    def test_a_node_with_a_full_disk_learns_of_changes(self) -> Deferred[None]:
        """If this fails, a node with a full disk says for minutes that there is no such topic,
        and lets in who has lost the permission."""
        from twisted.internet import reactor

        async def test() -> None:
            await self.begin(reactor)
            leader = str(self.cluster.node.view.leader(CONTROLLER)[0])
            full = self.cluster.nodes[leader]
            self.apply_faults(("fill", leader, ""))
            other = next(node for name, node in self.cluster.nodes.items() if name != leader)
            await other.publish("new", None, "one")
            await self.until(lambda: full.data.space.full and "new" in full.view.state.topics.topics)

        return Deferred.fromCoroutine(test())

    async def begin(self, reactor: Any) -> None:
        """Start the nodes."""
        self.cluster = cluster = EmbeddedCluster(reactor, 3, partitions=1)
        self.addCleanup(cluster.stop)
        await cluster.start()
        self.path = os.path.join(cluster.directory, "chaos")
        self.attached = [InjectedFaults(node) for node in cluster.nodes.values()]
        for node in cluster.nodes.values():
            node.breaker = self.path

    def test_links_and_disks(self) -> Deferred[None]:
        """If this fails, the buttons for chaos do nothing, or what they did stays when it should be over."""

        from twisted.internet import reactor

        async def test() -> None:
            await self.begin(reactor)
            cluster = self.cluster
            await cluster.node.publish("orders", None, "one")
            (first,) = await self.until(self.leaders)
            self.apply_faults(("cut", first, ""))
            (second,) = await self.until(lambda: [name for name in self.leaders() if name != first])
            await cluster.nodes[second].publish("orders", None, "two")
            events = [node.observer.events.recent for name, node in cluster.nodes.items() if name != first]
            self.assertTrue(any(event["kind"] == "raft" and event["from"] == first for event in chain(*events)))
            await self.until(lambda: any(event["type"] == "publishes" for event in chain(*events)))
            self.assertFalse(any(cluster.nodes[first].peers.up(name) for name in cluster.names))
            (third,) = {*cluster.names} - {first, second}
            self.apply_faults(("cut", first, second))
            await self.until(lambda: cluster.nodes[third].peers.up(first) and cluster.nodes[first].peers.up(third))
            await self.until_link_is_blamed(second, first)
            self.apply_faults(("fill", second, ""), ("slow", second, ""))
            await self.until(
                lambda: all(cluster.nodes[first].peers.up(name) for name in cluster.names if name != first)
            )
            data = cluster.nodes[second].data
            self.assertEqual((data.space.full, data.log_syncs.slower_s), (True, 0.3))
            self.apply_faults()
            await self.until(lambda: not data.space.full)
            await cluster.node.publish("orders", None, "three")

        return Deferred.fromCoroutine(test())
