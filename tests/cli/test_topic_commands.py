"""The changes, dry runs and exit statuses of `nebula topic`."""

import json

from nebula.client import GroupRow, Moving, Resent, TopicPartition
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.client.core.administration.record_counts import RecordCount
from nebula.errors.client import GroupNotEmpty, InvalidPartitions, NotAuthorised, TimedOut, TopicExists
from nebula.records.schedules import schedule_topic
from tests.cli.fake_cluster import FakeClusterCase, configs, in_turn, partition, schedules

TIER = "quick"

FIRST, SECOND = TopicPartition("orders", 0), TopicPartition("orders", 1)


class TopicCase(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(0), partition(1, low=0, high=5)]

    def lose_leader(self):
        self.topics["orders"][1] = partition(1, leader=-1, low=-1, high=-1, in_step=[1])

    def upload(self, *ends):
        self.configs["orders"] = {"remote.storage.enable": "true"}
        rows = [{"partition": n, "local_start": 3, "uploaded": end, "stored_bytes": 9} for n, end in enumerate(ends)]
        self.reports["tier/topics/orders"] = {"partitions": rows}


class RepetitionTests(TopicCase):
    def test_create_if_not_exists(self):
        """If this failed, a script could not run twice, or would take any refusal for an existing topic."""
        self.responses["create_topic"] = TopicExists()
        self.expect(1, "topic create orders", changes=None)
        self.expect(0, "topic create orders -p 6 --if-not-exists", "not changed: 2 partitions", changes=None)
        self.responses["create_topic"] = NotAuthorised()
        self.expect(1, "topic create orders --if-not-exists", changes=None)

    def test_alter_to_the_present_partition_count(self):
        """If this failed, a script could not run twice, or a refused count would be reported as set."""
        self.responses["add_partitions"] = InvalidPartitions()
        self.expect(0, "topic alter orders -p 2", "already has 2 partitions", without=["changed"], changes=None)
        self.expect(1, "topic alter orders -p 1", changes=None)


class DeletionTests(TopicCase):
    def test_the_dry_run_names_the_protection(self):
        """If this failed, a dry run would announce a deletion that the cluster refuses."""
        self.configs["orders"] = {"nebula.deletion.protection": "true"}
        self.expect(1, "topic delete orders", "NEB-1113", "--unset nebula.deletion.protection", without=["would"])

    def test_delete_needs_yes(self):
        """If this failed, a dry run would delete a topic, or a deletion would only be claimed."""
        self.expect(0, "topic delete orders", "would delete orders: 2 partitions, 25 records;", without=["bucket"])
        deletion = [("delete_topic", "orders")]
        self.expect(0, "topic delete orders --yes", "deleted orders", changes=deletion)
        self.responses["delete_topic"] = NotAuthorised()
        self.expect(1, "topic delete orders --yes", without=["deleted"], changes=deletion)
        self.expect(1, "topic delete absent --yes")

    def test_delete_counts_only_known_records(self):
        """If this failed, a topic without a leader would seem smaller than it is."""
        for self.count_records.return_value, phrase in (RecordCount(None), "unknown"), (RecordCount(9), "at most 9 "):
            self.expect(0, "topic delete orders", phrase)

    def test_delete_names_pending_schedules(self):
        """If this failed, scheduled records would be deleted without a mention."""
        self.topics |= {schedule_topic(name): [partition()] for name in ("orders", "other")}
        for response, phrase in (
            ([schedules("orders", pending=2)], "records, 2 pending schedules;"),
            ([schedules("orders")], "25 records;"),
            ([], "25 records;"),
            (TimedOut(), "records, its pending schedules;"),
        ):
            self.responses["schedules"] = response
            self.expect(0, "topic delete orders", phrase)

    def test_delete_counts_records_that_are_not_uploaded(self):
        """If this failed, a user would rely on the bucket for records that it lacks."""
        for ends, count in (((25, 0), 10), ((4, 5), 20), ((28, 9), 2), ((27, -1), 3)):
            self.upload(*ends)
            self.expect(0, "topic delete orders", f"the bucket lacks at most {count} records")
        self.responses["topic_configs"] = NotAuthorised()
        self.expect(0, "topic delete orders", without=["bucket"])

    def test_trim_dry_run(self):
        """If this failed, a dry run would delete records, or miscount them."""
        for arguments, end in (("orders 0 15", 15), ("orders-0 30", 30), ("orders-0 end", 30), ("orders 0 0", 0)):
            self.expect(0, f"topic trim {arguments}", "would delete 25 records of orders-0")
            self.assertEqual(self.count_records.call_args.args[-1], {0: end})
        self.configs["orders"] = {"cleanup.policy": "compact"}
        self.expect(1, "topic trim orders 0 15", "is compacted")

    def test_trim_deletes_before_the_offset(self):
        """If this failed, other records would be deleted than those that were named."""
        self.responses["delete_records"] = 3
        for before, offset in (("3", 3), ("0", 0), ("5", 5), ("end", 5)):
            deletion = [("delete_records", "orders", 1, offset)]
            ran = self.expect(0, f"topic trim orders-1 {before} --yes -o json", changes=deletion)
            self.assertEqual(json.loads(ran.out), {"topic": "orders", "partition": 1, "start": 3, "end": 5})

    def test_trim_refuses_invalid_positions(self):
        """If this failed, a mistyped offset would delete all records."""
        self.topics["empty"] = [partition(low=0, high=0)]
        for arguments in ("orders 0 1o", "orders x 5", "orders 5", "0 5"):
            self.expect(2, f"topic trim {arguments} --yes")
        for arguments in ("orders 0 31", "orders 2 0", "empty 0 1"):
            self.expect(1, f"topic trim {arguments} --yes")

    def test_trim_of_a_topic_whose_name_ends_in_a_number(self):
        """If this failed, the records of another topic would be deleted."""
        self.topics["orders-1"] = [partition()]
        for position in ("orders-1 0", "orders-1-0"):
            self.expect(0, f"topic trim {position} 12 --yes", changes=[("delete_records", "orders-1", 0, 12)])


