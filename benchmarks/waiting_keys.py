"""The figure `keys` of `queue_limits.py`: a key that waits, whose records alternate with those of other keys.

The parts and their goals:

failing  In `run`, one key fails. The others have 0.5 times their rate in a topic without it, and the worker needs at
         most 1.25 times the memory that it needs if the key has a hundredth of these records.
limited  In a queue, one key is at its limit. The others have 0.5 times their rate, and a quiet key's job starts within
         1 s in 99 % of the cases. Only the first `--timed-jobs` of the others are timed, and the quiet keys follow.
floods   The same with two floods. An acknowledgement stores at most twice the bytes that it does in a plain queue.
many     Ten times the waiting keys take at most 15 times the time and the leader's memory.
plain    While no key waits, `run`, a queue and a queue with a limit per key have 0.9 times their rates in the last
         release, which is taken from the repository's history. `waiting_keys.py NODES` prints these three rates.
"""

import argparse
import json
import logging
import random
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import batched, count

from many_partitions import cpu_s

from nebula.client import Message, NebulaClient
from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.wire.queue_restrictions import MAX_RUNNING, MAX_RUNNING_PER_KEY

PARTS = "failing", "limited", "floods", "many", "plain"
WAITING, HANDLERS, OTHER_KEYS, QUIET_JOBS = "waiting", 16, 50, 100
LIMITED = {MAX_RUNNING_PER_KEY: 2}
RECORDS_PER_JOB = 40
"""The records that `run` is timed with, for each job of a queue. They take about as long."""
PATIENCE_S = 1800.0
Figures = dict[str, object]


def run_worker(bootstrap: str, topic: str, records: int) -> tuple[float, float]:
    """Handle the other keys' records, in a new process. Returns their rate, and the peak memory in MiB."""
    logging.getLogger("nebula").setLevel(logging.ERROR)
    stop, handled, times = threading.Event(), count(1), list[float]()

    def handle(record: Message) -> None:
        if record.key == WAITING.encode():
            raise KeyError(WAITING)
        if (number := next(handled)) in (1, records):
            times.append(time.monotonic())
        if number == records:
            stop.set()

    with NebulaClient(bootstrap) as client:
        client.run(handle, topic, group=topic, stop=stop)
    return records / (times[1] - times[0]), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


