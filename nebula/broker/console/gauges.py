"""Gauges: the numbers of now that a node's account has beside its replicas: disk, clients, stalls, links to the others."""

from __future__ import annotations

import os
import platform
import time
from collections.abc import Mapping

from nebula import __version__, kernel, wire
from nebula.addresses import text_of
from nebula.broker.console.report_types import NodeAbout, NodeGauges
from nebula.broker.control.view import ClusterView
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.kafka.server import NodeServer
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Stalls
from nebula.broker.settings import SETTABLE, NodeSettings
from nebula.broker.watch.troubles import Troubles
from nebula.model import NodeName

PRODUCE = wire.NUMBERS["Produce"]


def about(settings: NodeSettings, addresses: list[str]) -> NodeAbout:
    """What does not change while the process lives. `addresses`: where clients connect."""
    given = {each.name: _text(getattr(settings, each.name)) for each in SETTABLE if each.name in settings.given}
    return {
        "version": __version__, "kernel": kernel.LANGUAGE, "kernel_reason": kernel.REASON,
        "python": platform.python_version(), "started": round(time.time(), 3),
        "address": text_of((settings.host, settings.port)), "client_addresses": addresses,
        "settings": {name: text for name, text in sorted(given.items()) if name != "node"},
        "all": {each.name: _text(getattr(settings, each.name)) for each in SETTABLE if each.name not in PERSONAL},
    }  # fmt: skip


PERSONAL = {
    "node",
    "port",
    "host",
    "peers",
    "listen_clients",
    "listen_raft",
    "listen_gossip",
    "listen_http",
    "advertise",
    "data_dir",
}
"""Settings that are meant to differ between nodes."""


def _text(value: object) -> str:
    if isinstance(value, tuple):
        return " ".join(map(str, value))
    if isinstance(value, Mapping):
        return ",".join(f"{name}:{text_of(address)}" for name, address in value.items())
    return str(value).lower() if isinstance(value, bool) else str(value)


class Gauges:
    """Reads them off a node's parts."""

    def __init__(
        self, cluster: ClusterView, data: DataDirectory, server: NodeServer, stalls: Stalls, peers: Peers, gossip: GossipProtocol,
        troubles: Troubles,
    ) -> None:  # fmt: skip
        self._cluster = cluster
        self._data = data
        self._server = server
        self._stalls = stalls
        self._peers = peers
        self._gossip = gossip
        self._troubles = troubles

    def read(self) -> NodeGauges:
        """All of them."""
        disk, turns = os.statvfs(self._data.path), self._troubles.turns.lately()
        longest = max(turns, key=lambda turn: turn.seconds, default=None)
        return {
            "at": round(time.time(), 3), "ready": self._cluster.caught_up, "clients": len(self._server.connections),
            "stall_ms": round(self._stalls.max_s * 1000, 1), "disk_free": disk.f_bavail * disk.f_frsize,
            "disk_size": disk.f_blocks * disk.f_frsize, "disk_full": self._data.space.full, "memory": resident_bytes(),
            "histograms": {
                "sync": list(self._data.log_syncs.timing.counts), "ack": list(self._server.timings[PRODUCE].counts),
            },
            "links": self._links(), "troubles": self._troubles.all(),
            "long_turns": (len(turns), f"{longest.seconds * 1000:.0f} ms in {longest.doing}" if longest else None),
        }  # fmt: skip

    def _links(self) -> dict[NodeName, tuple[bool, str]]:
        """For each other node: is there a connection for Raft, and what does gossip believe of it?"""
        members = self._gossip.cluster.members()
        others = [name for name in self._cluster.state.nodes if name != self._cluster.me.node]
        return {
            name: (self._peers.up(name), str(members[name].status) if name in members else "unknown") for name in others
        }


def resident_bytes() -> int | None:
    """The memory of this process; None where the system does not say."""
    try:
        with open("/proc/self/statm", "rb") as stream:
            return int(stream.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError):
        return None
