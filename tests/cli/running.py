"""Running commands in this process, and reading what they print."""

import contextlib
import io
import json
import os
import signal
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest import mock

from nebula.cli.main import root
from nebula.cli.running import run

os.environ["XDG_CONFIG_HOME"] = os.environ["XDG_CACHE_HOME"] = "/dev/null"
"""The contexts of whoever runs the tests are not used, and nothing is remembered."""

SCRIPT = "import sys\nfrom nebula.cli.main import main\nsys.argv[0] = 'nebula'\nmain()"
"""The command as a process of its own."""


def hear_interrupts() -> None:
    """As `preexec_fn`: a shell's background job ignores Ctrl-C, and so would what it starts, these tests among it."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


class Ran(NamedTuple):
    """How a command ended."""

    code: int
    out: str
    err: str


def nebula(*arguments: str, text: str = "") -> Ran:
    """Run `nebula` with these arguments; `text` is what it reads."""
    out, err = io.TextIOWrapper(io.BytesIO(), write_through=True), io.StringIO()
    given = io.TextIOWrapper(io.BytesIO(text.encode()))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), mock.patch("sys.stdin", given):
        code = run(root, arguments)
    return Ran(code, out.buffer.getvalue().decode(), err.getvalue())


def rows_of(nebula: Callable[..., Ran], *arguments: str) -> Any:
    """What a command says as JSON, also of what is not well (10): partitions just made have no leader for a moment."""
    ran = nebula(*arguments, "-o", "json")
    if ran.code not in (0, 10):
        raise AssertionError(f"nebula {' '.join(arguments)}: {ran}")
    return json.loads(ran.out)
