"""The APIs of the streams protocol (KIP-1071): an application's internal topics,
and its group in other APIs' responses."""

from typing import Any

from twisted.internet.defer import maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups.records import TOPIC
from nebula.wire import errors
from tests.broker.kafka.test_authorization import ALICE, GuardedNode
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

BRIEF: dict[str, Any] = {
    "endpoint_information_epoch": -1, "rebalance_timeout_ms": -1, "shutdown_application": False,
    **dict.fromkeys((
        "instance_id", "rack_id", "topology", "active_tasks", "standby_tasks", "warmup_tasks", "process_id",
        "user_endpoint", "client_tags", "task_offsets", "task_end_offsets",
    )),
}  # fmt: skip
LOG = {
    "name": "log",
    "partitions": 0,
    "replication_factor": 0,
    "topic_configs": [{"key": "cleanup.policy", "value": "compact"}],
}
PART = {
    "subtopology_id": "0", "source_topics": ["t"], "source_topic_regex": [], "state_changelog_topics": [LOG],
    "repartition_sink_topics": [], "repartition_source_topics": [], "copartition_groups": [],
}  # fmt: skip
WHOLE = {
    **BRIEF, "rebalance_timeout_ms": 60_000, "topology": {"epoch": 0, "subtopologies": [PART]}, "active_tasks": [],
    "standby_tasks": [], "warmup_tasks": [], "process_id": "p", "client_tags": [],
}  # fmt: skip
"""A heartbeat that joins, without group, member and epoch."""
DESCRIBE = {"group_ids": ["g"], "include_authorized_operations": False}


def beat(member_id: str, epoch: int, **overrides: Any) -> dict[str, Any]:
    return {
        **(WHOLE if epoch == 0 else BRIEF),
        "group_id": "g",
        "member_id": member_id,
        "member_epoch": epoch,
        **overrides,
    }


