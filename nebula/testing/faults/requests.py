"""Finds the target of a client's request, and recognizes its retries."""

import re
from collections.abc import Callable, Hashable, Iterator
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed

from nebula import wire
from nebula.broker.kafka.connection import Caller, header_of
from nebula.broker.node import NebulaNode
from nebula.cluster.shares.acknowledgements import AcknowledgeType
from nebula.testing.faults.kinds import ACKNOWLEDGE, COMMITS, GROUP, OWN_CLIENT, TOPIC, TRANSACTIONAL_ID, FaultTarget
from nebula.wire import errors

API_NAMES = {number: name for name, number in wire.NUMBERS.items()} | {
    wire.NUMBERS["ShareFetch"]: ACKNOWLEDGE,
    wire.NUMBERS["ConsumerGroupHeartbeat"]: "Heartbeat",
}
NUMBERED_CLIENT = re.compile(r"^((?:kafka-python|aiokafka)-[a-z]+-|producer-|consumer-.+-)\d+$")
"""The default client IDs of libraries that number the clients of a process."""
RETRIABLE = {
    "Produce": errors.NOT_ENOUGH_REPLICAS,
    "Fetch": errors.NOT_LEADER_OR_FOLLOWER,
    "ListOffsets": errors.NOT_LEADER_OR_FOLLOWER,
    "OffsetFetch": errors.COORDINATOR_LOAD_IN_PROGRESS,
    "FindCoordinator": errors.COORDINATOR_NOT_AVAILABLE,
    "Heartbeat": errors.COORDINATOR_NOT_AVAILABLE,
}
"""The errors with which a cluster refuses requests while it lacks replicas, a leader or a coordinator."""
BASE_TIMESTAMP, PRODUCER_ID = slice(27, 35), slice(43, 51)
"""The fields of a batch's header that stay the same if a client rebuilds the batch for a retry."""


