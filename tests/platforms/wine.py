"""Runs `tests/platforms/tour.py` with CPython for Windows under Wine, against a broker on this machine: `make wine`.

It needs Debian's `wine` and `wine64`, and `micromamba` for conda-forge's Python.
Its files in `build/wine` are large, so CI leaves it out.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from nebula.testing import Broker
from tests.support import ROOT

BUILD = ROOT / "build" / "wine"
PYTHON = BUILD / "python"
VERSION = "3.14"
PROCESS_PRNG = """
__declspec(dllimport) unsigned char __stdcall SystemFunction036(void *buffer, unsigned long size);
__declspec(dllexport) int __stdcall ProcessPrng(void *buffer, unsigned long long size) { return SystemFunction036(buffer, size); }
"""  # noqa: E501
"""Extensions written in Rust import this function, which Wine 8 lacks."""


def uv(*arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "uv", "-q", *arguments], check=True)


def install() -> None:
    """Install Python, and the Windows wheels of Nebula's dependencies. Nebula itself is imported from the checkout."""
    if not PYTHON.exists():
        create = ["micromamba", "create", "-q", "-y", "-c", "conda-forge", "--platform", "win-64"]
        subprocess.run([*create, "-p", PYTHON, f"python={VERSION}"], check=True)
    (PYTHON / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)  # it crashes under Wine 8, and is optional
    if not (library := PYTHON / "bcryptprimitives.dll").exists():
        (source := BUILD / "prng.c").write_text(PROCESS_PRNG)
        zig = ["tool", "run", "--from", "ziglang", "python-zig", "cc", "-target", "x86_64-windows-gnu"]
        uv(*zig, "-shared", "-o", library, source, "-ladvapi32")
    windows = ["--python-platform", "x86_64-pc-windows-msvc", "--python-version", VERSION, "--only-binary", ":all:"]
    uv("pip", "install", *windows, "--target", PYTHON / "Lib" / "site-packages", "-r", ROOT / "pyproject.toml")


def main() -> int:
    if missing := [program for program in ("wine", "micromamba") if shutil.which(program) is None]:
        sys.exit(f"{' and '.join(missing)} must be installed")
    BUILD.mkdir(parents=True, exist_ok=True)
    install()
    environ = {
        **os.environ,
        "WINEPREFIX": str(BUILD / "prefix"),
        "WINEDEBUG": "-all",
        "WINEPATH": f"Z:{PYTHON / 'Library' / 'bin'}",
        "PYTHONPATH": f"Z:{ROOT}",
    }
    with Broker() as broker:
        print(f"The broker runs at {broker.bootstrap} and {broker.registry_url}", flush=True)
        tour = ["wine", str(PYTHON / "python.exe"), f"Z:{ROOT / 'tests' / 'platforms' / 'tour.py'}", broker.bootstrap]
        # Under Wine 8, Python starts only if its standard streams are pipes.
        result = subprocess.run(tour, env=environ, input=b"", capture_output=True, timeout=900)
    print((result.stdout + result.stderr).decode(errors="replace"))
    return result.returncode


if __name__ == "__main__":
    sys.exit(main())
