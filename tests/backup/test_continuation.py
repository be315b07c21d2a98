"""Backups that continue earlier ones, of partitions that fail, lose records or are compacted."""

from functools import partial
from pathlib import Path

from nebula.backup import making
from nebula.backup.catalog import BackupFailed
from nebula.backup.chunk_files import ChunkName
from nebula.backup.cluster_access import PREFETCH_BYTES
from nebula.backup.continuation import has_last_records
from nebula.backup.places import BackupDirectory
from nebula.backup.restore_points import choose_catalog, prune, stored_restore_points
from nebula.cluster.configs import RESTORING
from nebula.errors.client import (
    NotAuthorised,
    NotLeader,
    TimedOut,
)
from nebula.records.control import voters_batch, without_voters
from nebula.records.record import build_batch
from tests.backup.memory_cluster import COMPACTED, NOW_MS, T0, T1, MemoryCase, before

TIER = "quick"

DIVERGED = ["t-0 from offset 4 on .the cluster has lost records"]


class ReadingTests(MemoryCase):
    def test_chunks_and_ends(self):
        """If this failed, a backup would lose records between chunks, or copy some beyond its end."""
        self.patch(making, "CHUNK_BYTES", 1)
        self.log.start = 1
        before(self.old, "fetch", partial(self.log.write, "e"), times=1)
        self.assertEqual((self.back_up().offsets_to_copy, len(self.chunks()), self.restored()), (3, 2, ".bcd"))
        self.assertEqual((self.back_up().offsets_to_copy, self.verify(), self.restored()), (1, 4, ".bcde"))

    def test_the_first_fetches_are_made_together(self):
        """If this failed, each partition would cost a round trip, or an early fetch that fails would leave one out."""
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("xyz")
        sizes = []
        before(self.old, "_fetch", TimedOut(), lambda tp, _offset, size, *_: sizes.append(size) or tp == T1, times=1)
        self.back_up()
        self.assertEqual(sizes[:2], [PREFETCH_BYTES] * 2)
        self.assertEqual((self.restored(), self.new.text(*T1)), ("abcd", "xyz"))

    def test_a_partition_without_a_leader(self):
        """If this failed, one partition would stop a backup, lose its earlier copy, or be lacking silently."""
        self.old.set_configs("t", COMPACTED)
        self.back_up()
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("x")
        before(self.old, "offsets", NotLeader(), lambda partitions, *_: T0 in partitions)
        self.back_up(after_s=86_400, incomplete=["t-0 from offset 4 on .it has no leader"])
        prune(self.place, 1)
        self.assertEqual((self.restored(missing=["no leader"]), self.new.text(*T1)), ("abcd", "x"))
        before(self.old, "offsets", NotAuthorised())
        self.assertRaises(NotAuthorised, self.back_up)

    def test_a_fetch_that_fails(self):
        """If this failed, a catalog would promise records that were not copied, or they would never be copied."""
        before(self.old, "fetch", TimedOut(), lambda _tp, offset: offset == 2, times=1)
        self.back_up(incomplete=["t-0 from offset 2 on"])
        self.assertEqual(self.restored(missing=["from offset 2 on"]), "ab")
        self.assertEqual((self.back_up().offsets_to_copy, self.restored()), (2, "abcd"))

    def test_a_cluster_that_goes_down(self):
        """If this failed, an empty restore point would become the newest one."""
        before(self.old, "fetch", TimedOut())
        before(self.old, "fetch", partial(before, self.old, "nodes", TimedOut()))
        self.assertRaises(TimedOut, self.back_up)
        before(self.old, "offsets", TimedOut(), lambda partitions, *_: partitions)
        self.assertRaises(TimedOut, self.back_up, ["t"])
        self.assertEqual(stored_restore_points(self.place), [])

    def test_retention_during_the_backup(self):
        """If this failed, expired records would count as missing, or the others would not be copied."""
        before(self.old, "fetch", partial(self.old.delete_records, *T0, 3), lambda _tp, offset: offset == 2)
        self.assertEqual((self.back_up().catalog.topics["t"].partitions, self.restored()), ([(3, 4)], "...d"))

    def test_topics_that_are_left_out(self):
        """If this failed, a backup would have a deleted, half-restored or internal topic, or a mixture of two."""
        self.old.create_topic("closed", configs={RESTORING: "true"})
        self.old.create_topic("__transaction_state")
        self.old.create_topic("gone").write("a")
        before(self.old, "fetch", partial(self.old.known.pop, "gone"), times=1)
        before(self.old, "fetch", partial(setattr, self.old.topic(), "id", b"1" * 16))
        writer = self.back_up(
            incomplete=["closed .it is being restored", "t .it was recreated"], notes=["gone was deleted"]
        )
        self.assertEqual(writer.catalog.topics, {})

    def test_another_cluster(self):
        """If this failed, one backup would mix the records or the groups of two clusters."""
        self.back_up()
        files = set(self.bucket.objects)
        before(self.old, "high_watermarks", partial(setattr, self.old, "id", "other"))
        for self.old.id, letters in ("other", ""), ("old", ""), ("old", "e"):
            self.log.write(letters)
            self.assertRaises(BackupFailed, self.back_up)
        self.assertEqual(set(self.bucket.objects), files)

    def test_a_cluster_without_topic_ids(self):
        """If this failed, the topics of Kafka before 2.8 would share their chunks."""
        self.old.create_topic("u").write("wxyz")
        self.old.topic().id = self.old.topic("u").id = bytes(16)
        self.back_up()
        self.back_up(notes=["no topic IDs"])
        self.assertEqual((self.restored(), self.new.text("u")), ("abcd", "wxyz"))

    def test_a_clock_that_was_set_back(self):
        """If this failed, the newest backup would sort first, and thinning would delete it."""
        self.back_up()
        self.back_up(after_s=59)
        self.log.write("e")
        self.back_up(after_s=-3600, notes=["this one is dated 2026-01-01T00-01-01Z"])
        prune(self.place, 1)
        self.assertEqual(self.restored(), "abcde")

    def test_a_selection_has_whole_names(self):
        """If this failed, -t would back up topics whose names contain the given one, or leave out its schedules."""
        for name in ("t2", "__schedules.t", "__schedules.t2"):
            self.old.create_topic(name, configs=COMPACTED)
        self.assertEqual(list(self.back_up(["t"]).catalog.topics), ["t", "__schedules.t"])


