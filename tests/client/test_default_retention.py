"""What the defaults keep while weeks pass, as the programs of a real broker see it."""

import logging
import os
import time
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import GiveUp
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("broker/upkeep", "broker/coordinators", "backup")

DAY_MS = 86_400_000


class DefaultRetentionTests(SynchronousTestCase):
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

    def test_jobs_wait_for_their_first_worker(self):
        """If this failed, jobs would expire before anybody has run them, unnoticed, or finished ones would stay."""
        self.client.publish_many("mails", [(None, "to ada"), (None, "to bob")])
        self.broker.advance(days=8)
        eventually("doctor names the topic", lambda: "because no group reads it" in self.command("doctor").out)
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
