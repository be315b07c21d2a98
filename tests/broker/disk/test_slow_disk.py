"""A node whose disk is slow, or hesitates: the others go on, and it keeps its part of the work."""

import os
import sys

from nebula.testing.processes import eventually
from tests.support.process_world import ThreeNodes

TIER = "full"

HICCUPS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "hiccups.py")
GROWTH = 64 << 20
"""Bytes by which the slow node may grow."""


class SlowDiskTests(ThreeNodes):
    """Three nodes, one of which syncs slowly when it is told to (scenario 22)."""

    def setUp(self) -> None:
        super().setUp()
        cluster = self.cluster
        self.slow = os.path.join(cluster.directory, "slow")
        cluster.kill("n1")
        cluster.wrapper = [sys.executable, HICCUPS, self.slow]
        cluster.restart("n1")

    def hesitate(self, every: int, seconds: float) -> None:
        with open(f"{self.slow}.new", "w") as file:
            file.write(f"{every} {seconds}")
        os.replace(f"{self.slow}.new", self.slow)

    def test_one_slow_disk(self) -> None:
        """If this failed, one slow disk would make its whole node stand still, again and again,
        with an election each time; or hold up what the other two have on disk; or fill the memory."""
        self.create("t", 3)
        load = self.load("t", 3)
        load.send(50)
        load.finish()
        eventually("a partition that n1 leads", lambda: self.led() > 0, 60)
        before = self.cluster.rss_bytes("n1")
        terms = sum(epoch for _name, epoch in self.leaders("n2", "t").values())
        for every, seconds in ((1, 0.5), (20, 1.5)):
            self.hesitate(every, seconds)
            for _ in range(20):
                load.send(20)
                load.finish()
        self.assertLess(self.cluster.rss_bytes("n1") - before, GROWTH)
        machine = self.stood_still("n2") + self.stood_still(
            "n3"
        )  # their disks are well, so the processor was busy with something else
        self.assertLessEqual(self.stood_still("n1"), 1 + machine)
        self.assertLessEqual(sum(epoch for _name, epoch in self.leaders("n2", "t").values()) - terms, 3 * (1 + machine))
        os.unlink(self.slow)
        self.check("t", load)
        for index in range(3):
            self.replicas_agree("t", index, len(load.sent[index]))

    def stood_still(self, name: str) -> int:
        """How often a node has noticed that its process did not run."""
        return self.cluster.log(name).count("this process was paused")

    def led(self) -> int:
        """How many partitions n1 leads."""
        return sum(name == "n1" for name, _epoch in self.leaders("n2", "t").values())
