"""The faults of disks. Each is a context manager: it breaks something when it is entered, and heals it when it is left.

A fault that loses records begins when the other nodes have them all, and tells the atlas when they are lost.
"""

import os
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

from nebula.broker.disk.offline import NotALog, PartitionFiles, find_partitions
from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.storm.world import READY_S, StormContext

FAILED = 5
"""The exit code of a node whose disk has failed (NEB-1301)."""
EXIT_TIMEOUT_S = 30.0
"""A node whose disk fails ends within this time, if it has anything to write."""
CORRUPTED_PARTITIONS = 3
"""The number of partitions in which a byte is changed."""


@contextmanager
def slow(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Let each sync take up to two seconds longer."""
    for name in names:
        world.cluster.tampering[name].order(wait_s=rng.choice((0.05, 0.3, 2.0)))
    yield
    for name in names:
        world.cluster.tampering[name].order(wait_s=0.0)


@contextmanager
def full(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Fill the nodes' disks."""
    for name in names:
        world.cluster.images[name].fill()
    yield
    for name in names:
        world.cluster.images[name].free_space()


@contextmanager
def failing_sync(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Let each sync fail, until the node ends because of that.
    If its disk can lose power, what was not synced is gone then."""
    for name in names:
        world.cluster.tampering[name].order(fail=True)
    yield
    for name in names:
        _wait_for_exit(world, name)
        world.cluster.tampering[name].order(fail=False)
        if name in world.cluster.images:
            world.cluster.images[name].cut_power()
            world.cluster.images[name].remount()
        world.cluster.spawn(name)


@contextmanager
def dead_disk(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Let every call of the file system fail, until the node ends because of that. What was not synced is gone."""
    for name in names:
        world.cluster.images[name].cut_power()
    yield
    for name in names:
        _wait_for_exit(world, name)
        world.cluster.images[name].remount()
        world.cluster.spawn(name)


def _wait_for_exit(world: StormContext, name: str) -> None:
    """Wait for the end of a node whose disk has failed. It need not notice as long as it has nothing to write."""
    process = world.cluster.processes[name]
    try:
        code = eventually(
            f"{name} ended", lambda: process.poll() is not None and (process.returncode,), EXIT_TIMEOUT_S
        )[0]
    except ClusterFailed:
        world.timeline.note(f"   {name} has not noticed that its disk fails, so it is killed")
        world.cluster.kill(name)
    else:
        if code != FAILED:
            world.unexpected_exits.append(f"{name} exited with status {code} when its disk failed, instead of {FAILED}")


@contextmanager
def power_cut(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """End nodes, and lose everything that they had not synced."""
    for name in names:
        world.cluster.images[name].cut_power()
    for name in names:
        world.cluster.kill(name)  # it may have noticed, and ended before
    yield
    for name in names:
        world.cluster.images[name].remount()
        world.cluster.spawn(name)


@contextmanager
def wipe(world: StormContext, names: Sequence[str], _rng: Random) -> Iterator[None]:
    """Replace a node's disk by an empty one."""
    with opened(world, names) as name:
        world.cluster.wipe(name)
        shutil.rmtree(_copy_path(world, name), ignore_errors=True)
    yield
    world.cluster.spawn(name)


@contextmanager
def rollback(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Restore a node's disk from a copy that was made some time ago. The first time only the copy is made."""
    with opened(world, names) as name:
        data, copy = world.cluster.data_dir(name), _copy_path(world, name)
        if os.path.exists(copy):
            world.timeline.note(f"   the files of {name} are rolled back to an earlier copy")
            world.cluster.wipe(name)
            shutil.copytree(copy, data, dirs_exist_ok=True)
            _sync_tree(data)  # otherwise a later power cut would empty files that the node never writes again
        else:
            shutil.copytree(data, copy)
    yield
    world.cluster.spawn(name)


@contextmanager
def truncate(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Truncate a segment at a random position."""
    with opened(world, names) as name:
        for files in _choose_partitions(world, name, rng, 1):
            path = files.path(rng.choice(files.bases))
            size = rng.randrange(os.path.getsize(path) + 1)
            world.timeline.note(f"   {path} is truncated at byte {size}")
            os.truncate(path, size)
    yield
    world.cluster.spawn(name)


@contextmanager
def lost_partition(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Delete the directory of one partition."""
    with opened(world, names) as name:
        for files in _choose_partitions(world, name, rng, 1):
            world.timeline.note(f"   {files.directory} is deleted")
            shutil.rmtree(files.directory)
    yield
    world.cluster.spawn(name)


@contextmanager
def rot(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Change some bytes of records while the node runs. It has to notice by itself, and to repair them."""
    (name,) = names
    world.wait_for_other_nodes(name)
    chosen = _choose_partitions(world, name, rng, CORRUPTED_PARTITIONS)
    for files in chosen:
        _corrupt_batch(world, files, rng)
    world.atlas.lost()
    yield

    def repaired(files: PartitionFiles) -> bool:
        process = world.cluster.processes[name]
        if process.poll() == FAILED:  # it cannot continue without its copy of the controller
            world.timeline.note(f"   {name} exited because of the corruption, and is restarted")
            world.cluster.spawn(name)
        return _is_intact(files.directory)

    for files in chosen:
        eventually(f"{files.name} of {name} is repaired", lambda: repaired(files), READY_S)


def _corrupt_batch(world: StormContext, files: PartitionFiles, rng: Random) -> None:
    batches = [batch for _file, batch in files.batches(check=False)]
    batch = rng.choice(batches)
    base = max(base for base in files.bases if base <= batch.before)
    flip_bit(world, files.path(base), batch.at + rng.randrange(batch.header.size), rng)


def flip_bit(world: StormContext, path: str, at: int, rng: Random) -> None:
    """Flip one bit of a byte."""
    world.timeline.note(f"   byte {at} of {path} changes")
    with open(path, "r+b") as file:
        file.seek(at)
        (byte,) = file.read(1)
        file.seek(at)
        file.write(bytes([byte ^ 1 << rng.randrange(8)]))


def _is_intact(directory: str) -> bool:
    """Whether all records are intact. Also true if the partition has been deleted or moved away."""
    try:
        files = PartitionFiles.open(directory)
        for _batch in files.batches(check=True):
            pass
        return not (files.corruptions or files.quarantined or files.needs_replay)
    except NotALog, FileNotFoundError:
        return not os.path.exists(directory)


def _choose_partitions(world: StormContext, name: str, rng: Random, max_count: int) -> list[PartitionFiles]:
    """Some partitions of a node that have records."""
    found = [files for files in find_partitions(world.cluster.data_dir(name)) if any(files.batches(check=False))]
    return rng.sample(found, min(max_count, len(found)))


@contextmanager
def opened(world: StormContext, names: Sequence[str]) -> Iterator[str]:
    """Kill a node, and wait until the others have all records, so that the block may damage its files."""
    (name,) = names
    world.stop_node(name, signal.SIGKILL)
    try:
        world.wait_for_other_nodes(name)
    except ClusterFailed as failed:
        world.timeline.failed.append(f"the cluster did not tolerate the failure of {name} alone: {failed}")
        world.cluster.spawn(name)
        raise
    yield name
    world.atlas.lost()


def _sync_tree(root: str) -> None:
    for path in (Path(root), *Path(root).rglob("*")):
        fd = os.open(path, os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


def _copy_path(world: StormContext, name: str) -> str:
    return os.path.join(world.cluster.directory, f"copy_{name}")
