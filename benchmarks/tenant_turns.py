"""The figure `tenants` of `queue_limits.py`: a flood of jobs of 10 ms and quiet keys in a fair queue.

The flood and the quiet keys share one partition, or each of `--flooded` partitions.
The parts and their goals, each with `run_jobs` and with librdkafka's share consumer:

wait    While the flood continues in the same compressed batches, 99 % of the quiet keys' jobs start within 1 s.
alone   The flood alone runs at 0.8 times the rate of a plain queue.
growth  Ten times the jobs take at most 15 times the memory and the CPU time to read their keys. With `run_jobs` only.
limit   With 2 running jobs per key, never 3 run, while leaders are killed and stopped. With `run_jobs` only.
"""

import argparse
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import accumulate, count
from typing import NamedTuple

from many_partitions import cpu_s

from nebula.client import Message, NebulaClient
from nebula.cluster.shares.tenants import MAX_LINES
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.wire.queue_restrictions import FAIR_KEYS, MAX_RUNNING_PER_KEY

PARTS, CONSUMERS = ("wait", "alone", "growth", "limit"), ("run_jobs", "librdkafka")
HANDLERS = 4
JOB_S, WARM_UP_S = 0.01, 2.0
QUIET_PER_S, FLOOD_PER_QUIET = 100, 10
BATCH = 200
"""The jobs in a batch of the flood. A plain queue gives librdkafka whole batches, and 2,000 jobs at a time."""
LIMIT, LONG_JOB_S = 2, 4.0
FLOOD = ("flood", "job")
Figures = dict[str, object]


class Run(NamedTuple):
    key: str
    began: float
    ended: float


class TenantQueue:
    """A new topic and its group, with the runs of its jobs."""

    _numbers = count()

    def __init__(
        self, cluster: WatchedCluster, client: NebulaClient, options: argparse.Namespace, configs: Mapping[str, object]
    ) -> None:
        self.name, self._bootstrap, self._client = f"tenants-{next(self._numbers)}", cluster.bootstrap, client
        self.runs: list[Run] = []
        self._stop, self._job_s, self._workers = threading.Event(), JOB_S, options.workers
        client.create_topic(self.name, options.partitions)
        client.alter_group_configs(self.name, {"share.auto.offset.reset": "earliest", **configs})

    def publish(self, jobs: list[tuple[str, str]], partition: int = 0) -> None:
        self._client.publish_many(self.name, jobs, partition=partition)

    def _run(self, key: bytes | None) -> None:
        began = time.monotonic()
        time.sleep(self._job_s)
        self.runs.append(Run((key or b"").decode(), began, time.monotonic()))

    def _run_jobs(self) -> None:
        def handle(record: Message) -> None:
            self._run(record.key)

        with NebulaClient(self._bootstrap) as client:
            client.run_jobs(handle, self.name, group=self.name, concurrency=HANDLERS, stop=self._stop)

    def _librdkafka(self) -> None:
        from confluent_kafka import ShareConsumer

        settings = {"bootstrap.servers": self._bootstrap, "group.id": self.name, "max.poll.records": 30}
        with ShareConsumer({**settings, "fetch.wait.max.ms": 10, "log_level": 3}) as consumer:
            consumer.subscribe([self.name])
            while not self._stop.is_set():
                for message in consumer.poll(0.2):
                    if not self._stop.is_set():  # a plain queue has given it a whole batch
                        self._run(message.key())

    @contextmanager
    def working(self, consumer: str = "run_jobs", job_s: float = JOB_S) -> Iterator[None]:
        """Run the workers, from their first finished job on."""
        self._job_s = job_s
        works: list[Callable[[], None]] = [self._run_jobs] * self._workers
        if consumer == "librdkafka":
            works = [self._librdkafka] * (self._workers * HANDLERS)
        with ThreadPoolExecutor(len(works)) as threads:
            workers = [threads.submit(work) for work in works]
            try:
                eventually("the first job", lambda: self.runs)
                yield
            finally:
                self._stop.set()
                for each in workers:
                    each.result()

    def rate(self, seconds: float) -> float:
        before = len(self.runs)
        time.sleep(seconds)
        return (len(self.runs) - before) / seconds


