"""Admin calls for topics, configs, replicas, quotas, users and ACLs: their requests and results."""

import json
from hashlib import pbkdf2_hmac
from types import SimpleNamespace

from nebula import errors as raised
from nebula.client import Acl, AclFilter
from nebula.client.core.administration import admin
from nebula.client.core.administration.acls import ACLS_PER_REQUEST
from nebula.client.core.administration.users import MECHANISMS
from nebula.client.core.connections import apis
from nebula.client.reports import UnknownReport, require_report
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.scripted import DISCONNECT, ScriptedCase, config_response, one_partition, one_row

TIER = "quick"

STARS = TopicPartition("stars", 0)
DENIED = errors.CLUSTER_AUTHORIZATION_FAILED
ACL = Acl("User:bob", "read", "topic", "stars")


class RefusalTests(ScriptedCase):
    def test_every_refusal_is_raised(self):
        """If this failed, a refused change would seem to be made, or a refused list would seem to be empty."""
        whole, row, partition = {"error_code": DENIED}, one_row(DENIED), one_partition(DENIED)
        for api_key, response, method, *arguments in (
            (apis.CREATE_TOPICS, row, "create_topic", "stars"),
            (apis.DELETE_TOPICS, row, "delete_topic", "stars"),
            (apis.CREATE_PARTITIONS, row, "add_partitions", "stars", 2),
            (apis.DELETE_RECORDS, partition, "delete_records", "stars", 0, 1),
            (apis.LIST_OFFSETS, partition, "offsets", "stars"),
            (apis.DESCRIBE_CONFIGS, row, "topic_configs", "stars"),
            (apis.DESCRIBE_CONFIGS, row, "node_configs", 1),
            (apis.DESCRIBE_CONFIGS, row, "report", "cluster"),
            (apis.ALTER_CONFIGS, row, "alter_topic_configs", "stars", {"a": 1}),
            (apis.ALTER_CONFIGS, row, "order", 1, "token"),
            (apis.ALTER_REASSIGNMENTS, whole, "move_replicas", {STARS: [1]}),
            (apis.ALTER_REASSIGNMENTS, partition, "move_replicas", {STARS: [1]}),
            (apis.LIST_REASSIGNMENTS, whole, "moving"),
            (apis.UNREGISTER_BROKER, whole, "remove_node", 1),
            (apis.DESCRIBE_QUOTAS, whole, "quotas"),
            (apis.ALTER_QUOTAS, row, "alter_quota", {"user": "bob"}, {"producer_byte_rate": 1}),
            (apis.DESCRIBE_USERS, whole, "users"),
            (apis.ALTER_USERS, row, "set_password", "bob", "secret"),
            (apis.DESCRIBE_ACLS, whole, "acls"),
            (apis.CREATE_ACLS, row, "add_acls", [ACL]),
            (apis.DELETE_ACLS, row, "remove_acls", AclFilter()),
            (apis.LIST_GROUPS, whole, "groups"),
            (apis.DESCRIBE_GROUPS, row, "describe_group", "g"),
            (apis.DELETE_GROUPS, row, "delete_group", "g"),
            (apis.OFFSET_FETCH, partition, "group_offsets", "g"),
            (apis.OFFSET_DELETE, whole, "delete_group_offsets", "g", [STARS]),
            (apis.OFFSET_DELETE, partition, "delete_group_offsets", "g", [STARS]),
            (apis.DESCRIBE_PRODUCERS, partition, "open_transactions"),
        ):
            self.always(apis.DESCRIBE_CONFIGS, row)
            self.respond(api_key, response)
            self.fails(raised.NotAuthorised, getattr(self.client, method)(*arguments))

    def test_lost_response_excuses_no_other_error(self):
        """If this failed, any refusal of a repeated request would count as success."""
        self.respond(apis.DELETE_TOPICS, DISCONNECT, one_row(DENIED))
        self.fails(raised.NotAuthorised, self.client.delete_topic("stars"))

    def test_refused_report(self):
        """If this failed, a tool would take a refusal for a report without problems."""

        def required(report):
            return require_report(SimpleNamespace(report=lambda *_path, **_options: report), "cluster")

        for code, kind in (("NEB-2401", UnknownReport), ("NEB-2402", raised.InvalidRequest)):
            self.assertIs(type(self.assertRaises(kind, required, {"error": {"code": code, "text": ""}})), kind)
        for report in (None, [], {"error": "", "state": "running"}):
            self.assertEqual(required(report), report)

    def test_refusal_among_accepted_partitions(self):
        """If this failed, a call would report success although only some of its partitions were changed."""
        rows = [{"partition_index": number, "error_code": DENIED * (number == 1)} for number in range(3)]
        topics = [{"name": "stars", "topic_name": "stars", "partitions": each} for each in (rows[:1], rows, rows[:1])]
        self.respond(apis.DESCRIBE_SHARE, one_row(errors.GROUP_ID_NOT_FOUND), one_row())
        self.respond(apis.OFFSET_FETCH, {})
        self.respond(apis.DESCRIBE_SHARE_OFFSETS, one_row())
        for api_key, method, *arguments in (
            (apis.ALTER_REASSIGNMENTS, "move_replicas", {STARS: [1]}),
            (apis.OFFSET_DELETE, "delete_group_offsets", "g", [STARS]),
            (apis.OFFSET_COMMIT, "reset_group", "g", "stars", 0),
            (apis.ALTER_SHARE_OFFSETS, "reset_group", "g", "stars", 0),
            (apis.OFFSET_FETCH, "group_offsets", "g"),
            (apis.LIST_OFFSETS, "offsets", "stars"),
            (apis.DESCRIBE_PRODUCERS, "open_transactions"),
        ):
            self.respond(api_key, {"topics": topics, "responses": topics})
            self.fails(raised.NotAuthorised, getattr(self.client, method)(*arguments))

    def test_only_an_unclear_attempt_excuses_an_existing_topic(self):
        """If this failed, a creation would report another client's topic as its own, or its own as an error."""
        refused, exists = one_row(errors.NOT_CONTROLLER), one_row(errors.TOPIC_ALREADY_EXISTS)
        self.respond(apis.CREATE_TOPICS, refused, one_row(errors.LEADER_NOT_AVAILABLE), exists)
        self.fails(raised.TopicExists, self.client.create_topic("stars"))
        self.respond(apis.CREATE_TOPICS, one_row(errors.REQUEST_TIMED_OUT), refused, exists)
        self.assertIsNone(self.result(self.client.create_topic("stars")))

    def test_group_with_members_after_a_retry(self):
        """If this failed, the deletion of a group that still exists would report success."""
        self.respond(apis.DELETE_GROUPS, one_row(errors.NOT_COORDINATOR), one_row(errors.NON_EMPTY_GROUP))
        self.fails(raised.GroupNotEmpty, self.client.delete_group("g"))


