"""Tiered storage in scenes of whole nodes with a simulated bucket."""

import base64
import contextlib
import itertools
import random
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

from twisted.internet.defer import Deferred, gatherResults
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.tiers import cache, deleted_topics, service
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.compaction import filler_batch
from nebula.records.tier_objects import ObjectName, ObjectWriter, TierObject
from nebula.storage import NotLocal
from tests.support.simulator.cluster.bucket import SimulatedBucket
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.tiers import TIERED, TieredScene, set_grace
from tests.support.simulator.cluster.users import User

TIER = "full"

TOPIC = SimpleNamespace(name="t", partitions=1)
NOW_MS = int(EPOCH_S * 1000)


class TierCase(SynchronousTestCase):
    """A cluster with the tiered topic "t". Each record's value begins with its offset."""

    size = 3

    def setUp(self):
        self.scene = self.enterContext(TieredScene(size=self.size))
        self.bucket, self.admin, self.do = self.scene.bucket, self.scene.admin, self.scene.do
        self.times = []
        self.do(set_grace(self.admin, 0))

    def create(self, partitions=1, **configs):
        given = {name.replace("_", "."): value for name, value in configs.items()}
        self.do(self.admin.create_topic("t", partitions, 3, TIERED | given))
        self.times = []

    def configure(self, **configs):
        self.do(self.admin.alter_topic_configs("t", {name.replace("_", "."): value for name, value in configs.items()}))

    def produce(self, count, partition=0):
        """Each record is a batch of about 300 bytes, and timestamps are out of order."""
        for _ in range(count):
            offset = len(self.times)
            self.times.append(NOW_MS + 10 * offset + random.Random(offset).randrange(60))
            value = b"%d " % offset + bytes(230)
            self.do(self.admin.publish("t", None, value, partition=partition, timestamp_ms=self.times[-1]))

    @property
    def leader(self):
        return self.scene.leader_of(TOPIC)

    @property
    def replica(self):
        return self.scene.replica(self.leader.name, TOPIC)

    def replicas(self):
        return [replica for name in self.scene.members if (replica := self.scene.replica(name, TOPIC)) is not None]

    def wait(self, what, reached):
        self.scene.wait(what, reached, every=20)

    def offload(self):
        """Wait until every replica has only its active segment."""
        self.wait("the files are deleted", lambda: [len(replica.log.rows()) for replica in self.replicas()] == [1] * 3)

    def fill(self, count=20, **configs):
        """Produce records that make an object of each segment, and wait until they have left the disks."""
        self.create(**configs)
        self.wait("the store is recorded", lambda: self.leader.node.tiers.health.may_change())
        for _ in range(count):
            self.produce(1)
            self.replica.tier.tick()
            self.scene.wait("the upload has ended", lambda: not self.replica.tier._is_working, every=1)
        self.offload()

    def consume(self, timeout=20.0, **arguments):
        async def read():
            async with await self.admin.consume("t", **arguments) as records:
                found = []
                until = self.scene.clock.now + timeout
                while self.scene.clock.now < until and len(self.times) - 1 not in found:
                    for record in await records.poll(timeout=0.2):
                        self.assertEqual(int(record.value.split()[0]), record.offset)
                        found.append(record.offset)
                return found

        return self.do(read())[0]

    def assert_all_readable(self, start=0):
        self.assertEqual(self.do(self.admin.offsets("t"))[0][0][0], start)
        self.assertEqual(self.consume(), list(range(start, len(self.times))))

    def names(self):
        return [ObjectName.parse(path.rpartition("/")[2]) for path in self.bucket.names()]

    def problems(self, member=None):
        return " ".join(problem["text"] for problem in (member or self.leader).node.health_checks.all())

    def metric(self, name):
        node = self.leader.node
        return sum(
            value for metric, _, value in (*node.tiers.samples(), *node.health_checks.samples()) if metric == name
        )

    def change_leader(self):
        before = self.leader
        before.kill()
        self.wait("another node leads", lambda: self.scene.leads(TOPIC) and len(self.replicas()) == 3)

    def client(self, **settings):
        return User(self.scene, "user", **settings).client

    def error_of(self, awaitable):
        async def caught():
            try:
                await awaitable
            except (ClientError, NotLocal) as error:
                return error

        (error,) = self.do(caught())
        self.assertIsNotNone(error)
        return error


