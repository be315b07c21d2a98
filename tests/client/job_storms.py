"""A storm in which workers are started, stopped and killed, and scheduled records become due.

    python -m tests.client.job_storms --seed 1 --seconds 120 --schedules 100000 --faults kill,kill-all

No record may be lost, and a consumer group may repeat one only after its worker was killed or has timed out.
Each scheduled record must arrive once, and not early. The exit status is 1 otherwise.
"""

import argparse
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from math import ceil
from pathlib import Path
from random import Random
from threading import Event

from confluent_kafka import Producer

from nebula.client import NebulaClient
from nebula.records.schedules import AT, schedule_topic
from nebula.testing.history.judge import Violation
from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.storm.machines import Machines
from nebula.testing.storm.plan import Plan
from nebula.testing.storm.report import lines
from nebula.testing.storm.shelter import sheltered
from nebula.testing.storm.storm import CALM_S, Storm
from tests.client.test_worker_deployments import KEYS, WORKER, handled, out_of_order

PROTOCOLS = "classic", "consumer", "share"
TIMED_OUT = re.compile(r"the commit failed|still running|still being handled|has lost its partitions")
"""The warnings of a worker whose finished records may be repeated."""


class Deployments:
    """Two workers for each group protocol, which are replaced at random while records are published."""

    def __init__(self, cluster, rng):
        self._cluster, self._rng, self._directory = cluster, rng, Path(cluster.directory)
        self._client = NebulaClient(cluster.bootstrap, delivery_timeout=CALM_S)
        self._stop, self._threads = Event(), ThreadPoolExecutor(2)
        self._workers = {protocol: [] for protocol in PROTOCOLS}
        self._logs, self._signals, self._published = {}, {}, 0

    def begin(self, world):
        self._client.create_topic("orders", 3, 3)
        self._client.alter_group_configs("g-share", {"share.delivery.count.limit": 10})
        for protocol in 2 * PROTOCOLS:
            self._start(protocol)
        self._tasks = [self._threads.submit(self._publish), self._threads.submit(self._deploy, world)]

    def _start(self, protocol):
        path, log = self._directory / protocol, self._directory / f"worker-{len(self._logs)}.txt"
        path.touch()
        with log.open("w") as errors:
            arguments = self._cluster.bootstrap, f"g-{protocol}", protocol, path
            worker = subprocess.Popen([sys.executable, "-c", WORKER, *arguments], stderr=errors)
        self._workers[protocol].append(worker)
        self._logs[worker] = log

    def _publish(self):
        while not self._stop.wait(0.3):
            numbers = range(self._published, self._published + KEYS)
            self._client.publish_many("orders", [(str(number % KEYS), str(number)) for number in numbers])
            self._published += KEYS

    def _deploy(self, world):
        while not self._stop.wait(self._rng.uniform(4, 12)):
            protocol = self._rng.choice(PROTOCOLS)
            worker = self._workers[protocol].pop(0)
            self._signals[worker] = signal_number = self._rng.choice((signal.SIGTERM, signal.SIGTERM, signal.SIGKILL))
            world.timeline.note(
                f"{signal_number.name} for process {worker.pid} of g-{protocol} ({self._logs[worker].name})"
            )
            worker.send_signal(signal_number)
            self._start(protocol)

    def rest(self):
        self._stop.set()
        for task in self._tasks:
            task.result()
        self._client.close()
        return []

    def _missing(self, protocol):
        return set(range(self._published)) - {row[2] for row in handled(self._directory / protocol)}

    def judge(self, world):
        with suppress(ClusterFailed):
            eventually(
                "all records are handled", lambda: time.sleep(1) or not any(map(self._missing, PROTOCOLS)), CALM_S
            )
        violations = []
        for worker, log in self._logs.items():
            worker.terminate()
            if (code := worker.wait(CALM_S)) not in (0, -self._signals.get(worker, signal.SIGTERM)):
                violations.append(Violation("exit code", log.name, str(code)))
        killed = {worker.pid for worker, signal_number in self._signals.items() if signal_number == signal.SIGKILL}
        timed_out = {worker.pid for worker, log in self._logs.items() if TIMED_OUT.search(log.read_text())}
        world.timeline.note(
            f"{len(self._signals)} workers were replaced: {len(killed)} killed; {len(timed_out)} timed out"
        )
        for protocol in PROTOCOLS:
            rows = handled(self._directory / protocol)
            world.timeline.note(f"g-{protocol} has handled {self._published:,} records {len(rows):,} times")
            if missing := self._missing(protocol):
                violations.append(Violation("lost", protocol, f"{len(missing)} records, from {min(missing)} on"))
            if protocol != "share" and (wrong := out_of_order(rows, killed | timed_out)):
                violations.append(Violation("order", protocol, f"{len(wrong)} records, such as: {wrong[0]}"))
        return violations


