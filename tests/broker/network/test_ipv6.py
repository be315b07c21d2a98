"""Clusters on IPv6, known by name, and on both versions of IP. Their machine is a namespace, which always has IPv6."""

import os
import ssl
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.processes import ProcessCluster
from tests.broker.network.test_moving_addresses import see_hosts
from tests.support.netns import ip
from tests.support.tools import need, need_root, run

TIER = "full"
NEEDS = ("ip", "root")

NAME = "nodes.test"


class SixCluster(ProcessCluster):
    """Three nodes on ::1."""

    def address(self, name: str) -> str:
        return "::1"

    def arguments(self, name: str) -> list[str]:
        return [each.replace("[::1]", NAME) for each in super().arguments(name)] + ["--host", "::1"]


class MixedCluster(ProcessCluster):
    """Two nodes on all addresses. One is known to the other by IPv4, and the other to it by IPv6."""

    def address(self, name: str) -> str:
        return {"n1": "127.0.0.1", "n2": "::1"}[name]

    def arguments(self, name: str) -> list[str]:
        return [*super().arguments(name), "--host", "::", "--insecure"]


def mixed() -> None:
    """Use a cluster on both versions of IP, in the namespace. What does not work raises an error."""
    ip("link", "set", "lo", "up")
    with MixedCluster(2, 5001, forked=True):
        for host in ("127.0.0.1", "[::1]"):
            with NebulaClient(f"{host}:7001") as client:
                client.publish("t", "k", host)
                assert len(client.nodes()) == 2
                assert not [node for node in client.nodes() if node.host.startswith("::ffff")], client.nodes()


def named() -> None:
    """Use a cluster that is known by name, in the namespace. What does not work raises an error."""
    ip("link", "set", "lo", "up")
    hosts = os.path.abspath("hosts")
    with open(hosts, "w") as file:
        file.write(f"::1 {NAME} localhost\n")
    see_hosts(hosts)
    with SixCluster(3, 5001, secured=True, forked=True) as cluster:
        assert cluster.login is not None
        user, password = cluster.login
        trust = ssl.create_default_context(cafile=cluster.trusted)
        with NebulaClient(cluster.bootstrap, ssl_context=trust, user=user, password=password) as client:
            client.create_topic("t", 1)
            client.publish("t", "k", "before")
            cluster.kill("n1")
            client.publish("t", "k", "after")
            found = [record.value for record in client.consume("t", until_end=True)]
            assert found == [b"before", b"after"], found
            cluster.restart("n1")
        path = os.path.join(cluster.directory, "password")
        with open(path, "w") as file:
            file.write(password)
        environ = {**os.environ, "NEBULA_CA": cluster.trusted, "NEBULA_USER": user, "NEBULA_PASSWORD_FILE": path}
        command = [
            sys.executable,
            "-c",
            "from nebula.cli.main import main; main()",
            "token",
            "create",
            "-b",
            cluster.bootstrap,
        ]
        told = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60).stderr
        assert f"n1:[::1]:{cluster.port('n1')}" in told, told


class SixTests(SynchronousTestCase):
    """One cluster each."""

    def test_names_with_ipv6_alone(self) -> None:
        """If this failed, nodes on a network without IPv4 would not find each other, or clients would not find them."""
        self.in_a_namespace("named")

    def test_both_versions(self) -> None:
        """If this failed, a node that listens on all addresses would be reached by IPv6 alone,
        or send clients where they cannot go."""
        self.in_a_namespace("mixed")

    def in_a_namespace(self, story: str) -> None:
        """Run one of the functions above."""
        need_root("network namespaces")
        need("ip")
        run(["unshare", "--net", sys.executable, "-m", __name__, story], seconds=300)


if __name__ == "__main__":
    {"named": named, "mixed": mixed}[sys.argv[1]]()
