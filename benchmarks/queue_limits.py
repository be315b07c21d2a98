"""Pauses and limits of a queue with 12 partitions on three nodes, as the handlers of two workers see them.

python benchmarks/queue_limits.py [pause] [rate] [running] [tenants] [keys]

It prints a line of JSON for each measurement. The exit status is 1 if one misses its goal: no start later than 1 s
after a pause, a limit that is never exceeded, and 90 % of it reached. `tenant_turns.py` has the goals of `tenants`, and
`waiting_keys.py` those of `keys`.
"""

import argparse
import json
import threading
import time
from bisect import bisect_left
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import accumulate

import tenant_turns
import waiting_keys

from nebula.client import Message, NebulaClient
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.wire.queue_restrictions import MAX_RATE, MAX_RUNNING

PARTITIONS, WORKERS, HANDLERS = 12, 2, 4
RATE, RUNNING = 100, 3
WINDOW_S, WARM_UP_S = 10.0, 2.0
FIGURES = ("pause", "rate", "running", "tenants", "keys")
Figures = dict[str, float]


class MeasuredQueue:
    """A topic and its group, with the times at which its jobs began and ended."""

    def __init__(self, bootstrap: str, client: NebulaClient, name: str, partition: int | None) -> None:
        self._bootstrap, self._client, self._name, self._partition = bootstrap, client, name, partition
        self._starts: list[float] = []
        self._ends: list[float] = []
        client.create_topic(name, PARTITIONS)

    @contextmanager
    def _working(self, jobs: float, job_s: float) -> Iterator[None]:
        """Publish a backlog, and run the workers."""
        name, stop = self._name, threading.Event()

        def handle(_record: Message) -> None:
            self._starts.append(time.monotonic())
            time.sleep(job_s)
            self._ends.append(time.monotonic())

        def work() -> None:
            with NebulaClient(self._bootstrap) as client:
                client.run_jobs(handle, name, group=name, concurrency=HANDLERS, prefetch=100, stop=stop)

        self._client.publish_many(name, [(str(n), "job") for n in range(int(jobs))], partition=self._partition)
        with ThreadPoolExecutor(WORKERS) as threads:
            workers = [threads.submit(work) for _ in range(WORKERS)]
            try:
                eventually("the first job", lambda: self._starts)
                time.sleep(WARM_UP_S)
                yield
            finally:
                stop.set()
                for each in workers:
                    each.result()

    def pause(self) -> Figures:
        """The longest time from calling `pause_group` to the last start, and from `resume_group` to the first."""
        stops, resumes = [], []
        with self._working(10_000, 0.02):
            for _ in range(5):
                began = time.monotonic()
                self._client.pause_group(self._name)
                time.sleep(2.0)
                stops.append(max(self._starts) - began)
                count, began = len(self._starts), time.monotonic()
                self._client.resume_group(self._name)
                eventually("a job after the pause", lambda: len(self._starts) > count)
                resumes.append(self._starts[count] - began)
                time.sleep(1.0)
        return {"last_start_s": round(max(stops), 3), "resumed_s": round(max(resumes), 3), "met": max(stops) <= 1.0}

    def rate(self, seconds: float) -> Figures:
        self._client.alter_group_configs(self._name, {MAX_RATE: RATE})
        with self._working(2 * RATE * (seconds + WARM_UP_S), 0.0):
            began = time.monotonic()
            time.sleep(seconds)
        starts = sorted(self._starts)
        most = max(bisect_left(starts, start + WINDOW_S) - at for at, start in enumerate(starts))
        mean = sum(began <= start < began + seconds for start in starts) / seconds
        return {"most_in_10_s": most, "per_s": round(mean, 1), "met": most <= RATE * WINDOW_S and mean >= 0.9 * RATE}

    def running(self, seconds: float, job_s: float) -> Figures:
        self._client.alter_group_configs(self._name, {MAX_RUNNING: RUNNING})
        with self._working(2 * RUNNING * (seconds + WARM_UP_S) / job_s, job_s):
            began = time.monotonic()
            time.sleep(seconds)
        changes = sorted([*((at, 1) for at in self._starts), *((at, -1) for at in self._ends)])
        most = max(accumulate(step for _at, step in changes))
        mean = -sum(step * min(max(at - began, 0.0), seconds) for at, step in changes) / seconds
        return {"job_s": job_s, "most": most, "mean": round(mean, 2), "met": most <= RUNNING and mean >= 0.9 * RUNNING}


def measure(figure: str, options: argparse.Namespace) -> Iterator[Figures]:
    """Measure a pause or a limit with jobs in all partitions, and a limit also with jobs in one."""
    arguments = {"pause": (), "rate": (options.seconds,), "running": (options.seconds, options.job_seconds)}
    with WatchedCluster(3) as cluster, NebulaClient(cluster.bootstrap) as client:
        for filled in (PARTITIONS,) if figure == "pause" else (PARTITIONS, 1):
            queue = MeasuredQueue(cluster.bootstrap, client, f"{figure}-{filled}", 0 if filled == 1 else None)
            yield {"partitions_with_jobs": filled, **getattr(queue, figure)(*arguments[figure])}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("figures", nargs="*", default=FIGURES, help="all by default")
    parser.add_argument("--seconds", type=float, default=30, help="the length of each measurement of a limit")
    parser.add_argument("--job-seconds", type=float, default=0.2, help="the length of a job, for `running`")
    tenant_turns.add_options(parser)
    waiting_keys.add_options(parser)
    options = parser.parse_args()
    if not set(options.figures) <= set(FIGURES) or options.seconds < WINDOW_S or options.job_seconds <= 0:
        parser.error(f"choose among {', '.join(FIGURES)}, at least {WINDOW_S:g} seconds, and jobs that take some time")
    if not 1 <= options.flooded <= options.partitions or options.workers < 1:
        parser.error("choose at least one worker, and between 1 and --partitions flooded partitions")
    is_met = True
    for figure in dict.fromkeys(options.figures):
        module = {"tenants": tenant_turns, "keys": waiting_keys}.get(figure)
        for found in measure(figure, options) if module is None else module.measure(options):
            print(json.dumps({"figure": figure, **found}), flush=True)
            is_met &= bool(found["met"])
    return int(not is_met)


if __name__ == "__main__":
    raise SystemExit(main())
