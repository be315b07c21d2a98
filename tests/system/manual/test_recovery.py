"""The runbooks for a lost disk, a lost majority, restores, an upgrade and its way back, as printed.
`doctor` follows each."""

import os
import shutil

from nebula.backup.cluster_access import ClusterAccess, StoredOffset
from nebula.backup.making import BackupWriter
from nebula.backup.places import place_at
from nebula.client import NebulaClient
from nebula.testing import Broker
from nebula.testing.processes import START_S, ClusterFailed, ProcessCluster, eventually
from tests.backup.test_backup import records
from tests.cli.running import SCRIPT, nebula
from tests.system.manual.manual import Block, commands
from tests.system.manual.test_scaling import HEALTHY, PARTITIONS, RunbookCase, steps
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run

TIER = "full"
NEEDS = ("curl",)
ALSO_TESTS = ("backup",)

COMMITTED = 7


class RecoveryCase(RunbookCase):
    def fill(self) -> None:
        """A topic with a config, records, and a group."""
        with self.client() as client:
            client.create_topic("orders", PARTITIONS, configs={"retention.ms": -1})
            self.publish()
            client.reset_group("billing", "orders", COMMITTED)

    def assert_recovered(self, rounds: int) -> None:
        """Check `doctor`, and that the cluster has what `fill` and so many calls of `publish` wrote."""
        self.assert_doctor(HEALTHY)
        self.assert_records(rounds)
        with self.client() as client:
            self.assertEqual(list(client.group_offsets("billing").values()), [COMMITTED] * PARTITIONS)
            self.assertEqual(client.topic_configs("orders")["retention.ms"].value, "-1")

    def observe(self, block: Block) -> None:
        """Run commands that change nothing until they print what the manual shows:
        nodes need a moment to notice a failure."""
        failures: list[AssertionError] = []

        def printed() -> bool:
            try:
                self.terminal.play(block)
            except AssertionError as failed:
                failures.append(failed)
                return False
            return True

        try:
            eventually("the manual's output", printed, START_S)
        except ClusterFailed:
            raise failures[-1] from None


class DisasterTests(RecoveryCase):
    def new_cluster(self, old: ProcessCluster) -> ProcessCluster:
        """Stop all nodes, and start three new ones."""
        for name in old.names:
            old.kill(name)
        new = self.enterContext(ProcessCluster(3, settings={"OFFSETS_PARTITIONS": "1"}))
        self.bootstrap = self.terminal.environ["NEBULA_BROKERS"] = new.bootstrap
        return new

    def replace_a_disk(self, cluster: ProcessCluster) -> None:
        down, replaced = steps("troubleshooting.md", "A node is down")
        cluster.kill("n2")
        self.observe(down)
        self.publish()
        cluster.wipe("n2")
        cluster.restart("n2")
        self.observe(replaced)

    def restore_the_directories(self, cluster: ProcessCluster) -> None:
        for name in cluster.names:
            cluster.stop(name)
        for name in cluster.names:
            copy = shutil.copytree(cluster.data_dir(name), f"{cluster.data_dir(name)}.copy")
            cluster.wipe(name)
            os.rename(copy, cluster.data_dir(name))
            cluster.spawn(name)
        self.observe(*steps("recovery.md", "Restore copies of the data directories"))

    def test_from_one_disk_to_all(self) -> None:
        """If this failed, a runbook for lost disks would lose records, configs or offsets,
        or `doctor` would be wrong after it."""
        cluster = self.three_nodes()
        self.fill()
        self.replace_a_disk(cluster)
        self.assert_recovered(2)
        (create,) = steps("backup.md", "Create a backup")
        (restore,) = steps("backup.md", "Restore a backup")
        self.terminal.play(create)
        self.publish()
        self.restore_the_directories(cluster)
        self.assert_recovered(3)

        stopped, rescue = steps("recovery.md", "Two of three disks are lost")
        for name in ("n2", "n3"):
            cluster.kill(name)
        for name in ("n2", "n3"):
            cluster.wipe(name)
            cluster.spawn(name)
        self.observe(stopped)
        self.assertNotIn("Everything works", self.terminal.run(["nebula", "doctor"], any_exit=True))
        cluster = self.new_cluster(cluster)
        self.terminal.play(rescue)
        self.assert_recovered(3)

        self.new_cluster(cluster)
        self.terminal.play(Block("sh", restore.text.replace("192.0.2.21:7001", self.bootstrap)))
        self.assert_recovered(2)

    def test_backups_while_a_partition_is_lost(self) -> None:
        """If this failed, a lost partition would stop all backups,
        or be mixed up with its recreated successor in them."""
        cluster = self.three_nodes()
        location = str(self.terminal.folder / "kept")
        with self.client() as client:
            client.create_topic("scratch", 3, 1)
        self.publish("scratch", 3)
        self.assertEqual(nebula("backup", "create", location, "-b", self.bootstrap).code, 0)
        self.publish("scratch", 3)
        lost = cluster.leader_of("scratch", 0)
        cluster.kill(lost)
        cluster.wipe(lost)
        cluster.restart(lost)
        with NebulaClient(self.bootstrap, timeout=5) as client:
            making = BackupWriter(ClusterAccess(client), place_at(location))
            making.read_metadata()
        self.assertEqual(making.catalog.incomplete, [["scratch", "scratch-0 from offset 20 on (it has no leader)"]])
        self.assertEqual(making.catalog.topics["scratch"].partitions, [(0, 20), (0, 40), (0, 40)])
        self.observe(*steps("recovery.md", "The only replica is lost"))
        self.publish("scratch", 3)
        self.publish("scratch", 1)
        result = nebula("backup", "create", location, "-b", self.bootstrap)
        self.assertEqual(
            (result.code, "except scratch-0 from offset 20 on (the cluster has lost" in result.err),
            (1, True),
            result.err,
        )


