"""Authorization: the permissions that each API needs, and the responses to clients without them."""

import json
from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.api_table import CALLS
from nebula.broker.kafka.reference import acls_page
from nebula.broker.kafka.refusals import CloseConnection
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.wire import LOWEST, errors
from nebula.wire.schema_parser import Field
from tests.support import ROOT
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker, ManualClient
from tests.support.tiers import in_tier

TIER = "quick"

PAGE = ROOT / "docs/required-acls.md"
ALICE = "User:alice"
READ, WRITE, CREATE, DELETE, DESCRIBE = (
    Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE, Operation.DESCRIBE,
)  # fmt: skip
REFUSED = {
    errors.TOPIC_AUTHORIZATION_FAILED, errors.GROUP_AUTHORIZATION_FAILED, errors.CLUSTER_AUTHORIZATION_FAILED,
    errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, errors.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    errors.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
}  # fmt: skip
SILENT = {("ListGroups", 9), ("ListTransactions", 9), ("DescribeLogDirs", 2)}
"""Calls that show a stranger nothing, and up to which version they have no error to say why."""
SAID = {"acks": -1, "session_epoch": -1, "replica_id": -1, "replica_state": None, "cursor": None, "resource_type": 2}
"""What a request has in these fields. Others have 1 or "orders"."""


def allow(*operations: Operation, name: str = "orders", kind: Resource = Resource.TOPIC, **options: Any) -> AddRules:
    """Rules for alice."""
    pattern = options.get("pattern", Pattern.LITERAL)
    return AddRules(
        tuple(Rule(ALICE, "*", operation, kind, pattern, name, options.get("allow", True)) for operation in operations)
    )


def sample(fields: list[Field], version: int, name: str, topic_id: bytes) -> dict[str, Any]:
    """A request that names one of everything."""

    def value(field: Field) -> Any:
        if field.name in SAID:
            return SAID[field.name]
        if field.type == "{}":
            return sample(field.fields, version, name, topic_id)
        if field.type.endswith("[]"):
            return [value(Field(field.name, field.type[:-2] or "{}", fields=field.fields))]
        texts = {"string": name, "uuid": topic_id, "bytes": b"", "records": b"", "bool": False}
        return texts.get(field.type, 1)

    values = {field.name: value(field) for field in fields if field.present(version) and field.tag is None}
    return {**values, "topic_id": bytes(16)} if "name" in values and "topic_id" in values else values


def codes(answer: Any) -> Iterator[int]:
    """All error codes in a response."""
    if isinstance(answer, dict):
        for name, value in answer.items():
            yield from [value] if name in ("error_code", "partition_error_code") else codes(value)
    elif isinstance(answer, list):
        for row in answer:
            yield from codes(row)


def plain(answer: Any) -> str:
    """A response as text, to be compared."""
    return json.dumps(answer, default=lambda data: bytes(data).hex())


class GuardedNode(ManualBroker):
    """A node that asks for rights, with the topics orders and secrets."""

    def __init__(self, **flags: Any) -> None:
        super().__init__(auth="on", **flags)
        self.create("orders")
        self.create("secrets")
        self.topic_id = bytes.fromhex(self.cluster.state.topics.topics["orders"].topic_id)

    def answered(self, call: str, version: int, body: dict[str, Any], principal: str = ALICE) -> Any:
        """The response as a client reads it."""
        response = self.ask(call, version, body, principal)
        if isinstance(response, Deferred):
            for _ in range(50):
                if response.called:
                    break
                self.step_on()
            response = response.result
        if isinstance(response, Failure):
            response.raiseException()
        number = wire.NUMBERS[call]
        raw = b"".join(map(bytes, wire.encode_response(number, version, 1, response)))
        return wire.decode_response(number, version, memoryview(raw)[4:])[1]


