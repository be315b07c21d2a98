"""The golden scripts in `scripts/`: each is a story, and has one outcome (see `script.py` for the commands)."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.script import ScriptMistake, replay

TIER = "quick"

FOLDER = Path(__file__).resolve().parent / "scripts"


class ScriptTests(SynchronousTestCase):
    """All of them."""

    maxDiff = None

    def test_scripts(self) -> None:
        """If this failed, Raft behaves otherwise than the story says;
        if that is meant, renew it and review the diff."""
        paths = sorted(FOLDER.glob("*.txt"))
        self.assertGreaterEqual(len(paths), 15)
        for path in paths:
            with self.subTest(path.stem):
                script, outcome = replay(path)
                if os.environ.get("NEBULA_REWRITE"):
                    path.write_text(outcome)
                else:
                    self.assertEqual(outcome, script, path.stem)

    def test_mistakes(self) -> None:
        """If this failed, a typing mistake in a script would end in a traceback."""
        path = Path(self.mktemp())
        for line, text in ("crsh n1", "not a command"), ("tick", "not a command"), ("crash n4", "no node n4"):
            path.write_text(f"cluster n1 n2 n3\n{line}\n")
            self.assertIn(text, str(self.assertRaises(ScriptMistake, replay, path)))
