"""The APIs of classic groups, and those that commit, fetch and delete offsets."""

from twisted.internet.defer import Deferred

from nebula.broker.kafka.apis.group_offsets import OffsetApi
from nebula.broker.process.turns import TimedPace
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.commands import CreateTopic, DeleteTopic, EditConfigs, SetConfigs
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.groups.records import OffsetWriter
from nebula.cluster.mirrors import MIRROR
from nebula.wire import errors
from tests.broker.kafka.api_case import N1, UNKNOWN_ID, ApiTestCase, values
from tests.broker.kafka.test_streams_protocol import beat
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

SUBSCRIBED_TO_T = b"\0\0" + b"\0\0\0\1\0\1t" + b"\xff" * 4
"""A consumer's subscription: version 0, the topic t, and no user data."""


class GroupTestCase(ApiTestCase):
    auth = "on"
    internal_topics = (OFFSETS,)

    def join(self, kind="consumer", metadata=SUBSCRIBED_TO_T):
        """Make a stable group of one member, and return the fields that identify the member."""
        body = {"group_id": "g", "session_timeout_ms": 10_000, "rebalance_timeout_ms": 10_000, "protocol_type": kind}
        joined = self.assert_ok(self.ask("JoinGroup", 3, protocols=[{"name": "range", "metadata": metadata}], **body))
        member = {"group_id": "g", "member_id": joined["member_id"], "generation_id": joined["generation_id"]}
        self.assertEqual(
            self.ask("SyncGroup", 3, assignments=[{**member, "assignment": b"a"}], **member)["assignment"], b"a"
        )
        return member

    def send_commit(self, offset, topic="t", row=(), **overrides):
        topics = [{"name": topic, "partitions": [{"committed_offset": offset, **dict(row)}]}]
        return self.send("OffsetCommit", 9, **{"group_id": "g", "topics": topics, **overrides})

    def commit(self, *arguments, **options):
        return self.wait(self.send_commit(*arguments, **options))

    def offsets(self, group="g"):
        return values(self.assert_ok(self.ask("OffsetFetch", 7, group_id=group)), "name", "committed_offset")

    def delete_offsets(self, *names):
        return self.ask("OffsetDelete", group_id="g", topics=[{"name": name, "partitions": [{}]} for name in names])


class ClassicGroupTests(GroupTestCase):
    def test_errors_of_a_member_are_returned(self):
        """If this failed, a fenced member would be told that all is well."""
        member = self.join()
        self.assert_ok(self.ask("Heartbeat", **member))
        for wrong, code in (
            ({"generation_id": 9}, errors.ILLEGAL_GENERATION),
            ({"member_id": "x"}, errors.UNKNOWN_MEMBER_ID),
        ):
            body = member | wrong
            self.assert_errors(self.ask("Heartbeat", **body), code)
            self.assert_errors(self.ask("SyncGroup", 3, **body), code)
            self.assert_errors(self.commit(1, generation_id_or_member_epoch=body["generation_id"], **body), code)
        self.assert_errors(self.commit(1), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.offsets(), [])
        self.assert_errors(
            self.ask("LeaveGroup", group_id="g", members=[member, {"member_id": "x"}]), errors.UNKNOWN_MEMBER_ID
        )
        self.assert_errors(self.ask("Heartbeat", **member), errors.UNKNOWN_MEMBER_ID)

    def test_a_group_waits_for_the_offset_that_a_restore_sets(self):
        """If this failed, a consumer would reset its position, and process a restored topic again."""
        body = {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]}
        self.assert_ok(self.ask("OffsetFetch", 7, **body))
        self.node.submit(EditConfigs("topic", "t", (("nebula.restoring", "set", "true"),)))
        self.assert_errors(self.ask("OffsetFetch", 7, **body), errors.UNSTABLE_OFFSET_COMMIT)
        self.assertEqual(self.ask("OffsetFetch", 5, **body)["error_code"], errors.COORDINATOR_LOAD_IN_PROGRESS)
        self.assertEqual(self.offsets(), [])
        self.commit(1)
        for version in (5, 7):
            self.assertEqual(values(self.assert_ok(self.ask("OffsetFetch", version, **body)), "committed_offset"), [1])

    def test_only_an_empty_group_is_deleted(self):
        """If this failed, running consumers or another group would lose their offsets."""
        self.commit(1)
        self.commit(2, group_id="h")
        member = self.join()
        self.assert_errors(
            self.ask("DeleteGroups", groups_names=["g", "x"]), errors.NON_EMPTY_GROUP, errors.GROUP_ID_NOT_FOUND
        )
        self.assertEqual(self.offsets(), ["t", 1])
        self.assert_ok(self.ask("LeaveGroup", 2, **member))
        self.assert_ok(self.ask("DeleteGroups", groups_names=["g"]))
        self.assertEqual((self.offsets(), self.offsets("h")), ([], ["t", 2]))

    def test_listing_follows_filters_and_acls(self):
        """If this failed, a script that deletes empty groups would get the wrong ones,
        or users would see all groups."""

        def listed(**filters):
            return sorted(values(self.ask("ListGroups", **filters), "group_id"))

        self.join()
        self.commit(2, group_id="h")
        self.assertEqual((listed(states_filter=["EMPTY"]), listed(types_filter=["share"])), (["h"], []))
        response = self.assert_errors(self.ask("DescribeGroups", groups=["g", "h", "x"]), errors.GROUP_ID_NOT_FOUND)
        self.assertEqual(values(response, "group_state"), ["Stable", "Empty", "Dead"])
        self.allow(Operation.READ, "g", Resource.GROUP)
        self.assertEqual(listed(), ["g"])
        self.allow(Operation.DESCRIBE, CLUSTER_NAME, Resource.CLUSTER)
        self.assertEqual(listed(), ["g", "h"])


