"""Runs each trial at a tenth of its size and at its size, and compares the costs."""

from collections.abc import Iterable
from contextlib import ExitStack
from math import ceil

from nebula import native
from nebula.model import NebulaError
from nebula.platforms import raise_open_files
from peers.limits.node import Cost, MeasuredNode, TrialFailed, print_heading
from peers.limits.trials import TRIALS

MAX_GROWTH = 12
"""The factor by which ten times the size may raise the CPU time and the memory."""
MIN_CPU_S, MIN_MEMORY_MB = 0.1, 5.0
"""Smaller costs count as these. CPU time has steps of 10 ms, and a node begins with free memory in its heap."""


def measure(name: str, count: int) -> Cost:
    """Run a trial on a new node. Return the CPU time of all steps, the most memory and the longest turn."""
    trial = TRIALS[name]
    print_heading(f"{name}: {count:,}")
    with ExitStack() as stack:
        node = MeasuredNode(stack, trial.is_secured)
        trial.run(node, count, count == trial.limit)
    cpu_s, memory_mb, turn_ms = zip(*node.costs, strict=True)
    return Cost(sum(cpu_s), max(memory_mb), max(turn_ms))


def try_limits(names: Iterable[str], scale: float) -> bool:
    """Print the steps of these trials, and a summary. Return whether all have passed."""
    if native.EXTENSION is None:
        raise SystemExit("Turns cannot be recorded without the C extension. Run `make native`.")
    raise_open_files()
    lines, has_passed = [], True
    for name in names:
        count = ceil(TRIALS[name].limit * scale)
        try:
            tenth, full = measure(name, ceil(count / 10)), measure(name, count)
        except (TrialFailed, NebulaError, OSError) as error:
            lines.append(f"{name:16}{count:11,}  failed: {error}")
            has_passed = False
            continue
        cpu, memory = full.cpu_s / max(tenth.cpu_s, MIN_CPU_S), full.memory_mb / max(tenth.memory_mb, MIN_MEMORY_MB)
        is_linear = max(cpu, memory) <= MAX_GROWTH
        has_passed &= is_linear
        lines.append(
            f"{name:16}{count:11,}{full.cpu_s:8.1f}{cpu:8.1f}{full.memory_mb:7.0f}{memory:8.1f}{full.turn_ms:9.0f}"
            f"  {'ok' if is_linear else 'grows too fast'}"
        )
    print(f"\n{'count':16}{'size':>11}{'CPU s':>8}{'growth':>8}{'MB':>7}{'growth':>8}{'turn ms':>9}", *lines, sep="\n")
    return has_passed
