"""Each feature that docs/celery.md lists, with real Celery workers. Tests that stop no worker share one."""

import atexit
import json
import os
import signal
import time
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any

from celery import chord, group
from celery.exceptions import SoftTimeLimitExceeded, TaskRevokedError
from celery.utils.nodenames import worker_direct
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError
from twisted.trial.unittest import SynchronousTestCase

from nebula.celery.topics import end_offset
from nebula.client import Acl
from nebula.errors.client import AuthenticationFailed, InvalidArgument, RecordTooLarge
from nebula.testing.processes import ProcessCluster, eventually, free_base
from tests.celery.celery_workers import TIMEOUT_S, Deployment, RunLog, broker_url, kill
from tests.cli.running import nebula
from tests.support.shared_clusters import fresh, is_gone, shared, wait_for_topic

TIER = "full"

SETTINGS = {"RETENTION_CHECK": "1"}


@cache
def shared_deployment() -> Deployment:
    deployment = Deployment(broker_url(shared(__name__, settings=SETTINGS), ""), worker_direct=True)
    atexit.register(deployment.close)
    deployment.start_worker("shared", "-c", "2", "--task-events", queues="celery,mail:high,feeds")
    return deployment


class CeleryCase(SynchronousTestCase):
    """A cluster, a namespace and a log of runs."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, settings=SETTINGS)
        self.client = self.enterContext(self.cluster.client())
        self.namespace = fresh("app")
        self.runs = RunLog(self.mktemp())
        self.addCleanup(self.runs.release)

    @property
    def topic(self) -> str:
        return f"{self.namespace}.celery"

    def deploy(self, **settings: Any) -> Deployment:
        return self.enterContext(Deployment(broker_url(self.cluster, self.namespace), **settings))

    def wait_until_acknowledged(self) -> None:
        eventually("an empty queue", lambda: [row.lag for row in self.client.group_lag(self.topic)] == [0], TIMEOUT_S)

    def wait_for_schedules(self, *ids: str) -> None:
        def has_schedules() -> bool:
            (status,) = self.client.schedules(self.topic)
            return status.pending == len(ids) and {schedule.id for schedule in status.next} == set(ids)

        eventually(f"the schedules {ids}", has_schedules, TIMEOUT_S)


class FeatureTests(CeleryCase):
    """One prefork worker in the default namespace."""

    def setUp(self) -> None:
        super().setUp()
        self.namespace, deployment = "celery", shared_deployment()
        self.app, self.task = deployment.app, deployment.task
        self.mark = self.task("mark", self.runs.path)
        self.inspect = self.app.control.inspect(["shared@test"], timeout=TIMEOUT_S)

    def wait_for_dead_letter(self, text: str) -> None:
        with self.client.consume("dlq.celery.celery", timeout=TIMEOUT_S) as letters:
            self.assertTrue(any(text in letter.text() for letter in letters))

    def test_results(self) -> None:
        """If this failed, a caller would not get a task's result or exception, by waiting or by polling."""
        self.assertEqual(self.task("add", 2, 3).delay().get(TIMEOUT_S), 5)
        self.assertRaises(TypeError, self.task("add", 2, "x").delay().get, TIMEOUT_S)
        polled = self.task("add", "ü", "x").delay()
        eventually("the result", polled.ready, TIMEOUT_S)
        self.assertEqual(polled.result, "üx")

    def test_serializers(self) -> None:
        """If this failed, binary bodies would be corrupted."""
        result = self.task("add", b"\xff", b"\0").apply_async(serializer="pickle", compression="zlib")
        self.assertEqual(result.get(TIMEOUT_S), b"\xff\0")

    def test_chains_and_groups(self) -> None:
        """If this failed, the pool's forked processes could not send tasks, or results would be mixed up."""
        self.assertEqual((self.task("add", 1, 2) | self.task("add", 4)).delay().get(TIMEOUT_S), 7)
        doubled = group([self.task("add", n, n) for n in range(20)], app=self.app).delay()
        self.assertEqual(doubled.get(TIMEOUT_S), list(range(0, 40, 2)))

    def test_due_times(self) -> None:
        """If this failed, a task would run early, or at a time in the wrong zone."""
        due = datetime.now(UTC) + timedelta(seconds=2)
        for when in ({"countdown": 2}, {"eta": due}, {"eta": due.replace(tzinfo=None)}):
            self.mark.apply_async(**when)
        self.assertGreaterEqual(min(run["at"] for run in self.runs.wait(3)), due.timestamp())

    def test_no_worker_holds_a_scheduled_task(self) -> None:
        """If this failed, a task for tomorrow would wait in a worker's memory, or could not be cancelled by its ID."""
        later = self.mark.apply_async(countdown=86400)
        self.task("add", 1, 1).delay().get(TIMEOUT_S)
        self.assertEqual(self.inspect.scheduled(), {"shared@test": []})
        self.wait_for_schedules(later.id)
        self.client.cancel_schedule(self.topic, later.id)
        self.wait_for_schedules()

    def test_retries(self) -> None:
        """If this failed, a retry would be lost or early."""
        self.assertEqual(self.task("flaky", self.runs.path).delay().get(TIMEOUT_S), 2)
        first, second, third = (run["at"] for run in self.runs.read())
        self.assertGreaterEqual(min(second - first, third - second), 1)

    def test_expiry_and_time_limit(self) -> None:
        """If this failed, a task's options would not reach the worker."""
        self.assertRaises(TaskRevokedError, self.task("add", 1, 1).apply_async(countdown=1, expires=0.5).get, TIMEOUT_S)
        limited = self.task("hold", self.runs.path).apply_async(soft_time_limit=1)
        self.assertRaises(SoftTimeLimitExceeded, limited.get, TIMEOUT_S)

    def test_lost_pool_process(self) -> None:
        """If this failed, the death of a pool's process would lose a task with `acks_late`,
        or forking a new process would break the worker's connection."""
        self.assertEqual(self.task("crash_once").delay().get(TIMEOUT_S), "redelivered")

    def test_dead_letters(self) -> None:
        """If this failed, a rejected, unknown or invalid task would vanish, or return forever."""
        rejected, requeued = (self.task("refuse", self.runs.path, requeue).delay().id for requeue in (False, True))
        self.client.publish_many(self.topic, [(None, "not JSON"), (None, json.dumps({"properties": "no envelope"}))])
        for text in (rejected, requeued, "not JSON", "no envelope", self.app.send_task("unknown").id):
            self.wait_for_dead_letter(text)
        self.assertEqual(sorted(self.runs.ids()), sorted([rejected] + 5 * [requeued]))
        self.assertEqual(nebula("topic", "resend", "dlq.celery.celery", "--yes", "-b", self.cluster.bootstrap).code, 0)
        self.assertEqual(len(self.runs.wait(12)), 12)

    def test_routing(self) -> None:
        """If this failed, a task would miss a queue that only the worker has declared, or be dropped silently."""
        self.mark.apply_async(queue="mail:high")
        self.mark.apply_async(queue=worker_direct("shared@test"))
        for key in ("feed", "feed.rss.new"):
            self.mark.apply_async(exchange="media", routing_key=key)
        self.assertRaises(InvalidArgument, self.mark.apply_async, exchange="media", routing_key="video")
        keys = sorted(run["routing_key"] for run in self.runs.wait(4))
        self.assertEqual(keys, ["feed", "feed.rss.new", "mail:high", "shared@test.dq2"])

    def test_remote_control(self) -> None:
        """If this failed, a worker would not respond to commands,
        or would keep reading a queue after `cancel_consumer`."""
        self.assertEqual(self.inspect.ping(), {"shared@test": {"ok": "pong"}})
        options = {"destination": ["shared@test"], "reply": True, "timeout": TIMEOUT_S}
        self.mark.apply_async(queue="added")
        self.app.control.add_consumer("added", **options)
        self.runs.wait(1)
        self.app.control.cancel_consumer("added", **options)
        eventually("the worker leaves", lambda: not self.client.describe_group("celery.added").members, TIMEOUT_S)

    def test_events(self) -> None:
        """If this failed, monitors would see no tasks."""
        seen: list[dict[str, Any]] = []
        with self.app.connection() as connection:
            receiver = self.app.events.Receiver(connection, {"*": seen.append})
            with receiver.consumer_context(wakeup=False) as (consuming, _channel, _consumers):
                consuming.drain_events(timeout=TIMEOUT_S)  # a heartbeat: the worker has noticed the binding
                sent = self.mark.delay().id
                while len(types := [event["type"] for event in seen if event.get("uuid") == sent]) < 3:
                    consuming.drain_events(timeout=TIMEOUT_S)
        self.assertEqual(sorted(types), ["task-received", "task-started", "task-succeeded"])

    def test_retention(self) -> None:
        """If this failed, finished tasks would fill the disks."""
        self.client.alter_topic_configs(self.topic, {"segment.bytes": 1024})
        self.addCleanup(self.client.alter_topic_configs, self.topic, {"segment.bytes": None})
        _start, end = self.client.offsets(self.topic)[0]
        for _ in range(5):
            self.mark.delay()
        eventually("the deletion", lambda: self.client.offsets(self.topic)[0][0] > end, TIMEOUT_S)
        self.assertEqual(len(self.runs.wait(5)), 5)


