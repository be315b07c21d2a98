"""The figures of the contract of jobs, with real workers and nodes. The exit status is 1 if a rule was broken.

    python benchmarks/job_contract.py poison [--jobs 100000] [--poison 20] [--fault-interval 5]
    python benchmarks/job_contract.py restarts [--restarts 10]
    python benchmarks/job_contract.py long [--restarts 10] [--running 100] [--seconds 30]
    python benchmarks/job_contract.py urgent

"Jobs" in benchmarks/README.md describes each method.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from celery import Celery

import nebula.celery  # noqa: F401
from nebula.testing.processes import ProcessCluster, eventually

HERE = Path(__file__).resolve()
TIMEOUT_S, PREFETCH = 1800, 4
app = Celery()
app.conf.update(json.loads(os.environ.get("SETTINGS", "{}")))


def log_run(name: str) -> None:
    with open("runs", "ab", buffering=0) as runs:
        runs.write(f"{name}\n".encode())


@app.task(name="work")
def work(name: str, seconds: float) -> None:
    log_run(name)
    time.sleep(seconds)


WORKER = """
import os, signal, sys, time
from nebula import NebulaClient

def handle(job):
    time.sleep(0.005)
    if job.text().startswith("poison"):
        os.kill(os.getpid(), signal.SIGKILL)
    runs.write(job.value + b"\\n")

with open("runs", "ab", buffering=0) as runs, NebulaClient(sys.argv[1]) as client:
    client.run(handle, "jobs", group="jobs", protocol="share", concurrency=16)
"""
"""The worker of `poison`. It starts hundreds of times, so it imports only the client."""
LONG_WORKER = """
import asyncio, sys
from nebula.client.aio import Client

async def handle(job):
    runs.write(job.value + b"\\n")
    await asyncio.sleep(float(sys.argv[3]))
    runs.write(b"finished\\n")

async def main():
    async with Client(sys.argv[1]) as client:
        await client.run_jobs(handle, "jobs", group="jobs", concurrency=int(sys.argv[2]))

with open("runs", "ab", buffering=0) as runs:
    asyncio.run(main())
