"""Leaders that are deposed and do not know it: their timers are late, and nobody reaches them.
Meanwhile others lead and go on."""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica
    from tests.support.simulator.partition.world import World


class Sleeping:
    """Puts one leader after the other to sleep, in a cluster with a single group."""

    def __init__(self, world: World, every: float, rng: random.Random) -> None:
        """`every`: seconds between two of them, on average; 0 for none."""
        self._world = world
        self._every = every
        self._rng = rng
        if every and len(world.nodes) > 1:
            world.clock.later(every, self._next)

    def _next(self) -> None:
        world = self._world
        if not world.faults_on:
            return
        world.clock.later(self._rng.expovariate(1 / self._every), self._next)
        for name, node in world.nodes.items():
            replica = node.replica
            if node.up and replica is not None and replica.leads:
                ways = {way for other in world.nodes if other != name for way in ((name, other), (other, name))}
                world.cuts |= ways
                replica.tick = lambda _now: None  # type: ignore[method-assign, assignment]
                world.clock.later(self._rng.uniform(1.0, 4.0), self._waker(replica, ways))
                return

    def _waker(self, replica: Replica, ways: set[tuple[str, str]]) -> Callable[[], None]:
        def wake() -> None:
            self._world.cuts -= ways
            replica.__dict__.pop("tick", None)

        return wake
