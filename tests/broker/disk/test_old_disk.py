"""A node whose data directory, or a part of it, was put back from an old copy, while the others have everything."""

import os
import shutil

from tests.support.process_world import ThreeNodes

TIER = "full"


class OldDiskTests(ThreeNodes):
    """Three nodes; n3 gets old files back."""

    def put_back(self, copy: str, parts: list[str]) -> None:
        """Replace these parts of n3's directory by what they were."""
        for part in parts:
            old, new = os.path.join(copy, part), os.path.join(self.cluster.data_dir("n3"), part)
            if os.path.isdir(old):
                shutil.rmtree(new)
                shutil.copytree(old, new)
            else:
                shutil.copy(old, new)

    def test_old_files_come_back(self) -> None:
        """If this failed, a node with an old image of its disk would stay behind, stop, or take records from the
        others; or old votes and marks beside newer logs would make it cut what it had acknowledged."""
        cluster, copy = self.cluster, os.path.join(self.cluster.directory, "copy")
        self.create("kept", 1)
        load = self.load("kept")
        load.send(200)
        load.finish()
        cluster.kill("n3")
        shutil.copytree(cluster.data_dir("n3"), copy)
        everything = os.listdir(copy)
        for parts in (everything, ["partitions"], [part for part in everything if part != "partitions"]):
            cluster.restart("n3")
            load.send(300)
            load.finish()
            self.create(f"after-{len(load.sent[0])}", 1)
            self.replicas_agree("kept", 0, len(load.sent[0]))
            cluster.kill("n3")
            self.put_back(copy, parts)
        cluster.restart("n3")
        self.replicas_agree("kept", 0, len(load.sent[0]))
        cluster.kill("n1")  # from here on nothing is acknowledged without n3
        load.send(100)
        load.finish()
        self.create("last", 1)
        self.check("kept", load)
