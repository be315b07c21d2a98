"""Whole nodes in simulated worlds: users, operators and faults at once."""

import itertools
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START
from nebula.testing.storm.operations import OPERATIONS
from tests.support.simulator.cluster.world import WholeWorld
from tests.support.simulator.kinds import WORLDS
from tests.support.tools import run

TIER = "full"

SEEDS = 28
SECONDS = 6.0
LEAP_S = 0.2


class WholeTests(SynchronousTestCase):
    """All components of a node, from its file descriptors to Kafka's protocol."""

    def test_seeds_hold(self) -> None:
        """If this failed, some order of operations and faults loses a record, ends a node,
        or leaves something undone."""
        faults, done, seen = Counter[str](), Counter[str](), Counter[str]()
        for seed in range(SEEDS):
            world = WholeWorld(seed, SECONDS)
            world.run()
            faults.update(world.faults.counts)
            done.update(world.timeline.done)
            seen["acknowledged"] += world.acks
            for member in world.members.values():
                assert member.node is not None and member.node.view.controller is not None
                logs = [replica.log for replica in member.node.replicas.groups.values()]
                seen["snapshots"] += member.node.view.controller.replica.log.start() > START
                seen["shortened logs"] += any(log.log_start for log in logs)
                seen["compacted logs"] += any(log.compacted for log in logs)
        self.assertGreater(len(faults), 10, "hardly anything was broken")
        self.assertEqual({kind.__name__ for kind in OPERATIONS} - done.keys(), set(), "an operation was never done")
        self.assertGreater(seen["acknowledged"], SEEDS * 100, "hardly anything was published")
        for feature in ("snapshots", "shortened logs", "compacted logs"):
            self.assertGreater(seen[feature], SEEDS, f"there were hardly any {feature}")

    def test_busy_nodes(self) -> None:
        """If this failed, a fault that meets records on the fast path would lose or double one."""
        for seed in range(2, 14):
            WORLDS["busy nodes with slow disks" if seed % 2 else "busy nodes"](seed).run()
        for seed in range(2, 8):
            WORLDS["busy nodes with overlapped syncs"](seed).run()
            WORLDS["busy nodes with divided syncs"](seed).run()

    def test_corruption_before_an_acknowledgement_arrives(self) -> None:
        """If this failed, bit rot in a record that only two nodes have would lose it, or count as a missing sync."""
        WORLDS["busy nodes with divided syncs"](1400010).run()

    def test_a_seed_is_repeated_exactly(self) -> None:
        """If this failed, nobody could look into a failure: the same seed would do something else in another process,
        or on a busy machine."""
        out, _stderr = run(
            [sys.executable, "-m", "tests.support.simulator", "3"], seconds=600
        )  # strings have other hashes there
        with leaping_clocks():
            history = WORLDS["whole nodes"](3).run()
        self.assertEqual(out.decode().split()[-1], history)


@contextmanager
def leaping_clocks() -> Iterator[None]:
    """The machine's clocks leap on each time when Nebula looks at them,
    as they do for a process that hardly gets to run."""
    with ExitStack() as patched:
        for name in ("perf_counter", "monotonic", "time"):
            read, steps = getattr(time, name), itertools.count()
            late = lambda read=read, steps=steps: read() + next(steps) * LEAP_S  # noqa: E731
            for module in [time, *(each for key, each in sys.modules.items() if key.startswith("nebula."))]:
                if getattr(module, name, None) is read:
                    patched.enter_context(mock.patch.object(module, name, late))
        yield
