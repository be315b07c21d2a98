"""Two processes under one node's name: a copied disk, and a flag that somebody forgot to change."""

import os
import shutil

from nebula.testing.processes import eventually
from tests.support.process_world import ThreeNodes

TIER = "full"


class TwinTests(ThreeNodes):
    """Three nodes, and two more processes that call themselves n2."""

    def addresses(self) -> list[tuple[str, int]]:
        """Where clients are told that the nodes are."""
        with self.cluster.any_client() as client:
            return sorted((row["host"], row["port"]) for row in client.metadata([])["brokers"])

    def test_a_copied_disk_and_a_forgotten_flag(self) -> None:
        """If this failed, a copy of a node could vote and acknowledge in its place,
        or clients would be sent to the wrong process."""
        cluster, names = self.cluster, list(self.cluster.names)
        self.create("kept", 3)
        load = self.load("kept", 3)
        load.send(50)
        load.finish()
        before = self.addresses()
        shutil.copytree(cluster.data_dir("n2"), os.path.join(cluster.directory, "copy"))
        command = cluster.command("n2")
        at, directory = command.index("--port") + 1, command.index("--data-dir") + 1
        twins = ("copy", "empty")
        cluster.names.extend(twins)  # so that they have ports of their own
        for twin in twins:
            command[at], command[directory] = str(cluster.port(twin)), os.path.join(cluster.directory, twin)
            self.patch(cluster, "command", lambda _name, argv=tuple(command): list(argv))
            cluster.spawn(twin)
        for twin in twins:
            eventually(f"the end of {twin}", lambda: cluster.processes[twin].poll() is not None, 120)
            self.assertEqual(cluster.processes[twin].returncode, 1)
            self.assertIn("NEB-1210 another process is running as n2", cluster.log(twin))
            del cluster.processes[twin]
        cluster.names[:] = names
        load.send(50)
        load.finish()
        self.assertEqual(self.addresses(), before)
        self.check("kept", load)
        for index in range(3):
            self.replicas_agree("kept", index, len(load.sent[index]))
