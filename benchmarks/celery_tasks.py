"""Empty Celery tasks a second, on Nebula and on Redis with `appendfsync always`.

    python benchmarks/celery_tasks.py [--tasks 3000] [--rounds 3] [--nodes 1] [--acks-late] [--redis-server PATH]

One worker with four processes and Celery's default settings runs against each broker.
The brokers take turns in each round:

    send    one thread sends the tasks, while the worker does not consume their queue
    run     the worker runs that backlog, timed from its first task to its last
    both    the worker runs tasks while they are sent, timed from the first send to the last task

A task only appends the time to a file. The result is the median of the rounds, with their range.
"""

import argparse
import os
import shutil
import struct
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from celery import Celery

import nebula.celery  # noqa: F401
from nebula.testing.processes import eventually, free_base
from nebula.testing.watched import WatchedCluster

PROCESSES, TIMEOUT_S, WARM_UP_TASKS = 4, 300, 50
TIME = struct.Struct("d")
app = Celery()
app.conf.task_acks_late = bool(os.environ.get("ACKS_LATE"))


@app.task(name="empty")
def empty() -> None:
    with open("times", "ab", buffering=0) as times:
        times.write(TIME.pack(time.monotonic()))


def start(stack: ExitStack, command: list[str], folder: Path, **environ: str) -> None:
    """Run a program in a new folder until the stack is closed."""
    folder.mkdir()
    with open(folder / "log", "wb") as log:
        process = subprocess.Popen(command, cwd=folder, env=os.environ | environ, stdout=log, stderr=log)
    stack.enter_context(process)
    stack.callback(process.terminate)


class Workload:
    """A worker and a sender for one broker."""

    def __init__(self, stack: ExitStack, url: str, folder: Path, acks_late: bool) -> None:
        here = Path(__file__).resolve()
        command = [sys.executable, "-m", "celery", "-A", here.stem, "-b", url, "worker", "-c", str(PROCESSES)]
        path = os.pathsep.join([str(here.parent), os.environ.get("PYTHONPATH", "")])
        start(stack, command, folder, PYTHONPATH=path, ACKS_LATE="1" if acks_late else "")
        self._app = stack.enter_context(Celery(broker=url))
        self._times = folder / "times"
        self._send(WARM_UP_TASKS, "celery")
        self._wait(WARM_UP_TASKS)

    def _send(self, tasks: int, queue: str) -> None:
        for _ in range(tasks):
            self._app.send_task("empty", queue=queue)

    def _wait(self, tasks: int) -> list[float]:
        """The times at which the tasks ran, in order."""
        eventually(f"{tasks} tasks", lambda: self._times.stat().st_size >= tasks * TIME.size, TIMEOUT_S)
        times = sorted(at for (at,) in TIME.iter_unpack(self._times.read_bytes()))
        self._times.unlink()
        if len(times) != tasks:
            raise SystemExit(f"{tasks} tasks ran {len(times)} times")
        return times

    def measure(self, tasks: int, queue: str) -> dict[str, float]:
        """The rates of one round, with a new queue."""
        self._send(1, queue)  # creates the queue
        began = time.monotonic()
        self._send(tasks, queue)
        send_s = time.monotonic() - began
        self._app.control.add_consumer(queue)
        backlog = self._wait(tasks + 1)
        began = time.monotonic()
        self._send(tasks, queue)
        both_s = self._wait(tasks)[-1] - began
        self._app.control.cancel_consumer(queue)
        return {"send": tasks / send_s, "run": tasks / (backlog[-1] - backlog[0]), "both": tasks / both_s}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=3000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=1, help="the size of Nebula's cluster; Redis has one node")
    parser.add_argument("--acks-late", action="store_true")
    parser.add_argument("--redis-server", default="redis-server")
    ask = parser.parse_args()
    if min(ask.tasks, ask.rounds, ask.nodes) < 1:
        parser.error("--tasks, --rounds and --nodes must be at least 1")
    if (redis := shutil.which(ask.redis_server)) is None:
        parser.error(f"{ask.redis_server} was not found: install Redis, or pass --redis-server")
    with WatchedCluster(ask.nodes) as cluster, ExitStack() as stack:
        folder, port = Path(cluster.directory), free_base(1)
        flags = [
            "--bind",
            "127.0.0.1",
            "--port",
            str(port),
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
        ]
        start(stack, [os.path.abspath(redis), *flags], folder / "redis-server")
        urls = {"Nebula": f"nebula://{cluster.bootstrap.split(',')[0]}", "Redis": f"redis://127.0.0.1:{port}"}
        loads = {name: Workload(stack, url, folder / name, ask.acks_late) for name, url in urls.items()}
        rounds = [
            {name: load.measure(ask.tasks, f"round{n}") for name, load in loads.items()} for n in range(ask.rounds)
        ]
    for phase in ("send", "run", "both"):
        for name in loads:
            rates = [each[name][phase] for each in rounds]
            print(f"{phase:5} {name:7} {median(rates):6,.0f} tasks/s ({min(rates):,.0f} to {max(rates):,.0f})")
        ratio = median(each["Nebula"][phase] / each["Redis"][phase] for each in rounds)
        print(f"{phase:5} Nebula has {ratio:.2f} times the rate of Redis")


if __name__ == "__main__":
    main()