class UnprivilegedUserTests(SynchronousTestCase):
    """An authenticated user without permissions."""

    def setUp(self) -> None:
        self.node = GuardedNode()

    def ask(self, number: int, version: int, name: str) -> Any:
        body = sample(wire.SCHEMAS["request", number].fields, version, name, self.node.topic_id)
        return self.node.answered(CALLS[number].kafka_name, version, body)

    @in_tier("gate")
    def test_every_call_of_every_version(self) -> None:
        """If this fails, a call carries out or tells something for a user without rights (CVE-2023-50976), or its
        refusal cannot be read."""
        self.assert_all_refused(slice(None))

    def test_every_api_in_its_newest_version(self) -> None:
        """If this failed, a user without ACLs could change or learn something, or could not read the refusal."""
        self.assert_all_refused(slice(-1, None))

    def assert_all_refused(self, versions: slice) -> None:
        before = self.node.cluster.state.encode()
        for number, call in CALLS.items():
            low, high = wire.SERVED[number]
            for version in range(LOWEST.get(number, low), high + 1)[versions] if call.needs else ():
                response, case = self.ask(number, version, "orders"), (call.kafka_name, version)
                silent = any(call.kafka_name == name and version <= last for name, last in SILENT)
                self.assertEqual(bool({*codes(response)} - {0}), not silent, case)
                self.assertLessEqual({*codes(response)}, REFUSED | {0}, case)
                hidden = plain(response).replace("orders", "nobody")
                self.assertEqual(plain(self.ask(number, version, "nobody")), hidden, case)
        self.assertEqual(self.node.cluster.state.encode(), before)

    def test_an_id(self) -> None:
        """If this fails, a user who knows a topic's id learns its name."""
        known = {"name": None, "topic_id": self.node.topic_id}
        for call, version, body, rows in (
            ("Metadata", 12, {"topics": [known]}, "topics"),
            ("DeleteTopics", 6, {"topics": [known], "timeout_ms": 100}, "responses"),
        ):
            (row,) = self.node.answered(call, version, body)[rows]
            self.assertEqual((row["error_code"], row["name"], row["topic_id"]), (29, None, self.node.topic_id), call)

    def test_no_answer(self) -> None:
        """If this fails, a producer that expects no responses gets one,
        and takes it for the response to its next request."""
        body = {"acks": 0, "timeout_ms": 1, "topic_data": [{"name": "orders", "partition_data": []}]}
        self.assertRaises(CloseConnection, self.node.ask, "Produce", 9, body, ALICE)

    def test_an_open_cluster_asks_for_no_rights(self) -> None:
        """If this fails, a cluster without logins refuses its clients."""
        node = ManualBroker()
        node.create("orders")
        topic = {"name": "orders", "partitions": []}
        self.assertEqual(self.successResultOf(node.ask("ListOffsets", 1, {"topics": [topic]}))["topics"], [topic])


class PartTests(SynchronousTestCase):
    """Alice, who has some permissions."""

    def setUp(self) -> None:
        self.node = GuardedNode()

    def names(self, call: str, version: int, body: dict[str, Any], rows: str, name: str = "name") -> dict[str, int]:
        return {row[name]: row.get("error_code", 0) for row in self.node.answered(call, version, body)[rows]}

    def test_parts_of_a_request(self) -> None:
        """If this fails, one topic that is refused spoils the request for all others."""
        self.node.submit(allow(DELETE, name="ord", pattern=Pattern.PREFIXED))
        body = {"topic_names": ["orders", "secrets", "nothing"], "timeout_ms": 1000}
        self.assertEqual(self.names("DeleteTopics", 5, body, "responses"), {"orders": 0, "secrets": 29, "nothing": 29})
        self.assertEqual(self.node.cluster.state.topics.topics.keys(), {"secrets"})

    def test_all_topics(self) -> None:
        """If this fails, a list of all topics has those that the caller may not see."""
        self.node.submit(allow(READ), allow(Operation.ALTER_CONFIGS, name="secrets"))
        self.assertEqual(self.names("Metadata", 9, {"topics": None}, "topics"), {"orders": 0})
        body = {"topics": [], "response_partition_limit": 100, "cursor": None}
        self.assertEqual(self.names("DescribeTopicPartitions", 0, body, "topics"), {"orders": 0})
        both = {"topics": [{"name": "secrets"}, {"name": "orders"}]}
        self.assertEqual(self.names("Metadata", 9, both, "topics"), {"orders": 0, "secrets": 29})
        self.assertEqual(
            self.node.answered("Metadata", 9, {"topics": None}, "User:admin")["topics"][1]["name"], "secrets"
        )

    def test_authorized_operations(self) -> None:
        """If this failed, a client would get authorized operations that are refused,
        or another client's from the cached rows."""
        self.node.submit(allow(READ))
        requests = {
            "topics": None,
            "include_topic_authorized_operations": True,
            "include_cluster_authorized_operations": True,
        }
        for principal, topic, cluster in (
            (ALICE, 1 << READ | 1 << DESCRIBE, 0),
            ("User:admin", 0xDF8, 0x1FA0),
            (ALICE, 264, 0),
        ):
            response = self.node.answered("Metadata", 10, requests, principal)
            self.assertEqual(response["topics"][0]["topic_authorized_operations"], topic)
            self.assertEqual(response["cluster_authorized_operations"], cluster)

    def test_configs(self) -> None:
        """If this fails, a user who may change a topic's configs changes the broker's."""
        self.node.submit(allow(Operation.ALTER_CONFIGS))
        resources = [
            {"resource_type": kind, "resource_name": name, "configs": []} for kind, name in ((2, "orders"), (4, "1"))
        ]
        answer = self.names(
            "IncrementalAlterConfigs", 1, {"resources": resources, "validate_only": False}, "responses", "resource_name"
        )
        self.assertEqual(answer, {"orders": 0, "1": 31})

    def test_idempotent_producers(self) -> None:
        """If this fails, Java's producer, which is idempotent, needs a permission to the cluster;
        or anybody takes producer ids."""
        body = {"transactional_id": None, "transaction_timeout_ms": 1}
        self.assertEqual(self.node.answered("InitProducerId", 4, body)["error_code"], 31)
        self.node.submit(allow(WRITE))
        self.assertEqual(self.node.answered("InitProducerId", 4, body)["error_code"], 0)

    def test_topics_are_made_on_purpose(self) -> None:
        """If this fails, a misspelt name becomes a topic in a cluster that asks for rights."""
        body = {"topics": [{"name": "ordres"}], "allow_auto_topic_creation": True}
        self.node.submit(allow(DESCRIBE, CREATE, name="*"))
        self.assertEqual(self.names("Metadata", 9, body, "topics"), {"ordres": 3})
        node = self.node = GuardedNode(auto_create=True)
        node.submit(allow(DESCRIBE, name="*"))
        self.assertEqual(self.names("Metadata", 9, body, "topics"), {"ordres": 29})
        node.submit(allow(CREATE, name="ord", pattern=Pattern.PREFIXED))
        self.assertEqual(self.names("Metadata", 9, body, "topics"), {"ordres": 0})


