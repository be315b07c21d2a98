"""DamagedWorld: all nodes lose power while one lags, a file of another is damaged, and these two start first."""

from nebula.storage.layout import NodeLayout
from tests.support.simulator.damage import damage, replace_bad_sectors
from tests.support.simulator.partition.node import SimulatedNode
from tests.support.simulator.partition.world import World

RESTART_S = 1.0
"""Longer than any message takes. A real connection ends with its process, and durability rule 13 relies on that."""


class DamagedWorld(World):
    """One node at a time is damaged. No acknowledged batch may be lost, and the group must recover."""

    marks_every_s = 1.0

    def __init__(self, seed: int) -> None:
        super().__init__(seed, seconds=10.0)
        self.verify = True
        self.crash_every = self.cut_every = 0.0  # these would start the nodes in another order
        self.damages: list[str] = []
        if len(self.nodes) > 1:
            self.clock.later(2.5, self._lag)

    def _lag(self) -> None:
        if not self.faults_on:
            return
        nodes = list(self.nodes.values())
        followers = [node for node in nodes if node.replica is not None and not node.replica.leads]
        if len(followers) != len(nodes) - 1 or any(node.rotten for node in nodes):
            return self.clock.later(0.3, self._lag)
        lagging = self.rng.sample(followers, len(nodes) // 2)
        self.cuts = {(other, node.voter.node) for node in lagging for other in self.nodes}
        self.clock.later(self.rng.uniform(0.05, 0.5), lambda: self._lose_power(lagging))

    def _lose_power(self, lagging: list[SimulatedNode]) -> None:
        self.cuts.clear()
        if not self.faults_on:
            return
        victim = self.rng.choice([node for node in self.nodes.values() if node not in lagging])
        spared = [] if self.rng.random() < 0.7 else [node for node in self.nodes.values() if node is not victim]
        for node in self.nodes.values():
            if node not in spared:
                replace_bad_sectors(node.disk.by_path())
                node.crash()
                is_early = node is victim or node in lagging
                self.clock.later(RESTART_S + (0.0 if is_early else 2.5), self._starter(node))
        done = damage(victim.disk.by_path(), NodeLayout(f"/{victim.voter.node}"), self.rng)
        victim.rotten = victim.was_damaged = True
        self.damages.append(done)
        self.clock.later(RESTART_S + 0.5, self._lag)
