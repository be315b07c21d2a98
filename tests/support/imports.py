"""The import graph of Nebula's modules: cycles and module sizes."""

import ast
from functools import cache
from pathlib import Path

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
    inner = (f"{node.module}.{name.name}" for name in node.names)
    imports = {name if name in MODULES else node.module for name in inner} & MODULES.keys()
    return imports - {"nebula"}  # it has the version, and offers the client


def _package(module: str) -> Path:
    return MODULES[module].parent


@cache
def imported(module: str) -> set[str]:
    """The imports of a module, except those from its own package that only the type checker follows."""
    tree = ast.parse(MODULES[module].read_text())
    blocks = [each for each in tree.body if isinstance(each, ast.If) and ast.unparse(each.test) == "TYPE_CHECKING"]
    for_types = {node for block in blocks for node in block.body}
    return {
        name
        for node in ast.walk(tree)
        for name in _named(node)
        if name != module and not (node in for_types and _package(name) == _package(module))
    }


@cache
def _reached(module: str) -> frozenset[str]:
    reached, left = set(), [module]
    while left:
        new = imported(left.pop()) - reached
        reached |= new
        left += new
    return frozenset(reached)


def circles() -> set[frozenset[str]]:
    """The sets of modules of which each leads to every other."""
    cycles = (frozenset(other for other in _reached(module) if module in _reached(other)) for module in MODULES)
    return set(filter(None, cycles))


def line_count(module: str) -> int:
    return len(MODULES[module].read_text().splitlines())
