"""What many partitions cost: creation, memory, an idle cluster's CPU, a node's stop and death, restarts.
Three nodes on this machine.

    python benchmarks/many_partitions.py --partitions 5000

Every figure is of one run; CPU is what the kernel accounts to each node's process, in per cent of one core.
`--only` names what is to be done once the partitions are there; all of it, if it is left out.
"""

import argparse
import os
import signal
import time
from collections.abc import Callable, Iterable
from threading import Thread
from typing import Any
from urllib.request import urlopen

from nebula.ports import Ports
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

TICKS = os.sysconf("SC_CLK_TCK")
A_TOPIC = 500
"""Partitions of one topic; there are as many topics as it takes."""
PATIENCE_S = 1800
"""For everything that is measured to its end."""


def cpu_s(pid: int) -> float:
    """User and system time of a process so far."""
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def descriptors(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


class Watch:
    """Asks nodes about one topic after the other until each of its partitions is led by a node that is there.

    So what is settled is asked about once, and the nodes have little to do for it. Asked twenty times a second.
    """

    def __init__(self, cluster: WatchedCluster, wanted: int, names: Iterable[str], gone: str = "") -> None:
        self._cluster = cluster
        self._gone = cluster.client_address(gone)[1] if gone else 0
        self._left = {name: topics(wanted) for name in names}

    def over(self) -> bool:
        time.sleep(0.05)
        for name, left in self._left.items():
            while left:
                with WireClient(self._cluster.client_address(name), 60) as client:
                    answer = client.metadata([left[-1]])
                there = {row["node_id"] for row in answer["brokers"] if row["port"] != self._gone}
                if not all(row["leader_id"] in there for row in answer["topics"][0]["partitions"]):
                    return False
                left.pop()
        return True


def topics(partitions: int) -> list[str]:
    return [f"many-{first}" for first in range(0, partitions, A_TOPIC)]


def create(cluster: WatchedCluster, partitions: int) -> None:
    """One request for each topic, one after the other."""
    for first in range(0, partitions, A_TOPIC):
        row: dict[str, Any] = {"name": f"many-{first}", "num_partitions": min(A_TOPIC, partitions - first)}
        row |= {"replication_factor": 3, "assignments": [], "configs": []}
        eventually(f"{row['name']} is created", lambda: created(cluster, row), 120)


def created(cluster: WatchedCluster, row: dict[str, Any]) -> bool:
    """Ask for it, as clients do: again while there is no controller; it may have been made the time before."""
    with WireClient(cluster.client_address("n1"), 120) as client:
        answer = client.call(19, 5, {"topics": [row], "timeout_ms": 60_000, "validate_only": False})
    return answer["topics"][0]["error_code"] in (0, 36)


def timed(what: str, call: Callable[[], Any]) -> None:
    began = time.monotonic()
    call()
    print(f"{what:46} {time.monotonic() - began:8.2f} s", flush=True)


def cost(cluster: WatchedCluster, what: str, seconds: float) -> None:
    """CPU, memory and open files of each node, over a while in which nobody asks for anything."""
    there = [name for name in cluster.names if cluster.processes[name].poll() is None]
    before = {name: cpu_s(cluster.processes[name].pid) for name in there}
    time.sleep(seconds)
    for name in there:
        pid = cluster.processes[name].pid
        used = (cpu_s(pid) - before[name]) / seconds * 100
        rss = cluster.rss_bytes(name) / (1 << 20)
        print(f"{what} {name}: {used:6.1f} % of a core, {rss:6.0f} MB, {descriptors(pid)} open files", flush=True)


def all_led(cluster: WatchedCluster, wanted: int, gone: str = "") -> None:
    watch = Watch(cluster, wanted, [name for name in cluster.names if name != gone], gone)
    eventually("all have leaders that are there", watch.over, PATIENCE_S)


class Writer(Thread):
    """Publishes to one partition, a record every few milliseconds, wherever it is led:
    how long was it not to be had?"""

    def __init__(self, cluster: WatchedCluster, leader: str) -> None:
        """The partition is one that `leader` leads."""
        super().__init__()
        with WireClient(cluster.client_address(leader), 60) as client:
            answer = client.metadata(["many-0"])
        port = cluster.client_address(leader)[1]
        mine = next(row["node_id"] for row in answer["brokers"] if row["port"] == port)
        self._index = next(p["partition_index"] for p in answer["topics"][0]["partitions"] if p["leader_id"] == mine)
        self._addresses = [cluster.client_address(name) for name in cluster.names]
        self.longest = 0.0
        self.over = False

    def run(self) -> None:
        last = time.monotonic()
        while not self.over:
            try:
                with WireClient(self._addresses[0], 1) as client:
                    while not self.over and client.produce("many-0", self._index, [(None, b"x")])["error_code"] == 0:
                        now = time.monotonic()
                        self.longest, last = max(self.longest, now - last), now
                        time.sleep(0.005)
            except OSError:
                pass
            self._addresses.append(self._addresses.pop(0))


def killed(cluster: WatchedCluster, wanted: int) -> None:
    """Kill n3; the partitions with traffic should not have to wait for the others."""
    writer = Writer(cluster, "n3")
    writer.start()
    try:
        time.sleep(1)
        cluster.kill("n3")
        timed("a node killed; all its leaders replaced", lambda: all_led(cluster, wanted, "n3"))
    finally:
        writer.over = True
        writer.join()
    print(f"{'... longest silence of one that is written to':46} {writer.longest:8.2f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=5000)
    parser.add_argument("--idle", type=float, default=10, help="seconds over which idle CPU is taken")
    parser.add_argument("--only", choices=("idle", "stop", "kill", "restart"), action="append")
    given = parser.parse_args()
    wanted, only = given.partitions, given.only or ["idle", "stop", "kill", "restart"]
    with WatchedCluster(3) as cluster:
        cost(cluster, "empty  ", 3)
        timed(f"{wanted} partitions x 3 created, answered", lambda: create(cluster, wanted))
        timed("... and led, as every node says, after", lambda: all_led(cluster, wanted))
        time.sleep(5)
        if "idle" in only:
            cost(cluster, "idle   ", given.idle)
        if "stop" in only:
            timed("a node stopped", lambda: cluster.stop("n2"))
            timed("... started again, ready", lambda: cluster.restart("n2"))
            timed("... and all led, as every node says, after", lambda: all_led(cluster, wanted))
            time.sleep(5)
        if "kill" in only:
            killed(cluster, wanted)
            time.sleep(5)
            cost(cluster, "without", given.idle / 2)
            timed("the killed node ready again", lambda: cluster.restart("n3"))
            time.sleep(5)
        if "restart" in only:
            for name in cluster.names:
                cluster.send_signal(name, signal.SIGKILL)
            for name in cluster.names:
                cluster.processes[name].wait()
                cluster.spawn(name)
            timed("all nodes killed and started, all answer", lambda: answer(cluster))
            timed("... and all led, as every node says, after", lambda: all_led(cluster, wanted))
            timed("... and ready, as /readyz of each says, after", lambda: ready(cluster))


def answer(cluster: WatchedCluster) -> None:
    for name in cluster.names:
        cluster.wait_ready(name, PATIENCE_S)


def ready(cluster: WatchedCluster) -> None:
    """Ask each node as a supervisor does."""
    for name in cluster.names:
        pages = f"http://{cluster.address(name)}:{Ports.of(cluster.port(name)).http}"
        eventually(f"{name} is ready", lambda at=f"{pages}/readyz": says_so(at), PATIENCE_S)


def says_so(url: str) -> bool:
    """Does a page answer with 200? :raises OSError: not yet, and a moment has passed."""
    try:
        with urlopen(url, timeout=60) as page:
            return bool(page.status == 200)
    except OSError:
        time.sleep(0.2)
        raise


if __name__ == "__main__":
    main()
