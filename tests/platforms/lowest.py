"""Runs the quick tier, or the tests that are named, with the lowest allowed version of each direct
dependency: `make lowest`."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VENV = ROOT / ".venv-lowest"


def main() -> int:
    uv = [sys.executable, "-m", "uv", "-q"]
    subprocess.run([*uv, "venv", "--clear", "--seed", "--python", sys.executable, VENV], check=True)
    lowest = ["--resolution", "lowest-direct", "--python", VENV]
    subprocess.run([*uv, "pip", "install", *lowest, "-e", ".[test]"], check=True, cwd=ROOT)
    return subprocess.run([VENV / "bin" / "trial", *(sys.argv[1:] or ["tests"])], cwd=ROOT).returncode


if __name__ == "__main__":
    sys.exit(main())
