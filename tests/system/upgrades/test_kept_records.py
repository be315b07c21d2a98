"""The upgrade deletes no record that the latest release has kept, however old the record is."""

import os
import time
from pathlib import Path

from nebula.testing.processes import eventually
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase

TIER = "gate"
ALSO_TESTS = ("broker/upkeep",)

AGE_S = 30 * 86_400
FILL = """
import sys, time
from nebula.client import GiveUp, NebulaClient, Retry

def publish_old(topic, *pairs):
    for key, value in pairs:
        client.publish_later(topic, key, value, timestamp_ms=int((time.time() - int(sys.argv[2])) * 1000))
    client.flush()

def handle(job):
    if job.value == b"letter":
        raise GiveUp("no such customer")
    if job.value == b"waiting" or job.deliveries == 1:
        raise Retry(36000 if job.value == b"waiting" else 0.1)

with NebulaClient(sys.argv[1], timeout=120) as client:
    client.create_topic("customers", 1, configs={"cleanup.policy": "compact"})
    publish_old("customers", ("0", "replaced"), *[(str(each), "x" * 100) for each in range(100)])
    while next(iter(client.consume("customers", until_end=True))).value == b"replaced":
        time.sleep(0.1)
    publish_old("customers", ("1", "new"), ("2", None))  # too little for another compaction

    for name, configs in {"orders": {}, "limited": {"retention.ms": 3600000}, "archive": {"retention.ms": -1}}.items():
        client.create_topic(name, 1, configs=configs)
        client.reset_group("billing", name, 0)
        publish_old(name, ("a", "1"), ("b", "2"))
    client.reset_group("billing", "archive", 2)

    client.create_topic("jobs", 1)
    client.run_jobs(handle, "jobs", group="workers", timeout=0.5)
    publish_old("jobs", (None, "waiting"), (None, "finished"), (None, "letter"))
    client.run_jobs(handle, "jobs", group="workers", timeout=3)
    publish_old("jobs", (None, "unread"))
    client.publish("orders", "c", "3", at=4e9)
"""
COUNTS = {"customers": 102, "orders": 2, "limited": 2, "archive": 2, "jobs": 1, "retry.workers": 1, "jobs-dead": 1}
"""The records of `FILL` that the latest release keeps in each topic."""


class KeptRecordTests(UpgradeCase):
    def setUp(self) -> None:
        self.cluster = MixedCluster(RELEASES[-1], 1)
        self.cluster.add_settings({"RETENTION_CHECK": "0.2"})
        self.enterContext(self.cluster)
        self.admin = self.enterContext(self.client())

    def restart(self, release: Release | None) -> None:
        """Restart the node with a release. Its records are then as old by their arrival as by their timestamps."""
        self.cluster.stop("n1")
        for path in Path(self.cluster.data_dir("n1")).rglob("*"):
            os.utime(path, (time.time() - AGE_S,) * 2)
        self.cluster.releases["n1"] = release
        self.cluster.spawn("n1")
        self.cluster.wait_ready("n1")

    def wait_for_cleaning(self) -> None:
        """Wait until retention and compaction have each made a whole round, which two topics with short limits show."""
        for _round in range(2):
            offset = self.admin.publish("expiring", "k", "v")["offset"]
            self.admin.publish_many("compacted", [("k", "old"), ("k", "new")])
            eventually("retention has run", lambda: self.admin.offsets("expiring")[0][0] > offset, LONG_S)
            eventually("compaction has run", lambda: len(self.records("compacted")) == 1, LONG_S)

    def records(self, topic: str) -> list[tuple[object, ...]]:
        return [(each.offset, each.key, each.value) for each in self.admin.consume(topic, until_end=True)]

    def contents(self) -> dict[str, object]:
        """The cluster's data that is left after the node's background jobs have run."""
        self.wait_for_cleaning()
        return {
            **{topic: self.records(topic) for topic in COUNTS},
            "pending": [self.admin.schedules(topic)[0].pending for topic in ("orders", "retry.workers")],
            "offsets": self.admin.group_offsets("billing"),
        }

    def test_upgrade_and_rollback(self) -> None:
        """If this failed, a changed default would delete replaced values, tombstones, unread records, retries, dead
        letters, schedules or offsets that the latest release keeps."""
        self.admin.create_topic("expiring", 1, configs={"retention.ms": 1})
        self.admin.create_topic("compacted", 1, configs={"cleanup.policy": "compact", "max.compaction.lag.ms": 1})
        run(RELEASES[-1], FILL, self.cluster.bootstrap, str(AGE_S))
        self.restart(RELEASES[-1])
        kept = self.contents()
        self.assertEqual({topic: len(kept[topic]) for topic in COUNTS}, COUNTS)
        self.assertEqual((kept["pending"], len(kept["offsets"])), ([1, 1], 3))
        for release in (None, RELEASES[-1], None):
            self.restart(release)
            self.assertEqual(self.contents(), kept)
        self.finish()
        self.assertEqual(self.contents(), kept)
        ran = []
        self.admin.run_jobs(lambda job: ran.append(job.value), "jobs", group="workers", timeout=2)
        self.assertEqual(ran, [b"unread"])
        self.assertEqual(self.contents(), kept)
