"""Plays one page of the last release's manual."""

import ast
import json
import os
import re
import shlex
import shutil
from collections.abc import Iterable, Iterator
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from pkgutil import resolve_name
from unittest import mock

from generators.signatures import expanded_signature
from nebula.client import NebulaClient
from nebula.testing import Broker
from tests.cli.running import nebula
from tests.support import ROOT
from tests.system.manual.manual import PLAYED, Block, Terminal, blocks, commands, missing
from tests.system.manual.test_names import COMMAND, unknown_in_command
from tests.system.upgrades.released_manual.breaks import Break
from tests.system.upgrades.released_manual.scenes import SCENES, one_node, own_nodes, start_alone
from tests.system.upgrades.releases import RELEASES

RELEASE = RELEASES[-1]
PRINTED = Path(__file__).with_name("printed.json")
FOR_CONTRIBUTORS = re.compile(r"python (-m tests\.|benchmarks/)|/bin/trial |^TIER = ")
"""Blocks that use the repository's own tools, which are no interface."""
INSTALLATION = re.compile(r"^(python3 -m venv|\. \.venv/bin/activate).*\n", re.M)
"""The checkout is installed, and runs its demo, as its own manual says; `tests.system.manual` checks that."""
ONLY_PARSED = re.compile(
    r"\b(10\.0\.0|192\.0\.2)\.\d|twistd |nebula (node|secret rotate|members remove|members drain n1\.w|topic recreate)"
)
"""Commands that name other machines, start a node by hand, or need a cluster in which a node is gone."""
STARTS_NODE = re.compile(r"(twistd -n nebula|nebula node) (?!.*--join )")
"""Commands among those that start a node, and need no token of a running cluster."""
FOR_PROGRAMS = re.compile(r"nebula (topic )?consume |nebula schema |curl .*/topics/|kcat |examples/(publish|consume)")
"""Commands whose output is compared."""
VARIABLE = re.compile(r"\d{4}-\d\d-\d\d \S+|127\.0\.0\.1:\d+|\bn\d\b|^[┌│╞├└].*")
"""Parts of a program's output that differ between runs, and the tables that other libraries draw."""
RECEIVERS = {"client": NebulaClient, "nebula": Broker}
"""The classes of the variables that fragments use."""


class QuickTerminal(Terminal):
    """Runs a `nebula` command that needs no shell in this process, which saves most of its time."""

    def type(self, command: str, expected: list[str]) -> None:
        if not re.fullmatch(r"nebula [^|<>;&$]*", command):
            return super().type(command, expected)
        with mock.patch.dict(os.environ, self.environ), chdir(self.folder):
            ran = nebula(*shlex.split(self.moved(command), comments=True)[1:])
        assert not ran.code and not missing(expected, ran.err + ran.out), f"$ {command}\n{ran}\nexpected: {expected}"


def page_texts() -> dict[str, str]:
    """Return the text of each page by its path."""
    source = Path(RELEASE.path)
    paths = [source / "README.md", *sorted(source.glob("docs/**/*.md"))]
    return {str(path.relative_to(source)): path.read_text(encoding="utf-8") for path in paths}


def check_page(name: str, folder: Path, breaks: Iterable[Break]) -> None:
    """Play a page after these upgrade steps. :raises AssertionError: it fails, or a program prints something else."""
    text = page_texts()[name]
    expected = json.loads(PRINTED.read_text(encoding="utf-8"))["pages"].get(name, [])
    examples = shutil.copytree(Path(RELEASE.path, "examples"), folder.absolute().with_name("examples"))
    for each in breaks:
        if each.example:
            program = examples / each.example
            program.write_text(program.read_text(encoding="utf-8").replace(each.old, each.new), encoding="utf-8")
        text, expected = text.replace(each.old, each.new), [line.replace(each.old, each.new) for line in expected]
    printed = play_page(name, text, folder, examples=examples)
    assert sorted(printed) == sorted(expected), f"the programs printed\n{printed}\nand not\n{expected}"


def play_page(name: str, text: str, folder: Path, code: Path = ROOT, examples: Path | None = None) -> list[str]:
    """Run a page with the Nebula in `code`, and return the lines that its programs print."""
    printed = []
    examples = examples or Path(RELEASE.path, "examples")
    terminal = (QuickTerminal if code == ROOT else Terminal)(folder, code=code, examples=examples)
    scene = SCENES.get(name, one_node if code == ROOT else own_nodes)
    with closing(terminal), contextmanager(scene)(terminal) as edits:
        for old, new in edits.items():
            assert old in text, f"the scene replaces {old!r}, which the page does not have"
            text = text.replace(old, new)
        for block in _playable(text):
            if block.kind == "node":
                start_alone(terminal, block.text)
                continue
            terminal.serve_if_needed(block)
            output = terminal.play(block)
            if block.kind == "python":
                printed += [VARIABLE.sub("…", line) for line in output.splitlines()]
    return sorted(line for line in printed if line.strip("…"))


def _playable(text: str) -> Iterator[Block]:
    """Yield the blocks to run. Those that cannot run are checked here."""
    for block in blocks(text, kinds={*PLAYED, "bash", "py"}):
        if FOR_CONTRIBUTORS.search(block.text):
            continue
        if block.kind == "py":
            check_fragment(block.text)
        elif block.kind == "bash":
            yield from _commands((line, []) for line in block.text.splitlines() if COMMAND.search(line))
        elif block.kind == "console":
            yield from _commands(commands(block))
        else:
            yield block._replace(text=INSTALLATION.sub("", block.text))


def _commands(rows: Iterable[tuple[str, list[str]]]) -> Iterator[Block]:
    for command, shown in rows:
        if ONLY_PARSED.search(command):
            unknown = [name for found in COMMAND.findall(command) for name in unknown_in_command(*found)]
            assert not unknown, f"{command}: there is no {unknown}"
            if STARTS_NODE.match(command):
                yield Block("node", command)
        else:
            yield Block("console", "\n".join([f"$ {command}", *(shown if FOR_PROGRAMS.search(command) else ())]))


def check_fragment(text: str) -> None:
    """:raises AssertionError: the fragment imports a name, or makes a call, that Nebula does not have."""
    for node in ast.walk(ast.parse(text)):
        try:
            match node:
                case ast.ImportFrom(module=str(module), names=names) if module.startswith("nebula"):
                    for alias in names:
                        resolve_name(f"{module}:{alias.name}")
                case ast.Call(func=ast.Attribute(value=ast.Name(id=receiver), attr=method)) if receiver in RECEIVERS:
                    _bind(getattr(RECEIVERS[receiver], method), node)
                case ast.Call(func=ast.Name(id="NebulaClient")):
                    _bind(NebulaClient.__init__, node)
        except (AttributeError, ImportError, TypeError) as error:
            raise AssertionError(f"{ast.unparse(node)}: {error}") from error


def _bind(method: object, call: ast.Call) -> None:
    expanded_signature(method).bind("self", *call.args, **{each.arg: each.value for each in call.keywords})
