"""The pages on troubleshooting and recovery: clusters are broken as they say, and commands print what they show.

A comment ``scene: NAME`` above a block names the method of `Cluster` that brings the nodes into that state. Scenes are
played in the order of the page, on one cluster; what a node needs to notice something is waited for.
"""

import os
import re
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from glob import glob
from pathlib import Path
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.fork_server import FunctionCalls
from nebula.testing.processes import START_S, ClusterFailed, ProcessCluster, eventually
from tests.support import ROOT
from tests.support.tools import need, need_root
from tests.system.manual.manual import Block, Terminal, commands

TIER = "full"
NEEDS = ("curl", "root")

PAGES = [ROOT / "docs" / name for name in ("troubleshooting.md", "recovery.md")]
SCENE = re.compile(r"<!-- scene: ([\w ]+) -->\n```console\n(.*?)^```$", re.M | re.S)
SETTINGS = {"GROUP_INITIAL_DELAY": "0"}
MIB = 1 << 20
RECORDS = 300


def take_tmpfs_for_a_disk(_name: str) -> None:
    """Treat the small tmpfs as a disk in a node's process, or `doctor` would report it in every scene."""
    from nebula.broker.disk import system

    system.IN_MEMORY = ()


class NodesWithSmallDisk(ProcessCluster):
    def _first(self, name: str) -> FunctionCalls:
        return [(f"{__name__}:take_tmpfs_for_a_disk", name)]


