"""Runs a series of storms in parallel. Each result is appended to a file, so an interrupted series can be resumed."""

import json
import os
import shutil
import signal
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from nebula.testing.storm.playing import Order, play
from nebula.testing.storm.shelter import die_with_parent
from nebula.testing.storm.tampering import prepare_nodes

RESULTS = "storms.jsonl"
"""The file with the results, in the series' directory."""
OVERRUN_S = 900.0
"""The seconds by which a storm may overrun before it is stopped and counts as failed."""


def run(orders: Iterable[Order], jobs: int, directory: str) -> int:
    """Play all storms that have no result in `directory` yet. The exit code is 0 if no storm ever broke a rule.

    A storm without violations leaves only its line. The others keep their directory.
    """
    prepare_nodes()  # once for all storms: each is a fork of this process
    for module in ("aiokafka", "confluent_kafka", "kafka", "nebula.testing.storm.storm"):
        if find_spec(module):
            import_module(module)
    os.makedirs(directory, exist_ok=True)
    done = {row["seed"] for row in results(directory)}
    running: dict[int, tuple[Order, float]] = {}
    for order in orders:
        if order.seed in done:
            continue
        while len(running) >= jobs:
            _reap(running, directory)
        running[_start(order)] = order, time.monotonic()
    while running:
        _reap(running, directory)
    print("\n".join(summary_lines(results(directory))), flush=True)
    return int(any(row["violations"] for row in results(directory)))


def results(directory: str) -> list[dict[str, Any]]:
    try:
        with open(os.path.join(directory, RESULTS)) as file:
            return [json.loads(line) for line in file]
    except FileNotFoundError:
        return []


def _start(order: Order) -> int:
    child = os.fork()
    if child:
        return child
    code = 1
    try:
        die_with_parent(signal.SIGTERM)
        shutil.rmtree(order.directory, ignore_errors=True)
        os.makedirs(order.directory)
        output = os.open(os.path.join(order.directory, "timeline"), os.O_WRONLY | os.O_CREAT, 0o644)
        os.dup2(output, 1)
        os.dup2(output, 2)
        code = play(order)
    finally:
        os._exit(code)


def _reap(running: dict[int, tuple[Order, float]], directory: str) -> None:
    """Wait until a storm has ended, and note its result."""
    pid, status, usage = os.wait4(-1, os.WNOHANG)
    if not pid:
        for child, (order, began) in running.items():
            if time.monotonic() > began + order.seconds + OVERRUN_S:
                os.kill(child, signal.SIGTERM)
        return time.sleep(0.2)
    order, _began = running.pop(pid)
    try:
        with open(os.path.join(order.directory, "outcome.json")) as file:
            row = json.load(file)
    except FileNotFoundError:
        code = os.waitstatus_to_exitcode(status)
        row = {
            "seed": order.seed,
            "faults": {},
            "acknowledged": 0,
            "checked": 0,
            "violations": {f"exited with status {code}": 1},
        }
    row["cpu_s"] = round(usage.ru_utime + usage.ru_stime, 1)
    with open(os.path.join(directory, RESULTS), "a") as file:
        file.write(json.dumps(row) + "\n")
    print(line(row), flush=True)
    if not row["violations"]:
        shutil.rmtree(order.directory, ignore_errors=True)


def line(row: dict[str, Any]) -> str:
    """One storm's result as a readable line."""
    faults = " ".join(f"{kind}:{count}" for kind, count in sorted(row["faults"].items()) if count)
    verdict = ", ".join(f"{rule}: {count}" for rule, count in row["violations"].items()) or "ok"
    return f"{row['seed']:5}  {row['acknowledged']:7,} acknowledged  {row['checked']:7,} checked  {verdict}  [{faults}]"


def summary_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    """All results together, with a line for each kind of fault."""
    failed_seeds = [row["seed"] for row in rows if row["violations"]]
    records = (
        f"{sum(row['acknowledged'] for row in rows):,} records acknowledged, "
        f"{sum(row['checked'] for row in rows):,} checked"
    )
    yield f"{len(rows)} storms: {records}, {len(failed_seeds)} storms with violations {failed_seeds or ''}"
    yield f"  {sum(row.get('cpu_s', 0) for row in rows) / max(1, len(rows)):.0f} s of CPU time each"
    played: Counter[str] = Counter()
    storms: Counter[str] = Counter()
    for row in rows:
        played.update({kind: count for kind, count in row["faults"].items() if count})
        storms.update(kind for kind, count in row["faults"].items() if count)
    for kind, count in sorted(played.items()):
        broken = sum(1 for row in rows if row["violations"] and row["faults"].get(kind))
        yield f"  {kind:14} {count:5} times in {storms[kind]:4} storms, {broken} of them with violations"
