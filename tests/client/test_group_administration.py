"""Admin calls for groups: lists, lag, resets, and the removal of members and offsets."""

from nebula import errors as raised
from nebula.assignors.protocol import encode_assignment
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.client.core.connections import apis
from nebula.client.core.membership.coordinated_group import LEAVES
from nebula.records.committed_progress import metadata_of
from nebula.records.committed_retries import CommittedRetry, encode_retries
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, config_response, one_partition, one_row

TIER = "quick"

DENIED, LOADING = errors.GROUP_AUTHORIZATION_FAILED, {"error_code": errors.COORDINATOR_LOAD_IN_PROGRESS}


class GroupCase(ScriptedCase):
    """Each of four partitions has the offsets 2 to 4."""

    def setUp(self):
        self.begin(nodes=2, partitions=4)
        for (_topic, number), log in self.world.logs.items():
            self.append(*[b""] * 5, partition=number, time_ms=40_000)
            log.start = 2
        self.always(apis.DESCRIBE_SHARE, one_row(errors.GROUP_ID_NOT_FOUND))

    def classic_group(self, *members):
        self.always(apis.DESCRIBE_GROUPS, one_row(group_state="Stable", protocol_type="consumer", members=members))

    def share_group(self, *members):
        self.always(apis.DESCRIBE_GROUPS, one_row(group_state="Dead"))
        self.always(apis.LIST_GROUPS, one_row(group_id="g", group_state="Stable", group_type="Share"))
        self.always(apis.DESCRIBE_SHARE, one_row(group_state="Stable", members=members))


class HiddenTopicTests(GroupCase):
    def test_a_queue_with_a_hidden_topic(self):
        """If this failed, the refusal would not name its cause, or the positions in other topics would be refused."""
        self.share_group()
        self.always(apis.DESCRIBE_SHARE, one_row(errors.TOPIC_AUTHORIZATION_FAILED))
        self.fails(raised.NotAuthorised, self.client.describe_group("g"), "'g' reads a topic that this user may not")
        self.always(apis.OFFSET_FETCH, one_row(errors.GROUP_ID_NOT_FOUND))
        visible = {"topic_name": "stars", "partitions": [{"partition_index": 0, "start_offset": 3}]}
        self.always(apis.DESCRIBE_SHARE_OFFSETS, {"groups": [{"topics": [visible]}]})
        offsets = self.world.call(self.core.groups.offsets("g", self.core.deadline(1)))
        self.assertEqual({tp: committed.offset for tp, committed in offsets.items()}, {("stars", 0): 3})


class ListTests(GroupCase):
    def complete_list(self):
        return [group.name for group in self.world.call(self.core.groups.of_all_coordinators(self.core.deadline(0.5)))]

    def test_list_waits_for_a_loading_node_and_omits_a_failing_one(self):
        """If this failed, groups would be missing after an election, or one node would hide all groups."""
        self.respond(apis.LIST_GROUPS, LOADING, one_row(group_id="a"), {"error_code": DENIED})
        self.assertEqual([group.name for group in self.result(self.client.groups())], ["a"])

    def test_complete_list_needs_every_coordinator(self):
        """If this failed, a backup would be reported as complete without some groups."""
        self.respond(apis.LIST_GROUPS, one_row(group_id="b"), LOADING, one_row(group_id="b"), one_row(group_id="a"))
        self.assertEqual(self.complete_list(), ["a", "b"])
        self.always(apis.LIST_GROUPS, {})
        for name in GROUP_TOPICS:
            self.world.topic(name)
            self.world.logs[name, 0].leader = -1
            self.assertRaisesRegex(raised.TimedOut, f"{name}-0: no leader", self.complete_list)

    def test_groups_with_configs(self):
        """If this failed, a refused or unsupported list would pass for an empty one."""

        def listed(response):
            self.respond(apis.LIST_CONFIG_RESOURCES, response)
            return self.world.call(self.core.groups.with_configs(self.core.deadline(1)))

        self.assertEqual(listed({"config_resources": [{"resource_name": "g"}]}), ["g"])
        self.assertIsNone(listed({"error_code": errors.UNSUPPORTED_VERSION}))
        self.assertRaises(raised.NotAuthorised, listed, {"error_code": DENIED})

    def test_missing_group(self):
        """If this failed, a mistyped group would be reported to have no lag."""
        self.share_group()
        self.fails(raised.InvalidGroup, self.client.group_lag("other"))
        self.always(apis.LIST_GROUPS, one_row(group_id="g", group_state="Dead"))
        self.fails(raised.InvalidGroup, self.client.group_lag("g"))

    def test_portrait(self):
        """If this failed, an unavailable coordinator would be taken for Apache Kafka."""
        self.respond(apis.DESCRIBE_CONFIGS, config_response("nebula.portrait", '{"a": 1}'), one_row(DENIED), one_row())
        self.assertEqual([self.result(self.client.group_portrait("g")) for _ in range(3)], [{"a": 1}, None, None])
        self.always(apis.DESCRIBE_CONFIGS, one_row(errors.NOT_COORDINATOR))
        self.fails(raised.TimedOut, self.client.group_portrait("g", timeout=0.2))

    def test_complete_list_needs_every_partitions_leader(self):
        """If this failed, one coordinator would stand for all, and the groups of the others would be missing."""
        self.world.topic(GROUP_TOPICS[0], 2)
        self.respond(apis.LIST_GROUPS, one_row(group_id="a"), one_row(group_id="b"))
        self.assertEqual(self.complete_list(), ["a", "b"])
        self.world.logs[GROUP_TOPICS[0], 1].leader = -1
        self.assertRaisesRegex(raised.TimedOut, "-1: no leader", self.complete_list)


