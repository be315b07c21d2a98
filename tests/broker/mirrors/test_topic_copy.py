"""The topics that a mirror creates or adopts, and their configs."""

from unittest import mock

from nebula.broker.mirrors import topic_copy
from nebula.broker.mirrors.calls import check_continuation
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import FENCED, FORMER_PARTITIONS, BadConfig
from nebula.cluster.mirrors import MIRROR, PROMOTED, SetMirror
from nebula.errors.client import NotAuthorised
from nebula.records.batch import read_header
from nebula.records.compaction import filler_batch
from tests.broker.mirrors.manual_mirror import START_MS, ManualMirrorCase, SourcePartition, batch_of

TIER = "quick"


class TopicCase(ManualMirrorCase):
    def mirrored(self):
        return {row["topic"] for row in self.status()["partitions"]}


class SelectionTests(TopicCase):
    def test_the_pattern_selects_whole_names(self):
        """If this failed, a mirror would copy internal or unwanted topics, or leave out the schedules of its own."""
        for name in ("orders2", "__consumer_offsets", "__schedules.orders2", "_schemas"):
            self.source.create(name)
        self.source.create("__schedules.orders", cleanup_policy="compact")
        self.follow(topics="orders|__consumer_offsets")
        self.assertEqual(self.mirrored(), {"orders", "__schedules.orders"})
        self.assertIn("schemas are not copied", self.notes())

    def test_a_pattern_that_matches_nothing(self):
        """If this failed, a mirror without topics could be promoted."""
        self.follow(topics="typo")
        self.assert_obstacles(r"matches 'typo' \[topics\]")

    def test_partitions_are_added(self):
        """If this failed, the records of a new partition would not be copied."""
        self.follow()
        self.source.topics["orders"].partitions.append(added := SourcePartition())
        added.publish("a=1")
        self.next_round()
        self.run_for(1)
        self.assertEqual([row["end"] for row in self.status()["partitions"]], [3, 1])

    def test_earlier_counts_precede_partitions(self):
        """If this failed, a promotion between two commands would store a repeated ID in a new partition."""
        self.follow()
        self.source.topics["orders"].partitions.append(SourcePartition())
        self.source.topics["orders"].configs[FORMER_PARTITIONS] = "1@5"
        self.patch(topic_copy, "validate_topic", mock.Mock(side_effect=BadConfig("refused")))
        self.next_round()
        self.run_for(1)
        self.assertEqual((len(self.status()["partitions"]), self.configs("orders")[FORMER_PARTITIONS]), (2, "1@5"))

    def test_a_promoted_topic_stays_open(self):
        """If this failed, a second mirror would close a promoted topic without --readopt, or overlook a switch back."""
        self.source.create("bills")
        self.follow()
        self.assertTrue(self.promote())
        self.source.topics["orders"].configs[PROMOTED] = self.mirrors.cluster_id
        self.follow()
        self.assertEqual(self.mirrored(), set())
        self.assert_obstacles(r"switched back.*: orders \[topics\]", "every matching topic was promoted earlier")
        (problem,) = self.mirrors.problems()
        self.assertRegex(problem["text"], "not copied since the switch back to the source: orders")
        self.assertRegex(problem["todo"], r"`nebula mirror create \w+ --readopt --groups ''`")
        self.assertEqual(self.status()["unmirrored_topics"], 2)
        self.follow(topics="orders", readopt=True)
        self.assertEqual((self.problems(), self.status()["unmirrored_topics"]), ("", 0))
        self.assertEqual((self.mirrored(), self.configs("bills")), ({"orders"}, {PROMOTED: "the-source"}))

    def test_every_promoted_topic_is_compared_in_turn(self):
        """If this failed, a switch back would go unreported for all but the first promoted topics."""
        self.patch(topic_copy, "CONFIGS_PER_ROUND", 1)
        self.source.create("bills")
        self.follow()
        self.assertTrue(self.promote())
        self.follow()
        self.source.topics["orders"].configs[PROMOTED] = self.mirrors.cluster_id
        self.next_round()
        for _ in range(3):
            self.next_round()
            self.assertIn("since the switch back to the source: orders", self.problems())

    def test_no_note_without_a_reason(self):
        """If this failed, the status would warn of schemas or leftovers that do not exist, or miss a leftover."""
        self.node.create("own")
        self.node.create("old", **{FENCED: "true"})
        self.follow(topics="o.*")
        self.assertRegex(self.notes(), r"\Atopics exist only here.*: old\nno group is copied.*\Z")

    def test_a_fence_is_a_problem(self):
        """If this failed, a cluster that refuses all producers would count as healthy."""
        self.assertEqual(self.problems(), "")
        self.node.create("orders", **{FENCED: "true"})
        self.assertRegex(self.problems(), "fenced.*: orders")
        self.follow()
        self.assertEqual(self.problems(), "")

    def test_a_copy_that_is_not_tiered(self):
        """If this failed, a topic with unlimited retention would fill the standby's disks without a note."""
        self.source.topics["orders"].configs["remote.storage.enable"] = "true"
        self.follow()
        self.assertRegex(self.notes(), "tiered at the source, and not here.*Topics: orders")

    def test_readoption_matches_whole_names(self):
        """If this failed, --readopt would unprotect other promoted topics, or an unreadable one would pass."""
        for name in ("orders", "orders2"):
            self.node.create(name, **{PROMOTED: "the-source"})
        self.source.failures["configs"] = NotAuthorised()
        self.follow()
        self.assert_obstacles(r"not compared.*: orders \[topics\]", "promoted earlier")
        self.order("create", topics="orders", groups="", readopt=True)
        self.assertEqual([PROMOTED in self.configs(name) for name in ("orders", "orders2")], [False, True])


