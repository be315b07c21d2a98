"""A standby of a Nebula cluster: queues, users, quotas and the fence."""

import os
from datetime import timedelta
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.client.core.administration.acls import Acl
from nebula.cluster.configs import FENCED
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.broker.mirrors.pair import Pair
from tests.broker.mirrors.test_command import PASSWORD

TIER = "full"

JOBS = TopicPartition("jobs", 0)


def with_jobs(client, count=6):
    client.create_topic("jobs", 1)
    client.publish_many("jobs", [(None, str(number)) for number in range(count)])
    return client


def take(client, count):
    with client.consume("jobs", group="mailers", protocol="share", timeout=60) as jobs:
        taken = [next(jobs).text() for _ in range(count)]
        jobs.commit()
        return taken


class QueueTests(SynchronousTestCase):
    def test_finished_and_delayed_jobs(self):
        """If this failed, a standby would repeat the jobs that were finished out of order, or run delayed ones."""
        pair = self.enterContext(Pair(nodes=3)).start()
        old, new = with_jobs(pair.old.client), pair.new.client
        with old.consume("jobs", group="mailers", protocol="share", timeout=60) as jobs:
            for number in range(6):
                job = next(jobs)
                if number == 1:
                    jobs.release(job, delay=600)
            jobs.commit()
        pair.new.mirror("create", "old")
        self.assertIn("the positions of 1 share group", pair.new.mirror("promote", "old"))
        positions = [ClusterAccess(client).share_positions("mailers") for client in (old, new)]
        self.assertEqual((positions[1], positions[1][JOBS].start), (positions[0], 1))
        new.publish("jobs", None, "new")
        self.assertEqual(take(new, 1), ["new"])

    def test_resets(self):
        """If this failed, a rewind at the source would be missed, or jobs that were finished here would be repeated."""
        pair = self.enterContext(Pair()).start()
        old, new = with_jobs(pair.old.client), pair.new.client
        pair.new.mirror("create", "old")
        for start in (4, 2):
            ClusterAccess(old).set_share_offsets("mailers", {JOBS: start})
            eventually("it follows", lambda start=start: new.group_offsets("mailers") == {JOBS: start})
        ClusterAccess(new).set_share_offsets("mailers", {JOBS: 5})
        eventually("an obstacle", lambda: "ahead of the source: mailers" in pair.new.run("mirror", "verify", "old").out)
        self.assertEqual(new.group_offsets("mailers"), {JOBS: 5})

    def test_a_forgotten_fence(self):
        """If this failed, `status` would not show that a killed `promote --fence` has left the source closed."""
        pair = self.enterContext(Pair()).start()
        with_jobs(pair.old.client)
        pair.new.mirror("create", "old")
        note = f"note: the source refuses producers while these topics have {FENCED}: jobs\n"
        pair.old.client.alter_topic_configs("jobs", {FENCED: "true"})
        eventually("the note", lambda: note in pair.new.mirror("status", "old"))
        pair.old.client.alter_topic_configs("jobs", {FENCED: None})
        eventually("no note", lambda: note not in pair.new.mirror("status", "old"))

    def test_group_configs(self):
        """If this failed, a mirror would replace a config that an operator has set at the standby, or miss a change."""
        pair = self.enterContext(Pair()).start()
        old, new = with_jobs(pair.old.client), pair.new.client
        lock, limit = "share.record.lock.duration.ms", "share.delivery.count.limit"

        def wait_for(expected):
            def has_configs():
                return expected == {
                    key: config.value for key, config in new.group_configs("q").items() if not config.default
                }

            eventually(str(expected), has_configs)

        old.alter_group_configs("q", {lock: 20_000, limit: 3})
        new.alter_group_configs("q", {limit: 4})
        pair.new.mirror("create", "old")
        wait_for({lock: "20000", limit: "4"})
        for value in ("21000", None, "22000"):
            old.alter_group_configs("q", {lock: value, limit: None})
            wait_for({limit: "4"} | ({lock: value} if value else {}))
        new.alter_group_configs("q", {lock: 23_000})
        new.alter_group_configs("local", {limit: 4})
        promoted = pair.new.mirror("promote", "old")
        self.assertIn("differ at the source: q\n", promoted)
        self.assertIn("have none at the source: local\n", promoted)
        wait_for({lock: "23000", limit: "4"})

    def test_a_position_before_the_first_worker(self):
        """If this failed, a reset would block the workers of a new queue, also after a restart."""
        pair = self.enterContext(Pair()).start()
        site = pair.old
        with_jobs(site.client).reset_group("mailers", "jobs", 2)
        site.client.reset_group("mailers", "jobs", 4)
        for expected in ("4", "new"):
            site.stop()
            site.start()
            with site.client.consume("jobs", group="mailers", protocol="share", timeout=60) as jobs:
                site.client.publish("jobs", None, "new")
                self.assertEqual(next(jobs).text(), expected)
                jobs.commit()
            site.client.reset_group("mailers", "jobs", "latest")
        self.assertEqual([(group.name, group.kind) for group in site.client.groups()], [("mailers", "share")])

    def test_a_consumer_keeps_its_group(self):
        """If this failed, a stray worker could delete the offsets of a consumer that assigns partitions itself."""
        client = with_jobs(self.enterContext(Broker()).client())
        cluster = ClusterAccess(client)
        client.reset_group("billing", "jobs", 1)
        cluster.commit("billing", cluster.commits("billing"))
        client.reset_group("billing", "jobs", 2)
        with self.assertRaises(ClientError):
            cluster.set_share_offsets("billing", {JOBS: 0})
        self.assertEqual(client.group_offsets("billing"), {JOBS: 2})