class StreamsCallsTests(SynchronousTestCase):
    """One node, which coordinates all groups and has a topic of two partitions."""

    def setUp(self) -> None:
        self.node = ManualBroker(group_initial_delay=0.0)
        self.node.create(TOPIC)
        self.node.create("t", 2)

    def ask(self, call: str, version: int, body: dict[str, Any]) -> Any:
        deferred = maybeDeferred(self.node.ask, call, version, body)
        self.node.run()
        return self.successResultOf(deferred)

    def beat(self, member_id: str, epoch: int, **options: Any) -> Any:
        return self.ask("StreamsGroupHeartbeat", 0, beat(member_id, epoch, **options))

    def test_life(self) -> None:
        """If this fails, applications with `group.protocol=streams` do not begin,
        because nobody creates their topics."""
        joined = self.beat("a", 0, user_endpoint={"host": "h", "port": 80})
        self.assertEqual((joined["error_code"], joined["member_epoch"], joined["active_tasks"]), (0, 2, []))
        self.assertEqual([row["status_code"] for row in joined["status"]], [3])
        self.node.step_on(2)
        topic = self.node.cluster.topic("log")
        self.assertEqual((len(topic.partitions), topic.own), (2, {"cleanup.policy": "compact"}))
        response = self.beat("a", 2)
        self.assertEqual(
            (response["status"], response["active_tasks"]), ([], [{"subtopology_id": "0", "partitions": [0, 1]}])
        )
        (endpoint,) = response["partitions_by_user_endpoint"]
        self.assertEqual(
            (endpoint["user_endpoint"], endpoint["active_partitions"]),
            ({"host": "h", "port": 80}, [{"topic": "t", "partitions": [0, 1]}]),
        )
        (group,) = self.ask("StreamsGroupDescribe", 0, DESCRIBE)["groups"]
        self.assertEqual(
            (group["group_state"], group["topology"]["subtopologies"][0]["state_changelog_topics"][0]["partitions"]),
            ("Stable", 2),
        )
        listed = self.ask("ListGroups", 5, {"states_filter": [], "types_filter": ["streams"]})["groups"]
        self.assertEqual(
            [(row["group_id"], row["group_type"], row["protocol_type"]) for row in listed],
            [("g", "streams", "streams")],
        )
        self.assertEqual(self.beat("a", -1)["member_epoch"], -1)
        (group,) = self.ask("StreamsGroupDescribe", 0, DESCRIBE)["groups"]
        self.assertEqual((group["group_state"], group["assignment_epoch"]), ("Empty", group["group_epoch"]))
        self.assertEqual(self.ask("DeleteGroups", 2, {"groups_names": ["g"]})["results"][0]["error_code"], 0)
        self.assertEqual(
            self.ask("StreamsGroupDescribe", 0, DESCRIBE)["groups"][0]["error_code"], errors.GROUP_ID_NOT_FOUND
        )

    def test_task_offsets(self) -> None:
        """If this fails, Kafka Streams 4.4 cannot join, because version 1 of its heartbeat always has task offsets."""
        offsets = [{"subtopology_id": "0", "partition": 0, "offset": 7}]
        joined = self.ask("StreamsGroupHeartbeat", 1, beat("a", 0, task_offsets=offsets, task_end_offsets=[]))
        self.assertEqual(
            (joined["error_code"], joined["task_offset_interval_ms"], joined["acceptable_recovery_lag"]),
            (0, 60_000, 10_000),
        )
        self.assertFalse(joined.get("topology_description_required"))  # the client would call an API that is not served

    def test_the_description_of_the_topology(self) -> None:
        """If this fails, a tool that asks for the description is told that it did not ask (KIP-1331)."""
        self.beat("a", 0)
        for include, status in ((False, 0), (True, 1)):
            (group,) = self.ask("StreamsGroupDescribe", 1, {**DESCRIBE, "include_topology_description": include})[
                "groups"
            ]
            self.assertEqual((group["topology_description_status"], group["assignor_name"]), (status, "sticky"))

    def test_the_reason_for_a_refused_deletion(self) -> None:
        """If this fails, version 3 of DeleteGroups cannot be encoded,
        or a message without information hides the client's own."""
        self.beat("a", 0)
        self.beat("a", 0, group_id="empty")
        self.beat("a", -1, group_id="empty")
        frame = b"".join(
            wire.encode_response(Api.DeleteGroups, 3, 1, self.ask("DeleteGroups", 3, {"groups_names": ["g", "empty"]}))
        )
        kept, deleted = wire.decode_response(Api.DeleteGroups, 3, memoryview(frame)[4:])[1]["results"]
        self.assertEqual(
            (kept["error_code"], deleted["error_code"], deleted["error_message"]), (errors.NON_EMPTY_GROUP, 0, None)
        )
        self.assertIsNone(kept["error_message"])

    def test_a_topic_that_cannot_be_created(self) -> None:
        """If this fails, an application waits indefinitely for its topics, and nobody says why."""
        log = {**LOG, "topic_configs": [{"key": "cleanup.policy", "value": "burn"}]}
        topology = {"epoch": 0, "subtopologies": [{**PART, "state_changelog_topics": [log]}]}
        (status,) = self.beat("a", 0, topology=topology)["status"]
        self.assertIn("Internal topics are missing: log; Creation failed: log (Invalid value", status["status_detail"])

    def test_one_group_has_one_kind(self) -> None:
        """If this fails, a consumer joins an application's group, and takes partitions from its tasks."""
        self.beat("a", 0)
        consumer = {
            "group_id": "g", "member_id": "c", "member_epoch": 0, "instance_id": None, "rack_id": None,
            "rebalance_timeout_ms": 60_000,
            "subscribed_topic_names": ["t"], "subscribed_topic_regex": None, "server_assignor": None,
            "topic_partitions": [],
        }  # fmt: skip
        self.assertEqual(self.ask("ConsumerGroupHeartbeat", 1, consumer)["error_code"], errors.GROUP_ID_NOT_FOUND)
        self.ask("ConsumerGroupHeartbeat", 1, {**consumer, "group_id": "other"})
        self.assertEqual(self.beat("a", 0, group_id="other")["error_code"], errors.GROUP_ID_NOT_FOUND)


class StreamsRightsTests(SynchronousTestCase):
    """The permissions that a Streams application needs."""

    def test_creating_topics(self) -> None:
        """If this fails, a user who may join a group can create topics."""
        node = GuardedNode(group_initial_delay=0.0)
        node.create(TOPIC)
        node.create("t", 2)

        def allow(operation: Operation, resource: Resource, name: str) -> None:
            row = {
                "resource_type": resource,
                "resource_name": name,
                "resource_pattern_type": 3,
                "principal": ALICE,
                "host": "*",
                "operation": operation,
                "permission_type": 3,
            }
            node.answered("CreateAcls", 3, {"creations": [row]}, "User:admin")

        def heartbeat() -> Any:
            return node.answered("StreamsGroupHeartbeat", 0, beat("a", 0))

        self.assertEqual(heartbeat()["error_code"], errors.GROUP_AUTHORIZATION_FAILED)
        allow(Operation.READ, Resource.GROUP, "g")
        self.assertEqual(heartbeat()["error_code"], errors.TOPIC_AUTHORIZATION_FAILED)
        for name in ("t", "log"):
            allow(Operation.DESCRIBE, Resource.TOPIC, name)
        allow(Operation.WRITE, Resource.TOPIC, "log")
        allow(Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        self.assertIn("Unauthorized to CREATE on topics log.", heartbeat()["status"][0]["status_detail"])
        node.step_on(2)
        self.assertEqual(node.cluster.topic("log"), None)
        allow(Operation.CREATE, Resource.TOPIC, "log")
        heartbeat()
        node.step_on(2)
        self.assertNotEqual(node.cluster.topic("log"), None)