class ConfigTests(TopicCase):
    def test_configs_follow_the_source(self):
        """If this failed, a promoted topic would have other retention than its source, or lose its own replication
        settings."""
        source_topic = self.source.topics["orders"]
        source_topic.configs = {"retention.ms": "5000000", "segment.ms": "9000000", "min.insync.replicas": "2"}
        self.follow()
        origin = {MIRROR: f"old/{source_topic.id.hex()}"}
        self.assertEqual(self.configs(), {"retention.ms": "5000000", "segment.ms": "9000000", **origin})
        self.node.submit(EditConfigs("topic", "orders", (("min.insync.replicas", "set", "1"),)))
        source_topic.configs, source_topic.id = {"retention.ms": "-1"}, bytes(16)
        self.next_round()
        self.assertEqual(self.configs(), {"retention.ms": "-1", "min.insync.replicas": "1", **origin})
        self.assert_obstacles()

    def test_configs_that_differ_are_obstacles(self):
        """If this failed, a topic would be promoted with a cleanup policy that is unknown or not the source's."""
        self.source.topics["orders"].configs["cleanup.policy"] = "archive"
        self.follow()
        self.assert_obstacles(r"cleanup.policy is delete here, and archive at the source: orders \[configs\]")
        self.assertIn("cleanup.policy=archive is not copied", self.notes())
        self.source.failures["configs"] = NotAuthorised()
        self.next_round()
        self.assert_obstacles(r"not up to date.*orders \[configs\]")

    def test_switching_compaction_off_is_a_possible_loss(self):
        """If this failed, two clusters that have compacted different records would count as equal."""
        self.source.topics["orders"].configs["cleanup.policy"] = "compact"
        self.follow()
        self.assertEqual(self.status()["lost_tombstones"], [])
        self.source.topics["orders"].configs.clear()
        self.next_round()
        self.assertEqual(self.status()["lost_tombstones"], ["orders-0"])

    def test_a_promotion_reads_all_configs(self):
        """If this failed, a promotion would keep outdated configs, or miss the possible loss in a later partition."""
        self.patch(topic_copy, "CONFIGS_PER_ROUND", 0)
        self.add_partition("a=1")
        self.source.topics["orders"].configs["cleanup.policy"] = "compact"
        self.follow()
        self.source.topics["orders"].configs.clear()
        self.source.failures["fetch_batches"] = NotAuthorised()  # so no comparison clears the loss
        self.assertFalse(self.promote())
        self.assertEqual(self.status()["lost_tombstones"], ["orders-0", "orders-1"])


