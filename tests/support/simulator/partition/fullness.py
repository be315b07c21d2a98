"""Full disks in a simulated world: they fill up at any moment, several at once, and get room again."""

import random
from typing import TYPE_CHECKING

from tests.support.simulator.file_system import UNLIMITED

if TYPE_CHECKING:
    from tests.support.simulator.partition.node import SimulatedNode
    from tests.support.simulator.partition.world import World

BALLAST = ROOM = 16 << 10
"""Small, because the logs of these worlds have only some hundred kilobytes."""


class Fullness:
    """Fills the disks of one world."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = random.Random(world.seed)
        self.filled = 0

    def begin(self) -> None:
        """Fill disks now and then, until `end`."""
        self._world.clock.later(self._rng.expovariate(1.0), self._fill)

    def _fill(self) -> None:
        if not self._world.faults_on:
            return
        self.begin()
        node = self._rng.choice(list(self._world.nodes.values()))
        if node.disk.capacity == UNLIMITED:
            node.disk.capacity = node.disk.used() + self._rng.choice([0, 50, 500, 5000, BALLAST])
            self.filled += 1
            self._world.clock.later(self._rng.uniform(0.1, 4.0), lambda: self._empty(node))

    def _empty(self, node: SimulatedNode) -> None:
        node.disk.capacity = UNLIMITED

    def end(self) -> None:
        """Give all disks room again."""
        for node in self._world.nodes.values():
            self._empty(node)