class FetchTests(SynchronousTestCase):
    """Reading, where a session and a wait outlive the question for the right."""

    def setUp(self) -> None:
        self.node = GuardedNode()
        self.node.submit(allow(READ))

    def body(self, **overrides: Any) -> dict[str, Any]:
        part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}
        topics = [{"topic": "orders", "partitions": [part]}]
        return {
            "max_wait_ms": 0,
            "min_bytes": 1,
            "max_bytes": 1000,
            "isolation_level": 0,
            "topics": topics,
            **overrides,
        }

    def test_a_session_belongs_to_who_began_it(self) -> None:
        """If this fails, a user who guesses a session's number, and names no topic, is given its records."""
        first_response = self.node.answered("Fetch", 11, self.body(session_id=0, session_epoch=0))
        goes_on = self.body(session_id=first_response["session_id"], session_epoch=1, topics=[])
        self.assertEqual(self.node.answered("Fetch", 11, goes_on, "User:bob")["error_code"], 70)
        ended = self.body(session_id=first_response["session_id"], session_epoch=-1, topics=[])
        self.node.answered("Fetch", 11, ended, "User:bob")
        self.assertEqual(self.node.answered("Fetch", 11, goes_on)["error_code"], 0)

    def test_a_revoked_permission(self) -> None:
        """If this fails, a user reads on in a session that was begun, or by a request that waited,
        after losing the permission."""
        first_response = self.node.answered("Fetch", 11, self.body(session_id=0, session_epoch=0))
        waits = self.node.ask("Fetch", 11, self.body(max_wait_ms=5000, session_epoch=-1), ALICE)
        self.node.submit(RemoveRules((Filter(),)))
        goes_on = self.body(session_id=first_response["session_id"], session_epoch=1, topics=[])
        self.assertEqual({*codes(self.node.answered("Fetch", 11, goes_on))}, {0, 29})
        replica = self.node.replicas.by_name[TopicPartition("orders", 0)]
        batch = build_batch([(None, b"new", (), 1000)])
        replica.append_then(batch, read_header(batch), lambda _offset, _error: None)
        self.node.run()
        self.assertEqual({*codes(self.successResultOf(waits))}, {0, 29})


class PageTests(SynchronousTestCase):
    """The manual."""

    def test_page_is_the_code_s(self) -> None:
        """If this fails, the manual tells other rights than the code asks for: generate the page again."""
        self.assertEqual(PAGE.read_text(), acls_page())


class PublishTests(SynchronousTestCase):
    """Publishes on a connection whose ACLs change."""

    def setUp(self) -> None:
        self.node = GuardedNode()
        self.client = ManualClient(self.node.server)
        self.client.principal = ALICE

    def publish(self, topic: str = "orders") -> set[int]:
        data = [{"index": 0, "records": build_batch([(None, b"x", (), 1000)])}]
        body = {"acks": -1, "timeout_ms": 1000, "topic_data": [{"name": topic, "partition_data": data}]}
        frame = b"".join(map(bytes, wire.encode_request(Api.Produce, 9, 1, "c", body)))[4:]
        self.client.frame_received(memoryview(bytearray(frame)))
        self.node.run()
        return {*codes(wire.decode_response(Api.Produce, 9, memoryview(self.client.answers.pop()))[1])}

    def test_judged_again_when_a_rule_changes(self) -> None:
        """If this fails, a user who lost the permission to write a topic keeps writing it for as long as the connection
        lasts."""
        self.assertEqual(self.publish(), {errors.TOPIC_AUTHORIZATION_FAILED})
        self.node.submit(allow(WRITE))
        self.assertEqual(self.publish(), {0})
        self.node.submit(RemoveRules((Filter(),)))
        self.assertEqual(self.publish(), {errors.TOPIC_AUTHORIZATION_FAILED})

    def test_the_cluster_s_own_topics(self) -> None:
        """If this fails, once somebody has changed the configs of the groups' topic,
        others commit offsets for groups by publishing to it."""
        self.node.create("__consumer_offsets", cleanup_policy="delete")
        self.node.submit(allow(WRITE, name="*"))
        self.assertEqual(self.publish("__consumer_offsets"), {errors.INVALID_TOPIC_EXCEPTION})
