"""The settings and gauges in a node's report."""

import platform
import time
from collections.abc import Mapping, Sized

from attrs import define

from nebula import __version__, native
from nebula.addresses import text_of
from nebula.broker.control.view import ClusterView
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.health_checks import HealthChecks
from nebula.broker.health.monitoring.report_types import NodeFacts, NodeGauges
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Histogram, Stalls
from nebula.broker.settings import SETTABLE, NodeSettings
from nebula.model import NodeName
from nebula.platforms import own_resident_bytes


def constant_facts(settings: NodeSettings, addresses: list[str], fast_path: str = "") -> NodeFacts:
    """The facts that are constant while the process runs. `addresses` are those for clients."""
    given = {name: _display_value(settings, name) for name in settings.given}
    shared = (each.name for each in SETTABLE if each.name not in PER_NODE_SETTINGS)
    return {
        "version": __version__,
        "kernel": native.LANGUAGE,
        "kernel_reason": native.REASON,
        "fast_path": fast_path,
        "fast_path_disabled": not settings.fast_path or native.IS_DISABLED,
        "python": platform.python_version(),
        "started": round(time.time(), 3),
        "address": text_of((settings.host, settings.port)),
        "client_addresses": addresses,
        "settings": {name: text for name, text in sorted(given.items()) if name != "node"},
        "all": {name: _display_value(settings, name) for name in shared},
    }


PER_NODE_SETTINGS = {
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


def _display_value(settings: NodeSettings, name: str) -> str:
    """The text of a setting. A join token is hidden, because it lets its holder obtain the cluster secret."""
    return "(hidden)" if name == "join" and settings.join else _format_value(getattr(settings, name))


def _format_value(value: object) -> str:
    if isinstance(value, tuple):
        return " ".join(map(str, value))
    if isinstance(value, Mapping):
        return ",".join(f"{name}:{text_of(address)}" for name, address in value.items())
    return str(value).lower() if isinstance(value, bool) else str(value)


@define(eq=False, repr=False, slots=False, kw_only=True)
class Gauges:
    """Reads the current figures for a node's report: disk, clients, stalls, and links to its peers."""

    _cluster: ClusterView
    _data: DataDirectory
    _clients: Sized
    _acks: Histogram
    _stalls: Stalls
    _peers: Peers
    _gossip: GossipProtocol
    _health_checks: HealthChecks
    _fitness: NodeFitness

    def read(self) -> NodeGauges:
        disk, turns = self._data.disk.usage(self._data.path), self._health_checks.turns.recent()
        longest = max(turns, key=lambda turn: turn.seconds, default=None)
        return {
            "at": round(time.time(), 3),
            "ready": self._cluster.caught_up,
            "clients": len(self._clients),
            "stall_ms": round(self._stalls.max_s * 1000, 1),
            "disk_free": disk.free,
            "disk_size": disk.size,
            "disk_full": self._data.space.is_disk_full,
            "memory": own_resident_bytes(),
            "histograms": {"sync": list(self._data.log_syncs.timing.counts), "ack": list(self._acks.counts)},
            "links": self._links(),
            "limits": self._fitness.limits,
            "troubles": self._health_checks.all(),
            "cut": self._fitness.links.cut,
            "overdue": self._fitness.suspected_peers,
            "long_turns": (len(turns), f"{longest.seconds * 1000:.0f} ms in {longest.doing}" if longest else None),
        }

    def _links(self) -> dict[NodeName, tuple[bool, str]]:
        """For each other node, whether the Raft link is up, and its state according to gossip."""
        members = self._gossip.cluster.members()
        others = [name for name in self._cluster.state.nodes if name != self._cluster.me.node]
        return {
            name: (self._peers.up(name), str(members[name].status) if name in members else "unknown") for name in others
        }
