"""Marks for branches that only an unusual order of faults reaches.

Simulations pass whether or not they reach such a branch, so a change of their timing could leave it untested. The soak
(`tests/system/simulation/soak.py`) finds the marks in the source, and fails if it never reached one.
"""

from typing import LiteralString

REACHED: set[str] = set()
"""The marks that this process has reached."""


def mark_rare(name: LiteralString) -> None:
    """Record that a rare branch runs. `name` is a string literal that no other mark has."""
    REACHED.add(name)
