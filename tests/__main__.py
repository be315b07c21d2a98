"""Installs what the long suite needs, then runs its modules side by side.

python -m longtests [--install-only] [--logs FOLDER] [--workers N] [MODULE or PACKAGE ...]
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support import modules, tools


def install() -> None:
    """Debian's packages, and what pip fetches. What is there already is left alone."""
    tools.install()
    others = [package for program, package in tools.FROM_PIP.items() if shutil.which(program) is None]
    if others:
        subprocess.run([sys.executable, "-m", "pip", "install", "-q", *others], check=True)


def main() -> int:
    """1 if a test failed."""
    given = argparse.ArgumentParser(prog="python -m longtests", description=__doc__)
    given.add_argument(
        "modules", nargs="*", default=["longtests"], metavar="MODULE", help="test modules or packages; all by default"
    )
    given.add_argument("--install-only", action="store_true", help="run no test")
    given.add_argument("--logs", type=Path, help="a folder that keeps what each module has printed")
    # One more than there are cores, for many tests wait most of their time.
    workers = (os.cpu_count() or 1) + 1
    given.add_argument(
        "--workers", type=int, default=workers, help=f"how many modules run at the same time ({workers})"
    )
    chosen = given.parse_args()
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    install()
    if chosen.install_only:
        from tests.support import fetching

        fetching.main()
        return 0
    logs = chosen.logs or Path(tempfile.mkdtemp(prefix="nebula-longtests-"))
    return int(not modules.run(modules.found(chosen.modules), logs.absolute(), chosen.workers))


if __name__ == "__main__":
    sys.exit(main())