class TopicTests(ScriptedCase):
    def test_topic_is_deleted_by_its_id(self):
        """If this failed, a late request could delete a later topic of the same name."""
        topic_id = AssigningCoordinator(self.world).topic_id("stars")
        self.respond(apis.DELETE_TOPICS, one_row(errors.REQUEST_TIMED_OUT), one_row(errors.UNKNOWN_TOPIC_ID))
        self.result(self.client.delete_topic("stars"))
        self.fails(raised.NoSuchTopic, self.client.delete_topic("missing"))
        rows = [body["topics"] for body in self.sent(apis.DELETE_TOPICS)]
        self.assertEqual(rows, [[{"name": None, "topic_id": topic_id}]] * 2)
        self.assertNotIn("stars", self.core.cluster.metadata.topics)

    def test_creation_returns_when_the_topic_is_usable(self):
        """If this failed, the metadata of a deleted topic would pass for the new one."""
        self.result(self.client.topics())
        self.world.logs.clear()
        self.respond(apis.CREATE_TOPICS, one_row())
        created = self.client.create_topic("stars", 2, 3, {"a": 0, "b": None})
        self.world.run(0.2)
        self.assertNoResult(created)
        self.world.topic("stars", 2)
        self.result(created)
        (body,) = self.sent(apis.CREATE_TOPICS)
        (row,) = body["topics"]
        self.assertEqual((row["num_partitions"], row["replication_factor"], body["validate_only"]), (2, 3, False))
        self.assertEqual(row["configs"], [{"name": "a", "value": "0"}])

    def test_added_partitions(self):
        """If this failed, the request would be a dry run, or have another number."""
        self.respond(apis.CREATE_PARTITIONS, one_row())
        self.result(self.client.add_partitions("stars", 4))
        (body,) = self.sent(apis.CREATE_PARTITIONS)
        self.assertEqual((body["topics"][0]["count"], body["validate_only"]), (4, False))

    def test_deleted_records(self):
        """If this failed, other records than the named ones would be deleted."""
        self.begin(partitions=2)
        self.respond(apis.DELETE_RECORDS, one_partition(low_watermark=9))
        self.assertEqual(self.result(self.client.delete_records("stars", 1, 7)), 9)
        self.fails(raised.InvalidArgument, self.client.delete_records("stars", 1, -2))
        (body,) = self.sent(apis.DELETE_RECORDS)
        self.assertEqual(body["topics"], [{"name": "stars", "partitions": [{"partition_index": 1, "offset": 7}]}])

    def test_deleting_records_of_a_missing_partition(self):
        """If this failed, a wrong partition number or topic name would be reported as a timeout."""
        self.fails(raised.NoSuchTopic, self.client.delete_records("stars", 1, 7), "stars-1: the topic has 1 partition")
        self.fails(raised.NoSuchTopic, self.client.delete_records("stras", 0, 7), "'stras'")
        self.assertEqual(self.sent(apis.DELETE_RECORDS), [])

    def test_lists_of_topics(self):
        """If this failed, internal, failed or deleted topics would be listed."""
        self.assertEqual(self.result(self.client.topics()), ["stars"])
        rows = [{"name": "a"}, {"name": "b", "is_internal": True}, {"name": "c", "error_code": DENIED}]
        self.always(apis.METADATA, {"brokers": [{"node_id": 1, **self.world.nodes[1]._asdict()}], "topics": rows})
        for internal, names in ((False, ["a"]), (True, ["a", "b"])):
            self.assertEqual(self.result(self.client.topics(internal=internal)), names)
            self.assertEqual(
                [topic.name for topic in self.result(self.client.describe_topics(internal=internal))], names
            )
        self.assertEqual([topic.name for topic in self.result(self.client.describe_topics(["b", "c"]))], ["b"])
        self.assertEqual(self.result(self.client.describe_topics([])), [])
        self.assertEqual(self.world.call(self.core.cluster.missing_topics(list("acd"), self.core.deadline(1))), ["d"])
        self.fails(raised.NotAuthorised, self.client.describe_topic("c"))
        self.fails(raised.TimedOut, self.client.leader(timeout=0.2), "no controller")

    def test_only_none_resets_a_config(self):
        """If this failed, a config of 0 would be removed, or another resource would be changed."""
        self.always(apis.ALTER_CONFIGS, one_row())
        for method, name, resource, prefix in (
            (self.client.alter_topic_configs, "stars", (admin.TOPIC, "stars"), ""),
            (self.client.alter_group_configs, "g", (admin.GROUP, "g"), ""),
            (self.client.alter_group_configs, None, (admin.BROKER, ""), "group."),
        ):
            self.result(method(name, {"a": 0, "b": None}))
            body = self.sent(apis.ALTER_CONFIGS)[-1]
            (row,) = body["resources"]
            self.assertEqual((row["resource_type"], row["resource_name"], body["validate_only"]), (*resource, False))
            changes = [(config["name"], config["config_operation"], config["value"]) for config in row["configs"]]
            self.assertEqual(changes, [(prefix + "a", admin.SET, "0"), (prefix + "b", admin.DELETE, None)])

    def test_which_configs_are_defaults(self):
        """If this failed, a value of the cluster would look like one that is set for the topic."""
        for source, *defaults in ((1, False, True), (3, True, True), (5, True, True), (8, True, False)):
            self.always(apis.DESCRIBE_CONFIGS, config_response("a", "1", source))
            calls = self.client.topic_configs("stars"), self.client.group_configs("g")
            self.assertEqual([self.result(call)["a"].default for call in calls], defaults)


