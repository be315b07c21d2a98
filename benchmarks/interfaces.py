"""CPU time for each record through the CLI, HTTP and the three Python clients, beside a peer or a baseline.

    python benchmarks/interfaces.py [--records 5000] [--rounds 2] [--inputs small-flat,large-nested] [--only REGEX]

The worst ratio comes first. The two sides of a row take turns, and each figure is the best of its rounds, in µs. A name
with "(node)" counts the node and its child processes; all others count this process. Commands run in this process, so
that their start is left out. Large inputs have a tenth of the records, and rows that wait for each record a
fiftieth. It needs Linux.
"""

import argparse
import ctypes
import gc
import logging
import os
import re
import sys
import threading
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from features.clients import client_rows
from features.commands import backup_rows, command_rows, sql_rows
from features.http_api import console_rows, http_rows
from features.inputs import INPUTS
from features.jobs import delivery_rows, job_rows
from features.scene import Row, Scene
from features.values import value_rows

from nebula.testing.watched import WatchedCluster

LINE = "{:6.1f}  {:44}{:14}{:9.1f}{:10.1f}  {}"
SUBJECTS = (
    command_rows,
    sql_rows,
    backup_rows,
    http_rows,
    console_rows,
    value_rows,
    job_rows,
    delivery_rows,
    client_rows,
)


def process_tree_cpu_s(pid: int) -> float:
    """The CPU time of a process and of its children, also those that have ended."""
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    ended = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]))
    children = [int(each) for path in Path(f"/proc/{pid}/task").glob("*/children") for each in path.read_text().split()]
    return time.clock_gettime(clock.value) + ended / os.sysconf("SC_CLK_TCK") + sum(map(process_tree_cpu_s, children))


def measure(row: Row, node: int, rounds: int) -> tuple[float, float]:
    """The µs for each record of both sides."""
    times: list[float] = []
    for side in (row.ours, row.baseline) * rounds:
        pid = node if side.name.endswith("(node)") else side.pid
        clock = partial(process_tree_cpu_s, pid) if pid else time.process_time
        side.prepare()
        gc.freeze()  # otherwise one of the sides would pay for collecting the inputs and the libraries
        began, handled = clock(), side.work()
        times.append((clock() - began) / row.records * 1e6)
        if handled != row.records:
            raise SystemExit(f"{side.name} has handled {handled} of {row.records} records")
    return min(times[::2]), min(times[1::2])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--inputs", default=",".join(INPUTS), help="of %(default)s")
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows whose names match")
    given = parser.parse_args()
    if unknown := {*given.inputs.split(",")} - INPUTS.keys():
        parser.error(f"there is no input {min(unknown)!r}")
    from twisted.internet import reactor

    threading.Thread(target=reactor.run, args=(False,), daemon=True).start()
    logging.getLogger("nebula.client").addHandler(logging.NullHandler())  # it reports each dead letter
    results, began = [], time.monotonic()
    for name in given.inputs.split(","):
        gc.unfreeze()
        with WatchedCluster(1, settings={"CONSOLE": "write"}) as cluster, ExitStack() as stack:
            scene = Scene(stack, cluster, name, given.records)
            for row in (row for rows in SUBJECTS for row in rows(scene)):
                if re.search(given.only, row.ours.name):
                    ours, baseline = measure(row, cluster.processes["n1"].pid, given.rounds)
                    results.append((ours / baseline, row.ours.name, name, ours, baseline, row.baseline.name))
                    print(f"{time.monotonic() - began:4.0f} s", LINE.format(*results[-1]), file=sys.stderr)
    print(f"{'ratio':>6}  {'feature':44}{'input':14}{'µs':>9}{'baseline':>10}")
    for result in sorted(results, reverse=True):
        print(LINE.format(*result))


if __name__ == "__main__":
    main()
