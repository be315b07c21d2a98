"""A release moves a queue's partition while jobs wait for their retries.
The checkout finds the records and the jobs in that release's data directories, in its backup and in its bucket."""

import json
import threading
from ast import literal_eval
from pathlib import Path

from nebula import NebulaClient
from nebula.client import Message
from nebula.testing import Broker
from tests.backup.test_backup import records
from tests.cli.running import SCRIPT, nebula
from tests.support.s3_server import shared_server
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, of_level, run
from tests.system.upgrades.test_tiers import ARCHIVE, TIERED
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase, records_read_by

TIER = "full"
NEEDS = ("s3",)
ALSO_TESTS = ("backup", "broker/retries")

BACKUPS, DELAYED_RELEASES, SHARE_SPANS, TIER_METADATA, RETRY_TOPICS, MOVES_WITHOUT_OFFSETS = 3, 4, 5, 6, 7, 9
"""The levels of the first releases with these features."""
MOVING_CLIENT = 2
"""The level of the first release whose client can move a partition."""
WAITING = [b"b", b"d"]
CREATE = """
import json, sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    client.create_topic(sys.argv[2], 1, 1, json.loads(sys.argv[3]))
    client.publish_many(sys.argv[2], [(None, each) for each in "abcd"])
"""
MOVE = """
import sys, time
from nebula.client import NebulaClient
from nebula.model import TopicPartition

brokers, topic = sys.argv[1:]

def replicas():
    return list(client.describe_topic(topic, offsets=False).partitions[0].replicas)

with NebulaClient.at(brokers, timeout=120) as client:
    before = client.offsets(topic)[0]
    target = min({each.id for each in client.nodes()}.difference(replicas()))
    client.move_replicas({TopicPartition(topic, 0): [target]})
    while replicas() != [target] or client.moving():
        time.sleep(0.1)
    print(client.offsets(topic)[0] != before)
"""
"""Moves a topic's partition to another node, and prints whether that has changed its offsets."""
PREPARE_GROUPS = f"""
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    client.reset_group("archive", "mails", 4)
    if int(sys.argv[2]) >= {DELAYED_RELEASES}:
        client.alter_group_configs("mailers", {{"share.auto.offset.reset": "earliest"}})
"""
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
        brokers = self.cluster.bootstrap
        for name, configs in topics.items():
            run(release, CREATE, brokers, name, json.dumps(configs))
            has_taken_offsets = self.move(of_level(max(release.level, MOVING_CLIENT)), name)
            self.assertEqual(has_taken_offsets, release.level < MOVES_WITHOUT_OFFSETS)
        run(release, PREPARE_GROUPS, brokers, str(release.level))
        if "clicks" in topics:
            run(release, ARCHIVE, brokers, seconds=LONG_S)
        self.before = {name: records_read_by(release, brokers, name) for name in topics}
        if release.level >= DELAYED_RELEASES:
            program = POSTPONE if release.level >= RETRY_TOPICS else DELAY
            self.assertEqual(json.loads(run(release, program, brokers)), [*"abcd"])

    def move(self, release: Release | None, topic: str) -> bool:
        """Move a partition with the client of a release, and return whether that has taken offsets."""
        return literal_eval(run(release, MOVE, self.cluster.bootstrap, topic, seconds=LONG_S))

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
            self.assertFalse(self.move(None, "mails"))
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
