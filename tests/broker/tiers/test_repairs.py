"""Tiered storage with an operator's mistakes and with lost objects, in scenes of whole nodes."""

import json
import random
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest import mock

from nebula.broker.replicas.replica import Replica
from nebula.broker.tiers import deleted_topics, service
from nebula.broker.tiers.partition import TieredPartition
from nebula.broker.tiers.store import TierStore
from nebula.cluster.state import ClusterState
from nebula.records.tier_metadata import DESCRIBE_UPLOADS_S, PartitionDescription
from nebula.records.tier_objects import ObjectName, ObjectWriter
from nebula.storage import NotLocal
from tests.broker.tiers.test_rules import NOW_MS, TierCase
from tests.support.simulator.cluster.bucket import URL, SimulatedBucket
from tests.support.simulator.cluster.tiers import set_grace

TIER = "full"


class RepairCase(TierCase):
    def other_store(self, url, members):
        """Restart nodes with an empty store at this URL."""
        other = SimulatedBucket(self.scene.clock, random.Random(1), url)
        self.restart_with(other, members)
        return other

    def restart_with(self, bucket, members):
        for member in members:
            member.machine.buckets[bucket.url] = bucket
            member.settings = replace(member.settings, tier=bucket.url)
            member.kill()
        self.scene.heal()

    @property
    def members(self):
        return list(self.scene.members.values())

    def order(self, name, *value):
        return self.admin.order(self.leader.node.view.my_id, name, json.dumps(value))

    def advice(self):
        return " ".join(
            f"{problem['text']} {problem['todo']}"
            for member in self.members
            for problem in member.node.health_checks.all()
        )

    def check(self):
        return " ".join(self.do(self.leader.node.tiers.check())[0])

    def local_starts(self):
        return [replica.log.start().offset for replica in self.replicas()]


