"""A bucket that an earlier release has filled, through an upgrade, a rollback and the finalization."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.cli.running import SCRIPT, nebula
from tests.support.s3_server import shared_server
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, of_level, run
from tests.system.upgrades.upgrade_case import LONG_S, records_read_by

TIER = "full"
NEEDS = ("s3",)
ALSO_TESTS = ("broker/tiers",)

TIER_ONLY = 10
"""The level of the first release that needs `--tier-only` to restore without a backup."""
TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "local.retention.ms": "1",
    "nebula.tier.upload.ms": "200",
}
ARCHIVE = f"""
import sys, time
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    if "clicks" not in client.topics():
        client.create_topic("clicks", 1, 1, {TIERED})
    end = client.publish("clicks", "k", "v")["offset"] + 1
    leader = client.describe_topic("clicks", offsets=False).partitions[0].leader
    while [row["local_start"] for row in client.report("tier/topics/clicks", node=leader)["partitions"]] != [end]:
        time.sleep(0.1)
"""
"""Publishes a record to a tiered topic, and waits until it has left the disk."""


class TierUpgradeTests(SynchronousTestCase):
    def start(self, release: Release) -> None:
        """Start a node of a release, which moves a record to a new bucket."""
        self.release = release
        self.server = shared_server()
        self.url = self.server.new_url()
        self.store = self.server.open(self.url)
        self.cluster = MixedCluster(release, 1)
        self.cluster.add_settings({"TIER": self.url, "TIER_KEYS_FILE": self.server.keys_file, "RETENTION_CHECK": "0.2"})
        self.enterContext(self.cluster)
        self.archive()

    def archive(self) -> None:
        run(self.cluster.releases["n1"], ARCHIVE, self.cluster.bootstrap, seconds=LONG_S)

    def change(self, *releases: Release | None) -> None:
        """Run the node with each release in turn, and archive a record with each."""
        for release in releases:
            self.cluster.change("n1", release)
            self.cluster.wait_ready("n1")
            self.archive()

    def metadata(self) -> list[str]:
        """The names of the ID object and the description, as soon as the bucket has both."""

        def names() -> list[str]:
            return [each.name for each in self.store.list("metadata") if not each.name.endswith("/lease")]

        eventually("the bucket has an ID object and a description", lambda: len(names()) == 2)
        return names()

    def finalize(self) -> None:
        """Finalize the upgrade, and check that uploads continue and leave the earlier objects unchanged."""
        before = self.store.list("tiers")
        self.assertEqual(nebula("upgrade", "--yes", "-b", self.cluster.bootstrap).code, 0)
        advice = nebula("doctor", "-b", self.cluster.bootstrap).out
        self.assertEqual("`nebula tier grace 1d -b " in advice, self.release.level < 7, advice)
        self.metadata()
        self.archive()
        self.assertEqual(self.store.list("tiers")[: len(before)], before)

    def assert_restorable(self, release: Release | None) -> None:
        """Check that the command of a release restores all records from the bucket alone."""
        with Broker() as new:
            options = (
                "--s3-keys-file",
                self.server.keys_file,
                "-b",
                new.bootstrap,
                "-c",
                "remote.storage.enable=false",
            )
            flags = ["--tier-only"] if release is None or release.level >= TIER_ONLY else []
            run(release, SCRIPT, "backup", "restore", self.url, *options, *flags)
            stored = records_read_by(self.cluster.releases["n1"], self.cluster.bootstrap, "clicks")
            self.assertEqual(records(new.client(), "clicks"), stored)

    def test_the_bucket_is_adopted(self) -> None:
        """If this failed, an upgrade from 0.3.0 would stop uploads, or leave the old objects without a description."""
        release = of_level(5)
        self.start(release)
        self.assertEqual(self.store.folders(""), ["tiers"])
        self.change(None)
        self.finalize()
        self.assert_restorable(None)

    def test_the_id_object_and_description_are_kept(self) -> None:
        """If this failed, the checkout would refuse a bucket of 0.4.0 to 0.7.0, or could not restore from it."""
        for level in 6, 7, 8, 9:
            self.upgrade(of_level(level))

    def test_a_bucket_of_the_latest_release(self) -> None:
        """If this failed, the checkout and the latest release could not continue or restore each other's buckets."""
        self.upgrade(RELEASES[-1], RELEASES[-1], None)

    def upgrade(self, release: Release, *later: Release | None) -> None:
        self.start(release)
        metadata = self.metadata()
        self.assert_restorable(None)
        self.change(None)
        self.assert_restorable(release)
        self.change(*later)
        self.finalize()
        self.assertEqual(self.metadata(), metadata)
        self.assert_restorable(None)
