"""Nodes in network namespaces of their own, joined by a bridge; each one's link can be limited (Debian:
iproute2; root)."""

import os
import socket
import subprocess
from itertools import count

from nebula.testing.processes import ProcessCluster
from tests.support.tools import need, need_root

_serial = count(1)
_claim = socket.socket(socket.AF_UNIX)
"""Reserves a subnet against other processes, as `nebula.testing.processes` does with ports."""


def _free_subnet() -> str:
    for number in range(1, 255):
        try:
            _claim.bind(f"\0nebula-subnet-{number}")
        except OSError:
            continue
        return f"10.77.{number}"
    raise AssertionError("no free subnet in 10.77.0.0/16")


SUBNET = _free_subnet()
"""Inside the namespaces of this test only: the test itself reaches them from .1.
Tests of another process have another one."""


def ip(*args: str) -> None:
    """Run ip(8). :raises AssertionError: it refuses."""
    result = subprocess.run(["ip", *args], capture_output=True, text=True, timeout=30)
    if result.returncode:
        raise AssertionError(f"ip {' '.join(args)}: {result.stderr.strip()}")


class NetnsCluster(ProcessCluster):
    """`size` nodes, each under its own address."""

    def __init__(self, size: int = 3) -> None:
        need_root("network namespaces")
        for program in ("ip", "tc"):
            need(program)
        super().__init__(size, 5001, forked=True)
        self._tag = f"{os.getpid() % 100000}x{next(_serial)}"
        self.bridge = f"nb{self._tag}"
        ip("link", "add", self.bridge, "type", "bridge")
        ip("addr", "add", f"{SUBNET}.1/24", "dev", self.bridge)
        ip("link", "set", self.bridge, "up")
        for name in self.names:
            self._connect(name)

    def _connect(self, name: str) -> None:
        space, outer = self.space(name), self.outer(name)
        ip("netns", "add", space)
        ip("link", "add", outer, "type", "veth", "peer", "name", "eth0", "netns", space)
        ip("link", "set", outer, "master", self.bridge, "up")
        for args in (
            ("addr", "add", f"{self.address(name)}/24", "dev", "eth0"),
            ("link", "set", "eth0", "up"),
            ("link", "set", "lo", "up"),
        ):
            ip("-n", space, *args)

    def space(self, name: str) -> str:
        return f"nebula-{self._tag}-{name}"

    def outer(self, name: str) -> str:
        """The bridge's end of a node's cable."""
        return f"v{self._tag}{name}"

    def address(self, name: str) -> str:
        return f"{SUBNET}.{10 + self.names.index(name)}"

    def limit(self, name: str, megabytes_s: int) -> None:
        """Let no more than this through a node's cable, in either direction."""
        shape = ["root", "tbf", "rate", f"{megabytes_s * 8}mbit", "burst", "256kb", "latency", "100ms"]
        subprocess.run(["tc", "qdisc", "replace", "dev", self.outer(name), *shape], check=True, timeout=30)
        inside = ["tc", "-n", self.space(name), "qdisc", "replace", "dev", "eth0", *shape]
        subprocess.run(inside, check=True, timeout=30)

    def cut_off(self, name: str) -> None:
        """Let nothing from this node reach the others, until `join_again`. Clients reach it as before."""
        for other in self.names:
            if other != name:
                ip("-n", self.space(name), "route", "add", "blackhole", f"{self.address(other)}/32")

    def join_again(self, name: str) -> None:
        for other in self.names:
            if other != name:
                ip("-n", self.space(name), "route", "del", "blackhole", f"{self.address(other)}/32")

    def arguments(self, name: str) -> list[str]:
        return [*super().arguments(name), "--host", self.address(name), "--insecure"]

    def _first(self, name: str) -> list[tuple[str, str]]:
        return [("nebula.testing.storm.shelter:enter_network", f"/run/netns/{self.space(name)}")]

    def close(self, judge: bool = True) -> None:
        super().close(judge)
        for name in self.names:
            subprocess.run(["ip", "netns", "del", self.space(name)], capture_output=True, timeout=30)
        subprocess.run(["ip", "link", "del", self.bridge], capture_output=True, timeout=30)
