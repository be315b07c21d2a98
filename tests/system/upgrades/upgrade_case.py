"""What the tests of upgrades do with a cluster of several releases."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from ast import literal_eval
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.ports import Ports
from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.system.upgrades.programs import LOAD, RECORDS
from tests.system.upgrades.releases import MixedCluster, Release, run

LONG_S = 120.0
"""How long the nodes may take for a step: as for a first start, the machine may be busy."""


def records_read_by(release: Release | None, brokers: str, topic: str) -> dict[tuple[int, int], tuple[Any, ...]]:
    """The records of a topic by partition and offset, as the client of a release reads them."""
    return literal_eval(run(release, RECORDS, brokers, topic))


class Load:
    """A program of an earlier release that publishes and reads all the time."""

    def __init__(self, release: Release, brokers: str, *login: str) -> None:
        """`login`: the program's user, the password, and the file with the certificate that it trusts."""
        self._process = subprocess.Popen(
            [sys.executable, "-c", LOAD, brokers, *login],
            env=release.environ(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._process.stdout is not None
        self._process.stdout.readline()

    def stop(self) -> dict[str, Any]:
        """End it, and return what it tells."""
        said, _ = self._process.communicate("stop\n", 3 * LONG_S)
        told: dict[str, Any] = json.loads(said)
        return told

    def kill(self) -> None:
        """For a test that failed."""
        self._process.kill()
        self._process.communicate()


class UpgradeCase(SynchronousTestCase):
    """One node after the other."""

    cluster: MixedCluster

    def ready(self, name: str) -> bool:
        """What an orchestrator looks at before it goes on."""
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{Ports.of(self.cluster.port(name)).http}/readyz", timeout=10
            ) as answer:
                return bool(answer.status == 200)
        except urllib.error.HTTPError:
            return False

    def change(self, name: str, release: Release | None) -> None:
        """Start a node with another release, and go on as soon as it is ready once."""
        self.cluster.change(name, release)
        eventually(f"{name} is ready", lambda: self.ready(name), LONG_S)

    def until(self, said: str, *arguments: str) -> None:
        """Wait until a command says this. On a busy machine a node may answer too late at first."""

        def ran() -> bool:
            done = nebula(*arguments, "-b", self.cluster.bootstrap)
            return said in done.out + done.err

        eventually(f"nebula {' '.join(arguments)} says {said!r}", ran, LONG_S)

    def stored(self) -> dict[tuple[int, int], int]:
        """The numbers in "load", by partition and offset."""
        with self.client() as client:
            return {(r.partition, r.offset): int(r.value or b"") for r in client.consume("load", until_end=True)}

    def client(self) -> NebulaClient:
        """One that may do everything."""
        return NebulaClient(self.cluster.bootstrap, timeout=60)

    def judge(self, told: dict[str, Any]) -> None:
        """What the program has published is there once, and it has read all of that."""
        stored = self.stored()
        self.assertEqual(told["unread"], [])
        self.assertEqual({tuple(row[:2]): row[2] for row in told["placed"]}.items() - stored.items(), set())
        self.assertEqual(len(set(stored.values())), len(stored), "some records are there twice")

    def finish(self) -> None:
        """The new release is taken for good."""
        self.until("each node can still be rolled back", "doctor")
        self.until("nothing to do", "upgrade", "--yes")