class HistoryTests(MemoryCase):
    def rewrite(self, offset, letters):
        self.log.truncate(offset)
        self.log.write(letters)

    def test_a_shorter_log(self):
        """If this failed, a backup would follow a cluster's loss, at once or when the log has grown again."""
        self.back_up()
        for letters in ("", "de"):
            self.rewrite(3, letters)
            self.back_up(incomplete=DIVERGED)
        prune(self.place, 1)
        self.assertEqual(self.restored(missing=DIVERGED), "abcd")

    def test_another_last_batch(self):
        """If this failed, a backup would join two histories."""
        self.back_up()
        self.back_up()  # it reads nothing, and must keep the identity of the last batch
        files = dict(self.bucket.objects)
        for self.log.epoch, letters in (1, "x"), (1, "xy"), (2, "d"):
            self.bucket.objects = dict(files)
            self.rewrite(3, letters)
            self.back_up(incomplete=DIVERGED)

    def test_the_chunks_of_an_interrupted_backup(self):
        """If this failed, chunks without a catalog would be trusted unchecked, or never."""
        self.back_up()
        self.log.write("ef")
        self.bucket.failing = {"put": "backup/catalogs"}
        self.assertRaises(BackupFailed, self.back_up)
        files, self.bucket.failing = dict(self.bucket.objects), {}
        self.assertEqual(self.back_up().offsets_to_copy, 0)
        self.bucket.objects = files
        self.rewrite(5, "x")
        self.back_up(incomplete=DIVERGED)

    def test_what_is_no_divergence(self):
        """If this failed, retention or a recreated topic would end all backups of a partition."""
        self.back_up()
        self.log.write("ef")
        self.log.start = 5
        self.assertEqual((self.back_up().offsets_to_copy, self.restored()), (1, ".....f"))
        self.old.known.clear()
        self.old.create_topic("t").write("stuvwxyz")
        self.assertEqual((self.back_up().offsets_to_copy, self.restored()), (8, "stuvwxyz"))

    def test_the_comparison_of_last_records(self):
        """If this failed, records that may have been compacted would count as proof of one history or of two."""
        chunk, intact = ChunkName("ab", 0, 0, 4), dict(self.log.batches)
        self.place.write(chunk.name, build_batch([(each, each, (), NOW_MS) for each in (b"a", b"b", b"c")]))
        for removed, first, may_lack, is_same in (
            ([3], 0, False, True),
            ([0, 3], 0, False, False),
            ([0, 3], 0, True, True),
            ([0, 3], 1, False, True),
            ([], 0, True, None),
            ([0, 1, 2, 3], 0, True, None),
            ([3], 3, True, True),
        ):
            self.log.batches = dict(intact)
            for offset in removed:
                self.log.compact(offset)
            self.assertIs(has_last_records(self.old, self.place, T0, [chunk], first, may_lack), is_same, removed)
        self.rewrite(2, "xy")
        self.assertIs(has_last_records(self.old, self.place, T0, [chunk], 0, True), False)
        self.place.write(chunk.name, self.place.read(chunk.name).replace(b"c", b"?"))
        self.assertIsNone(has_last_records(self.old, self.place, T0, [chunk], 0, False))

    def test_equal_later_records_excuse_nothing(self):
        """If this failed, the chunks of an interrupted backup would hide an earlier difference."""
        self.assertEqual(self.back_up().catalog.tier_ends, {})
        self.log.write("e")
        self.place.remove([f"catalogs/{self.back_up().catalog.made}.json"])
        self.rewrite(3, "xe")
        self.back_up(incomplete=DIVERGED)

    def test_one_of_two_partitions_diverges(self):
        """If this failed, a later partition would mix two histories, or stop the backup of the intact one."""
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("ab")
        self.back_up()
        self.log.write("e")
        self.old.log(*T1).truncate(1)
        self.old.log(*T1).write("xy")
        self.back_up(incomplete=["t-1 from offset 2 on"])
        self.assertEqual((self.restored(missing=["t-1"]), self.new.text(*T1)), ("abcde", "ab"))


