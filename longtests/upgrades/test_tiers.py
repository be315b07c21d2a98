"""A bucket that release 0.3.0 has filled, through an upgrade, a rollback and the finalization of level 6."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from longtests.s3_server import shared_server
from longtests.upgrades.releases import RELEASES, MixedCluster
from nebula import NebulaClient
from nebula.levels import TIERS
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.cli.running import nebula

TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "local.retention.ms": "1",
    "nebula.tier.upload.ms": "200",
}


class TierUpgradeTests(SynchronousTestCase):
    def test_the_bucket_is_adopted(self) -> None:
        """If this failed, an upgrade would stop uploads, prevent a rollback, or leave the old objects without a description."""
        server = shared_server()
        url = server.new_url()
        store = server.open(url)
        release = next(each for each in RELEASES if each.level == TIERS)
        cluster = MixedCluster(release, 1)
        cluster.add_settings({"TIER": url, "TIER_KEYS_FILE": server.keys_file, "RETENTION_CHECK": "0.2"})
        self.enterContext(cluster)
        client = self.enterContext(NebulaClient(cluster.bootstrap))
        client.create_topic("clicks", 1, 1, TIERED)

        def archive() -> None:
            end = client.publish("clicks", "k", "v")["offset"] + 1
            eventually(
                "the record has left the disk",
                lambda: [row["local_start"] for row in client.report("tier/topics/clicks")["partitions"]] == [end],
            )

        archive()
        for following in (None, release, None):
            cluster.change("n1", following)
            cluster.wait_ready("n1")
            archive()
        self.assertEqual(store.folders(""), ["tiers"])
        before = store.list("tiers")
        self.assertEqual(nebula("upgrade", "--yes", "-b", cluster.bootstrap).code, 0)
        eventually("the bucket has a marker and a description", lambda: len(store.list("metadata")) == 2)
        archive()
        self.assertEqual(store.list("tiers")[: len(before)], before)
        with Broker() as new:
            options = ("--s3-keys-file", server.keys_file, "-b", new.bootstrap, "-c", "remote.storage.enable=false")
            self.assertEqual(nebula("backup", "restore", url, *options).code, 0)
            self.assertEqual(records(new.client(), "clicks"), records(client, "clicks"))
