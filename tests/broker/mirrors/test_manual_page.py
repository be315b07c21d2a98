"""The manual's page on mirroring, with its sources file and its commands as printed."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.backup.test_state import SUBJECT, registry
from tests.broker.mirrors.pair import Pair
from tests.broker.mirrors.test_command import publish
from tests.support import ROOT
from tests.system.manual.manual import Terminal, blocks, commands

TIER = "full"


class MirroringTests(SynchronousTestCase):
    def test_as_printed(self) -> None:
        """If this failed, the page's file or commands would be refused, or would print something else."""
        pair = self.enterContext(Pair())
        sources, *typed = blocks((ROOT / "docs" / "mirroring.md").read_text())
        self.assertEqual(len(typed), 4)
        text = sources.text.replace("old1:7001,old2:7001", pair.old.bootstrap)
        pair.sources.write_text(f'{text}[new]\nbrokers = "{pair.new.bootstrap}"\n')
        pair.start()
        terminal = Terminal(Path(self.mktemp()), brokers=pair.new.bootstrap)
        publish(pair.old.client, "orders", 10)
        registry(pair.old.broker, SUBJECT, {"schema": '"string"'})
        for block in typed:
            for command, expected in commands(block):
                terminal.type(command.replace("old1:7001", pair.old.bootstrap), expected)
                pair.wait_for_copy("orders")
                pair.wait_for_copy("_schemas")
        publish(pair.new.client, "orders", 10)
        pair.wait_for_copy("orders")
