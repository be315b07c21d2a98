"""The state that the operations, faults and checks of a chaos test share."""

import urllib.error
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, NamedTuple

from nebula.client import NebulaClient
from nebula.ports import Ports
from nebula.testing.history.judge import Violation
from nebula.testing.history.recorder import History
from nebula.testing.processes import eventually
from nebula.testing.storm.atlas import Atlas
from nebula.testing.storm.awaited import AwaitedClient
from nebula.testing.storm.machines import Machines
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopics
from nebula.testing.wireclient import WireClient

LIST_PARTITION_REASSIGNMENTS = 46
READY_S = 150.0
"""The time within which a node must be ready after its fault has ended, even on a busy machine."""
OPERATION_TIMEOUT_S = 120.0
"""No operation takes longer than this while no node has a fault, even on a very busy machine."""


class Placement(NamedTuple):
    """The nodes of one partition, by name."""

    leader: str
    """Empty if the partition has no leader."""
    replicas: list[str]


@dataclass(slots=True)
class StormContext:
    """The cluster of a storm, with its topics, its faults and its time line: an `OperatedCluster` of real nodes."""

    cluster: Machines
    client: NebulaClient
    topics: OperatedTopics
    timeline: Timeline
    atlas: Atlas
    history: History
    """The clients' operations and observations."""
    copies: tuple[int, ...] = (1, 3, 3)
    """How many replicas a new topic may have. Where disks lose records, one replica is too few."""
    kept_partitions: int = 3
    unexpected_exits: list[str] = field(default_factory=list)
    """Nodes that ended by themselves, or with a wrong exit code."""
    violations: list[Violation] = field(default_factory=list)
    """The violations that were found during partial failures."""
    during_outage: list[Callable[[Sequence[str]], AbstractContextManager[object]]] = field(default_factory=list)
    """Context managers that are active while a link outage lasts. Each gets the two ends of the link."""
    max_replicas: int = 4
    max_partitions: int = 8
    size_divisor: int = 1
    admin: AwaitedClient = field(init=False)

    def __post_init__(self) -> None:
        self.admin = AwaitedClient(self.client, OPERATION_TIMEOUT_S)

    async def call(self, api_key: int, version: int, body: dict[str, Any]) -> dict[str, Any]:
        """Send a request to the controller."""
        with WireClient(self.cluster.client_address(self.cluster.controller()), OPERATION_TIMEOUT_S) as client:
            return client.call(api_key, version, body)

    async def until(self, what: str, reached: Callable[[], object], seconds: float) -> None:
        """:raises ClusterFailed: it is not reached in time."""
        eventually(what, reached, seconds)

    def stop_node(self, name: str, signal_number: int) -> int:
        """End a node with a signal, and return its exit code. It must have run until now."""
        code = self.cluster.processes[name].poll()
        if code is not None:
            self.unexpected_exits.append(f"{name} exited unexpectedly, with status {code}")
            return code
        return self.cluster.kill(name, signal_number)

    def is_responding(self, name: str) -> bool:
        """Whether the node's process works. If it has exited by itself, it is restarted.

        :raises OSError: it does not listen.
        """
        code = self.cluster.processes[name].poll()
        if code is not None:
            self.unexpected_exits.append(f"{name} exited unexpectedly, with status {code}")
            self.cluster.spawn(name)
        return bool(self.cluster.fetch_page(name, "healthz"))

    def is_ready(self, name: str) -> bool:
        """Whether the node has caught up with its partitions' leaders. :raises OSError: it does not listen."""
        return not self.unready_reasons(name)

    def wait_for_other_nodes(self, excluded: str) -> None:
        """Wait until all nodes but `excluded` have caught up, so that its data can be destroyed safely."""
        for name in self.cluster.names:
            if name != excluded:
                eventually(f"{name} has all records", lambda: self._require_ready(name), READY_S)

    def _require_ready(self, name: str) -> bool:
        """:raises LookupError: the node is not ready. `eventually` reports the reasons if that lasts."""
        if reasons := self.unready_reasons(name):
            raise LookupError(reasons)
        return True

    def unready_reasons(self, name: str) -> str:
        """The reasons on the node's `readyz` page; empty if it is ready. :raises OSError: the node is not listening."""
        try:
            self.cluster.fetch_page(name, "readyz")
        except urllib.error.HTTPError as error:
            return error.read().decode().strip() or "it does not say why"
        return ""

    def reassignments(self) -> list[dict[str, Any]]:
        """Topics with partitions that are being moved to other nodes."""
        with WireClient(self.cluster.client_address(self.cluster.controller())) as client:
            return list(client.call(LIST_PARTITION_REASSIGNMENTS, 0, {"topics": None})["topics"])

    def replicas(self) -> dict[str, list[str]]:
        """The nodes that each partition belongs to, by "TOPIC-PARTITION"."""
        return {
            f"{topic}-{index}": each.replicas
            for topic, partitions in self.placements().items()
            for index, each in enumerate(partitions)
        }

    def placements(self) -> dict[str, list[Placement]]:
        """The partitions of each topic, in order. The internal topics are included once they exist."""
        with self.cluster.any_client() as client:
            metadata = client.metadata(None)
        nodes = {
            row["node_id"]: self.cluster.names[Ports.of_clients(row["port"]).gossip - self.cluster.base]
            for row in metadata["brokers"]
        }
        return {
            topic["name"]: [
                Placement(nodes.get(row["leader_id"], ""), sorted(nodes.get(n, str(n)) for n in row["replica_nodes"]))
                for row in sorted(topic["partitions"], key=itemgetter("partition_index"))
            ]
            for topic in metadata["topics"]
        }
