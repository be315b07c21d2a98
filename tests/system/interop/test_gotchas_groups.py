"""The numbered traps of the protocol that are about consumer groups and tools, against three real nodes."""

import time
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, shared
from tests.system.interop.group_stories import SUBSCRIPTION, TOPIC, Teller, assigned
from tests.wire.releases import KAFKA_4_4

TIER = "full"


class GroupGotchaTests(SynchronousTestCase):
    """One cluster; each test has a group of its own."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, settings={"GROUP_INITIAL_DELAY": "0"})
        self.group = fresh("g")
        self.cluster.leader_of(TOPIC, 0)
        self.teller = self.at_coordinator()

    def coordinator(self) -> str:
        """The name of the node that coordinates."""

        def coordinator_name() -> str | None:
            with self.cluster.any_client() as client:
                response = client.call(Api.FindCoordinator, 3, {"key": self.group, "key_type": 0})
            return None if response["error_code"] else self.cluster.node_of(response["node_id"])

        return str(eventually("a coordinator", coordinator_name))

    def at_coordinator(self) -> Teller:
        recorder = Teller(self.cluster.client_address(self.coordinator()), self.group)
        self.addCleanup(recorder.close)
        return recorder

    def test_29_joining(self) -> None:
        """If this fails, members wait longer than they need, are told too much, or nobody leads."""
        response = self.teller.join("first")
        self.assertEqual((response["error_code"], response["generation_id"]), (errors.MEMBER_ID_REQUIRED, -1))
        first = self.teller.join("with its id", member_id=response["member_id"])
        self.assertEqual([row["metadata"] for row in first["members"]], [SUBSCRIPTION])
        self.teller.sync("sync", first, **assigned(first))
        second = self.teller.client("second")
        second.send(Api.JoinGroup, 3, self.teller.join_body())  # before KIP-394 it is a member at once
        eventually("a rebalance", lambda: self.teller.beat("beat", first)["error_code"] == errors.REBALANCE_IN_PROGRESS)
        started_at = time.monotonic()
        self.assertEqual(self.teller.join("again", member_id=first["member_id"])["generation_id"], 2)
        answer = second.answer(Api.JoinGroup, 3)
        self.assertLess(
            time.monotonic() - started_at, 50, "the rebalance timeout is 120 s; nobody was missing any more"
        )
        self.assertEqual((answer["generation_id"], answer["leader"], answer["members"]), (2, first["member_id"], []))
        self.assertEqual(self.teller.beat("old", first)["error_code"], errors.ILLEGAL_GENERATION)

    def test_30_simple_consumers(self) -> None:
        """If this fails, a user who assigns for itself cannot keep offsets, or reads other metadata than it wrote."""
        for metadata, read in (("note \N{SNOWMAN}", "note \N{SNOWMAN}"), ("", ""), (None, "")):
            response = self.teller.commit("commit", metadata=metadata)
            self.assertEqual(response["topics"][0]["partitions"][0]["error_code"], 0)
            row = self.teller.offsets("fetch")["topics"][0]["partitions"][0]
            self.assertEqual((row["committed_offset"], row["metadata"], row["error_code"]), (5, read, 0))
        topics = [{"name": TOPIC, "partition_indexes": [1]}, {"name": "nobody", "partition_indexes": [0]}]
        for topic in self.teller.offsets("fetch", topics=topics)["topics"]:
            self.assertEqual(
                [(partition["committed_offset"], partition["error_code"]) for partition in topic["partitions"]],
                [(-1, 0)],
            )

    def test_31_the_coordinator_moves(self) -> None:
        """If this fails, a client asks a node that coordinates no more,
        or meets a coordinator that knows less than the last."""
        joined = self.teller.member()
        self.teller.sync("sync", joined, **assigned(joined))
        self.teller.commit("commit", member_id=joined["member_id"], generation_id_or_member_epoch=1)
        self.teller.tick("live")
        before, names = self.teller.told[-2:], self.teller.names
        old = self.coordinator()
        elsewhere = next(name for name in self.cluster.names if name != old)
        with WireClient(self.cluster.client_address(elsewhere)) as client:
            response = client.call(
                Api.Heartbeat, 3, {"group_id": self.group, "generation_id": 1, "member_id": joined["member_id"]}
            )
            self.assertEqual(response["error_code"], errors.NOT_COORDINATOR)
        self.cluster.kill(old)
        self.addCleanup(self.cluster.restart, old)
        eventually("another coordinator", lambda: self.coordinator() != old)
        self.teller = self.at_coordinator()
        self.teller.names = names
        self.assertEqual(self.teller.beat("the member is known", joined)["error_code"], 0)
        self.assertEqual(self.teller.offsets("offsets")["topics"][0]["partitions"][0]["committed_offset"], 5)
        self.teller.tick("live")
        self.assertEqual(self.teller.told[-2:], before)

    def test_36_every_coordinator_lists_its_own(self) -> None:
        """If this fails, tools that ask every node see a group twice, or never."""
        self.teller.commit("commit")
        listed, described = [], []
        for name in self.cluster.names:
            with WireClient(self.cluster.client_address(name)) as client:
                answer = eventually(f"{name} has loaded its groups", lambda: listing(client))
                listed += [name for row in answer["groups"] if row["group_id"] == self.group]
                described.append(
                    client.call(Api.DescribeGroups, 5, {"groups": [self.group]})["groups"][0]["error_code"]
                )
        self.assertEqual(listed, [self.coordinator()])
        self.assertEqual(sorted(described), [0, errors.NOT_COORDINATOR, errors.NOT_COORDINATOR])
        config = {"resource_type": 2, "resource_name": "__consumer_offsets", "configuration_keys": ["cleanup.policy"]}
        row = self.teller.client("").call(Api.DescribeConfigs, 4, {"resources": [config], "include_synonyms": True})[
            "results"
        ][0]
        self.assertEqual([c["name"] for c in row["configs"]], ["cleanup.policy"])
        self.assertTrue(row["configs"][0]["synonyms"])

    def test_37_no_version_that_kafka_has_not(self) -> None:
        """If this fails, clients that are told "this is Kafka 4.4" send versions that are not served."""
        for row in self.teller.client("").call(
            Api.ApiVersions, 3, {"client_software_name": "t", "client_software_version": "1"}
        )["api_keys"]:
            low, high = KAFKA_4_4[row["api_key"]]
            self.assertLessEqual(row["max_version"], high, row)
            self.assertGreaterEqual(row["min_version"], low, row)

    def test_38_the_internal_topic(self) -> None:
        """If this fails, listings do not tell Nebula's own topic from the users'."""
        self.teller.commit("commit")
        with self.cluster.any_client() as client:
            topics = {row["name"]: row["is_internal"] for row in client.metadata(None)["topics"]}
        self.assertTrue(topics["__consumer_offsets"])
        self.assertFalse(topics[TOPIC])

    def test_46_what_is_off_says_so(self) -> None:
        """If this fails, tools take "no ACLs here" for a failure; MirrorMaker 2 logs one at every round."""
        listed = {row["api_key"] for row in self.teller.client("").call(Api.ApiVersions, 0, {})["api_keys"]}
        self.assertLessEqual({29, 30, 31, 38, 39, 40, 41, 48, 50, 65, 66}, listed)
        client = self.teller.client("")
        any_rule = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
        self.assertEqual(client.call(Api.DescribeAcls, 3, any_rule)["error_code"], errors.SECURITY_DISABLED)
        refused = client.call(Api.DeleteAcls, 3, {"filters": [any_rule]})["filter_results"]
        self.assertEqual([row["error_code"] for row in refused], [errors.SECURITY_DISABLED])
        for api, version, rows in (
            (Api.DescribeClientQuotas, 1, "entries"),
            (Api.DescribeUserScramCredentials, 0, "results"),
            (Api.ListTransactions, 2, "transaction_states"),
        ):
            response = client.call(api, version, {})
            self.assertEqual((response["error_code"], response[rows]), (0, []), api)


class ExpiryGotchaTests(SynchronousTestCase):
    """A node that keeps offsets for a second."""

    def teller(self, group: str) -> Teller:
        recorder = Teller(self.cluster.client_address("n1"), fresh(group))
        self.addCleanup(recorder.close)
        return recorder

    def test_44_offsets_expire(self) -> None:
        """If this fails, groups that are made for each start of a process add up until real ones are refused, or a
        consumer of a quiet topic loses its place."""
        settings = {"GROUP_INITIAL_DELAY": "0", "OFFSETS_RETENTION": "1", "OFFSETS_RETENTION_CHECK": "0.1"}
        self.cluster = shared(__name__, 1, settings)
        self.cluster.leader_of(TOPIC, 0)
        quiet, once = self.teller("quiet"), self.teller("anonymous")
        with self.cluster.any_client() as client:
            client.call(Api.FindCoordinator, 3, {"key": quiet.group, "key_type": 0})
        joined = quiet.member()
        quiet.sync("sync", joined, **assigned(joined))
        quiet.commit("commit", member_id=joined["member_id"], generation_id_or_member_epoch=1)
        self.assertEqual(once.commit("commit")["topics"][0]["partitions"][0]["error_code"], 0)

        def groups() -> set[str]:
            quiet.beat("still there", joined)
            with self.cluster.any_client() as client:
                return {row["group_id"] for row in (listing(client) or {"groups": []})["groups"]}

        eventually("the group of one start has expired", lambda: groups() == {quiet.group})
        self.assertEqual(quiet.offsets("offsets")["topics"][0]["partitions"][0]["committed_offset"], 5)


def listing(client: WireClient) -> dict[str, Any] | None:
    """ListGroups' answer, once there is one."""
    response = client.call(Api.ListGroups, 4, {"states_filter": []})
    return None if response["error_code"] else response