class LagTests(GroupCase):
    def test_consumer_group(self):
        """If this failed, deleted records would count as lag, or a partition without a commit would seem done."""
        self.classic_group({"member_id": "m", "member_assignment": encode_assignment([("stars", 3)])})
        rows = [{"partition_index": n, "committed_offset": offset} for n, offset in enumerate((0, 4, 9, -1, 1))]
        self.always(apis.OFFSET_FETCH, {"topics": [{"name": "stars", "partitions": rows}]})
        lags = self.result(self.client.group_lag("g", seconds=True))
        observed = [(lag.committed, lag.lag, lag.member, lag.seconds and round(lag.seconds)) for lag in lags]
        self.assertEqual(observed, [(0, 3, "", 60), (4, 1, "", 60), (9, 0, "", 0), (-1, -1, "m", None)])
        self.assertEqual(list(self.result(self.client.group_offsets("g")).values()), [0, 4, 9, 1])
        self.always(apis.LIST_OFFSETS, one_partition(errors.TOPIC_AUTHORIZATION_FAILED))
        self.fails(raised.NotAuthorised, self.client.group_lag("g"))

    def test_finished_records_and_added_partitions(self):
        """If this failed, a script that waits for a lag of 0 would wait for finished records, or miss waiting ones."""
        self.classic_group()
        retry = encode_retries(2, [CommittedRetry(2, 1, 0, 1 << 50)], 99)
        texts = metadata_of([2], 5) + retry, metadata_of([2, 3], 5) + retry
        rows = [{"partition_index": n, "committed_offset": 2, "metadata": text} for n, text in enumerate(texts)]
        self.always(apis.OFFSET_FETCH, {"topics": [{"name": "stars", "partitions": rows}]})
        lags = self.result(self.client.group_lag("g", seconds=True))
        observed = [(lag.committed, lag.lag, round(lag.seconds)) for lag in lags]
        self.assertEqual(observed, [(2, 1, 0), (2, 2, 60), (-1, 3, 60), (-1, 3, 60)])
        self.always(apis.LIST_OFFSETS, one_partition(errors.NOT_LEADER_OR_FOLLOWER))
        self.fails(raised.TimedOut, self.client.group_lag("g", timeout=2))

    def test_membership_changes_are_no_lag(self):
        """If this failed, a group at the end of a partition that an earlier release moved would seem to lag."""
        self.classic_group({"member_id": "m", "member_assignment": encode_assignment([])})
        self.always(apis.LIST_OFFSETS, one_partition(offset=7, records_end=5))
        self.always(apis.OFFSET_FETCH, one_partition(committed_offset=5))
        self.assertEqual([entry[2:5] for entry in self.result(self.client.group_lag("g"))], [(5, 7, 0)])
        self.assertTrue(self.sent(apis.LIST_OFFSETS)[0]["with_records_end"])
        self.respond(apis.LIST_OFFSETS, one_partition(offset=7, records_end=5), one_partition(offset=2))
        self.always(apis.OFFSET_FETCH, one_partition(committed_offset=4))
        (row,) = self.result(self.client.group_lag("g", seconds=True))
        self.assertEqual((row.end, row.lag, round(row.seconds)), (7, 1, 60))

    def test_share_group(self):
        """If this failed, a queue would seem to have no position, or an unknown state would seem empty."""
        self.share_group()
        starts = enumerate(((0, 2), (5, 0), (-1, -1)))
        rows = [{"partition_index": n, "start_offset": start, "lag": lag} for n, (start, lag) in starts]
        topics = [{"topic_name": "stars", "partitions": rows}]
        for with_spans, first in ((False, None), (True, b"")):
            self.always(apis.DESCRIBE_SHARE_OFFSETS, one_row(topics=topics, with_spans=with_spans))
            states = self.world.call(self.core.groups.share_states("g", self.core.deadline(1)))
            self.assertEqual(list(states.values()), [(0, first), (5, b"")])
        self.assertEqual([row[1:5] for row in self.result(self.client.group_lag("g"))], [(0, 0, 5, 2), (1, 5, 5, 0)])
        for code in (errors.NONE, errors.GROUP_ID_NOT_FOUND):
            self.respond(apis.OFFSET_FETCH, {"error_code": code})
            self.assertEqual(self.result(self.client.group_offsets("g")), {("stars", 0): 0, ("stars", 1): 5})


