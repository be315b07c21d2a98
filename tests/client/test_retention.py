"""What is kept and deleted while weeks pass, as the programs of a real broker see it."""

import logging
import os
import time
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.client import GiveUp
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("broker/upkeep", "broker/coordinators", "backup", "cli", "broker/admin")

DAY_MS = 86_400_000


class RetentionCase(SynchronousTestCase):
    def setUp(self):
        self.patch(logging.getLogger("nebula.client"), "disabled", True)
        self.broker = self.enterContext(Broker(offsets_partitions=1))
        self.client = self.broker.client()

    def texts(self, topic, client=None):
        return [record.text() for record in (client or self.client).consume(topic, until_end=True)]

    def read(self, topic, group):
        """Let a consumer group finish the topic's next record."""
        with self.client.consume(topic, group=group) as records:
            text = next(records).text()
            records.commit()
        return text

    def jobs(self, handler=len):
        return [job.text() for job in self.broker.run_due_jobs(handler, "mails", group="mailers", raise_errors=False)]

    def command(self, *arguments, broker=None):
        return nebula(*arguments, "-b", (broker or self.broker).bootstrap)


class DefaultRetentionTests(RetentionCase):
    def test_a_reader_that_starts_at_the_end_deletes_nothing(self):
        """If this failed, one consumer that starts at `latest` would delete a topic's unread history."""
        self.client.publish("orders", None, "history")
        self.client.reset_group("dashboard", "orders", "latest")
        self.broker.advance(days=30)
        self.assertEqual(self.texts("orders"), ["history"])

    def test_jobs_wait_for_their_first_worker(self):
        """If this failed, jobs would be deleted before anybody has run them, or finished ones would stay."""
        self.client.create_topic("mails", 1, configs={"nebula.retention.consumed": True})
        self.client.publish_many("mails", [(None, "to ada"), (None, "to bob")])
        self.broker.advance(days=8)
        self.assertEqual(sorted(self.jobs()), ["to ada", "to bob"])
        self.broker.advance(minutes=5)
        self.assertEqual(self.texts("mails"), [])

    def test_a_stopped_group_continues_where_it_was(self):
        """If this failed, a group that runs rarely would lose unread records, or repeat finished ones."""
        self.client.create_topic("kept", 1, configs={"retention.ms": 30 * DAY_MS})
        for topic in "orders", "kept":
            self.client.publish(topic, "ada", "first")
            self.assertEqual(self.read(topic, topic), "first")
            self.client.publish(topic, "ada", "second")
        self.broker.advance(days=8)
        shards = [shard for node in self.broker.cluster.nodes.values() for shard in node.coordinators.shards()]
        eventually("the sweep has ended", lambda: not any(shard.active for shard in shards))
        self.assertEqual([self.read(topic, topic) for topic in ("orders", "kept")], ["second"] * 2)

    def test_letters_in_an_existing_topic(self):
        """If this failed, a reader of the dead letter topic would let its letters expire."""

        def refuse(_job):
            raise GiveUp("no such domain")

        ClusterAccess(self.client).set_configs(None, {"nebula.retention.consumed": "true"})
        self.client.create_topic("mails-dead")
        self.client.publish("mails", None, "to eve")
        self.jobs(refuse)
        self.assertEqual(self.read("mails-dead", "viewer"), "to eve")
        self.broker.advance(days=8)
        self.assertEqual(self.texts("mails-dead"), ["to eve"])

    def test_imported_and_restored_records(self):
        """If this failed, old timestamps would expire at once, or a restore would change whether retention is set."""
        place = os.path.join(self.enterContext(TemporaryDirectory()), "backup")
        self.client.create_topic("set", 1, configs={"retention.ms": 7 * DAY_MS})
        for topic in "set", "unset":
            self.client.publish(topic, None, "paid", timestamp_ms=int(time.time() * 1000) - 30 * DAY_MS)
        self.broker.advance(minutes=5)
        self.assertEqual(self.command("backup", "create", place).code, 0)
        with Broker(offsets_partitions=1) as new:
            self.assertEqual(self.command("backup", "restore", place, broker=new).code, 0)
            for days, left in (6, ["paid"]), (2, []):
                new.advance(days=days)
                self.assertEqual([self.texts(topic, new.client()) for topic in ("set", "unset")], [left, ["paid"]])

    def test_finished_retries_take_no_disk(self):
        """If this failed, each attempt of a large job would keep a copy of it for a week."""

        def fail(job):
            if job.attempt <= 6:
                raise ConnectionError("HTTP 500")

        self.client.publish("mails", None, "x" * 2000)
        self.jobs(fail)
        self.client.alter_topic_configs("retry.mailers", {"segment.bytes": 1024})
        for _ in range(7):
            self.broker.advance(minutes=20)
            self.jobs(fail)
        (start, end), texts = self.client.offsets("retry.mailers")[0], self.texts("retry.mailers")
        self.assertTrue(end >= 6 and start > 0 and len(texts) <= 1, (start, end, len(texts)))


class CommandTests(RetentionCase):
    """The topic "orders" deletes what its groups have passed. "fast" has passed its three records, and "slow" none."""

    def setUp(self):
        super().setUp()
        created = self.command("topic", "create", "orders", "-p", "1")
        self.assertIn("Records are kept, because no retention limit is set.", created.err)
        self.client.alter_topic_configs("orders", {"nebula.retention.consumed": True})
        self.client.publish_many("orders", [(None, text) for text in "abc"])
        self.client.publish("other", None, "d")
        for group, topic, offset in ("slow", "orders", 0), ("slow", "other", 0), ("fast", "orders", 3):
            self.client.reset_group(group, topic, offset)
        self.broker.advance(days=8)

    def test_describe_names_the_rule_and_the_groups(self):
        """If this failed, an operator could not tell why a topic keeps its records."""
        said = self.command("topic", "describe", "orders").err
        for words in (
            "all groups of the topic have passed them (nebula.retention.consumed)",
            "8 days old",
            "replicas take",
        ):
            self.assertIn(words, said)
        self.assertIn("These groups delay a deletion: slow.", said)

    def test_deleting_the_offsets_in_one_topic(self):
        """If this failed, a preview would hide the records that a deletion releases, or other offsets would be lost."""
        self.assertNotIn("Retention then deletes", self.command("group", "delete", "slow", "fast").err)
        self.assertIn("Retention then deletes 3 records of orders", self.command("group", "delete", "slow").err)
        self.assertEqual(self.command("group", "delete", "slow", "-t", "orders", "--yes").code, 0)
        self.assertEqual({tp.topic for tp in self.client.group_offsets("slow")}, {"other"})
        self.broker.advance(minutes=5)
        self.assertEqual(self.texts("orders"), [])

    def test_deleting_idle_groups(self):
        """If this failed, a group that is in use would be deleted, or abandoned ones only one by one."""
        self.client.reset_group("fast", "orders", 3)
        self.assertIn("no group has been idle for 9d", self.command("group", "delete", "--idle", "9d", "--yes").err)
        for options, left in ((), {"fast", "slow"}), (("--yes",), {"fast"}):
            self.assertEqual(self.command("group", "delete", "--idle", "7d", *options).code, 0)
            self.assertEqual({row.name for row in self.client.groups()}, left)
        for arguments in (), ("fast", "--idle", "7d"), ("--idle", "soon"):
            self.assertEqual(self.command("group", "delete", *arguments).code, 2, arguments)
