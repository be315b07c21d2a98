"""Partial failures: a node or a link that works only in part.

Each is a context manager, and `diagnosis.py` checks the cluster while it lasts.
"""

import os
import re
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from glob import glob
from itertools import product
from random import Random

from nebula.ports import Ports
from nebula.testing.processes import eventually
from nebula.testing.storm import disk_faults
from nebula.testing.storm.delay_line import forwarded_late
from nebula.testing.storm.diagnosis import PROBE
from nebula.testing.storm.drop_rules import DirectedLink
from nebula.testing.storm.world import READY_S, StormContext

MAX_PACKET_BYTES = 1400
SECTOR_BYTES = 4096
NOT_DATA = ("lock", "ballast")
CLOSED_REPLICA = re.compile(r"NEB-1304 \S+ this replica cannot be opened")
"""A corrupt `start` file is the only one that needs an operator while its node runs."""
REFUSAL = re.compile(r"NEB-1[23]\d\d")


def _links(world: StormContext, name: str) -> tuple[list[DirectedLink], list[DirectedLink]]:
    """The directed links from a node to the others, and those in the opposite direction."""
    others = [each for each in world.cluster.names if each != name]
    return list(product([name], others)), list(product(others, [name]))


@contextmanager
def _dropping_packets(world: StormContext, links: Sequence[DirectedLink], match: str = "") -> Iterator[None]:
    dropped = world.cluster.cut(links, match)
    try:
        yield
    finally:
        world.cluster.restore_links(dropped)


def isolate(world: StormContext, names: Sequence[str], _rng: Random) -> AbstractContextManager[None]:
    """Cut a node off from the others. Clients still reach it."""
    outgoing, incoming = _links(world, names[0])
    return _dropping_packets(world, outgoing + incoming)


def cut_link(world: StormContext, names: Sequence[str], _rng: Random) -> AbstractContextManager[None]:
    """Cut the link between two nodes. Both reach all others."""
    first, second = names
    return _dropping_packets(world, [(first, second), (second, first)])


def firewall(world: StormContext, names: Sequence[str], rng: Random) -> AbstractContextManager[None]:
    """Block the connections that a node opens to the others, or those that they open to it.
    The other direction works."""
    is_outgoing = rng.random() < 0.5
    world.timeline.note(f"   the {'outgoing' if is_outgoing else 'incoming'} connections of {names[0]} are blocked")
    ports = [Ports.of(world.cluster.port(name)) for name in world.cluster.names]
    listening = ", ".join(f"{each.gossip}, {each.raft}" for each in ports)
    match = f"meta l4proto {{ tcp, udp }} th dport {{ {listening} }}"
    outgoing, incoming = _links(world, names[0])
    return _dropping_packets(world, outgoing if is_outgoing else incoming, match)


def large_packets(world: StormContext, names: Sequence[str], _rng: Random) -> AbstractContextManager[None]:
    """Lose the large packets between a node and the others, as with a wrong MTU."""
    outgoing, incoming = _links(world, names[0])
    return _dropping_packets(world, outgoing + incoming, f"meta length > {MAX_PACKET_BYTES}")


