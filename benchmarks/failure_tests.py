"""`pytest --nebula-faults` on the applications in `examples/faults`:
bugs found, failures repeated, false alarms, and time.

    python benchmarks/failure_tests.py [--only buggy|corrected] [--replays 20] [--runs 200] [--seed 0]
        [--jobs 1] [-k EXPRESSION] [FOLDER]

The folder `tests/testing/faults/reported_bugs` has more applications, with bugs from public reports.

Each bug must be found in 20 runs and be shrunk to at most two faults. The printed command then runs `--replays` times,
and must fail at the same line in 19 of 20. Each corrected application must pass `--runs` runs with each client. The
exit status is 1 otherwise. Runs that take over two seconds longer than the test's run without faults are listed, and do
not change the exit status. Runs with a long stall are not timed. Runs mostly wait, so `--jobs` can exceed the number of
cores; time them with few jobs.
"""

import argparse
import multiprocessing
import os
import re
import shlex
import statistics
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from nebula.testing import Broker
from nebula.testing.faults.runs import FaultRun
from nebula.testing.faults.search import PIPELINE_STALL_S, parse_faults

EXAMPLES = "examples/faults"
FORK = multiprocessing.get_context("fork")
SEARCH_RUNS, MAX_SHRUNK_FAULTS, MIN_REPEATED, MAX_EXTRA_S = 20, 2, 19 / 20, 2.0


@dataclass
class TimedRun:
    """One run of a test, with its setup and teardown."""

    seconds: float = 0.0
    faults: tuple[str, ...] = ()
    has_long_stall: bool = False


class ResultCollector:
    """A pytest plugin that collects the names of the selected tests, and the runs and the failure of a single one."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.runs: list[TimedRun] = []
        self.failure = ""
        self.flaky: list[str] = []

    @property
    def plain_s(self) -> float:
        """The shorter of the two runs without faults."""
        return min(run.seconds for run in self.runs[:2])

    def extra_s(self) -> list[tuple[float, TimedRun]]:
        return [(run.seconds - self.plain_s, run) for run in self.runs if run.faults and not run.has_long_stall]

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.names = [f"{os.path.relpath(item.path)}::{item.nodeid.partition('::')[2]}" for item in session.items]

    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        if call.when == "setup":
            self.runs.append(TimedRun())
        run = self.runs[-1]
        run.seconds += call.duration
        if current := FaultRun.current:
            faults = [event.fault for injector in current.injectors.values() for event in injector.timeline()]
            run.faults = tuple(fault.call() for fault in faults)
            run.has_long_stall = any(fault.seconds > PIPELINE_STALL_S for fault in faults)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.flaky += [note for note in getattr(report, "nebula_faults", {}).get("notes", ()) if "flaky" in note]
        if report.failed:
            self.failure = report.longreprtext


def collect(arguments: tuple[str, ...]) -> ResultCollector:
    """Run pytest in this process, and discard its output."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    results = ResultCollector()
    status = pytest.main(["-p", "no:cacheprovider", "-p", "nebula.testing.pytest_plugin", *arguments], [results])
    if status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
        raise SystemExit(f"pytest {shlex.join(arguments)} ended with {status!r}")
    return results


def run_pytest(*arguments: str) -> ResultCollector:
    """Run pytest in a new process. A fork saves the imports, which take longer than a test."""
    with ProcessPoolExecutor(1, FORK) as pool:
        return pool.submit(collect, arguments).result()


def failed_lines(failure: str) -> list[str]:
    """The source lines that pytest's traceback marks."""
    return re.findall(r"^>.*", failure, re.M)


def check_bug(name: str, failure: str, replays: int) -> bool:
    """Report how a bug was found, and how often the printed command repeats its failure."""
    found = re.search(r"Run (\d+) of .*Repeat it:\n +pytest ([^\n]*)", failure, re.S)
    if found is None:
        print(f"{name}: NOT FOUND\n{failure}", flush=True)
        return False
    command = shlex.split(found[2])
    failures = [run_pytest(*command).failure for _ in range(replays)]
    repeated = sum(failed_lines(each) == failed_lines(failure) for each in failures)
    print(f"{name}: found in run {found[1]}, repeated {repeated} of {replays}: {command[-1]}", flush=True)
    return len(parse_faults(command[-1])) <= MAX_SHRUNK_FAULTS and repeated >= MIN_REPEATED * replays


def check_corrected(name: str, results: ResultCollector) -> bool:
    """Report a false alarm or the number of runs, the failures that did not repeat, and the slow runs."""
    runs = [run for run in results.runs if run.faults]
    if results.failure or not runs:
        print(f"{name}: FAILED\n{results.failure or 'No fault was injected.'}", flush=True)
        return False
    faults = sum(len(run.faults) for run in runs)
    print(f"{name}: passed {len(runs)} runs with {faults} faults; {results.plain_s:.2f} s without faults")
    slow = [f"{extra:.1f} s longer: {'; '.join(run.faults)}" for extra, run in results.extra_s() if extra > MAX_EXTRA_S]
    print(*(f"    {line}\n" for line in (*results.flaky, *slow)), sep="", end="", flush=True)
    return True


def search_test(name: str, is_buggy: bool, ask: argparse.Namespace) -> tuple[bool, ResultCollector]:
    results = run_pytest(name, f"--nebula-faults={SEARCH_RUNS if is_buggy else ask.runs}", f"--nebula-seed={ask.seed}")
    return check_bug(name, results.failure, ask.replays) if is_buggy else check_corrected(name, results), results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", nargs="?", default=EXAMPLES)
    parser.add_argument("--only", choices=("buggy", "corrected"))
    parser.add_argument("--replays", type=int, default=20)
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=1, help="how many applications run at the same time")
    parser.add_argument("-k", default="test", metavar="EXPRESSION", help="select tests, as in pytest")
    ask = parser.parse_args()
    os.chdir(Path(__file__).resolve().parents[1])
    with Broker() as broker:  # so that the forks inherit the imports
        broker.client().publish("warm-up", None, "")
    passed: list[bool] = []
    for version in [ask.only] if ask.only else ["buggy", "corrected"]:
        began_s, cpu_s = time.monotonic(), sum(os.times()[:4])
        names = run_pytest(ask.folder, "--collect-only", "-k", f"{version} and ({ask.k})").names
        with ProcessPoolExecutor(ask.jobs, FORK) as pool:
            outcomes = list(pool.map(partial(search_test, is_buggy=version == "buggy", ask=ask), names))
        passed += [is_right for is_right, _results in outcomes]
        runs = sum(len(results.runs) for _is_right, results in outcomes)
        print(f"{version}: {sum(passed[-len(names) :])} of {len(names)} as expected, in {runs} runs", end=", ")
        print(f"{time.monotonic() - began_s:.0f} s and {sum(os.times()[:4]) - cpu_s:.0f} s of CPU time")
        extra_s = [extra for _is_right, results in outcomes for extra, _run in results.extra_s()]
        if version == "corrected" and extra_s:
            print(f"extra time of a run: median {statistics.median(extra_s):.2f} s, maximum {max(extra_s):.2f} s")
            slow = sum(each > MAX_EXTRA_S for each in extra_s)
            print(f"{slow} of {len(extra_s)} runs took over {MAX_EXTRA_S:g} s longer")
    raise SystemExit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
