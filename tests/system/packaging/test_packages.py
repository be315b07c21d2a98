"""The packages that pip builds from the source are complete."""

import os
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.native import builder
from tests.support import ROOT
from tests.support.tools import run
from tests.system.packaging.release import source, wheel

TIER = "full"
NEEDS = ("cc", "git")


class PackageTests(SynchronousTestCase):
    """The packed source, and a wheel made of it."""

    def test_nothing_is_missing(self) -> None:
        """If this failed, an installed Nebula would lack a page of the console, its plugin for twistd,
        or the C extension."""
        with tempfile.TemporaryDirectory(prefix="with blanks ") as folder:
            directory = Path(folder)
            packed = source(directory)
            with tarfile.open(packed) as archive:
                folders = {name.split("/")[1] for name in archive.getnames() if name.count("/") > 1}
            self.assertEqual(folders, {"nebula", "nebula.egg-info", "twisted"})
            with zipfile.ZipFile(wheel(packed, directory)) as made:
                names = set(made.namelist())
                made.extractall(directory / "installed")
            tracked, _ = run(["git", "-C", str(ROOT), "ls-files", "nebula", "twisted"])
            self.assertEqual({name for name in tracked.decode().split() if not name.endswith(".md")} - names, set())
            program = "from nebula import native; print(native.__file__, native.LANGUAGE)"
            environ = os.environ | {"PYTHONPATH": str(directory / "installed"), "NEBULA_NATIVE": "c"}
            result = subprocess.run(
                [sys.executable, "-c", program], cwd=folder, env=environ, capture_output=True, text=True
            )
            self.assertEqual(result.stdout, f"{directory}/installed/nebula/native/__init__.py C\n", result.stderr)

    def test_declarations(self) -> None:
        """If this failed, the C would have a compiler warning,
        or would call Python in another way than Python's headers say."""
        options = [builder.STANDARD, "-Wall", "-Wextra", "-Werror", "-fsyntax-only", "-DSOURCE=0"]
        sources = [str(path) for path in builder.SOURCES.glob("*.c")]
        self.assertTrue(builder.python_headers())
        run(["cc", *options, *sources])
        run(["cc", *options, *builder.python_headers(), "-DCHECK_STABLE_ABI", *sources])
