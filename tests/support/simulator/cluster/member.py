"""A member of a simulated cluster: a node on its machine, and the supervisor that starts it again."""

from typing import TYPE_CHECKING

from nebula.broker.node import NebulaNode
from nebula.broker.settings import NodeSettings
from nebula.model import StartRefused
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.machine import Machine
from tests.support.simulator.file_system import PowerLost

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster

DATA = "/data"
NEVER = 1e9, 1e9
"""As the time until a node is started again: only a test starts it."""


class Member:
    """It keeps its name and address. Its disk may be replaced."""

    def __init__(self, cluster: SimulatedCluster, name: str, machine: Machine, settings: NodeSettings) -> None:
        self.cluster = cluster
        self.name = name
        self.machine = machine
        self.settings = settings
        self.node: NebulaNode | None = None
        """The node that runs; None if none does."""
        self.disks: dict[str, SimulatedFiles] = {}
        """All disks that it had, by their incarnations.
        What was acknowledged with a disk that is gone was acknowledged rightly."""
        self.applied = 0
        """Its node has applied the controller's log up to here, at the last look."""
        machine.went_dark = self.cut_power
        self.wanted = True
        """It belongs to the cluster, and its supervisor starts it again."""
        self.away_s = 0.05, 2.0
        """How long that takes: at least, and at most."""

    @property
    def runs(self) -> bool:
        """Does its node run, and not stand still?"""
        process = self.machine.process
        return self.node is not None and process is not None and not process.stands_still

    def start(self) -> None:
        """Start the node, if it does not run."""
        if self.machine.process is not None:
            return
        process = self.machine.boot()
        node = NebulaNode(self.settings, process.reactor, process)
        process.stop, process.ended = node.stopService, lambda: self._ended(node)
        try:
            node.begin()
        except PowerLost:
            return self.cut_power()
        except (StartRefused, OSError) as refused:
            self.cluster.note(f"{self.name} does not start: {refused}")
            self.machine.kill()
            self.machine.files.failing = False
            return self.start_soon()
        self.disks[node.identity.incarnation] = self.machine.files
        self.node = node
        try:
            node.startService()
        except PowerLost:
            self.cut_power()

    def join(self) -> None:
        """Start for the first time, in a cluster that is there already."""
        self.cluster.note(f"{self.name} joins")
        self.wanted = True
        self.start()

    def start_soon(self) -> None:
        """Start it again after a while."""
        self.node = None
        self.cluster.clock.later(self.cluster.rng.uniform(*self.away_s), lambda: self.start() if self.wanted else None)

    def _ended(self, node: NebulaNode) -> None:
        self.cluster.note(f"{self.name} ended with exit code {node.exit_code}")
        if node.exit_code and not self.machine.files.excused:
            self.cluster.fail(f"{self.name} ended with exit code {node.exit_code}, and its disk is well")
        self.machine.files.failing = False
        self.start_soon()

    # ── what happens to it ──────────────────────────────────────────────────────────────────────────────────────────

    def kill(self) -> None:
        self.machine.kill()
        self.start_soon()

    def cut_power(self) -> None:
        self.machine.cut_power()
        self.start_soon()

    def wipe(self, quietly: bool = True) -> None:
        """Its disk is lost, and it comes back with an empty one.
        Unless that is done `quietly`, its connections are closed."""
        (self.machine.cut_power if quietly else self.machine.kill)()
        self.machine.new_disk()
        self.start_soon()

    def restart(self) -> None:
        """Stop it in order, as a supervisor does."""
        process = self.machine.process
        if process is not None and self.node is not None:
            process.reactor.stop()
