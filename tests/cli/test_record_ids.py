"""The IDs of `nebula produce`."""

from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.commands.produce import produce
from nebula.testing import Broker

TIER = "quick"


class RecordIdTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())

    def produce(self, *arguments, lines=None):
        return CliRunner().invoke(produce, ["t", "-b", self.broker.bootstrap, *arguments], lines)

    def values(self):
        return sorted(record.text() for record in self.broker.client().consume("t", until_end=True))

    def test_repeated_input(self):
        """If this failed, repeating an import would store its first records again."""
        self.produce("--id", "import", lines="a\nb\n")
        self.assertIn("2 of them had a known ID", self.produce("--id", "import", lines="a\nb\nc\n").output)
        self.assertEqual(self.values(), ["a", "b", "c"])

    def test_id_header(self):
        """If this failed, a record would be stored twice, or without its ID."""
        self.produce("--id", "1", "-m", "a")
        self.produce("--id-header", "event", "-H", "event=1", "-m", "b")
        self.assertIn("line 1: the record has no header event", self.produce("--id-header", "event", "-m", "c").output)
        self.assertEqual(self.values(), ["a"])
