"""Style checks: sizes, docstrings, leftovers, paths of one machine, and broken references."""

import ast
import gc
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from runpy import run_path
from statistics import median
from string import Formatter

from twisted.python.modules import getModule
from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT
from tests.support.imports import LARGEST, MODULES, circles, line_count
from tests.support.references import TABLES as LISTS
from tests.support.references import unresolved

TIER = "full"  # CI runs it with the static checks

TABLES = ROOT / "nebula" / "wire" / "schemas"
"""Generated from Kafka's definitions: they cite nothing of ours."""

EVERYTHING = ("nebula", "tests", "twisted", "examples", "benchmarks", "generators")
OFFERED_TWICE = {"Client", "Records", "View", "Entry"}
"""The clients for asyncio and for Twisted, what `consume` and `view` return, and a released name:
programs import them by these names."""
Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
ABSENT_TOOLS = ROOT / "tests" / "support" / "tools.py"
"""The only module that may skip a test."""
NEVER_ANY = re.compile(r"(^|[._])(client|feed|node)s?$")
ANY = re.compile(r"(^|\| |\b(list|set|tuple|Optional|Sequence|Iterable|Collection)\[)(typing\.)?Any\b")
"""`Any` itself, in a union, or as the type of a collection's items."""

# Spelled in parts, so that this file does not find itself.
LEFTOVER = re.compile(
    r"\b(TO" r"DO|FIX" r"ME|XX" r"X)\b|Skip" r"Test|skip" r"Test|unittest\.sk" r"ip|\.to" r"do = |\.sk" r"ip = "
)
MACHINE = re.compile(r"/(wo" r"rk|ro" r"ot|ho" r"me)/\w|/t" r"mp/\w")


def sources(*folders: str) -> Iterator[Path]:
    """Every Python file below `folders`."""
    for folder in folders:
        yield from sorted(path for path in (ROOT / folder).rglob("*.py") if "__pycache__" not in path.parts)


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


def definitions(path: Path, *kinds: type[Definition]) -> Iterator[tuple[str, int]]:
    """Find the location and the line count of each function and class."""
    for node in ast.walk(parsed(path)):
        if isinstance(node, kinds):
            lines = (node.end_lineno or node.lineno) - node.lineno + 1
            yield f"{path.relative_to(ROOT)}:{node.lineno} {node.name}", lines


def calls(folder: str, *methods: str) -> Iterator[tuple[Path, ast.Call]]:
    """Each call of these methods that has a positional argument, with its file."""
    for path in sources(folder):
        for node in ast.walk(parsed(path)):
            if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in methods and node.args:
                yield path.relative_to(ROOT), node


