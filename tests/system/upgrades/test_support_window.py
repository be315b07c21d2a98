"""Nodes of the last release before the support window: clients and commands refuse them, and copies are still made."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.errors import UnsupportedByBroker
from nebula.levels import OLDEST, OLDEST_VERSION
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.cli.running import nebula
from tests.system.upgrades.releases import MixedCluster, of_level, run
from tests.system.upgrades.upgrade_case import LONG_S, records_read_by

TIER = "gate"
NEEDS = ("git",)
ALSO_TESTS = ("backup", "broker/mirrors", "cli", "client")

RELEASE = of_level(OLDEST - 1)
FILL = """
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    client.create_topic("orders", 1)
    client.publish_many("orders", [(str(number), "order") for number in range(5)])
    client.reset_group("billing", "orders", 3)
"""


class OlderNodeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.old = self.enterContext(MixedCluster(RELEASE, 1))
        run(RELEASE, FILL, self.old.bootstrap)
        self.stored = records_read_by(RELEASE, self.old.bootstrap, "orders")
        self.assertEqual(len(self.stored), 5)

    def assert_copied(self, client: NebulaClient) -> None:
        self.assertEqual(records(client, "orders"), self.stored)
        self.assertEqual(client.group_offsets("billing"), {TopicPartition("orders", 0): 3})

    def succeed(self, *words: str) -> None:
        done = nebula(*words)
        self.assertEqual(done.code, 0, done.err)

    def test_clients_and_commands_refuse_it(self) -> None:
        """If this failed, a client would use a node that lacks what it relies on, or would not say what to do."""
        address = self.old.bootstrap
        message = f"{address} runs a release of Nebula before {OLDEST_VERSION}, .*Upgrade the nodes first"
        with NebulaClient(address) as client:
            self.assertRaisesRegex(UnsupportedByBroker, message, client.topics)
            self.assertRaisesRegex(UnsupportedByBroker, message, client.publish, "orders", "k", "v")
            self.assertRaisesRegex(UnsupportedByBroker, message, lambda: next(client.consume("orders", group="g")))
        for command in ("topic list", "topic delete orders --yes", "doctor", "upgrade --yes"):
            done = nebula(*command.split(), "-b", address)
            self.assertNotEqual(done.code, 0, command)
            self.assertRegex(done.out + done.err, message)
        self.assertEqual(records_read_by(RELEASE, address, "orders"), self.stored)

    def test_a_backup_copies_it(self) -> None:
        """If this failed, the data of an old cluster could not be moved to a new one with a backup."""
        backup, new = self.mktemp(), self.enterContext(Broker())
        self.succeed("backup", "create", backup, "-b", self.old.bootstrap)
        self.succeed("backup", "restore", backup, "-b", new.bootstrap)
        self.assert_copied(new.client())

    def test_a_mirror_copies_it(self) -> None:
        """If this failed, an old cluster could not be replaced by a mirror of this release."""
        sources = Path(self.old.directory, "sources.toml")
        sources.write_text(f'[old]\nbrokers = "{self.old.bootstrap}"\n')
        new = self.enterContext(Broker(sources_file=str(sources)))
        client = new.client()
        self.succeed("mirror", "create", "old", "-b", new.bootstrap)
        eventually("the records are copied", lambda: "orders" in client.topics() and records(client, "orders"), LONG_S)
        self.succeed("mirror", "promote", "old", "-b", new.bootstrap)
        self.assert_copied(client)
