"""Three real nodes fill their small disks under the default settings, and are worked off."""

import logging
import os
import threading
from itertools import islice

from nebula.client import Retry
from nebula.errors.client import ClientError
from nebula.testing.processes import eventually
from tests.broker.disk.test_full_disk import SmallDisks
from tests.cli.running import nebula

TIER = "full"
NEEDS = ("root",)
ALSO_TESTS = ("broker/upkeep",)

RECORD, LONG_S = 100_000, 90.0


class BacklogTests(SmallDisks):
    size = "size=160m"

    def setUp(self):
        super().setUp()
        self.patch(logging.getLogger("nebula.client"), "disabled", True)
        self.client = self.enterContext(self.cluster.client())
        self.stored = {"kept": [], "bulk": []}
        for name in (*self.stored, "outputs"):
            self.client.create_topic(name, 1)
        for _ in range(10):
            self.publish("kept")

    def publish(self, topic, timeout=20.0):
        number = len(self.stored[topic])
        self.client.publish(topic, str(number), os.urandom(RECORD), timeout=timeout)
        self.stored[topic].append(number)

    def fill(self):
        with self.assertRaises(ClientError) as refusal:
            for _ in range(5000):
                self.publish("bulk", timeout=5.0)
        self.assertIn("full", str(refusal.exception))

    def command(self, *arguments):
        ran = nebula(*arguments, "-b", self.cluster.bootstrap)
        self.assertEqual(ran.code, 0, ran)

    def numbers(self, topic):
        return [int(record.key) for record in self.client.consume(topic, until_end=True)]

    def assert_writes_resume(self):
        def is_accepted():
            try:
                self.publish("kept", timeout=3.0)
            except ClientError:
                return False
            return True

        eventually("producers are accepted", is_accepted, LONG_S)
        self.assertEqual(sorted(set(self.numbers("kept"))), self.stored["kept"])
        self.assertEqual([each.poll() for each in self.cluster.processes.values()], [None] * 3)

    def test_a_restarted_cluster_is_worked_off(self):
        """If this failed, no group could start or commit on full disks, so nothing could free them without a loss."""
        self.fill()
        for name in self.cluster.names:
            self.cluster.stop(name)
        for name in self.cluster.names:
            self.cluster.spawn(name)
        read, done = [], []
        with self.client.consume("bulk", group="readers", timeout=LONG_S) as records:
            read += [int(record.key) for record in islice(records, self.client.offsets("bulk")[0][1])]
            records.commit()
        self.client.run_jobs(lambda job: done.append(int(job.key)), "bulk", group="workers", timeout=8)
        self.assertEqual([read[: len(self.stored["bulk"])], sorted(done)], [self.stored["bulk"], read])
        self.command("topic", "alter", "bulk", "-c", "nebula.retention.consumed=true", "--yes")
        self.assert_writes_resume()

    def test_each_way_to_free_space(self):
        """If this failed, a documented remedy would need a restart or the next check, or lose other records."""
        for remedy in (
            ("topic", "trim", "bulk", "0", "end", "--yes"),
            ("topic", "alter", "bulk", "-c", "retention.bytes=1m", "--yes"),
            ("topic", "delete", "bulk", "--yes"),
        ):
            self.client.alter_topic_configs("bulk", {"retention.bytes": None})
            self.fill()
            self.command(*remedy)
            self.assert_writes_resume()

    def test_jobs_whose_output_or_retry_is_refused(self):
        """If this failed, a full disk would lose a job, or turn it into a dead letter."""
        self.fill()
        tried, finished = set(), set()

        def handle(job):
            is_first = int(job.key) not in tried
            tried.add(int(job.key))
            if is_first and int(job.key) % 2:
                raise Retry(0.1)
            self.client.publish("outputs", job.key, "done", timeout=2)
            finished.add(int(job.key))

        with self.cluster.client() as client:
            options = {"group": "workers", "concurrency": 10, "timeout": 20}
            worker = threading.Thread(target=client.run_jobs, args=(handle, "kept"), kwargs=options)
            worker.start()
            eventually("each job has been tried", lambda: len(tried) == 10, LONG_S)
            self.assertEqual(finished, set())
            self.command("topic", "delete", "bulk", "--yes")
            worker.join(2 * LONG_S)
        self.assertEqual(sorted(set(self.numbers("outputs"))), self.stored["kept"])
