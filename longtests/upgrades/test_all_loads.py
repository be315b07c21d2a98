"""Three nodes of 0.3.0 are upgraded while transactions, a share group, a tiered topic and a mirror are all in use."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from longtests.process.test_storms import SCRIPT
from longtests.s3_server import shared_server
from longtests.upgrades.releases import RELEASES, MixedCluster, run
from longtests.upgrades.test_tiers import TIERED
from longtests.upgrades.upgrade_case import LONG_S, UpgradeCase
from nebula import NebulaClient
from nebula.errors import TransactionAborted
from nebula.levels import TIERS
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.cli.running import nebula

RELEASE = next(each for each in RELEASES if each.level == TIERS)
TOPICS = ("payments", "jobs", "clicks", "mirrored")


class Abort(Exception):
    """Ends a transaction without a commit."""


class Loads:
    """For each of `TOPICS`, a thread that publishes the numbers from 0 on; and a worker of the share group."""

    def __init__(self, brokers: str, source: str, stack: contextlib.ExitStack) -> None:
        def client(address: str, transactional_id: str | None = None) -> NebulaClient:
            return stack.enter_context(
                NebulaClient(address, timeout=LONG_S, delivery_timeout=LONG_S, transactional_id=transactional_id)
            )

        self.sent = dict.fromkeys(TOPICS, 0)
        self.worked: set[int] = set()
        self._stopping, self._closing = threading.Event(), threading.Event()
        self._transactional = client(brokers, "payer")
        plain, remote, worker = client(brokers), client(source), client(brokers)
        pool = stack.enter_context(ThreadPoolExecutor(len(TOPICS) + 1))
        stack.callback(self._stopping.set)
        stack.callback(self._closing.set)
        self._producers: list[Future[None]] = [
            pool.submit(self._repeat, "payments", self._pay),
            pool.submit(self._repeat, "jobs", lambda number: plain.publish("jobs", number, number)),
            pool.submit(self._repeat, "clicks", lambda number: plain.publish("clicks", number, number)),
            pool.submit(self._repeat, "mirrored", lambda number: remote.publish("mirrored", number, number)),
        ]
        self._worker = pool.submit(self._work, worker)

    def _repeat(self, topic: str, publish: Callable[[str], object]) -> None:
        while not self._stopping.wait(0.1):
            with contextlib.suppress(TransactionAborted):
                publish(str(self.sent[topic]))
                self.sent[topic] += 1

    def _pay(self, number: str) -> None:
        with contextlib.suppress(Abort), self._transactional.transaction():
            self._transactional.publish("payments", number, "-1")
            raise Abort
        with self._transactional.transaction():
            self._transactional.publish("payments", number, number)

    def _work(self, client: NebulaClient) -> None:
        with client.consume("jobs", group="workers", protocol="share") as jobs:
            while not self._closing.is_set():
                self.worked.update(int(job.value or b"") for job in jobs.poll(timeout=0.5))

    def _wait(self, what: str, check: Callable[[], bool]) -> None:
        threads = [*self._producers, self._worker]
        eventually(what, lambda: check() or any(each.done() and each.exception() for each in threads), LONG_S)
        for each in threads:
            if each.done():
                each.result()

    def advance(self) -> None:
        """Wait until every load has made progress."""
        sent, worked = dict(self.sent), len(self.worked)
        self._wait(
            "every load has made progress",
            lambda: len(self.worked) > worked and all(self.sent[topic] > sent[topic] + 2 for topic in TOPICS),
        )

    def stop(self) -> None:
        """Stop the producers, and wait until the worker has had every job."""
        self._stopping.set()
        for each in self._producers:
            each.result()
        self._wait("every job was delivered", lambda: self.worked == set(range(self.sent["jobs"])))
        self._closing.set()
        self._worker.result()


class AllLoadsTests(UpgradeCase):
    def setUp(self) -> None:
        server = shared_server()
        self.source = self.enterContext(Broker())
        self.source.client().create_topic("mirrored", 2, 1)
        self.cluster = MixedCluster(RELEASE)
        sources = Path(self.cluster.directory, "sources.toml")
        sources.write_text(f'[old]\nbrokers = "{self.source.bootstrap}"\n')
        self.cluster.add_settings({"TIER": server.new_url(), "TIER_KEYS_FILE": server.keys_file})
        self.cluster.add_settings({"RETENTION_CHECK": "0.5", "SOURCES_FILE": str(sources)})
        self.enterContext(self.cluster)
        self.admin = self.enterContext(self.client())
        self.admin.create_topic("payments", 2, 3)
        self.admin.create_topic("jobs", 2, 3)
        self.admin.create_topic("clicks", 1, 3, TIERED | {"nebula.tier.upload.ms": "1000", "segment.ms": "1000"})
        run(RELEASE, SCRIPT, "mirror", "create", "old", "-b", self.cluster.bootstrap)
        eventually("the mirror has created its topic", lambda: "mirrored" in self.admin.topics(), LONG_S)

    def advance(self, loads: Loads) -> None:
        """Wait for progress of the clients, of the uploads and of the mirror."""
        loads.advance()
        clicks, mirrored = self.admin.offsets("clicks")[0][1], records(self.source.client(), "mirrored")
        eventually(
            "the latest clicks have left the disk",
            lambda: (self.admin.report("tier/topics/clicks")["partitions"][0]["local_start"] or 0) >= clicks,
            LONG_S,
        )
        eventually("the mirror has followed", lambda: records(self.admin, "mirrored").keys() >= mirrored.keys(), LONG_S)

    def test_no_record_is_lost_or_repeated(self) -> None:
        """If this failed, an upgrade would stop a feature that is in use, change its records, or make an older backup useless."""
        backup = str(Path(self.cluster.directory, "kept"))
        with contextlib.ExitStack() as stack:
            loads = Loads(self.cluster.bootstrap, self.source.bootstrap, stack)
            self.advance(loads)
            before = {topic: records(self.admin, topic) for topic in TOPICS}
            run(RELEASE, SCRIPT, "backup", "create", backup, "-b", self.cluster.bootstrap)
            for name in self.cluster.names:
                self.change(name, None)
                self.advance(loads)
            self.finish()
            self.advance(loads)
            loads.stop()
        self.until("no obstacle remains", "mirror", "verify", "old", "--records", "--accept", "producers")
        with Broker() as new:  # it has no sources file, so the restore reports that the mirror is left out
            done = nebula("backup", "restore", backup, "-b", new.bootstrap, "-c", "remote.storage.enable=false")
            for topic in TOPICS:
                stored, restored = records(self.admin, topic), records(new.client(), topic)
                self.assertEqual(sorted(int(row[1]) for row in stored.values()), list(range(loads.sent[topic])), topic)
                self.assertEqual({place: stored[place] for place in restored}, restored, done)
                self.assertEqual(before[topic].keys() - restored.keys(), set(), done)