class AdoptionTests(TopicCase):
    def test_a_prefix_of_the_source_is_adopted(self):
        """If this failed, a switch back or a restored topic would have to be copied again, or would stay fenced."""
        self.create_here("orders", "a=1", "b=2", **{FENCED: "true"})
        for name, records, policy in (
            ("empty", (), "delete"),
            ("equal", ("a=1",), "delete"),
            ("table", ("a=1",), "compact"),
        ):
            self.source.create(name, "a=1", cleanup_policy=policy)
            self.create_here(name, *records, cleanup_policy=policy)
        self.follow()
        self.assertEqual(self.mirrored(), {"orders", "empty", "equal", "table"})
        self.assertEqual((self.records(), list(self.configs())), ({0: "a=1", 1: "b=2", 2: "c=3"}, [MIRROR]))
        self.assert_obstacles()

    def assert_refused(self, **reasons):
        self.follow()
        self.assertEqual(self.mirrored() & reasons.keys(), set())
        for name, reason in reasons.items():
            self.assertRegex(self.notes(), f"topic {name} is not mirrored: .*{reason}")
            self.assertIn(f"topic {name} is not mirrored", self.problems())
        self.assert_obstacles(r"^not mirrored.*\[topics\]")

    def test_other_records_are_not_adopted(self):
        """If this failed, a mirror would close an unrelated topic, and append another history to it."""
        for name in ("longer", "other", "missing", "expired"):
            self.create_here(name, "a=1", "b=2")
        self.source.create("longer", "a=1")
        self.source.create("other", "a=1", "b=other")
        self.source.create("__schedules.other", cleanup_policy="compact")
        del self.source.create("missing", "a=1", "b=2", "c=3").batches[1]
        self.source.create("expired", "a=1", "b=2", "c=3").start = 2
        self.assert_refused(
            longer="ends at offset 2 here",
            other="another record",
            missing="no longer has the record",
            expired="none of its last records",
        )
        self.assertEqual(self.mirrored(), {"orders"})

    def test_a_compacted_topic_is_compared_in_full(self):
        """If this failed, a topic that has missed a tombstone, or shares only its keys with the source, would be
        adopted."""
        self.create_here("stale", "a=1", "b=2", cleanup_policy="compact")
        self.create_here("unrelated", "a=1", cleanup_policy="compact")
        del self.source.create("stale", "a=1", "b=2", cleanup_policy="compact").batches[0]
        del self.source.create("unrelated", "a=1", "a=2", cleanup_policy="compact").batches[0]
        self.assert_refused(stale="only the mirror has", unrelated="none of its records")

    def test_topics_in_use_are_not_adopted(self):
        """If this failed, two writers would fill one topic, or two mirrors would follow each other."""
        self.node.submit(SetMirror("second", "id", "", "", False, 0))
        topics = {
            "wide": {"partitions": 2},
            "restoring": {"nebula_restoring": "true"},
            "taken": {MIRROR: "second/"},
            "loop": {},
            "busy": {},
        }
        for name, options in topics.items():
            self.node.create(name, **options)
            self.source.create(name, "a=1")
        self.source.topics["loop"].configs[MIRROR] = "new/"
        self.replica("busy").producers.state.transactions.add(7, 0)
        self.assert_refused(
            wide="more partitions",
            restoring="is filling it",
            taken="is filling it",
            loop="a mirror at the source",
            busy="a transaction is open",
        )

    def test_adoption_deletes_only_what_retention_would(self):
        """If this failed, following the source's log start would delete records that only this cluster has."""
        kept = {
            "forever": {"retention_ms": "-1"},
            "young": {"retention_ms": "200000"},
            "table": {"cleanup_policy": "compact", "retention_ms": "50000", "retention_bytes": "9000000"},
        }
        deleted = {
            "old": {"retention_ms": "50000"},
            "sized": {"retention_bytes": "9000000"},
            "consumed": {"nebula_retention_consumed": "true"},
        }
        for name, configs in (kept | deleted).items():
            self.create_here(name, "a=1", time_ms=START_MS - 100_000, **configs)
            self.append_here(name, batch_of("b=2"))
            self.source.create(name, "a=1", "b=2").start = 1
        self.assert_refused(**dict.fromkeys(kept, "older records, offsets 0 to 0"))
        self.assertEqual({name for name in kept | deleted if self.replica(name).log_start}, set(deleted))

    def test_adoption_keeps_old_records_without_a_limit(self):
        """If this failed, a mirror would delete old records that nobody has ordered deleted."""
        for name, configs in {"unread": {}, "back": {"nebula_mirror_promoted": "here"}}.items():
            self.create_here(name, "a=1", time_ms=START_MS - 10**9)
            self.append_here(name, batch_of("b=2"))
            self.source.create(name, "a=1", "b=2", **configs).start = 1
        self.assert_refused(unread="older records, offsets 0 to 0", back="older records, offsets 0 to 0")
        self.assertEqual([self.replica(name).log_start for name in ("unread", "back")], [0, 0])

    def test_one_partition_with_other_records(self):
        """If this failed, a topic would be adopted because its first or its last partition matches."""
        self.node.create("orders", 3)
        self.add_partition("a=1")
        self.add_partition("a=1")
        batch = batch_of("a=other")
        self.result(self.node.replicas.by_name["orders", 1].append(batch, read_header(batch)))
        self.assert_refused(orders="orders-1: the source has another record")

    def test_the_last_record_is_found_behind_gaps(self):
        """If this failed, a copy that ends with gaps would be adopted without a comparison of its last record."""
        self.create_here("orders", "a=other")
        for offset in (1, 2):
            self.append_here("orders", bytearray(filler_batch(offset, offset + 1, 0)))
            del self.log.batches[offset]
        self.assert_refused(orders="another record at offset 0")

    def test_a_comparison_is_repeated_after_new_records(self):
        """If this failed, an outdated comparison would let a topic with other records be adopted."""
        self.source.create("table", "a=1", "b=2", "c=3", cleanup_policy="compact")
        self.create_here("table", "a=1", cleanup_policy="compact")
        self.order("create", topics="none", groups="")
        call = "n1", check_continuation, "old", self.replica("table").group
        self.assertEqual(self.result(self.node.peer_calls.ask(*call)), "")
        for record in ("b=other", "c=3"):
            self.append_here("table", batch_of(record))
        self.assertIn("offset 1 differ", self.result(self.node.peer_calls.ask(*call)))
