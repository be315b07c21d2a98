"""A temporary PostgreSQL server, which listens only on a Unix socket in its own folder."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from nebula.testing.processes import eventually
from tests.support.tools import need


def programs() -> Path:
    """The folder of the server's programs. Debian keeps it out of the PATH."""
    if paths := sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        return paths[-1].parent
    if (initdb := shutil.which("initdb")) is None:
        need("pg_createcluster")
        raise FileNotFoundError("initdb is not installed: apt-get install postgresql")
    return Path(initdb).resolve().parent


@contextmanager
def postgres() -> Iterator[str]:
    """Run a server, and yield its URL for SQLAlchemy."""
    tools = programs()
    with tempfile.TemporaryDirectory() as folder:
        options: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            shutil.chown(folder, "nobody")
            options["user"] = "nobody"
        initdb = [tools / "initdb", "data", "-U", "test", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]
        subprocess.run(initdb, check=True, **options)
        command = [tools / "postgres", "-D", "data", "-h", "", "-k", folder, "-F", "-c", "log_min_messages=fatal"]
        with subprocess.Popen(command, **options) as server:
            try:
                eventually(
                    "PostgreSQL is ready", lambda: "ready" in Path(folder, "data/postmaster.pid").read_text().split()
                )
                yield f"postgresql+psycopg://test@/postgres?host={folder}"
            finally:
                server.send_signal(signal.SIGQUIT)