class CompactionTests(MemoryCase):
    def copied(self, letters, after_s=1):
        self.log.write(letters)
        return self.back_up(after_s=after_s).offsets_to_copy

    def test_the_age_of_a_copy(self):
        """If this failed, a key would come back whose tombstone was removed between two backups."""
        self.old.set_configs("t", COMPACTED | {"delete.retention.ms": "20000"})
        self.assertEqual([self.copied(""), self.copied("e", 9), self.copied("f"), self.copied("", 99)], [4, 1, 6, 0])
        for retention in ("9000000", "20000"):  # the shorter of the last two values counts
            self.old.set_configs("t", {"delete.retention.ms": retention})
            self.assertEqual(self.copied("x", 10), self.log.end)
        self.old.set_configs("t", {"cleanup.policy": None})
        self.assertEqual([self.copied(""), self.copied("y")], [8, 1])

    def test_a_history_that_cannot_be_compared(self):
        """If this failed, a compacted last batch would count as a loss, or as proof of the same history."""
        self.old.set_configs("t", COMPACTED)
        self.back_up()
        self.log.compact(3)
        self.assertEqual((self.copied("d"), self.restored()), (5, "abc.d"))

    def test_compaction_only_between_two_backups(self):
        """If this failed, a backup would keep keys whose tombstones it has never seen."""
        self.back_up()
        self.log.write("aef")
        self.log.compact(0)
        del self.log.batches[4]
        self.back_up()
        self.assertEqual(self.restored(), ".bcd.ef")
        self.log.compact(6)
        self.copied("f")
        self.assertEqual(self.restored(), ".bcd.e.f")

    def test_a_membership_change_is_no_compaction(self):
        """If this failed, the backup after a reassignment would copy each moved topic in full again."""
        self.back_up()
        chunks = self.chunks()
        self.log.append(without_voters(voters_batch((), (), NOW_MS))[0])
        self.assertEqual((self.copied("e"), self.restored()), (2, "abcd.e"))
        self.assertEqual(self.chunks()[:-1], chunks)

    def overtake(self, times):
        """Before each fetch of the last record, a newer one replaces it."""

        def replace_last():
            self.log.compact(self.log.end - 1)
            self.log.write("d")

        self.old.set_configs("t", COMPACTED)
        before(self.old, "fetch", replace_last, lambda _tp, offset: offset >= self.log.end - 2, times)

    def test_compaction_overtakes_the_backup(self):
        """If this failed, a backup would have no value of a key that the topic always had."""
        for times in (1, 2, 4):
            self.setUp()
            self.overtake(times)
            self.back_up()
            self.assertEqual(self.restored(), "abc" + "." * times + "d")

    def test_the_end_is_never_reached(self):
        """If this failed, a backup that may lack keys would count as complete."""
        self.overtake(1000)
        self.back_up(incomplete=["any keys that t-0 compacted"])

    def test_an_old_copy_with_one_unchanged_partition(self):
        """If this failed, a quiet partition would keep a copy in use that has missed tombstones of the others."""
        self.old.set_configs(None, {"log.cleanup.policy": "compact,delete"})
        self.old.add_partitions("t", 2)
        self.assertEqual([self.copied(""), self.copied("e"), self.copied("f", 86_400)], [4, 1, 6])
        self.old.set_configs(None, {"log.cleanup.policy": None})
        self.assertEqual(self.copied(""), 6)

    def test_a_failure_while_compaction_is_caught_up_with(self):
        """If this failed, a backup that lacks the last record of a key would be reported as complete."""
        self.overtake(2)
        before(self.old, "fetch", TimedOut(), lambda _tp, offset: offset == 5)
        self.back_up(incomplete=["any keys that t-0 compacted"])

    def test_a_copy_that_the_previous_backup_left_out(self):
        """If this failed, a copy would be continued although its tombstones may have expired meanwhile."""
        self.old.set_configs("t", COMPACTED)
        self.old.create_topic("u")
        self.back_up()
        self.back_up(["u"])
        self.assertEqual(self.copied("e"), 5)


