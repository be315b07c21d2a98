"""Packages of npm that tests use."""

import fcntl
import shutil
import tempfile
from pathlib import Path

from tests.support.tools import need, run


def node_packages(wanted: Path) -> Path:
    """A folder with what `wanted`, a package.json, names. npm fills it on first use."""
    need("node")
    folder = Path(tempfile.gettempdir()) / f"nebula-{wanted.parent.name}"
    folder.mkdir(exist_ok=True)
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        mark = folder / "complete"  # written last: without it, an interrupted download left the rest
        if not mark.exists() or mark.read_text() != wanted.read_text():
            shutil.copy(wanted, folder)
            run(["npm", "install", "--prefix", str(folder), "--no-audit", "--no-fund", "--ignore-scripts"], seconds=120)
            mark.write_text(wanted.read_text())
    return folder / "node_modules"