class Reading(TierCase):
    def test_the_log_start_survives_restarts(self):
        """Consumers would lose the records in the bucket when nodes restart."""
        self.fill()
        self.assertGreater(self.replica.local_start, 15)
        for member in self.scene.members.values():
            member.cut_power()
        self.scene.heal()
        self.assert_all_readable()

    def test_a_new_replica_copies_only_the_local_tail(self):
        """Replacing a disk would copy the whole history, or the new replica would hide the history when it leads."""
        self.fill()
        follower = next(member for member in self.scene.members.values() if member is not self.leader)
        follower.wipe()
        self.scene.heal()
        replica = self.scene.replica(follower.name, TOPIC)
        self.assertEqual((replica.log_start, replica.local_start), (0, self.replica.local_start))
        self.assertEqual(self.bucket.requests["get"], 0)
        self.assertRaises(NotLocal, replica.read, 0, 1000)

    def test_lookups_by_time(self):
        """A consumer that starts at a time would skip records in the bucket, or get deleted ones."""
        self.fill(30)
        for start in (0, 7):
            self.do(self.admin.delete_records("t", 0, start))
            for time in range(NOW_MS - 5, max(self.times) + 20, 13):
                later = [
                    (timestamp, offset)
                    for offset, timestamp in enumerate(self.times)
                    if timestamp >= time and offset >= start
                ]
                self.assertEqual(self.do(self.replica.offset_for_time(time)), [later[0] if later else None])

    def test_the_largest_timestamp(self):
        """ListOffsets with MAX_TIMESTAMP would ignore the bucket, or return a deleted record."""
        self.create()
        for time in (1, 9000, 8000, 2):
            self.do(self.admin.publish("t", None, b"x", timestamp_ms=NOW_MS + time))
        self.produce(12)
        self.offload()
        for start, expected in ((0, (NOW_MS + 9000, 1)), (2, (NOW_MS + 8000, 2))):
            self.do(self.admin.delete_records("t", 0, start))
            self.assertEqual(self.do(self.replica.max_timestamp()), [expected])
        self.do(self.admin.delete_records("t", 0, 3))
        self.assertEqual(self.do(self.replica.max_timestamp())[0][0], max(self.times))

    def test_an_open_transaction_holds_back_uploads(self):
        """An object would lack the outcome of its transactions, and aborted records would be visible."""
        self.create()
        writer = self.client(transactional_id="w")

        async def abort():
            with contextlib.suppress(ZeroDivisionError):
                async with writer.transaction():
                    await writer.publish("t", None, b"aborted")
                    for _ in range(12):
                        await self.admin.publish("t", None, b"plain" * 50)
                    await self.scene.operator.pause(3)
                    self.assertEqual((self.names(), self.replica.tier.error), ([], ""))
                    raise ZeroDivisionError
            for _ in range(5):
                await self.admin.publish("t", None, b"plain" * 50)

        async def values(isolation):
            return [
                record.value async for record in await self.client(isolation=isolation).consume("t", until_end=True)
            ]

        self.do(abort())
        self.offload()
        self.scene.run_for(11)  # the replicas forget the transaction
        self.assertEqual(len(self.replica.producers.state.transactions.aborted), 0)
        self.assertEqual(self.do(values("read_committed")), [[b"plain" * 50] * 17])
        self.assertEqual(self.do(values("read_uncommitted"))[0][0], b"aborted")

    def test_share_groups_and_dead_letters(self):
        """A queue would skip jobs that are in the bucket, or their dead letters would be empty."""
        self.fill()
        self.do(self.admin.create_topic("dlq.t", 1, 3, {"errors.deadletterqueue.group.enable": "true"}))
        configs = {"errors.deadletterqueue.topic.name": "dlq.t", "errors.deadletterqueue.copy.record.enable": "true"}
        self.do(self.admin.alter_group_configs("q", configs | {"share.auto.offset.reset": "by_duration:PT1H"}))

        async def work():
            seen = []
            async with await self.admin.consume("t", group="q", protocol="share") as jobs:
                async for job in jobs:
                    seen.append(job.offset)
                    if job.offset == 2:
                        jobs.reject(job)
                    if job.offset == 19:
                        break
            letters = await self.admin.consume("dlq.t")
            return seen, [record.value[:2] for record in await letters.poll(timeout=5)]

        self.assertEqual(self.do(work()), [(list(range(20)), [b"2 "])])

    def test_a_fair_queue(self):
        """A queue whose keys take turns would skip the jobs that are in the bucket, or never read their keys."""
        self.fill()
        self.do(self.admin.publish("t", "quiet", b"20 "))
        self.do(self.admin.alter_group_configs("q", {"nebula.fair.keys": True}))
        seen = []

        async def work():
            options = {"protocol": "share", "timeout": 5}
            await self.admin.run(lambda job: seen.append(job.offset), "t", group="q", **options)

        self.do(work())
        self.assertEqual([each for each in seen if each != 20], list(range(20)))
        self.assertIn(20, seen)

    def test_the_topic_of_the_schema_registry(self):
        """After a restart, no node could load the schemas that are only in the bucket."""
        topic = SimpleNamespace(name="_schemas", partitions=1)
        self.do(self.admin.create_topic("_schemas", 1, 3, TIERED))
        for _ in range(10):
            self.do(self.admin.publish("_schemas", b'{"keytype":"NOOP","magic":0}', None, headers=[("h", bytes(200))]))
        leader = self.scene.leader_of(topic)
        self.wait("files are deleted", lambda: self.scene.replica(leader.name, topic).local_start > 0)
        schemas = leader.node.broker.schemas
        ((batches, _, end),) = self.do(schemas._read_here(schemas.topic.topic_id, 0, True))
        self.assertEqual((read_header(base64.b64decode(batches)).base_offset, end), (0, 10))

    def test_lag_needs_no_download(self):
        """Every scrape of the metrics would download an object for each lagging group."""
        self.fill()
        self.scene.run_for(3)
        ((end, seconds, start),) = self.leader.node.lag.here([("t", 0, 1)])
        self.assertEqual((end, start, self.bucket.requests["get"]), (20, 0, 0))
        self.assertApproximates(seconds, self.scene.clock.now, 0.2)

    def test_more_partitions_than_the_cache_holds(self):
        """A consumer of many partitions would exhaust the memory, starve some of them,
        or download objects many times."""
        self.create(12, segment_bytes="2000")
        for _ in range(7):
            self.do(
                gatherResults(
                    [self.admin.publish("t", None, bytes(230), partition=partition) for partition in range(12)]
                )
            )
        self.wait("all is uploaded", lambda: len(self.names()) == 12)
        self.scene.run_for(3)
        caches = [member.node.tiers._context.cache for member in self.scene.members.values()]
        for chunk_cache in caches:
            chunk_cache._capacity = 2 * cache.MIN_SIZE
        sizes = []

        async def read():
            records = await self.client(partition_fetch_bytes=400).consume("t", until_end=True)
            return [sizes.append(max(cache.size for cache in caches)) async for _ in records]

        self.assertEqual(len(self.do(read())[0]), 12 * 7)
        self.assertEqual((max(sizes), self.bucket.requests["get"]), (2 * cache.MIN_SIZE, 12))


