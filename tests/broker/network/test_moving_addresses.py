"""Nodes that are known by name, and come back under other addresses: as containers do that are started again."""

import ctypes
import os
import subprocess

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.netns import SUBNET, NetnsCluster, ip

TIER = "full"
NEEDS = ("ip", "root")

MOUNTS = 0x00020000
"""CLONE_NEWNS of sched.h."""


def see_hosts(path: str) -> None:
    """From now on this process alone sees the file at `path` as /etc/hosts."""
    if ctypes.CDLL(None, use_errno=True).unshare(MOUNTS):
        raise OSError(ctypes.get_errno(), "unshare")
    for command in (["--make-rprivate", "/"], ["--bind", path, "/etc/hosts"]):
        subprocess.run(["mount", *command], check=True, timeout=30)


class NamedCluster(NetnsCluster):
    """Three nodes that listen on all their addresses, all on the same ports,
    and find each other by names such as n1.test."""

    def __init__(self) -> None:
        self.places = {"n1": 10, "n2": 11, "n3": 12}
        """The last part of each node's address."""
        super().__init__(3)
        self._hosts = os.path.join(self.directory, "hosts")
        self.tell()

    def address(self, name: str) -> str:
        return f"{SUBNET}.{self.places[name]}"

    def port(self, name: str) -> int:
        return self.base

    def node_of(self, broker_id: int) -> str:
        with self.any_client() as client:
            hosts = {row["node_id"]: row["host"] for row in client.metadata([])["brokers"]}
        return {self.address(name): name for name in self.names}[hosts[broker_id]]

    def tell(self) -> None:
        """Everybody's names have the present addresses; the file stays the same, for running nodes have it open."""
        lines = ["127.0.0.1 localhost\n", *(f"{self.address(name)} {name}.test\n" for name in self.names)]
        with open(self._hosts, "w") as file:
            file.writelines(lines)

    def move(self, places: dict[str, int]) -> None:
        """Nodes that do not run get other addresses, and the names follow."""
        self.places |= places
        for name in places:
            ip("-n", self.space(name), "addr", "flush", "dev", "eth0")
            ip("-n", self.space(name), "addr", "add", f"{self.address(name)}/24", "dev", "eth0")
        ip("neigh", "flush", "dev", self.bridge)  # as after the word that a new address brings to its network
        for name in self.names:
            ip("-n", self.space(name), "neigh", "flush", "all")
        self.tell()

    def arguments(self, name: str) -> list[str]:
        argv = super().arguments(name)
        argv[argv.index("--peers") + 1] = ",".join(f"{n}:{n}.test:{self.port(n)}" for n in self.names if n != name)
        argv[argv.index("--host") + 1] = "0.0.0.0"
        return argv

    def _first(self, name: str) -> list[tuple[str, str]]:
        return [*super()._first(name), (f"{__name__}:see_hosts", self._hosts)]


class MovingTests(SynchronousTestCase):
    """Three nodes with names (scenario 56)."""

    def setUp(self) -> None:
        self.cluster = NamedCluster()
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.sent = 0

    def publish(self) -> None:
        """A record that needs all nodes that run."""

        def taken() -> bool:
            with WireClient(self.cluster.client_address(self.cluster.leader_of("t", 0))) as client:
                row = client.produce("t", 0, [(None, b"%d" % self.sent)])
            return bool(row["error_code"] == 0)

        eventually("a record is taken", taken)
        self.sent += 1

    def told(self) -> dict[str, set[str]]:
        """Where each node says that the nodes are."""
        found = {}
        for name in self.cluster.names:
            with WireClient(self.cluster.client_address(name)) as client:
                found[name] = {row["host"] for row in client.metadata([])["brokers"]}
        return found

    def settled(self) -> None:
        """Everybody tells clients the present addresses."""
        here = {self.cluster.address(name) for name in self.cluster.names}
        eventually("the present addresses", lambda: self.told() == dict.fromkeys(self.cluster.names, here))

    def test_other_addresses(self) -> None:
        """If this failed, a container that is started again under its name and another address would stay outside,
        or a cluster that was stopped whole would not find itself again."""
        cluster = self.cluster
        self.publish()
        for name in cluster.names:  # one after the other, as in an update
            cluster.kill(name)
            cluster.move({name: cluster.places[name] + 10})
            cluster.restart(name)
            self.settled()
            self.publish()
        for name in ("n2", "n3"):
            cluster.kill(name)
        cluster.move(
            {"n2": cluster.places["n3"], "n3": cluster.places["n2"]}
        )  # n1 knows them where the other one is now
        for name in ("n2", "n3"):
            cluster.spawn(name)
        for name in ("n2", "n3"):
            cluster.wait_ready(name)
        self.settled()
        cluster.kill("n3")
        self.publish()
        for name in ("n1", "n2"):
            cluster.kill(name)
        cluster.move({"n1": cluster.places["n2"], "n2": cluster.places["n3"], "n3": cluster.places["n1"]})
        cluster.start()
        self.settled()
        cluster.kill("n1")
        self.publish()
