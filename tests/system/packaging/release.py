"""Builds what a release needs, and tries it: `make release`.

`dist` then has the source, a wheel for each usual platform, and the release notes. The wheels are made from the packed
source, so that whoever builds from it gets the same. The one for this machine is installed into an environment of its
own, and runs the demo there.
"""

import os
import re
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterable
from pathlib import Path

from nebula import __version__
from nebula.native.builder import TARGETS, ZIG, native_tag
from tests.support import ROOT

PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check"]


def source(to: Path) -> Path:
    """Pack the source as pip's build backend does."""
    program = "import sys; sys.path.insert(0, 'nebula/native'); import builder; print(builder.build_sdist(sys.argv[1]))"
    result = subprocess.run(
        [sys.executable, "-c", program, str(to)], cwd=ROOT, check=True, capture_output=True, text=True
    )
    return to / result.stdout.splitlines()[-1]


def wheel(packed: Path, to: Path, options: Iterable[str] = ()) -> Path:
    """Make a wheel of the packed source with what is installed here, and never take an earlier one from pip's cache."""
    before = set(to.glob("*.whl"))
    command = [
        *PIP,
        "wheel",
        "-q",
        "--no-cache-dir",
        "--no-deps",
        "--no-build-isolation",
        *options,
        str(packed),
        "-w",
        str(to),
    ]
    subprocess.run(command, check=True)
    (wheel_path,) = {*to.glob("*.whl")} - before
    return wheel_path


def notes() -> str:
    """Return this version's part of the changelog, or a draft of it."""
    parts = re.split(r"^(?=## )", (ROOT / "CHANGELOG.md").read_text(), flags=re.M)
    written = [
        part for part in parts if part.startswith(f"## {__version__}\n") or part.startswith(f"## {__version__} ")
    ]
    coming = [sys.executable, "-m", "towncrier", "build", "--draft", "--version", __version__]
    return (
        written[0] if written else subprocess.run(coming, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    )


def forgotten() -> str:
    """Return the step to take first if this version's notes are written and newer notes exist."""
    waiting = len([*(ROOT / "changes").glob("+*.md")])
    written = re.search(rf"^## {re.escape(__version__)}( |$)", (ROOT / "CHANGELOG.md").read_text(), re.M)
    if not (waiting and written):
        return ""
    return (
        f"These packages are no new release: CHANGELOG.md has {__version__}, and changes/ has {waiting} newer notes. "
        "docs/releasing.md says how to set the next version."
    )


def try_out(wheel_path: Path) -> None:
    """Install a wheel as a user does, and run the demo. :raises CalledProcessError: something does not work."""
    with tempfile.TemporaryDirectory(prefix="nebula release ") as folder:
        venv.create(folder, with_pip=True)
        programs = Path(folder, "bin")
        subprocess.run([programs / "pip", "install", "-q", wheel_path], check=True, cwd=folder)
        output = subprocess.run(
            [programs / "nebula", "--version"], check=True, cwd=folder, capture_output=True, text=True
        )
        print(output.stdout, end="")
        if f"version {__version__}\nbatches are handled in C" not in output.stdout:
            raise SystemExit("the installed package is another version, or has no C extension")
        subprocess.run([programs / "nebula", "demo", "--any-port", "--records", "5000"], check=True, cwd=folder)


def main() -> None:
    """Run all steps of a release."""
    to = ROOT / "dist"
    to.mkdir(exist_ok=True)
    for old in to.glob("nebula-*"):
        old.unlink()
    (to / "nebula-notes.md").write_text(notes())
    packed = source(to)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([*PIP, "install", "-q", "--target", folder, ZIG], check=True)
        os.environ["PYTHONPATH"] = folder
        wheels = [wheel(packed, to, [f"--config-settings=target={target}"]) for target in TARGETS]
        del os.environ["PYTHONPATH"]
    machine = native_tag().removeprefix("linux")
    try_out(next(wheel_path for wheel_path in wheels if machine in wheel_path.name))
    for file in sorted(to.glob("nebula-*")):
        print(f"{file.stat().st_size:>10,} {file.relative_to(ROOT)}")
    if missing := forgotten():
        print(missing)


if __name__ == "__main__":
    main()