class Failures(TierCase):
    def test_an_outage(self):
        """Producers would stop with the store, records would be dropped,
        or nobody would learn how long the disks last."""
        self.fill()
        for member in self.scene.members.values():
            member.machine.files.capacity = 1 << 30
        self.scene.run_for(11)  # the nodes note their free space
        self.bucket.fault = "refuses"
        logged = self.enterContext(capturedLogs())
        local_start = self.replica.local_start
        for _ in range(3):
            self.produce(10)
            self.scene.run_for(4)
        self.assertEqual(self.replica.local_start, local_start)
        self.assertEqual(self.consume(offset=20), list(range(20, 50)))
        self.assertEqual(self.consume(timeout=3), [])
        self.assertRegex(self.problems(), r"object store has failed for .* the store refuses.* is full in \d+")
        self.assertGreater(self.metric("nebula_tier_disk_full_seconds"), 1000)
        self.assertGreater(self.metric("nebula_tier_pending_bytes"), 8000)
        self.assertGreater(self.metric("nebula_tier_pending_seconds"), 10)
        self.bucket.fault = ""
        self.offload()
        self.assert_all_readable()
        self.assertEqual((self.problems(), self.metric("nebula_tier_pending_seconds")), ("", 0))
        self.scene.run_for(2)
        self.assertRegex(" ".join(map(formatEvent, logged)), "object store fail.* the store refuses.* no longer fail")

    def test_missing_and_corrupt_objects(self):
        """A consumer would skip records that cannot be read, or the replica would be treated as corrupt."""
        self.fill()
        first, missing, corrupt = self.names()[:3]
        paths = self.bucket.names()
        self.scene.tier_rules = False
        del self.bucket.objects[paths[1]]
        self.bucket.objects[paths[2]] = self.bucket.objects[paths[2]].replace(b" \0", b" \1", 1)
        self.assertEqual(self.consume(timeout=12), list(range(first.end)))
        self.assertIn(f"offsets {missing.first} to {missing.end - 1} of t-0 are missing", self.problems())
        self.error_of(self.replica.offset_for_time(max(self.times[: self.replica.local_start])))
        self.do(self.admin.delete_records("t", 0, missing.end))
        self.assertEqual(self.consume(timeout=2), [])
        self.assertIn(f"{corrupt} is corrupt", self.problems())
        self.do(self.admin.delete_records("t", 0, corrupt.end))
        self.assert_all_readable(corrupt.end)
        self.assertEqual(self.problems(), "")

    def test_an_emptied_bucket_moves_no_log_start(self):
        """A store that is briefly the wrong one would make retention give up everything that the right one has."""
        self.fill(retention_bytes="100000")
        self.scene.tier_rules = False
        objects = {name: self.bucket.objects.pop(name) for name in self.bucket.names()}
        self.change_leader()
        self.scene.run_for(4)
        self.assertIn("offsets 0 to", self.problems())
        self.bucket.objects |= objects
        self.assert_all_readable()

    def test_objects_of_another_history(self):
        """After a restore of data directories, the bucket's old records would be served in place of the new ones."""
        self.fill(4)
        (path,) = self.bucket.names()
        self.scene.tier_rules = False
        for end, crc in ((1000, 7), (4, 7)):
            foreign = f"{path.rpartition('/')[0]}/{ObjectName(end, 3, NOW_MS, crc)}"
            self.bucket.store(foreign, b"x")
            (problem,) = self.do(self.leader.node.tiers.check())[0]
            self.assertIn(f"{foreign} is not from the log of t-0", problem)
            self.produce(6)
            self.scene.run_for(3)
            self.assertEqual((self.bucket.names(), self.replica.local_start), ([path, foreign], 3))
            del self.bucket.objects[foreign]
        self.assertEqual(self.do(self.leader.node.tiers.check()), [[]])
        self.offload()
        self.assert_all_readable()

    def test_another_history_that_ends_with_a_transaction(self):
        """A recreated partition with transactions would take the old objects for its own,
        and delete its new records."""
        self.create()
        writer = self.client(transactional_id="w")

        async def commit():
            async with writer.transaction():
                await writer.publish("t", None, b"x")

        self.do(commit())
        self.wait("the marker is committed", lambda: self.replica.high_watermark == 2)
        self.scene.tier_rules = False
        foreign = f"{self.replica.tier.prefix}/{ObjectName(2, 0, NOW_MS, 7)}"
        self.bucket.store(foreign, b"x")
        for end in range(3, 14):
            self.bucket.store(f"{self.replica.tier.prefix}/{ObjectName(end, end - 1, NOW_MS, 7)}", b"x")
        expected = f"{foreign} is not from the log of t-0, and neither are the 11 objects after it"
        self.assertIn(expected, " ".join(self.do(self.leader.node.tiers.check())[0]))

    def test_many_waiting_uploads_are_dropped(self):
        """If hundreds of waiting partitions had nothing to upload any more, as after a topic's deletion,
        all uploads would end."""
        self.create()
        partition = self.replica.tier
        uploads = partition._context.uploads
        running = [Deferred() for _ in range(uploads.limit)]
        for each in running:
            uploads.run(lambda each=each: each)
        for _ in range(1000):
            uploads.run(partition._upload)
        for each in running:
            each.callback(None)
        self.produce(10)
        self.scene.wait("all is uploaded", lambda: (partition.uploaded or 0) > 8, 10)

    def test_a_compaction_ends_during_an_upload(self):
        """A compaction from before the topic was tiered would make a healthy replica look corrupt."""
        self.enterContext(mock.patch("nebula.broker.tiers.partition.READ_BYTES", 1))
        self.create(remote_log_copy_disable="true", local_retention_bytes="-2")
        self.produce(6)
        replica = self.replica
        read = replica.batches_at

        def merged(offset, max_bytes, below):
            batches = read(offset, max_bytes, below)
            return batches._replace(chunks=[filler_batch(0, 2, replica.term)]) if offset == 1 else batches

        with mock.patch.object(type(replica), "batches_at", staticmethod(merged)):
            (writer,) = self.do(replica.tier._assemble(0, 3))
        self.assertEqual((writer.name.first, writer.name.end), (0, 1))

    def test_nodes_with_different_buckets(self):
        """A leader would delete local records that the next leader cannot find."""
        self.create()
        other = next(member for member in self.scene.members.values() if member is not self.leader)
        settings = other.settings
        other.machine.buckets["s3://other"] = SimulatedBucket(self.scene.clock, random.Random(1), "s3://other")
        other.settings = replace(settings, tier="s3://other")
        other.kill()
        self.scene.heal()
        self.produce(10)
        self.scene.run_for(3)
        self.assertEqual(self.names(), [])
        self.assertIn(f"is not that of {other.name}", self.problems())
        other.settings = settings
        other.kill()
        self.offload()

    def test_keys_that_may_not_delete(self):
        """Uploads would stop, and the disks fill up, because expired objects cannot be deleted."""
        self.fill()
        self.bucket.forbidden.add("delete")
        self.do(self.admin.delete_records("t", 0, 10))
        self.scene.run_for(5)
        self.produce(10)
        self.offload()
        self.assertIn("denies access. Uploads and reads continue", self.problems())
        self.assertLess(self.bucket.requests["delete"], 8)
        self.assertIn("denies access", self.do(self.leader.node.tiers.check())[0][0])