class ClientRequest:
    """A request that a node has received, and has not handled yet."""

    def __init__(self, node: NebulaNode, request: wire.Request, caller: Caller) -> None:
        self.node = node
        self.caller = caller
        self.api = API_NAMES[request.api_key]
        self.body = request.body
        self.version = request.version
        self._request = request
        self.client = NUMBERED_CLIENT.sub(r"\1*", re.sub(r"@.*:\d+$", "", caller.client_id or ""))
        """The client ID, without the parts that differ from run to run."""
        self.fetched: dict[str, Any] = {}
        """The response to a Fetch. It is handled before a fault is chosen, because only one with records counts."""
        self.record_hashes: dict[str, int] = {}
        """A hash of each partition's records in a produce request. The node releases them when it handles that."""
        self.on_handled: Callable[[Any, ClientRequest], Any] = lambda response, _request: response

    def handle(self) -> Deferred[Any]:
        """Let the node handle the request. Fires with the body of the response."""
        if self.fetched:
            return succeed(self.fetched)
        response = maybeDeferred(self.node.broker.calls.dispatch, self._request, self.caller)
        return response.addCallback(self.on_handled, self)

    def send_to(self, node: NebulaNode, api: str, version: int, body: dict[str, Any]) -> Deferred[Any]:
        """Let a node handle another request, as if a client with the same permissions had sent it."""
        frame = b"".join(wire.encode_request(wire.NUMBERS[api], version, 0, OWN_CLIENT, body))
        request = wire.decode_request(memoryview(frame)[4:])
        return maybeDeferred(node.broker.calls.dispatch, request, self.caller._replace(client_id=OWN_CLIENT))

    def targets(self) -> list[FaultTarget]:
        """The topics, the groups or the transactional ID that the request is for."""
        body, names = self.body, []
        match self.api:
            case "Produce" | "ListOffsets" | "Metadata":
                names = [self.topic_name(topic) for topic in body.get("topic_data") or body.get("topics") or ()]
            case "Fetch":
                topics = self.fetched["responses"]
                names = [self.topic_name(each) for each in topics if any(row["records"] for row in each["partitions"])]
            case "EndTxn":
                return [FaultTarget(TRANSACTIONAL_ID, body["transactional_id"])]
            case "FindCoordinator" if not body.get("key_type"):
                return [FaultTarget(GROUP, key) for key in body.get("coordinator_keys") or [body.get("key", "")]]
            case "OffsetFetch" | "Heartbeat" | "OffsetCommit" | "TxnOffsetCommit":
                return [FaultTarget(GROUP, row.get("group_id", "")) for row in body.get("groups") or [body]]
            case "ShareAcknowledge" if any(self.acknowledged()):
                return [FaultTarget(GROUP, body["group_id"] or "")]
        return [FaultTarget(TOPIC, name) for name in names]

    def refusal(self, code: int) -> dict[str, Any]:
        """A response in which all parts of the request have failed with an error code."""
        body = self.body
        error: dict[str, Any] = {"error_code": code, "error_message": None}

        def failed(topics: list[dict[str, Any]], **fields: Any) -> list[dict[str, Any]]:
            return [topic | {"partitions": [row | error | fields for row in topic["partitions"]]} for topic in topics]

        match self.api:
            case "Produce":
                for topic in body["topic_data"]:  # so that the batches in flight behind these are refused too
                    for part in topic["partition_data"]:
                        tp = topic.get("name") or topic["topic_id"], part["index"]
                        self.caller.connection.refused.note(tp, header_of(part["records"]), code)
                row = error | {"record_errors": []}
                rows = [(each, [part | row for part in each["partition_data"]]) for each in body["topic_data"]]
                return {"responses": [topic | {"partition_responses": parts} for topic, parts in rows]}
            case "Fetch":
                return self.fetched | {"responses": failed(self.fetched["responses"], records=b"")}
            case "OffsetFetch":
                empty = error | {"topics": []}
                return empty | {"groups": [group | empty for group in body.get("groups", ())]}
            case "FindCoordinator":
                no_coordinator = error | {"node_id": -1, "host": "", "port": -1}
                return no_coordinator | {
                    "coordinators": [no_coordinator | {"key": key} for key in body.get("coordinator_keys", ())]
                }
            case "Heartbeat":
                return error | {"member_id": None, "member_epoch": 0, "heartbeat_interval_ms": 0, "assignment": None}
        return {"topics": failed(body["topics"], timestamp=-1)}

    def offsets(self) -> dict[tuple[str, int], int]:
        """The offsets of a commit, by topic and partition."""
        return {
            (self.topic_name(topic), row["partition_index"]): row["committed_offset"]
            for topic in self.body["topics"]
            for row in topic["partitions"]
        }

    def acknowledged(self) -> Iterator[tuple[bytes, int]]:
        """The topic IDs and partitions whose jobs the request acknowledges.
        Renewals depend on timing, and do not count."""
        for topic in self.body["topics"]:
            for row in topic["partitions"]:
                kinds = {kind for batch in row["acknowledgement_batches"] for kind in batch["acknowledge_types"]}
                if kinds - {AcknowledgeType.RENEW}:
                    yield bytes(topic["topic_id"]), row["partition_index"]

    def drop_acknowledgements(self) -> None:
        """Make a share request acknowledge nothing, and acquire nothing."""
        for topic in self.body["topics"]:
            for row in topic["partitions"]:
                row["acknowledgement_batches"] = []
        if "max_records" in self.body:
            self.body.update(max_records=0, max_wait_ms=0)

    def contents(self) -> set[Hashable]:
        """The batches, offsets or decision in the request. Its retry has at least one of them."""
        body = self.body
        if self.api == "Produce":
            batches = [
                (self.topic_name(topic), row["index"], bytes((row["records"] or b"")[: PRODUCER_ID.stop]))
                for topic in body["topic_data"]
                for row in topic["partition_data"]
            ]
            return {(topic, index, head[BASE_TIMESTAMP], head[PRODUCER_ID]) for topic, index, head in batches}
        if self.api in COMMITS:
            return {(body["group_id"], frozenset(self.offsets().items()))}
        return {(body["transactional_id"], body["committed"])} if self.api == "EndTxn" else set()

    def topic_name(self, row: dict[str, Any]) -> str:
        """The name of the topic that a row of the request or of its response identifies."""
        if name := row.get("name") or row.get("topic"):
            return str(name)
        topic = self.node.view.topic(None, row["topic_id"]) if row.get("topic_id") else None
        return "" if topic is None else topic.name


def has_error(response: object) -> bool:
    """Whether a response has an error code at any level."""
    if isinstance(response, dict):
        codes = response.get("error_code") or response.get("acknowledge_error_code")
        return bool(codes) or any(map(has_error, response.values()))
    return isinstance(response, list) and any(map(has_error, response))