class OffsetTests(GroupTestCase):
    def test_offsets_of_subscribed_topics_are_not_deleted(self):
        """If this failed, OffsetDelete would make a running consumer start over."""
        self.assert_errors(self.delete_offsets("t"), errors.GROUP_ID_NOT_FOUND)
        self.node.create("u")
        self.commit(1)
        self.commit(2, "u")
        self.commit(3, row={"partition_index": 1})
        for options, code in (
            ({"kind": "connect"}, errors.NON_EMPTY_GROUP),
            ({"metadata": b"?"}, errors.GROUP_SUBSCRIBED_TO_TOPIC),
        ):
            member = self.join(**options)
            self.assert_errors(self.delete_offsets("u"), code)
            self.ask("LeaveGroup", 2, **member)
        self.assertEqual(self.offsets(), ["t", 1, 3, "u", 2])
        member = self.join()
        self.assert_errors(
            self.delete_offsets("t", "u", "x"), errors.GROUP_SUBSCRIBED_TO_TOPIC, errors.UNKNOWN_TOPIC_OR_PARTITION
        )
        self.assertEqual(self.offsets(), ["t", 1, 3])
        self.ask("LeaveGroup", 2, **member)
        self.assert_ok(self.delete_offsets("t"))
        self.assertEqual(self.offsets(), ["t", 3])

    def test_refused_offsets_are_not_stored(self):
        """If this failed, a commit would take effect although it was refused."""
        longest = "m" * self.node.settings.offset_metadata_max
        self.assert_errors(self.commit(9, generation_id_or_member_epoch=0), errors.GROUP_ID_NOT_FOUND)
        self.assert_ok(self.commit(1, row={"committed_metadata": longest}))
        self.assert_errors(self.commit(9, row={"committed_metadata": longest + "m"}), errors.OFFSET_METADATA_TOO_LARGE)
        for index in (-1, 2):
            self.assert_errors(self.commit(9, row={"partition_index": index}), errors.UNKNOWN_TOPIC_OR_PARTITION)
        topics = [{"topic_id": UNKNOWN_ID, "partitions": [{}], "partition_indexes": [0]}]
        self.assert_errors(self.ask("OffsetCommit", group_id="g", topics=topics), errors.UNKNOWN_TOPIC_ID)
        self.assert_errors(
            self.ask("OffsetFetch", groups=[{"group_id": "g", "topics": topics}]), errors.UNKNOWN_TOPIC_ID
        )
        self.assertEqual(self.offsets(), ["t", 1])

    def test_offsets_need_an_acl_on_their_topic(self):
        """If this failed, an ACL on a group would let a user read and change its offsets in all topics."""
        self.commit(1)
        self.allow(Operation.ALL, "g", Resource.GROUP)
        self.assertEqual(self.offsets(), [])
        response = self.ask("OffsetFetch", 7, group_id="g", topics=[{"name": "t", "partition_indexes": [0]}])
        self.assertEqual(
            values(self.assert_errors(response, errors.TOPIC_AUTHORIZATION_FAILED), "committed_offset"), [-1]
        )
        self.allow(Operation.DESCRIBE)
        self.assert_errors(self.commit(9), errors.TOPIC_AUTHORIZATION_FAILED)
        self.assert_errors(self.delete_offsets("t"), errors.TOPIC_AUTHORIZATION_FAILED)
        self.assertEqual(self.offsets(), ["t", 1])

    def test_the_source_offset_of_a_mirror_is_kept(self):
        """If this failed, a mirror could not tell a local commit from a copied one, and would overwrite it."""

        def origin():
            return values(self.ask("OffsetFetch", 7, group_id="g"), "source_offset")

        self.node.client.software = "nebula"
        self.commit(1, row={"source_offset": 0, "writer": OffsetWriter.MIRROR})
        self.node.submit(SetConfigs("t", {MIRROR: "m"}))
        self.assertEqual(origin(), [0])
        self.commit(2, row={"source_offset": 7, "writer": OffsetWriter.MIRROR})
        self.assertEqual(origin(), [0])
        self.assertEqual(self.node.groups.shard("g").groups["g"].offsets["t", 0].writer, OffsetWriter.CLIENT)

    def test_a_commit_stores_exactly_its_accepted_rows(self):
        """If this failed, one refused row would drop the others, or the next coordinator would lack some of them."""
        rows = [{"partition_index": index, "committed_offset": 10 + index} for index in (0, 9, 1)]
        response = self.ask("OffsetCommit", 9, group_id="g", topics=[{"name": "t", "partitions": rows}])
        self.assertEqual(values(response, "error_code"), [0, errors.UNKNOWN_TOPIC_OR_PARTITION, 0])
        self.node = ManualBroker(self.node.disk, N1)
        for _ in range(2):
            self.node.step_on()
        self.assertEqual(self.offsets(), ["t", 10, 11])

    def test_a_deleted_topic_takes_only_its_own_offsets(self):
        """If this failed, deleting a topic would reset a group's positions in other topics."""
        self.node.create("t2")
        self.commit(1)
        self.commit(2, "t2")
        self.node.submit(DeleteTopic("t"))
        self.node.step_on()
        self.assertEqual([*self.node.groups.shard("g").groups["g"].offsets], [("t2", 0)])

    def recreate_during(self, owner, method, api, **body):
        """Delete and create the topic t while a request waits before the first call of a coroutine."""
        original, resumed = getattr(owner, method), Deferred()

        async def delayed(*arguments):
            if not resumed.called:
                await resumed
            return await original(*arguments)

        self.patch(owner, method, delayed)
        pending = self.send(api, **body)
        self.node.submit(DeleteTopic("t"))
        self.node.submit(CreateTopic("t", "ab" * 16, ((0, ("n1",)),), {}))
        self.assertNoResult(pending)
        resumed.callback(None)
        return self.wait(pending)

    def test_a_commit_responds_with_the_requested_id(self):
        """If this failed, a client would get a response for a topic that it has not named, and raise an error."""
        old = self.topic_id()
        topics = [{"topic_id": old, "partitions": [{"committed_offset": 5}]}]
        response = self.recreate_during(OffsetApi, "_commit", "OffsetCommit", group_id="g", topics=topics)
        self.assertEqual((values(response, "topic_id"), self.offsets()), ([old], []))

    def test_a_commit_in_slices_spares_a_recreated_topic(self):
        """If this failed, a group would skip the first records of the new topic."""
        self.node.create("u")
        self.patch(TimedPace, "spend", lambda _pace, _units: True)
        topics = [{"topic_id": self.topic_id(name), "partitions": [{"committed_offset": 5}]} for name in "ut"]
        response = self.recreate_during(TimedPace, "rest", "OffsetCommit", group_id="g", topics=topics)
        self.assert_errors(response, errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(self.offsets(), ["u", 5])

    def test_a_fetch_responds_with_the_requested_id(self):
        """If this failed, a consumer of a deleted topic would get the offsets of its successor."""
        old = self.topic_id()
        groups = [{"group_id": "g", "topics": [{"topic_id": old, "partition_indexes": [0]}]}]
        response = self.recreate_during(OffsetApi, "_confirmed_shard", "OffsetFetch", groups=groups)
        self.assertEqual(values(self.assert_errors(response, errors.UNKNOWN_TOPIC_ID), "topic_id"), [old])

    def test_only_the_old_offsets_of_a_group_expire(self):
        """If this failed, one expired offset would take the whole group with it."""
        self.start(offsets_retention=3600)
        self.commit(1)
        self.now_ms += 10
        self.commit(2, row={"partition_index": 1})
        self.now_ms += round(self.node.settings.offsets_retention * 1000) - 5
        self.node.step_on(self.node.settings.offsets_retention_check)
        self.assertEqual(self.offsets(), ["t", 2])

    def test_the_progress_of_a_resend_does_not_expire(self):
        """If this failed, a resend would repeat all dead letters that were resent more than a week ago."""
        self.start(offsets_retention=3600)
        for group in ("t-resent", "other-resent"):
            topics = [{"name": "t", "partitions": [{"committed_offset": 1}]}]
            self.assert_ok(self.ask("OffsetCommit", 9, group_id=group, topics=topics))
        self.now_ms += round(self.node.settings.offsets_retention * 1000) + 5
        self.node.step_on(self.node.settings.offsets_retention_check)
        self.assertEqual([name for shard in self.node.groups.shards() for name in shard.groups], ["t-resent"])


class ReplicatedCoordinatorTests(GroupTestCase):
    internal_topics = ()

    def test_responses_wait_for_a_majority(self):
        """If this failed, a replaced coordinator would acknowledge changes that are lost, or return old offsets."""
        replica = self.lead_replicated(OFFSETS)
        self.node.step_on()
        for group in "gh":
            pending = self.send_commit(1, group_id=group)
            self.assertNoResult(pending)
            self.replicate(replica)
            self.assert_ok(self.wait(pending))
        requests = [
            self.send_commit(2),
            self.send("OffsetFetch", 7, group_id="g"),
            self.send("OffsetDelete", group_id="g", topics=[{"name": "t", "partitions": [{}]}]),
            self.send("DeleteGroups", groups_names=["h"]),
        ]
        self.depose(replica)
        requests += [self.send(api, group_id="g") for api in ("Heartbeat", "LeaveGroup", "OffsetDelete")]
        for pending in requests:
            self.assert_errors(self.wait(pending), errors.NOT_COORDINATOR)


class GroupLifetimeTests(GroupTestCase):
    def test_a_running_group_loses_only_its_unused_offsets(self):
        """If this failed, expiry would try to delete a group that has members,
        and keep its old offsets indefinitely."""
        self.start(offsets_retention=3600, offsets_retention_check=2)
        self.node.create("u")
        self.commit(1, "u")
        member = self.join()
        self.now_ms += 10**10
        self.node.step_on(2)
        self.assertEqual(self.offsets(), [])
        self.assert_ok(self.ask("Heartbeat", **member))

    def test_a_classic_member_cannot_replace_a_running_group(self):
        """If this failed, one misconfigured consumer would remove all members of a streams application."""
        self.assert_ok(self.ask("StreamsGroupHeartbeat", **beat("m", 0)))
        response = self.ask(
            "JoinGroup", group_id="g", session_timeout_ms=10_000, protocol_type="consumer", protocols=[{}]
        )
        self.assert_errors(response, errors.INCONSISTENT_GROUP_PROTOCOL)

    def test_a_shard_serves_only_in_its_term(self):
        """If this failed, a coordinator would serve old offsets after losing and regaining its partition."""
        shard = self.node.groups.shard("g")
        shard.term -= 1
        self.assert_errors(self.commit(1), errors.COORDINATOR_LOAD_IN_PROGRESS)
        shard.term += 1
        shard.replica.stopped = True
        self.assertEqual(self.node.groups.shards(), [])
