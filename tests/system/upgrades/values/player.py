"""Reads steps as JSON from standard input, runs them with the Nebula that Python finds,
and prints their results as JSON.

Each release runs this file, so it imports only what all of them have.
Commands and programs run in forks, which saves the imports.
"""

from __future__ import annotations

import atexit
import functools
import importlib
import json
import os
import re
import runpy
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from nebula.cli import main
from nebula.client import NebulaClient

STEP_S = 150
"""A step that takes longer is ended by SIGALRM."""
OURS = re.compile(r"(?:(?P<before>.*) \| )?(?P<command>(?:nebula |python examples/).*)", re.S)
CURL = "curl() { command curl --noproxy '*' -w '%{stderr}HTTP %{http_code} %{content_type}' \"$@\"; }\n"
Result = tuple[int, bytes, bytes]
"""The exit status, standard output and standard error."""


def forked(function: Callable[[], object], given: bytes = b"") -> Result:
    """Run a function as the main program of a child process, which reads `given`."""
    with tempfile.TemporaryFile() as stdin, tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        os.pwrite(stdin.fileno(), given, 0)
        if not (pid := os.fork()):
            for number, file in enumerate((stdin, stdout, stderr)):
                os.dup2(file.fileno(), number)
            run_and_exit(function)
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        return status, os.pread(stdout.fileno(), 1 << 24, 0), os.pread(stderr.fileno(), 1 << 24, 0)


def run_and_exit(function: Callable[[], object]) -> NoReturn:
    """Exit as the interpreter does, but without the slow release of all modules."""
    signal.alarm(STEP_S)
    sys.stdin = os.fdopen(0, closefd=False)
    status = 0
    try:
        function()
    except SystemExit as ended:
        status = ended.code if isinstance(ended.code, int) else int(ended.code is not None)
    except BaseException:
        traceback.print_exc()
        status = 1
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)


def run_command(words: list[str]) -> None:
    if words[0] == "nebula":
        sys.argv = words
        main.main()
    else:
        sys.argv = words[1:]
        sys.path.insert(0, "examples")
        runpy.run_path(words[1], run_name="__main__")


def run_shell(line: str) -> Result:
    found = OURS.fullmatch(line)
    if found is None:
        done = subprocess.run(
            ["bash", "-c", CURL + line], stdin=subprocess.DEVNULL, capture_output=True, timeout=STEP_S
        )
        return done.returncode, done.stdout, done.stderr
    given = run_shell(found["before"])[1] if found["before"] else b""
    return forked(functools.partial(run_command, shlex.split(found["command"], comments=True)), given)


def run_program(text: str) -> Result:
    Path("program.py").write_text(text)
    return forked(functools.partial(runpy.run_path, "program.py", run_name="__main__"))


def play(step: dict[str, Any]) -> dict[str, Any]:
    """The option `consume` is passed to each call of that method, so that the programs of a release run unchanged."""
    original = NebulaClient.consume
    if step["consume"]:
        NebulaClient.consume = functools.partialmethod(original, **step["consume"])
    try:
        status, out, err = (run_program if step["python"] else run_shell)(step["text"])
    finally:
        NebulaClient.consume = original
    return {"status": status, "out": out.decode(errors="backslashreplace"), "err": err.decode(errors="replace")}


if __name__ == "__main__":
    steps = json.load(sys.stdin)
    shared = ["nebula.cli.records", "nebula.cli.topics", "nebula.cli.groups", "nebula.cli.schemas"]
    shared += [f"nebula.cli.commands.{name}" for name in ("consume", "topic_admin", "groups", "schemas")]  # since 0.7.0
    if any("nebula sql" in step["text"] for step in steps):
        shared += ["nebula.tables.shapes", "duckdb", "pandas", "nebula.schemas.protobuf_schemas"]
    for name in shared:
        with suppress(ImportError):
            importlib.import_module(name)
    json.dump([play(step) for step in steps], sys.stdout)