class WorkerTests(CeleryCase):
    """Tests with their own workers. Together they use each supported pool."""

    def test_late_acknowledgement(self) -> None:
        """If this failed, a long task would run twice, a busy worker would hold back tasks,
        or a killed one would lose its task."""
        lock_s = 6
        self.client.alter_group_configs(self.topic, {"share.record.lock.duration.ms": lock_s * 1000})
        deployment = self.deploy()
        first = deployment.start_worker("first", "-P", "solo")
        result = deployment.task("hold", self.runs.path).delay()
        (first_run,) = self.runs.wait(1)
        waiting = deployment.task("add", 1, 2).delay()
        deployment.start_worker("second", "-P", "threads")
        self.assertEqual(waiting.get(TIMEOUT_S), 3)
        eventually("the first lock's end", lambda: time.time() > first_run["at"] + lock_s + 2)
        self.assertEqual(len(self.runs.read()), 1)
        kill(first)
        self.runs.release()
        result.get(TIMEOUT_S)
        runs = [(run["worker"], run["redelivered"]) for run in self.runs.read()]
        self.assertEqual(runs, [("first@test", False), ("second@test", True)])

    def test_pause_and_limits(self) -> None:
        """If this failed, prefetched tasks would start in a pause or be lost, or Celery would exceed a limit."""
        deployment = self.deploy()
        deployment.start_worker("paused", "-c", "2")
        for _ in range(6):
            deployment.task("hold", self.runs.path).delay()
        self.runs.wait(2)
        time.sleep(1.0)  # the others are prefetched
        self.client.pause_group(self.topic)
        time.sleep(1.0)
        self.runs.release()
        time.sleep(2.0)
        self.assertEqual(len(self.runs.read()), 2)

        self.client.alter_group_configs(self.topic, {"nebula.max.jobs.per.second": 1})
        self.client.resume_group(self.topic)
        self.wait_until_acknowledged()
        later = self.runs.read()[2:]
        self.assertEqual([run["redelivered"] for run in later], [False] * 4)
        self.assertGreater(later[-1]["at"] - later[0]["at"], 2.5)

        held = RunLog(self.mktemp())
        self.addCleanup(held.release)
        self.client.alter_group_configs(self.topic, {"nebula.max.jobs.per.second": None, "nebula.max.running.jobs": 1})
        for _ in range(2):
            deployment.task("hold", held.path).delay()
        held.wait(1)
        time.sleep(1.5)
        self.assertEqual(len(held.read()), 1)
        held.release()
        held.wait(2)

    def test_rolling_deployment(self) -> None:
        """If this failed, a worker would exceed its prefetch limit, or its replacement would repeat or lose tasks."""
        deployment = self.deploy(worker_prefetch_multiplier=2)
        old = deployment.start_worker("old", "-c", "1")
        sent = [deployment.task(name, self.runs.path).delay().id for name in ("hold", "mark", "mark", "mark")]
        self.runs.wait(1)
        inspect = deployment.app.control.inspect(["old@test"], timeout=TIMEOUT_S)
        eventually("one prefetched task", lambda: [each["id"] for each in inspect.reserved()["old@test"]] == sent[1:2])
        old.terminate()
        eventually("the shutdown", lambda: "Warm shutdown" in deployment.log("old"))
        self.runs.release()
        self.assertEqual(old.wait(TIMEOUT_S), 0)
        self.assertNotIn("Traceback", deployment.log("old"))
        deployment.start_worker("new", "-P", "gevent")
        self.wait_until_acknowledged()
        runs = sorted((run["id"], run["redelivered"]) for run in self.runs.wait(4))
        self.assertEqual(runs, sorted((each, False) for each in sent))

    def test_cold_shutdown_with_gevent(self) -> None:
        """If this failed, a task that a cold shutdown kills would be lost, or a finished one would run again."""
        self.check_cold_shutdown("gevent")

    def test_cold_shutdown_with_solo(self) -> None:
        """If this failed, a task in which the handler of SIGQUIT raises an error would count as finished."""
        self.check_cold_shutdown("solo")

    def check_cold_shutdown(self, pool: str) -> None:
        deployment = self.deploy()
        old = deployment.start_worker("old", "-P", pool, "--task-events")
        finished = deployment.task("mark", self.runs.path).delay().id
        self.runs.wait(1)
        self.wait_until_acknowledged()
        interrupted = deployment.task("hold", self.runs.path).delay().id
        self.runs.wait(2)
        old.send_signal(signal.SIGQUIT)
        old.wait(TIMEOUT_S)
        self.runs.release()
        deployment.start_worker("new", "-P", "solo")
        self.wait_until_acknowledged()
        runs = [(run["id"], run["worker"]) for run in self.runs.read()]
        self.assertEqual(runs, [(finished, "old@test"), (interrupted, "old@test"), (interrupted, "new@test")])

    def test_broadcast_and_revoke(self) -> None:
        """If this failed, a broadcast would reach only one worker, a revoked task would run,
        or a new worker would not ask for those."""
        deployment = self.deploy()
        deployment.start_worker("a", "-P", "solo", queues="celery,everyone")
        deployment.start_worker("b", "-P", "gevent", queues="celery,everyone", mingle=True)
        eventually("the request of b", lambda: "sync with b@test" in deployment.log("a"))
        deployment.task("mark", self.runs.path).apply_async(exchange="everyone", routing_key="any")
        self.assertEqual(sorted(run["worker"] for run in self.runs.wait(2)), ["a@test", "b@test"])
        deployment.app.control.revoke("unwanted", reply=True, limit=2, timeout=TIMEOUT_S)
        self.assertRaises(TaskRevokedError, deployment.task("add", 1, 1).apply_async(task_id="unwanted").get, TIMEOUT_S)
        later = deployment.task("add", 1, 1).apply_async(countdown=86_400)
        later.revoke()
        self.assertRaises(TaskRevokedError, later.get, TIMEOUT_S)

    def test_purge_chord_and_beat(self) -> None:
        """If this failed, purged tasks would run, or chords and periodic tasks would not."""
        results, periodic = os.path.abspath(self.mktemp()), RunLog(self.mktemp())
        os.mkdir(results)
        schedule = {"often": {"task": "mark", "schedule": 0.5, "args": [periodic.path]}}
        deployment = self.deploy(result_backend=f"file://{results}", beat_schedule=schedule)
        for countdown in (None, None, 3600):
            deployment.task("mark", self.runs.path).apply_async(countdown=countdown)
        self.assertEqual([deployment.app.control.purge() for _ in range(2)], [3, 0])
        self.wait_for_schedules()
        deployment.start_worker("only", "-c", "1", "--beat")
        parts = [deployment.task("add", n, n) for n in range(4)]
        self.assertEqual(chord(parts, deployment.task("total"), app=deployment.app).delay().get(TIMEOUT_S), 12)
        periodic.wait(2)
        self.assertEqual(self.runs.read(), [])

    def test_failover(self) -> None:
        """If this failed, the loss of a queue's leader would lose running, waiting or scheduled tasks,
        or stop the worker."""
        deployment = self.deploy(task_acks_late=True)
        deployment.start_worker("only", "-c", "2")
        mark = deployment.task("mark", self.runs.path)
        running = deployment.task("hold", self.runs.path).delay()
        self.runs.wait(1)
        sent = {mark.apply_async(countdown=n % 3).id for n in range(30)}
        leader = self.cluster.leader_of(self.topic, 0)
        self.cluster.kill(leader)
        self.addCleanup(self.cluster.restart, leader)
        sent |= {mark.apply_async(countdown=n % 3).id for n in range(30)}
        eventually("all tasks", lambda: sent <= set(self.runs.ids()), TIMEOUT_S)
        self.runs.release()
        running.get(TIMEOUT_S)
        self.wait_until_acknowledged()
        self.assertEqual(deployment.app.control.ping(limit=1, timeout=TIMEOUT_S), [{"only@test": {"ok": "pong"}}])

    def test_outage(self) -> None:
        """If this failed, a worker would not resume after an outage,
        or its events would block it and its shutdown during one."""
        self.cluster = self.enterContext(ProcessCluster(1))
        deployment = self.deploy(broker_transport_options={"client": {"delivery_timeout": 5}})
        with deployment.app.connection() as connection:
            deployment.app.events.Receiver(connection).queue(connection).declare()
        worker = deployment.start_worker("only", "-c", "1", "--task-events", "--heartbeat-interval", "1")
        deployment.task("hold", self.runs.path).apply_async(ignore_result=True)
        self.runs.wait(1)
        self.cluster.kill("n1")
        eventually("the warning", lambda: "cannot read" in deployment.log("only"), TIMEOUT_S)
        self.cluster.restart("n1")
        self.runs.release()
        self.assertEqual(deployment.task("add", 1, 2).delay().get(TIMEOUT_S), 3)
        warnings = deployment.log("only").count("cannot read")
        self.cluster.kill("n1")
        eventually("the next warning", lambda: deployment.log("only").count("cannot read") > warnings, TIMEOUT_S)
        worker.terminate()
        self.assertEqual(worker.wait(TIMEOUT_S), 0)

    def test_backup_and_restore(self) -> None:
        """If this failed, a restored cluster would repeat finished tasks, or lose waiting or scheduled ones."""
        source, target = (self.enterContext(ProcessCluster(1)) for _ in range(2))
        self.cluster, self.client = source, source.client()
        deployment, backup = self.deploy(), self.mktemp()
        mark = deployment.task("mark", self.runs.path)
        worker = deployment.start_worker("before", "-P", "solo")
        finished = mark.delay().id
        self.runs.wait(1)
        worker.terminate()
        self.assertEqual(worker.wait(TIMEOUT_S), 0)
        waiting, soon, later = (mark.apply_async(countdown=countdown).id for countdown in (None, 4, 3600))
        for command, cluster in (("create", source), ("restore", target)):
            result = nebula("backup", command, backup, "-b", cluster.bootstrap)
            self.assertEqual(result.code, 0, result)
        self.cluster, self.client = target, target.client()
        self.deploy().start_worker("after", "-P", "solo")
        self.runs.wait(3)
        self.wait_for_schedules(later)
        self.assertEqual(self.runs.ids(), [finished, waiting, soon])

    def test_security(self) -> None:
        """If this failed, Celery could not use TLS and a password, or would need more ACLs than the manual lists."""
        cluster = self.enterContext(ProcessCluster(1, password="admin-password", secured=True))
        admin, tls = cluster.client(), {"ca_certs": cluster.trusted}
        admin.set_password("shop", "pass/word-of-shop")
        resources = ("topic", "celery."), ("topic", "dlq.celery."), ("group", "celery.")
        admin.add_acls(Acl("User:shop", "all", kind, name, prefix=True) for kind, name in resources)
        deployment = self.enterContext(
            Deployment(broker_url(cluster, "", "shop:pass%2Fword-of-shop@"), broker_use_ssl=tls)
        )
        deployment.start_worker("only", "-P", "solo")
        self.assertEqual(deployment.task("add", 1, 2).apply_async(countdown=0.5).get(TIMEOUT_S), 3)
        self.assertNotIn("word-of-shop", deployment.log("only"))
        self.assertRaises(
            AuthenticationFailed,
            Connection(broker_url(cluster, "", "shop:wrong@"), ssl=tls, connect_timeout=TIMEOUT_S).connect,
        )


