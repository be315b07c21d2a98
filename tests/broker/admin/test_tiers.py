"""The console's API for tiered storage, in a simulated cluster whose partitions have different leaders."""

import json
import os
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.broker.http.responses import unlike
from tests.support.simulator.cluster.tiers import TIERED, TieredScene

TIER = "gate"
ALSO_TESTS = ("broker/mirrors", "broker/tiers")


def get(scene: TieredScene, path: str) -> Any:
    """Ask n1, as a client does."""
    return json.loads(json.dumps(scene.do(scene.admin.report(path, node=1))[0]))


class TierTests(SynchronousTestCase):
    """Three partitions on three nodes."""

    def test_sums_and_partitions(self) -> None:
        """If this failed, the console would miss other leaders' uploads,
        or show zeros for a leader that does not respond."""
        statvfs = os.statvfs
        self.patch(os, "statvfs", lambda _path: statvfs("."))  # the simulated data directory has no file system
        with TieredScene() as scene:
            scene.create("plain")
            topic = scene.create("t", 3, **TIERED)
            for partition in range(3):
                for _ in range(8):
                    scene.publish(topic, 2, partition)
            scene.run_for(4.0)
            listed, detail = get(scene, "tiers"), get(scene, "tiers/t")
            self.assertEqual(unlike("tiers", listed) + unlike("tiers/NAME", detail), [])
            self.assertEqual([(row["topic"], row["unreported"]) for row in listed["rows"]], [("t", 0)])
            self.assertEqual(
                listed["totals"]["stored_bytes"], sum(len(scene.bucket.objects[name]) for name in scene.bucket.names())
            )
            self.assertEqual({row["leader"] for row in detail["rows"]}, {"n1", "n2", "n3"})
            for row in detail["rows"]:
                self.assertTrue(0 == row["start"] < row["local_start"] <= row["uploaded"] <= row["end"] == 16, row)

            scene.bucket.fault = "refuses"
            scene.members["n3"].kill()
            scene.run_for(2.0)
            later = get(scene, "tiers/t")
            unknown = [row["stored_bytes"] is None for row in later["rows"]]
            self.assertEqual(unknown, [row["leader"] == "n3" for row in detail["rows"]])
            self.assertEqual(later["unreported"], 1)
