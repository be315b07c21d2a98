"""Finds the marks of rare branches in the product's source (`nebula/rare_branches.py`)."""

import ast
from pathlib import Path

import nebula

PACKAGE = Path(nebula.__file__).parent


def rare_marks() -> dict[str, str]:
    """Return the file and line of each mark, by its name.

    :raises ValueError: a name is not a literal, or is used twice.
    """
    marks = {}
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        for node in ast.walk(ast.parse(source)) if "mark_rare(" in source else ():
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "mark_rare":
                name, where = ast.literal_eval(node.args[0]), f"{path.relative_to(PACKAGE.parent)}:{node.lineno}"
                if marks.setdefault(name, where) != where:
                    raise ValueError(f"{marks[name]} and {where} have the same mark: {name}")
    return marks