class ConfigurationTests(TopicCase):
    def test_create_passes_its_options(self):
        """If this failed, a topic would get another size or retention than was asked for."""
        self.expect(0, "topic create orders", "2 partitions on 3", changes=[("create_topic", "orders", -1, -1, {})])
        creation = ("create_topic", "orders", 2, 3, {"retention.ms": "2000"})
        self.expect(0, "topic create orders -p 2 -r 3 -c retention.ms=2s", changes=[creation])
        for config in ("cleanup.policy", "=1", "retention.ms=3x"):
            self.expect(2, f"topic create orders -c {config}")

    def test_alter_makes_each_change(self):
        """If this failed, a change would be reported and not made."""
        self.configs["orders"] = {"of.another.broker": "1"}
        self.responses["consume"] = NotAuthorised()
        added = ("add_partitions", "orders", 4)
        self.expect(1, "topic alter orders -p 4", "Most keys move")
        altered = ("alter_topic_configs", "orders", {"segment.ms": "60000", "of.another.broker": None})
        self.expect(0, "topic alter orders -p 4 --yes", changes=[added])
        self.expect(
            0, "topic alter orders -p 4 -c segment.ms=60s --unset of.another.broker --yes", changes=[altered, added]
        )
        self.expect(2, "topic alter orders")
        self.expect(2, "topic alter orders --unset retention.m")

    def test_describe_configs(self):
        """If this failed, overridden configs would look like defaults."""
        self.responses["topic_configs"] = configs({"a": "1"}, default=True) | configs({"b": "2"})
        self.assertEqual(self.columns(0, "topic describe orders -c", "config", "set_here"), [("b", True), ("a", False)])
        self.expect(0, "topic describe orders", "overridden for this topic: b=2\n")

    def test_kafkas_spellings(self):
        """If this failed, the options and headings that users know from Kafka would be missing."""
        command = f"topic create orders --replication-factor 2 --bootstrap-server {self.address}"
        self.expect(0, command, changes=[("create_topic", "orders", -1, 2, {})])
        self.expect(0, "topic describe orders", " ISR ")
        self.expect(0, "topic list", "UNDER-REPLICATED")