def types(path: Path) -> Iterator[str]:
    """The classes and type aliases of a module, those for the type checker alone among them."""
    body = parsed(path).body
    for node in (*body, *(statement for block in body if isinstance(block, ast.If) for statement in block.body)):
        if isinstance(node, ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            name = node.targets[0].id
            if name.strip("_")[:1].isupper() and not name.isupper():
                yield name


def annotations(path: Path) -> Iterator[tuple[str, ast.expr]]:
    """The name and the annotation of each parameter, variable and attribute that has one."""
    for node in ast.walk(parsed(path)):
        if isinstance(node, ast.arg) and node.annotation:
            yield node.arg, node.annotation
        elif isinstance(node, ast.AnnAssign):
            yield ast.unparse(node.target), node.annotation


class TidyTests(SynchronousTestCase):
    """The size limits of files and functions, and forbidden constructs."""

    def setUp(self) -> None:
        gc.disable()  # syntax trees have no cycles, and the collector would scan the cached ones again and again
        self.addCleanup(gc.enable)

    def test_files(self) -> None:
        """If this failed, a file would exceed the size limit."""
        self.assertEqual([f"{module}: {line_count(module)}" for module in MODULES if line_count(module) > LARGEST], [])

    def test_circles(self) -> None:
        """If this failed, modules would need each other, so that none of them could be loaded first."""
        self.assertEqual(circles(), set())

    def test_functions(self) -> None:
        """If this failed, a function would do more than one thing."""
        sizes = [row for path in sources("nebula") for row in definitions(path, ast.FunctionDef, ast.AsyncFunctionDef)]
        self.assertEqual([f"{where}: {n}" for where, n in sizes if n > 70], [])
        self.assertLessEqual(median(n for _where, n in sizes), 8)

    def test_no_class_exceeds_the_size_limit(self) -> None:
        """If this failed, a class would have several subjects, whose methods can all change each other's state."""
        sizes = [row for path in sources("nebula") for row in definitions(path, ast.ClassDef)]
        self.assertEqual([f"{where}: {n}" for where, n in sizes if n > 600], [])

    def test_signatures(self) -> None:
        """If this failed, signatures would have two layouts: only tables of data are kept from the formatter."""
        packed = re.compile(r"^ *\) -> .*# fmt: skip", re.M)
        self.assertEqual([str(p.relative_to(ROOT)) for p in sources("nebula") if packed.search(p.read_text())], [])

    def test_names_of_types(self) -> None:
        """If this failed, two types would have one name, and a reader would take one for the other."""
        generated = ROOT / "nebula" / "wire" / "bodies"
        homes: dict[str, list[str]] = {}
        for path in sources("nebula"):
            for name in types(path) if generated not in path.parents else ():
                homes.setdefault(name, []).append(str(path.relative_to(ROOT)))
        twice = {name: paths for name, paths in homes.items() if len(paths) > 1 and name not in OFFERED_TWICE}
        self.assertEqual(twice, {})

    def test_names_of_modules(self) -> None:
        """If this failed, two modules of a package would differ only by a plural."""
        names = set(MODULES)
        self.assertEqual([name for name in names if names & {f"{name}s", f"{name}es", f"{name[:-1]}ies"}], [])

    def test_clients_feeds_and_nodes_have_types(self) -> None:
        """If this failed, mypy would check no call of such an object, and `test_circles` could miss a cycle."""
        offenders = [
            f"{path.relative_to(ROOT)}:{annotation.lineno} {name}"
            for path in sources("nebula")
            for name, annotation in annotations(path)
            if NEVER_ANY.search(name) and ANY.search(ast.unparse(annotation))
        ]
        self.assertEqual(offenders, [])

    def test_a_replica_has_one_master(self) -> None:
        """If this failed, other parts of the broker would read and change a replica's Raft node behind its back."""
        broker = ROOT / "nebula" / "broker"
        others = [path for path in sources("nebula/broker") if path.parent != broker / "replicas"]
        offenders = [str(path.relative_to(ROOT)) for path in others if re.search(r"replica\.raft\b", path.read_text())]
        self.assertEqual(offenders, [])

    def test_a_node_is_made_of_whole_parts(self) -> None:
        """If this failed, parts of a node would get what they need after they were made,
        and the order of lines would decide what works."""
        trees = map(parsed, (ROOT / "nebula/broker").glob("node*.py"))
        stored = (node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Attribute))
        filled = [
            ast.unparse(node)
            for node in stored
            if isinstance(node.ctx, ast.Store) and ast.unparse(node.value) != "self"
        ]
        self.assertEqual(filled, [])

    def test_log_events_have_their_fields(self) -> None:
        """If this failed, a node would log "Unable to format event" in a branch that no test reaches."""
        offenders = []
        for path, call in calls("nebula", "debug", "info", "warn", "error", "critical", "failure"):
            keywords = {keyword.arg for keyword in call.keywords}
            if "log" in ast.unparse(call.func) and isinstance(call.args[0], ast.Constant) and None not in keywords:
                fields = {re.match(r"\w*", part[1])[0] for part in Formatter().parse(call.args[0].value) if part[1]}
                offenders += [
                    f"{path}:{call.lineno}: {name}" for name in fields - keywords if not name.startswith("log_")
                ]
        self.assertEqual(offenders, [])

    def test_tests_name_apis(self) -> None:
        """If this failed, a test's reader would have to look up a number. `tests/support/apis.py` has the names."""
        requests = calls("tests", "call", "encode_request", "encode_response", "decode_response")
        offenders = [f"{path}:{call.lineno}" for path, call in requests if ast.unparse(call.args[0]).isdigit()]
        self.assertEqual(offenders, [])

    def test_packages_list_their_modules(self) -> None:
        """If this failed, a package of the broker would have a module that its introduction does not mention."""
        silent = [
            str(path.relative_to(ROOT))
            for path in (ROOT / "nebula" / "broker").glob("*/*.py")
            if path.stem != "__init__" and f"`{path.stem}`" not in path.with_name("__init__.py").read_text()
        ]
        self.assertEqual(silent, [])

    def test_docstrings(self) -> None:
        """If this failed, a module would not say what it is for."""
        silent = [p for p in sources("nebula", "tests") if not ast.get_docstring(parsed(p))]
        self.assertEqual([str(p.relative_to(ROOT)) for p in silent], [])

    def test_leftovers(self) -> None:
        """If this failed, something unfinished, switched off or true on one machine only would be shipped."""
        offenders = [
            f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
            for path in sources(*EVERYTHING)
            if path != ABSENT_TOOLS
            for number, line in enumerate(path.read_text().splitlines(), 1)
            if LEFTOVER.search(line) or MACHINE.search(line)
        ]
        self.assertEqual(offenders, [])

    def test_every_test_module_is_in_the_tree(self) -> None:
        """If this failed, nobody would run a test."""
        written = {path for path in sources(*EVERYTHING) if path.name.startswith("test_")}
        paths = {Path(module.filePath.path) for module in getModule("tests").walkModules()}
        self.assertEqual(written - paths, set(), "a folder lacks __init__.py, or is not below tests")

    def test_every_test_is_in_a_class(self) -> None:
        """If this failed, nobody would run a test, because trial ignores functions."""
        modules = [path for path in sources("tests") if path.name.startswith("test_")]
        names = ((path.name, getattr(node, "name", "")) for path in modules for node in parsed(path).body)
        self.assertEqual([name for name in names if name[1].startswith("test_")], [])

    def test_references(self) -> None:
        """If this failed, a text would cite a rule, a scenario or a module that nobody can look up (see
        `tests/support/references.py`)."""
        pages = [*sorted((ROOT / "docs").rglob("*.md")), *LISTS.values()]
        modules = [path for path in sources("nebula", "tests", "benchmarks") if TABLES not in path.parents]
        lost = [f"{path.relative_to(ROOT)}: {name}" for path in (*pages, *modules) for name in unresolved(path)]
        self.assertEqual(lost, [])

    def test_pictures(self) -> None:
        """If this failed, the manual's pictures would name modules that are gone,
        or `docs/images/draw.py` would draw others."""
        drawn = run_path(str(ROOT / "docs" / "images" / "draw.py"))["PICTURES"]
        for name, draw in drawn.items():
            self.assertEqual((ROOT / "docs" / "images" / f"{name}.svg").read_text(), draw().svg(), name)
