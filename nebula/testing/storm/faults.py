"""The faults of a storm, and how one is played.

Each is a context manager: it breaks something when it is entered, and heals it when it is left.
"""

import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from itertools import product
from random import Random
from typing import NamedTuple

from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.storm import disk_faults as disks
from nebula.testing.storm import link_outages
from nebula.testing.storm import partial_faults as partial
from nebula.testing.storm.diagnosis import Diagnosis, Symptoms
from nebula.testing.storm.drop_rules import CLIENTS, DirectedLink
from nebula.testing.storm.shelter import Privileges
from nebula.testing.storm.tampering import has_compiler
from nebula.testing.storm.world import READY_S, StormContext

FaultContext = Callable[[StormContext, Sequence[str], Random], AbstractContextManager[object]]
ALL_NODES = 1000
"""A node count that stands for all nodes."""
PARTIAL = "partial"
"""The name for all partial failures."""
LINK_OUTAGE = "link-outage"
"""The fault that brings its own workload. It is played only on request."""
UNREACHABLE = r"network|reach|link|connect|respond|contact|cut off"


class Fault(NamedTuple):
    """One kind of fault."""

    play: FaultContext
    nodes: int = 1
    """How many nodes it takes. 0 for a fault of the tier's object store."""
    loses: bool = False
    """Records that the node has synced are gone."""
    longest_s: float = 8.0
    """The maximum duration of the fault."""
    network: bool = False
    """Whether the fault needs the storm's own network."""
    mounts: bool = False
    """Whether the fault needs the storm's own disks."""
    reported: bool = False
    """Whether nodes report the fault as an error of their disk."""
    symptoms: Symptoms | None = None
    """Set for a partial failure, which is played only on request,
    and lasts until the checks of `diagnosis.py` have ended."""
    compiler: bool = False
    """Whether the fault needs a C compiler, for `disk_calls.c`."""
    shortest_s: float = 0.2
    """The minimum duration of the fault."""
    choose: Callable[[StormContext, Random], Sequence[str]] | None = None
    """Selects the nodes, which are otherwise random. No other fault begins while such a fault lasts."""


