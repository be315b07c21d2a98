"""`nebula backup` of a cluster that is written to, and into another one, while leaders are killed."""

import os
import shutil
import threading
from tempfile import mkdtemp
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import AuthenticationFailed
from nebula.testing.processes import ProcessCluster
from tests.cli.running import nebula

TIER = "full"

COUNT, SIZE = 3000, 10_000
"""Records before the backup, and the bytes of each: a backup and a restoration take many requests."""


class BackupTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = mkdtemp()
        self.addCleanup(shutil.rmtree, self.directory)
        self.place = os.path.join(self.directory, "kept")

    def client(self, cluster: ProcessCluster, user: str = "admin", password: str = "first") -> NebulaClient:
        return NebulaClient(cluster.bootstrap, user=user, password=password)

    def run_and_kill(self, cluster: ProcessCluster, *arguments: str) -> None:
        """Run a command, and kill the leader of what it is about in the middle."""
        password = os.path.join(self.directory, "password")
        with open(password, "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write("first")
        killed = threading.Event()

        def told_once(real):
            def told(self, place, *rest):
                if not killed.is_set() and self.calls > 2:
                    killed.set()
                    cluster.kill(cluster.leader_of(*place))
                self.calls += 1
                return real(self, place, *rest)

            return told

        from nebula.backup.cluster_access import ClusterAccess

        environ = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": password}
        with (
            mock.patch.dict(os.environ, environ),
            mock.patch.object(ClusterAccess, "calls", 0, create=True),
            mock.patch.object(ClusterAccess, "fetch", told_once(ClusterAccess.fetch)),
            mock.patch.object(ClusterAccess, "restore_batches", told_once(ClusterAccess.restore_batches)),
        ):
            ran = nebula("backup", *arguments, "-b", cluster.bootstrap)
        self.assertEqual(ran.code, 0, ran.err)
        self.assertTrue(killed.is_set())

    def test_leaders_are_killed(self) -> None:
        """Broken: after the loss of a cluster something acknowledged before its backup is missing,
        elsewhere, or there twice."""
        with ProcessCluster(3, password="first") as old, self.client(old) as client:
            client.create_topic("orders", 2, 3, {"retention.ms": -1})
            rows = [(str(n), str(n) + "x" * SIZE) for n in range(COUNT)]
            placed = client.publish_many("orders", rows)
            client.set_password("bob", "bob's own")
            client.reset_group("billing", "orders", 1000)
            over = threading.Event()

            def publish() -> None:
                while not over.is_set():
                    client.publish("orders", "more", "more")

            thread = threading.Thread(target=publish)
            thread.start()
            try:
                self.run_and_kill(old, "create", self.place)
            finally:
                over.set()
                thread.join(60)
        with ProcessCluster(3, password="first") as new, self.client(new) as client:
            self.run_and_kill(new, "restore", self.place)
            found = {(each.partition, each.offset): each.value for each in client.consume("orders", until_end=True)}
            for row, at in zip(rows, placed, strict=True):
                self.assertEqual(found.pop((at["partition"], at["offset"])), row[1].encode())
            self.assertEqual(set(found.values()) - {b"more"}, set())
            self.assertEqual(set(client.group_offsets("billing").values()), {1000})
            with self.client(new, "bob", "bob's own") as bob:
                self.assertEqual(len(bob.nodes()), 3)
            with self.client(new, "bob", "another") as stranger:
                self.assertRaises(AuthenticationFailed, stranger.nodes)
