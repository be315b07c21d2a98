"""The longest turns of the nodes' event loops, for `traffic.py --turns` and `grown.py`.

A turn is the work between two waits. The fast path serves clients during a wait, so its work is part of no turn.
Turns are measured in CPU time of the reactor's thread. Other processes raise that only by emptying the CPU's caches.

As a program, this module runs a node's command, and writes the long turns to a file in the working directory.
Sampling their stacks slows the node, so that its latency means little. With `--no-stacks` first, turns are only timed.
"""

import gc
import json
import os
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from statistics import median
from types import FrameType
from typing import Any, NamedTuple

from nebula.broker.process.stalls import Stack, doing, stack_of

WRAPPER = (sys.executable, "-P", __file__)
NO_STACKS = "--no-stacks"
SAMPLE_S = 0.0005
RECORDED_MS, GOAL_MS = 2.0, 3.0
MAX_CAUSES = 15


class Turn(NamedTuple):
    at: float
    """The time of its end, on the monotonic clock."""
    cpu_ms: float
    collection_ms: float
    """The garbage collector's part of `cpu_ms`."""
    stacks: list[Stack]

    @property
    def cause(self) -> str:
        return "garbage collection" if 2 * self.collection_ms > self.cpu_ms else doing(list(map(tuple, self.stacks)))


class TurnRecorder:
    """Times the turns of this process, and samples their stacks."""

    def __init__(self, path: Path, samples_stacks: bool) -> None:
        self._samples_stacks = samples_stacks
        self._file = path.open("w", buffering=1)
        self._began = self._sampled = self._collection_s = 0.0
        self._stacks: list[Stack] = []

    def install(self) -> None:
        from nebula.broker.replicas.fast_path import FastPath

        run = FastPath._run
        FastPath._run = lambda fast_path, wait, *args: run(fast_path, lambda *all: self._wait(wait, *all), *args)
        gc.callbacks.append(self._time_collection)
        signal.signal(signal.SIGALRM, self._sample)
        signal.siginterrupt(signal.SIGALRM, False)

    def _wait(self, wait: Callable[..., Any], *args: Any) -> Any:
        cpu_ms = 1000 * (time.thread_time() - self._began)
        if self._samples_stacks:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.set_wakeup_fd(-1)  # with Twisted's, each turn with a sample would cause another turn
        if cpu_ms > RECORDED_MS:
            turn = Turn(time.monotonic(), cpu_ms, 1000 * self._collection_s, self._stacks)
            print(json.dumps(turn), file=self._file)
        self._stacks, self._collection_s = [], 0.0
        report = wait(*args)
        if self._samples_stacks:
            signal.setitimer(signal.ITIMER_REAL, SAMPLE_S, SAMPLE_S)
        self._began = self._sampled = time.thread_time() - self._collection_s  # building the report may have collected
        return report

    def _sample(self, _number: int, frame: FrameType | None) -> None:
        now = time.thread_time()
        if samples := round((now - self._sampled) / SAMPLE_S):  # none if the thread has waited, many after a long call
            self._sampled = now
            self._stacks += [stack_of(frame)] * samples
            self._sampled = time.thread_time()
            self._began += self._sampled - now

    def _time_collection(self, phase: str, _details: object) -> None:
        if threading.current_thread() is threading.main_thread():
            self._collection_s += time.thread_time() * (1 if phase == "stop" else -1)


def read_turns(folder: Path) -> Iterator[Turn]:
    """The long turns that the nodes in `folder` have recorded, without the start of each process."""
    for path in folder.glob("*.turns"):
        yield from (Turn(*json.loads(line)) for line in path.read_text().split("\n")[1:-1])


def report_turns(folder: Path, begin: float, end: float) -> Iterator[str]:
    """The lines of a table of the long turns that the nodes in `folder` have recorded between two monotonic times."""
    return tabulate_turns((turn for turn in read_turns(folder) if begin <= turn.at <= end), end - begin, GOAL_MS)


def tabulate_turns(turns: Iterable[Turn], seconds: float, goal_ms: float) -> Iterator[str]:
    """The lines of a table of the turns of a period, by their causes."""
    by_cause: dict[str, list[float]] = defaultdict(list)
    for turn in turns:
        by_cause[turn.cause].append(turn.cpu_ms)
    too_long = Counter(cause for cause, times in by_cause.items() for cpu_ms in times if cpu_ms > goal_ms)
    yield f"{too_long.total()} turns of all nodes took more than {goal_ms:g} ms of CPU time in {seconds:.0f} s"
    yield f"{'max':>7}{'median':>7}{f'>{RECORDED_MS:g} ms':>7}{f'>{goal_ms:g} ms':>7}  cause"
    for cause, times in sorted(by_cause.items(), key=lambda row: -max(row[1]))[:MAX_CAUSES]:
        yield f"{max(times):7.1f}{median(times):7.1f}{len(times):7}{too_long[cause]:7}  {cause}"


if __name__ == "__main__":
    samples_stacks = sys.argv[1] != NO_STACKS
    _python, _option, code, *sys.argv[1:] = sys.argv[1 if samples_stacks else 2 :]
    TurnRecorder(Path(f"{os.getpid()}.turns"), samples_stacks).install()
    try:
        exec(code)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
