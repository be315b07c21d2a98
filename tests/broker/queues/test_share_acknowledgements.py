"""The ACLs of share groups, their offset APIs, and when an acknowledgement is confirmed."""

from twisted.internet.defer import fail, succeed

from nebula.broker.coordinators import share_states
from nebula.cluster.access.acls import Filter, Operation, RemoveRules, Resource
from nebula.cluster.commands import DeleteTopic, EditConfigs
from nebula.cluster.group_configs import LETTERS_TO, RESET
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.groups.records import OffsetWriter
from nebula.cluster.shares.acknowledgements import AcknowledgeType
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.shares.records import ShareKey, pack_spans
from nebula.cluster.shares.spans import RecordState, StoredSpan
from nebula.records.schedules import PREFIX as SCHEDULES_OF
from nebula.wire import errors
from tests.broker.kafka.api_case import ADMIN, ALICE, ApiTestCase, values
from tests.broker.kafka.test_streams_protocol import PART, beat

TIER = "quick"


class QueueTestCase(ApiTestCase):
    """The partition t-0 has three jobs, and the member m of the group g reads it."""

    auth = "on"
    internal_topics = (OFFSETS, SHARE_STATES)

    def setUp(self):
        self.start()
        self.epoch = -1
        self.key = ShareKey("g", self.topic_id().hex(), 0)
        for timestamp in (100, 200, 300):
            self.produce(timestamp)

    def configure(self, name, value):
        self.node.submit(EditConfigs("group", "g", ((name, "set", value),)))

    def join(self, **options):
        return self.ask("ShareGroupHeartbeat", group_id="g", member_id="m", subscribed_topic_names=["t"], **options)

    def request(self, api="ShareFetch", offset=None, kind=AcknowledgeType.ACCEPT, **overrides):
        """The session's next request. It acknowledges `offset`, and a fetch acquires one job."""
        self.epoch += 1
        batch = {"first_offset": offset, "last_offset": offset, "acknowledge_types": [kind], **overrides}
        topics = [
            {"topic_id": self.topic_id(), "partitions": [{"acknowledgement_batches": [batch] * (offset is not None)}]}
        ]
        session = {"group_id": "g", "member_id": "m", "share_session_epoch": self.epoch}
        return self.send(api, **session, topics=topics, max_records=1, max_wait_ms=100)

    def acquire(self):
        return values(self.assert_ok(self.wait(self.request())), "first_offset")

    def reset(self, offset, topic="t", **overrides):
        topics = [{"topic_name": topic, "partitions": [{"start_offset": offset, **overrides}]}]
        return self.ask("AlterShareGroupOffsets", group_id="g", topics=topics)

    def describe(self, **overrides):
        return self.ask("DescribeShareGroupOffsets", groups=[{"group_id": "g", **overrides}])

    def positions(self):
        return values(self.assert_ok(self.describe()), "start_offset", "lag")

    def delete_offsets(self):
        return self.ask("DeleteShareGroupOffsets", group_id="g", topics=[{"topic_name": "t"}])


class RestoreTests(QueueTestCase):
    def test_a_queue_waits_for_the_position_that_a_restore_sets(self):
        """If this failed, workers would run the finished jobs of a restored topic again."""
        self.configure(RESET.name, "earliest")
        self.node.submit(EditConfigs("topic", "t", (("nebula.restoring", "set", "true"),)))
        self.assert_errors(self.wait(self.request()), errors.NOT_LEADER_OR_FOLLOWER)
        self.assert_ok(self.reset(2))
        self.node.submit(EditConfigs("topic", "t", (("nebula.restoring", "delete", None),)))
        self.assertEqual(self.acquire(), [2])