class DescriptionTests(TopicCase):
    def test_a_partition_without_a_leader_is_unhealthy(self):
        """If this failed, a script would take an unavailable topic for healthy."""
        names = ("leader", "start", "end", "records")
        self.topics["orders"][1] = partition(1, (0, 1), low=0, high=0)
        self.assertEqual(self.columns(0, "topic describe orders-1", *names, without=["left out"]), [(0, 0, 0, 0)])
        self.lose_leader()
        self.assertEqual(self.columns(10, "topic describe orders", *names), [(1, 10, 30, 20), (None,) * 4])
        self.expect(10, "topic describe orders", "left out: the offsets of orders-1 (", "n1,n2,n3")

    def test_tier_columns(self):
        """If this failed, an unknown upload would be shown as an offset."""
        self.upload(0, -1)
        self.assertEqual(self.columns(0, "topic describe orders", "local_start", "uploaded"), [(3, 0), (3, None)])
        self.configs["orders"] = {"remote.storage.enable": "false"}
        self.expect(0, "topic describe orders", without=["UPLOADED"])

    def test_list(self):
        """If this failed, the list would hide unavailable partitions, or show wrong counts."""
        names = ("topic", "records", "leaderless", "behind")
        self.topics["__own"] = [partition()]
        self.assertEqual(self.columns(0, "topic list", *names), [("orders", 25, 0, 0)])
        self.lose_leader()
        self.assertEqual(self.columns(0, "topic list -a", *names), [("orders", None, 1, 1), ("__own", 20, 0, 0)])
        for written, age in ((70, 30), (101, 0), (None, None)):
            self.reports["topics?"] = {"at": 100, "rows": [{"topic": "orders", "records": 7, "last_record": written}]}
            self.assertEqual(self.columns(0, "topic list", "records", "last_record_s_ago"), [(7, age)])


class MoveTests(TopicCase):
    def test_wanted_replicas(self):
        """If this failed, replicas would move to other nodes than were named."""
        self.topics["orders-0"] = [partition()]
        for arguments, wanted, warns in (
            ("orders n3,n1,2", {FIRST: [3, 1, 2], SECOND: [1, 2, 3]}, False),
            ("orders n3,n1,n2 -r 2", {FIRST: [3, 1], SECOND: [1, 2]}, False),
            ("orders-1 n3,n1", {SECOND: [3, 1]}, True),
            ("orders-1 n3,n1 -r 2", {SECOND: [3, 1]}, False),
            ("orders-0 n3,n2,n1", {("orders-0", 0): [3, 2, 1]}, False),
        ):
            ran = self.expect(0, f"topic move {arguments}", changes=[("move_replicas", wanted)])
            self.assertEqual("replication factor of" in ran.err, warns)
        for arguments in ("", "n1 --cancel", "n1,n2 -r 3", "n9"):
            self.expect(2, f"topic move orders {arguments}")

    def test_success_follows_the_end_of_the_move(self):
        """If this failed, a node could be stopped that still has the only replica."""
        move = Moving([1], [], [2])
        states = [{FIRST: move}, TimedOut(), {FIRST: move}, {SECOND: move}]
        self.responses["moving"] = lambda: states.pop(0)
        self.expect(0, "topic move orders-0 n1", "is on n1", changes=None)
        self.assertEqual(states, [])

    def test_a_topic_that_is_deleted_meanwhile(self):
        """If this failed, the command would report the new nodes of a topic that no longer exists."""
        self.responses["moving"] = lambda: self.topics.clear() or {}
        self.expect(1, "topic move orders n1", "was deleted", without=["is on"], changes=None)

    def test_every_partition_of_a_large_topic_moves(self):
        """If this failed, partitions at the boundary of a request would stay behind."""
        self.topics["orders"] = [partition(number) for number in range(201)]
        self.expect(0, "topic move orders n1", changes=None)
        self.assertEqual([tp.partition for _, moves in self.client.changes for tp in moves], list(range(201)))

    def test_cancel_affects_only_the_named_partitions(self):
        """If this failed, the moves of other topics would be cancelled."""
        self.responses["moving"] = dict.fromkeys([FIRST, SECOND, TopicPartition("other", 0)])
        self.expect(0, "topic move orders --cancel", changes=[("move_replicas", {FIRST: None, SECOND: None})])
        self.expect(0, "topic move orders-0 --cancel", changes=[("move_replicas", {FIRST: None})])

    def test_cancel_spares_topics_with_similar_names(self):
        """If this failed, the moves of other topics would be cancelled."""
        self.responses["moving"] = dict.fromkeys(TopicPartition(name, 0) for name in ("order", "orders-eu"))
        self.expect(0, "topic move orders --cancel", "0 partitions")


