"""Failing handlers of the blocking client, against a real broker: threads, logs, ACLs and the test clock."""

import re
import subprocess
import sys
import threading
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.authentication import EACH
from nebula.client import Acl, NebulaClient, Retry
from nebula.client.core.jobs.queue import retry_topic
from nebula.client.workers import pool
from nebula.errors import AuthenticationFailed, InvalidGroup, NotAuthorised
from nebula.records.letters import BROKER_PREFIX
from nebula.records.retries import RetryState
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.client.test_contract import PATIENCE
from tests.support.tiers import in_tier
from tests.system.upgrades.releases import RELEASES

TIER = "gate"

QUEUE = {"group": "g", "protocol": "share"}


class WorkerCase(SynchronousTestCase):
    def start(self, client, handler, **options):
        """Run a worker until the returned function is called, or the test ends."""
        stop = threading.Event()
        worker = threading.Thread(target=client.run, args=(handler, "in"), kwargs={"stop": stop, **QUEUE, **options})
        worker.start()
        self.addCleanup(end := lambda: stop.set() or worker.join(PATIENCE))
        return end


class ThreadTests(WorkerCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.publish("in", "k", "v")

    def test_retries_for_days(self):
        """If this failed, `advance` would not end the retries, the last failure would not reach an error tracker,
        or an attempt would begin with the variables of the one before.
        """
        tenant, seen = ContextVar("tenant", default=None), []

        def handle(job):
            seen.append(tenant.get())
            tenant.set(job.key)
            raise OSError("the database is down")

        with self.assertLogs("nebula.client", "ERROR") as logs:
            self.start(self.client, handle, retry_for=2 * 86_400, pause=3600)
            for attempts in (1, 2):
                eventually("the attempt is made", lambda attempts=attempts: len(seen) == attempts)
                eventually("the retry waits", lambda: [schedule.pending for schedule in self.client.schedules()] == [1])
                self.assertRaisesRegex(AssertionError, "retry.g", self.broker.wait_until_consumed, "g", timeout=1)
                self.broker.advance(hours=25)
            self.broker.wait_until_consumed("g")
        self.assertEqual((seen, [record.exc_info[0] for record in logs.records]), ([None] * 3, [OSError]))
        self.assertEqual([record.key for record in self.client.consume("in-dead", until_end=True)], [b"k"])

    def test_a_traceback_has_no_control_characters(self):
        """If this failed, a record that an error quotes could steer the terminal which shows the worker's log."""
        error = OSError("a\nno file \x1b[2J\u202e")
        with self.assertLogs("nebula.client", "ERROR") as logs:
            self.start(self.client, Mock(side_effect=error), tries=1)
            eventually("the failure is logged", lambda: logs.output)
        self.assertEqual(logs.output[0].splitlines()[-1], r"    | no file \x1b[2J\u202e")
        self.assertIs(logs.records[0].exc_info[1], error)

    def test_each_thread_of_run_jobs_keeps_a_context_of_its_own(self):
        """If this failed, handlers would share their caller's connection, or open one for each job."""
        connection, seen, stop = ContextVar("connection", default=None), [], threading.Event()
        self.addCleanup(connection.reset, connection.set("of the caller"))

        def handle(_job):
            seen.append(connection.get())
            connection.set("of the thread")
            if len(seen) == 2:
                stop.set()

        self.client.publish("in", "k", "second")
        self.client.run_jobs(handle, "in", group="g", stop=stop, timeout=PATIENCE)
        self.assertEqual(seen, [None, "of the thread"])

    def test_a_group_that_becomes_a_queue_keeps_its_position(self):
        """If this failed, the error's advice would have finished jobs run again, or skip waiting ones."""
        self.client.run(len, "in", group="g", timeout=0.3)
        self.client.publish_many("in", [(str(number), "waiting") for number in range(5)])
        refusal = str(self.assertRaises(InvalidGroup, self.client.run_jobs, len, "in", group="g"))
        self.assertIn("handled again: nebula group delete g", refusal)
        advice = re.search("`nebula (.*?)`", refusal)[1].split()
        subprocess.run(
            [sys.executable, "-m", "nebula", *advice, "-b", self.broker.bootstrap], check=True, capture_output=True
        )
        self.assertEqual([job.text() for job in self.broker.run_due_jobs(len, "in", group="g-jobs")], ["waiting"] * 5)

    def test_hung_threads_are_bounded(self):
        """If this failed, a provider that hangs would have a worker start threads without end, stop, keep jobs from
        other workers, or not continue afterwards."""
        self.patch(pool, "MAX_OVERDUE_THREADS", 5)
        started, release, others = [], threading.Event(), []
        self.addCleanup(release.set)
        with self.assertLogs("nebula.client") as logs:
            options = {"time_limit": 0.05, "tries": 99, "pause": 0}
            end = self.start(self.client, lambda job: started.append(job) or release.wait(), **options)
            eventually("the worker waits", lambda: "has 0 of 1 handlers" in str(logs.output))
            end_other = self.start(self.broker.client(), others.append)
            eventually("another worker has the job", lambda: others)
            end_other()
            self.assertEqual([job.attempt for job in started], [1, 2, 3, 4, 5])
            release.set()
            self.client.publish("in", None, "later")
            eventually("the worker continues", lambda: started[-1].text() == "later")
            end()

    def test_timeout_while_a_retry_waits(self):
        """If this failed, the manual would be wrong about which workers wait for their retries."""
        for protocol, pause, attempts in (("classic", 1, 2), ("share", 600, 1)):
            handle = Mock(side_effect=[Retry(pause), None])
            self.client.run(handle, "in", group=protocol, protocol=protocol, retry_for=3600, timeout=0.3)
            self.assertEqual(handle.call_count, attempts)

    def test_the_remedies_for_a_killed_worker(self):
        """If this failed, a group would wait for the session timeout despite the advice of `nebula explain`."""
        for group, instance in (("static", "one"), ("removed", None)):
            source = (
                f"import os, nebula; nebula.NebulaClient({self.broker.bootstrap!r}, session_timeout=600)"
                f".run(lambda _: os._exit(9), 'in', group={group!r}, instance={instance!r})"
            )
            self.assertEqual(subprocess.call([sys.executable, "-c", source], timeout=PATIENCE), 9)
            describe = partial(self.client.describe_group, group)
            (dead,) = describe().members
            self.start(self.broker.client(), len, group=group, protocol="classic", instance=instance)
            if instance is None:
                eventually("the rebalance waits", lambda describe=describe: len(describe().members) == 2)
                self.client.remove_group_member(group, dead.id)
            self.broker.wait_until_consumed(group, "in")

    def test_a_thread_that_finishes_late(self):
        """If this failed, a slow job would run again and again although it has finished, or nobody would learn why."""
        may_finish, attempts = threading.Event(), []

        def handle(job):
            attempts.append(job)
            may_finish.wait(PATIENCE)

        with self.assertLogs("nebula.client") as logs:
            self.start(self.client, handle, time_limit=0.1, pause=5)
            eventually("the time limit has expired", lambda: "will be retried" in str(logs.output))
            may_finish.set()
            eventually("the thread has ended", lambda: "after its time_limit" in str(logs.output))
            self.broker.advance(seconds=5)
            self.broker.wait_until_consumed("g")
        self.assertEqual((len(attempts), "in-dead" in self.client.topics()), (1, False))

    def test_the_stack_of_a_hung_thread(self):
        """If this failed, the dead letter of a time limit would not show where its handler has hung."""
        self.addCleanup((over := threading.Event()).set)

        def call_the_bank(_job):
            over.wait(PATIENCE)

        self.start(self.client, call_the_bank, time_limit=0.5, tries=1)
        letter = next(self.broker.client(topic_wait=PATIENCE).consume("in-dead", timeout=PATIENCE))
        self.assertIn(b"in call_the_bank", dict(letter.headers)["dead.traceback"])


@in_tier("full")
class ReleasedBrokerTests(WorkerCase):
    def test_long_retries(self):
        """If this failed, `retry_for` would not work until all nodes are upgraded."""
        source = "import sys, nebula.testing\nwith nebula.testing.Broker() as b: print(b.bootstrap); sys.stdin.read()"
        folder = Path(self.mktemp())
        folder.mkdir()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": folder}
        broker = subprocess.Popen([sys.executable, "-uc", source], env=RELEASES[-1].environ(), **pipes)
        client = self.enterContext(NebulaClient(self.enterContext(broker).stdout.readline().strip()))
        client.publish("in", None, "v")

        def handle(job):
            seen.append(job)
            if len(seen) < 8:
                raise OSError

        seen = []
        self.start(client, handle, retry_for=3600, max_pause=0.01)
        eventually("the job has finished", lambda: len(seen) == 8)
        self.assertEqual(len(list(client.consume("retry.g", until_end=True))), 7)


class PermissionTests(WorkerCase):
    def setUp(self):
        password = Path(self.mktemp())
        password.write_text("password of admin")
        password.chmod(0o600)
        broker = self.broker = self.enterContext(Broker(auth="on", admin_password_file=str(password.absolute())))
        admin = self.admin = broker.client(user="admin", password="password of admin")
        admin.set_password("bob", "password of bob")
        admin.create_topic("in", 1)
        admin.add_acls([Acl("User:bob", "read", "topic", "in"), Acl("User:bob", "read", "group", "g")])

    def test_a_password_change(self):
        """If this failed, clients that retry the old password would lock out those that have the new one."""
        self.admin.set_password("bob", "new password")
        for _ in range(EACH + 1):
            with self.broker.client(user="bob", password="password of bob") as old:
                self.assertRaises(AuthenticationFailed, old.topics)
        self.assertIn("in", self.broker.client(user="bob", password="new password").topics())

    def test_a_worker_needs_no_acls_for_its_own_topics(self):
        """If this failed, an operator would have to grant ACLs for a queue's retries and dead letters."""
        bob = partial(self.broker.client, user="bob", password="password of bob")
        with self.assertNoLogs("nebula.client", "WARNING"):
            bob().run(len, "in", timeout=0.1, **QUEUE)
            self.admin.publish("in", None, "v")
            self.start(bob(), Mock(side_effect=Retry(3600, count=False)))
            eventually("the retry waits", lambda: [schedule.pending for schedule in self.admin.schedules()] == [1])

    def test_the_acls_of_the_retry_topic(self):
        """If this failed, a worker would need them, or would give a job up if its group also reads a hidden topic."""
        broker, admin = self.broker, self.admin
        admin.create_topic("hidden", 1)
        for added, is_scheduled in (((), True), (("create", "write"), False), (("read",), True)):
            if added:
                admin.add_acls([Acl("User:bob", operation, "topic", "retry.g") for operation in added])
            admin.publish("in", None, "v")
            seen = []

            def handle(job, seen=seen):
                seen.append(job)
                if len(seen) < 8:
                    raise Retry(0.01)

            with self.assertLogs("nebula.client") as logs:
                end = self.start(broker.client(user="bob", password="password of bob"), handle, retry_for=3600)
                eventually("the job has finished", lambda seen=seen: len(seen) == 8)
                end()
            self.assertEqual("cannot wait in retry.g" in str(logs.output), not is_scheduled, logs.output)
            advice = [line for line in logs.output if "cannot wait" in line and "create,read,write topic" in line]
            self.assertEqual(len(advice), not is_scheduled)
            admin.alter_topic_configs("retry.g", {"nebula.retries.topics": "in,hidden"})
        self.assertEqual(len(list(admin.consume("retry.g", until_end=True))), 14)

    def test_resending_a_retry_that_the_broker_has_given_up(self):
        """If this failed, its letter would be refused because workers have no ACL for the retry topic,
        or a letter could make the retry of a topic run again that its writer may not read."""
        admin = self.admin
        for name in ("retry.g", "dlq.g"):
            admin.create_topic(name, 1)
        admin.add_acls([Acl("User:bob", "write", "topic", "dlq.g")])
        own, other = (RetryState(topic, 0, 0, 0, 1, 1, 0, 0, "").headers(()) for topic in ("in", "hidden"))
        admin.publish_many("retry.g", [(None, "job", own), (None, "job", other)])

        def resend(offset):
            origin = {"topic": "retry.g", "partition": "0", "offset": offset, "group": "g"}
            admin.publish("dlq.g", None, "job", headers=[*own, *((BROKER_PREFIX + k, v) for k, v in origin.items())])
            return admin.resend_dead_letters("dlq.g").topics

        self.assertEqual(resend("0"), {"retry.g": 1})
        self.assertRaises(NotAuthorised, resend, "1")

    def retries_after_a_job(self):
        """Let a job of bob's worker fail once, and return the number of records in the retry topic."""
        self.admin.publish("in", None, "v")
        handle = Mock(side_effect=[Retry(0.01), None])
        end = self.start(self.broker.client(user="bob", password="password of bob"), handle, retry_for=3600)
        eventually("the job has finished", lambda: handle.call_count == 2)
        end()
        return len(list(self.admin.consume("retry.g", until_end=True)))

    def test_a_group_with_a_hidden_topic(self):
        """If this failed, a worker would store retries that it cannot read once the other topic's workers run, or the
        ACLs that 0.6.0 required would not suffice, a user who creates the retry topic."""
        admin = self.admin
        admin.publish("in", None, "v")
        admin.create_topic("hidden", 1)
        stop = threading.Event()
        admin.run(lambda _job: stop.set(), ["in", "hidden"], stop=stop, **QUEUE)
        self.assertEqual(self.retries_after_a_job(), 0)
        admin.add_acls([Acl("User:bob", operation, "topic", "retry.g") for operation in ("create", "read", "write")])
        admin.delete_topic("retry.g")
        self.assertEqual(self.retries_after_a_job(), 1)
        admin.delete_topic("retry.g")
        admin.create_topic("retry.g", 1)
        self.assertEqual(self.retries_after_a_job(), 1)

    def test_an_empty_topic_of_another_user(self):
        """If this failed, the name of a group would give its workers access to someone else's topic."""
        self.admin.create_topic("retry.g", 1)
        self.admin.add_acls([Acl("User:bob", "read", "topic", "retry.g")])
        self.assertEqual(self.retries_after_a_job(), 0)

    def test_the_warning_about_a_lost_retry_topic(self):
        """If this failed, nothing would tell why a worker's stored retries no longer run."""
        self.patch(retry_topic, "DISCOVERY_S", 0.1)
        self.admin.create_topic("hidden", 1)
        self.start(self.broker.client(user="bob", password="password of bob"), len, retry_for=3600)
        eventually("the retry topic exists", lambda: "retry.g" in self.admin.topics())
        eventually(
            "the worker reads it", lambda: ("retry.g", 0) in self.admin.describe_group("g").members[0].assignment
        )
        with self.assertLogs("nebula.client") as logs:
            self.admin.alter_topic_configs("retry.g", {"nebula.retries.topics": "in,hidden"})
            eventually("the worker warns", lambda: "create,read,write topic retry.g" in str(logs.output))

    def test_losing_the_retry_topic(self):
        """If this failed, a worker would stop when its retry topic is deleted, or gets the jobs of a hidden topic."""
        admin, done = self.admin, []

        def handle(job):
            if job.attempt == 1:
                raise Retry(0.01)
            done.append(job)

        admin.create_topic("hidden", 1)
        end = self.start(self.broker.client(user="bob", password="password of bob"), handle, retry_for=3600)
        hide = partial(admin.alter_topic_configs, "retry.g", {"nebula.retries.topics": "in,hidden"})
        for count, change in enumerate((int, partial(admin.delete_topic, "retry.g"), int, hide, int), 1):
            change()
            admin.publish("in", None, "v")
            eventually("the job has finished", lambda count=count: len(done) == count)
        end()
