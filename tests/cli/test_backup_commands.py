"""The options, dry runs and exit statuses of `nebula backup` and `nebula log rescue`, with a node in this process."""

import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest import mock

from nebula import buckets
from nebula.backup import checking, making, procedures, tier_recovery
from nebula.backup.catalog import Catalog, CatalogTopic
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import BUCKET_FOLDER, BackupFile, place_at
from nebula.backup.restoring import Restorer
from nebula.backup.state_reader import StateReader
from nebula.backup.tier_references import TierListing
from nebula.cli.bucket_access import is_url
from nebula.cli.commands import backup
from nebula.client import NebulaClient
from nebula.errors.client import InvalidRequest, NotAuthorised, TimedOut
from nebula.records.schedules import schedule_topic
from nebula.testing import Broker
from tests.backup.test_tier_references import MemoryStore
from tests.cli.fake_cluster import CommandCase, FakeClusterCase, respond

TIER = "quick"
ALSO_TESTS = ("backup",)

EMPTY = Catalog("2026-11-25T10-00-00Z", "cluster")


class StoredBackupTests(CommandCase):
    """Commands that need no cluster."""

    def store(self, catalog):
        (self.folder / "catalogs").mkdir(exist_ok=True)
        self.file(f"catalogs/{catalog.made}.json", catalog.encode().decode())

    def test_an_incomplete_restore_point(self):
        """If this failed, a backup that lacks data would be listed or checked as complete."""
        self.store(EMPTY)
        self.expect(0, f"backup check {self.folder} --strict", "0 batches verified", without=["not "])
        self.store(replace(EMPTY, made=EMPTY.made.replace("-25", "-26"), incomplete=[["", "the groups"]]))
        self.assertEqual(self.columns(0, f"backup list {self.folder}", "complete"), [(True,), (False,)])
        self.expect(1, f"backup check {self.folder}", "lacks the groups")
        selected = {"a": CatalogTopic("0" * 32, 1, {}, [(0, 0)], is_selected=True)}
        self.store(replace(EMPTY, made=EMPTY.made.replace("-25", "-27"), topics=selected))
        self.expect(1, f"backup check {self.folder}", "lacks the groups")
        self.store(replace(EMPTY, made=EMPTY.made.replace("-25", "-28")))
        self.expect(0, f"backup check {self.folder}")

    def test_a_corrupt_restore_point(self):
        """If this failed, monitoring would not notice a corrupt catalog."""
        self.store(EMPTY)
        self.file(f"catalogs/{EMPTY.made.replace('-25', '-24')}.json", "{")
        self.expect(1, f"backup list {self.folder}", EMPTY.made, "2026-11-24")
        self.expect(1, f"backup check {self.folder}", without=["batches verified"])

    def test_objects_that_the_tier_no_longer_has(self):
        """If this failed, a backup that refers to deleted objects would count as complete."""
        self.store(EMPTY)
        self.patch(TierListing, "has_topics_of", lambda *_arguments: False)
        self.assertEqual(self.columns(0, f"backup list {self.folder}", "complete"), [(False,)])
        inventory = checking.take_inventory
        self.patch(checking, "take_inventory", lambda place: inventory(place)._replace(unverified=["some offsets"]))
        self.expect(1, f"backup check {self.folder}", "lacks some offsets")

    def test_the_cloud_role_is_used_only_on_request(self):
        """If this failed, a command would use other credentials than were named."""
        with mock.patch.object(buckets, "open_bucket", side_effect=buckets.InvalidBucket("no keys")) as opened:
            for option, access in (("--s3-keys-file keys", ("keys", False)), ("--s3-role", (None, True))):
                self.expect(2, f"backup check s3://events {option}", "no keys")
                self.assertEqual(opened.call_args.args, ("s3://events", *access))

    def test_urls_are_not_directories(self):
        """If this failed, a mistyped URL would put the backup on the local disk."""
        urls, paths = ["s3://a/b", "S3:/a", "gs://a"], ["s3", "C://kept", "kept:today", "./a://b"]
        self.assertEqual(list(filter(is_url, urls + paths)), urls)
        self.patch(backup, "bucket_at", lambda *_arguments: self.fail("a directory is taken for a bucket"))
        self.store(EMPTY)
        for option in ("--s3-role", "--s3-keys-file keys"):
            self.expect(2, f"backup list {self.folder} {option}", "is not a bucket")