class UpgradeTests(RecoveryCase):
    def change(self, cluster: MixedCluster, name: str, release: Release | None) -> None:
        """Restart a node with another release, and wait for its /readyz."""
        cluster.change(name, release)
        page = f"http://127.0.0.1:{cluster.port(name) + 3000}/readyz"
        eventually("readiness", lambda: self.terminal.run(["curl", "-s", page], any_exit=True) == "ready\n", START_S)

    def upgrade_one_and_roll_back(self, previous: Release) -> MixedCluster:
        """Start a cluster of a release, upgrade its first node, and roll that node back."""
        cluster = self.enterContext(MixedCluster(previous))
        self.bootstrap = self.terminal.environ["NEBULA_BROKERS"] = cluster.bootstrap
        self.fill()
        after_first, _after_last = steps("upgrades.md", "Rolling upgrades and rollback")
        self.change(cluster, "n1", None)
        self.observe(after_first)
        self.publish()
        self.change(cluster, "n1", previous)
        self.assert_recovered(2)
        return cluster

    def test_upgrade_and_roll_back(self) -> None:
        """If this failed, the manual's steps would lose records,
        or `doctor` would be wrong about an upgrade or after its way back."""
        cluster = self.upgrade_one_and_roll_back(RELEASES[-1])
        _after_first, after_last = steps("upgrades.md", "Rolling upgrades and rollback")
        (_doctor, unfinished), (finalize, finalized) = commands(after_last)
        for name in cluster.names:
            self.change(cluster, name, None)
        self.assert_doctor(*unfinished)
        self.terminal.type(finalize, finalized)
        self.publish()
        self.assert_recovered(3)

    def test_backups_of_earlier_releases(self) -> None:
        """If this failed, the backup that somebody made before an upgrade could not be restored or
        continued after it."""
        for release in (each for each in RELEASES if each.level >= 3):
            location = str(self.terminal.folder / release.commit)
            with Broker() as old, Broker() as new:
                self.bootstrap = old.bootstrap
                self.fill()
                # A group that only resets have used is new in level 7, and needs a catalog of form 3.
                offsets = old.client().group_offsets("billing")
                ClusterAccess(old.client()).commit(
                    "billing", {tp: StoredOffset(offset, "") for tp, offset in offsets.items()}
                )
                ClusterAccess(old.client()).set_share_offsets(
                    "workers", dict.fromkeys(old.client().group_offsets("billing"), 3)
                )
                run(release, SCRIPT, "backup", "create", location, "-b", old.bootstrap)
                self.assertEqual(nebula("backup", "restore", location, "-b", new.bootstrap).code, 0)
                self.assertEqual(records(new.client(), "orders"), records(old.client(), "orders"))
                for group in ("billing", "workers"):
                    self.assertEqual(new.client().group_lag(group), old.client().group_lag(group))
                self.assertIn(", 0 of them new", nebula("backup", "create", location, "-b", old.bootstrap).err)
                run(release, SCRIPT, "backup", "check", location)
