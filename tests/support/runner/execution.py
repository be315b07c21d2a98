"""Runs batches side by side, each in a fork of a process that has imported the server already.

A folder keeps each batch's output and result, so that a later run can leave out those that passed.
"""

import faulthandler
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, NoReturn

from nebula.testing import fork_server
from tests.support import ROOT, tools
from tests.support.runner.batches import Batch, Cost
from tests.support.runner.schedule import next_batch
from tests.support.tiers import load_tier

SUMMARY = re.compile(r"^(?:PASSED|FAILED)(?: \((.*)\))?$", re.M)
MAX_BATCH_S = 1800
"""A batch that takes longer is ended, and prints its stacks."""


class Result(NamedTuple):
    """The outcome of a batch."""

    passed: int
    failed: int
    """Includes skipped tests."""
    cost: Cost
    checkout: str
    """The `checkout_state` in which it ran."""


class ResultFolder:
    """The output and the result of each batch's last run."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.path.mkdir(parents=True, exist_ok=True)

    def log_of(self, batch: Batch) -> Path:
        return self.path / f"{batch.name}.{batch.tier}.log"

    def store(self, batch: Batch, result: Result) -> None:
        self._result_of(batch).write_text(json.dumps(result))

    def forget(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            self._result_of(batch).unlink(missing_ok=True)

    def passed(self, batches: Iterable[Batch]) -> dict[Batch, Result]:
        """The results of the batches whose last run passed."""
        results = {}
        for batch in batches:
            with suppress(FileNotFoundError, ValueError):
                passed, failed, cost, checkout = json.loads(self._result_of(batch).read_text())
                if not failed:
                    results[batch] = Result(passed, failed, Cost(*cost), checkout)
        return results

    def _result_of(self, batch: Batch) -> Path:
        """The name depends on the modules, so that a part of a folder does not count for all of it."""
        digest = hashlib.sha256(" ".join(module.name for module in batch.modules).encode()).hexdigest()
        return self.log_of(batch).with_suffix(f".{digest[:8]}.json")


def checkout_state() -> str:
    """A digest of the commit and the uncommitted changes."""
    command = "git rev-parse HEAD; git diff HEAD; git ls-files -o --exclude-standard | git hash-object --stdin-paths"
    return hashlib.sha256(subprocess.run(command, shell=True, cwd=ROOT, capture_output=True).stdout).hexdigest()[:12]


def count_tests(output: str, status: int) -> tuple[int, int]:
    """The numbers of passed and of other tests, from trial's output and exit status."""
    summary = (SUMMARY.findall(output) or [""])[-1]
    counts = {kind: int(number) for kind, number in re.findall(r"(\w+)=(\d+)", summary)}
    passed = counts.pop("successes", 0)
    # A process can also fail after its summary, when it ends the cluster that its tests share.
    return passed, sum(counts.values()) or int(status != 0 or not passed)


def run_batches(batches: Iterable[Batch], folder: ResultFolder, cores: int) -> Iterator[tuple[Batch, Result]]:
    """Yield each batch when it has ended. Call this in a process without threads."""
    checkout = checkout_state()
    fork_server.prepare()
    waiting, running = list(batches), dict[int, tuple[Batch, float, str]]()
    folder.forget(waiting)
    while waiting or running:
        while batch := next_batch(waiting, [built[0] for built in running.values()], cores):
            waiting.remove(batch)
            directory = tempfile.mkdtemp(prefix="nebula-trial-")
            sys.stdout.flush()
            if not (pid := os.fork()):
                _run_trial(batch, folder.log_of(batch), directory)
            running[pid] = batch, time.monotonic(), directory
        pid = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT).si_pid
        runnable_s = _runnable_seconds(pid)
        _, status, usage = os.wait4(pid, 0)
        if pid not in running:
            continue
        batch, started_at, directory = running.pop(pid)
        wall_s = time.monotonic() - started_at
        cost = Cost(wall_s, usage.ru_utime + usage.ru_stime, max(0.0, wall_s - runnable_s))
        result = Result(*count_tests(folder.log_of(batch).read_text(errors="replace"), status), cost, checkout)
        folder.store(batch, result)
        if not result.failed:
            shutil.rmtree(directory, ignore_errors=True)
        yield batch, result


def _runnable_seconds(pid: int) -> float:
    """The time that a process's main thread ran or waited for a core; 0 if the kernel does not record it."""
    with suppress(OSError):
        return sum(map(int, Path(f"/proc/{pid}/schedstat").read_text().split()[:2])) / 1e9
    return 0.0


def _run_trial(batch: Batch, log: Path, directory: str) -> NoReturn:
    """Run a batch in this fork. It ends by SystemExit, so that the modules' exit handlers run."""
    from twisted.trial.reporter import TimingTextReporter
    from twisted.trial.runner import TrialRunner

    with open(log, "wb") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    print(f"The tests' files are in {directory}", flush=True)
    fork_server.fork_from_here()
    faulthandler.dump_traceback_later(MAX_BATCH_S, exit=True)
    tools.declared_needs = batch.needs
    suite = load_tier(batch.modules, batch.tier)
    count = suite.countTestCases()
    result = TrialRunner(TimingTextReporter, workingDirectory=f"{directory}/trial").run(suite)
    sys.exit(int(not result.wasSuccessful() or result.testsRun < count))  # trial passes a run that Ctrl-C has ended