class ErrorTests(CeleryCase):
    """Errors that a sender gets."""

    def test_unreachable(self) -> None:
        """If this failed, an outage would not raise the exception that Celery's users catch."""
        deployment = self.enterContext(Deployment(f"nebula://127.0.0.1:{free_base(1)}", broker_connection_timeout=0.2))
        self.assertRaises(OperationalError, deployment.task("mark", self.runs.path).apply_async, retry=False)

    def test_invalid_settings(self) -> None:
        """If this failed, a mistake in the configuration would be ignored."""
        url = broker_url(self.cluster, "")
        self.assertRaises(InvalidArgument, Connection(broker_url(self.cluster, "a.b")).connect)
        self.assertRaises(InvalidArgument, Connection(url, ssl={"cert_reqs": 0}).connect)
        self.assertRaises(InvalidArgument, Connection(url, ssl={"keyfile": "client.key"}).connect)
        self.assertRaises(TypeError, Connection(url, transport_options={"client": {"timeuot": 1}}).connect)

    def test_tls_in_the_url(self) -> None:
        """If this failed, a URL that asks for TLS would connect without it."""
        url = broker_url(self.cluster, "").split(";")[0]
        self.enterContext(Connection(f"{url}?ssl=false")).ensure_connection(max_retries=5)
        self.assertRaises(ConnectionError, Connection(f"{url}?ssl=true").connect)
        self.assertRaises(InvalidArgument, Connection(f"{url}?ssl=maybe").connect)

    def test_ignored_options(self) -> None:
        """If this failed, an option without an effect would go unnoticed."""
        deployment = self.deploy(broker_transport_options={"visibility_timeout": 60, "max_retries": 3})
        with self.assertLogs("nebula.celery") as logs:
            deployment.task("mark", self.runs.path).delay()
        self.assertIn("['visibility_timeout']", logs.output[0])

    def test_deleted_topic(self) -> None:
        """If this failed, a deleted queue would return with the default retention, which deletes waiting tasks."""
        mark = self.deploy(broker_transport_options={"client": {"delivery_timeout": 3}}).task("mark", self.runs.path)
        mark.delay()
        self.client.delete_topic(self.topic)
        eventually("the deletion", lambda: is_gone(self.cluster, self.topic))
        mark.delay()
        wait_for_topic(self.cluster, self.topic)
        self.assertEqual(self.client.topic_configs(self.topic)["retention.ms"].value, "-1")

    def test_slow_election(self) -> None:
        """If this failed, a control command would fail because a topic has no leader for some seconds."""
        responses = iter([{0: (-1, -1)}, {0: (0, -1)}, {0: (0, 7)}])
        self.patch(self.client, "offsets", lambda _topic: next(responses))
        self.assertEqual(end_offset(self.client, self.topic), 7)

    def test_refused_tasks(self) -> None:
        """If this failed, a task that no worker can get would be accepted."""
        deployment = self.deploy()
        self.assertRaises(RecordTooLarge, deployment.task("add", "x" * (1 << 20), "").delay)
        temporary = Queue("temporary", Exchange("temporary"), durable=False, auto_delete=True)
        self.assertRaises(InvalidArgument, deployment.task("add", 1, 1).apply_async, queue=temporary)