@contextmanager
def kill(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Kill nodes with SIGKILL, all at once."""
    for name in names:
        world.stop_node(name, signal.SIGKILL)
    yield
    for name in names:
        world.cluster.spawn(name)


@contextmanager
def freeze(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Stop nodes with SIGSTOP. Their connections stay open, but they do not respond."""
    for name in names:
        world.cluster.processes[name].send_signal(signal.SIGSTOP)
    yield
    for name in names:
        world.cluster.processes[name].send_signal(signal.SIGCONT)


@contextmanager
def upgrade(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Stop a node as a supervisor does, and start the present version instead of the earlier one."""
    for name in names:
        if code := world.stop_node(name, signal.SIGTERM):
            world.unexpected_exits.append(f"{name} exited with status {code} before its upgrade")
        world.cluster.old.discard(name)
    yield
    for name in names:
        world.cluster.spawn(name)


@contextmanager
def clock(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Set the wall clocks of nodes forward or back, by seconds or hours. Monotonic time continues."""
    for name in names:
        ahead_s = int(rng.choice((-1, 1)) * rng.choice((2, 60, 3600, 80_000)) * rng.uniform(0.5, 1))
        world.timeline.note(f"   the clock of {name} is wrong by {ahead_s} s")
        world.cluster.tampering[name].order(ahead_s=ahead_s)
    yield
    for name in names:
        world.cluster.tampering[name].order(ahead_s=0)


@contextmanager
def kill_store(world: StormContext, _names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Kill the object store with SIGKILL."""
    assert world.cluster.store is not None
    world.cluster.store.kill()
    yield
    world.cluster.store.start()


@contextmanager
def freeze_store(world: StormContext, _names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Stop the object store with SIGSTOP.
    Pending uploads complete afterwards, when their sender may no longer be the leader."""
    assert world.cluster.store is not None
    world.cluster.store.freeze()
    yield
    world.cluster.store.thaw()


def _cut(choose: Callable[[StormContext, Sequence[str], Random], Sequence[DirectedLink]]) -> FaultContext:
    @contextmanager
    def cut(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
        dropped = world.cluster.cut(choose(world, names, rng))
        yield
        world.cluster.restore_links(dropped)

    return cut


def _isolating_links(world: StormContext, names: Sequence[str], rng: Random) -> Sequence[DirectedLink]:
    """The links between a node and the others, in both directions. In half of the cases clients still reach it."""
    others = [name for name in world.cluster.names if name not in names] + [CLIENTS] * rng.choice((0, 1))
    return [*product(names, others), *product(others, names)]


def _one_way_links(world: StormContext, names: Sequence[str], rng: Random) -> Sequence[DirectedLink]:
    """The links from a node to the others, or from them to it."""
    others = [name for name in world.cluster.names if name not in names]
    return list(product(names, others) if rng.random() < 0.5 else product(others, names))


def _pair_links(_world: StormContext, names: Sequence[str], _rng: Random) -> Sequence[DirectedLink]:
    """The links between two nodes. Both still reach all others."""
    first, second = names
    return [(first, second), (second, first)]


FAULTS: dict[str, Fault] = {
    "kill": Fault(kill),
    "kill-all": Fault(kill, ALL_NODES, longest_s=1.0),
    "freeze": Fault(freeze),
    "kill-store": Fault(kill_store, 0),
    "freeze-store": Fault(freeze_store, 0),
    "cut": Fault(_cut(_isolating_links), network=True),
    "cut-one-way": Fault(_cut(_one_way_links), network=True),
    "cut-pair": Fault(_cut(_pair_links), 2, network=True),
    LINK_OUTAGE: Fault(
        link_outages.outage, 2, shortest_s=3.0, longest_s=10.0, network=True, choose=link_outages.choose_link
    ),
    "upgrade": Fault(upgrade, longest_s=2.0),
    "clock": Fault(clock, 2),
    "slow-disk": Fault(disks.slow, 2),
    "full-disk": Fault(disks.full, 2, mounts=True, reported=True),
    "failing-sync": Fault(disks.failing_sync, longest_s=1.0, reported=True),
    "dead-disk": Fault(disks.dead_disk, longest_s=1.0, mounts=True, reported=True),
    "power-cut": Fault(disks.power_cut, mounts=True, reported=True),
    "power-cut-all": Fault(disks.power_cut, ALL_NODES, longest_s=1.0, mounts=True, reported=True),
    "wipe": Fault(disks.wipe, loses=True, longest_s=3.0),
    "rollback": Fault(disks.rollback, loses=True, longest_s=1.0, reported=True),
    "truncate": Fault(disks.truncate, loses=True, longest_s=1.0, reported=True),
    "lost-partition": Fault(disks.lost_partition, loses=True, longest_s=1.0, reported=True),
    "rot": Fault(disks.rot, loses=True, longest_s=1.0, reported=True),
    "isolate": Fault(partial.isolate, network=True, symptoms=Symptoms(UNREACHABLE, unready=True)),
    "cut-link": Fault(partial.cut_link, 2, network=True, symptoms=Symptoms(UNREACHABLE)),
    "firewall": Fault(partial.firewall, network=True, symptoms=Symptoms(UNREACHABLE, unready=True)),
    "large-packets": Fault(
        partial.large_packets, network=True, symptoms=Symptoms(r"packet|MTU|commit|replicat|behind", unready=True)
    ),
    "delay": Fault(partial.delay, network=True, symptoms=Symptoms()),
    "hung-sync": Fault(
        partial.hung_sync, compiler=True, reported=True, symptoms=Symptoms(r"disk|sync\b|respond", unready=True)
    ),
    "read-error": Fault(partial.read_error, loses=True, compiler=True, reported=True, symptoms=Symptoms()),
    "truncate-file": Fault(partial.truncate_file, loses=True, reported=True, symptoms=Symptoms()),
    "flip-file": Fault(partial.flip_file, loses=True, reported=True, symptoms=Symptoms()),
    "late-request": Fault(partial.late_requests, ALL_NODES, symptoms=Symptoms()),
}
"""The faults, by their names on the command line."""


def expanded(names: Sequence[str]) -> list[str]:
    """Return the names of faults, with all partial failures in the place of `PARTIAL`."""
    partials = [name for name, each in FAULTS.items() if each.symptoms is not None]
    return list(dict.fromkeys(each for name in names for each in (partials if name == PARTIAL else [name])))


def possible(privileges: Privileges, before: str, tiered: bool = False, with_partial: bool = False) -> list[str]:
    """The faults that these privileges suffice for.
    An upgrade also needs an earlier version, and a store's fault a tier.

    `with_partial` adds the faults that are played only on request: the partial failures and the link outage.
    """
    names = [
        name for name, each in FAULTS.items() if each.network <= privileges.network and each.mounts <= privileges.mounts
    ]
    names = [name for name in names if with_partial or (FAULTS[name].symptoms is None and name != LINK_OUTAGE)]
    names = [name for name in names if not FAULTS[name].compiler or has_compiler()]
    return [name for name in names if (before or name != "upgrade") and (tiered or FAULTS[name].nodes)]


def finish_upgrade(world: StormContext) -> None:
    """Upgrade the nodes that still run the earlier version, one at a time."""
    for name in sorted(world.cluster.old):
        if world.atlas.take_this(name):
            with world.timeline.doing("upgrade", name), upgrade(world, [name], Random()):
                pass
            eventually(f"{name} is ready", lambda: world.is_ready(name), READY_S)
            world.atlas.give([name])


def play_store_fault(world: StormContext, kind: str, rng: Random) -> None:
    """Play one fault of the object store. The atlas does not know of it, so it excuses no failed operation."""
    with world.timeline.doing(kind, "of the tier"), FAULTS[kind].play(world, (), rng):
        time.sleep(rng.uniform(0.2, FAULTS[kind].longest_s))


def play(world: StormContext, kind: str, rng: Random) -> bool:
    """Play one fault, and wait until the nodes have recovered. Return False if the atlas allows no such fault now."""
    fault = FAULTS[kind]
    wanted = fault.choose(world, rng) if fault.choose else ()
    exclusive = fault.symptoms is not None or fault.choose is not None
    names = world.atlas.take(rng, fault.nodes, loses=fault.loses, exclusive=exclusive, wanted=wanted)
    if not names:
        return False
    duration_s = rng.uniform(fault.shortest_s, fault.longest_s)
    checks = nullcontext() if fault.symptoms is None else Diagnosis(world, kind, names, fault.symptoms)
    try:
        with (
            checks as diagnosis,
            world.timeline.doing(kind, " ".join(names)) as operation,
            fault.play(world, names, rng),
        ):
            until = time.monotonic() + duration_s
            if diagnosis is not None:
                diagnosis.check(rng)
            time.sleep(max(0.0, until - time.monotonic()))
        if diagnosis is not None and not operation.done:
            world.timeline.failed.append(f"{kind} {' '.join(names)} could not be played; the time line says why")
        for name in names:
            eventually(f"{name} answers", lambda: world.is_responding(name), READY_S)
    except ClusterFailed as failed:
        world.unexpected_exits.append(str(failed))
    finally:
        world.atlas.give(names)
    if fault.loses:
        eventually(f"{names[0]} has all records again", lambda: world.is_ready(names[0]), READY_S)
        world.atlas.whole(names[0])
    return True
