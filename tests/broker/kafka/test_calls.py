"""The table of calls fits the protocol's schemas."""

from inspect import iscoroutinefunction
from typing import Any

import scramp.core
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.api_table import CALLS
from nebula.broker.kafka.apis.config_guards import NODE_STATE
from nebula.broker.kafka.audited_changes import Unaudited
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.kafka.request_checks import EachRow
from nebula.broker.kafka.rows import MAX_CONCURRENT_ROWS, Rows
from nebula.cluster.configs import DEFINITIONS
from nebula.wire import errors
from nebula.wire.scram import salt_password
from tests.broker.security.clients.client import LoginClient
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class TableTests(SynchronousTestCase):
    """The APIs that are advertised, decoded and served."""

    def test_advertised_apis_are_served(self) -> None:
        """If this failed, clients would be told of a call that closes their connection, or not of one that is there."""
        self.assertEqual({number: call.versions for number, call in CALLS.items()}, wire.SERVED)

    def test_names(self) -> None:
        """If this failed, the metrics of two calls would have one name."""
        names = [call.name for call in CALLS.values()]
        self.assertEqual(len(names), len(set(names)))
        self.assertEqual(CALLS[Api.ListConfigResources].name, "list_config_resources")

    def test_rows_are_where_the_table_says(self) -> None:
        """If this failed, rows would pass the gate unjudged,
        or a response would lack all but those of the first slice."""
        for number, call in CALLS.items():
            list_fields = {
                field.name: field for field in wire.SCHEMAS["request", number].fields if field.type.endswith("[]")
            }
            answered = {field.name for field in wire.SCHEMAS["response", number].fields if field.type == "[]"}
            self.assertLessEqual(set(call.rows.asked), set(list_fields), call.kafka_name)
            self.assertIn(call.rows.answered, answered | {""}, call.kafka_name)
            if any(isinstance(right, EachRow) for right in call.needs):
                self.assertTrue(call.rows.asked and call.rows.named, call.kafka_name)
                for inner in (list_fields[name].fields for name in call.rows.asked if list_fields[name].type == "[]"):
                    self.assertIn(call.rows.named[0], [field.name for field in inner], call.kafka_name)
            if not isinstance(call.changes, Unaudited):
                self.assertTrue(iscoroutinefunction(call.method), call.kafka_name)


