"""The machines of a storm: a cluster in which each node has its own virtual network link,
if the storm has the privileges for that."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import urllib.request
from collections.abc import Callable, Iterable, Mapping
from threading import Lock, Thread
from typing import Self

from nebula.ports import Ports
from nebula.testing import fork_server
from nebula.testing.processes import ProcessCluster
from nebula.testing.s3_server import S3Process
from nebula.testing.storm.shelter import Privileges, enter_network
from nebula.testing.storm.tampering import Tampering, allow_late_requests, build_disk_calls, obey, prepare_nodes

BRIDGE, SUBNET = "storm", "10.77.0"
"""All links end in one bridge, where the clients are too. Only this storm sees the bridge and the subnet."""
TABLE = """table bridge storm {{
  chain others {{ type filter hook forward priority 0; {forward} }}
  chain in {{ type filter hook input priority 0; {input} }}
  chain out {{ type filter hook output priority 0; {output} }}
}}"""
"""The bridge's drop rules, in the language of nft(8)."""
START_S = 400.0
"""A cluster has started after this time at the latest, on a machine with many other things to do."""
CLIENTS = "clients"
"""The name of the clients' end of a connection, beside the names of the nodes."""
Way = tuple[str, str]
"""One direction of a link: (source, destination)."""
Drop = tuple[str, str, str]
"""A way, and an expression of nft(8) for the packets that are dropped on it; empty for all."""


class Machines(ProcessCluster):
    """Nodes as forks of one process.
    Their addresses are those of this storm's own network, or ports of 127.0.0.1 without one."""

    def __init__(
        self,
        size: int,
        directory: str,
        settings: Mapping[str, str],
        privileges: Privileges,
        images: bool,
        before: str = "",
        tier_server: str = "",
        *,
        disk_calls: bool = False,
        late_requests: bool = False,
    ) -> None:
        """Create the machines, before the storm starts any thread. With `images` each node has a disk that can lose its
        power.

        `before` is a directory with an earlier version of this package. The nodes begin with that one. `tier_server` is
        the program of an S3 server, which becomes the cluster's tier. It runs where the clients are. `disk_calls` and
        `late_requests` prepare the nodes for faults in `tampering.py` that need it.
        """
        self.privileges = privileges
        if disk_calls:
            fork_server.preload(build_disk_calls(directory), prepare_nodes)
        else:
            fork_server.fork_from_here(prepare_nodes)
        self._late_requests = late_requests
        self._before = before
        self._cuts: list[frozenset[Drop]] = []
        self._cuts_lock = Lock()
        """Held from a change of the cuts until Linux has applied it.
        Otherwise an earlier state could be applied last, and stay."""
        # The cluster is open, and beyond this machine as far as a node can tell. An earlier version ignores a variable
        # that it does not know.
        super().__init__(size, 5001 if privileges.network else None, directory, {**settings, "INSECURE": "true"})
        self.old = set(self.names if before else ())
        """The nodes that run the earlier version."""
        self.tampering = {name: Tampering(os.path.join(directory, f"{name}.orders")) for name in self.names}
        self.images = {name: Image(self.data_dir(name)) for name in self.names if images}
        if privileges.network:
            _ip("link", "add", BRIDGE, "type", "bridge")
            _ip("addr", "add", f"{SUBNET}.1/24", "dev", BRIDGE)
            _ip("link", "set", BRIDGE, "up")
            for name in self.names:
                self._connect(name)
        self.store: S3Process | None = None
        if tier_server:
            self.store = S3Process(tier_server, f"{SUBNET}.1" if privileges.network else "127.0.0.1", directory)
            self.add_settings({"TIER": self.store.url, "TIER_KEYS_FILE": self.store.keys_file})

    def start(self) -> Self:
        if self.store is not None:
            self.store.start()
        return super().start()

    def _connect(self, name: str) -> None:
        _ip("netns", "add", name)
        _ip("link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        _ip("link", "set", name, "master", BRIDGE, "up")
        _ip("-n", name, "addr", "add", f"{self.address(name)}/24", "dev", "eth0")
        for device in ("eth0", "lo"):
            _ip("-n", name, "link", "set", device, "up")

    def address(self, name: str) -> str:
        return f"{SUBNET}.{10 + self.names.index(name)}" if self.privileges.network else "127.0.0.1"

    def arguments(self, name: str) -> list[str]:
        return [*super().arguments(name), "--host", self.address(name)]

    def command(self, name: str) -> list[str]:
        inside = ["nsenter", f"--net={self._network(name)}"] if self.privileges.network else []
        return [*inside, *super().command(name)]

    def environ(self, name: str) -> dict[str, str]:
        return super().environ(name) | ({"PYTHONPATH": self._before} if name in self.old else {})

    def _first(self, name: str) -> fork_server.FunctionCalls:
        inside = [(enter_network, self._network(name))] if self.privileges.network else []
        calls: list[tuple[Callable[[str], None], str]] = [
            *inside,
            (obey, os.path.join(self.directory, f"{name}.orders")),
        ]
        calls += [(allow_late_requests, "")] if self._late_requests else []
        return [(f"{call.__module__}:{call.__name__}", argument) for call, argument in calls]

    def _forks(self, name: str) -> bool:
        return name not in self.old

    def wipe(self, name: str) -> None:
        if name in self.images:
            self.images[name].unmount()
            self.images[name].make()
        else:
            super().wipe(name)

    def close(self, judge: bool = True) -> None:
        super().close(judge=False)  # the storm has already checked the logs
        if self.store is not None:
            self.store.close(keep_files=True)
        for image in self.images.values():
            image.preserve_files()

    def wait_ready(self, name: str, seconds: float = START_S) -> None:
        super().wait_ready(name, seconds)

    def _network(self, name: str) -> str:
        return f"/run/netns/{name}" if self.privileges.network else ""

    def page(self, name: str, page: str) -> str:
        """Fetch a page from a node's HTTP port.

        :raises OSError: it does not respond.
        :raises HTTPError: it responds with an error.
        """
        answer: list[str | OSError] = []

        def ask() -> None:
            try:
                if self.privileges.network:
                    enter_network(self._network(name))  # the port is on the node's own loopback
                with urllib.request.urlopen(
                    f"http://127.0.0.1:{Ports.of(self.port(name)).http}/{page}", timeout=10
                ) as response:
                    answer.append(response.read().decode())
            except OSError as error:
                answer.append(error)

        thread = Thread(target=ask, daemon=True)
        thread.start()
        thread.join()
        if isinstance(answer[0], OSError):
            raise answer[0]
        return answer[0]

    def cut(self, links: Iterable[Way], match: str = "") -> frozenset[Drop]:
        """Drop all packets on these links, or those that `match` selects.

        Pass the result to `restore_links` to undo it.
        """
        dropped = frozenset((source, destination, match) for source, destination in links)
        with self._cuts_lock:
            self._cuts.append(dropped)
            self._apply_drop_rules()
        return dropped

    def restore_links(self, dropped: frozenset[Drop]) -> None:
        """Undo one `cut`."""
        with self._cuts_lock:
            self._cuts.remove(dropped)
            self._apply_drop_rules()

    def _apply_drop_rules(self) -> None:
        links = sorted({link for dropped in self._cuts for link in dropped})
        rules = {
            "forward": [f'iifname "{a}" oifname "{b}" {match} drop;' for a, b, match in links if CLIENTS not in (a, b)],
            "input": [f'iifname "{a}" {match} drop;' for a, b, match in links if b == CLIENTS],
            "output": [f'oifname "{b}" {match} drop;' for a, b, match in links if a == CLIENTS],
        }
        text = "table bridge storm\ndelete table bridge storm\n" + TABLE.format_map(
            {hook: " ".join(drops) for hook, drops in rules.items()}
        )
        subprocess.run(["nft", "-f", "-"], input=text, text=True, check=True, capture_output=True, timeout=30)


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, timeout=30)


SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, b"\x02\0\0\0"
"""EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH of Linux's fs/ext4/ext4.h.
What was not synced is lost, and every call fails."""
IMAGE_BYTES = 400 << 20
"""Bytes of an image. Its file takes only as much as was written."""


class Image:
    """One node's disk: an ext4 image that is mounted at its data directory, and can simulate a power loss."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._image = f"{path}.ext4"
        self.make()

    def make(self) -> None:
        """Begin with an empty file system."""
        with open(self._image, "wb") as file:
            file.truncate(IMAGE_BYTES)
        _run(
            "mkfs.ext4",
            "-q",
            "-F",
            "-m",
            "0",
            "-J",
            "size=8",
            "-E",
            "lazy_itable_init=1,lazy_journal_init=1",
            self._image,
        )
        self.mount()

    def mount(self) -> None:
        os.makedirs(self._path, exist_ok=True)
        _run("mount", "-o", "loop", self._image, self._path)
        shutil.rmtree(os.path.join(self._path, "lost+found"), ignore_errors=True)

    def unmount(self) -> None:
        _run("umount", self._path)

    def remount(self) -> None:
        """Mount the image again, with only the data that has reached the disk."""
        self.unmount()
        self.mount()

    def cut_power(self) -> None:
        """Lose everything that was not synced. Until it is mounted again, every call fails."""
        descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(descriptor, SHUTDOWN, WITHOUT_FLUSH)
        finally:
            os.close(descriptor)

    def fill(self) -> None:
        """Fill the disk. Space that a node releases meanwhile stays free."""
        usage = os.statvfs(self._path)
        free = usage.f_bavail * usage.f_frsize
        with open(self._filler, "wb") as file:
            filled, step = 0, free
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), filled, step)
                    filled += step
                    step = free - filled
                except OSError:  # the file system needs some blocks to describe the file
                    step //= 2

    def free_space(self) -> None:
        os.unlink(self._filler)

    @property
    def _filler(self) -> str:
        return os.path.join(self._path, "somebody-elses-file")

    def preserve_files(self) -> None:
        """Put the files into an ordinary directory, where they outlast the storm."""
        shutil.copytree(self._path, f"{self._path}.kept")
        self.unmount()
        os.rmdir(self._path)
        os.rename(f"{self._path}.kept", self._path)
        os.unlink(self._image)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=60)