class ThinningTests(MemoryCase):
    def test_only_unneeded_chunks_are_removed(self):
        """If this failed, --keep would remove records of a kept restore point, or a chunk before its catalog."""
        for self.log.start in (0, 4, 5):
            self.log.write("x")
            self.back_up()
        self.assertEqual([(prune(self.place, most), self.verify()) for most in (3, 2, 1)], [(0, 7), (1, 7), (2, 2)])
        deleted = [name.split("/")[1] for operation, name in self.bucket.requests if operation == "delete"]
        self.assertEqual((deleted, self.restored()), (["catalogs", "catalogs", "topics"], ".....xx"))

    def test_each_selection_is_counted_apart(self):
        """If this failed, backups of one topic would push out the only backup of the others."""
        self.old.create_topic("u").write("x")
        made = [self.back_up(), self.back_up(["u"]), self.back_up(["u"])]
        self.assertEqual(
            (prune(self.place, 1), stored_restore_points(self.place)), (1, [each.catalog.made for each in made[::2]])
        )

    def test_a_corrupt_catalog(self):
        """If this failed, one flipped bit would make --keep delete all records."""
        self.place.write(f"catalogs/{self.back_up().catalog.made}.json", b"{")
        self.assertEqual(prune(self.place, 1), 0)
        self.assertRaisesRegex(BackupFailed, "cannot be read", self.verify)

    def test_a_time_before_the_first_backup(self):
        """If this failed, --at would restore the newest records in place of older ones that it cannot find."""
        self.back_up()
        self.assertRaisesRegex(BackupFailed, "no backup from 2025-12", choose_catalog, self.place, "2025-12")

    def test_each_partition_and_topic_keeps_its_own_chunks(self):
        """If this failed, one partition's log start would delete another's chunks, or a deleted topic's would stay."""
        self.place = BackupDirectory(self.mktemp())
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("x")
        self.old.create_topic("gone").write("y")
        self.back_up()
        self.log.start = 4
        del self.old.known["gone"]
        self.back_up()
        self.assertEqual([prune(self.place, most) for most in (2, 1)], [0, 3])
        self.assertEqual((self.restored(1), len(list(Path(self.place.path, "topics").iterdir()))), ("x", 1))

    def test_a_corrupt_catalog_between_intact_ones(self):
        """If this failed, chunks that only an unreadable restore point needs would be deleted."""
        made = [self.back_up().catalog.made for self.log.start in (0, 4, 4, 4)]
        self.place.write(f"catalogs/{made[2]}.json", b"{")
        self.assertEqual(
            (prune(self.place, 3), stored_restore_points(self.place), len(self.chunks())), (1, made[1:], 1)
        )

    def test_a_check_covers_older_restore_points(self):
        """If this failed, a check would pass although --at cannot restore a partition."""
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("x")
        for self.old.log(*T1).start in (0, 1):
            self.back_up()
        self.bucket.delete(self.chunks()[1:])
        self.assertRaisesRegex(BackupFailed, "01Z lacks offsets 0 to 0 of t-1", self.verify)
