"""Which module of Nebula imports which: import cycles and module sizes."""

from __future__ import annotations

import ast
from functools import cache

from tests.support import ROOT

MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted((ROOT / "nebula").rglob("*.py"))
}
LARGEST = 800
"""The maximum number of lines of a module."""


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
