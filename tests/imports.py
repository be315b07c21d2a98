"""Which module of Nebula imports which: circles, and small modules with one user."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted((ROOT / "nebula").rglob("*.py"))
}
LARGEST, SMALL = 800, 120
"""Lines of a module: the most, and below how many it is not worth a door of its own unless several others go through it."""


def _named(node: ast.AST) -> set[str]:
    if not isinstance(node, ast.ImportFrom):
        return set()
    inner = (f"{node.module}.{each.name}" for each in node.names)
    found = {name if name in MODULES else node.module for name in inner} & MODULES.keys()
    return found - {"nebula"}  # it has the version, and offers the client


@cache
def imported(module: str) -> tuple[set[str], set[str]]:
    """What a module imports anywhere, for the type checker too, and what of that it imports when it is loaded."""
    tree = ast.parse(MODULES[module].read_text())
    return set().union(*map(_named, ast.walk(tree))) - {module}, set().union(*map(_named, tree.body))


@cache
def _reached(module: str) -> frozenset[str]:
    found, left = set(), [module]
    while left:
        new = imported(left.pop())[0] - found
        found |= new
        left += new
    return frozenset(found)


def circles() -> set[frozenset[str]]:
    """The sets of modules of which each leads to every other."""
    found = (frozenset(other for other in _reached(module) if module in _reached(other)) for module in MODULES)
    return set(filter(None, found))


def line_count(module: str) -> int:
    return len(MODULES[module].read_text().splitlines())


def lodgers() -> dict[str, str]:
    """The small modules that would fit into their only user, beside which they lie, and that user.

    A module that is loaded only when it is needed saves time at a start: each command is one, which `cli/main.py` names.
    """
    users: dict[str, list[str]] = {}
    for module in MODULES:
        for other in imported(module)[0]:
            users.setdefault(other, []).append(module)
    commands = set(re.findall(r"nebula\.cli\.\w+", MODULES["nebula.cli.main"].read_text()))
    return {
        module: user
        for module, (user, *others) in users.items()
        if not others and module in imported(user)[1] and module not in commands
        and MODULES[module].parent == MODULES[user].parent and "__init__" not in (MODULES[module].stem, MODULES[user].stem)
        and line_count(module) < SMALL and line_count(module) + line_count(user) <= LARGEST
    }  # fmt: skip