class ReplicaTests(ScriptedCase):
    def test_reassignments(self):
        """If this failed, a cancellation would be a move to no node, or a leaving replica would be in the goal."""
        self.respond(apis.ALTER_REASSIGNMENTS, {})
        self.result(self.client.move_replicas({STARS: [3, 1], ("stars", 1): None}))
        rows = self.sent(apis.ALTER_REASSIGNMENTS)[0]["topics"][0]["partitions"]
        self.assertEqual([(row["partition_index"], row["replicas"]) for row in rows], [(0, [3, 1]), (1, None)])
        listed = one_partition(replicas=[1, 2, 3], adding_replicas=[3], removing_replicas=[2])
        self.respond(apis.LIST_REASSIGNMENTS, listed)
        self.assertEqual(self.result(self.client.moving()), {STARS: ([1, 3], [3], [2])})

    def test_quorums(self):
        """If this failed, a node would seem safe to stop although a quorum needs it."""
        self.result(self.client.topics())
        voters = [
            {"replica_id": n, "last_caught_up_timestamp": timestamp}
            for n, timestamp in ((1, 5), (2, 0), (3, -1), (4, -1))
        ]
        for tp in (STARS, admin.CONTROLLER):
            described = one_partition(topic=tp.topic, current_voters=voters)
            self.respond(apis.DESCRIBE_QUORUM, described, one_partition(errors.NOT_LEADER_OR_FOLLOWER), DISCONNECT)
            quorums = [self.result(self.client.quorums([tp, ("leaderless", 0)])) for _ in range(3)]
            self.assertEqual((quorums, quorums[0][tp].needed), ([{tp: ([1, 2, 3, 4], [1, 2])}, {}, {}], 3))

    def test_quorums_of_all_leaders_that_respond(self):
        """If this failed, one failing leader, or a second request, would hide the quorums of other partitions."""
        self.begin(nodes=2, partitions=6)
        self.patch(admin, "PARTITIONS_PER_REQUEST", 2)
        self.result(self.client.topics())
        self.respond(apis.DESCRIBE_QUORUM, DISCONNECT, *[lambda body: body] * 3)
        quorums = self.result(self.client.quorums(list(self.world.logs)))
        self.assertEqual(sorted(tp.partition for tp in quorums), [1, 3, 4, 5])

    def test_order_reaches_its_node_once(self):
        """If this failed, an order would go to another node, be only validated, or be carried out twice."""
        self.begin(nodes=3)
        self.respond(apis.ALTER_CONFIGS, one_row(errors.REQUEST_TIMED_OUT))
        self.fails(raised.TimedOut, self.client.order(2, "stop", "now"))
        ((node, body),) = [
            (n, request.body) for n, request in self.world.requests if request.api_key == apis.ALTER_CONFIGS
        ]
        self.assertEqual((node, body["validate_only"], body["resources"][0]["configs"][0]["value"]), (2, False, "now"))


