"""Runs test modules side by side, each in a process of its own, and says what each of them cost.

A module's tests share what the module has started, such as a cluster. So a worker gets a whole module,
never single tests. The processes are forks of one that has imported the server already.
"""

from __future__ import annotations

import faulthandler
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from nebula.testing import fork_server
from tests.support import ROOT

SUMMARY = re.compile(r"^(?:PASSED|FAILED)(?: \((.*)\))?$", re.M)
LIMIT_S = 1800
"""A module that takes longer is ended, and says where it stood."""
LONG_FIRST = (
    "system.manual.test_manual", "system.simulation.test_whole", "system.simulation.test_seeds", "system.simulation.test_clients",
    "testing.storm.test_storms", "system.process.test_sustained_load", "celery.test_workers",
    "system.manual.test_troubleshooting", "system.interop.test_group_processes", "system.process.test_far_behind", "broker.http.console.pages.test_pages",
    "system.interop.test_mechanisms", "broker.mirrors.test_kafka_source", "system.judge.test_judge", "system.upgrades.test_values",
    "system.interop.test_kafka_tests",
)  # fmt: skip
"""Modules that take longest. They begin first, so that no worker is left alone with one of them at the end."""
TOGETHER = (
    "system.interop.test_group_stories",
    "system.interop.test_client_on_kafka",
    "system.interop.test_cli_on_kafka",
)
"""Modules that ask the same Apache Kafka, which takes long to start. They run in one process, in this order:
the first wants it without anybody else's groups."""
CREATES_INTERFACES = re.compile(r"^from longtests\.(process\.netns|packaging\.containers) import", re.M)
USES_BROWSER = re.compile(r"^from longtests\.console\.browser import", re.M)
"""Chromium aborts all its requests when a network interface appears or disappears (ERR_NETWORK_CHANGED). So modules
with these two imports never run at the same time."""


def found(wanted: Sequence[str]) -> list[str]:
    """The test modules that are named, and those below the packages that are named;
    those that take longest come first."""
    names = []
    for name in wanted:
        path = ROOT / name.replace(".", os.sep)
        files = sorted(path.rglob("test_*.py")) if path.is_dir() else [path.with_suffix(".py")]
        names += [".".join(file.relative_to(ROOT).with_suffix("").parts) for file in files]
    first = [f"longtests.{name}" for name in LONG_FIRST]
    return sorted(dict.fromkeys(names), key=lambda name: first.index(name) if name in first else len(first))


def joined(names: Sequence[str]) -> list[str]:
    """The same, with spaces between those that run in one process."""
    together = [name for each in TOGETHER if (name := f"longtests.{each}") in names]
    return [*filter(None, [" ".join(together)]), *(name for name in names if name not in together)]


def conflict(one: str, other: str) -> bool:
    """Whether one of the modules would abort the requests of the other's browser."""
    sources = [(ROOT / f"{name.split()[0].replace('.', os.sep)}.py").read_text() for name in (one, other)]
    return any(CREATES_INTERFACES.search(a) and USES_BROWSER.search(b) for a, b in (sources, sources[::-1]))


def run(modules: Sequence[str], folder: Path, workers: int) -> bool:
    """Run the modules. Print what each has cost, the output of those that failed, and trial's counts of all.
    True if none failed.

    Call it in a process without threads. `folder` keeps the output.
    """
    folder.mkdir(parents=True, exist_ok=True)
    fork_server.prepare()
    left, running, counts = joined(modules), dict[int, tuple[str, float]](), Counter[str]()
    while left or running:
        while left and len(running) < workers:
            name = next((each for each in left if not any(conflict(each, busy) for busy, _ in running.values())), None)
            if name is None:
                break
            left.remove(name)
            running[_start(name, folder)] = name, time.monotonic()
        pid, status, used = os.wait4(-1, 0)
        if pid not in running:
            continue
        name, began = running.pop(pid)
        text = (folder / f"{name.split()[0]}.log").read_text(errors="replace")
        told = SUMMARY.findall(text)
        each = Counter({kind: int(number) for kind, number in re.findall(r"(\w+)=(\d+)", told[-1] if told else "")})
        if status and not each.keys() - {"successes"}:
            each["errors"] += 1  # the process did not get to its end, or what the module had started ended badly
        counts += each
        seconds = f"{time.monotonic() - began:6.1f} s {used.ru_utime + used.ru_stime:6.1f} s of processor"
        print(f"{seconds}  {name}  {_written(each)}", flush=True)
        if status:
            print(text, flush=True)
    good = not counts.keys() - {"successes", "skips"}
    print(f"\n{'PASSED' if good else 'FAILED'} ({_written(counts)})", flush=True)
    return good


def _written(counts: Counter[str]) -> str:
    """As trial writes them."""
    return ", ".join(f"{kind}={number}" for kind, number in sorted(counts.items()))


def _start(names: str, folder: Path) -> int:
    """Run a module, or several, in a fork that writes to a file named after the first. Returns the fork's pid."""
    sys.stdout.flush()
    pid = os.fork()
    if pid:
        return pid
    first, *others = names.split()
    with open(folder / f"{first}.log", "wb") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    fork_server.fork_from_here()
    faulthandler.dump_traceback_later(LIMIT_S, exit=True)
    sys.argv = ["trial", "--temp-directory", str(folder / first), first, *others]
    from twisted.scripts.trial import run as trial

    # ends with SystemExit, so that this process ends as any other does: with what the module wants done at its end
    trial()
    raise AssertionError("trial has returned")