class TenantFigures:
    """The measurements on one cluster."""

    def __init__(self, cluster: WatchedCluster, client: NebulaClient, options: argparse.Namespace) -> None:
        self._cluster, self._client, self._options = cluster, client, options

    def _queue(self, configs: Mapping[str, object]) -> TenantQueue:
        return TenantQueue(self._cluster, self._client, self._options, configs)

    def _flooded(self, is_fair: bool = True) -> TenantQueue:
        queue = self._queue({FAIR_KEYS: is_fair})
        for number in range(self._options.flood // BATCH):
            queue.publish([FLOOD] * BATCH, number % self._options.flooded)
        return queue

    def wait(self, consumer: str) -> Iterator[Figures]:
        queue, published, keys = self._flooded(), dict[str, float](), self._options.quiet_keys
        with queue.working(consumer):
            time.sleep(WARM_UP_S)
            began = time.monotonic()
            for number in range(keys):
                time.sleep(max(0.0, began + number / QUIET_PER_S - time.monotonic()))
                published[key := f"quiet-{number}"] = time.monotonic()
                queue.publish([*[FLOOD] * FLOOD_PER_QUIET, (key, "job")], number % self._options.flooded)
            eventually("all quiet jobs", lambda: sum(run.key in published for run in queue.runs[:]) >= keys)
            rate = queue.rate(WARM_UP_S)
        if len(queue.runs) >= self._options.flood:
            raise SystemExit("the flood has ended during the measurement; raise --flood")
        waits = sorted(run.began - published[run.key] for run in queue.runs if run.key in published)
        p50, p99 = (round(waits[int(part * (len(waits) - 1))], 3) for part in (0.5, 0.99))
        yield {"p50_s": p50, "p99_s": p99, "flood_per_s_afterwards": round(rate), "met": p99 <= 1.0}

    def alone(self, consumer: str) -> Iterator[Figures]:
        rates = []
        for is_fair in (False, True):
            with (queue := self._flooded(is_fair)).working(consumer):
                time.sleep(WARM_UP_S)
                rates.append(queue.rate(self._options.seconds / 3))
        plain, fair = rates
        yield {"plain_per_s": round(plain), "fair_per_s": round(fair), "met": fair >= 0.8 * plain}

    def growth(self) -> Iterator[Figures]:
        """Where each job has its own key, the larger number is the bound on waiting keys."""
        flood = self._options.flood
        for keys, key_of, sizes in (
            ("one", lambda _number: "flood", (flood, 10 * flood)),
            ("all different", "key-{}".format, (MAX_LINES // 10, MAX_LINES)),
        ):
            (seconds, mib), (more_seconds, more_mib) = (self._reading(key_of, size) for size in sizes)
            is_linear = more_seconds <= 15 * max(0.05, seconds) and more_mib <= 15 * max(1.0, mib)
            figures = {"cpu_s": (seconds, more_seconds), "mib": (mib, more_mib), "met": is_linear}
            yield {"keys": keys, "jobs": sizes, **figures}

    def _reading(self, key_of: Callable[[int], str], jobs: int) -> tuple[float, float]:
        """The CPU seconds and the MiB that a leader needs for the keys of these jobs, when a paused queue gets fair."""
        queue = self._queue({})
        queue.publish([FLOOD])
        with queue.working(job_s=0.0):
            self._client.pause_group(queue.name)
            time.sleep(1.0)
            queue.publish([(key_of(number), "job") for number in range(jobs)])
            leader = self._cluster.leader_of(queue.name, 0)
            pid = self._cluster.processes[leader].pid
            used, before = _cpu_s_when_idle(pid), self._cluster.rss_bytes(leader)
            self._client.alter_group_configs(queue.name, {FAIR_KEYS: True})
            time.sleep(0.5)
            seconds = _cpu_s_when_idle(pid) - used
            mib = (self._cluster.rss_bytes(leader) - before) / 2**20
        return round(seconds, 2), round(mib, 1)

    def limit(self) -> Iterator[Figures]:
        cluster, keys = self._cluster, ("a", "b", "c")
        queue = self._queue({MAX_RUNNING_PER_KEY: LIMIT})
        for partition in range(self._options.partitions):
            queue.publish([(key, "job") for key in keys] * 100, partition)
        with queue.working(job_s=LONG_JOB_S):
            for partition, end in enumerate((cluster.kill, cluster.stop, cluster.kill)):
                end(leader := cluster.leader_of(queue.name, partition % self._options.partitions))
                cluster.restart(leader)
                restarted = time.monotonic()
                eventually("a job after the restart", lambda: any(run.began > restarted for run in queue.runs[:]))
        most = max(_most_running([run for run in queue.runs if run.key == key]) for key in keys)
        yield {"jobs": len(queue.runs), "most_per_key": most, "met": most == LIMIT}


def _cpu_s_when_idle(pid: int) -> float:
    """Wait until a process uses less than a tenth of a core, and return the CPU time that it had used before."""
    while True:
        used = cpu_s(pid)
        time.sleep(0.5)
        if cpu_s(pid) - used < 0.05:
            return used


def _most_running(runs: list[Run]) -> int:
    changes = sorted(change for run in runs for change in ((run.began, 1), (run.ended, -1)))
    return max(accumulate(step for _at, step in changes))


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("tenants")
    group.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    group.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=(1, 3))
    group.add_argument("--consumers", nargs="+", choices=CONSUMERS, default=CONSUMERS)
    group.add_argument("--flood", type=int, default=100_000, help="the jobs of the flood")
    group.add_argument("--quiet-keys", type=int, default=1000)
    group.add_argument("--partitions", type=int, default=3, help="the partitions of the queue")
    group.add_argument("--flooded", type=int, default=1, help="the partitions that have the flood and the quiet keys")
    group.add_argument("--workers", type=int, default=2, help=f"each has {HANDLERS} handlers")


def measure(options: argparse.Namespace) -> Iterator[Figures]:
    """Measure each part on a cluster of its own, whose memory has not been used yet."""
    for nodes in options.nodes:
        for part in options.parts:
            with WatchedCluster(nodes) as cluster, NebulaClient(cluster.bootstrap, compression="zstd") as client:
                method = getattr(TenantFigures(cluster, client, options), part)
                for consumer in options.consumers if part in ("wait", "alone") else CONSUMERS[:1]:
                    for found in method(consumer) if part in ("wait", "alone") else method():
                        yield {"part": part, "nodes": nodes, "consumer": consumer, **found}
