"""A worker of Kafka Connect, distributed, that promises exactly-once for sources; and our source of lines."""

import json
import os
import signal
import subprocess
from typing import Any
from urllib.request import Request, urlopen

from nebula.testing.processes import free_base
from tests.system.interop.java_programs import program, with_program

SOURCE = "LineSource"
GROUP = "connect"
SETTINGS = {
    "group.id": GROUP,
    "exactly.once.source.support": "enabled",
    "config.storage.topic": "connect-configs",
    "offset.storage.topic": "connect-offsets",
    "offset.storage.partitions": "1",
    "status.storage.topic": "connect-status",
    "status.storage.partitions": "1",
    "key.converter": "org.apache.kafka.connect.storage.StringConverter",
    "value.converter": "org.apache.kafka.connect.storage.StringConverter",
    "plugin.discovery": "service_load",
    # A worker that comes back gets its tasks as soon as the dead one is out of the group.
    # By default that takes five minutes more.
    "session.timeout.ms": "6000",
    "heartbeat.interval.ms": "500",
    "scheduled.rebalance.max.delay.ms": "0",
    # It begins only after the dead one's open transaction has ended, which nobody ends before this time:
    # a minute by default.
    "producer.transaction.timeout.ms": "20000",
}


class ConnectWorker:
    """A Kafka Connect worker. Its state is in the cluster, so it may be killed and restarted."""

    def __init__(self, bootstrap: str, folder: str) -> None:
        """`folder` is there, and gets the worker's settings and messages."""
        self._folder = folder
        self._address = f"127.0.0.1:{free_base(1)}"
        self._process: subprocess.Popen[bytes] | None = None
        settings = {**SETTINGS, "bootstrap.servers": bootstrap, "listeners": f"http://{self._address}"}
        self._write("worker.properties", "".join(f"{name}={value}\n" for name, value in settings.items()))
        # Connect looks for sources by this file.
        self._write("META-INF/services/org.apache.kafka.connect.source.SourceConnector", SOURCE)

    def _write(self, name: str, text: str) -> None:
        path = os.path.join(self._folder, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w") as file:
            file.write(text)

    def start(self) -> None:
        """Start the process, and do not wait for it."""
        classes = os.pathsep.join((self._folder, with_program(SOURCE)))
        settings = os.path.join(self._folder, "worker.properties")
        argv = program(classes, "org.apache.kafka.connect.cli.ConnectDistributed", settings)
        with open(os.path.join(self._folder, "log"), "ab") as log:
            self._process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def end(self, how: int = signal.SIGKILL) -> None:
        """Send the process a signal, and wait until it has ended."""
        if self._process is not None:
            self._process.send_signal(how)
            self._process.wait(180)

    def ask(self, method: str, path: str, given: Any = None) -> Any:
        """Return the response of the worker's REST interface. :raises OSError: it refuses, or does not listen yet."""
        body = None if given is None else json.dumps(given).encode()
        request = Request(f"http://{self._address}{path}", body, {"Content-Type": "application/json"}, method=method)
        with urlopen(request, timeout=30) as response:
            return json.load(response)