class Deleting(TierCase):
    def test_retention_counts_each_offset_once(self):
        """Overlapping objects, or records in both tiers, would make retention delete records that it should keep."""
        self.fill(30, retention_bytes="11000", local_retention_bytes="0")
        folder = self.bucket.names()[0].rpartition("/")[0]
        stored = [TierObject(name, self.bucket.objects[f"{folder}/{name}"]) for name in self.names()]
        for first, other in itertools.pairwise(stored):
            writer = ObjectWriter()
            for batches in (first.read(first.name.first + 1, 1 << 20, 99)[0], other.read(other.name.first, 1, 99)[0]):
                list(writer.add(batches))
            self.bucket.store(f"{folder}/{writer.name}", writer.encode())
        self.change_leader()
        self.scene.run_for(4)
        self.assert_all_readable()
        self.produce(30)
        self.wait("objects are deleted", lambda: self.names()[0].end > 20)
        self.scene.run_for(3)
        self.assertIn(self.replica.log_start, range(10, 26))
        self.assertGreater(self.names()[0].end, self.replica.log_start)
        self.assert_all_readable(self.replica.log_start)

    def test_a_lagging_group_keeps_objects_but_no_files(self):
        """A slow group would lose records that are in the bucket, or would fill the disks."""
        self.fill(10)
        self.do(self.admin.reset_group("slow", "t", 4))
        self.configure(retention_ms="1")
        self.produce(10)
        self.wait("all has left the disks", lambda: self.replica.local_start == 20)
        self.scene.run_for(3)
        self.assertIn(self.replica.log_start, range(5))
        self.assert_all_readable(self.replica.log_start)

    def test_retention_waits_for_the_listing(self):
        """A new leader would take its local start for the log start, and delete the history."""
        self.fill(retention_ms="86400000")
        self.bucket.fault = "refuses"
        self.change_leader()
        self.scene.run_for(4)
        self.bucket.fault = ""
        self.assert_all_readable()

    def test_records_expire_while_the_store_is_down(self):
        """Records beyond their retention would fill the disks during an outage."""
        self.fill(retention_ms="8000")
        self.bucket.fault = "refuses"
        self.produce(10)
        self.wait("all has expired", lambda: self.replica.log_start == 30)
        self.bucket.fault = ""
        self.wait("the objects are deleted", lambda: not self.names())

    def test_a_cut_off_leader_deletes_nothing(self):
        """Objects would be deleted below a log start that the next leader has never heard of."""
        self.fill()
        leader, names = self.leader, set(self.names())
        address = leader.machine.address
        others = [member.machine.address for member in self.scene.members.values() if member is not leader]
        self.scene.network.cuts |= {(address, other) for other in others} | {(other, address) for other in others}
        replica = self.replica
        replica.follow_start(10)
        replica.tier.tick()
        self.scene.run_for(5)
        self.assertEqual(names - set(self.names()), set())

    def test_a_log_start_that_is_not_durable(self):
        """Followers would delete records that were never uploaded, and that the next leader still offers."""
        self.create(remote_log_copy_disable="true", local_retention_bytes="-2")
        self.produce(20)
        leader = self.leader
        with mock.patch.object(type(self.replica.log.beginning), "is_moving", property(lambda it: it is stuck)):
            stuck = self.replica.log.beginning
            self.replica.follow_start(10)
            self.configure(remote_log_copy_disable="false", local_retention_bytes="0")
            self.scene.run_for(4)
            self.assertEqual(self.names()[0].first, 10)
            self.assertEqual([replica.log.start().offset for replica in self.replicas()], [0] * 3)
            leader.kill()
        self.offload()
        self.assert_all_readable()

    def test_a_leaders_start_record_keeps_the_log_start(self):
        """A follower that starts over from a lagging leader would forget a log start that a majority
        has acknowledged."""
        self.fill()
        older = self.replica.log.start_record()
        self.do(self.admin.delete_records("t", 0, 10))
        self.wait("all logs begin there", lambda: {replica.log.log_start for replica in self.replicas()} == {10})
        follower = next(replica for replica in self.replicas() if not replica.leads)
        with mock.patch.object(type(follower.log), "reset", side_effect=ZeroDivisionError) as reset:
            self.assertRaises(ZeroDivisionError, follower._install, older)
        reset.assert_called_once_with(replace(older, visible=10))

    def test_future_timestamps_do_not_keep_files(self):
        """One record from the future would keep a partition's files on the disks."""
        self.create(local_retention_bytes="-1", local_retention_ms="2000")
        self.do(self.admin.publish("t", None, b"x", timestamp_ms=NOW_MS + 3_000_000))
        self.produce(10)
        self.scene.wait("the files are deleted", lambda: self.replica.local_start > 8, 10)

    def test_a_deleted_topic(self):
        """A deleted topic's objects would stay indefinitely, a new topic would read them,
        or another folder would be deleted."""
        self.enterContext(mock.patch.object(deleted_topics, "LATE_UPLOAD_S", 8.0))
        self.enterContext(mock.patch.object(service, "PROBE_S", 2.0))
        self.fill()
        path = self.bucket.names()[0]
        data = self.bucket.objects[path]
        unknown = "/".join([*path.split("/")[:2], "f" * 32, "0", "x"])
        self.bucket.store(unknown, b"")
        self.do(self.admin.delete_topic("t"))
        self.wait("the objects are deleted", lambda: self.bucket.names() == [unknown])
        self.assertEqual([name for name in self.bucket.names("metadata") if name.endswith(".json")], [])
        self.bucket.store(path, data)  # a late upload
        self.fill(5)
        self.assert_all_readable()
        self.wait("the topic is forgotten", lambda: len(self.leader.node.view.state.tiered) == 1)
        self.assertEqual((path in self.bucket.objects, unknown in self.bucket.objects), (False, True))
        self.assertIn("f" * 32 + " belongs to no topic", self.problems())

    def test_pausing_and_switching_off(self):
        """One config change would delete the history without confirmation,
        or a paused topic would lose local records."""
        self.fill()
        start, count = self.replica.local_start, len(self.names())
        refused = self.error_of(self.admin.alter_topic_configs("t", {"remote.storage.enable": "false"}))
        self.assertIn("remote.log.delete.on.disable", str(refused))
        self.configure(remote_log_copy_disable="true", local_retention_bytes="-2")
        self.produce(10)
        self.scene.run_for(3)
        self.assertEqual((self.replica.local_start, len(self.names())), (start, count))
        self.assert_all_readable()
        self.configure(remote_storage_enable="false", remote_log_delete_on_disable="true")
        self.wait("the objects are deleted", lambda: not self.names())
        self.assert_all_readable(start)

    def test_switching_off_after_the_store_is_gone(self):
        """Consumers and retention would wait for the bucket indefinitely,
        and nodes without --tier would always report a problem."""
        self.fill()
        start = self.replica.local_start
        self.bucket.fault = "refuses"
        self.change_leader()
        self.configure(remote_storage_enable="false", remote_log_delete_on_disable="true")
        self.scene.wait(
            "the logs begin later", lambda: {replica.log.log_start for replica in self.replicas()} == {start}, 70
        )
        self.assert_all_readable(start)
        for member in self.scene.members.values():
            member.settings = replace(member.settings, tier="", tier_keys_file="")
            member.kill()
        self.scene.heal()
        self.assertEqual(
            [list(member.node.tiers.health.problems()) for member in self.scene.members.values()], [[]] * 3
        )


