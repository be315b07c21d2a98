"""One node of each release stores what it can, and is killed.
The checkout must find all of it in that data directory, although its first starts crash too."""

import json
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.levels import NEWEST, OLDEST
from tests.cli.running import nebula
from tests.system.upgrades.crashes import migrate_with_crashes
from tests.system.upgrades.releases import RELEASES, Release, of_level, run
from tests.system.upgrades.values.comparison import differences
from tests.system.upgrades.values.runs import GateNode, observation
from tests.system.upgrades.values.steps import FILLING, program

TIER = "gate"

SHARE_GROUPS, TRANSACTIONS, HTTP_DATA, GROUP_CONFIG_CALLS = 3, 3, 4, 4
"""The levels of the first releases with these features."""
CONTENTS = Path(__file__).with_name("values") / "contents.py"
START_AT_EARLIEST = """
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=60) as client:
    client.alter_group_configs("workers", {"share.auto.offset.reset": "earliest"})
"""

END_TRANSACTIONS = program("commit and abort transactions", """
import contextlib
client.create_topic("transfers", 1)
with NebulaClient.at("127.0.0.1:7001", transactional_id="bank") as bank:
    for amount in (1, 0, 2):
        with contextlib.suppress(ZeroDivisionError), bank.transaction():
            bank.publish("transfers", "k", str(amount))
            1 / amount
""", since=TRANSACTIONS)  # fmt: skip


def contents(node: GateNode) -> dict[str, Any]:
    """What the node has stored, as the client of the release that it runs reads it."""
    return json.loads(run(node.releases["n1"], CONTENTS.read_text(), node.bootstrap, str(node.release.level)))


class StoredDataTests(SynchronousTestCase):
    def fill(self, node: GateNode) -> None:
        """Run the steps that store data. A release before 0.2.0 refuses those whose features it lacks."""
        if node.release.level == SHARE_GROUPS:  # its new share groups start at the end, where no job would arrive
            run(of_level(GROUP_CONFIG_CALLS), START_AT_EARLIEST, node.bootstrap)
        steps = [step for step in (*FILLING, END_TRANSACTIONS) if step.since <= node.release.level]
        for step, result in zip(steps, node.play(steps), strict=True):
            if node.release.level >= HTTP_DATA or step in (FILLING[0], END_TRANSACTIONS):
                self.assertEqual(observation(step, result)["status"], 0, (node.release, step.title, result))

    def check(self, release: Release) -> None:
        """Compare the contents after the first start, and after a restart at the newest level. Then append a record."""
        node = GateNode(release)
        self.addCleanup(node.close)
        node.run_with(release)
        self.fill(node)
        before = contents(node)
        self.assertEqual(len(before["records of bills"]), 12)
        node.kill("n1")
        self.assertGreater(migrate_with_crashes(node.data_dir("n1"), seed=release.level), 10)
        for level in (OLDEST, NEWEST):
            node.run_with(None)
            self.assertEqual(dict(differences(before, contents(node), f"{release.commit} at level {level}")), {})
            finalized = nebula("upgrade", "--yes", "-b", node.bootstrap)
            self.assertEqual(finalized.code, 0, finalized.err)
            if level == NEWEST:
                with NebulaClient(node.bootstrap, timeout=60) as client:
                    self.assertEqual(client.publish("orders", "k", "v")["offset"], len(before["records of orders"]))
            node.stop("n1")
        self.assertEqual(node.surprises(), [])

    def test_latest_release(self) -> None:
        """If this failed, an upgrade from the latest release would lose or change stored data."""
        self.check(RELEASES[-1])

    def test_earlier_releases(self) -> None:
        """If this failed, an upgrade that skips releases would lose or change stored data."""
        for release in RELEASES[:-1]:
            self.check(release)
