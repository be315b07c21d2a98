"""A release moves a queue's partition while jobs wait for their retries.
The checkout finds the records and the jobs in that release's data directories, in its backup and in its bucket."""

import json
import threading
from functools import partial
from pathlib import Path

from nebula import NebulaClient
from nebula.client import Message
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.cli.running import SCRIPT, nebula
from tests.support.s3_server import shared_server
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.test_tiers import TIERED
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase

TIER = "full"
NEEDS = ("s3",)
ALSO_TESTS = ("backup", "broker/retries")

BACKUPS, DELAYED_RELEASES, SHARE_SPANS, TIER_METADATA, RETRY_TOPICS, MOVES_WITHOUT_OFFSETS = 3, 4, 5, 6, 7, 9
"""The levels of the first releases with these features."""
WAITING = [b"b", b"d"]
POSTPONE = """
import json, sys, threading
from nebula.client import NebulaClient, Retry

seen, stop = [], threading.Event()

def send(job):
    seen.append(job.value.decode())
    if len(seen) == 4:
        threading.Timer(1, stop.set).start()
    if job.value in (b"b", b"d"):
        raise Retry(15)

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    client.run(send, "mails", group="mailers", protocol="share", stop=stop)
print(json.dumps(sorted(seen)))
"""
"""A pause above 10 s, so that a worker of 0.6.0 stores it in the retry topic. Earlier ones delay the job."""
DELAY = """
import json, sys
from nebula.client import NebulaClient

seen = []
with NebulaClient.at(sys.argv[1], timeout=120) as client:
    with client.consume("mails", group="mailers", protocol="share") as jobs:
        while len(seen) < 4:
            seen.append((job := next(jobs)).value.decode())
            if job.value in (b"b", b"d"):
                jobs.release(job, delay=15)
        jobs.commit()
print(json.dumps(sorted(seen)))
"""
"""A program that delays jobs in a loop, for the releases before 0.5.0."""


class MovedQueueTests(UpgradeCase):
    def fill(self, release: Release) -> None:
        """Store four jobs, let a group read them, move their partition, and postpone two. Move a tiered topic too."""
        topics = {"mails": {}, "clicks": TIERED} if release.level >= TIER_METADATA else {"mails": {}}
        with self.client() as client:
            for name, configs in topics.items():
                client.create_topic(name, 1, 1, configs)
                client.publish_many(name, [(None, each) for each in "abcd"])
                self.move(client, name)
                has_taken_offsets = client.offsets(name)[0][1] > 4
                self.assertEqual(has_taken_offsets, release.level < MOVES_WITHOUT_OFFSETS)
            client.reset_group("archive", "mails", 4)
            if "clicks" in topics:
                end = client.publish("clicks", None, "after the move")["offset"] + 1
                leader = client.describe_topic("clicks", offsets=False).partitions[0].leader
                status = partial(client.report, "tier/topics/clicks", node=leader)
                eventually("the clicks have left the disk", lambda: status()["partitions"][0]["local_start"] == end)
            self.before = {name: records(client, name) for name in topics}
            if release.level >= DELAYED_RELEASES:
                client.alter_group_configs("mailers", {"share.auto.offset.reset": "earliest"})
                program = POSTPONE if release.level >= RETRY_TOPICS else DELAY
                self.assertEqual(json.loads(run(release, program, self.cluster.bootstrap)), [*"abcd"])

    def move(self, client: NebulaClient, topic: str) -> None:
        def replicas() -> list[int]:
            return list(client.describe_topic(topic, offsets=False).partitions[0].replicas)

        target = min({each.id for each in client.nodes()}.difference(replicas()))
        client.move_replicas({TopicPartition(topic, 0): [target]})
        eventually("the partition has moved", lambda: replicas() == [target] and not client.moving(), LONG_S)

    def assert_records(self, client: NebulaClient, *topics: str) -> None:
        for name in topics or self.before:
            self.assertEqual(records(client, name), self.before[name])

    def assert_retries_run(self, client: NebulaClient) -> None:
        done, stop = [], threading.Event()

        def send(job: Message) -> None:
            done.append(job.value)
            if len(done) == len(WAITING):
                stop.set()

        client.run_jobs(send, "mails", group="mailers", stop=stop, timeout=LONG_S)
        client.run_jobs(send, "mails", group="mailers", timeout=2)  # no job is left, but perhaps a transaction marker
        self.assertEqual(sorted(done), WAITING)

    def restored(self, *arguments: str) -> NebulaClient:
        """A client of a new broker with the restored backup or bucket."""
        new = self.enterContext(Broker())
        done = nebula("backup", "restore", *arguments, "-b", new.bootstrap, "-c", "remote.storage.enable=false")
        self.assertEqual(done.code, 0, done.err)
        return new.client()

    def check_upgraded(self, release: Release) -> None:
        """Check the data directories, and that a further move takes no offset."""
        with self.client() as client:
            self.assertEqual([row.lag for row in client.group_lag("archive")], [0])
            offsets = client.offsets("mails")
            self.move(client, "mails")
            self.assertEqual(client.offsets("mails"), offsets)
            self.assert_records(client)
            if release.level >= DELAYED_RELEASES:
                self.assert_retries_run(client)
                self.assertEqual([row.lag for row in client.group_lag("mailers") if row.lag], [])

    def check(self, release: Release) -> None:
        server = shared_server()
        self.cluster, bucket = MixedCluster(release), server.new_url()
        if release.level >= TIER_METADATA:
            self.cluster.add_settings({"TIER": bucket, "TIER_KEYS_FILE": server.keys_file, "RETENTION_CHECK": "0.2"})
        with self.cluster as cluster:
            self.fill(release)
            backup = str(Path(cluster.directory, "kept"))
            if release.level >= BACKUPS:
                run(release, SCRIPT, "backup", "create", backup, "-b", cluster.bootstrap)
            for name in cluster.names:
                cluster.stop(name)
                cluster.releases[name] = None
            if release.level >= TIER_METADATA:
                self.assert_records(self.restored(bucket, "--tier-only", "--s3-keys-file", server.keys_file), "clicks")
            cluster.start()
            self.finish()
            self.check_upgraded(release)
            if release.level >= BACKUPS:
                self.assert_records(client := self.restored(backup))
                if release.level >= SHARE_SPANS:
                    self.assert_retries_run(client)

    def test_latest_release(self) -> None:
        """If this failed, an upgrade or a restore would lose records or waiting retries, or repeat finished jobs."""
        self.check(RELEASES[-1])

    def test_earlier_releases(self) -> None:
        """If this failed, an upgrade that skips releases would lose records or delayed jobs of a moved partition."""
        for release in RELEASES[:-1]:
            self.check(release)
