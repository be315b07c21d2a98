"""Crashes during the migration of a data directory that a release has written."""

import shutil
from itertools import count
from pathlib import Path

from nebula.levels import OLDEST
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.member import DATA
from tests.support.simulator.file_system import Inode


def migrate_with_crashes(directory: str, seed: int) -> int:
    """Migrate the directory of a lone node on a simulated machine, and return the number of its crashes.

    The first start crashes at its first change of the disk, the second at its second, and so on until a start has
    become ready. Each crash is a kill or a power loss. The directory then gets what the last one has left.
    """
    cluster = SimulatedCluster(seed, size=1)
    member = cluster.members["n1"]
    machine, files = member.machine, member.machine.files
    machine.after_event, member.wanted = lambda _process: None, False  # the simulator's invariants assume a new cluster
    for path in sorted(Path(directory).rglob("*")):
        folder = f"{DATA}/{path.parent.relative_to(directory)}".removesuffix("/.")
        files.makedirs(folder, exist_ok=True)
        if path.is_file():
            files._find(folder).change(**{path.name: Inode(path.read_bytes())})
    files.syncfs(0)(0)

    def crash() -> None:
        files.fuse, files.dark = 0, False
        (machine.kill if cluster.rng.random() < 0.5 else machine.cut_power)()
        member.node = None

    member.cut_power = machine.went_dark = crash
    with cluster.running():
        for crashes in count(1):
            files.fuse = crashes
            member.start()
            until = cluster.clock.now + 30
            while member.node is not None and not member.node.ready.called:
                assert cluster.clock.now < until, "the node neither crashes nor becomes ready"
                cluster.run_for(0.01)
            if member.node is not None:
                break
        assert member.node.view.state.level == OLDEST
        machine.cut_power()
    shutil.rmtree(directory)
    for name, inode in files.walk(DATA):
        path = Path(directory + name.removeprefix(DATA))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(inode.seen)
    return crashes
