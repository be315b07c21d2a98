"""Extracts the code blocks of the manual's pages, and runs them in a terminal.

A block's language says what is done with it:

- ``console``: each line after ``$ `` is a command.
  What stands below it must be what it prints, but for numbers, blanks and ``...``, which stands for anything.
- ``sh``: pasted as a whole. `nebula dev` and `twistd -n nebula` each have a terminal of their own, and run on.
- ``python``: a program, or a test for trial or pytest. A first line such as ``# shop.py`` names its file, so that later
  blocks can import it. A ``text`` block that follows without a word between them must be exactly what it prints.
- ``toml``: a configuration for a node, or a file for `nebula apply`.
- ``text``: a picture; nothing to type.
  What is only indented is ``sh`` if it begins with one of our programs, else ``text``.
- anything else, and what begins with a tool of another language: not played here.

A benchmark is not run, but its flags are looked up in its help.
Of storms only the help is asked for, and `make` is not run.

So that pages can be played beside other nodes, their ports (5001 to 8009) are moved to free ones, which `nebula dev`
and `nebula demo` are told; pip finds the packages of this Python instead of an index. The line that runs the quick
tier is typed by CI itself (`.ci/run`), and an installation that an earlier page has shown is there already. The rest
is typed as it stands.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
import textwrap
from collections.abc import Container
from pathlib import Path
from typing import NamedTuple

from nebula.cli.apply.parsing import parse_declaration, parse_toml
from nebula.testing.processes import START_S, eventually, free_base
from nebula.testing.wireclient import WireClient
from tests.cli.running import SCRIPT, hear_interrupts
from tests.support import ROOT

PLAYED = {"console", "sh", "python", "toml"}
CODE = re.compile(r"^```(?P<kind>[^\n]*)\n(?P<text>.*?)^```$|(?<=\n\n)(?P<indented>(?: {4}[^\n]*\n)+)", re.M | re.S)
OUTPUT = re.compile(r"\n\n```text\n(.*?)^```$", re.M | re.S)
FILE_NAME = re.compile(r"# (\w+)\.py\n")
OURS = re.compile(r"python3? |nebula |twistd |trial ")
FOREIGN = re.compile(r"\A(npm|node|go|mvn|cargo|apt-get) |(^|[$|&;] )(docker|kubectl) ", re.M)
"""Tools that are not run. `docker` and `kubectl` count in any command, because they reach the developer's clusters."""
UNWELL = re.compile(r"nebula: |BAD |.* DAMAGED |.*One more failure|.* cannot elect a leader|The disk of ")
"""Expected lines of a command that ends with an exit code of its own."""
SERVER = re.compile(r"nebula dev\b|twistd -n nebula\b")
NODES = re.compile(r"--nodes (\d)")
BENCHMARK = re.compile(r"python (benchmarks/\w+\.py)((?:\\\n|[^#\n])*)")
STORM = re.compile(r"\b(nebula storm|python -m nebula\.testing\.storm)\b[^#\n]*")
MAKE = re.compile(r"^make [^#\n]*", re.M)
SUITE = re.compile(r"^.*\.venv/bin/trial -j3 tests$", re.M)
SECONDS = 170
SETUP = ("README.md", "LICENSE", "pyproject.toml", "setup.cfg")
"""Files that pip reads."""
PIP = {"PIP_NO_INDEX": "1", "PIP_NO_DEPS": "1", "PIP_NO_BUILD_ISOLATION": "0", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
"""0 is pip's way to say yes to "no build isolation"."""


class Block(NamedTuple):
    """Something to type."""

    kind: str
    text: str
    output: str | None = None
    """What the page shows as the output of a program."""

    @property
    def module(self) -> str | None:
        """The name under which the page tells its reader to save a program."""
        return named[1] if (named := FILE_NAME.match(self.text)) else None


def blocks(text: str, kinds: Container[str] = PLAYED) -> list[Block]:
    """Return the blocks of one page that have one of these languages, in order."""
    blocks = []
    for code in CODE.finditer(text):
        if code["indented"] is not None:
            body = textwrap.dedent(code["indented"])
            blocks.append(Block("sh" if OURS.match(body) else "text", body))
        else:
            kind = code["kind"].strip()
            shown = OUTPUT.match(text, code.end()) if kind == "python" else None
            blocks.append(Block(kind, code["text"], shown[1] if shown else None))
    return [block for block in blocks if block.kind in kinds and not FOREIGN.search(block.text)]


def commands(block: Block) -> list[tuple[str, list[str]]]:
    """Return the commands of a ``console`` block, each with its expected output."""
    rows: list[tuple[str, list[str]]] = []
    for line in block.text.splitlines():
        if line.startswith("$ "):
            rows.append((line[2:], []))
        elif line.strip():
            rows[-1][1].append(line)
    return rows


def missing(expected: list[str], output: str) -> str:
    """The first expected line that was not said, in its order; empty if all were."""
    lines = [_plain(line) for line in output.splitlines()]
    for line in expected:
        if line.strip() == "...":
            continue
        pattern = re.compile(".*".join(re.escape(part) for part in _plain(line).split("...")))
        index = next((number for number, each in enumerate(lines) if pattern.fullmatch(each)), None)
        if index is None:
            return line
        lines = lines[index + 1 :]
    return ""


def _plain(line: str) -> str:
    """Remove the parts of a line that differ between runs: numbers and column padding."""
    counted = re.sub(
        r"[0-9][0-9,]*(\.[0-9]+)?|(?<= )-(?= )", "0", line
    )  # "-" stands for a number that is not known yet
    return re.sub(r"\s+", " ", re.sub(r"\b0 (second|minute)s?\b", "0 seconds", counted)).strip()


class Terminal:
    """A working directory with its programs and running processes."""

    def __init__(
        self,
        folder: Path,
        base: int | None = None,
        brokers: str | None = None,
        code: Path = ROOT,
        examples: Path = ROOT / "examples",
    ) -> None:
        """`code` is the folder with the Nebula that programs import."""
        self.folder = folder.absolute()
        self.base = base if base is not None else free_base(9)
        self._servers: list[subprocess.Popen[bytes]] = []
        self._played = 0
        self._has_cluster = False
        programs = self.folder / "bin"
        programs.mkdir(parents=True)
        self._program(programs / "nebula", f"#!{sys.executable}\n{SCRIPT}\n")
        self._program(programs / "systemctl", SYSTEMCTL)
        (self.folder / "billing.py").write_text(BILLING)
        (self.folder / "etc/systemd/system").mkdir(parents=True)
        (self.folder / "examples").symlink_to(examples)
        for name in ("benchmarks", "nebula", "twisted", "tests", *SETUP):
            (self.folder / name).symlink_to(code / name)
        path = f"{programs}{os.pathsep}{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environ = {
            **os.environ,
            **PIP,
            "PATH": path,
            "PYTEST_ADDOPTS": "-p no:hypothesispytest",  # its import takes seconds
            "PYTHONPATH": f"{code}{os.pathsep}{sysconfig.get_path('purelib')}",
            "NEBULA_BROKERS": brokers or f"127.0.0.1:{self.base + 2000}",
        }

    def _program(self, path: Path, text: str) -> None:
        path.write_text(text)
        path.chmod(0o755)

    def moved(self, text: str) -> str:
        """Return the text with this terminal's ports and folders."""
        text = re.sub(
            r"\b([5-8])00([1-9])\b", lambda match: str(self.base + (int(match[1]) - 5) * 1000 + int(match[2]) - 1), text
        )
        text = text.replace("nebula dev", f"nebula dev --port {self.base}").replace(
            "nebula demo", "nebula demo --any-port"
        )
        text = SUITE.sub("true", text)
        text = STORM.sub(r"\1 --help ", MAKE.sub("true ", text))
        return text.replace("/etc/", f"{self.folder}/etc/").replace("kafka:9092", f"127.0.0.1:{self.base + 2000}")

    # Playing.

    def play(self, block: Block) -> str:
        """Run a block, and return the standard output of a program that is no test.

        :raises AssertionError: it fails, or its output differs.
        """
        self._played += 1
        if block.kind == "console":
            for command, expected in commands(block):
                self.type(command, expected)
        elif block.kind == "sh":
            self._paste(block.text)
        elif block.kind == "python":
            name = block.module or f"test_block_{self._played}"
            (self.folder / f"{name}.py").write_text(self.moved(block.text))
            if "def test_" not in block.text:
                printed = self.run([sys.executable, f"{name}.py"], with_errors=False)
                assert block.output in (None, printed), f"{block.text}does not print\n{block.output}but\n{printed}"
                return printed
            runner = ["twisted.trial", name] if "TestCase" in block.text else ["pytest", f"{name}.py"]
            self.run([sys.executable, "-m", *runner])
        elif block.kind == "toml" and block.text.startswith(("[topics.", "[users.")):
            passwords = dict.fromkeys(re.findall(r'password_env = "(\w+)"', block.text), "a long password")
            parse_declaration(parse_toml(block.text), self.folder, passwords)
        elif block.kind == "toml":
            file = self.folder / "etc/nebula.toml"
            file.write_text(block.text)
            self.run(["nebula", "config", "check", str(file)])
        return ""

    def type(self, command: str, expected: list[str]) -> None:
        """One line of a ``console`` block."""
        output = self.run(
            ["bash", "-o", "pipefail", "-c", self.moved(command)], any_exit=any(map(UNWELL.match, expected))
        )
        line = missing(expected, output)
        assert not line, f"$ {command}\ndoes not print\n{line}\nbut\n{output}"

    def run(self, command: list[str], *, any_exit: bool = False, with_errors: bool = True) -> str:
        """Return a command's output. :raises AssertionError: it failed, and the page shows no such output."""
        result = subprocess.run(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if with_errors else subprocess.PIPE,
            text=True,
            env=self.environ,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            timeout=SECONDS,
        )
        output = result.stdout + (result.stderr or "")
        assert any_exit or result.returncode == 0, f"{shlex.join(command)}\nexit {result.returncode}\n{output}"
        return result.stdout

    def _paste(self, text: str) -> None:
        if SERVER.search(text):
            self.close()
            self.use(free_base(9))
        for script, arguments in BENCHMARK.findall(text):
            self.look_up(script, arguments)
        text = BENCHMARK.sub("", text)
        servers = [line for line in text.splitlines() if SERVER.search(line)]
        rest = "\n".join(line for line in text.splitlines() if line not in servers)
        if rest.strip():
            self.run(["bash", "-e", "-o", "pipefail", "-c", self.moved(rest)])
        for line in servers:
            self.serve(line)
        if servers:
            self.wait(sum(int(nodes[1]) if (nodes := NODES.search(line)) else 1 for line in servers))

    def look_up(self, script: str, arguments: str) -> None:
        """:raises AssertionError: the benchmark has no such flag."""
        output = self.run([sys.executable, script, "--help"])
        unknown = [
            word
            for word in shlex.split(arguments.replace("\\\n", ""))
            if word.startswith("-") and word not in re.findall(r"[\w-]+", output)
        ]
        assert not unknown, f"{script} has no {unknown}"

    # Servers.

    def use(self, base: int) -> None:
        """Send commands to the cluster whose first node has this base port."""
        self.base, self._has_cluster = base, True
        self.environ["NEBULA_BROKERS"] = f"127.0.0.1:{base + 2000}"

    def serve_if_needed(self, block: Block) -> None:
        """Start `nebula dev` for a block that assumes a broker, unless there is one."""
        if block.kind in ("console", "python") and not self._has_cluster:
            self.play(Block("sh", "nebula dev"))

    def serve(self, command: str) -> None:
        """Begin something that runs on, in a terminal of its own."""
        with open(self.folder / "servers.log", "ab") as log:
            self._servers.append(
                subprocess.Popen(
                    ["bash", "-c", f"exec {self.moved(command)}"],
                    stdout=log,
                    stderr=log,
                    env=self.environ,
                    cwd=self.folder,
                    preexec_fn=hear_interrupts,
                )
            )

    def wait(self, count: int) -> None:
        """Wait until each of `count` nodes lists all of them."""

        def ready(port: int) -> bool:
            ended = [server.returncode for server in self._servers if server.poll() is not None]
            assert not ended, (self.folder / "servers.log").read_text()
            with WireClient(("127.0.0.1", port)) as client:
                return len(client.metadata(None)["brokers"]) == count

        for number in range(count):
            port = self.base + 2000 + number
            eventually("nodes that were started as the page says", lambda: ready(port), START_S)

    @property
    def serving(self) -> bool:
        return bool(self._servers)

    def close(self) -> None:
        """End the servers as Ctrl-C would. :raises AssertionError: one of them ended badly."""
        servers, self._servers, self._has_cluster = self._servers, [], False
        for server in servers:
            server.send_signal(signal.SIGINT)
        ends = [server.wait(60) for server in servers]
        assert not any(ends), (ends, (self.folder / "servers.log").read_text()[-3000:])


BILLING = """import os, nebula
nebula.NebulaClient(os.environ["NEBULA_BROKERS"]).run(print, "orders", group="billing")
"""
"""The application that the manual's test of crashes starts."""
SYSTEMCTL = """#!/bin/sh -e
# There is no systemd to be ordered about in a test: its own tools look at what it would be given.
case "$1" in
daemon-reload) for unit in etc/systemd/system/*.service; do systemd-analyze verify "$PWD/$unit"; done ;;
enable) test "$2" = --now && test -e "etc/systemd/system/$3.service" ;;
*) echo "systemctl $*: not played" >&2; exit 1 ;;
esac
"""
