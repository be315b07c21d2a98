"""Real Celery workers for tests, with an application that sends them tasks."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from celery import Signature

from nebula.testing.processes import ProcessCluster, eventually
from tests.celery import celery_app
from tests.support import ROOT

TIMEOUT_S = 120


def broker_url(cluster: ProcessCluster, namespace: str, credentials: str = "") -> str:
    return ";".join(f"nebula://{credentials}{address}/{namespace}" for address in cluster.bootstrap.split(","))


class Deployment(ExitStack):
    """An application and its workers. `close` kills them."""

    def __init__(self, url: str, **settings: Any) -> None:
        super().__init__()
        self._settings = {"broker_url": url, "broker_connection_timeout": TIMEOUT_S, **settings}
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.app = self.enter_context(celery_app.create_app(**self._settings))

    def task(self, name: str, *arguments: Any) -> Signature:
        return self.app.tasks[name].s(*arguments)

    def start_worker(
        self, name: str, *flags: str, queues: str = "celery", mingle: bool = False, source: str | Path = ROOT
    ) -> subprocess.Popen[bytes]:
        """Start the worker NAME@test from the tree `source` in its own process group, and wait until it is ready."""
        [app] = Path(source).glob("*tests/*/celery_app.py")  # releases up to 0.5.0 have it in another package
        command = [
            sys.executable,
            "-m",
            "celery",
            "-A",
            ".".join(app.relative_to(source).with_suffix("").parts),
            "worker",
            "-l",
            "info",
            "-n",
            f"{name}@test",
        ]
        command += [*flags, "-Q", queues, *([] if mingle else ["--without-mingle"])]
        environ = {"PYTHONPATH": str(source), "C_FORCE_ROOT": "1", celery_app.SETTINGS: json.dumps(self._settings)}
        with open(self._folder / name, "wb") as log:
            worker = subprocess.Popen(
                command, env=os.environ | environ, cwd=self._folder, stdout=log, stderr=log, start_new_session=True
            )
        self.callback(kill, worker)
        eventually(f"{name} starts", lambda: "@test ready." in self.log(name) or worker.poll() is not None, TIMEOUT_S)
        assert worker.poll() is None or "@test ready." in self.log(name), self.log(name)
        return worker

    def log(self, name: str) -> str:
        return (self._folder / name).read_text()


def kill(worker: subprocess.Popen[bytes]) -> None:
    """Kill a worker with its pool."""
    if worker.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


class RunLog:
    """The file to which tasks log their runs."""

    def __init__(self, path: str) -> None:
        self.path = os.path.abspath(path)
        Path(path).touch()

    def read(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in Path(self.path).read_text().split("\n")[:-1]]

    def ids(self) -> list[str]:
        return [run["id"] for run in self.read()]

    def wait(self, count: int) -> list[dict[str, Any]]:
        eventually(f"{count} runs", lambda: len(self.read()) >= count, TIMEOUT_S)
        return self.read()

    def release(self) -> None:
        """Let the `hold` tasks finish."""
        Path(f"{self.path}.go").touch()