class AnswerTests(SynchronousTestCase):
    """Small answers that Kafka's tools rely on."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("t")

    def ask(self, call: str, version: int, body: dict[str, Any]) -> Any:
        outcome = self.node.ask(call, version, body)
        for _ in range(20):
            self.node.step_on()
        return self.successResultOf(outcome) if isinstance(outcome, Deferred) else outcome

    def update(self, levels: dict[str, int]) -> int:
        rows = [{"feature": name, "max_version_level": level} for name, level in levels.items()]
        return self.ask("UpdateFeatures", 2, {"feature_updates": rows})["error_code"]

    def alter(self, kind: int, name: str, **configs: str) -> int:
        rows = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
        body = {"resources": [{"resource_type": kind, "resource_name": name, "configs": rows}], "validate_only": False}
        return self.ask("AlterConfigs", 2, body)["responses"][0]["error_code"]

    def test_features(self) -> None:
        """If this failed, `kafka-features` would report what was not done, or fail as the last step of an upgrade."""
        for name in ("group.version", "share.version", "streams.version"):
            self.assertEqual(self.update({name: 0}), errors.INVALID_UPDATE_VERSION)
        self.assertEqual(
            self.update({"kraft.version": 1, "eligible.leader.replicas.version": 1, "group.version": 1}), 0
        )

    def api_versions(self, **ids: Any) -> Any:
        return self.ask("ApiVersions", 5, {"client_software_name": "t", "client_software_version": "1", **ids})

    def test_levels_of_kafka_4_4(self) -> None:
        """If this failed, a tool would conclude that there are no dead letters,
        or that ACLs may name address ranges."""
        levels = {row["name"]: row["max_version_level"] for row in self.api_versions()["finalized_features"]}
        self.assertEqual((levels["share.version"], levels["metadata.version"]), (2, 31))
        self.assertEqual(self.update({"share.version": 2, "metadata.version": 31}), 0)
        for beyond in ({"share.version": 3}, {"metadata.version": 32}):
            self.assertEqual(self.update(beyond), errors.INVALID_UPDATE_VERSION)

    def test_a_lower_level_is_rejected(self) -> None:
        """If this failed, dead letters would be said to be off."""
        self.assertEqual(self.update({"share.version": 1, "metadata.version": 30}), errors.INVALID_UPDATE_VERSION)
        for version, down in ((0, {"allow_downgrade": True}), (2, {"upgrade_type": 2}), (2, {"upgrade_type": 3})):
            rows = [{"feature": "share.version", "max_version_level": 1, **down}]
            response = self.ask("UpdateFeatures", version, {"feature_updates": rows})
            self.assertEqual(response["error_code"], errors.INVALID_UPDATE_VERSION)

    def test_only_our_client_is_told_of_the_private_api(self) -> None:
        """If this failed, Kafka's clients and tools would get an API key that they do not know."""
        for software, expected in ("apache-kafka-java", wire.SERVED), ("nebula", wire.VERSIONS):
            response = self.ask("ApiVersions", 3, {"client_software_name": software, "client_software_version": "1"})
            self.assertEqual({row["api_key"] for row in response["api_keys"]}, expected.keys())

    def test_a_misrouted_client(self) -> None:
        """If this failed, a client would continue with another cluster or node that has taken over an address
        (KIP-1242)."""
        described = self.ask("DescribeCluster", 1, {"include_cluster_authorized_operations": False})
        cluster, node = described["cluster_id"], self.node.cluster.my_id
        for cluster_id, node_id, code in (
            (cluster, node, 0),
            (None, -1, 0),
            (cluster, node + 1, errors.REBOOTSTRAP_REQUIRED),
            ("other", node, errors.REBOOTSTRAP_REQUIRED),
            (cluster, -1, errors.INVALID_REQUEST),
            (None, node, errors.INVALID_REQUEST),
        ):
            response = self.api_versions(cluster_id=cluster_id, node_id=node_id)
            self.assertEqual(
                (response["error_code"], bool(response["api_keys"])), (code, not code), (cluster_id, node_id)
            )

    def test_a_node_that_does_not_know_its_id(self) -> None:
        """If this failed, a node that is still reading the controller's log would make clients drop all
        their connections."""
        cluster = self.ask("DescribeCluster", 1, {"include_cluster_authorized_operations": False})["cluster_id"]
        self.patch(self.node.cluster, "node_id", lambda _name: -1)
        self.assertEqual(self.api_versions(cluster_id=cluster, node_id=7)["error_code"], 0)
        self.assertEqual(self.api_versions(cluster_id="other", node_id=7)["error_code"], errors.REBOOTSTRAP_REQUIRED)

    def test_an_empty_list_of_configs(self) -> None:
        """If this failed, a client that has no null for its list would see a topic without configs."""
        body = {"resources": [{"resource_type": 2, "resource_name": "t", "configuration_keys": []}]}
        described = self.ask("DescribeConfigs", 4, body)["results"][0]["configs"]
        self.assertEqual({row["name"] for row in described}, DEFINITIONS.keys() - NODE_STATE)

    def test_all_configs_of_a_group_are_taken_back(self) -> None:
        """If this failed, AlterConfigs without configs would say that it is done, and leave them."""
        self.assertEqual((self.alter(32, "g", consumer_session_timeout_ms="50000"), self.alter(32, "g")), (0, 0))
        self.assertEqual(self.node.cluster.state.group_configs, {})

    def test_filters_of_quotas(self) -> None:
        """If this failed, a misspelt filter would show that there are no quotas."""
        for kinds, code in (
            (["users"], errors.UNSUPPORTED_VERSION),
            (["ip", "user"], errors.INVALID_REQUEST),
            (["ip"], 0),
        ):
            parts = [{"entity_type": kind, "match_type": 2, "match": None} for kind in kinds]
            self.assertEqual(
                self.ask("DescribeClientQuotas", 1, {"components": parts, "strict": False})["error_code"], code
            )

    def test_producers_of_a_replica_that_does_not_lead(self) -> None:
        """If this failed, `kafka-transactions find-hanging --broker-id N` would fail on every cluster."""
        self.node.meet("n2")
        self.node.create("both", replicas=("n2", "n1"))
        self.node.create("other", replicas=("n2",))
        topics = [{"name": name, "partition_indexes": [0, 1]} for name in ("both", "other")]
        response = self.ask("DescribeProducers", 0, {"topics": topics})
        codes = [[row["error_code"] for row in topic["partitions"]] for topic in response["topics"]]
        unknown = errors.UNKNOWN_TOPIC_OR_PARTITION
        self.assertEqual(codes, [[0, unknown], [errors.NOT_LEADER_OR_FOLLOWER, unknown]])

    def test_a_short_salt(self) -> None:
        """If this failed, users whose credentials another tool has made could not be moved here, or not log in."""
        secret = salt_password("SCRAM-SHA-256", "secret", b"salt", 4096)
        row = {"name": "alice", "mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": secret}
        response = self.ask("AlterUserScramCredentials", 0, {"deletions": [], "upsertions": [row]})
        self.assertEqual(response["results"][0]["error_code"], 0)
        guarded = ManualBroker(auth="on")
        guarded.submit(self.node.cluster.state.access.users.credentials["alice"]["SCRAM-SHA-256"])
        self.patch(scramp.core.Salt, "MIN_LENGTH", 1)  # the test's client
        first = LoginClient(guarded)
        self.assertEqual(first.log_in()["error_code"], 0)


class RowTests(SynchronousTestCase):
    """Each row by itself."""

    def test_many_rows(self) -> None:
        """If this failed, one row's error would spoil others, rows would change places,
        or a long request would flood the controller."""
        waits: list[Deferred[Any]] = []

        async def act(row: str) -> Any:
            if int(row) >= 2 * MAX_CONCURRENT_ROWS:
                raise CallRefused(errors.POLICY_VIOLATION, "too late")
            waits.append(Deferred())
            return await waits[-1]

        names = [str(number) for number in range(5000)]
        deferred = Deferred.fromCoroutine(
            Rows("names", "rows", "name").each({"names": [*names, "0"]}, act, twice="twice")
        )
        self.assertEqual(len(waits), MAX_CONCURRENT_ROWS)
        waits.pop().errback(ZeroDivisionError())
        while waits:
            waits.pop().callback({"more": 1})
        rows = self.successResultOf(deferred)["rows"]
        self.assertEqual([row["name"] for row in rows], names)
        self.assertEqual(
            [rows[index]["error_code"] for index in (0, 1, MAX_CONCURRENT_ROWS, -1)],
            [errors.INVALID_REQUEST, 0, errors.UNKNOWN_SERVER_ERROR, errors.POLICY_VIOLATION],
        )
        self.assertEqual((rows[1]["more"], len(self.flushLoggedErrors(ZeroDivisionError))), (1, 1))