"""


class Setup(ExitStack):
    """A cluster and its workers, which log their runs to one file."""

    def __init__(self, nodes: int) -> None:
        super().__init__()
        self.cluster = self.enter_context(ProcessCluster(nodes))
        self._folder = Path(self.cluster.directory)
        (self._folder / "runs").touch()

    def runs(self) -> list[str]:
        return (self._folder / "runs").read_text().split("\n")[:-1]

    def has_runs(self) -> bool:
        return (self._folder / "runs").stat().st_size > 0

    def spawn(self, *arguments: str, **environ: str) -> subprocess.Popen[bytes]:
        path = os.pathsep.join([str(HERE.parent), os.environ.get("PYTHONPATH", "")])
        with open(self._folder / "workers.log", "ab") as log:
            environ = {**os.environ, "PYTHONPATH": path, "C_FORCE_ROOT": "1", **environ}
            process = subprocess.Popen(
                [sys.executable, *arguments], cwd=self._folder, env=environ, stdout=log, stderr=log
            )
        self.enter_context(process)
        self.callback(process.terminate)
        return process

    def celery(self, workers: int, *flags: str, **settings: Any) -> tuple[Celery, list[int]]:
        """An application, and the process IDs of its workers once they are ready."""
        settings["broker_url"] = ";".join(f"nebula://{each}" for each in self.cluster.bootstrap.split(","))
        command = "-m", "celery", "-A", HERE.stem, "worker", "-l", "info", "--without-mingle", *flags
        started = [self.spawn(*command, "-n", f"w{n}", SETTINGS=json.dumps(settings)) for n in range(workers)]
        self.callback(lambda: [each.terminate() for each in started])  # together, because each takes seconds to exit
        eventually(
            "the workers", lambda: (self._folder / "workers.log").read_text().count(" ready.") == workers, TIMEOUT_S
        )
        sender = self.enter_context(Celery())
        sender.conf.update(settings)
        return sender, [each.pid for each in started]


def poison(ask: argparse.Namespace) -> bool:
    dice = random.Random(ask.seed)
    jobs = [f"{'poison' if n < ask.poison else 'job'}-{n}" for n in range(ask.jobs)]
    dice.shuffle(jobs)
    with Setup(3) as setup:
        cluster, client, faults = setup.cluster, setup.cluster.client(timeout=120), Counter[str]()
        client.create_topic("jobs", 3)
        client.publish_many("jobs", [(job, job) for job in jobs])

        def start() -> subprocess.Popen[bytes]:
            return setup.spawn("-c", WORKER, cluster.bootstrap)

        workers, next_fault = [start() for _ in range(3)], time.monotonic() + ask.fault_interval
        while not setup.has_runs() or not (lags := client.group_lag("jobs")) or any(row.lag for row in lags):
            time.sleep(0.2)
            workers = [each if each.poll() is None else start() for each in workers]
            if time.monotonic() >= next_fault:
                faults[fault := dice.choice(["worker killed", "worker replaced", "node killed", "node restarted"])] += 1
                print(f"{len(setup.runs()):,} runs; {fault}", file=sys.stderr)
                if fault.startswith("worker"):
                    dice.choice(workers).send_signal(signal.SIGKILL if fault == "worker killed" else signal.SIGTERM)
                else:
                    (cluster.kill if fault == "node killed" else cluster.stop)(node := f"n{dice.randint(1, 3)}")
                    cluster.restart(node)
                next_fault = time.monotonic() + ask.fault_interval
        letters = {each.text() for each in client.consume("dlq.jobs", until_end=True) if each.key == each.value}
        runs = setup.runs()
    lost = set(jobs) - set(runs) - letters
    print(f"{len(letters)} dead letters, {len(lost)} jobs lost, {len(runs) - len(set(runs))} repeated; {dict(faults)}")
    return not lost and letters == {job for job in jobs if job.startswith("poison")}


def restarts(ask: argparse.Namespace) -> bool:
    with Setup(3) as setup:
        (sender, _pids), sent, done = setup.celery(2, "-c", "2"), [], threading.Event()

        def keep_sending() -> None:
            while not done.wait(0.04):
                sender.send_task("work", (str(len(sent)), 0.2))
                sent.append(str(len(sent)))

        (thread := threading.Thread(target=keep_sending)).start()
        try:
            for number in range(ask.restarts):
                time.sleep(3)
                setup.cluster.stop(node := f"n{number % 3 + 1}")
                setup.cluster.restart(node)
        finally:
            done.set()
            thread.join()
        client = setup.cluster.client()
        eventually("all tasks", lambda: not any(row.lag for row in client.group_lag("celery.celery")), TIMEOUT_S)
        eventually("their runs", lambda: set(sent) <= set(setup.runs()), 30)
        twice = sum(count > 1 for count in Counter(setup.runs()).values())
    print(f"{len(sent)} tasks over {ask.restarts} restarts: {twice} ran twice")
    return not twice


def long(ask: argparse.Namespace) -> bool:
    with Setup(3) as setup:
        cluster, client, sent, done = setup.cluster, setup.cluster.client(timeout=120), [], threading.Event()
        client.create_topic("jobs", 3)
        for _ in range(4):  # twice the handlers that are needed, so that any job without a lock starts again
            setup.spawn("-c", LONG_WORKER, cluster.bootstrap, str(ask.running // 2), str(ask.seconds))

        def finished() -> int:
            return setup.runs().count("finished")

        def keep_sending() -> None:
            while not done.wait(0.1):
                jobs = [f"job-{n}" for n in range(len(sent), ask.running + finished())]
                client.publish_many("jobs", [(job, job) for job in jobs])
                sent.extend(jobs)

        def replace(node: str, end: Callable[[str], object]) -> None:
            eventually("all jobs to run", lambda: len(setup.runs()) - 2 * finished() >= ask.running, TIMEOUT_S)
            end(node)
            cluster.restart(node)
            time.sleep(3)

        (thread := threading.Thread(target=keep_sending)).start()
        try:
            for number in range(ask.restarts):
                for node in cluster.names:
                    replace(node, cluster.stop)
                replace(cluster.leader_of("jobs", number % 3), cluster.kill)
                print(f"round {number + 1}: {finished()} jobs have finished", file=sys.stderr)
        finally:
            done.set()
            thread.join()
        eventually("all jobs", lambda: not any(row.lag for row in client.group_lag("jobs")), TIMEOUT_S)
        starts = Counter(setup.runs())
    ends, lost = starts.pop("finished"), set(sent) - starts.keys()
    again = starts.total() - len(starts)
    print(
        f"{len(sent)} jobs of {ask.seconds} s over {ask.restarts} rolling restarts and {ask.restarts} kills of a "
        f"leader: {ends} finished, {len(lost)} lost, {again} second starts"
    )
    return not again and not lost and ends == len(sent)


def urgent(_ask: argparse.Namespace) -> bool:
    settings = {
        "broker_transport_options": {"queue_order_strategy": "priority"},
        "worker_prefetch_multiplier": PREFETCH,
    }
    with Setup(1) as setup:
        (sender, _pids), passed = setup.celery(1, "-c", "1", "-Q", "urgent,bulk", **settings), []
        for _ in range(300):
            sender.send_task("work", ("bulk", 0.1), queue="bulk")
        for name in map(str, range(10)):
            time.sleep(random.uniform(0.5, 1.5))
            sender.send_task("work", (name, 0.1), queue="urgent")
            before = len(setup.runs())
            eventually("the urgent task", lambda name=name: name in setup.runs(), TIMEOUT_S)
            passed.append(setup.runs().index(name) - before)
    print(f"with {PREFETCH} prefetched tasks, the urgent ones were passed by {passed}")
    return max(passed) <= PREFETCH


def main() -> None:
    figures = {each.__name__: each for each in (poison, restarts, long, urgent)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("figure", choices=figures)
    defaults = {
        "jobs": 100_000,
        "poison": 20,
        "fault-interval": 5,
        "seed": 1,
        "restarts": 10,
        "running": 100,
        "seconds": 30,
    }
    for name, default in defaults.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    ask = parser.parse_args()
    sys.exit(not figures[ask.figure](ask))


if __name__ == "__main__":
    main()
