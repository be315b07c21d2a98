"""A real firewall rule blocks a node's client port, while Raft and gossip work."""

import json
import subprocess
from urllib.request import ProxyHandler, build_opener

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.netns import NetnsCluster
from tests.support.tools import need

TIER = "full"
NEEDS = ("ip", "nft", "root")

HTTP_PORT = 8000


class FirewalledCluster(NetnsCluster):
    def arguments(self, name: str) -> list[str]:
        return [*super().arguments(name), "--listen-http", f"tcp:{HTTP_PORT}:interface={self.address(name)}"]

    def page(self, name: str, path: str) -> str:
        with build_opener(ProxyHandler({})).open(f"http://{self.address(name)}:{HTTP_PORT}{path}", timeout=30) as page:
            return page.read().decode()

    def nft(self, name: str, command: str) -> str:
        return subprocess.check_output(["ip", "netns", "exec", self.space(name), "nft", command], text=True, timeout=30)


class BlockedPortTests(SynchronousTestCase):
    def test_the_node_is_named_and_clients_continue(self) -> None:
        """If this failed, a third of the partitions would be unusable while the console says that everything works."""
        need("nft")
        cluster = FirewalledCluster(3)
        self.addCleanup(cluster.close)
        cluster.start()
        client = cluster.client(request_timeout=3.0)
        client.create_topic("orders", partitions=1)
        client.publish("orders", None, "before")
        leader = cluster.leader_of("orders", 0)
        port, peers = cluster.client_address(leader)[1], [name for name in cluster.names if name != leader]

        def verdict() -> str:
            return json.loads(cluster.page(peers[0], "/api/cluster"))["verdict"]["text"]

        rule = f"add rule inet test input tcp dport {port}"
        cluster.nft(leader, "add table inet test; add chain inet test input { type filter hook input priority 0; }")
        for peer in peers:
            cluster.nft(leader, f"{rule} ip saddr {cluster.address(peer)} counter")
        eventually("both peers have probed", lambda: "packets 0 " not in cluster.nft(leader, "list ruleset"))

        cluster.nft(leader, f"{rule} drop")
        self.assertEqual(client.publish("orders", None, "during", timeout=60)["offset"], 1)
        eventually("the console names the port", lambda: f"client port {port}" in verdict())
        self.assertRegex(verdict(), f"^{leader} is running, but")
        self.assertIn(f'nebula_trouble{{about="{leader}",kind="fitness"}} 1', cluster.page(leader, "/metrics"))

        cluster.nft(leader, "delete table inet test")
        eventually("the report ends", lambda: verdict().startswith("Everything works"))