class ResetTests(GroupCase):
    def setUp(self):
        super().setUp()
        self.always(apis.OFFSET_FETCH, {})
        self.always(apis.DESCRIBE_SHARE_OFFSETS, one_row())

    def test_a_forward_reset_keeps_finished_records(self):
        """If this failed, skipping one record would run the finished records after it again."""
        row = {"partition_index": 0, "committed_offset": 2, "metadata": metadata_of([2, 3], 5)}
        self.always(apis.OFFSET_FETCH, {"topics": [{"name": "stars", "partitions": [row]}]})
        self.always(apis.OFFSET_COMMIT, {})
        for to, effects, metadata in (3, (1, 0, 1), metadata_of([3], 5)), ("earliest", (0, 1, 0), ""):
            result = self.result(self.client.reset_group("g", "stars", to, [0]))
            self.assertEqual((result.skipped, result.repeated, result.kept), effects)
            [sent] = self.sent(apis.OFFSET_COMMIT)[-1]["topics"][0]["partitions"]
            self.assertEqual(sent["committed_metadata"], metadata)

    def test_only_the_named_partitions_move(self):
        """If this failed, a reset would skip records of other partitions, or a dry run would commit."""
        self.always(apis.OFFSET_COMMIT, {})
        for to, partitions, expected in (
            ("latest", None, dict.fromkeys(range(4), 5)),
            ("earliest", [3], {3: 2}),
            ("0:1,1:3,2:9", None, {0: 2, 1: 3, 2: 5}),
            ("0:3,1:4", [1, 2], {1: 4}),
            (-2, [0], {0: 3}),
            (-4, [0], {0: 2}),
        ):
            self.world.requests.clear()
            for dry_run in (True, False):
                result = self.result(self.client.reset_group("g", "stars", to, partitions, dry_run=dry_run))
                self.assertEqual({tp.partition: offset for tp, offset in result.items()}, expected)
                self.assertEqual(len(self.sent(apis.OFFSET_COMMIT)), not dry_run)
            rows = self.sent(apis.OFFSET_COMMIT)[0]["topics"][0]["partitions"]
            self.assertEqual({row["partition_index"]: row["committed_offset"] for row in rows}, expected)

    def test_invalid_targets(self):
        """If this failed, a time that is taken for an offset would skip a group's backlog."""
        self.fails(raised.NoSuchTopic, self.client.reset_group("g", "stars", 0, [4]))
        for to, partitions in (("4:30", None), ("0:3", [1]), (1_790_000_000, None), (1_790_000_000_000, None)):
            self.fails(raised.InvalidArgument, self.client.reset_group("g", "stars", to, partitions))

    def test_refused_reset(self):
        """If this failed, a reset of a running group would be reported as done."""
        for code, kind in (
            (errors.UNKNOWN_MEMBER_ID, raised.GroupNotEmpty),
            (errors.REBALANCE_IN_PROGRESS, raised.GroupNotEmpty),
            (DENIED, raised.NotAuthorised),
        ):
            self.respond(apis.OFFSET_COMMIT, one_partition(code))
            self.fails(kind, self.client.reset_group("g", "stars", 3))

    def test_share_group(self):
        """If this failed, a queue would keep its position in silence."""
        self.share_group()
        self.respond(apis.ALTER_SHARE_OFFSETS, one_partition(), one_partition(DENIED))
        self.result(self.client.reset_group("g", "stars", 3, [1]))
        (row,) = self.sent(apis.ALTER_SHARE_OFFSETS)[0]["topics"][0]["partitions"]
        self.assertEqual((row["partition_index"], row["start_offset"]), (1, 3))
        self.fails(raised.NotAuthorised, self.client.reset_group("g", "stars", 3))

    def test_deleted_offsets(self):
        """If this failed, the offsets of other partitions would be deleted."""
        self.respond(apis.OFFSET_DELETE, one_partition())
        self.result(self.client.delete_group_offsets("g", [("stars", 2)]))
        topics = [{"name": "stars", "partitions": [{"partition_index": 2}]}]
        self.assertEqual(self.sent(apis.OFFSET_DELETE), [{"group_id": "g", "topics": topics}])