class AccessTests(SynchronousTestCase):
    def test_users(self):
        """If this failed, clients could not log in at the standby, a removed user could, or operators were locked
        out."""
        password = Path(self.mktemp())
        password.touch(0o600)
        password.write_text(PASSWORD)
        pair = self.enterContext(Pair(auth="on", admin_password_file=str(password)))
        pair.sources.write_text(f'[old]\nbrokers = "{pair.old.bootstrap}"\nuser = "bob"\npassword = "{PASSWORD}"\n')
        pair.start(user="admin", password=PASSWORD)
        old, new = pair.old.client, pair.new.client
        for user in ("alice", "bob", "carol"):
            old.set_password(user, PASSWORD)
        new.set_password("carol", "only at the standby")
        old.add_acls([Acl("User:bob", operation, "cluster") for operation in ("describe", "describe-configs")])
        self.enterContext(mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=str(password)))
        before = new.report("credentials")
        pair.new.mirror("create", "old", "--access")
        eventually("the ACLs are copied", new.acls)
        self.assertNotIn("lacks `alter`", pair.new.mirror("status", "old"))
        pair.new.mirror("create", "old", "--users")
        eventually("a note", lambda: "lacks `alter` on the cluster" in pair.new.mirror("status", "old"))
        old.add_acls([Acl("User:bob", operation, "cluster") for operation in ("alter", "alter-configs")])

        def is_copied():
            copied = [row for row in old.report("credentials") if row[0] not in ("admin", "carol")]
            return new.report("credentials") == sorted(before + copied)

        eventually("the users are copied", is_copied)
        old.set_password("alice", "another password")
        eventually("the password follows", is_copied)
        self.assertEqual(len(pair.new.broker.client(user="alice", password="another password").nodes()), 1)
        pair.new.stop()
        pair.new.start(user="admin", password=PASSWORD)
        new = pair.new.client
        old.remove_user("alice")
        eventually("the removal follows", is_copied)
        eventually("a note", lambda: f"user list -b {pair.new.bootstrap}`: carol\n" in pair.new.mirror("status", "old"))


class FenceTests(SynchronousTestCase):
    def setUp(self):
        self.pair = self.enterContext(Pair()).start()
        self.old = with_jobs(self.pair.old.client)
        self.old.publish("jobs", None, "later", at=timedelta(hours=1))
        self.pair.new.mirror("create", "old")
        for topic in ("jobs", "__schedules.jobs"):
            self.pair.wait_for_copy(topic)

    def test_only_one_cluster_delivers(self):
        """If this failed, both clusters would deliver a scheduled record after a promotion."""
        self.assertIn("fenced 2 topics at the source", self.pair.new.mirror("promote", "old", "--fence"))
        sides = self.pair.old, self.pair.new
        for side in sides:
            side.broker.advance(hours=2)
        eventually("the delivery", lambda: self.pair.new.client.schedules("jobs")[0].pending == 0)
        (status,) = self.old.schedules("jobs")
        self.assertEqual((status.state, status.pending, self.old.offsets("jobs")), ("paused", 1, {0: (0, 6)}))

    def test_a_failed_promotion(self):
        """If this failed, a command that gives up would leave both clusters closed, or `--fence` would be ignored."""
        self.old.create_topic("gone", 1)
        self.pair.wait_for_copy("gone")
        self.old.delete_topic("gone")
        eventually("an obstacle", lambda: "deleted or hidden" in self.pair.new.mirror("status", "old"))
        result = self.pair.new.run("mirror", "promote", "old", "--fence", "--wait", "0")
        self.assertEqual((result.code, self.old.topic_configs("jobs")[FENCED].value), (1, "false"), result)
        with mock.patch("nebula.broker.mirrors.fencing.FENCED", "unknown.config"):
            result = self.pair.new.run("mirror", "promote", "old", "--fence", "--now")
        self.assertIn("only a Nebula source", " ".join(result.err.split()))
        self.assertEqual((result.code, self.pair.new.status("old")["state"]), (1, "active"))
