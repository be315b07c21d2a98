"""Workers of the latest release and of the checkout share their groups through an upgrade, its rollback, and a second
upgrade. Jobs keep arriving, and half of them fail once."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nebula import NebulaClient
from nebula.testing.processes import eventually
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase

TIER = "full"
ALSO_TESTS = ("client", "broker/queues/retries")

WORKER = """
import os, sys, time
from nebula.client import NebulaClient, Retry

brokers, group, protocol, folder, name = sys.argv[1:]

def handle(job):
    time.sleep(0.02)
    if int(job.value) % 2 and not os.path.exists(mark := f"{folder}/{group}-{int(job.value)}.failed"):
        open(mark, "w").close()
        raise Retry(2)
    with open(f"{folder}/{group}-{name}.finished", "a") as file:
        print(int(job.value), file=file)

with NebulaClient(brokers, timeout=120, delivery_timeout=120) as client:
    client.run(handle, "jobs", group=group, protocol=protocol, retry_for=3600, concurrency=2)
"""
GROUPS = {"queue": "share", "ordered": "consumer"}
"""The protocol of each group."""
WORKERS = {"released": RELEASES[-1], "checkout": None}


class MixedWorkerTests(UpgradeCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(MixedCluster(RELEASES[-1]))
        self.admin = self.enterContext(NebulaClient(self.cluster.bootstrap, timeout=LONG_S, delivery_timeout=LONG_S))
        self.admin.create_topic("jobs", 4, 3)
        self.folder = Path(self.cluster.directory, "jobs")
        self.folder.mkdir()
        self.workers = [self.start_worker(group, name, each) for group in GROUPS for name, each in WORKERS.items()]
        self.sent, self.stopping = 0, threading.Event()
        self.producer = self.enterContext(ThreadPoolExecutor(1)).submit(self.publish)
        self.addCleanup(self.stopping.set)

    def start_worker(self, group: str, name: str, release: Release | None) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-c", WORKER, self.cluster.bootstrap, group, GROUPS[group], str(self.folder), name]
        with open(self.folder / "log", "ab") as log:
            worker = self.enterContext(subprocess.Popen(command, env=release and release.environ(), stderr=log))
        self.addCleanup(worker.kill)
        return worker

    def publish(self) -> None:
        while not self.stopping.wait(0.03):
            self.admin.publish("jobs", str(self.sent), str(self.sent))
            self.sent += 1

    def finished(self, group: str, name: str = "*") -> Counter[int]:
        files = self.folder.glob(f"{group}-{name}.finished")
        return Counter(int(line) for each in files for line in each.read_text().split())

    def wait_for_jobs(self, count: int) -> None:
        """Wait until each group has finished the first `count` jobs."""

        def have_finished() -> bool:
            if any(each.poll() is not None for each in self.workers):
                self.fail(f"a worker has ended: {(self.folder / 'log').read_text()[-3000:]}")
            return all(self.finished(group).keys() >= set(range(count)) for group in GROUPS)

        eventually(f"{count} jobs have finished", have_finished, LONG_S)

    def advance(self) -> None:
        """Wait until all jobs so far have finished, and every worker has finished a later one."""
        sent = self.sent
        self.wait_for_jobs(sent)
        eventually(
            "every worker has made progress",
            lambda: all(max(self.finished(group, name), default=0) > sent for group in GROUPS for name in WORKERS),
            LONG_S,
        )

    def test_upgrade_and_rollback(self) -> None:
        """If this failed, an upgrade or a rollback would lose a job or its retry, or stop the workers of a release."""
        self.advance()
        for release in (None, RELEASES[-1], None):
            for name in self.cluster.names:
                self.change(name, release)
            self.advance()
        self.finish()
        self.advance()
        self.stopping.set()
        self.producer.result()
        self.wait_for_jobs(self.sent)
        eventually("no lag is left", lambda: not any(row.lag for each in GROUPS for row in self.admin.group_lag(each)))
        for group in GROUPS:
            self.assertLess(self.finished(group).total(), 1.2 * self.sent, f"{group} has repeated many jobs")
        self.assertEqual(
            sorted(int(each.value) for each in self.admin.consume("jobs", until_end=True)), [*range(self.sent)]
        )
        self.assertEqual(self.admin.topic_configs("retry.queue")["nebula.retries.group"].value, "queue")
