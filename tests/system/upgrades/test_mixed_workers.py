"""Workers of the latest release and of the checkout share their groups through an upgrade, its rollback, and a second
upgrade. Jobs keep arriving, and half of them fail once. Long jobs run through each round of restarts."""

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
ALSO_TESTS = ("client", "broker/retries")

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
LONG_WORKER = """
import os, sys, time
from nebula.client import NebulaClient

brokers, group, folder = sys.argv[1:]

def note(job, event):
    with open(f"{folder}/{group}.{event}", "a") as file:
        print(int(job.value), file=file)

def handle(job):
    note(job, "started")
    while not os.path.exists(f"{folder}/end-{job.key.decode()}"):
        time.sleep(0.1)
    note(job, "finished")

with NebulaClient(brokers, timeout=120, delivery_timeout=120) as client:
    client.run_jobs(handle, "reports", group=group, concurrency=8)
"""
"""Each job runs until a file says that its round of restarts has ended."""
LONG_JOBS = 4
"""The number of long jobs in each round."""
GROUPS = {"queue": "share", "ordered": "consumer"}
"""The protocol of each group."""
WORKERS = {"released": RELEASES[-1], "checkout": None}
LONG_GROUPS = ("long-released", "long-checkout", "long-mixed")
"""The queues of long jobs: one for each release's worker, and one that both share."""


class MixedWorkerTests(UpgradeCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(MixedCluster(RELEASES[-1]))
        self.admin = self.enterContext(NebulaClient(self.cluster.bootstrap, timeout=LONG_S, delivery_timeout=LONG_S))
        self.admin.create_topic("jobs", 4, 3)
        self.folder = Path(self.cluster.directory, "jobs")
        self.folder.mkdir()
        self.admin.create_topic("reports", LONG_JOBS, 3)
        self.workers = []
        for name, release in WORKERS.items():
            for group in (f"long-{name}", "long-mixed"):
                self.start_worker(release, LONG_WORKER, group, str(self.folder))
            for group, protocol in GROUPS.items():
                self.start_worker(release, WORKER, group, protocol, str(self.folder), name)
        self.sent, self.stopping = 0, threading.Event()
        self.producer = self.enterContext(ThreadPoolExecutor(1)).submit(self.publish)
        self.addCleanup(self.stopping.set)

    def start_worker(self, release: Release | None, program: str, *arguments: str) -> None:
        command = [sys.executable, "-c", program, self.cluster.bootstrap, *arguments]
        with open(self.folder / "log", "ab") as log:
            worker = self.enterContext(subprocess.Popen(command, env=release and release.environ(), stderr=log))
        self.addCleanup(worker.kill)
        self.workers.append(worker)

    def publish(self) -> None:
        while not self.stopping.wait(0.03):
            self.admin.publish("jobs", str(self.sent), str(self.sent))
            self.sent += 1

    def noted(self, pattern: str) -> Counter[int]:
        """The jobs in the files that match a pattern."""
        return Counter(int(line) for each in self.folder.glob(pattern) for line in each.read_text().split())

    def finished(self, group: str, name: str = "*") -> Counter[int]:
        return self.noted(f"{group}-{name}.finished")

    def restart_under_long_jobs(self, number: int, release: Release | None) -> None:
        """Restart each node with a release, while the workers of both releases run the long jobs of a round."""
        jobs = range(number * LONG_JOBS, (number + 1) * LONG_JOBS)

        def wait_for(event: str) -> None:
            eventually(
                f"the long jobs of round {number} have {event}",
                lambda: all(self.noted(f"{group}.{event}").keys() >= set(jobs) for group in LONG_GROUPS),
                LONG_S,
            )

        for partition, job in enumerate(jobs):
            self.admin.publish("reports", str(number), str(job), partition=partition)
        wait_for("started")
        for name in self.cluster.names:
            self.change(name, release)
        (self.folder / f"end-{number}").touch()
        wait_for("finished")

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
        for number, release in enumerate((None, RELEASES[-1], None)):
            self.restart_under_long_jobs(number, release)
            self.advance()
        self.finish()
        self.advance()
        self.stopping.set()
        self.producer.result()
        self.wait_for_jobs(self.sent)
        groups = [*GROUPS, *LONG_GROUPS]
        eventually("no lag is left", lambda: not any(row.lag for each in groups for row in self.admin.group_lag(each)))
        for topic in filter(lambda name: name.startswith("dlq."), self.admin.topics()):
            self.assertEqual(list(self.admin.consume(topic, until_end=True)), [], "a healthy job was given up")
        for group in GROUPS:
            self.assertLess(self.finished(group).total(), 1.2 * self.sent, f"{group} has repeated many jobs")
        self.assertEqual(
            sorted(int(each.value) for each in self.admin.consume("jobs", until_end=True)), [*range(self.sent)]
        )
        self.assertEqual(self.admin.topic_configs("retry.queue")["nebula.retries.group"].value, "queue")
