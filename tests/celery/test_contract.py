"""The contract of docs/jobs.md and the settings of docs/celery.md, with real Celery workers."""

import os
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from uuid import uuid4

from kombu import Connection, Exchange, Queue

from nebula.errors.client import InvalidArgument, RecordTooLarge
from nebula.testing.processes import ProcessCluster, eventually
from tests.celery.celery_workers import TIMEOUT_S, RunLog, broker_url
from tests.celery.test_workers import CeleryCase
from tests.support import ROOT
from tests.support.shared_clusters import is_gone
from tests.support.tiers import in_tier

TIER = "full"

PRIORITIES = {"priority_steps": [0, 5], "queue_order_strategy": "priority"}


class ContractTests(CeleryCase):
    """The rules for jobs."""

    @in_tier("gate")
    def test_a_poison_task(self):
        """If this failed, the tasks that were prefetched beside a poison task would become dead letters, or it would
        not.
        """
        self.client.alter_group_configs(self.topic, {"share.delivery.count.limit": 2})
        deployment, crashes = self.deploy(task_acks_late=True), RunLog(self.mktemp())
        poison = deployment.task("poison", crashes.path).delay().id
        healthy = {deployment.task("mark", self.runs.path).delay().id for _ in range(3)}
        for number in range(3):
            deployment.start_worker(f"crashes{number}", "-c", "1").wait(TIMEOUT_S)
        deployment.start_worker("last", "-c", "1")
        self.wait_until_acknowledged()
        self.assertEqual(set(self.runs.ids()), healthy)
        self.assertEqual([run["redelivered"] for run in crashes.read()], [False, True, True])
        letters = self.client.consume(f"dlq.{self.topic}", until_end=True)
        self.assertEqual([letter.json()["headers"]["id"] for letter in letters], [poison])

    def test_prefetched_tasks_in_a_restart(self):
        """If this failed, a pool would start the tasks that it has prefetched although their locks have ended with the
        node.
        """
        self.cluster = self.enterContext(ProcessCluster(1))
        deployment, pools, sent = self.deploy(worker_prefetch_multiplier=2), ("prefork", "threads", "gevent"), []
        for pool in pools:
            deployment.start_worker(pool, "-P", pool, "-c", "1", queues=pool)
            for name in ("hold_early", "mark", "mark"):
                sent.append(deployment.task(name, self.runs.path).apply_async(queue=pool, ignore_result=True).id)
            eventually("a prefetched task", lambda pool=pool: deployment.log(pool).count("] received") > 1, TIMEOUT_S)
        self.runs.wait(len(pools))
        self.cluster.stop("n1")
        self.cluster.restart("n1")
        deployment.start_worker("idle", "-P", "solo", queues=",".join(pools))
        eventually("all tasks", lambda: set(self.runs.ids()) == set(sent), TIMEOUT_S)
        self.runs.release()
        for pool in pools:
            eventually("the skipped task", lambda pool=pool: "its lock was lost" in deployment.log(pool), TIMEOUT_S)
            self.assertEqual(deployment.task("add", 1, 2).apply_async(queue=pool).get(TIMEOUT_S), 3)
            self.assertNotIn("Traceback", deployment.log(pool))
        self.assertEqual(sorted(self.runs.ids()), sorted(sent))

    def test_a_task_that_blocks_its_worker(self):
        """If this failed, a task in the worker's own process would run twice if it blocks the renewal of its lock."""
        deployment, pools = self.deploy(), ("threads", "gevent")
        for pool in pools:
            deployment.start_worker(pool, "-P", pool, "-c", "1", queues=pool)
        sent = [deployment.task("block", self.runs.path, 33).apply_async(queue=pool) for pool in pools]
        self.runs.wait(len(pools))
        deployment.start_worker("idle", "-c", "2", queues=",".join(pools))
        for result in sent:
            result.get(TIMEOUT_S)
        self.assertEqual(sorted(self.runs.ids()), sorted(task.id for task in sent))

    def test_priorities(self):
        """If this failed, a task would pass a more urgent one that waits, or the order of `-Q` would not count."""
        deployment = self.deploy(broker_transport_options=PRIORITIES, worker_prefetch_multiplier=1, task_acks_late=True)
        deployment.start_worker("only", "-c", "1", queues="mail:high,celery")
        held = RunLog(self.mktemp())
        deployment.task("hold", held.path).delay()
        held.wait(1)
        time.sleep(3.5)  # the fetches that watched the empty queues are over, so nothing is prefetched
        order = ("mail:high", 4), ("celery", None), ("mail:high", 5), ("celery", 9)
        mark = deployment.task("mark", self.runs.path)
        sent = [{mark.apply_async(queue=queue, priority=level).id for _ in range(3)} for queue, level in order[::-1]]
        with deployment.app.connection() as connection:
            self.assertEqual(connection.default_channel.queue_declare("mail:high", passive=True).message_count, 6)
        held.release()
        ids = [run["id"] for run in self.runs.wait(12)]
        self.assertEqual([set(ids[index : index + 3]) for index in range(0, 12, 3)], sent[::-1])


