"""Workers are started, stopped and killed while nodes are killed:
no record is lost, and only a killed worker's records are repeated."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from nebula.client import NebulaClient
from nebula.testing.processes import START_S, eventually
from tests.support.process_world import ThreeNodes

TIER = "full"

KEYS, PER_ROUND, ROUNDS = 40, 600, 3
WORKER = """
import os, sys, time
from nebula import NebulaClient

bootstrap, group, protocol, path = sys.argv[1:]
log = os.open(path, os.O_WRONLY | os.O_APPEND)

def handle(record):
    time.sleep(0.25 if record.key == b"0" else 0.03)
    os.write(log, b"%d %s %s\\n" % (os.getpid(), record.key, record.value))

with NebulaClient(bootstrap, session_timeout=15, heartbeat_interval=0.5, request_timeout=30) as client:
    client.run(handle, "orders", group=group, protocol=protocol, concurrency=6)
"""


def handled(path):
    """The process, key and number of each finished record, in order."""
    return [tuple(map(int, line.split())) for line in path.read_text().splitlines()]


def out_of_order(rows, excused):
    """The records that overtook another of their key, or were repeated although the process that had finished
    them is not excused."""
    following, handlers, wrong = {key: key for key in range(KEYS)}, {}, []
    for process, key, number in rows:
        if number not in handlers:
            if number != following[key]:
                wrong.append(f"record {number} came in place of {following[key]}")
            following[key], handlers[number] = number + KEYS, process
        elif handlers[number] not in excused:
            wrong.append(f"process {process} repeated record {number} of process {handlers[number]}")
    return wrong


class WorkerTests(ThreeNodes):
    """Two workers of a consumer group and two of a queue, of which one is replaced in each round."""

    def start_worker(self, protocol):
        command = [sys.executable, "-c", WORKER, self.cluster.bootstrap, f"g-{protocol}", protocol, self.logs[protocol]]
        worker = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def wait_for(self, protocol, count):
        eventually(
            f"{count} records", lambda: len({row[2] for row in handled(self.logs[protocol])}) >= count, 3 * START_S
        )

    def test_deployments_during_failures(self):
        """If this failed, a deployment or a node's death would lose records, or break the order of a key."""
        self.create("orders", 3)
        self.logs = {protocol: Path(os.path.abspath(self.mktemp())) for protocol in ("classic", "share")}
        for path in self.logs.values():
            path.touch()
        client = self.enterContext(NebulaClient(self.cluster.bootstrap, delivery_timeout=START_S))
        workers = {protocol: [self.start_worker(protocol) for _ in range(2)] for protocol in self.logs}
        killed = set()
        for turn in range(ROUNDS):
            numbers = range(turn * PER_ROUND, (turn + 1) * PER_ROUND)
            client.publish_many("orders", [(str(n % KEYS), str(n)) for n in numbers])
            for protocol, running in workers.items():
                eventually(
                    "the oldest worker works",
                    lambda p=protocol, w=running[0]: w.pid in {r[0] for r in handled(self.logs[p])},
                    START_S,
                )
            self.wait_for("classic", numbers[50])
            victim = self.cluster.names[turn % 3]
            self.cluster.kill(victim, signal.SIGKILL)
            for protocol, running in workers.items():
                old = running.pop(0)
                old.send_signal(signal.SIGKILL if turn == ROUNDS - 1 else signal.SIGTERM)
                killed |= {old.pid} if turn == ROUNDS - 1 else set()
                running.append(self.start_worker(protocol))
                self.assertEqual(old.wait(START_S), -signal.SIGKILL if old.pid in killed else 0)
            self.cluster.restart(victim)
        for protocol in workers:
            self.wait_for(protocol, ROUNDS * PER_ROUND)
        self.assertEqual(out_of_order(handled(self.logs["classic"]), killed), [])
