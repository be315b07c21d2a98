"""The APIs of the consumer protocol (KIP-848), and such groups in the responses of other APIs."""

from functools import partial
from typing import Any

from twisted.internet.defer import maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.assignors.protocol import TopicSubscription, decode_assignment, encode_assignment, encode_subscription
from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.cluster.commands import SetConfigs
from nebula.cluster.groups import Committed
from nebula.cluster.groups.records import TOPIC
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier
from tests.support.work import growth

TIER = "quick"

SUBSCRIPTION = encode_subscription(TopicSubscription(["t"], []), "range")
WHOLE = {
    "instance_id": None, "rack_id": None, "rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"],
    "subscribed_topic_regex": None, "server_assignor": None, "topic_partitions": [],
}  # fmt: skip
"""A heartbeat that joins, without group, member and epoch."""
BRIEF = {**dict.fromkeys(WHOLE), "rebalance_timeout_ms": -1}


class CallsTests(SynchronousTestCase):
    """One node, which coordinates all groups and has a topic of four partitions."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create(TOPIC)
        self.node.create("t", 4)

    def ask(self, call: str, version: int, body: dict[str, Any]) -> Any:
        deferred = maybeDeferred(self.node.ask, call, version, body)
        self.node.run()
        return self.successResultOf(deferred)

    def beat(self, member_id: str, epoch: int, version: int = 1, **overrides: Any) -> Any:
        body = {
            **(WHOLE if epoch == 0 else BRIEF),
            "group_id": "g",
            "member_id": member_id,
            "member_epoch": epoch,
            **overrides,
        }
        return self.ask("ConsumerGroupHeartbeat", version, body)

    def commit(self, member_id: str, epoch: int, version: int = 9) -> list[int]:
        parts = [
            {"partition_index": index, "committed_offset": 5, "committed_leader_epoch": -1, "committed_metadata": ""}
            for index in range(4)
        ]
        body = {
            "group_id": "g",
            "generation_id_or_member_epoch": epoch,
            "member_id": member_id,
            "group_instance_id": None,
        }
        response = self.ask("OffsetCommit", version, {**body, "topics": [{"name": "t", "partitions": parts}]})
        return [part["error_code"] for part in response["topics"][0]["partitions"]]

    def fetch(self, member_id: str | None, epoch: int) -> Any:
        group = {"group_id": "g", "member_id": member_id, "member_epoch": epoch, "topics": None}
        (row,) = self.ask("OffsetFetch", 9, {"groups": [group], "require_stable": False})["groups"]
        return row

    def join_classic(self, member_id: str = "", metadata: bytes = SUBSCRIPTION, assignor: str = "range") -> Any:
        """A member that speaks the classic protocol joins, with all its partitions given up."""
        body = {
            "group_id": "g",
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 60_000,
            "member_id": member_id,
            "protocol_type": "consumer",
            "protocols": [{"name": assignor, "metadata": metadata}],
        }
        deferred = maybeDeferred(self.node.ask, "JoinGroup", 3, body)
        self.node.run()
        self.node.step_on(4)
        return self.successResultOf(deferred)

    def sync(self, joined: Any, **assignments: bytes) -> list[int]:
        """Return the partitions that are assigned to a classic member."""
        rows = [{"member_id": joined["member_id"], "assignment": data} for data in assignments.values()]
        identity = {"group_id": "g", "generation_id": joined["generation_id"], "member_id": joined["member_id"]}
        response = self.ask("SyncGroup", 3, {**identity, "assignments": rows})
        self.assertEqual(response["error_code"], 0)
        return [tp.partition for tp in decode_assignment(response["assignment"])]

    def heartbeat_classic(self, joined: Any) -> int:
        identity = {"group_id": "g", "generation_id": joined["generation_id"], "member_id": joined["member_id"]}
        return self.ask("Heartbeat", 3, identity)["error_code"]

    def test_life(self) -> None:
        """If this fails, consumers with `group.protocol=consumer` read nothing."""
        joined = self.beat("a", 0)
        self.assertEqual((joined["error_code"], joined["member_epoch"], joined["heartbeat_interval_ms"]), (0, 2, 5000))
        (topic,) = joined["assignment"]["topic_partitions"]
        self.assertEqual(topic["partitions"], [0, 1, 2, 3])
        self.assertEqual(self.node.cluster.topic(None, topic["topic_id"]).name, "t")
        self.assertEqual(self.beat("a", 2)["assignment"], None)
        self.assertEqual(
            (self.beat("a", -1)["member_epoch"], self.beat("a", 2)["error_code"]), (-1, errors.UNKNOWN_MEMBER_ID)
        )

    def test_ids(self) -> None:
        """If this fails, clients with version 0 cannot join, for they have no id yet;
        or with version 1 two members have an empty one."""
        self.assertEqual(len(self.beat("", 0, version=0)["member_id"]), 32)
        self.assertEqual(self.beat("", 0, version=1)["error_code"], errors.INVALID_REQUEST)

    def test_a_missing_group(self) -> None:
        """If this fails, a heartbeat that is late makes a group that nobody needs."""
        self.assertEqual(self.beat("a", 3)["error_code"], errors.GROUP_ID_NOT_FOUND)
        self.beat("a", 0, topic_partitions=None)
        self.assertEqual(self.ask("ListGroups", 5, {"states_filter": [], "types_filter": []})["groups"], [])

    def test_configs_of_a_group(self) -> None:
        """If this fails, a group's own timeouts cannot be set before it exists, are not described,
        or have no effect."""

        def described() -> dict[str, tuple[str, int]]:
            resource = {"resource_type": 32, "resource_name": "g", "configuration_keys": None}
            body = {"resources": [resource], "include_synonyms": False, "include_documentation": False}
            (row,) = self.ask("DescribeConfigs", 4, body)["results"]
            self.assertEqual(row["error_code"], 0)
            return {config["name"]: (config["value"], config["config_source"]) for config in row["configs"]}

        def alter(name: str, value: str | None) -> int:
            configs = [{"name": name, "config_operation": 0 if value is not None else 1, "value": value}]
            resource = {"resource_type": 32, "resource_name": "g", "configs": configs}
            done = self.ask("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})
            return done["responses"][0]["error_code"]

        names = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
        self.assertEqual([described()[name] for name in names], [("45000", 5), ("5000", 5)])
        self.assertEqual(
            [alter(names[0], "9000"), alter(names[1], "700"), alter(names[1], "x"), alter("no", "1")], [0, 0, 40, 40]
        )
        self.assertEqual([described()[name] for name in names], [("9000", 8), ("700", 8)])
        listed = self.ask("ListConfigResources", 1, {"resource_types": [32]})["config_resources"]
        self.assertEqual(listed, [{"resource_name": "g", "resource_type": 32}])
        state = self.node.cluster.state
        self.assertEqual(
            type(state).decode(state.encode()).group_configs, {"g": dict(zip(names, ("9000", "700"), strict=True))}
        )
        self.assertEqual(self.beat("a", 0)["heartbeat_interval_ms"], 700)
        self.node.step_on(9)
        self.assertEqual(self.beat("a", 2)["error_code"], errors.UNKNOWN_MEMBER_ID)
        self.assertEqual([alter(name, None) for name in names], [0, 0])
        self.assertEqual(state.group_configs, {})

    def test_commits(self) -> None:
        """If this fails, members cannot commit, or old clients commit without an epoch that would fence them."""
        self.beat("a", 0)
        self.assertEqual(self.commit("a", 2), [0] * 4)
        self.assertEqual(self.commit("a", 2, version=8), [errors.UNSUPPORTED_VERSION] * 4)
        self.assertEqual(self.commit("a", 3), [errors.STALE_MEMBER_EPOCH] * 4)
        self.assertEqual(self.commit("a", 1), [errors.STALE_MEMBER_EPOCH] * 4)
        self.assertEqual([self.fetch("a", epoch)["error_code"] for epoch in (2, 1)], [0, errors.STALE_MEMBER_EPOCH])
        self.assertEqual(
            [part["committed_offset"] for part in self.fetch(None, -1)["topics"][0]["partitions"]], [5] * 4
        )

    def test_descriptions(self) -> None:
        """If this fails, Kafka's tools do not show such groups, or take them for classic ones."""
        self.beat("a", 0, instance_id="i", rack_id="r")
        (listed,) = self.ask("ListGroups", 5, {"states_filter": ["stable"], "types_filter": ["Consumer"]})["groups"]
        self.assertEqual(
            (listed["group_type"], listed["group_state"], listed["protocol_type"]), ("consumer", "Stable", "consumer")
        )
        self.assertEqual(self.ask("ListGroups", 5, {"states_filter": [], "types_filter": ["classic"]})["groups"], [])
        for version, code in ((5, 0), (6, errors.GROUP_ID_NOT_FOUND)):
            body = {"groups": ["g"], "include_authorized_operations": False}
            (row,) = self.ask("DescribeGroups", version, body)["groups"]
            self.assertEqual((row["group_state"], row["error_code"]), ("Dead", code))
        body = {"group_ids": ["g", "none"], "include_authorized_operations": False}
        group, missing = self.ask("ConsumerGroupDescribe", 1, body)["groups"]
        self.assertEqual(missing["error_code"], errors.GROUP_ID_NOT_FOUND)
        actual = [group[name] for name in ("group_state", "group_epoch", "assignment_epoch", "assignor_name")]
        self.assertEqual(actual, ["Stable", 2, 2, "uniform"])
        (member,) = group["members"]
        (topic,) = member["assignment"]["topic_partitions"]
        self.assertEqual((topic["topic_name"], topic["partitions"]), ("t", [0, 1, 2, 3]))
        self.assertEqual(member["target_assignment"], member["assignment"])
        self.assertEqual((member["instance_id"], member["rack_id"], member["member_type"]), ("i", "r", 1))

    def test_a_commit_for_others(self) -> None:
        """If this failed, a member could not set a bookmark in a partition of another one,
        or half of a stale commit would count."""
        self.beat("a", 0)
        self.node.step_on(2)
        self.beat("b", 0)
        self.assertEqual(self.beat("a", 2, topic_partitions=[])["member_epoch"], 3)
        self.assertEqual(self.commit("a", 2), [errors.STALE_MEMBER_EPOCH] * 4)
        self.assertEqual(self.fetch(None, -1)["topics"], [])
        self.assertEqual(self.commit("a", 3), [0] * 4)

    def test_upgraded_members(self) -> None:
        """If this failed, Kafka's tools would show members of the classic protocol as upgraded."""
        self.beat("a", 0)
        self.join_classic()
        (row,) = self.ask("ConsumerGroupDescribe", 1, {"group_ids": ["g"], "include_authorized_operations": False})[
            "groups"
        ]
        self.assertEqual([member["member_type"] for member in row["members"]], [1, 0])

    def test_anchors(self) -> None:
        """If this failed, a pattern with anchors would find only some of its topics, and say nothing."""
        for pattern in (r"\Aorders-.*", r"orders-\d\z", r"(?-m:^orders-\d$)", r"[^x]*-\d"):
            self.assertEqual(
                compile_pattern(pattern)(["a", "orders-1", "orders-2", "xorders-3"]), ["orders-1", "orders-2"]
            )

    @in_tier("gate")
    def test_many_offsets(self) -> None:
        """If this failed, a question for all offsets would cost the square of the topics,
        or one for a single offset all of them."""
        self.patch(self.node.cluster, "is_current_topic", lambda _topic, _row: True)

        def prepare(topics: Any, size: int) -> Any:
            name = f"g{size}"
            rows = {(f"t{number}", 0): Committed(7, -1, "", 0) for number in range(size)}
            self.node.groups.shard(name).any_group(name).offsets.keep(rows)
            return partial(self.ask, "OffsetFetch", 7, {"group_id": name, "topics": topics, "require_stable": False})

        self.assertLess(growth(partial(prepare, None), 200), 11)
        self.assertLess(growth(partial(prepare, [{"name": "t1", "partition_indexes": [0]}]), 200), 1.5)

    def test_changes_that_make_groups_refresh_their_topics(self) -> None:
        """If this failed, each change of a config would make all groups go through their topics,
        or a new topic would not."""
        version = self.node.groups.shard("g").topics_version
        before = version()
        self.node.submit(SetConfigs("t", {"retention.ms": "5000"}))
        self.assertEqual(version(), before)
        self.node.create("u")
        self.assertNotEqual(version(), before)

    def test_patterns(self) -> None:
        """If this fails, a client's pattern stops the reactor, is misread, or misses topics that come later."""
        bad = self.beat("a", 0, subscribed_topic_names=None, subscribed_topic_regex="a)|(b")
        self.assertEqual(bad["error_code"], errors.INVALID_REGULAR_EXPRESSION)
        self.assertIn("a)|(b", bad["error_message"])
        joined = self.beat("a", 0, subscribed_topic_names=None, subscribed_topic_regex="(t|t)*x?")
        self.assertEqual(joined["assignment"], {"topic_partitions": []})
        self.node.step_on(2)
        self.assertEqual(self.partitions(self.beat("a", 2)), 4)
        self.node.create("tx", 2)
        self.node.create("other", 2)
        self.node.step_on(3)
        self.beat("a", 3)
        self.node.step_on(3)
        self.assertEqual(self.partitions(self.beat("a", 3)), 6)

    def partitions(self, answer: Any) -> int:
        self.assertEqual(answer["error_code"], 0, answer)
        return sum(len(topic["partitions"]) for topic in answer["assignment"]["topic_partitions"])

    def test_another_protocol_after_a_stop(self) -> None:
        """If this fails, a user who stops all members and changes `group.protocol` reads everything again."""
        self.assertEqual(self.commit("", -1), [0] * 4)
        for _ in range(2):
            self.assertEqual(self.beat("a", 0)["error_code"], 0)
            self.assertEqual(len(self.fetch("a", 2)["topics"][0]["partitions"]), 4)
            self.beat("a", -1)
            joined = self.join_classic()
            self.assertEqual((joined["error_code"], joined["leader"]), (0, joined["member_id"]))
            self.assertEqual(len(self.fetch(None, -1)["topics"][0]["partitions"]), 4)
            self.ask("LeaveGroup", 2, {"group_id": "g", "member_id": joined["member_id"]})

    def test_a_group_that_cannot_be_upgraded(self) -> None:
        """If this fails, members with an assignor of their own lose what it tells them."""
        self.join_classic(metadata=b"m")
        self.assertEqual(self.beat("a", 0)["error_code"], errors.GROUP_ID_NOT_FOUND)

    def test_user_data_in_an_assignment(self) -> None:
        """If this fails, an upgrade drops what a custom assignor tells its members,
        or librdkafka's sticky groups cannot be upgraded."""
        assignment = encode_assignment([TopicPartition("t", 0)])[:-4] + b"\0\0\0\4data"
        for assignor, code in ("custom", errors.GROUP_ID_NOT_FOUND), ("cooperative-sticky", 0):
            self.setUp()
            self.sync(self.join_classic(assignor=assignor), mine=assignment)
            self.assertEqual(self.beat("a", 0)["error_code"], code)

    def test_the_version_of_a_classic_member_s_assignment(self) -> None:
        """If this fails, the assignment has another version than the member's subscription,
        or one that does not exist."""
        self.beat("a", 0)
        for subscribed, assigned in (0, 0), (2, 2), (9, 3):
            joined = self.join_classic(metadata=subscribed.to_bytes(2) + SUBSCRIPTION[2:])
            body = {"group_id": "g", "generation_id": joined["generation_id"], "member_id": joined["member_id"]}
            synced = self.ask("SyncGroup", 3, {**body, "assignments": []})
            self.assertEqual(synced["assignment"][:2], assigned.to_bytes(2))

    def test_a_classic_member_without_a_common_assignor(self) -> None:
        """If this fails, the rejection names a member ID, unlike Kafka's."""
        self.beat("a", 0)
        self.join_classic()
        rejected = self.join_classic(self.join_classic()["member_id"], assignor="roundrobin")
        self.assertEqual((rejected["error_code"], rejected["member_id"]), (errors.INCONSISTENT_GROUP_PROTOCOL, ""))

    def test_a_classic_member_syncs_with_another_protocol(self) -> None:
        """If this fails, a member takes an assignment for a protocol with which it has not joined."""
        self.beat("a", 0)
        joined = self.join_classic()
        body = {"group_id": "g", "generation_id": joined["generation_id"], "member_id": joined["member_id"]}
        codes = [
            self.ask("SyncGroup", 5, {**body, "protocol_type": kind, "protocol_name": name, "assignments": []})[
                "error_code"
            ]
            for kind, name in (("connect", "range"), ("consumer", "sticky"), ("consumer", "range"))
        ]
        self.assertEqual(codes, [errors.INCONSISTENT_GROUP_PROTOCOL, errors.INCONSISTENT_GROUP_PROTOCOL, 0])

    def test_a_member_is_described_with_what_it_has_yet_to_revoke(self) -> None:
        """If this fails, during a rebalance, tools show no owner for partitions that a member still reads."""
        epoch = self.beat("a", 0)["member_epoch"]
        self.node.step_on(2)
        self.beat("b", 0)
        self.assertEqual(self.partitions(self.beat("a", epoch)), 2)
        body = {"group_ids": ["g"], "include_authorized_operations": False}
        (row,) = self.ask("ConsumerGroupDescribe", 1, body)["groups"]
        assigned = [member["assignment"]["topic_partitions"] for member in row["members"]]
        self.assertEqual([[topic["partitions"] for topic in topics] for topics in assigned], [[[0, 1, 2, 3]], []])

    def test_a_static_member_returns_with_another_assignor(self) -> None:
        """If this fails, a rolling change of `group.remote.assignor` has no effect until the next rebalance."""
        epochs = []
        for member, assignor in ("a", "uniform"), ("b", "uniform"), ("c", "range"):
            epochs.append(self.beat(member, 0, instance_id="i", server_assignor=assignor)["member_epoch"])
            self.beat(member, -2, instance_id="i")
            self.node.step_on(2)
        self.assertEqual(epochs, [2, 2, 3])

    def test_a_list_right_after_the_last_new_member_has_left(self) -> None:
        """If this fails, ListGroups shows the group with the protocol that no member uses any more."""
        self.join_classic()
        self.beat("new", 0)
        self.beat("new", -1)
        (listed,) = self.ask("ListGroups", 5, {"states_filter": [], "types_filter": []})["groups"]
        self.assertEqual(listed["group_type"], "classic")

    def test_a_request_right_after_the_last_new_member_has_left(self) -> None:
        """If this failed, a member that joined before the coordinator's next tick would be unknown after it."""
        self.join_classic()
        self.beat("new", 0)
        self.beat("new", -1)
        (row,) = self.ask("ConsumerGroupDescribe", 1, {"group_ids": ["g"]})["groups"]
        self.assertEqual(row["error_code"], errors.GROUP_ID_NOT_FOUND)

    def test_next_coordinator_after_a_downgrade(self) -> None:
        """If this failed, a fail-over would undo the group's conversion,
        or nobody would read the partitions of the member that left."""
        self.beat("a", 0)
        self.node.step_on(2)  # the next assignment is due, so the classic member joins in the group's epoch
        old = self.join_classic()
        self.sync(old)
        self.beat("a", -1)
        self.node.step_on(1)
        self.node.step_on()
        self.node = ManualBroker(self.node.disk)
        for _ in range(10):
            self.node.step_on()
        (listed,) = self.ask("ListGroups", 5, {"states_filter": [], "types_filter": []})["groups"]
        self.assertEqual((listed["group_type"], listed["group_state"]), ("classic", "Stable"))
        codes = []
        for _ in range(60):
            codes.append(self.heartbeat_classic(old))
            self.node.step_on(1)
        self.assertEqual((codes[0], errors.REBALANCE_IN_PROGRESS in codes), (0, True))
        self.assertEqual(set(codes), {0, errors.REBALANCE_IN_PROGRESS})
        self.assertEqual(self.join_classic(old["member_id"])["leader"], old["member_id"])

    def test_downgrade_with_a_member_of_an_earlier_epoch(self) -> None:
        """If this failed, a classic member that has missed an epoch would count as current after a downgrade,
        unlike in Kafka."""
        self.beat("a", 0)
        self.beat("b", 0)
        old = self.join_classic()
        self.sync(old)
        for member in "a", "b":
            self.beat(member, -1)
            self.node.step_on(1)
            self.node.step_on()
        self.assertEqual(self.heartbeat_classic(old), errors.ILLEGAL_GENERATION)
        self.assertEqual(self.join_classic(old["member_id"])["leader"], old["member_id"])

    def test_upgrade_and_downgrade_in_place(self) -> None:
        """If this fails, a running group has to stop to change its protocol."""
        old = self.join_classic()
        self.assertEqual(
            self.sync(old, mine=encode_assignment([TopicPartition("t", n) for n in range(4)])), [0, 1, 2, 3]
        )
        new = self.beat("a", 0)
        self.assertEqual((new["member_epoch"], new["assignment"]), (2, {"topic_partitions": []}))
        self.assertEqual(self.heartbeat_classic(old), errors.REBALANCE_IN_PROGRESS)
        old = self.join_classic(old["member_id"])
        self.assertEqual((old["generation_id"], old["leader"], old["members"]), (2, "", []))
        self.assertEqual((self.sync(old), self.heartbeat_classic(old)), ([0, 1], 0))
        self.assertEqual(self.partitions(self.beat("a", 2)), 2)
        self.beat("a", -1)
        self.node.step_on(1)
        self.assertEqual(self.heartbeat_classic(old), errors.REBALANCE_IN_PROGRESS)
        (listed,) = self.ask("ListGroups", 5, {"states_filter": [], "types_filter": []})["groups"]
        self.assertEqual(listed["group_type"], "classic")
        old = self.join_classic(old["member_id"])
        self.assertEqual((old["generation_id"], old["leader"]), (3, old["member_id"]))

    def test_one_lost_partition_refuses_a_stale_commit(self) -> None:
        """If this failed, a member that kept some partitions could overwrite the offsets of those that it lost."""
        self.beat("a", 0)
        self.node.step_on(2)
        self.beat("b", 0)
        kept = self.beat("a", 2)["assignment"]["topic_partitions"]
        self.assertEqual(self.beat("a", 2, topic_partitions=kept)["member_epoch"], 3)
        self.assertEqual(self.commit("a", 2), [errors.STALE_MEMBER_EPOCH] * 4)