class Moving(TierCase):
    size = 4

    def test_a_reassigned_partition(self):
        """Clients would get Raft's membership changes from the bucket, or a new leader would not know the history."""
        self.check_reassignment(empty_offsets=0)

    def test_changes_that_took_offsets(self):
        """If this failed, tiered storage would mishandle the empty offsets that reassignments of earlier releases
        left."""
        with mock.patch("nebula.cluster.state.ClusterState.changes_members_in_markers", return_value=False):
            self.check_reassignment(empty_offsets=3)

    def check_reassignment(self, empty_offsets):
        self.fill(8)
        new = next(int(name[1:]) for name in self.scene.members if self.scene.replica(name, TOPIC) is None)
        others = [number for number in range(1, 5) if number not in (new, int(self.leader.name[1:]))]
        self.do(self.admin.move_replicas({TopicPartition("t", 0): [new, *others]}))
        self.wait("it has moved", lambda: not self.scene.moves(TOPIC) and len(self.replicas()) == 3)
        self.do(self.admin.publish("t", None, bytes(600)))
        self.configure(segment_ms="500")
        self.wait("all is uploaded", lambda: self.replica.local_start == self.replica.high_watermark)

        async def count():
            return len([record async for record in await self.admin.consume("t", until_end=True)])

        self.assertEqual(self.do(count()), [9])
        self.assertFalse(any(b"voters" in data for data in self.bucket.objects.values()))
        self.assertEqual(self.replica.high_watermark, 9 + empty_offsets)
