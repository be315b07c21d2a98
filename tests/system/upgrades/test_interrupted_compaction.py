"""A node is killed while it compacts a log, and another release opens that log."""

import os
import signal
from ast import literal_eval
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.testing.processes import eventually
from tests.support import ROOT
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.upgrade_case import LONG_S

TIER = "full"
ALSO_TESTS = ("storage",)

KILLER = """
import os, signal, sys

renamed = []

def audit(event, arguments):
    if event == "os.rename" and str(arguments[0]).endswith(".cleaned"):
        renamed.append(arguments[0])
    if renamed and event in ("os.rename", "os.remove") and str(arguments[0]).endswith({suffix!r}):
        os.kill(os.getpid(), signal.SIGKILL)

sys.addaudithook(audit)
"""
"""A `sitecustomize` module. An audit event precedes its system call."""
MOMENTS = ".cleaned", ".log"
"""The suffix of the file that is about to be renamed or removed: a rewritten segment, or one that it replaces."""
KEYS, RECORDS = 20, 60
FILL = f"""
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    client.create_topic("state", 1, 1, {{"segment.bytes": "1024"}})
    for number in range({RECORDS}):
        client.publish("state", str(number % {KEYS}), str(number).rjust(300))
    print([(each.offset, each.key, each.value) for each in client.consume("state", until_end=True)])
    client.alter_topic_configs("state", {{"cleanup.policy": "compact", "segment.bytes": "100000"}})
"""


class KilledNode(MixedCluster):
    """One node that kills itself at a moment of its compaction, if `moment` is set."""

    def __init__(self, release: Release) -> None:
        super().__init__(release, 1)
        self.add_settings({"RETENTION_CHECK": "0.2"})
        self._forked = False
        self.moment: str | None = None

    def environ(self, name: str) -> dict[str, str]:
        environ = super().environ(name)
        if self.moment is not None:
            folder = Path(self.directory, f"kill{self.moment}")
            folder.mkdir(exist_ok=True)
            (folder / "sitecustomize.py").write_text(KILLER.format(suffix=self.moment))
            environ["PYTHONPATH"] = os.pathsep.join((str(folder), environ.get("PYTHONPATH", str(ROOT))))
        return environ

    def run_with(self, release: Release | None, moment: str | None = None) -> None:
        self.releases["n1"], self.moment = release, moment
        self.restart("n1")


class InterruptedCompactionTests(SynchronousTestCase):
    def interrupt(self, node: KilledNode) -> list[tuple[int, bytes | None, bytes | None]]:
        """Fill a topic with small segments, and let the node die as it merges them. Return the records."""
        written = literal_eval(run(node.releases["n1"], FILL, node.bootstrap))
        self.assertEqual(node.processes["n1"].wait(LONG_S), -signal.SIGKILL)
        return written

    def records(self, client: NebulaClient) -> list[tuple[int, bytes | None, bytes | None]]:
        return [(each.offset, each.key, each.value) for each in client.consume("state", until_end=True)]

    def check(self, release: Release, killed: Release | None, following: Release | None) -> None:
        """Check both moments, in a cluster that `release` has founded."""
        for moment in MOMENTS:
            with KilledNode(release) as node:
                node.stop("n1")
                node.run_with(killed, moment)
                written = self.interrupt(node)
                node.run_with(following)
                with NebulaClient(node.bootstrap, timeout=LONG_S) as client:
                    found = self.records(client)
                    self.assertEqual(found[-KEYS:], written[-KEYS:], (release, moment))
                    self.assertEqual(found, [each for each in written if each in found], (release, moment))
                    eventually("the log is compacted", lambda: len(self.records(client)) < 2 * KEYS)
                    self.assertEqual(self.records(client)[-KEYS:], written[-KEYS:], (release, moment))
                    self.assertEqual(client.publish("state", "k", "v")["offset"], RECORDS)

    def test_latest_release(self) -> None:
        """If this failed, an upgrade after a crash would lose records of a compacted topic, or stop its compaction."""
        self.check(RELEASES[-1], RELEASES[-1], None)

    def test_rollback(self) -> None:
        """If this failed, the latest release would misread what the checkout leaves of a compaction."""
        self.check(RELEASES[-1], None, RELEASES[-1])

    def test_earlier_releases(self) -> None:
        """If this failed, an upgrade that skips releases would lose records of a compacted topic after a crash."""
        for release in RELEASES[:-1]:
            self.check(release, release, None)