class NodeCase(CommandCase):
    def setUp(self):
        super().setUp()
        self.broker = self.enterContext(Broker(directory=str(self.folder / "node")))
        self.address, self.client, self.place = self.broker.bootstrap, self.broker.client(), self.folder / "kept"
        # A restore point is named by its second, so each one gets another.
        writer, times = making.BackupWriter, (datetime.now(UTC) + timedelta(seconds=n) for n in range(-30, 0))
        self.patch(
            procedures, "BackupWriter", lambda cluster, place, _now, **how: writer(cluster, place, next(times), **how)
        )
        self.client.create_topic("orders", 1)
        self.client.publish("orders", None, "first")

    def values(self, topic):
        return [record.text() for record in self.client.consume(topic, until_end=True)]

    def config(self, topic, name):
        return self.client.topic_configs(topic)[name].value


class CreationTests(NodeCase):
    def test_only_a_whole_and_complete_backup_is_recorded(self):
        """If this failed, the cluster or the exit status would report a backup that cannot restore everything."""
        recorded, create = [], f"backup create {self.place}"
        self.patch(ClusterAccess, "record_backup", lambda _access, made: recorded.append(made))
        for _ in range(3):
            self.expect(0, f"{create} --strict --keep 2", "1 topic with at most 1 record")
        self.assertEqual(self.columns(0, f"backup list {self.place}", "moment"), [(made,) for made in recorded[1:]])
        self.client.create_topic("other", 1)
        self.expect(0, f"{create} -t orders", "has 1 topic")
        with place_at(str(self.place)).write_lock():  # another backup is in progress
            self.expect(1, create)
        self.patch(ClusterAccess, "all_groups", lambda _access: respond(TimedOut()))
        self.expect(1, create, "everything except")
        self.assertEqual(len(recorded), 3)

    def test_the_topics_that_come_with_a_named_one(self):
        """If this failed, a backup of one topic would report two, without saying which."""
        self.client.publish("orders", "k", "later", at=timedelta(hours=1))
        phrase = f"has 1 topic (and the schedules or retries in {schedule_topic('orders')}) with at most 2 records"
        self.expect(0, f"backup create {self.place} -t orders", phrase)

    def test_a_restore_names_the_newer_point_that_it_skips(self):
        """If this failed, a user would get an older state of a topic than the backup has, and not know."""
        self.client.create_topic("other", 1)
        restore = f"backup restore {self.place} --dry-run"
        for selection in "", "-t orders":
            self.expect(0, f"backup create {self.place} {selection}")
        (whole,), (partial,) = self.columns(0, f"backup list {self.place}", "moment")
        for topic in "orders", "other":
            self.client.delete_topic(topic)
        for options in "", "-t orders -t other":
            self.expect(0, f"{restore} {options}", f"{partial} is not used", f"--at {partial} -t orders")
        for options in "-t other", f"--at {whole}", f"--at {partial} -t orders":
            self.expect(0, f"{restore} {options}", without=["is not used"])

    def test_strict_accepts_no_warning(self):
        """If this failed, a truncated file would pass, or a warning would fail every backup."""
        path = self.folder / "kept.tar"
        self.expect(0, f"backup create {path} --strict")
        self.expect(0, f"backup check {path} --strict", without=["warning"])
        os.truncate(path, -(-len(path.read_bytes().rstrip(b"\0")) // 512) * 512)
        self.assertTrue(BackupFile(str(path)).is_cut_off())
        self.expect(1, f"backup check {path}", "is truncated", "lacks the end of the file")
        self.expect(1, f"backup restore {path} -t orders=copy --dry-run", "would lack any newer restore point")
        self.expect(1, f"backup create {path} --strict", "is truncated")
        self.patch(ClusterAccess, "record_backup", lambda _access, _made: respond(NotAuthorised()))
        self.expect(0, f"backup create {path}", "has not recorded this backup")
        self.expect(1, f"backup create {path} --strict", "accepts no warning")

    def test_state_that_the_user_may_not_read(self):
        """If this failed, a backup that ACLs have left incomplete would end with status 0, and so would its restore."""
        for owner, method, result, missing in (
            (ClusterAccess, "hides_topics", True, "any topics that this user cannot see"),
            (ClusterAccess, "may_hide_groups", True, "any groups that this user cannot see"),
            (StateReader, "acls", NotAuthorised(), "the ACLs"),
            (StateReader, "group_configs", NotAuthorised(), "the configs of groups"),
            (StateReader, "credentials", InvalidRequest(), "users and their passwords"),
        ):
            with mock.patch.object(owner, method, lambda *_arguments, result=result: respond(result)):
                self.expect(1, f"backup create {self.place}", f"everything except {missing}")
            self.expect(1, f"backup check {self.place}", f"lacks {missing}")
        self.patch(ClusterAccess, "hides_topics", lambda *_arguments: True)
        self.expect(0, f"backup create {self.place} -t orders")

    def test_a_topic_that_is_being_restored(self):
        """If this failed, a backup would succeed without one of the cluster's topics."""
        self.client.alter_topic_configs("orders", {"nebula.restoring": "true"})
        self.expect(1, f"backup create {self.place}", "except topic orders")


class RestorePointTests(NodeCase):
    def back_up(self, *selections):
        self.client.create_topic("other", 1)
        for selection in selections:
            self.expect(0, f"backup create {self.place} {selection}")
            self.client.publish("orders", None, "more")
        for name in ("orders", "other"):
            self.client.delete_topic(name)

    def test_a_later_selection_does_not_hide_the_whole_backup(self):
        """If this failed, a restore would bring back one topic of many, or an older state of a named topic."""
        self.back_up("", "-t orders")
        restore = f"backup restore {self.place} --dry-run"
        self.expect(0, restore, "1 offset of", ": orders, other")
        self.expect(0, f"{restore} -t orders", "2 offsets of")
        self.expect(0, f"{restore} -t other", ": other")
        _, (newest,) = self.columns(0, f"backup list {self.place}", "moment")
        self.expect(0, f"{restore} --at {newest}", "2 offsets of", without=["orders, other"])

    def test_only_selections(self):
        """If this failed, a restore would succeed with a part of the topics that the place has."""
        self.back_up("-t orders", "-t other")
        self.expect(1, f"backup restore {self.place}", "Name some with -t: orders, other")
        self.expect(0, f"backup restore {self.place} -t orders", "1 offset copied")


class RestoreTests(NodeCase):
    def test_a_topic_brings_its_groups_and_schedules_to_a_new_cluster(self):
        """If this failed, finished jobs would run again after a restore with -t, and pending ones never."""
        with self.client.consume("orders", group="workers", protocol="share", timeout=30) as jobs:
            next(jobs)
            jobs.commit()
        self.client.alter_group_configs("workers", {"share.delivery.count.limit": 9})
        self.client.reset_group("readers", "orders", "latest")
        self.client.publish("orders", None, "later", at=timedelta(hours=1))
        self.expect(0, f"backup create {self.place}")
        new = self.enterContext(Broker(directory=str(self.folder / "new")))
        self.address, client = new.bootstrap, new.client()
        self.expect(0, f"backup restore {self.place} -t orders")
        for group in ("workers", "readers"):
            self.assertEqual(client.group_offsets(group), {("orders", 0): 1})
        self.assertEqual(client.group_configs("workers")["share.delivery.count.limit"].value, "9")
        self.assertEqual(client.schedules("orders")[0].pending, 1)

    def test_dry_run_closed_topics_and_cluster_state(self):
        """If this failed, a dry run would write, or the restore of one topic would overwrite the cluster's quotas."""
        restore = f"backup restore {self.place}"
        self.client.alter_quota({"user": "alice"}, {"producer_byte_rate": 5000})
        self.expect(0, f"backup create {self.place}")
        self.client.alter_quota({"user": "alice"}, {"producer_byte_rate": None})
        self.client.delete_topic("orders")
        self.expect(0, f"{restore} -t orders=copy --dry-run", "would restore 1 offset", "orders as copy")
        for options in ("-t orders=a/b --dry-run", "-c cleanup.policy=x"):
            self.expect(1, f"{restore} {options}", "the restore would fail")
        self.assertEqual(self.client.topics(), [])
        self.expect(0, f"{restore} -t orders=copy --keep-closed", "closed to producers")
        self.assertEqual(self.config("copy", "nebula.restoring"), "true")
        self.expect(0, f"{restore} -t orders=copy", without=["closed to producers"])
        self.assertEqual((self.config("copy", "nebula.restoring"), self.client.quotas()), ("false", []))
        self.expect(0, restore)
        self.assertEqual((self.values("orders"), len(self.client.quotas())), (["first"], 1))
        self.assertTrue(self.client.topic_configs("orders")["retention.ms"].default)

    def test_an_earlier_restore_point_and_missing_records(self):
        """If this failed, --at would be ignored, or a restore that lacks records would succeed."""
        self.expect(0, f"backup create {self.place}")
        ((moment,),) = self.columns(0, f"backup list {self.place}", "moment")
        before = set(self.place.rglob("*"))
        self.client.publish("orders", None, "second")
        self.expect(0, f"backup create {self.place}")
        (chunk,) = (path for path in set(self.place.rglob("*")) - before if path.suffix != ".json")
        chunk.unlink()
        self.expect(0, f"backup restore {self.place} -t orders=early --at {moment}")
        self.assertEqual(self.values("early"), ["first"])
        self.expect(1, f"backup restore {self.place} -t orders=late", "except for")

    def test_doubts_about_the_file_and_the_cluster(self):
        """If this failed, a restore would succeed with an outdated restore point, with defaults that delete its
        records, or partly in another cluster."""
        restore = f"backup restore {self.place}.tar -t orders=copy"
        self.expect(0, f"backup create {self.place}.tar")
        self.patch(BackupFile, "corruption", lambda *_arguments: "a header is corrupt")
        self.expect(1, f"{restore} --dry-run", "warning: a header is corrupt", "would lack any newer restore point")
        self.patch(ClusterAccess, "defaults", lambda _access: {"log.retention.ms": "5"})
        self.expect(0, f"{restore} --dry-run --at 1s", "defaults could delete restored records")

        def fail_over(*_arguments, **_options):
            self.patch(NebulaClient, "cluster_id", lambda _client: "another")

        self.patch(Restorer, "finish", fail_over)
        self.expect(1, f"{restore} --at 1s", "now belongs to the cluster another")

    def test_options_for_buckets(self):
        """If this failed, an option would be ignored, or retention would delete the recovered records again."""
        store, extended, plan = MemoryStore(), [], tier_recovery.restore_plan
        self.expect(0, f"backup create {self.place}")
        files = (path for path in self.place.rglob("*") if path.is_file())
        store.objects = {f"{BUCKET_FOLDER}{path.relative_to(self.place)}": path.read_bytes() for path in files}
        self.patch(backup, "bucket_at", lambda *_arguments: store)
        self.patch(procedures, "include_deleted_records", lambda _place, _catalog, names: extended.extend(names))
        self.patch(procedures, "restore_plan", lambda *arguments: plan(*arguments)._replace(left_out=["a topic"]))
        self.client.delete_topic("orders")
        restore = f"backup restore {store.url}"
        for options in ("--tier-only", "--cluster a", "--with-deleted -t orders"):
            self.expect(2, f"backup restore {self.place} {options}")
        for options in ("--tier-only --at 1d", "--with-deleted"):
            self.expect(2, f"{restore} {options}")
        for options in ("--tier-only", "--cluster another"):
            self.expect(1, f"{restore} -t orders {options}")
        self.expect(1, f"{restore} --dry-run", "would lack a topic")
        self.expect(0, f"{restore} -t orders=copy --with-deleted -c retention.bytes=5000000")
        limits = [self.config("copy", name) for name in ("retention.ms", "retention.bytes")]
        self.assertEqual((limits, extended), (["-1", "5000000"], ["orders"]))


class RescueTests(NodeCase):
    def test_rescue_needs_yes_and_fails_if_a_partition_is_skipped(self):
        """If this failed, a dry run would publish, or a user would discard a disk whose records were not rescued."""
        self.client.create_topic("other", 1)
        self.client.publish_many("other", [(None, "a"), (None, "b")])
        vanishing = shutil.ignore_patterns("*.tmp")  # the running node renames them
        rescue = "log rescue " + shutil.copytree(self.folder / "node" / "data_n1", str(self.place), ignore=vanishing)
        self.expect(2, f"{rescue} --to copy --yes", "several topics")
        self.expect(2, f"{rescue} -t orders -t absent --yes", "no partition of absent")
        self.expect(0, f"{rescue} -t orders --to copy", "nothing was changed")
        self.assertNotIn("copy", self.client.topics())
        self.expect(0, f"{rescue} -t orders --to copy --yes", "1 record of 1 partition published")
        self.expect(0, f"{rescue} -t orders --to copy --yes", "1 record that the cluster had already")
        self.assertEqual(self.values("copy"), ["first"])
        self.client.create_topic("keyed", 1, configs={"cleanup.policy": "compact"})
        self.expect(1, f"{rescue} -t other --to keyed --yes", "except for")


class RestoreStepTests(FakeClusterCase):
    """What the command asks of a `Restorer`, for a bucket with two topics."""

    def setUp(self):
        super().setUp()
        self.restorer = mock.Mock(notes=[], missing={}, check_topics=len, with_dependents=list)
        self.new_restorer = self.enterContext(mock.patch.object(procedures, "Restorer", return_value=self.restorer))
        catalog = replace(EMPTY, topics={"a": None, "b": None})
        self.plan = mock.Mock(
            catalog=catalog, names={"id": "b", "a": "b"}, left_out=[], only_in_tier=[], notes=[], schemas=None
        )
        self.patch(backup, "bucket_at", lambda *_arguments: MemoryStore())
        self.patch(procedures, "restore_plan", lambda *_arguments: self.plan)
        self.patch(procedures, "include_deleted_records", lambda *_arguments: None)
        self.enterContext(mock.patch("nebula.backup.procedures.restore_notes", return_value=[]))

    def test_selection_of_topics(self):
        """If this failed, other topics than the named ones would be restored, or the cluster's defaults with them."""
        for options, topics in (
            ("", [("a", "a"), ("b", "b")]),
            ("-t a", [("a", "a")]),
            ("-t id=x -t a=y --with-deleted", [("b", "x"), ("a", "y")]),
        ):
            self.expect(0, f"backup restore s3://events {options}")
            for step in (self.restorer.compare_defaults, self.restorer.finish):
                step.assert_called_with(topics, is_whole=not options)
            self.assertIs(self.new_restorer.call_args.args[-1], "--with-deleted" in options)

    def test_uploaded_schemas_and_missing_topics(self):
        """If this failed, a restore would lack the newest schemas, or hide a loss if its topics stay closed."""
        self.plan.configure_mock(schemas=[], left_out=["the topic c"])
        self.restorer.use_uploaded_schemas = lambda _schemas, topics: topics[1:]
        self.expect(1, "backup restore s3://events --keep-closed", "except for the topic c")
        self.restorer.fill_topics.assert_called_once_with([("b", "b")], mock.ANY)
        self.restorer.check_cluster.assert_called_once()
