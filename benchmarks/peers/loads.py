"""The shared parts of all measurements: CPU time, memory, and the refusal of a wrong figure."""

import os
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")


class NoFigure(Exception):
    """A measurement without a figure: an answer was wrong, or the figures contradict each other."""


def cpu_s(pids: list[int]) -> float:
    """User and system time of these processes so far."""
    total = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / TICKS


def memory_mb(pids: list[int]) -> float:
    """Resident memory of the largest of these processes."""
    pages = [int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids]
    return max(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6
