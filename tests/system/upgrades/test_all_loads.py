"""Three nodes are upgraded while transactions, a share group, a tiered topic, a mirror,
schedules, Celery and waiting retries are all in use."""

import contextlib
import json
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from pathlib import Path

from nebula import NebulaClient
from nebula.client import Message, Retry
from nebula.errors import CommitFailed, TransactionAborted
from nebula.storage.layout import NodeLayout
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.celery.celery_workers import Deployment, RunLog, broker_url
from tests.cli.running import nebula
from tests.support.s3_server import shared_server
from tests.system.upgrades.programs import SCHEDULE
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.test_tiers import TIERED
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase
from tests.testing.storm.test_storms import SCRIPT

TIER = "full"
NEEDS = ("s3",)
ALSO_TESTS = ("broker/mirrors", "broker/tiers", "celery")

TOPICS = ("payments", "jobs", "clicks", "mirrored")
SCHEDULED = "reminders"
RECEIPTS = "receipts"
"""The second topic of each transaction that writes to "payments"."""


class Abort(Exception):
    """Ends a transaction without a commit."""


class Tasks:
    """Celery tasks for a worker of a release and for one of the checkout, which run through the whole upgrade."""

    def __init__(self, cluster: MixedCluster, release: Release, stack: contextlib.ExitStack) -> None:
        self._deployment = stack.enter_context(Deployment(broker_url(cluster, "shop"), task_acks_late=True))
        self._deployment.start_worker("released", "-P", "solo", queues="celery", source=release.path)
        self._deployment.start_worker("checkout", "-c", "1", queues="mail:high")
        self._runs = RunLog(os.path.join(cluster.directory, "runs"))

    def send(self, number: str) -> None:
        """The queues take turns, and half of the tasks of each have a due time."""
        queue, countdown = ("celery", "mail:high")[int(number) % 2], (None, 2)[int(number) // 2 % 2]
        self._deployment.task("mark", self._runs.path).apply_async(task_id=number, queue=queue, countdown=countdown)

    def have_run(self, count: int) -> bool:
        """Whether each of the first `count` tasks has run."""
        return set(map(int, self._runs.ids())) >= set(range(count))


class Retries:
    """Workers whose jobs fail until `finish`: queues with scheduled and with delayed jobs, and a consumer group."""

    def __init__(self, client: NebulaClient, stack: contextlib.ExitStack) -> None:
        self._client, self._is_down, self._sent = client, True, 0
        long = {"retry_for": 3600, "max_pause": 5}
        groups = {
            "scheduled": {"protocol": "share", **long},
            "delayed": {"protocol": "share", "tries": 10_000},
            "ordered": long,
        }
        self._attempted: dict[str, set[int]] = {group: set() for group in groups}
        self._finished: dict[str, set[int]] = {group: set() for group in groups}
        client.create_topic("webhooks", 2, 3)
        pool, stop = stack.enter_context(ThreadPoolExecutor(len(groups))), threading.Event()
        stack.callback(stop.set)
        self._workers = [
            pool.submit(client.run, partial(self._handle, group), "webhooks", group=group, stop=stop, **options)
            for group, options in groups.items()
        ]

    def _handle(self, group: str, job: Message) -> None:
        self._attempted[group].add(int(job.text()))
        if self._is_down:
            raise Retry(8) if group == "delayed" else ConnectionError
        self._finished[group].add(int(job.text()))

    def _wait(self, what: str, found: dict[str, set[int]]) -> None:
        def is_complete() -> bool:
            for worker in filter(Future.done, self._workers):
                worker.result()
            return all(numbers == set(range(self._sent)) for numbers in found.values())

        eventually(what, is_complete, LONG_S)

    def advance(self) -> None:
        """Add jobs, and wait until these and all earlier ones have failed once more."""
        for numbers in self._attempted.values():
            numbers.clear()
        self._client.publish_many("webhooks", [(str(each), str(each)) for each in range(self._sent, self._sent + 3)])
        self._sent += 3
        self._wait("every job is still retried", self._attempted)

    def finish(self) -> None:
        self._is_down = False
        self._wait("every retried job has finished", self._finished)


class Loads:
    """For each of `TOPICS`, a thread that publishes the numbers from 0 on; a worker of the share group;
    and, with `tasks`, Celery tasks and schedules."""

    def __init__(self, brokers: str, source: str, stack: contextlib.ExitStack, tasks: Tasks | None = None) -> None:
        def client(address: str, transactional_id: str | None = None) -> NebulaClient:
            return stack.enter_context(
                NebulaClient(address, timeout=LONG_S, delivery_timeout=LONG_S, transactional_id=transactional_id)
            )

        self.sent = dict.fromkeys((*TOPICS, SCHEDULED, "tasks") if tasks else TOPICS, 0)
        self.worked: set[int] = set()
        self._acknowledged: set[int] = set()
        self._finished: set[int] = set()
        """The jobs that were acknowledged before the last `advance`, and must not be delivered again."""
        self._tasks = tasks
        self._stopping, self._closing = threading.Event(), threading.Event()
        self._transactional = client(brokers, "payer")
        plain, remote, worker = client(brokers), client(source), client(brokers)
        pool = stack.enter_context(ThreadPoolExecutor(len(self.sent) + 1))
        stack.callback(self._stopping.set)
        stack.callback(self._closing.set)
        self._producers: list[Future[None]] = [
            pool.submit(self._repeat, "payments", self._pay),
            pool.submit(self._repeat, "jobs", lambda number: plain.publish("jobs", number, number)),
            pool.submit(self._repeat, "clicks", lambda number: plain.publish("clicks", number, number)),
            pool.submit(self._repeat, "mirrored", lambda number: remote.publish("mirrored", number, number)),
        ]
        if tasks:
            self._producers.append(pool.submit(self._repeat, "tasks", tasks.send))
            delay = timedelta(seconds=2)  # so that some are pending at each restart
            self._producers.append(
                pool.submit(self._repeat, SCHEDULED, lambda number: plain.publish(SCHEDULED, number, number, at=delay))
            )
        self._worker = pool.submit(self._work, worker)

    def _repeat(self, topic: str, publish: Callable[[str], object]) -> None:
        while not self._stopping.wait(0.1):
            with contextlib.suppress(TransactionAborted):
                publish(str(self.sent[topic]))
                self.sent[topic] += 1

    def _pay(self, number: str) -> None:
        with contextlib.suppress(Abort), self._transactional.transaction():
            self._transactional.publish("payments", number, "-1")
            self._transactional.publish(RECEIPTS, number, "-1")
            raise Abort
        with self._transactional.transaction():
            self._transactional.publish("payments", number, number)
            self._transactional.publish(RECEIPTS, number, number)

    def _work(self, client: NebulaClient) -> None:
        with client.consume("jobs", group="workers", protocol="share") as jobs:
            while not self._closing.is_set():
                numbers = {int(job.value or b"") for job in jobs.poll(timeout=0.5)}
                assert not numbers & self._finished, f"finished jobs were delivered again: {numbers & self._finished}"
                self.worked.update(numbers)
                with contextlib.suppress(CommitFailed):
                    jobs.commit()
                    self._acknowledged.update(numbers)

    def _wait(self, what: str, check: Callable[[], bool]) -> None:
        threads = [*self._producers, self._worker]
        eventually(what, lambda: check() or any(each.done() and each.exception() for each in threads), LONG_S)
        for each in threads:
            if each.done():
                each.result()

    def advance(self) -> None:
        """Wait until every load has made progress."""
        sent, acknowledged = dict(self.sent), self._acknowledged.copy()
        self._wait(
            "every load has made progress",
            lambda: self._acknowledged > acknowledged and all(self.sent[topic] > sent[topic] + 2 for topic in sent),
        )
        self._wait_for_tasks(sent.get("tasks", 0))
        self._finished = acknowledged

    def _wait_for_tasks(self, count: int) -> None:
        self._wait("every task has run", lambda: self._tasks is None or self._tasks.have_run(count))

    def stop(self) -> None:
        """Stop the producers, and wait until the workers have had every job and every task."""
        self._stopping.set()
        for each in self._producers:
            each.result()
        self._wait("every job was delivered", lambda: self.worked == set(range(self.sent["jobs"])))
        self._wait_for_tasks(self.sent.get("tasks", 0))
        self._closing.set()
        self._worker.result()


class AllLoadsTests(UpgradeCase):
    def start(self, release: Release) -> None:
        """Start a cluster of a release, with the topics and the mirror."""
        server = shared_server()
        self.source = self.enterContext(Broker())
        self.source.client().create_topic("mirrored", 2, 1)
        self.cluster = MixedCluster(release)
        sources = Path(self.cluster.directory, "sources.toml")
        sources.write_text("".join(f'[{name}]\nbrokers = "{self.source.bootstrap}"\n' for name in ("old", "former")))
        self.cluster.add_settings({"TIER": server.new_url(), "TIER_KEYS_FILE": server.keys_file})
        self.cluster.add_settings({"RETENTION_CHECK": "0.5", "SOURCES_FILE": str(sources)})
        self.enterContext(self.cluster)
        self.admin = self.enterContext(self.client())
        self.admin.create_topic("payments", 2, 3)
        self.admin.create_topic(RECEIPTS, 2, 3)
        self.admin.create_topic("jobs", 2, 3)
        self.admin.create_topic("clicks", 1, 3, TIERED | {"nebula.tier.upload.ms": "1000", "segment.ms": "1000"})
        self.backup = str(Path(self.cluster.directory, "kept"))
        run(release, SCRIPT, "mirror", "create", "old", "--topics", "mirrored", "-b", self.cluster.bootstrap)
        eventually("the mirror has created its topic", lambda: "mirrored" in self.admin.topics(), LONG_S)

    def local_start(self) -> int:
        """The first offset of "clicks" on the disk of its leader, which is the only node that reports it."""
        leader = self.admin.describe_topic("clicks", offsets=False).partitions[0].leader
        return self.admin.report("tier/topics/clicks", node=leader)["partitions"][0]["local_start"] or 0

    def advance(self, loads: Loads) -> None:
        """Wait for progress of the clients, of the uploads and of the mirror."""
        loads.advance()
        clicks, mirrored = self.admin.offsets("clicks")[0][1], records(self.source.client(), "mirrored")
        eventually("the latest clicks have left the disk", lambda: self.local_start() >= clicks, LONG_S)
        eventually("the mirror has followed", lambda: records(self.admin, "mirrored").keys() >= mirrored.keys(), LONG_S)

    def back_up(self, release: Release) -> None:
        """Make a backup with the command of a release, and remember the records that it must have."""
        self.before = {topic: records(self.admin, topic) for topic in TOPICS}
        flag = "--partial-transactions"  # the load commits transactions without a pause
        run(release, SCRIPT, "backup", "create", self.backup, flag, "-b", self.cluster.bootstrap)

    def assert_records(self, loads: Loads) -> NebulaClient:
        """Check the records, the mirror and the backup. Return a client of the broker that has the restored backup."""
        self.until("no obstacle remains", "mirror", "verify", "old", "--records", "--accept", "producers")
        new = self.enterContext(Broker())  # it has no sources file, so the restore reports that the mirror is left out
        done = nebula("backup", "restore", self.backup, "-b", new.bootstrap, "-c", "remote.storage.enable=false")
        for topic in TOPICS:
            stored, restored = records(self.admin, topic), records(new.client(), topic)
            self.assertEqual(sorted(int(row[1]) for row in stored.values()), list(range(loads.sent[topic])), topic)
            self.assertEqual({place: stored[place] for place in restored}, restored, done)
            self.assertEqual(self.before[topic].keys() - restored.keys(), set(), done)
        receipts = sorted(int(row[1]) for row in records(self.admin, RECEIPTS).values())
        self.assertEqual(receipts, list(range(loads.sent["payments"])))
        return new.client()

    def delivered(self, client: NebulaClient) -> list[int]:
        """The delivered numbers, as soon as only the distant schedule of the program `SCHEDULE` is pending."""
        eventually(
            "the due schedules are delivered",
            lambda: (
                [(each.id, each.at.timestamp()) for each in client.schedules(SCHEDULED)[0].next] == [("distant", 4e9)]
            ),
            LONG_S,
        )
        return sorted(int(row[1]) for row in records(client, SCHEDULED).values())

    def promote_a_mirror(self, release: Release) -> None:
        """Let a release create and promote a second mirror."""
        self.source.client().publish("moved", "k", "v")
        run(release, SCRIPT, "mirror", "create", "former", "--topics", "moved", "-b", self.cluster.bootstrap)
        eventually(
            "the record is copied", lambda: "moved" in self.admin.topics() and records(self.admin, "moved"), LONG_S
        )
        run(release, SCRIPT, "mirror", "promote", "former", "--now", "-b", self.cluster.bootstrap)

    def promotion(self) -> object:
        """The state of that mirror, and the stored report of its promotion."""
        status = json.loads(nebula("mirror", "status", "former", "-o", "json", "-b", self.cluster.bootstrap).out)
        return status["state"], status["report"]

    def change_after_crash(self, name: str, release: Release | None) -> None:
        """Kill a node, and start another release that must replay its journal,
        and has only the second of its ballot files."""
        self.cluster.kill(name)
        layout = NodeLayout(self.cluster.data_dir(name))
        self.assertTrue(os.path.exists(layout.journal_size))
        os.remove(layout.ballots)
        self.change(name, release)

    def test_from_the_latest_release_and_back(self) -> None:
        """If this failed, an upgrade from the latest release or its rollback would harm a feature that is in use."""
        self.upgrade_with_rollback(RELEASES[-1])

    def upgrade_with_rollback(self, release: Release) -> None:
        """Upgrade all nodes, roll them back, upgrade them again, and finalize."""
        self.start(release)
        self.source.client().reset_group("readers", "mirrored", 0)
        run(release, SCHEDULE, self.cluster.bootstrap, SCHEDULED)
        self.promote_a_mirror(release)
        self.admin.create_topic("transfers", 1, 3)
        patience = {"timeout": LONG_S, "delivery_timeout": LONG_S, "transaction_timeout": 900}
        writer = self.enterContext(NebulaClient(self.cluster.bootstrap, transactional_id="slow", **patience))
        with contextlib.ExitStack() as stack:
            loads = Loads(self.cluster.bootstrap, self.source.bootstrap, stack, Tasks(self.cluster, release, stack))
            retries = Retries(stack.enter_context(self.client()), stack)
            retries.advance()
            self.advance(loads)
            scheduled = loads.sent[SCHEDULED]
            self.back_up(release)
            with writer.transaction():  # it stays open from the release until after the finalization
                for following in (None, release):
                    writer.publish("transfers", None, "v")
                    for name in self.cluster.names:
                        (self.change_after_crash if name == "n1" else self.change)(name, following)
                        self.advance(loads)
                        retries.advance()
                writer.publish("transfers", None, "v")
                for name in self.cluster.names:
                    self.change(name, None)
                self.finish()
                self.assertEqual(records(self.admin, "transfers"), {})
            self.advance(loads)
            retries.finish()
            loads.stop()
        eventually("the long transaction is readable", lambda: len(records(self.admin, "transfers")) == 3, LONG_S)
        self.assertEqual(self.delivered(self.admin), list(range(loads.sent[SCHEDULED])))
        # The source was upgraded before its mirror, whose release does not know the default for tombstones.
        clamped = "note: delete.retention.ms=-1 is copied as 0, the nearest value that Nebula accepts. Topics: moved"
        self.assertEqual(self.promotion(), ("promoted", ["compared: nothing, because of --now", clamped]))
        restored = self.delivered(self.assert_records(loads))
        self.assertEqual(restored, list(range(max(scheduled, len(restored)))))