class Cluster:
    """Three nodes with a topic, the third on a small disk, and the faults to inject."""

    def __init__(self, folder: Path) -> None:
        need_root("small disks")
        need("curl")
        folder.mkdir()
        self.nodes = NodesWithSmallDisk(3, directory=str(folder), settings=SETTINGS)
        self.terminal = Terminal(folder, self.nodes.base, self.nodes.bootstrap)
        self.new: ProcessCluster | None = None
        self.stuck: subprocess.Popen[bytes] | None = None
        self.scene = ExitStack()
        """What ends with the present scene."""
        self.disk = self.nodes.data_dir("n3")
        os.mkdir(self.disk)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=96m", "tmpfs", self.disk], check=True, timeout=30)

    def begin(self) -> None:
        self.nodes.start()
        with NebulaClient(self.nodes.bootstrap, timeout=START_S, delivery_timeout=START_S) as client:
            for partition in range(3):
                client.publish_many("orders", [(None, str(n)) for n in range(RECORDS // 3)], partition=partition)

    def end(self) -> None:
        self.scene.close()
        if self.stuck is not None:
            self.stuck.kill()
            self.stuck.wait(20)
        for cluster in (self.nodes, self.new):
            if cluster is not None:
                cluster.close()
        subprocess.run(["umount", self.disk], check=True, timeout=30)

    def well(self) -> None:
        """Every node runs, with the disk it should have."""
        for name, process in self.nodes.processes.items():
            if process.poll() is not None:
                self.nodes.spawn(name)
        for name in self.nodes.names:
            self.nodes.wait_ready(name)
        eventually("a healthy cluster", lambda: self.all_ready(), START_S)

    def all_ready(self) -> bool:
        pages = [f"http://127.0.0.1:{self.nodes.port(name) + 3000}/readyz" for name in self.nodes.names]
        return self.terminal.run(["curl", "-s", *pages]) == "ready\n" * 3

    def down(self) -> None:
        self.well()
        self.nodes.kill("n2")

    def replaced(self) -> None:
        self.nodes.wipe("n2")
        self.nodes.restart("n2")

    def two_down(self) -> None:
        self.well()
        self.nodes.kill("n2")
        self.nodes.kill("n3")

    def full(self) -> None:
        self.well()
        filler = os.path.join(self.disk, "somebody-elses")
        self.scene.callback(os.unlink, filler)
        with open(filler, "wb") as file:
            try:
                while True:
                    file.write(bytes(MIB))
                    file.flush()
            except OSError:
                pass
        with NebulaClient(self.nodes.bootstrap, timeout=START_S, delivery_timeout=START_S) as client:
            client.publish_many("large", [(None, "x" * 1000)] * 3000)

    def rot(self) -> None:
        self.well()
        self.nodes.kill("n2")
        (path,) = glob(f"{self.nodes.data_dir('n2')}/partitions/*-orders-0/*.log")
        with open(path, "r+b") as file:
            file.seek(150)
            byte = file.read(1)
            file.seek(150)
            file.write(bytes([byte[0] ^ 1]))

    def stuck_group(self) -> None:
        """A member that has its partitions, and whose work on the first records never ends."""
        self.well()
        program = (
            "import time\nfrom nebula.client import NebulaClient\n"
            f"client = NebulaClient.at({self.nodes.bootstrap!r})\n"
            "for record in client.consume('orders', group='billing'):\n    time.sleep(1000)\n"
        )
        (self.terminal.folder / "billing.py").write_text(program)
        self.stuck = subprocess.Popen(["python", "billing.py"], env=self.terminal.environ, cwd=self.terminal.folder)

    def publishing(self) -> None:
        """Records come all the time: `doctor` tells of the syncs of the last second."""
        self.well()
        client = self.scene.enter_context(NebulaClient(self.nodes.bootstrap, timeout=START_S, delivery_timeout=START_S))
        client.create_topic("clicks", 1, 3)
        self.scene.callback(client.delete_topic, "clicks")
        over = Event()

        def publish() -> None:
            while not over.wait(0.05):
                client.publish("clicks", None, "v")

        self.scene.callback(self.scene.enter_context(ThreadPoolExecutor(1)).submit(publish).result)
        self.scene.callback(over.set)

    def restored(self) -> None:
        """Stopped, copied, lost, and put back."""
        self.well()
        for name in self.nodes.names:
            self.nodes.stop(name)
        for name in self.nodes.names[:2]:
            original, copy = self.nodes.data_dir(name), f"{self.nodes.data_dir(name)}.copy"
            subprocess.run(["cp", "-a", original, copy], check=True, timeout=60)
            self.nodes.wipe(name)
            os.rename(copy, original)
        self.well()

    def two_wiped(self) -> None:
        """The last scene: there is no way back from it."""
        self.well()
        for name in ("n2", "n3"):
            self.nodes.kill(name)
        self.nodes.wipe("n2")
        subprocess.run(f"rm -r {self.disk}/*", shell=True, check=True, timeout=30)
        for name in ("n2", "n3"):
            self.nodes.spawn(name)

    def new_cluster(self) -> None:
        for name in self.nodes.names:
            self.nodes.kill(name)
        self.new = ProcessCluster(3, settings=SETTINGS).start()
        self.terminal.environ["NEBULA_BROKERS"] = self.new.bootstrap


class TroubleTests(SynchronousTestCase):
    """The output that an operator sees during incidents."""

    def test_every_scene(self) -> None:
        """If this failed, a command would not show what the page says,
        in the hour in which nobody has time to find out why."""
        cluster = Cluster(Path(self.mktemp()).absolute())
        self.addCleanup(cluster.end)
        cluster.begin()
        pages = "".join(page.read_text() for page in PAGES)
        scenes = SCENE.findall(pages)
        last = ("two wiped", "new cluster")
        for scene, text in sorted(scenes, key=lambda match: last.index(match[0]) if match[0] in last else -1):
            method: Callable[[], None] = getattr(cluster, scene.replace(" ", "_"))
            method()
            for command, expected in commands(Block("console", text)):
                self.wait_for_output(cluster.terminal, scene, command, expected)
            cluster.scene.close()
        self.assertGreater(len(scenes), 10)
        self.assertEqual(pages.count("```console"), len(scenes), "a block without a scene")

    def wait_for_output(self, terminal: Terminal, scene: str, command: str, expected: list[str]) -> None:
        """Type it until it prints that: nodes need a moment to find out. What changes something is typed once."""
        seen = [""]

        def printed() -> bool:
            try:
                terminal.type(command, expected)
            except AssertionError as other:
                seen[0] = str(other)
                return False
            return True

        try:
            eventually(scene, printed, 0.1 if "--yes" in command else START_S)
        except ClusterFailed:
            self.fail(f"{scene}: {seen[0]}")
