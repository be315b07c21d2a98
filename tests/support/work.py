"""Counts work, so that tests can tell how a cost grows without a clock."""

import sys
from collections import Counter
from collections.abc import Callable


def lines_run(action: Callable[[], object]) -> int:
    """Count the lines of Python that `action` runs. Each iteration of a loop or comprehension counts,
    but work in C does not."""
    lines = 0

    def count(_frame, event, _argument):
        nonlocal lines
        lines += event == "line"
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        action()
    finally:
        sys.settrace(before)
    return lines


def calls_made(action: Callable[[], object], *packages: str) -> Counter[str]:
    """Count how often `action` calls or resumes each Python function of these packages, by qualified name."""
    calls = Counter[str]()

    def count(frame, event, _argument):
        if event == "call" and frame.f_globals.get("__name__", "").startswith(packages):
            calls[frame.f_code.co_qualname] += 1

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(before)
    return calls


class Name(str):
    """A text whose comparisons `lines_run` counts. With such names it sees `name in a_list`, which C would hide."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other):
        return str.__eq__(self, other)


def growth(prepare: Callable[[int], Callable[[], object]], size: int) -> float:
    """How many times more work it is at ten times the size:
    1 for a constant cost, 10 for a linear one, 100 for a square.

    `prepare(n)` sets up what has size n, and returns the action that is counted.
    """
    return lines_run(prepare(10 * size)) / lines_run(prepare(size))