class KeyFigures:
    """The measurements on one cluster."""

    def __init__(self, cluster: WatchedCluster, client: NebulaClient, options: argparse.Namespace) -> None:
        self._cluster, self._client, self._options = cluster, client, options
        self._names = (f"keys-{number}-of-{WAITING}" for number in count())

    def _topic(self, keys: list[str], waiting: int, configs: Mapping[str, object] | None = None) -> str:
        """A topic with a record for each of these keys. One of the waiting key precedes the first `waiting` of them."""
        self._client.create_topic(name := next(self._names), 1)
        if configs:
            self._client.alter_group_configs(name, configs)
        mixed = [key for each in keys[:waiting] for key in (WAITING, each)] + keys[waiting:]
        for some in batched(mixed, max(1000, len(mixed) // 200), strict=False):
            self._client.publish_many(name, [(key, "job") for key in some])
        return name

    def _run(self, records: int, waiting: int) -> tuple[float, float]:
        topic = self._topic(_other_keys(records), waiting)
        with ProcessPoolExecutor(1) as process:
            return process.submit(run_worker, self._cluster.bootstrap, topic, records).result()

    def failing(self) -> Figures:
        records = self._options.failing_records
        sizes = (records // 4, 0), (records // 4, records // 100), (records, records)
        (plain, plain_mib), (_rate, less), (rate, mib) = (self._run(*each) for each in sizes)
        is_met = rate >= 0.5 * plain and mib <= 1.25 * less
        memory = {"without_mib": round(plain_mib), "mib": (round(less), round(mib))}
        return {"without_per_s": round(plain), "per_s": round(rate), **memory, "met": is_met}

    @contextmanager
    def _working(self, queue: str) -> Iterator[list[tuple[bytes | None, float]]]:
        """Run a worker in which the waiting key's jobs hang. Yields the key and the start of each other job."""
        stop, starts = threading.Event(), list[tuple[bytes | None, float]]()

        def handle(job: Message) -> None:
            if job.key == WAITING.encode():
                stop.wait()
            else:
                starts.append((job.key, time.monotonic()))

        with NebulaClient(self._cluster.bootstrap) as client, ThreadPoolExecutor(1) as thread:
            worker = thread.submit(client.run_jobs, handle, queue, group=queue, concurrency=HANDLERS, stop=stop)
            try:
                yield starts
            finally:
                stop.set()
                worker.result()

    @staticmethod
    def _seconds(starts: list[tuple[bytes | None, float]], jobs: int) -> float:
        eventually("the other keys' jobs", lambda: len(starts) >= jobs, PATIENCE_S)
        return starts[jobs - 1][1] - starts[0][1]

    def _rate(self, jobs: int, configs: Mapping[str, object]) -> float:
        """The jobs per second in a queue without the waiting key."""
        with self._working(self._topic(_other_keys(jobs), 0, configs)) as starts:
            return jobs / self._seconds(starts, jobs)

    def limited(self) -> Figures:
        jobs, published = self._options.limited_jobs, dict[bytes | None, float]()
        timed = min(jobs, self._options.timed_jobs)
        rates = [self._rate(timed // 4, LIMITED)]
        with self._working(queue := self._topic(_other_keys(jobs), jobs, LIMITED)) as starts:
            rates.append(timed / self._seconds(starts, timed))
            for number in range(QUIET_JOBS):
                published[key := b"quiet-%d" % number] = time.monotonic()
                self._client.publish_many(queue, [(WAITING, "job"), (key, "job")])
                time.sleep(0.01)
            eventually("the quiet jobs", lambda: published.keys() <= dict(starts[timed:]).keys(), PATIENCE_S)
        p99 = sorted(at - published[key] for key, at in starts if key in published)[int(0.99 * (QUIET_JOBS - 1))]
        is_met = rates[1] >= 0.5 * rates[0] and p99 <= 1.0
        return {"without_per_s": round(rates[0]), "per_s": round(rates[1]), "p99_s": round(p99, 3), "met": is_met}

    def floods(self) -> Figures:
        """The plain queue has a limit on all its jobs, so that it acknowledges them in groups of the same size."""
        jobs, sizes = self._options.timed_jobs // 10, []
        for has_waiting, configs in (False, {MAX_RUNNING: 2}), (True, LIMITED):
            with self._working(queue := self._topic(["flood"] * jobs, jobs * has_waiting, configs)) as starts:
                self._seconds(starts, jobs)
            states = self._client.consume("__share_group_state", until_end=True)
            own = [each for each in states if queue.encode() in (each.key or b"")]
            sizes.append(sum(len(build_batch([(each.key, each.value, (), 0)])) for each in own) / jobs)
        return {"plain_bytes": round(sizes[0]), "bytes": round(sizes[1]), "met": sizes[1] <= 2 * sizes[0]}

    def many(self) -> Figures:
        """Each key has three jobs, in a random order."""
        seconds, cpu, mib = [], [], []
        for keys in (sizes := (self._options.waiting_keys // 10, self._options.waiting_keys)):
            order = random.Random(keys).sample([f"key-{number}" for number in range(keys)] * 3, 3 * keys)
            queue = self._topic(order, len(order), LIMITED)
            before = self._cluster.rss_bytes(leader := self._cluster.leader_of(queue, 0))
            used = cpu_s(pid := self._cluster.processes[leader].pid)
            with self._working(queue) as starts:
                seconds.append(round(self._seconds(starts, len(order)), 2))
                cpu.append(round(cpu_s(pid) - used, 2))
                mib.append(round((self._cluster.rss_bytes(leader) - before) / 2**20, 1))
        is_linear = seconds[1] <= 15 * seconds[0] and mib[1] <= 15 * max(1.0, mib[0])
        return {"keys": sizes, "seconds": seconds, "leader_cpu_s": cpu, "mib": mib, "met": is_linear}

    def plain_rates(self) -> dict[str, int]:
        jobs = self._options.timed_jobs // 4
        rates = self._run(RECORDS_PER_JOB * jobs, 0)[0], self._rate(jobs, {}), self._rate(jobs // 2, LIMITED)
        return dict(zip(("run", "queue", "limited"), map(round, rates), strict=True))


def _compare_with_release(nodes: int, options: argparse.Namespace) -> Figures:
    """Measure the part `plain`. Each version has its own client and nodes."""
    from tests.system.upgrades.releases import RELEASES  # not in the measured processes

    command = [sys.executable, __file__, str(nodes), f"--timed-jobs={options.timed_jobs}"]
    before, now = (json.loads(subprocess.check_output(command, env=each)) for each in (RELEASES[-1].environ(), None))
    is_met = all(now[name] >= 0.9 * rate for name, rate in before.items())
    return {"release": RELEASES[-1].commit, "release_per_s": before, "per_s": now, "met": is_met}


def _other_keys(records: int) -> list[str]:
    return [f"key-{number % OTHER_KEYS}" for number in range(records)]


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("keys", "--nodes applies too")
    group.add_argument("--key-parts", nargs="+", choices=PARTS, default=PARTS)
    group.add_argument("--failing-records", type=int, default=1_000_000, help="the records of the key that fails")
    group.add_argument("--limited-jobs", type=int, default=100_000, help="the jobs of the key at its limit")
    group.add_argument("--timed-jobs", type=int, default=20_000, help="the jobs beside it that are timed")
    group.add_argument("--waiting-keys", type=int, default=10_000, help="the larger number of keys")


def measure(options: argparse.Namespace) -> Iterator[Figures]:
    """Measure each part on a cluster of its own."""
    for nodes in options.nodes:
        for part in options.key_parts:
            found = _compare_with_release(nodes, options) if part == "plain" else _on_cluster(part, nodes, options)
            yield {"part": part, "nodes": nodes, **found}


def _on_cluster(method: str, nodes: int, options: argparse.Namespace) -> Figures:
    logging.getLogger("nebula").setLevel(logging.ERROR)
    with WatchedCluster(nodes) as cluster, NebulaClient(cluster.bootstrap) as client:
        return dict(getattr(KeyFigures(cluster, client, options), method)())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nodes", type=int, choices=(1, 3))
    add_options(parser)
    arguments = parser.parse_args()
    print(json.dumps(_on_cluster("plain_rates", arguments.nodes, arguments)))