class GroupAuthorizationTests(QueueTestCase):
    def test_subscriptions_and_descriptions_need_an_acl_on_the_topic(self):
        """If this failed, an ACL on a group would reveal any topic's partitions and offsets."""
        self.reset(0)
        self.assert_ok(self.ask("StreamsGroupHeartbeat", **beat("m", 0, group_id="s")))
        self.allow(Operation.ALL, "*", Resource.GROUP)
        self.allow(Operation.DESCRIBE, "log")
        consumer = beat("m", 0, group_id="c", subscribed_topic_names=["log", "t"], topic_partitions=[])
        self.assertEqual(self.positions(), [])
        for code in (errors.TOPIC_AUTHORIZATION_FAILED, errors.NONE):
            self.assert_errors(self.join(), code)
            self.assert_errors(self.ask("ConsumerGroupHeartbeat", **consumer), code)
            self.assert_errors(self.ask("StreamsGroupHeartbeat", **beat("n", 0, group_id="s")), code)
            self.assert_errors(self.ask("StreamsGroupDescribe", group_ids=["s"]), code)
            self.assert_errors(self.describe(topics=[{"topic_name": "t", "partitions": [0]}]), code)
            self.allow(Operation.DESCRIBE)

    def test_assignments_need_an_acl_on_the_topic(self):
        """If this failed, an ACL on a group would reveal its members' topics, or not suffice to see its members."""
        epoch = self.assert_ok(self.join())["member_epoch"]
        self.node.step_on(1)
        self.assert_ok(self.join(member_epoch=epoch))
        consumer = beat("m", 0, group_id="c", subscribed_topic_names=["t"], topic_partitions=[])
        self.assert_ok(self.ask("ConsumerGroupHeartbeat", **consumer))
        self.allow(Operation.DESCRIBE, "*", Resource.GROUP)
        for topics in set(), {"t"}:
            for api, group in (("ShareGroupDescribe", "g"), ("ConsumerGroupDescribe", "c")):
                response = self.assert_ok(self.ask(api, group_ids=[group]))
                [member] = response["groups"][0]["members"]
                self.assertEqual({*member["subscribed_topic_names"]}, topics, api)
                self.assertEqual({*values(response, "topic_name")}, topics, api)
            self.allow(Operation.DESCRIBE)

    def test_a_pattern_matches_only_permitted_topics(self):
        """If this failed, a pattern would assign topics that the member may not see, or schedule topics."""
        self.node.create(SCHEDULES_OF + "t", cleanup_policy="compact")
        self.allow(Operation.READ, "g", Resource.GROUP)
        for change, expected in (
            (lambda: self.allow(Operation.READ), {"t"}),
            (lambda: self.node.submit(RemoveRules((Filter(name="t"),))), set()),
        ):
            change()
            self.node.step_on(3)
            self.assert_ok(
                self.ask("ConsumerGroupHeartbeat", **beat("m", 0, subscribed_topic_regex=".*", topic_partitions=[]))
            )
            self.assertEqual(self.node.groups.shard("g").groups["g"].subscribed(), expected)

    def test_a_topology_cannot_use_internal_topics(self):
        """If this failed, an application could make a coordinator's topic its own."""
        for name in (OFFSETS, "not valid"):
            topology = {"subtopologies": [{**PART, "source_topics": [name]}]}
            self.assert_errors(
                self.ask("StreamsGroupHeartbeat", **beat("m", 0, topology=topology)), errors.STREAMS_INVALID_TOPOLOGY
            )

    def test_a_session_does_not_outlast_the_permission_to_read(self):
        """If this failed, jobs could be read and accepted through another user's session, or after a revocation."""
        self.reset(0)
        self.allow(Operation.READ, "g", Resource.GROUP)
        self.allow(Operation.DESCRIBE)
        self.user = ADMIN
        self.assertEqual(self.acquire(), [0])
        self.user = ALICE
        self.assert_errors(self.wait(self.request(offset=0)), *[errors.TOPIC_AUTHORIZATION_FAILED] * 2)
        self.allow(Operation.READ)
        self.assertEqual(self.acquire(), [1])
        self.node.submit(RemoveRules((Filter(name="t", operation=Operation.READ),)))
        self.assert_errors(self.wait(self.request(offset=0)), *[errors.TOPIC_AUTHORIZATION_FAILED] * 2)
        self.assertEqual(self.positions(), [0, 3])


