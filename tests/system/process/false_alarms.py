"""Three healthy nodes on an overloaded machine with a slow disk:
no report may name a fault, and no leadership may move.

    python -m tests.system.process.false_alarms --seconds 1800

Every sync takes 20 ms longer, and busy processes compete for the cores. A producer writes meanwhile, and the run asks
each node in turn for its readiness and for the verdict of `doctor`. It needs Linux and a C compiler.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from nebula.ports import Ports
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from tests.support import ROOT

SLOW_SYNC = ROOT / "benchmarks/peers/traffic/slow_sync.c"
TOPIC, PARTITIONS = "orders", 12
SETTLE_S = 15.0
"""Long enough for the leaderships to go to their preferred nodes."""


def get(cluster: WatchedCluster, name: str, path: str) -> tuple[int, str]:
    try:
        with urlopen(f"http://127.0.0.1:{Ports.of(cluster.port(name)).http}{path}", timeout=30) as page:
            return page.status, page.read().decode()
    except HTTPError as error:
        return error.code, error.read().decode()


def alarms(cluster: WatchedCluster, name: str) -> list[str]:
    """The complaints of one node."""
    status, text = get(cluster, name, "/readyz")
    verdict = json.loads(get(cluster, name, "/api/cluster")[1])["verdict"]
    return [f"{name}: {text.strip()}"] * (status != 200) + [f"{name}: {verdict['text']}"] * (verdict["status"] != "ok")


def terms(cluster: WatchedCluster) -> int:
    """The sum of the terms of n1's replicas, which every election raises."""
    lines = get(cluster, "n1", "/metrics")[1].splitlines()
    terms = [float(line.split()[-1]) for line in lines if line.startswith("nebula_raft_term{")]
    assert len(terms) > PARTITIONS, "the metrics lack the replicas' terms"
    return int(sum(terms))


def cpu_ticks() -> tuple[int, int]:
    """The machine's idle time and its total time."""
    ticks = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
    return ticks[3] + ticks[4], sum(ticks)


@contextmanager
def busy_processes(count: int) -> Iterator[None]:
    """Each has a session of its own, like a node, because Linux shares the CPU between sessions first."""
    code = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: pass"
    with ExitStack() as stack:
        for _ in range(count):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", code], start_new_session=True))
            stack.callback(process.kill)
        yield


def run(seconds: float, busy: int) -> tuple[list[str], dict[str, int]]:
    """Return the alarms, and the run's counts."""
    cluster = WatchedCluster(3)
    library = Path(cluster.directory, "slow_sync.so")
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, SLOW_SYNC], check=True)
    cluster.wrapper = ["env", f"LD_PRELOAD={library}", "SYNC_DELAY_US=20000"]
    with cluster, cluster.client() as client:
        client.create_topic(TOPIC, PARTITIONS, 3)
        client.publish(TOPIC, "key", "first")
        time.sleep(SETTLE_S)
        eventually("the cluster is healthy", lambda: not any(alarms(cluster, name) for name in cluster.names))
        found, checks, names = list[str](), 0, cycle(cluster.names)
        started_at, terms_before, ticks_before = time.monotonic(), terms(cluster), cpu_ticks()
        with busy_processes(busy):
            while (elapsed := time.monotonic() - started_at) < seconds:
                client.publish_many(TOPIC, [(str(number), bytes(1000)) for number in range(100)])
                found += [f"{elapsed:.0f} s: {alarm}" for alarm in alarms(cluster, next(names))]
                checks += 1
                time.sleep(0.5)
        idle, total = (now - before for now, before in zip(cpu_ticks(), ticks_before, strict=True))
        elections = terms(cluster) - terms_before
    return found, {"checks": checks, "elections": elections, "percent of CPU time idle": round(100 * idle / total)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument(
        "--busy", type=int, default=2 * (os.cpu_count() or 1), help="busy processes; default: two for each core"
    )
    options = parser.parse_args()
    alarms, counts = run(options.seconds, options.busy)
    for alarm in alarms:
        print(alarm)
    for label, count in {"alarms": len(alarms), **counts}.items():
        print(f"{count:>7,} {label}")
    return int(bool(alarms or counts["elections"]))


if __name__ == "__main__":
    raise SystemExit(main())
