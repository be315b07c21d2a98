"""The programs in `go`, which use franz-go and Sarama. Go fetches both libraries, and compiles them on first use."""

import fcntl
import tempfile
from functools import cache
from pathlib import Path

from tests.support.tools import need, run

SOURCE = Path(__file__).parent / "go"


@cache
def program(name: str) -> str:
    """A program, up to date. Go keeps what it has compiled, so that only the first time takes long:
    50 s of processor time."""
    need("go")
    folder = Path(tempfile.gettempdir()) / "nebula-go"
    folder.mkdir(exist_ok=True)
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # Tests of the command have taken these directories away from their whole process.
        # Go keeps there what it has compiled.
        usual = ["env", "-u", "XDG_CACHE_HOME", "-u", "XDG_CONFIG_HOME"]
        run([*usual, "go", "build", "-C", str(SOURCE), "-o", str(folder / name), f"./{name}"], seconds=600)
    return str(folder / name)