class ShareOffsetTests(QueueTestCase):
    def test_offsets_of_a_running_group_stay(self):
        """If this failed, a reset or a deletion would repeat or drop the jobs of running workers."""
        self.join(from_start=True)
        self.assert_errors(self.reset(2), errors.NON_EMPTY_GROUP)
        self.assert_errors(self.delete_offsets(), errors.NON_EMPTY_GROUP)
        self.assert_errors(self.ask("OffsetDelete", group_id="g"), errors.GROUP_ID_NOT_FOUND)
        self.assertEqual(self.positions(), [0, 3, 0, 0])

    def test_restored_spans_end_with_the_log(self):
        """If this failed, a restore would settle jobs that are not written yet, or an invalid one would take effect."""
        span = StoredSpan(2, 9, RecordState.ACKNOWLEDGED, 1)
        self.assert_ok(self.reset(1, spans=pack_spans([span])))
        self.assert_errors(self.reset(-1), errors.INVALID_REQUEST)
        self.assert_errors(self.reset(0, spans=b"?"), errors.INVALID_REQUEST)
        self.assert_errors(self.reset(0, partition_index=2), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.add_nodes()
        self.node.create("leaderless", replicas=("n2",))
        self.assert_errors(self.reset(0, "leaderless", spans=pack_spans([span])), errors.LEADER_NOT_AVAILABLE)
        self.assertEqual(self.positions(), [1, 1])
        self.assertEqual(values(self.describe(with_spans=True), "spans"), [pack_spans([span._replace(end=3)])])

    def test_a_change_that_is_not_stored_is_an_error(self):
        """If this failed, a reset or a deletion would be reported as done, and be lost."""
        self.patch(share_states, "RETRY_TIMEOUT_S", 0.3)
        self.reset(1)
        self.refuse_appends(SHARE_STATES)
        self.assert_errors(self.reset(2, partition_index=1), errors.COORDINATOR_NOT_AVAILABLE)
        self.assert_errors(self.delete_offsets(), errors.COORDINATOR_NOT_AVAILABLE)
        self.refuse_appends(SHARE_STATES, False)
        self.refuse_appends(OFFSETS)
        self.assert_errors(self.ask("DeleteGroups", groups_names=["g"]), errors.COORDINATOR_NOT_AVAILABLE)
        self.assertEqual(self.positions(), [1, 2])
        self.assertEqual(values(self.ask("ListGroups"), "group_state"), ["Empty"])
        self.assert_errors(self.reset(2), errors.COORDINATOR_NOT_AVAILABLE)
        self.assert_errors(self.delete_offsets(), errors.COORDINATOR_NOT_AVAILABLE)

    def test_a_queue_without_members_does_not_expire(self):
        """If this failed, all jobs would run again or be skipped after a week without workers."""
        self.reset(1)
        self.now_ms += 10**10
        self.node.step_on(self.node.settings.offsets_retention_check)
        self.assertEqual(self.positions(), [1, 2])

    def test_only_a_first_reset_becomes_a_start_offset(self):
        """If this failed, a share member would take over a consumer group and delete its offsets."""

        def commit(writer):
            topics = [{"name": "t", "partitions": [{"committed_offset": 2, "writer": writer}]}]
            self.assert_ok(self.ask("OffsetCommit", 9, group_id="g", topics=topics))

        commit(OffsetWriter.CLIENT)
        commit(OffsetWriter.FIRST_RESET)
        self.assert_errors(self.join(), errors.GROUP_ID_NOT_FOUND)
        self.assert_ok(self.ask("DeleteGroups", groups_names=["g"]))
        commit(OffsetWriter.FIRST_RESET)
        self.assert_ok(self.join())
        self.assertEqual(self.acquire(), [2])

    def test_start_by_duration(self):
        """If this failed, a new group would skip recent jobs, or run old ones."""
        self.configure(RESET.name, "by_duration:PT0.8S")
        self.join(from_start=True)
        self.assertEqual(self.acquire(), [1])

    def test_a_deletion_covers_all_partitions_of_its_topic_and_no_other(self):
        """If this failed, a group would lose its position in another topic, or keep one that is reported as deleted."""
        for name in "uv":
            self.node.create(name)
        for name, index in (("t", 0), ("t", 1), ("u", 0), ("v", 0)):
            self.reset(0, name, partition_index=index)
        shard = self.node.shares.states.shard_with(self.key)
        forget = shard.delete
        shard.delete = lambda key: fail(ShareRefused(errors.POLICY_VIOLATION)) if key.partition else forget(key)
        self.assert_errors(self.delete_offsets(), errors.POLICY_VIOLATION)
        del shard.delete
        self.assert_ok(self.delete_offsets())
        self.node.submit(DeleteTopic("u"))
        self.node.step_on()
        self.assertEqual([key.topic_id for key in shard.states], [self.topic_id("v").hex()])
        self.assertEqual(values(self.describe(), "topic_name"), ["v"])

    def test_one_commit_of_a_consumer_decides_the_kind_of_group(self):
        """If this failed, a share group could take over a consumer group, and delete its offsets."""
        for index, writer in enumerate((OffsetWriter.FIRST_RESET, OffsetWriter.CLIENT)):
            topics = [{"name": "t", "partitions": [{"partition_index": index, "writer": writer}]}]
            self.assert_ok(self.ask("OffsetCommit", 9, group_id="g", topics=topics))
        self.assert_errors(self.join(), errors.GROUP_ID_NOT_FOUND)

    def test_lag_uses_the_start_and_end_of_a_remote_leader(self):
        """If this failed, a queue would look empty when its partition's leader is elsewhere, or does not respond."""
        self.add_nodes()
        self.node.create("r", replicas=("n2",))
        self.node.cluster.hinted([(self.node.cluster.topic("r").partitions[0].group, 1, "n2")])
        self.reset(1, "r")
        for row, expected in (((9, 0.0, 4), [4, 5]), (None, [1, -1])):
            self.node.call = lambda *_call, row=row: succeed([row])
            self.assertEqual(self.positions(), expected)


class AcknowledgementTests(QueueTestCase):
    def setUp(self):
        super().setUp()
        self.reset(0)
        self.assertEqual(self.acquire() + self.acquire(), [0, 1])

    def test_confirmation_waits_for_the_write(self):
        """If this failed, a job that was confirmed as done would run again after a leader change."""
        self.refuse_appends(SHARE_STATES)
        requests = [self.request("ShareFetch", 0), self.request("ShareAcknowledge", 1)]
        self.node.step_on(1)
        for pending in requests:
            self.assertNoResult(pending)
        self.refuse_appends(SHARE_STATES, False)
        for pending in requests:
            self.assert_ok(self.wait(pending))
        self.assertEqual(self.positions(), [2, 1])

    def test_a_fenced_leader_confirms_nothing(self):
        """If this failed, a replaced leader would confirm acknowledgements that the next one does not know."""
        for api, field in (("ShareFetch", "acknowledge_error_code"), ("ShareAcknowledge", "error_code")):
            self.setUp()
            self.wait(self.node.shares.states.shard_with(self.key).read(self.key, self.replica().term + 1))
            response = self.wait(self.request(api, 0))["responses"]
            self.assertEqual(values(response, field, "first_offset"), [errors.NOT_LEADER_OR_FOLLOWER])
            self.assertEqual(self.positions(), [0, 3])

    def test_undelivered_jobs_cannot_be_accepted(self):
        """If this failed, a member could settle a job that nobody has run."""
        self.assert_errors(self.wait(self.request("ShareAcknowledge", 2, lock_lost=True)), errors.INVALID_REQUEST)
        self.assert_errors(self.wait(self.request("ShareFetch", 2)), errors.INVALID_REQUEST)
        self.assertEqual(self.positions(), [0, 3])

    def test_an_idle_partition_keeps_its_locks(self):
        """If this failed, a running job would be delivered again,
        because another group's member left or the node stops."""
        shares = self.node.shares
        shares.release("other", "m")
        shares.forget("g")
        self.node.step_on(1)
        shares.keep_locks()
        shares.release("g", "m")
        self.assertEqual(self.acquire(), [2])

    def test_dead_letters_go_only_to_a_topic_that_accepts_them(self):
        """If this failed, a group could write into an ordinary topic, or its rejected job would vanish."""
        self.node.create("dlq.a")
        self.configure(LETTERS_TO.name, "dlq.a")
        self.wait(self.request("ShareAcknowledge", 0, AcknowledgeType.REJECT))
        self.node.step_on(2)
        self.assertEqual((self.replica("dlq.a").high_watermark, self.positions()), (0, [0, 3]))
        self.assertEqual(len(self.node.shares.blocked_dead_letters()), 1)
        self.node.submit(DeleteTopic("dlq.a"))
        for _ in range(4):
            self.node.step_on(1)
        self.assertEqual((self.replica("dlq.a").high_watermark, self.positions()), (1, [1, 2]))
        self.assertEqual(self.node.shares.blocked_dead_letters(), [])

    def test_a_fetch_reports_each_partitions_acknowledgement(self):
        """If this failed, one partition's stored acknowledgement would confirm another's that was refused."""
        self.produce(1, partition=1)
        self.reset(0, partition_index=1)

        def fetch(epoch, *batches):
            rows = [{"partition_index": index, "acknowledgement_batches": batches} for index in (0, 1)]
            topics = [{"topic_id": self.topic_id(), "partitions": rows}]
            session = {"group_id": "g", "member_id": "m", "share_session_epoch": epoch}
            return self.ask("ShareFetch", **session, topics=topics, max_records=9, max_wait_ms=100)

        self.assertEqual(values([fetch(2), fetch(3)], "first_offset"), [2, 0])
        self.wait(self.node.shares.states.shard_with(self.key).read(self.key._replace(partition=1), 99))
        response = fetch(4, {"acknowledge_types": [AcknowledgeType.ACCEPT]})
        rows = sorted(
            values(row, "partition_index", "acknowledge_error_code") for row in response["responses"][0]["partitions"]
        )
        self.assertEqual(rows, [[0, errors.NONE], [1, errors.NOT_LEADER_OR_FOLLOWER]])

    def test_a_repeated_fetch_acknowledges_nothing(self):
        """If this failed, a late copy of a request could accept a later delivery of its job."""
        self.epoch -= 1
        self.assert_errors(self.wait(self.request(offset=0)), errors.INVALID_SHARE_SESSION_EPOCH)
        self.assertEqual(self.positions(), [0, 3])


class MembershipTests(QueueTestCase):
    def test_invalid_heartbeats_create_no_group(self):
        """If this failed, a malformed request would add a member, or leave a group behind."""
        valid = beat("m", 0, subscribed_topic_names=["t"], topic_partitions=[])
        streams = (
            {"instance_id": "i"},
            {"member_epoch": 1},
            {"rebalance_timeout_ms": -1},
            {"topology": None},
            {"warmup_tasks": None},
            {"active_tasks": [{"partitions": [0]}]},
        )
        for kind, invalid in (("Consumer", ()), ("Share", ({"subscribed_topic_names": []},)), ("Streams", streams)):
            for wrong in ({"group_id": ""}, {"member_id": " "}, *invalid):
                self.assert_errors(self.ask(f"{kind}GroupHeartbeat", **valid | wrong), errors.INVALID_REQUEST)
            self.assert_errors(self.ask(f"{kind}GroupHeartbeat", **beat("m", 1)), errors.GROUP_ID_NOT_FOUND)
        self.assert_errors(self.ask("Heartbeat", group_id="g"), errors.UNKNOWN_MEMBER_ID)
        self.assert_errors(self.ask("Heartbeat"), errors.INVALID_GROUP_ID)
        self.assertEqual(self.ask("ListGroups")["groups"], [])

    def test_a_group_that_waits_for_its_topic_is_in_use(self):
        """If this failed, a share group with members would count as unused until its topic exists."""
        self.node.submit(DeleteTopic("t"))
        self.assert_ok(self.join())
        self.assertFalse(self.node.groups.shard("g").groups["g"].is_inactive)