@contextmanager
def delay(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Delay all packets between a node and the others."""
    seconds = rng.choice((0.02, 0.1, 0.3))
    world.timeline.note(f"   the packets of {names[0]} take {seconds:g} s in each direction")
    addresses = {name: world.cluster.address(name) for name in world.cluster.names}
    outgoing, incoming = _links(world, names[0])
    with _dropping_packets(world, outgoing + incoming, "ether type ip"), forwarded_late(names[0], addresses, seconds):
        yield


@contextmanager
def _tampering(world: StormContext, names: Sequence[str], **orders: int) -> Iterator[None]:
    for name in names:
        world.cluster.tampering[name].order(**orders)
    try:
        yield
    finally:
        for name in names:
            world.cluster.tampering[name].order(**dict.fromkeys(orders, 0))


def hung_sync(world: StormContext, names: Sequence[str], rng: Random) -> AbstractContextManager[None]:
    """Let no sync return. In half of the cases the disk is slow first,
    so that the node syncs on a thread and keeps responding."""
    if rng.random() < 0.5:
        world.timeline.note(f"   the disk of {names[0]} is slow before it hangs")
        with _tampering(world, names, sync_delay_us=50_000):
            time.sleep(3)
    return _tampering(world, names, hang=1)


@contextmanager
def read_error(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Let the reads of a sector fail with EIO until it is written again.
    It is in a segment that the probe reads, and must be repaired."""
    (name,) = names
    segments = glob(os.path.join(world.cluster.data_dir(name), "partitions", f"*-{PROBE}-*", "*.log"))
    segments = sorted(each for each in segments if os.path.getsize(each) > SECTOR_BYTES)
    led = [index for index in range(len(world.cluster.names)) if world.cluster.leader_of(PROBE, index) == name]
    path = rng.choice([each for each in segments if any(f"-{PROBE}-{index}/" in each for index in led)] or segments)
    inode, tampering = os.stat(path).st_ino, world.cluster.tampering[name]

    def is_repaired() -> bool:
        return not tampering.orders().bad_inode or not os.path.exists(path) or os.stat(path).st_ino != inode

    world.timeline.note(f"   the first sector of {path} cannot be read")
    with _tampering(world, names, bad_inode=inode, bad_sector=0):
        yield
        eventually(f"{path} is repaired", is_repaired, READY_S)


@contextmanager
def late_requests(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Let some requests of clients arrive after their retry."""

    def count() -> int:
        return sum(world.cluster.tampering[name].late_count() for name in names)

    before = count()
    with _tampering(world, names, late_requests=1):
        yield
        eventually("a request arrives after its retry", lambda: count() > before)
    world.timeline.note(f"   {count() - before} requests have arrived after their retry")


def truncate_file(world: StormContext, names: Sequence[str], rng: Random) -> AbstractContextManager[None]:
    """Truncate a random file of a stopped node, and start the node."""

    def damage(path: str) -> None:
        size = rng.randrange(_used_bytes(path))
        world.timeline.note(f"   {path} is truncated at byte {size}")
        os.truncate(path, size)

    return _damaged(world, names, rng, damage)


def flip_file(world: StormContext, names: Sequence[str], rng: Random) -> AbstractContextManager[None]:
    """Flip a bit in any file of a node that is down, and start the node."""
    return _damaged(
        world, names, rng, lambda path: disk_faults.flip_bit(world, path, rng.randrange(_used_bytes(path)), rng)
    )


def _used_bytes(path: str) -> int:
    """The size of a file without its preallocated end."""
    with open(path, "rb") as file:
        return len(file.read().rstrip(b"\0"))


@contextmanager
def _damaged(world: StormContext, names: Sequence[str], rng: Random, damage: Callable[[str], None]) -> Iterator[None]:
    """Each kind of file is equally likely.
    A node gets an empty disk if it refuses, with an error code, to start or to open a replica."""
    with disk_faults.opened(world, names) as name:
        by_kind: dict[str, list[str]] = {}
        for folder, _folders, files in os.walk(world.cluster.data_dir(name)):
            for file in set(files) - set(NOT_DATA):
                if _used_bytes(path := os.path.join(folder, file)):
                    by_kind.setdefault(file.rpartition(".")[2], []).append(path)
        path = rng.choice(sorted(by_kind[rng.choice(sorted(by_kind))]))
        damage(path)
    logged = len(world.cluster.log(name))
    world.cluster.spawn(name)
    process = world.cluster.processes[name]
    eventually(
        f"{name} starts or ends",
        lambda: process.poll() is not None or world.cluster.fetch_page(name, "healthz"),
        READY_S,
    )
    ended_by_itself = process.poll() is not None
    yield
    if ended_by_itself or process.poll() == disk_faults.FAILED:
        new_log = world.cluster.log(name)[logged:]
        if not REFUSAL.search(new_log):
            world.unexpected_exits.append(
                f"{name} exited with status {process.returncode} and no error code: {new_log[-500:]}"
            )
        world.timeline.note(f"   {name} does not run with this file, so its disk is replaced")
    elif os.path.basename(path) == "start" and CLOSED_REPLICA.search(world.cluster.log(name), logged):
        world.timeline.note(f"   {name} leaves the replica closed, so its disk is replaced")
        world.stop_node(name, signal.SIGKILL)
        world.wait_for_other_nodes(name)
    else:
        return
    world.cluster.wipe(name)
    world.cluster.spawn(name)
