"""The directories that a killed test run leaves behind."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import directories
from nebula.testing.directories import OWNER, new_directory, remove_directory
from tests.support.tiers import in_tier

TIER = "quick"

CLUSTER = """
import sys
from nebula.testing.directories import new_directory
print(new_directory(), flush=True)
sys.stdin.read()
"""
LAST = """
import atexit
from nebula.testing.directories import new_directory, remove_directory
atexit.register(remove_directory, new_directory())
"""
"""A test run that ends its cluster when it ends itself, as `tests.support.shared_clusters` does."""


class DirectoryTests(SynchronousTestCase):
    """Temporary directories of clusters, each in a process of its own."""

    def begin(self, temporary: str) -> tuple[subprocess.Popen[str], Path]:
        """A test run that has made the directory of a cluster."""
        environ = {**os.environ, "TMPDIR": temporary}
        run = subprocess.Popen(
            [sys.executable, "-c", CLUSTER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environ, text=True
        )
        self.addCleanup(run.communicate)
        self.addCleanup(run.kill)
        assert run.stdout is not None
        return run, Path(run.stdout.readline().strip())

    def test_removed(self) -> None:
        """If this failed, a cluster's folders would stay, or files elsewhere go to which a link in them leads."""
        elsewhere = Path(self.mktemp()).absolute()
        elsewhere.mkdir()
        (elsewhere / "kept").touch()
        directory = Path(new_directory())
        for name in ("t-0", "t-1"):
            (directory / "data_n1" / "partitions" / name).mkdir(parents=True)
            (directory / "data_n1" / "partitions" / name / "start").touch()
        (directory / "data_n1" / "link").symlink_to(elsewhere)
        remove_directory(str(directory))
        self.assertEqual((directory.exists(), (elsewhere / "kept").exists()), (False, True))

    @in_tier("gate")
    def test_removed_at_the_end(self) -> None:
        """If this fails, the last cluster of each test run stays, with a traceback."""
        temporary = Path(self.mktemp()).absolute()
        temporary.mkdir()
        environ = {**os.environ, "TMPDIR": str(temporary)}
        result = subprocess.run([sys.executable, "-c", LAST], env=environ, capture_output=True, text=True)
        self.assertEqual((result.stderr, list(temporary.iterdir())), ("", []))

    @in_tier("gate")
    def test_killed(self) -> None:
        """If this failed, each test run that is killed would leave some megabytes indefinitely,
        or lose the data of one that runs beside it."""
        temporary = Path(self.mktemp()).absolute()
        temporary.mkdir()
        foreign = temporary / "nebula-of-somebody"
        foreign.mkdir()
        killed, left = self.begin(str(temporary))
        _running, used = self.begin(str(temporary))
        self.assertTrue((left / OWNER).exists())
        killed.kill()
        killed.wait()
        _next, new = self.begin(str(temporary))
        self.assertEqual(set(temporary.iterdir()), {foreign, used, new})

    def test_only_abandoned_directories_are_removed(self) -> None:
        """If this failed, a test run would delete a running cluster's data, or files that are not Nebula's."""
        temporary = Path(self.mktemp()).absolute()
        for name in ("nebula-abandoned", "nebula-without-owner", "nebula-link", "not-nebula-own"):
            (temporary / name).mkdir(parents=True)
        for name in ("nebula-abandoned", "not-nebula-own"):
            (temporary / name / OWNER).touch()
        (temporary / "nebula-link" / OWNER).symlink_to(temporary / "not-nebula-own" / OWNER)
        self.patch(tempfile, "tempdir", str(temporary))
        expected = set(temporary.iterdir())
        for user, removed in ((os.getuid() + 1, set()), (os.getuid(), {temporary / "nebula-abandoned"})):
            self.patch(os, "getuid", lambda user=user: user)
            directories._remove_abandoned.cache_clear()
            directory = new_directory()
            self.addCleanup(remove_directory, directory)
            expected.add(Path(directory))
            self.assertEqual((set(temporary.iterdir()), len(directories.owner_of(directory))), (expected - removed, 1))
