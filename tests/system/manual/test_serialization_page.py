"""The programs of docs/serialization.md print what the page shows."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.system.manual.manual import Terminal, blocks
from tests.system.manual.pages import DOCS

TIER = "gate"
ALSO_TESTS = ("client",)


class OutputTests(SynchronousTestCase):
    def test_programs(self):
        """If this failed, a reader who evolves a model or adds an event type would see something else."""
        terminal = Terminal(Path(self.mktemp()))
        self.addCleanup(terminal.close)
        found = blocks((DOCS / "serialization.md").read_text(), ("python", "text"))
        self.assertEqual([each.kind for each in found], ["python", "text"] * 4)
        for program, output in zip(found[::2], found[1::2], strict=True):
            terminal.serve_if_needed(program)
            self.assertEqual(terminal.play(program), output.text)
