"""Earlier releases, out of the repository's history:
a folder each, from which their nodes and programs run with today's packages."""

import fcntl
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

from nebula.levels import Level
from nebula.testing.processes import ClusterFailed, ProcessCluster
from tests.support import ROOT


class Release(NamedTuple):
    """A commit that was released."""

    commit: str
    level: Level

    @property
    def path(self) -> str:
        """The folder with its source."""
        return _unpacked(self.commit)

    def environ(self) -> dict[str, str]:
        """An environment in which Python finds this release instead of today's."""
        return {**os.environ, "PYTHONPATH": self.path}


RELEASES = (
    Release("91cf5a8", 1),
    Release("7701cec", 2),
    Release("ba3bc095", 3),
    Release("0c14fc6f", 4),
    Release("31015ad4", 5),
    Release("9f7c0977", 6),
    Release("7adb52a2", 7),
    Release("add1c293", 8),
    Release("6f3c00bf", 9),
    Release("47c5bc10", 10),
)


def of_level(level: Level) -> Release:
    return RELEASES[level - 1]


@cache
def _unpacked(commit: str) -> str:
    """The folder of a release, which is filled once for this machine and this Python."""
    parent = Path(tempfile.gettempdir(), f"nebula-releases-{os.getuid()}-{sys.implementation.cache_tag}")
    parent.mkdir(exist_ok=True)
    folder, mark = parent / commit, parent / f"{commit}.complete"
    with open(parent / f"{commit}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not mark.exists():
            shutil.rmtree(folder, ignore_errors=True)
            with tarfile.open(fileobj=BytesIO(_archive(commit))) as source:
                source.extractall(folder)
            _compile_extension(folder)
            mark.touch()
    return str(folder)


def _archive(commit: str) -> bytes:
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT)]
    done = subprocess.run([*git, "archive", commit], capture_output=True, check=False)
    if done.returncode:  # a clone without its history
        subprocess.run([*git, "fetch", "-q", "--unshallow"], capture_output=True, check=False)
        done = subprocess.run([*git, "archive", commit], capture_output=True, check=False)
    if done.returncode:
        raise ClusterFailed(f"the repository's history lacks the release {commit}: {done.stderr.decode().strip()}")
    return done.stdout


def _compile_extension(folder: Path) -> None:
    """Compile the C extension of 0.3.0 and later, as an installation does.
    Their fast path exchanges frames with today's nodes."""
    builder = folder / "nebula/native/builder.py"
    if builder.exists():
        environ = {**os.environ, "NEBULA_NATIVE": "c", "CFLAGS": ""}
        done = subprocess.run([sys.executable, builder], env=environ, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterFailed(f"the C extension of the release {folder.name} could not be compiled: {done.stderr}")


class MixedCluster(ProcessCluster):
    """Nodes of several releases."""

    def __init__(self, release: Release, size: int = 3, directory: str | None = None, secured: bool = False) -> None:
        """All nodes begin with `release`."""
        super().__init__(size, directory=directory, settings={"GROUP_INITIAL_DELAY": "0"}, secured=secured)
        self.releases: dict[str, Release | None] = dict.fromkeys(self.names, release)
        """What each node runs from its next start on; None is today's."""

    def environ(self, name: str) -> dict[str, str]:
        release = self.releases[name]
        return super().environ(name) if release is None else {**super().environ(name), "PYTHONPATH": release.path}

    def _forks(self, name: str) -> bool:
        return self.releases[name] is None and super()._forks(name)

    def surprises(self) -> list[str]:
        """The errors of today's release. Those of earlier ones cannot be fixed any more."""
        released = ("is secured. {told}", *(release.path for release in RELEASES))
        return [line for line in super().surprises() if not any(text in line for text in released)]

    def change(self, name: str, release: Release | None) -> None:
        """Stop a node as a supervisor does, and start it with another release."""
        self.stop(name)
        self.releases[name] = release
        self.spawn(name)


def run(release: Release | None, program: str, *arguments: str, seconds: float = 300.0) -> str:
    """What a program prints that runs with the client of a release; None is today's."""
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments],
        env=release.environ() if release is not None else None,
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
    )
    if done.returncode:
        raise ClusterFailed(f"it ended with {done.returncode}: {done.stderr[-2000:]}\n{program}")
    return done.stdout