class TheStore(RepairCase):
    def test_a_mistyped_prefix_and_a_move(self):
        """A typing error would split the log and bring advice to delete the history,
        or a copied bucket could not be used."""
        self.fill(8)
        starts = self.local_starts()
        other = self.other_store("s3://bucket/nebul", self.members)
        self.produce(8)
        self.scene.run_for(4)
        self.assertEqual((other.objects, self.local_starts()), ({}, starts))
        self.assertIn(f"The cluster's bucket is {URL}", self.advice())
        self.assertNotRegex(self.advice(), "trim|skip|missing")
        self.assertEqual(self.do(self.leader.node.tiers.check_report())[0]["missing"], ["t-0"])

        self.scene.tier_rules = False
        other.objects |= self.bucket.objects
        other.modified_ms |= self.bucket.modified_ms
        self.assertEqual(self.do(self.leader.node.tiers.check_report())[0]["missing"], [])
        self.assertEqual(other.names(), self.bucket.names())
        self.do(self.order("tier-adopt"))
        self.offload()
        self.assert_all_readable()
        self.assertEqual(self.advice(), "")
        state = self.leader.node.view.state
        self.assertEqual(ClusterState.decode(state.encode()).tier_store, state.tier_store)

    def test_an_invalid_keys_file_before_the_first_topic(self):
        """The check would pass with the previous keys, although the node could not restart with its keys file."""
        tiers = self.members[0].node.tiers
        self.assertEqual(self.do(tiers.check())[0], [])
        tiers._context.store.bucket.keys_error = "s3.env has no secret key"
        (problem,) = self.do(tiers.check())[0]
        self.assertIn("still uses its previous keys: s3.env has no secret key", problem)

    def test_one_node_with_another_endpoint(self):
        """That node would upload to its own store, and all replicas would delete their files."""
        other = self.other_store(URL, self.members[:1])
        self.create()
        self.produce(8)
        self.scene.run_for(4)
        self.assertEqual((other.names(), self.names(), self.local_starts()), ([], [], [0] * 3))
        self.assertIn("the endpoints differ", self.advice())
        self.assertIn("the endpoints differ", str(self.error_of(self.order("tier-adopt"))))
        self.restart_with(self.bucket, self.members[:1])
        self.offload()
        self.assertEqual(self.advice(), "")

    def test_the_endpoint_changes_while_a_node_runs(self):
        """An object that went to another store would count as uploaded,
        and its records would be deleted from the disks."""
        self.fill(8)
        starts = self.local_starts()
        client = self.leader.node.tiers._context.store.bucket
        client._bucket = SimulatedBucket(self.scene.clock, random.Random(1))
        self.produce(8)
        self.scene.run_for(4)
        self.assertEqual(self.local_starts(), starts)
        self.assertIn(f"The store of {self.leader.name} is not the cluster's", self.advice())
        client._bucket = self.bucket
        self.offload()
        self.assert_all_readable()

    def test_nothing_is_deleted_in_another_store(self):
        """After a change of the endpoint, retention would delete objects in a store that does not have the
        cluster's ID object."""
        self.fill(8)
        other = SimulatedBucket(self.scene.clock, random.Random(1))
        for name in self.bucket.names():
            other.store(name, self.bucket.objects[name])
        self.do(set_grace(self.admin, 4))  # so that the deletion is the first request to the other store
        self.do(self.admin.delete_records("t", 0, 8))
        self.scene.run_for(2)
        self.leader.node.tiers._context.store.bucket._bucket = other
        self.wait("the store is refused", lambda: "is not the cluster's" in self.advice())
        self.scene.run_for(4)
        self.assertEqual(other.names(), self.bucket.names())

    def test_a_bucket_from_before_the_id_object(self):
        """An upgraded cluster would stop uploading, or would record a mistyped prefix as its bucket."""
        self.fill(8)
        objects = {name: self.bucket.objects[name] for name in self.bucket.names()}
        self.bucket.objects.clear()
        self.scene.tier_rules = False
        for member in self.members:
            member.node.view.state.tier_store = None
        self.wait("the store is refused", lambda: "lacks the records" in self.advice())
        self.bucket.objects |= objects
        self.produce(8)
        self.offload()
        self.assertEqual(self.leader.node.view.state.tier_store.url, URL)
        self.assert_all_readable()

    def test_the_description(self):
        """A restore from the bucket would lack the topic's name or configs, would take deleted records for lost ones,
        or would miss the loss of the newest objects."""
        self.fill(8, retention_ms="-1")
        (path,) = (name for name in self.bucket.names("metadata") if name.endswith("/0.json"))
        at_deletion = []
        self.bucket.on_delete = lambda _name: at_deletion.append(PartitionDescription.decode(self.bucket.objects[path]))
        writes = self.bucket.requests["put metadata"]
        self.produce(8)
        self.offload()
        self.scene.run_for(DESCRIBE_UPLOADS_S + 1)
        self.assertEqual(PartitionDescription.decode(self.bucket.objects[path]).uploaded, self.names()[-1].end)
        self.assertIn(self.bucket.requests["put metadata"] - writes, (1, 2))
        self.do(self.admin.delete_records("t", 0, 7))
        self.wait("an object is deleted", lambda: at_deletion)
        description = at_deletion[0]
        self.assertEqual(
            (description.topic, description.partitions, description.replicas, description.log_start), ("t", 1, 3, 7)
        )
        self.assertEqual((description.configs["retention.ms"], description.uploaded), ("-1", self.names()[-1].end))

    def test_threads_get_only_values(self):
        """A thread that reads a replica takes the fast path's progress while the reactor uses it,
        and the node aborts."""
        values, request = [], TierStore.request

        def parts(value):
            if isinstance(value, partial):
                return [value.func, *value.args]
            if isinstance(value, ObjectWriter):
                return list(vars(value).values())
            if callable(value):
                cells = getattr(value, "__closure__", None) or ()
                return [getattr(value, "__self__", None), *(cell.cell_contents for cell in cells)]
            return list(value) if isinstance(value, list | tuple | set) else []

        def note(value):
            values.append(value)
            for part in parts(value):
                note(part)

        def noted(store, operation, work):
            note(work)
            return request(store, operation, work)

        self.enterContext(mock.patch.object(TierStore, "request", noted))
        self.fill(8)
        self.assert_all_readable()
        self.do(self.admin.delete_records("t", 0, 7))
        self.check()
        kinds = {type(value) for value in values if type(value).__module__.startswith("nebula")}
        self.assertEqual(
            {kind.__name__ for kind in kinds} - {"Header"}, {"ObjectWriter", "ObjectName", "PartitionDescription"}
        )
        self.assertFalse(any(isinstance(value, Replica | TieredPartition | memoryview) for value in values))