class RecreationTests(TopicCase):
    ORDER = ("order", 1, "recreate", "orders-1")

    def setUp(self):
        super().setUp()
        self.summary["lost"] = [{"name": "orders-0", "empty": False}, {"name": "orders-1", "empty": True}]

    def test_only_partitions_without_any_replica(self):
        """If this failed, the last copy of a partition would be discarded."""
        self.expect(0, "topic recreate orders", "would recreate orders-1 without")
        self.expect(1, "topic recreate orders-0 --yes", "no partition")
        self.expect(0, "topic recreate orders --yes", changes=[self.ORDER])

    def test_groups_are_reset_in_the_recreated_partitions(self):
        """If this failed, groups would skip new records, or repeat those of intact partitions."""
        offsets = {"a": {FIRST: 9, SECOND: 1}, "b": {FIRST: 9, SECOND: 0}, "c": {SECOND: 7}, "d": {}}
        self.responses |= {"groups": [GroupRow(name, "Empty", "") for name in offsets], "group_offsets": offsets.get}
        changes = [self.ORDER, *(("reset_group", name, "orders", "earliest", [1]) for name in "abc")]
        self.expect(0, "topic recreate orders --yes", changes=changes)
        self.responses["reset_group"] = in_turn(GroupNotEmpty(), {}, {})
        self.expect(1, "topic recreate orders --yes", "nebula group reset a -t orders -p1 --to", changes=changes)

    def test_groups_that_cannot_be_listed(self):
        """If this failed, the command would succeed although a group may skip records."""
        self.responses["leader"] = TimedOut()
        self.expect(1, "topic recreate orders --yes", "may not have been reset", changes=[self.ORDER])
        name = GROUP_TOPICS[0]
        self.topics[name], self.summary["lost"] = [partition()], [{"name": f"{name}-0", "empty": True}]
        self.expect(0, f"topic recreate {name} --yes", changes=[("order", 1, "recreate", f"{name}-0")])

    def test_several_lost_partitions(self):
        """If this failed, a partition would be emptied unasked, or a group would skip the new records of one."""
        self.topics["orders"].append(partition(2))
        self.summary["lost"] = [{"name": name, "empty": True} for name in ("orders-0", "orders-1", "old-orders-2")]
        first = ("order", 1, "recreate", "orders-0")
        self.expect(0, "topic recreate orders-0 --yes", changes=[first])
        self.responses |= {"groups": [GroupRow("a", "Empty", "")], "group_offsets": {FIRST: 9, SECOND: 1}}
        reset = ("reset_group", "a", "orders", "earliest", [0, 1])
        self.expect(0, "topic recreate orders --yes", changes=[first, self.ORDER, reset])
        self.responses["group_offsets"] = NotAuthorised()
        self.expect(1, "topic recreate orders --yes", "was not reset", changes=[first, self.ORDER])


class ResendTests(TopicCase):
    def test_resend_needs_yes(self):
        """If this failed, a dry run would republish records, or to a topic that was not allowed."""
        given = {}
        self.responses["resend_dead_letters"] = lambda _topic, **options: given.update(options) or Resent({"a": 2}, 0)
        self.expect(0, "topic resend dead", "2 records would be sent", "nothing was changed")
        self.assertEqual(given, {"dry_run": True, "allow": None, "to": None, "group": None, "all_groups": False})
        sent = [("resend_dead_letters", "dead")]
        self.expect(
            0, "topic resend dead --allow a --to b -g c --yes", without=["nothing", "skipped", "left"], changes=sent
        )
        self.assertEqual(given, {"dry_run": False, "allow": ("a",), "to": "b", "group": "c", "all_groups": False})

    def test_remaining_letters_are_named(self):
        """If this failed, a user would delete dead letters that were not resent."""
        self.topics |= {name: [] for name in ("app.dead", "app._priority3.dead", "app._priority3.other")}
        self.responses["resend_dead_letters"] = in_turn(Resent({}, 3), Resent({}, 0))
        self.expect(0, "topic resend dead", "3 records of dead skipped", without=["no dead letters"])
        self.expect(0, "topic resend app.dead", "no dead letters", "priorities, in app._priority3.dead\n")
