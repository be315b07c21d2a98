"""The machines of a storm: a cluster in which each node has its own virtual network link,
if the storm has the privileges for that."""

import os
import subprocess
import urllib.request
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from http.client import HTTPException
from io import BytesIO
from threading import Lock, Thread
from typing import Self
from urllib.error import HTTPError

from nebula.ports import Ports
from nebula.testing import fork_server
from nebula.testing.processes import ProcessCluster
from nebula.testing.s3_server import S3Process
from nebula.testing.storm.disk_images import DiskImage
from nebula.testing.storm.drop_rules import DirectedLink, DropRule, apply_drop_rules
from nebula.testing.storm.shelter import Privileges, enter_network
from nebula.testing.storm.tampering import (
    Tampering,
    allow_late_requests,
    apply_faults_from,
    build_disk_calls,
    prepare_nodes,
)

BRIDGE, SUBNET = "storm", "10.77.0"
"""All links end in one bridge, where the clients are too. Only this storm sees the bridge and the subnet."""
START_S = 400.0
"""A cluster has started after this time at the latest, on a machine with many other things to do."""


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
        earlier_version: str = "",
        tier_server: str = "",
        *,
        disk_calls: bool = False,
        late_requests: bool = False,
    ) -> None:
        """Create the machines. Call this before the storm starts any thread.

        :param images: give each node a disk that can lose its power.
        :param earlier_version: a directory with an earlier version of this package, with which the nodes begin.
        :param tier_server: the program of an S3 server, which becomes the cluster's tier. It runs beside the clients.
        :param disk_calls: prepare the nodes for faults in their disk calls (see `tampering.py`).
        :param late_requests: prepare the nodes for delayed requests (see `late_requests.py`).
        """
        self.privileges = privileges
        if disk_calls:
            fork_server.preload(build_disk_calls(directory), prepare_nodes)
        else:
            fork_server.fork_from_here(prepare_nodes)
        self._late_requests = late_requests
        self._earlier_version = earlier_version
        self._cuts: list[frozenset[DropRule]] = []
        self._cuts_lock = Lock()
        """Held from a change of the cuts until Linux has applied it.
        Otherwise an earlier state could be applied last, and stay."""
        # INSECURE lets a node without authentication listen on an address other than loopback.
        super().__init__(size, 5001 if privileges.network else None, directory, {**settings, "INSECURE": "true"})
        self.old = set(self.names if earlier_version else ())
        """The nodes that run the earlier version."""
        self.tampering = {name: Tampering(os.path.join(directory, f"{name}.orders")) for name in self.names}
        self.images = {name: DiskImage(self.data_dir(name)) for name in self.names if images}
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
        return super().environ(name) | ({"PYTHONPATH": self._earlier_version} if name in self.old else {})

    def _first(self, name: str) -> fork_server.FunctionCalls:
        """The calls that prepare a forked node's process: it enters its network, and becomes subject to faults."""
        inside = [(enter_network, self._network(name))] if self.privileges.network else []
        calls: list[tuple[Callable[[str], None], str]] = [
            *inside,
            (apply_faults_from, os.path.join(self.directory, f"{name}.orders")),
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

    def fetch_page(self, name: str, path: str) -> str:
        """Fetch a page from a node's HTTP port.

        :raises OSError: it does not respond, or its response is incomplete.
        :raises HTTPError: it responds with an error.
        """
        url = f"http://127.0.0.1:{Ports.of(self.port(name)).http}/{path}"
        body: Future[str] = Future()

        def fetch() -> None:
            try:
                if self.privileges.network:
                    enter_network(self._network(name))  # the port is on the node's own loopback
                body.set_result(_read_page(url))
            except Exception as error:  # the calling thread raises it
                body.set_exception(error)

        thread = Thread(target=fetch, daemon=True)  # only this thread enters the node's network namespace
        thread.start()
        thread.join()
        try:
            return body.result()
        except HTTPException as error:
            raise ConnectionError(f"the response of {name} is incomplete or malformed: {error!r}") from error

    def cut(self, links: Iterable[DirectedLink], match: str = "") -> frozenset[DropRule]:
        """DropRule all packets on these links, or those that `match` selects.

        Pass the result to `restore_links` to undo it.
        """
        dropped = frozenset(DropRule(source, destination, match) for source, destination in links)
        with self._cuts_lock:
            self._cuts.append(dropped)
            self._apply_drop_rules()
        return dropped

    def restore_links(self, dropped: frozenset[DropRule]) -> None:
        """Undo one `cut`."""
        with self._cuts_lock:
            self._cuts.remove(dropped)
            self._apply_drop_rules()

    def _apply_drop_rules(self) -> None:
        apply_drop_rules({rule for dropped in self._cuts for rule in dropped})


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, timeout=30)


def _read_page(url: str) -> str:
    """:raises HTTPError: with a body that has been read, because the node can be killed while it sends one."""
    try:
        with urllib.request.urlopen(url, timeout=10) as response:
            return str(response.read().decode())
    except HTTPError as error:
        with error:
            raise HTTPError(url, error.code, error.reason, error.headers, BytesIO(error.read())) from None