class Losses(RepairCase):
    def test_skipping_lost_objects(self):
        """One lost object would cost all records before it, or intact records could be given up by mistake."""
        self.fill()
        _, missing, _, corrupt = self.names()[:4]
        paths, starts = self.bucket.names(), self.local_starts()
        self.scene.tier_rules = False
        self.bucket.objects[paths[1]] = b""
        self.bucket.objects[paths[3]] = b"corrupt"
        self.assertIn(f"`nebula tier skip t 0 {missing.first}`", self.check())
        self.produce(8)
        lists = self.bucket.requests["list"]
        self.assertEqual(self.consume(timeout=4), list(range(missing.first)))
        self.assertLessEqual(self.bucket.requests["list"], lists + 1)
        self.assertEqual(self.local_starts(), starts)
        for offset, expected in ((0, "is intact"), (27, "is not among"), ("x", "JSON list")):
            self.assertIn(expected, str(self.error_of(self.order("tier-skip", "t", 0, offset))))
        for name in (missing, corrupt):
            self.do(self.order("tier-skip", "t", 0, name.first))
        self.change_leader()
        self.offload()
        lost = {*range(missing.first, missing.end), *range(corrupt.first, corrupt.end)}
        self.assertEqual(self.consume(), [offset for offset in range(28) if offset not in lost])
        self.assertEqual(self.check(), "")

    def test_an_object_that_cannot_be_downloaded(self):
        """Successful listings would hide the failure from `doctor` and `tier check`,
        or it would be reported indefinitely."""
        self.fill(8)
        self.bucket.forbidden.add(("get", self.bucket.names()[0]))
        self.assertIn("t-0 could not be checked", self.check())
        self.scene.run_for(8)
        self.assertIn("denies access. Consumers of t-0 wait there", self.advice())
        for _ in range(2):  # the first read begins another download
            self.assertRaises(NotLocal, self.replica.read, 0, 1000)
            self.scene.run_for(1.1)
        self.bucket.forbidden.clear()
        self.wait("the problem has ended", lambda: not self.advice())

    def test_uploads_that_fail_while_others_succeed(self):
        """The uploads of other partitions, or a check's test object, would hide that this partition uploads nothing."""
        self.fill(4)
        name = self.enterContext(mock.patch.object(ObjectName, "__str__", return_value="refused"))
        self.bucket.forbidden.add(("put", f"{self.replica.tier.prefix}/{name.return_value}"))
        self.produce(4)
        self.scene.run_for(9)
        self.do(self.leader.node.tiers._context.store.request("put", lambda bucket: bucket.put("other", b"")))
        self.assertIn("t-0 cannot upload", self.advice())

    def test_fewer_uploads_on_a_slow_link(self):
        """Uploads that share a slow link would all time out together, and none would ever finish."""
        now, running = [0.0], []
        store = TierStore(self.bucket, lambda *_: SimpleNamespace(give=running.append), lambda: now[0])
        for _ in range(20):
            store.request("put", lambda _bucket: None)

        def finish_all(seconds):
            now[0] += seconds
            for _ in range(len(running)):
                store._finished(running.pop(0))
            return len(running)

        self.assertEqual([len(running), finish_all(100), finish_all(1), finish_all(1)], [4, 1, 2, 4])

    def test_recent_lookups_need_no_store(self):
        """With the store down, a new leader could not find a time whose records are on its disk."""
        self.fill(8)
        self.bucket.fault = "refuses"
        self.do(self.admin.publish("t", None, b"x", timestamp_ms=NOW_MS + 5000))
        self.change_leader()
        self.assertEqual(self.do(self.replica.offset_for_time(NOW_MS + 4000)), [(NOW_MS + 5000, 8)])
        self.assertEqual(self.do(self.replica.offset_for_time(NOW_MS + 6000)), [None])
        self.assertEqual(self.do(self.replica.max_timestamp()), [(NOW_MS + 5000, 8)])
        self.error_of(self.replica.offset_for_time(self.times[0]))


class SwitchingOff(RepairCase):
    def test_objects_do_not_outlive_a_compaction(self):
        """When tiered storage is enabled again, keys that compaction has deleted would come back from
        the old objects."""
        self.enterContext(mock.patch.object(deleted_topics, "LATE_UPLOAD_S", 6.0))
        self.create(local_retention_bytes="-2")
        self.produce(8)
        self.wait("objects are uploaded", self.names)
        self.configure(remote_storage_enable="false", remote_log_delete_on_disable="true")
        self.configure(cleanup_policy="compact")
        self.configure(cleanup_policy="delete")
        refused = self.error_of(self.admin.alter_topic_configs("t", {"remote.storage.enable": "true"}))
        self.assertIn("old objects must be deleted first", str(refused))
        state = self.leader.node.view.state
        self.assertEqual(ClusterState.decode(state.encode()).tier_purges, state.tiered)
        self.enterContext(mock.patch.object(service, "PROBE_S", 2.0))
        self.wait("the topic is forgotten", lambda: not state.tiered)
        self.assertEqual(self.names(), [])
        self.configure(remote_storage_enable="true", local_retention_bytes="0")
        self.offload()
        self.assert_all_readable()

    def test_nodes_without_a_bucket(self):
        """Consumers from the beginning would wait indefinitely although tiered storage is switched off."""
        self.fill(8)
        start = self.replica.local_start
        for member in self.members:
            member.settings = replace(member.settings, tier="", tier_keys_file="")
            member.kill()
        self.scene.heal()
        self.configure(remote_storage_enable="false", remote_log_delete_on_disable="true")
        self.wait("the log starts on the disk", lambda: self.replica.log_start == start)
        self.assert_all_readable(start)