class SecurityTests(ScriptedCase):
    def test_only_none_removes_a_quota(self):
        """If this failed, setting a quota would remove it, or change nothing."""
        self.respond(apis.ALTER_QUOTAS, one_row())
        self.result(self.client.alter_quota({"user": None}, {"a": 5, "b": 0, "c": None}))
        (body,) = self.sent(apis.ALTER_QUOTAS)
        changes = [(op["value"], op["remove"]) for op in body["entries"][0]["ops"]]
        self.assertEqual((changes, body["validate_only"]), ([(5, False), (0, False), (0, True)], False))

    def test_password_is_set_for_both_mechanisms(self):
        """If this failed, the old password would stay valid for one mechanism, or an unusable one would be set."""
        self.always(apis.ALTER_USERS, one_row())
        self.always(apis.DESCRIBE_CONFIGS, one_row(DENIED))
        for password in ("", "a\n", "\ufb01"):
            self.fails(raised.InvalidArgument, self.client.set_password("bob", password))
        self.result(self.client.set_password("bob", "secret"))
        rows = {row["mechanism"]: row for body in self.sent(apis.ALTER_USERS) for row in body["upsertions"]}
        for bits in (256, 512):
            row = rows[MECHANISMS[f"SCRAM-SHA-{bits}"]]
            expected = pbkdf2_hmac(f"sha{bits}", b"secret", row["salt"], row["iterations"])
            self.assertEqual((row["name"], row["salted_password"]), ("bob", expected))

    def test_a_new_password_keeps_a_good_salt(self):
        """If this failed, the old password would cause lockouts, or a user would get a short or a shared salt."""
        self.always(apis.ALTER_USERS, one_row())
        for user, salt, is_kept in (("bob", bytes(16), True), ("bob", bytes(15), False), ("eve", bytes(16), False)):
            rows = [[user, "SCRAM-SHA-512", 4096, salt.hex(), "", ""]]
            self.respond(apis.DESCRIBE_CONFIGS, config_response("nebula.api/credentials/bob", json.dumps(rows)))
            self.result(self.client.set_password("bob", "secret"))
            self.assertEqual(self.sent(apis.ALTER_USERS)[-1]["upsertions"][0]["salt"] == salt, is_kept)

    def test_removal_deletes_all_credentials_of_one_user(self):
        """If this failed, a removed user could still authenticate."""
        both = [{"mechanism": number} for number in MECHANISMS.values()]
        self.always(apis.DESCRIBE_USERS, {"results": [{"user": "alice"}, {"user": "bob", "credential_infos": both}]})
        self.always(apis.ALTER_USERS, one_row())
        self.assertEqual([self.result(self.client.remove_user(name)) for name in ("bo", "bob")], [False, True])
        deleted = [row for body in self.sent(apis.ALTER_USERS) for row in body["deletions"]]
        self.assertEqual(deleted, [{"name": "bob", **each} for each in both])

    def test_acls_have_kafkas_codes(self):
        """If this failed, a denial would allow, or a rule would cover other names, hosts or operations."""
        self.always(apis.CREATE_ACLS, one_row())
        for acl, codes in (
            (ACL, (3, 2, 3, 3)),
            (Acl("User:*", "delete", "group", "g", prefix=True, allow=False, host="127.0.0.2"), (6, 3, 4, 2)),
        ):
            self.result(self.client.add_acls([acl]))
            (row,) = self.sent(apis.CREATE_ACLS)[-1]["creations"]
            fields = "operation", "resource_type", "resource_pattern_type", "permission_type"
            self.assertEqual(tuple(row[name] for name in fields), codes)
            self.respond(apis.DESCRIBE_ACLS, {"resources": [row | {"pattern_type": codes[2], "acls": [row]}]})
            self.assertEqual(self.result(self.client.acls()), [acl])

    def test_filter_of_a_removal(self):
        """If this failed, more ACLs would be removed than the filter matches."""
        self.always(apis.DELETE_ACLS, one_row())
        fields = "principal_filter", "operation", "resource_type_filter", "resource_name_filter", "pattern_type_filter"
        for acl_filter, expected in (
            (AclFilter(), [None, 1, 1, None, 1, 1, None]),
            (AclFilter("User:a", "write", "topic", "", "literal", False, "*"), ["User:a", 4, 2, "", 3, 2, "*"]),
        ):
            self.result(self.client.remove_acls(acl_filter))
            (row,) = self.sent(apis.DELETE_ACLS)[-1]["filters"]
            self.assertEqual([row[name] for name in (*fields, "permission_type", "host_filter")], expected)

    def test_invalid_acl_does_not_keep_others_out(self):
        """If this failed, a part of a long list would be dropped, or its refusal would."""
        self.respond(apis.CREATE_ACLS, {"results": [{}, {"error_code": errors.INVALID_REQUEST}]}, one_row())
        self.fails(raised.InvalidRequest, self.client.add_acls([ACL] * (ACLS_PER_REQUEST + 1)))
        self.assertEqual([len(body["creations"]) for body in self.sent(apis.CREATE_ACLS)], [ACLS_PER_REQUEST, 1])
