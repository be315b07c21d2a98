"""NodeEnvironment: what all services of a node share."""

from dataclasses import dataclass
from typing import Any

from nebula.broker.disk.system import StoppableJobRunner, System
from nebula.broker.health.monitoring.clocks import ClusterClock
from nebula.broker.settings import NodeSettings


@dataclass(frozen=True, slots=True)
class NodeEnvironment:
    settings: NodeSettings
    reactor: Any
    system: System
    """The files, threads, time and randomness of the node's process, or simulated ones."""
    clock: ClusterClock

    def new_thread(self) -> StoppableJobRunner:
        """Create a thread for jobs. The caller must stop it."""
        return self.system.jobs(self.reactor)
