"""The golden scripts in `scripts/`; see `script.py` for their commands."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.script import replay
from tests.storage.script import StorageScript

TIER = "quick"

FOLDER = Path(__file__).resolve().parent / "scripts"


class ScriptTests(SynchronousTestCase):
    maxDiff = None

    def test_each_script_has_its_recorded_output(self):
        """If this failed, recovery would differ from what the scripts teach.
        If that is intended, rewrite them and review the diff."""
        paths = sorted(FOLDER.glob("*.txt"))
        self.assertGreaterEqual(len(paths), 4)
        for path in paths:
            recorded, actual = replay(path, StorageScript())
            if os.environ.get("NEBULA_REWRITE"):
                path.write_text(actual)
            else:
                self.assertEqual(actual, recorded, path.stem)
