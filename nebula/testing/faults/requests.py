"""What a client's request is aimed at, and how its retry is recognized."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.broker.node import NebulaNode
from nebula.cluster.shares.partition import AcknowledgeType
from nebula.testing.faults.kinds import ACKNOWLEDGE, COMMITS, GROUP, TOPIC, TRANSACTIONAL_ID, FaultTarget

API_NAMES = {number: name for name, number in wire.NUMBERS.items()} | {wire.NUMBERS["ShareFetch"]: ACKNOWLEDGE}
BASE_TIMESTAMP, PRODUCER_ID = slice(27, 35), slice(43, 51)
"""The fields of a batch's header that stay the same if a client rebuilds the batch for a retry."""


class ClientRequest:
    """A request that a node has received, and has not handled yet."""

    def __init__(self, node: NebulaNode, request: wire.Request, caller: Caller) -> None:
        self.node = node
        self.caller = caller
        self.api = API_NAMES[request.api_key]
        self.body = request.body
        self._request = request

    def handle(self) -> Deferred[Any]:
        """Let the node handle the request. Fires with the body of the response."""
        return maybeDeferred(self.node.broker.calls.dispatch, self._request, self.caller)

    def send_before(self, api: str, version: int, body: dict[str, Any]) -> Deferred[Any]:
        """Let the node handle another request, as if a client with the same permissions had sent it."""
        frame = b"".join(wire.encode_request(wire.NUMBERS[api], version, 0, "nebula-testing", body))
        request = wire.decode_request(memoryview(frame)[4:])
        return maybeDeferred(self.node.broker.calls.dispatch, request, self.caller)

    def targets(self) -> list[FaultTarget]:
        """The topics that the request writes to, the group that it commits for, or the ID whose transaction it ends."""
        if self.api == "Produce":
            return [FaultTarget(TOPIC, self._topic_name(topic)) for topic in self.body["topic_data"]]
        if self.api in COMMITS or (self.api == ACKNOWLEDGE and any(self.acknowledged())):
            return [FaultTarget(GROUP, self.body["group_id"] or "")]
        return [FaultTarget(TRANSACTIONAL_ID, self.body["transactional_id"])] if self.api == "EndTxn" else []

    def acknowledged(self) -> Iterator[tuple[bytes, int]]:
        """The topic IDs and partitions whose jobs the request acknowledges. Renewals depend on timing, and do not count."""
        for topic in self.body["topics"]:
            for row in topic["partitions"]:
                kinds = {kind for batch in row["acknowledgement_batches"] for kind in batch["acknowledge_types"]}
                if kinds - {AcknowledgeType.RENEW}:
                    yield bytes(topic["topic_id"]), row["partition_index"]

    def contents(self) -> set[Hashable]:
        """The batches, offsets or decision in the request. Its retry has at least one of them."""
        body = self.body
        if self.api == "Produce":
            batches = [
                (self._topic_name(topic), row["index"], bytes((row["records"] or b"")[: PRODUCER_ID.stop]))
                for topic in body["topic_data"]
                for row in topic["partition_data"]
            ]
            return {(topic, index, head[BASE_TIMESTAMP], head[PRODUCER_ID]) for topic, index, head in batches}
        if self.api in COMMITS:
            offsets = frozenset(
                (self._topic_name(topic), row["partition_index"], row["committed_offset"])
                for topic in body["topics"]
                for row in topic["partitions"]
            )
            return {(body["group_id"], offsets)}
        return {(body["transactional_id"], body["committed"])} if self.api == "EndTxn" else set()

    def _topic_name(self, row: dict[str, Any]) -> str:
        if row.get("name"):
            return str(row["name"])
        topic = self.node.view.topic(None, row["topic_id"]) if row.get("topic_id") else None
        return "" if topic is None else topic.name


def has_error(response: object) -> bool:
    """Whether a response has an error code at any level."""
    if isinstance(response, dict):
        codes = response.get("error_code") or response.get("acknowledge_error_code")
        return bool(codes) or any(map(has_error, response.values()))
    return isinstance(response, list) and any(map(has_error, response))