class MemberRemovalTests(GroupCase):
    def test_name_must_select_one_member(self):
        """If this failed, another member would be removed, or a dry run would remove one."""
        self.classic_group(
            {"member_id": "a", "client_id": "app@one", "group_instance_id": "b"},
            {"member_id": "b", "client_id": "app@two", "group_instance_id": "static"},
            {"member_id": "c", "client_id": "other@one"},
        )
        remove = self.client.remove_group_member
        for name, expected in (("b", "b"), ("static", "b"), ("app@one", "a"), ("other", "c")):
            self.assertEqual(self.result(remove("g", name, dry_run=True)).id, expected)
        self.fails(raised.InvalidGroup, remove("g", "app"), "2 members")
        self.fails(raised.InvalidGroup, remove("g", "nobody"), "no member")
        self.respond(apis.LEAVE_GROUP, one_row(), one_row(DENIED))
        self.result(remove("g", "static"))
        (body,) = self.sent(apis.LEAVE_GROUP)
        self.assertEqual(body["members"], [{"member_id": "b", "group_instance_id": "static"}])
        self.fails(raised.NotAuthorised, remove("g", "a"))

    def test_member_of_a_share_group(self):
        """If this failed, the member would stay."""
        self.share_group({"member_id": "a", "assignment": {}})
        self.respond(apis.SHARE_HEARTBEAT, {"assignment": None})
        self.result(self.client.remove_group_member("g", "a"))
        (body,) = self.sent(apis.SHARE_HEARTBEAT)
        self.assertEqual((body["member_id"], body["member_epoch"]), ("a", LEAVES))

    def test_static_member_of_a_consumer_or_streams_group(self):
        """If this failed, the member would stay, or be described with the wrong partitions."""

        def assignment(number):
            rows = [{"topic_name": "stars", "subtopology_id": "0", "partitions": [number]}]
            return {"topic_partitions": rows, "active_tasks": rows}

        member = {"member_id": "a", "instance_id": "i", "assignment": assignment(1), "target_assignment": assignment(2)}
        topology = {"subtopologies": [{"subtopology_id": "0", "source_topics": ["stars"]}]}
        self.always(apis.DESCRIBE_GROUPS, one_row(group_state="Dead"))
        for kind, describe, heartbeat in (
            ("Consumer", apis.DESCRIBE_COORDINATED, apis.GROUP_HEARTBEAT),
            ("Streams", apis.DESCRIBE_STREAMS, apis.STREAMS_HEARTBEAT),
        ):
            self.always(apis.LIST_GROUPS, one_row(group_id="g", group_state="Stable", group_type=kind))
            self.always(describe, one_row(group_state="Stable", members=[member], topology=topology))
            self.respond(heartbeat, {})
            removed = self.result(self.client.remove_group_member("g", "i"))
            self.assertEqual((removed.assignment, removed.goal), ([("stars", 1)], [("stars", 2)]))
            (body,) = self.sent(heartbeat)
            self.assertEqual((body["member_id"], body["instance_id"], body["member_epoch"]), ("a", "i", LEAVES))

    def test_part_of_a_name_and_a_dry_run_remove_nobody(self):
        """If this failed, a mistyped name, or a dry run in a share group, would remove a member."""
        self.share_group({"member_id": "member-1", "client_id": "app@one", "assignment": {}})
        for name in ("member", "member-12", "ap", "one"):
            self.fails(raised.InvalidGroup, self.client.remove_group_member("g", name), "no member")
        self.result(self.client.remove_group_member("g", "app", dry_run=True))
        self.assertEqual(self.sent(apis.SHARE_HEARTBEAT), [])