class DueRecords:
    """Scheduled records whose due times are spread over the storm."""

    def __init__(self, count, seconds):
        self._count, self._seconds = count, seconds

    def begin(self, world):
        world.client.create_topic("reminders", 3, 3)
        first = time.time() + 5 + self._count / 5000
        self._due = [first + number * self._seconds / self._count for number in range(self._count)]
        settings = {"enable.idempotence": True, "queue.buffering.max.messages": 0}
        producer = Producer({"bootstrap.servers": world.cluster.bootstrap, **settings})
        for number, due in enumerate(self._due):
            producer.produce(schedule_topic("reminders"), str(number), str(number), headers={AT: str(ceil(due * 1000))})
        producer.flush()
        time.sleep(max(0, first - time.time()))
        world.timeline.note(f"{world.client.schedules('reminders')[0].pending} schedules are pending")

    def rest(self):
        return []

    def judge(self, world):
        client = world.client
        eventually(
            "no schedule is pending",
            lambda: time.sleep(1) or client.schedules("reminders", limit=0)[0].pending == 0,
            CALM_S,
        )
        arrivals = [(int(record.value), record.timestamp / 1000) for record in client.consume("reminders", timeout=25)]
        counts = Counter(number for number, _at in arrivals)
        late_s = [arrived_at - self._due[number] for number, arrived_at in arrivals]
        world.timeline.note(
            f"{len(arrivals):,} of {self._count:,} scheduled records arrived, up to {max(late_s):.1f} s late"
        )
        wrong = {
            "lost": self._count - len(counts),
            "duplicate": len(arrivals) - len(counts),
            "early": sum(delay_s < 0 for delay_s in late_s),
        }
        return [Violation(rule, "reminders", f"{count} records") for rule, count in wrong.items() if count]


class JobStorm(Storm):
    """A storm that has these programs beside its own clients."""

    def __init__(self, plan, cluster, programs):
        super().__init__(plan, cluster, lambda at, text: print(f"{at:7.1f}  {text}", flush=True))
        self._programs += programs


def play(options, privileges):
    plan = Plan(
        seed=options.seed,
        seconds=options.seconds,
        nodes=3,
        faults=tuple(options.faults.split(",")),
        patience=3,
        producers=("nebula",),
        readers=0,
        transactors=(),
        workers=0,
        operators=1,
    )
    with Machines(
        plan.nodes, tempfile.mkdtemp(prefix="nebula-storm-"), plan.settings, privileges, plan.images
    ) as cluster:
        programs = [DueRecords(options.schedules, options.seconds)] if options.schedules else []
        outcome = JobStorm(plan, cluster, [*programs, Deployments(cluster, Random(options.seed))]).run()
    print("\n".join(lines(outcome)), flush=True)
    return int(bool(outcome.violations))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--schedules", type=int, default=100_000)
    parser.add_argument("--faults", default="kill,kill-all", help="kinds of a storm's faults, separated by commas")
    sys.exit(sheltered(partial(play, parser.parse_args())))
