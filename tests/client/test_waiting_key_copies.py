"""The position of a failing key in a real cluster: copies, resets, retention, Kafka's consumers, and the reports."""

import os
import threading
from tempfile import TemporaryDirectory

from kafka import KafkaConsumer
from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.places import BackupDirectory
from nebula.broker.health.monitoring import group_reports
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import back_up, restore
from tests.broker.mirrors.pair import Pair
from tests.cli.running import nebula

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors", "broker/health")

WAITING = list(range(10, 110, 2))
"""The offsets of the failing key. The others before 110 are finished."""


class FailingKeyTests(SynchronousTestCase):
    def begin(self, client, meanwhile=lambda: None, value=""):
        """Run a worker until the healthy key has passed the failing one."""
        client.create_topic("events", 1, configs={"segment.bytes": 1 << 20})
        for keys in [["good"] * 10] + [["bad", "good"] * 5] * 10:
            client.publish_many("events", [(key, value) for key in keys])
        stop = threading.Event()

        def handle(record):
            if record.key == b"bad":
                raise KeyError(record.key)

        options = {"group": "g", "stop": stop, "buffer": 10}
        worker = threading.Thread(target=client.run, args=(handle, "events"), kwargs=options)
        with self.assertLogs("nebula", "WARNING"):
            worker.start()
            try:
                eventually("the group", lambda: "g" in [each.name for each in client.groups()])
                eventually("the commit", lambda: [row[2:5] for row in client.group_lag("g")] == [(10, 110, 50)])
                meanwhile()
            finally:
                stop.set()
                worker.join()

    def remaining(self, client):
        offsets = []
        client.run(lambda record: offsets.append(record.offset), "events", group="g", timeout=1)
        return offsets

    def test_a_backup(self):
        """If this failed, a restored group would skip a waiting key's records, or repeat those that have passed it."""
        old, new = (self.enterContext(Broker()).client() for _ in range(2))
        self.begin(old)
        back_up(old, place := BackupDirectory(self.enterContext(TemporaryDirectory()) + "/kept"))
        self.assertEqual((restore(new, place).missing, self.remaining(new)), ([], WAITING))

    def test_a_mirror(self):
        """If this failed, a promoted standby would skip or repeat such records."""
        pair = self.enterContext(Pair()).start()
        self.begin(pair.old.client)
        pair.new.mirror("create", "old")
        pair.new.mirror("promote", "old")
        self.assertEqual(self.remaining(pair.new.client), WAITING)

    def test_a_forward_reset(self):
        """If this failed, skipping some of a waiting key's records would skip the rest, or repeat those of others."""
        self.begin(client := self.enterContext(Broker()).client())
        client.reset_group("g", "events", 59)
        self.assertEqual(self.remaining(client), WAITING[25:])

    def test_retention(self):
        """If this failed, deleting what the groups have passed would delete a waiting key's records."""
        self.begin(client := self.enterContext(Broker()).client(), value=os.urandom(220_000))
        client.alter_topic_configs("events", {"nebula.retention.consumed": "true"})
        eventually("the deletion", lambda: client.offsets("events")[0][0] > 0, 20)
        self.assertEqual(self.remaining(client), WAITING)

    def test_a_consumer_of_kafka(self):
        """If this failed, a consumer that knows no positions would skip a waiting key's records."""
        self.begin((broker := self.enterContext(Broker())).client())
        consumer = KafkaConsumer("events", bootstrap_servers=broker.bootstrap, group_id="g", consumer_timeout_ms=30_000)
        self.addCleanup(consumer.close)
        self.assertEqual([next(consumer).offset for _ in range(100)], list(range(10, 110)))

    def test_the_reports(self):
        """If this failed, a key could wait for a day while `doctor`, `explain` and the console find nothing."""
        self.patch(group_reports, "STALLED_S", 0.5)
        broker, text = (
            self.enterContext(Broker()),
            "1 key with 50 records waits; the first failed record raises KeyError",
        )
        client = broker.client()

        def says(*command):
            return text in " ".join(nebula(*command, "-b", broker.bootstrap).out.split())

        def check():
            eventually("the console's row", lambda: text in str(client.report("groups")["rows"]), 120)
            self.assertTrue(says("explain", "g"))
            eventually("the finding of doctor", lambda: says("doctor"))

        self.begin(client, check)
