"""Programs read, transform and write with exactly-once while they and nodes are killed:
nothing is lost, doubled or half seen.

python -m tests.system.interop.exactly_once_runs [--runs N] [--client NAME ...] [--seed FIRST] [--directory FOLDER]

One cluster of three nodes serves all runs. A run has topics of its own, and its seed draws who dies after how many
results. The topics of a run with a fault stay, for `nebula log`; the first line says where.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import Random

from nebula.client import NebulaClient
from nebula.errors.client import ClientError
from nebula.testing.processes import ClusterFailed, NodeProcess, ProcessCluster, eventually
from tests.system.interop.committed import CommittedRecords, committed
from tests.system.interop.exactly_once_workers import CLIENTS, PARTITIONS, WORKERS, Order, start_worker
from tests.system.interop.group_members import MEMBERS

SETTINGS = {"GROUP_INITIAL_DELAY": "0", **MEMBERS}
NUMBERS, DEATHS = 300, 3
PATIENCE_S = 240.0


def faults(results: Iterable[str], numbers: int) -> list[str]:
    """Return the faults in the results of 0, 1 … `numbers` - 1. `exactly_once_workers` defines a result."""
    rows = [result.split() for result in results]
    times = Counter(f"{number}{half}" for number, half, _transaction, _size in rows)
    expected = {f"{number}{half}" for number in range(numbers) for half in "ab"}
    counts = Counter((transaction, int(size)) for _number, _half, transaction, size in rows)
    return [
        *(f"{result} is lost" for result in sorted(expected - times.keys())),
        *(f"{result} is there {count} times" for result, count in sorted(times.items()) if count > 1),
        *(f"{count} of {size} results of {name} are seen" for (name, size), count in counts.items() if count != size),
    ]


class Run:
    """Workers with two topics of their own, and the deaths that the seed draws."""

    def __init__(self, cluster: ProcessCluster, client: str, seed: int) -> None:
        self._cluster, self._client, self._rng = cluster, client, Random(seed)
        self._name = f"{client}-{seed}"
        self._group, self._numbers, self._results = (
            f"{prefix}-{self._name}" for prefix in ("group", "numbers", "results")
        )
        self._workers: dict[int, NodeProcess] = {}

    def play(self) -> list[str]:
        """What is wrong with the results: if anything is, the topics stay.

        :raises ClusterFailed: the workers did not get to the end.
        """
        topics = self._numbers, self._results
        with NebulaClient(self._cluster.bootstrap, timeout=PATIENCE_S, delivery_timeout=PATIENCE_S) as client:
            for topic in topics:
                client.create_topic(topic, PARTITIONS, 3)
            try:
                for number in range(WORKERS):
                    self._begin(number)
                client.publish_many(self._numbers, [(str(number), str(number)) for number in range(NUMBERS)])
                self._kill_some()
                done = [0] * PARTITIONS
                self._wait("all is committed", lambda: [row.lag for row in client.group_lag(self._group)] == done)
                self._end(signal.SIGTERM)
            finally:
                self._end(signal.SIGKILL)
            self._wait("no open transaction", lambda: not client.open_transactions(self._results))
            values = committed(self._cluster.bootstrap, self._results, PARTITIONS).values()
            wrong = faults([value for partition_values in values for value in partition_values], NUMBERS)
            for topic in () if wrong else topics:
                client.delete_topic(topic)
        return wrong

    def _begin(self, number: int) -> None:
        """Start a worker, or the successor of one."""
        name = f"{self._name}-{number}"
        order = Order(self._cluster.bootstrap, name, number, self._group, self._numbers, self._results)
        self._workers[number] = start_worker(self._client, order, self._log(number))

    def _log(self, number: int) -> str:
        return os.path.join(self._cluster.directory, f"{self._name}-{number}.log")

    def _kill_some(self) -> None:
        """Kill a worker, a node or both, and start them again, each time that so many results can be read."""
        records = CommittedRecords(self._cluster.bootstrap, self._results, PARTITIONS)
        try:
            for count in sorted(self._rng.sample(range(1, 2 * NUMBERS), DEATHS)):
                self._wait(f"{count} results", lambda moment=count: records.read() >= moment)
                self._kill(self._rng.choice(("worker", "node", "both")))
        finally:
            records.close()

    def _kill(self, target: str) -> None:
        number, node = self._rng.randrange(WORKERS), self._rng.choice(self._cluster.names)
        if target != "node":
            self._workers[number].kill()
            self._workers[number].wait(20)
        if target != "worker":
            self._cluster.kill(node)
        if target != "node":
            self._begin(number)
        if target != "worker":
            self._cluster.restart(node)

    def _end(self, how: int) -> None:
        """Send the workers a signal, and wait until they have ended. :raises ClusterFailed: they do not."""
        for worker in self._workers.values():
            worker.send_signal(how)
        eventually(
            "the workers end", lambda: all(worker.poll() is not None for worker in self._workers.values()), PATIENCE_S
        )
        self._workers.clear()

    def _wait(self, what: str, check: Callable[[], bool]) -> None:
        """Until `check` holds.

        :raises ClusterFailed: it does not in time, or a worker has ended; the text has what workers said last.
        """

        def holds() -> bool:
            ended = [number for number, worker in self._workers.items() if worker.poll() is not None]
            if ended:
                raise ClusterFailed(f"workers {ended} have ended")
            try:
                return check()
            except ClientError:
                return False  # whoever should answer has just died

        try:
            eventually(what, holds, PATIENCE_S)
        except ClusterFailed as failed:
            log_tails = [Path(self._log(number)).read_text(errors="replace")[-2000:] for number in range(WORKERS)]
            raise ClusterFailed("\n".join([f"{self._name}: {failed}", *log_tails])) from failed


def main() -> int:
    """1 if something was lost, doubled or half seen, or did not get to its end."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.interop.exactly_once_runs", description=__doc__)
    parser.add_argument("--runs", type=int, default=10, help="10 by default")
    parser.add_argument("--client", nargs="+", choices=CLIENTS, default=CLIENTS, help="all by default; they take turns")
    parser.add_argument("--seed", type=int, default=1, help="the first run's; the others count on")
    parser.add_argument("--directory", type=os.path.abspath, help="a folder that keeps the nodes' data and all logs")
    chosen = parser.parse_args()
    folder = chosen.directory or tempfile.mkdtemp(prefix="exactly-once-")
    os.makedirs(folder, exist_ok=not chosen.directory)
    print(f"The nodes' data and all logs are in {folder}", flush=True)
    with ProcessCluster(3, directory=folder, settings=SETTINGS) as cluster:
        bad = play_all(cluster, chosen.client, range(chosen.seed, chosen.seed + chosen.runs))
    if not bad and not chosen.directory:
        shutil.rmtree(folder)
    return int(bad > 0)


def play_all(cluster: ProcessCluster, clients: Sequence[str], seeds: Sequence[int]) -> int:
    """Play the runs of these seeds, and say how each went. How many had a fault?"""
    good: Counter[str] = Counter()
    for seed in seeds:
        client, started_at = clients[seed % len(clients)], time.monotonic()
        try:
            wrong = Run(cluster, client, seed).play()
        except ClusterFailed as failed:
            wrong = [str(failed)]
        good[client] += not wrong
        print(f"seed {seed}, {client}: {time.monotonic() - started_at:.1f} s", *wrong[:20] or ["good"], flush=True)
    total = good.total()
    print(f"{total} of {len(seeds)} runs are good:", *(f"{name} {count}" for name, count in good.items()), flush=True)
    return len(seeds) - total


if __name__ == "__main__":
    sys.exit(main())