class SettingTests(CeleryCase):
    """Celery's and kombu's vocabulary."""

    def connect(self, **options):
        return self.enterContext(Connection(broker_url(self.cluster, self.namespace), transport_options=options))

    def test_control_messages(self):
        """If this failed, a large reply would be lost, durable control queues would leave topics, or a revoked task
        stay scheduled.
        """
        deployment = self.deploy(control_queue_durable=True, control_queue_exclusive=False)
        deployment.start_worker("only", "-P", "threads")
        later = deployment.task("mark", self.runs.path).apply_async(countdown=86_400)
        self.wait_for_schedules(later.id)
        revoked = [later.id, *(f"{uuid4()}{'x' * 50_000}" for _ in range(30))]
        deployment.app.control.revoke(revoked)
        self.wait_for_schedules()
        inspect = deployment.app.control.inspect(["only@test"], timeout=TIMEOUT_S)
        self.assertEqual(sorted(inspect.revoked()["only@test"]), sorted(revoked))
        topics = [topic for topic in self.client.topics() if f"{self.namespace}." in topic and "pidbox" in topic]
        self.assertEqual(topics, [f"{self.namespace}._exchange.{name}celery.pidbox" for name in ("", "reply.")])

    def test_a_deleted_topic_of_events(self):
        """If this failed, an event would have the broker create its topic with other partitions and another
        retention.
        """
        deployment, topic = (
            self.deploy(broker_transport_options={"client": {"delivery_timeout": 2}}),
            f"{self.namespace}._exchange.celeryev",
        )
        with deployment.app.connection() as connection, deployment.app.events.default_dispatcher() as events:
            deployment.app.events.Receiver(connection).queue(connection).declare()
            self.client.delete_topic(topic)
            eventually("the deletion", lambda: is_gone(self.cluster, topic))
            eventually(
                "the new topic", lambda: events.send("worker-heartbeat") or topic in self.client.topics(), TIMEOUT_S
            )
        retention = self.client.topic_configs(topic)["retention.ms"].value
        self.assertEqual((len(self.client.offsets(topic)), retention), (1, "86400000"))

    def test_basic_get(self):
        """If this failed, kombu's simple queues could not be polled, would deliver expired messages, or report a wrong
        length.
        """
        queue = self.enterContext(self.connect().SimpleQueue("simple"))
        self.assertRaises(queue.Empty, queue.get_nowait)
        for body, expiration in (("expired", 0.001), ("first", 600), ("second", None)):
            queue.put(body, expiration=expiration)
        self.assertEqual(queue.qsize(), 3)
        first, second = queue.get_nowait(), queue.get_nowait()
        self.assertEqual((first.payload, second.payload), ("first", "second"))
        first.ack()
        second.requeue()
        again = queue.get_nowait()
        self.assertEqual((again.payload, again.delivery_info["redelivered"]), ("second", True))
        again.ack()
        eventually("an empty queue", lambda: queue.qsize() == 0, TIMEOUT_S)

    def test_warnings(self):
        """If this failed, a setting without an effect would go unnoticed."""
        connection, exchange = self.connect(), Exchange("limited", arguments={"alternate-exchange": "other"})
        queue = Queue("limited", exchange, "key", max_length=5, message_ttl=1, binding_arguments={"x-match": "all"})
        with self.assertLogs("nebula.celery") as logs:
            connection.Producer().publish("text", "key", exchange=exchange, declare=[queue], priority=3)
            connection.Producer().publish("text", "nobody", exchange=exchange, mandatory=True)
        for name in ("alternate-exchange", "x-max-length", "x-message-ttl", "x-match", "priority_steps", "mandatory"):
            self.assertIn(name, "".join(logs.output))

    def test_without_acknowledgements(self):
        """If this failed, the client setting acks=0 would lose a task that the broker refuses, without an error."""
        self.client.create_topic(f"{self.namespace}.small", 1, configs={"max.message.bytes": 1000})
        with self.assertLogs("nebula.celery") as logs:
            producer = self.connect(client={"acks": 0}).Producer()
            self.assertRaises(RecordTooLarge, producer.publish, "x" * 2000, "small")
        self.assertIn("acks=0", "".join(logs.output))

    def test_wrong_options(self):
        """If this failed, a wrong option would fail only at the first task, or never."""
        wrong = (
            {"priority_steps": [0, -1]},
            {"priority_steps": "0,3"},
            {"queue_order_strategy": "strict"},
            {"client": 5},
        )
        for options in (*wrong, {"client": {"transactional_id": "t"}}):
            self.assertRaisesRegex(InvalidArgument, next(iter(options)), self.connect(**options).connect)

    def test_the_command_without_an_application(self):
        """If this failed, `celery -b nebula://…` and Flower would not find the transport without `-A`."""
        (target,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][
            "celery.commands"
        ].values()
        installed = Path(self.mktemp(), "plugin-1.dist-info").absolute()
        installed.mkdir(parents=True)
        (installed / "METADATA").write_text("Name: plugin\nVersion: 1\n")
        (installed / "entry_points.txt").write_text(f"[celery.commands]\nnebula = {target}\n")
        self.deploy().task("add", 1, 2).delay()
        command = [sys.executable, "-m", "celery", "-b", broker_url(self.cluster, self.namespace), "purge", "-f"]
        environ = os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), str(installed.parent)])}
        result = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=TIMEOUT_S)
        self.assertIn("Purged 1 message", result.stdout, result.stderr)
