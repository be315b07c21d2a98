"""Which module of Nebula imports which: circles, and small modules with one user."""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted((ROOT / "nebula").rglob("*.py"))
}
SMALL = 120
"""Lines below which a module is not worth a door of its own, unless several others go through it."""


def _named(node: ast.AST) -> set[str]:
    if not isinstance(node, ast.ImportFrom):
        return set()
    inner = (f"{node.module}.{each.name}" for each in node.names)
    return {name if name in MODULES else node.module for name in inner} & MODULES.keys()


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


def lodgers() -> dict[str, str]:
    """The small modules with one user in their own folder, and that user. One that is loaded only when needed saves time at a start."""
    users: dict[str, list[str]] = {}
    for module in MODULES:
        for other in imported(module)[0]:
            users.setdefault(other, []).append(module)
    return {
        module: user
        for module, (user, *others) in users.items()
        if not others and MODULES[module].parent == MODULES[user].parent and module in imported(user)[1]
        and "__init__" not in (MODULES[module].stem, MODULES[user].stem) and len(MODULES[module].read_text().splitlines()) < SMALL
    }  # fmt: skip
