"""Fair queues in backups and mirrors, with their lag, and with topics in strict order."""

import threading
from functools import partial
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.places import BackupDirectory
from nebula.broker.queues import fair_queue, partition_manager
from nebula.cluster.shares import positions
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.wire.queue_restrictions import FAIR_KEYS, MAX_RUNNING_PER_KEY
from tests.backup.test_backup import back_up, restore
from tests.broker.mirrors.pair import Pair
from tests.cli.running import nebula

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors")


def publish(client, topic, keys):
    client.create_topic(topic, 1)
    client.publish_many(topic, [(key, f"{key}{number}") for number, key in enumerate(keys)])


def work(client, count, topics="jobs", **options):
    """Run jobs one at a time, and return their values."""
    done = []

    class Enough:
        def is_set(self):
            return len(done) >= count

    client.run_jobs(lambda job: done.append(job.text()), topics, group="q", stop=Enough(), timeout=10, **options)
    return done


class CopyTests(SynchronousTestCase):
    def begin(self, client):
        """Let two quiet keys pass a flood, and return the jobs that have not run."""
        keys = "a" * 20 + "b" + "a" * 20 + "c" + "d" * 20
        client.alter_group_configs("q", {FAIR_KEYS: True})
        publish(client, "jobs", keys)
        done = work(client, 8)
        self.assertLessEqual({"b20", "c41"}, set(done))
        left = {f"{key}{number}" for number, key in enumerate(keys)}.difference(done)
        self.assertEqual(sum(row.lag for row in client.group_lag("q")), len(left))
        return left

    def assert_continues(self, client, left):
        done = work(client, len(left))
        self.assertEqual(sorted(done), sorted(left))
        self.assertEqual({job[0] for job in done[:4]}, {"a", "d"})

    def test_a_backup(self):
        """If this failed, a restored queue would repeat jobs that have passed a flood, skip it, or lose its turns."""
        old, new = (self.enterContext(Broker()).client() for _ in range(2))
        left, place = self.begin(old), BackupDirectory(self.enterContext(TemporaryDirectory()) + "/kept")
        back_up(old, place)
        self.assertEqual(restore(new, place).missing, [])
        self.assert_continues(new, left)

    def test_a_mirror(self):
        """If this failed, a promoted standby would repeat or skip such jobs, or lose its turns."""
        pair = self.enterContext(Pair()).start()
        left = self.begin(pair.old.client)
        pair.new.mirror("create", "old")
        pair.new.mirror("promote", "old")
        self.assert_continues(pair.new.client, left)


class PositionTests(CopyTests):
    """The same with a key at its limit, whose jobs alternate with finished ones."""

    def begin(self, client):
        client.alter_group_configs("q", {MAX_RUNNING_PER_KEY: 1})
        publish(client, "jobs", "ab" * 100 + "dd")
        done, finished = [], threading.Event()

        def handle(job):
            if job.key != b"b":
                finished.wait(60)
            done.append(job.text())
            if len(done) == 100:
                finished.set()

        client.run_jobs(handle, "jobs", group="q", concurrency=3, stop=finished)
        left = {f"a{number}" for number in range(0, 200, 2)}.union(["d200", "d201"]).difference(done)
        self.assertEqual(client.group_lag("q")[0][2:5], (2, 202, len(left)))
        self.assertEqual({job.preview for job in client.list_jobs("q", limit=500).jobs}, left)
        return left

    def test_without_the_limit(self):
        """If this failed, removing a queue's limit would repeat the jobs that have passed a key, or skip that key's."""
        client = self.enterContext(Broker()).client()
        left = self.begin(client)
        client.alter_group_configs("q", {MAX_RUNNING_PER_KEY: None})
        self.assert_continues(client, left)

    def test_discards(self):
        """If this failed, a key's jobs could be discarded only up to a limit, or other keys' would go with them."""
        client = self.enterContext(Broker()).client()
        left = self.begin(client)
        self.assertEqual(client.discard_jobs("q", jobs=["jobs-0@50", "jobs-0@51"]), 1)
        client.publish_many("jobs", [(key, f"{key}{number}") for number, key in enumerate("xd" * 2500)])
        plan = client.plan_discard("q", key="x")
        client.publish("jobs", "x", "later")
        self.assertEqual((plan.jobs, plan.incomplete, client.discard_jobs("q", key="x", plan=plan)), (2500, None, 2500))
        self.assertEqual([client.discard_jobs("q", key="d") for _ in range(2)], [2501, 0])
        left = {job for job in left if job[0] == "a" and job != "a50"} | {"later"}
        self.assertEqual({job.preview for job in client.list_jobs("q", limit=500).jobs}, left)
        self.assertEqual(sorted(work(client, len(left))), sorted(left))
        eventually("the end", lambda: client.group_lag("q")[0].lag == 0)


class PagedPositionTests(PositionTests):
    """The tests of `PositionTests`, with positions that are stored in pages."""

    def setUp(self):
        self.patch(positions, "MAX_UNPAGED", 0)
        self.patch(positions, "MIN_PAGED", 1)

    def test_a_hanging_key_while_a_worker_runs(self):
        """If this failed, nobody would notice a key that hangs, or could discard its jobs without a stop."""
        self.patch(fair_queue, "LONG_WAIT_S", 0.5)
        self.patch(partition_manager, "LASTING_LIMIT_S", 0.5)
        client, done, stop = (broker := self.enterContext(Broker())).client(), [], threading.Event()
        client.alter_group_configs("q", {MAX_RUNNING_PER_KEY: 1})
        publish(client, "jobs", "ab" * 100)

        def handle(job):
            done.append(job.text())
            if job.offset == 0:
                stop.wait(150)

        options = {"group": "q", "concurrency": 2, "stop": stop}
        (worker := threading.Thread(target=client.run_jobs, args=(handle, "jobs"), kwargs=options)).start()
        self.addCleanup(worker.join)
        self.addCleanup(stop.set)
        for command in ["doctor"], ["explain", "q"]:
            said = partial(nebula, *command, "-b", broker.bootstrap)
            eventually(command[0], lambda said=said: "offset 2 has been its key's next" in " ".join(said().out.split()))
        eventually("the other key's jobs", lambda: len(done) == 101)
        self.assertEqual(client.discard_jobs("q", key="a"), 99)
        client.publish("jobs", "b", "later")
        eventually("a later job", lambda: done[101:] == ["later"])
        stop.set()
        worker.join()
        client.publish("jobs", "a", "last")
        self.assertEqual(work(client, 1), ["last"])


class PriorityTests(SynchronousTestCase):
    def test_keys_take_turns_within_each_topic(self):
        """If this failed, a later topic's quiet key would pass an earlier topic, or get no turn."""
        client = self.enterContext(Broker()).client()
        client.alter_group_configs("q", {FAIR_KEYS: True})
        publish(client, "urgent", "a" * 20 + "b")
        publish(client, "bulk", "x" * 20 + "y")
        done = work(client, 42, ["urgent", "bulk"], topic_order="strict")
        self.assertEqual({job[0] for job in done[:21]}, {"a", "b"})
        self.assertEqual(("b20" in done[:4], "y20" in done[21:25]), (True, True), done)
