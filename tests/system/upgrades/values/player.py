"""Reads steps as JSON from standard input, runs them with the Nebula that Python finds,
and prints their results as JSON.

Each release runs this file, so it imports only what all of them have.
Programs run in forks, which saves the imports.
"""

import atexit
import functools
import importlib
import json
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

STEP_S = 150
"""A step that takes longer is ended by SIGALRM."""
CURL = "curl() { command curl --noproxy '*' -w '%{stderr}HTTP %{http_code} %{content_type}' \"$@\"; }\n"
Result = tuple[int, bytes, bytes]
"""The exit status, standard output and standard error."""


def forked(function: Callable[[], object]) -> Result:
    """Run a function as the main program of a child process."""
    with tempfile.TemporaryFile() as stdin, tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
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


def run_curl(line: str) -> Result:
    done = subprocess.run(["bash", "-c", CURL + line], stdin=subprocess.DEVNULL, capture_output=True, timeout=STEP_S)
    return done.returncode, done.stdout, done.stderr


def run_program(text: str) -> Result:
    Path("program.py").write_text(text)
    return forked(functools.partial(runpy.run_path, "program.py", run_name="__main__"))


def play(step: dict[str, Any]) -> dict[str, Any]:
    status, out, err = (run_program if step["python"] else run_curl)(step["text"])
    return {"status": status, "out": out.decode(errors="backslashreplace"), "err": err.decode(errors="replace")}


if __name__ == "__main__":
    importlib.import_module("nebula.client")
    json.dump([play(step) for step in json.load(sys.stdin)], sys.stdout)
