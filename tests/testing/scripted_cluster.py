"""A `ProcessCluster` whose processes, logs and responses a test sets."""

import os
import signal
from collections import defaultdict
from contextlib import nullcontext
from io import BytesIO
from types import SimpleNamespace
from urllib.error import HTTPError

from nebula.testing.processes import ProcessCluster


class ScriptedProcess:
    def __init__(self):
        self.pid, self.returncode, self.signals = os.getpid(), None, []
        self.statuses = {signal.SIGKILL: -signal.SIGKILL, signal.SIGTERM: 0}

    def poll(self, _timeout=None):
        return self.returncode

    wait = poll

    def send_signal(self, number):
        self.signals.append(number)
        if self.returncode is None:
            self.returncode = self.statuses.get(number)

    def kill(self):
        self.send_signal(signal.SIGKILL)


class ScriptedCluster(ProcessCluster):
    """Three running nodes. No port is opened."""

    def __init__(self, directory=None, **options):
        super().__init__(3, 1, directory, **options)
        self.processes = {name: ScriptedProcess() for name in self.names}
        self.logs, self.spawned, self.unready, self.old = defaultdict(str), [], set(), set()
        brokers = [{"node_id": int(name[1:]), "port": self.client_address(name)[1]} for name in self.names]
        self.metadata = {"brokers": brokers, "controller_id": 1, "topics": []}

    def spawn(self, name):
        self.processes[name] = ScriptedProcess()
        self.spawned.append(name)

    def log(self, name):
        return self.logs[name]

    def client(self, _name):
        return nullcontext(
            SimpleNamespace(metadata=lambda _topics: self.metadata, call=lambda *_request: self.metadata)
        )

    def fetch_page(self, name, path):
        if path == "readyz" and name in self.unready:
            raise HTTPError(path, 503, "", None, BytesIO())
        return "ok"

    def add_partition(self, topic, leader):
        row = {"partition_index": 0, "leader_id": leader, "replica_nodes": [1, 2]}
        self.metadata["topics"] = [{"name": topic, "partitions": [row]}]
