"""Checks the references in texts to rules, scenarios, gotchas and modules.

These are the forms, in docstrings, comments and the manual:

- "durability rule 3", "hot path rule 1": a heading of `docs/rules.md`;
- "scenario 32": a row of `tests/scenarios.md`. "gotcha 16": a row of `tests/system/interop/gotchas.md`;
- "rule" and a number alone: a rule that the same module, or its package, numbers in its docstring;
- "rule 4 of `raft/election.py`": a rule in the docstring of that module;
- "- `mover`: ..." in the docstring of a package: a module of that package;
- "§5.4" alone: the Raft paper. Other papers stand before the sign: "dissertation §4.1".
"""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from pkgutil import resolve_name

from nebula.broker.kafka.apis.cluster import SUPPORTED
from nebula.cluster.config_edits import CLUSTER
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.group_configs import GROUPS
from nebula.records.schedules import DELIVERY_ID, DUE, NEXT, RECEIPT, RESERVED_HEADERS
from tests.support import ROOT

DOCS, NEBULA, TESTS = ROOT / "docs", ROOT / "nebula", ROOT / "tests"

NOT_MODULES = {
    *DEFINITIONS,
    *CLUSTER,
    *GROUPS,
    *SUPPORTED,
    *RESERVED_HEADERS,
    DELIVERY_ID,
    DUE,
    NEXT,
    RECEIPT,
    "client.id",
    "client.rack",
}
KINDS = "|".join(set(re.findall(r"^### (.+) rule \d", (DOCS / "rules.md").read_text(), re.M)))
NUMBERS = r"(\d+(?:(?:, | and | to |-|–)\d+)*)"
RULE = re.compile(rf"\b(?:({KINDS}) )?rules? {NUMBERS}(?: of `([^`]+)`)?", re.I)
ROW = re.compile(rf"\b([Ss]cenario|[Gg]otcha)s? {NUMBERS}")
PAPER = re.compile(r"([A-Z]\w+(?:\.md)?) §")
PAPERS = ("Dissertation", "Lifeguard", "SWIM")
NOWHERE = re.compile(r"\btraps? \d+|\([A-Z]{5,} \d+")
"""Looks like a citation, and names no page."""
TABLES = {"scenario": ROOT / "tests/scenarios.md", "gotcha": ROOT / "tests/system/interop/gotchas.md"}
QUOTED = re.compile(r"(?<!`)`([^`\n]+)`(?!`)")


def numbers(text: str) -> set[int]:
    """The numbers of "3", "5, 6", "74 to 77" or "1-3 and 7"."""
    numbers_found: set[int] = set()
    for part in re.split(r", | and ", text):
        first, *last = map(int, re.split(r" to |-|–", part))
        numbers_found.update(range(first, (last or [first])[0] + 1))
    return numbers_found


@cache
def rules(kind: str) -> frozenset[int]:
    """The rules of one kind, by the headings of `docs/rules.md`."""
    return frozenset(map(int, re.findall(rf"^### {kind} rule (\d+):", (DOCS / "rules.md").read_text(), re.M | re.I)))


@cache
def rows(table: Path) -> frozenset[int]:
    """The numbers in a page's tables whose first column is headed "no."."""
    tables = re.findall(r"^\| no\. \|(?:.*\n\|)+.*", table.read_text(), re.M)
    columns = re.findall(r"^\| ([\d, –]+) \|", "\n".join(tables), re.M)
    return frozenset(number for column in columns for number in numbers(column))


def own_rules(path: Path | None) -> set[int]:
    """The rules that a module numbers in its docstring, or in those of its classes."""
    tree = ast.parse(path.read_text() if path is not None else "")
    docstrings = (
        ast.get_docstring(node) or "" for node in (tree, *tree.body) if isinstance(node, ast.Module | ast.ClassDef)
    )
    return set(map(int, re.findall(r"^(?:Rule )?(\d+)[.:] ", "\n".join(docstrings), re.M)))


def file_of(name: str, seen_from: Path) -> Path | None:
    """The file that `name` means in a text of the file `seen_from`:
    beside it, or below a folder that it is in, or in `nebula`."""
    folders = [folder for folder in seen_from.parents if ROOT in (folder, *folder.parents)]
    module = Path(name if name.endswith(".py") else name.replace(".", "/") + ".py")
    return next((folder / module for folder in (*folders, NEBULA) if (folder / module).exists()), None)


def rules_meant(kind: str | None, module: str | None, path: Path) -> set[int] | frozenset[int]:
    """The rules among which a number in `path` is to be looked up."""
    if kind:
        return rules(kind)
    if module:
        return own_rules(file_of(module, path))
    return own_rules(path) | own_rules(path.with_name("__init__.py")) if path.suffix == ".py" else set()


def is_there(name: str, seen_from: Path) -> bool:
    """Is there a module, or something in a module, of this name? Names that can be neither are not judged."""
    if re.fullmatch(r"[\w./-]+\.py", name):
        return file_of(name, seen_from) is not None
    parts = name.split(".")
    if len(parts) < 2 or not all(map(str.isidentifier, parts)) or name in NOT_MODULES:
        return True
    if ".test_" in name:
        return _is_test(parts[1:] if parts[0] == "tests" else parts)
    if parts[0] != "nebula":
        if not (NEBULA / parts[0]).is_dir():
            return True
        name = f"nebula.{name}"
    try:
        resolve_name(name)
    except ImportError, AttributeError:
        return False
    return True


def _is_test(parts: list[str]) -> bool:
    """Is there a module of tests with this name, and the class and the test that end the name? A class alone may
    be in any module."""
    count = next((number for number, part in enumerate(parts) if part[0].isupper()), len(parts))
    pattern = "/".join(parts[:count]) + ".py" if count else "**/test_*.py"
    sources = (path.read_text() for path in TESTS.glob(pattern))
    return any(all(f"class {name}(" in text or f"def {name}(" in text for name in parts[count:]) for text in sources)


def listed(essay: str) -> list[str]:
    """The modules that a package's essay lists."""
    return re.findall(r"`([a-z_]+)`", "\n".join(re.findall(r"^- `.*(?:\n  .*)*", essay, re.M)))


def unresolved(path: Path) -> Iterator[str]:
    """Find the references in `path` that do not resolve."""
    source = path.read_text()
    text = re.sub(r"\s*\n\s*(?:# )?", " ", source)
    for match in RULE.finditer(text if "rule" in text else ""):
        if not numbers(match[2]) <= rules_meant(match[1], match[3], path):
            yield match[0]
    for match in ROW.finditer(text):
        if not numbers(match[2]) <= rows(TABLES[match[1].lower()]):
            yield match[0]
    yield from (matched[0] for matched in NOWHERE.finditer(text))
    yield from (matched[0] for matched in PAPER.finditer(text if "§" in text else "") if matched[1] not in PAPERS)
    yield from (name for name in QUOTED.findall(source) if not is_there(name, path))
    if path.name == "__init__.py":
        yield from (name for name in listed(source) if not list(path.parent.glob(f"{name}*")))
