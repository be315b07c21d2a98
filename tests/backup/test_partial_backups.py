"""Backups and restores of which a part fails or is refused: the rest is done, and that part is named."""

import json
import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import chain, repeat
from tempfile import mkdtemp
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.catalog import Catalog
from nebula.backup.checking import verify_backup
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import BackupDirectory
from nebula.backup.restore_points import choose_catalog, prune
from nebula.backup.restoring import CONFIGS_WHILE_FILLING
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.cluster.shares.spans import StoredSpan
from nebula.errors.client import InvalidRequest, TimedOut
from nebula.model import TopicPartition
from nebula.records.compaction import filler_batch
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import back_up, ignore, records
from tests.cli.running import Ran, nebula

TIER = "full"

DEAD = TopicPartition("orders", 0)
DAY = datetime(2026, 1, 1, tzinfo=UTC)


class PartialTests(SynchronousTestCase):
    def setUp(self) -> None:
        directory = mkdtemp()
        self.addCleanup(shutil.rmtree, directory)
        self.place = BackupDirectory(os.path.join(directory, "kept"))
        self.old = self.enterContext(Broker())
        self.new = self.enterContext(Broker())
        self.client = self.old.client()
        self.other = self.new.client()
        self.client.create_topic("orders", 2, 1)
        self.publish(5)

    def publish(self, count: int) -> None:
        for partition in range(2):
            self.client.publish_many("orders", [(str(n), "v") for n in range(count)], partition=partition)

    def create(self) -> Ran:
        return nebula("backup", "create", self.place.path, "-b", self.old.bootstrap)

    def restore(self, *more: str) -> Ran:
        return nebula("backup", "restore", self.place.path, *more, "-b", self.new.bootstrap)

    def rewrite(self, catalog: Catalog) -> None:
        self.place.write(f"catalogs/{catalog.made}.json", catalog.encode())

    def offsets_as(self, span: tuple[int, int] | None) -> Any:
        """Let the partition `DEAD` report these offsets, or with None time out."""
        real = ClusterAccess.offsets

        def offsets(cluster: ClusterAccess, places: Any, timeout: float | None = None) -> Any:
            found = real(cluster, places, timeout)
            if DEAD in found and span is None:
                raise TimedOut("no leader")
            return {place: span if place == DEAD else each for place, each in found.items()}

        return mock.patch.object(ClusterAccess, "offsets", offsets)

    def test_partition_without_a_leader(self) -> None:
        """If this failed, one dead partition would stop every backup,
        or its last copy would be dropped with the older moments."""
        self.client.alter_topic_configs("orders", {"cleanup.policy": "compact"})  # so it is copied anew
        back_up(self.client, self.place, now=DAY)
        self.publish(3)
        with self.offsets_as(None):
            ran = self.create()
        self.assertEqual(ran.code, 1)
        self.assertIn("except orders-0 from offset 5 on (it has no leader)", ran.err)
        prune(self.place, 1)
        verify_backup(self.place, ignore)
        ran = self.restore()
        self.assertEqual((ran.code, "orders-0 from offset 5 on" in ran.err), (1, True))
        self.assertEqual(
            (self.other.offsets("orders"), len(records(self.other, "orders"))), ({0: (0, 5), 1: (0, 8)}, 13)
        )

    def test_partition_fails_while_it_is_read(self) -> None:
        """If this failed, a leader that dies during a backup would cost the other partitions,
        or the next backup would not catch up."""
        real = ClusterAccess.fetch

        def fetch(cluster: ClusterAccess, place: TopicPartition, offset: int) -> Any:
            if place == DEAD:
                raise TimedOut("no leader")
            return real(cluster, place, offset)

        with mock.patch.object(ClusterAccess, "fetch", fetch):
            catalog = back_up(self.client, self.place, now=DAY).catalog
        self.assertEqual((catalog.topics["orders"].partitions, len(catalog.incomplete)), ([(0, 0), (0, 5)], 1))
        self.assertEqual((self.create().code, self.restore().code), (0, 0))
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))

    def test_partition_that_lost_its_records(self) -> None:
        """If this failed, a partition that begins anew would stop all backups,
        or its new records would be mixed with the old ones."""
        back_up(self.client, self.place, now=DAY)
        with self.offsets_as((0, 0)):
            back_up(self.client, self.place, now=DAY + timedelta(days=1))
        self.publish(3)
        ran = self.create()
        self.assertEqual((ran.code, "orders-0 from offset 5 on (the cluster has lost records" in ran.err), (1, True))
        self.assertEqual(choose_catalog(self.place, None).topics["orders"].partitions, [(0, 5), (0, 8)])

    def test_partition_that_has_grown_again(self) -> None:
        """If this failed, the new records of a recreated partition would continue its old ones in the
        backup, without a word."""
        back_up(self.client, self.place, now=DAY)
        self.publish(3)
        catalog = back_up(self.client, self.place, now=DAY + timedelta(days=1)).catalog
        self.assertEqual(catalog.incomplete, [])
        catalog.topics["orders"].epochs["0"] -= 1  # a recreated partition has higher terms than the lost one had
        self.rewrite(catalog)
        back_up(self.client, self.place, now=DAY + timedelta(days=2))
        self.publish(3)
        self.assertIn("except orders-0 from offset 8 on (the cluster has lost records", self.create().err)
        self.assertEqual(choose_catalog(self.place, None).topics["orders"].partitions, [(0, 8), (0, 11)])

    def test_group_without_a_coordinator(self) -> None:
        """If this failed, a group whose coordinator is down would stop the backup,
        or be missing from it without a word."""
        self.client.reset_group("billing", "orders", 2)
        before = back_up(self.client, self.place, now=DAY).catalog
        with mock.patch.object(ClusterAccess, "stored_offsets", side_effect=TimedOut("no coordinator")):
            ran = self.create()
        self.assertEqual((ran.code, "except group billing" in ran.err), (1, True))
        self.assertEqual(choose_catalog(self.place, None).groups, before.groups)

    def test_coordinator_that_loads(self) -> None:
        """If this failed, a backup during a fail-over would lack the groups of the new coordinator,
        and exit with status 0."""
        self.client.reset_group("billing", "orders", 2)
        loading = mock.PropertyMock(side_effect=chain([True] * 3, repeat(False)))
        with mock.patch.object(Coordinators, "loading", loading):
            catalog = back_up(self.client, self.place, now=DAY).catalog
        self.assertEqual((list(catalog.groups), catalog.incomplete), (["billing"], []))
        with mock.patch.object(ClusterAccess, "all_groups", side_effect=TimedOut("no leader")):
            self.client.delete_group("billing")  # so no node lists it
            self.assertIn("except some groups (no leader)", self.create().err)
        self.assertEqual(choose_catalog(self.place, None).groups, catalog.groups)
        listed = json.loads(nebula("backup", "list", self.place.path, "-o", "json").out)
        self.assertEqual([row["complete"] for row in listed], [True, False])

    def test_refusals(self) -> None:
        """If this failed, one config or topic that this cluster refuses would leave all topics empty,
        and all groups out."""
        self.client.create_topic("a.b", 1, 1)
        self.other.create_topic("a_b", 1, 1)
        self.client.reset_group("billing", "orders", 2)
        self.client.reset_group("billing", "a.b", 0)
        catalog = back_up(self.client, self.place).catalog
        unknown = {"unclean.leader.election.enable": "true"}
        catalog.topics["orders"].configs.update(unknown | {"segment.ms": "5000", "retention.ms": "-7"})
        groups = {
            "billing": {
                "no.such": "1",
                "consumer.heartbeat.interval.ms": "50000",
                "consumer.session.timeout.ms": "60000",
            }
        }
        self.rewrite(replace(catalog, defaults=unknown | {"log.roll.ms": "9000"}, group_configs=groups))
        ran = self.restore()
        self.assertEqual(ran.code, 1)
        for named in (
            "enable=true of topic orders",
            "enable=true of the cluster",
            "no.such=1 of group billing",
            "topic a.b (",
        ):
            self.assertIn(named, ran.err)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))
        own = {name: each.value for name, each in self.other.topic_configs("orders").items() if each.source == 1}
        self.assertEqual(own, {"segment.ms": "5000", "retention.ms": "-1"}, "no default may delete the records")
        self.assertEqual(ClusterAccess(self.other).defaults().keys(), {"log.roll.ms"})
        self.assertEqual(self.other.group_configs("billing")["consumer.heartbeat.interval.ms"].value, "50000")
        self.assertEqual(list(self.other.group_offsets("billing").values()), [2, 2])
        self.other.publish("orders", "k", "open")

    def test_single_topics_keep_inherited_retention(self) -> None:
        """If this failed, a topic that is copied without the cluster's defaults would lose its retention."""
        ClusterAccess(self.client).set_configs(None, {"log.retention.ms": "7776000000"})
        self.assertEqual(
            back_up(self.client, self.place, ["orders"], now=DAY).catalog.topics["orders"].configs,
            {"retention.ms": "7776000000"},
        )
        self.assertEqual((self.create().code, self.restore("-t", "orders").code), (0, 0))
        self.assertEqual(self.other.topic_configs("orders")["retention.ms"].value, "7776000000")

    def test_offset_taken_by_a_change_of_members(self) -> None:
        """If this failed, a disk that is replaced during a restore would cost records without a word,
        or end the restore."""
        self.create()
        self.other.create_topic("orders", 2, 1, CONFIGS_WHILE_FILLING)
        ClusterAccess(self.other).restore_batches(DEAD, bytes(batch_for_restore(filler_batch(0, 2, 0), 0)))
        ran = self.restore()
        self.assertEqual(ran.code, 1)
        self.assertIn("offsets 0, 1 of orders-0 (an earlier restore or a replica change has left a gap", ran.err)
        wanted = {place: record for place, record in records(self.client, "orders").items() if place >= (0, 2)}
        self.assertEqual(records(self.other, "orders"), wanted)

    def test_move_during_a_restore(self) -> None:
        """If this failed, a replica that moves would take the offsets of records that are yet to be restored."""
        self.create()
        self.new = self.enterContext(Broker(2))
        self.other = self.new.client()
        self.other.create_topic("orders", 2, 1, CONFIGS_WHILE_FILLING)
        self.other.move_replicas({DEAD: [1, 2]})
        eventually("the move ends", lambda: not self.other.moving())
        self.assertEqual(self.restore().code, 0)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))

    def test_catching_up(self) -> None:
        """If this failed, producers would have to stand still during a whole migration,
        or another topic's records would be appended."""
        back_up(self.client, self.place, now=DAY)
        self.assertEqual(self.restore("--keep-closed").code, 0)
        self.client.add_partitions("orders", 3)
        self.publish(3)
        self.client.reset_group("billing", "orders", 7)
        second = back_up(self.client, self.place, now=DAY + timedelta(days=1)).catalog
        self.assertEqual(self.restore("--keep-closed").code, 0)
        self.client.delete_topic("orders")
        self.client.create_topic("orders", 2, 1)
        self.publish(9)
        self.create()
        self.assertIn("orders has 3 partitions, and 2 in this backup", self.restore().err)
        self.client.add_partitions("orders", 3)
        self.create()
        self.assertIn("that this backup does not have", self.restore().err)
        self.assertEqual(self.restore("--at", second.made).code, 0)
        self.assertEqual(self.other.offsets("orders"), {0: (0, 8), 1: (0, 8), 2: (0, 0)})
        self.assertEqual(self.other.group_offsets("billing")[DEAD], 7)
        self.other.publish("orders", "k", "open")

    def test_invalid_spans(self) -> None:
        """If this failed, a request could store a state with which the partition's leader fails."""
        for spans in ([(3, 2, 2, 1)], [(1, 3, 2, 1), (2, 4, 2, 1)], [(1, 2, 1, 1)], [(1, 2, 9, 1)], [(1, 2, 0, -1)]):
            rows = {DEAD: [StoredSpan(*span) for span in spans]}
            self.assertRaises(InvalidRequest, ClusterAccess(self.client).set_share_offsets, "workers", {DEAD: 0}, rows)

    def test_form(self) -> None:
        """If this failed, older releases would refuse backups that they can restore,
        or restore others without the configs of groups."""
        catalog = back_up(self.client, self.place).catalog
        forms = [
            json.loads(each.encode())["form"] for each in (catalog, replace(catalog, group_configs={"g": {"a": "b"}}))
        ]
        self.assertEqual(forms, [1, 2])
