"""The manual's "Move from Kafka", with its commands as printed, from a real Apache Kafka."""

import contextlib
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.support import ROOT
from tests.system.interop.kafka_broker import KafkaBroker
from tests.system.manual.manual import Terminal, blocks, commands

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("backup",)

PASSWORD = "the first password"
TOPICS = ("orders", "accounts", "bills", "unclean")


class MigrationTests(SynchronousTestCase):
    def publish(self, client: NebulaClient, writer: NebulaClient) -> None:
        """Keys, headers, a tombstone, and an aborted and a committed transaction."""
        client.publish_many("orders", [(f"k{n}", str(n), (("trace", b"x"),)) for n in range(60)])
        client.publish_many("accounts", [("a", "1"), ("b", "2"), ("a", None)])
        client.publish("unclean", "k", "v")
        for value in ("aborted", "committed"):
            with contextlib.suppress(KeyError), writer.transaction():
                writer.publish("bills", "k", value)
                if value == "aborted":
                    raise KeyError
        eventually("the transactions have ended", lambda: not client.open_transactions())

    def test_as_printed(self) -> None:
        """If this failed, a user who follows the manual would lose or move records,
        or their groups would skip a backlog."""
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        password = folder / "password"
        password.touch(0o600)
        password.write_text(PASSWORD)
        kafka = self.enterContext(closing(KafkaBroker(PASSWORD, {"log.retention.hours": 720})))
        new = self.enterContext(Broker(auth="on", admin_password_file=str(password)))
        terminal = Terminal(folder)
        terminal.environ |= {
            "NEBULA_USER": "admin",
            "NEBULA_PASSWORD_FILE": str(password),
            "XDG_CONFIG_HOME": str(folder),
        }
        old = self.enterContext(NebulaClient("{}:{}".format(*kafka.address), timeout=120))
        writer = self.enterContext(NebulaClient("{}:{}".format(*kafka.address), timeout=120, transactional_id="t"))
        old.create_topic("orders", 3)
        old.create_topic("accounts", 1, configs={"cleanup.policy": "compact"})
        old.create_topic("bills", 1)
        old.create_topic("unclean", 1, configs={"unclean.leader.election.enable": True})
        old.alter_group_configs("workers", {"share.delivery.count.limit": 9})
        old.add_acls([Acl("User:alice", "read", "topic", "orders")])
        old.alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6})
        old.set_password("alice", "her own password")
        output = ""
        page = blocks((ROOT / "docs" / "migration.md").read_text().partition("## Migrate with a backup")[2])
        self.assertEqual(len(page), 2)
        for number, block in enumerate(page):
            self.publish(old, writer)
            old.delete_records("orders", 0, 2 + number)
            old.reset_group("billing", "orders", 5 + number)
            for command, _expected in commands(block):
                command = command.replace("kafka:9092", kafka.secured).replace("127.0.0.1:7001", new.bootstrap)
                output += terminal.run(["bash", "-c", f"{command}; echo status $?"])
        self.assertEqual(
            [line[-1] for line in output.splitlines() if line.startswith("status")], ["0", "1", "0", "1"], output
        )
        self.assertRegex(
            output, r"open to producers, except for unclean.leader.election.enable=true of topic unclean \([^;]*$"
        )
        self.assertRegex(output, "create them with `nebula user add[^`]*`: admin, alice")
        moved = new.client(user="admin", password=PASSWORD)
        for topic in TOPICS:
            self.assertEqual(records(moved, topic), records(old, topic))
            self.assertEqual(moved.offsets(topic), old.offsets(topic))
            self.assertEqual(moved.topic_configs(topic)["retention.ms"].value, str(720 * 3_600_000))
        self.assertEqual(moved.group_lag("billing"), old.group_lag("billing"))
        self.assertEqual((moved.acls(), moved.quotas()), (old.acls(), old.quotas()))
        self.assertEqual(moved.group_configs("workers")["share.delivery.count.limit"].value, "9")
        self.assertEqual(moved.topic_configs("accounts")["cleanup.policy"].value, "compact")
        moved.publish("orders", "k", "open")
