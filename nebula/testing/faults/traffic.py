"""`RunTraffic`: the requests of one run of a test, for which faults are drawn, and their effects, for the timeline."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.records.batch import walk
from nebula.testing.faults.kinds import ACKNOWLEDGE, COMMITS, READS, TOPIC, FaultTarget

if TYPE_CHECKING:
    from nebula.testing.faults.groups import CoordinatedGroup
    from nebula.testing.faults.requests import ClientRequest

RECORDS = slice(61, None)
"""The part of a batch after its header."""


class SeenRequest(NamedTuple):
    """A request for one target."""

    api: str
    target: FaultTarget
    client: str
    topics: frozenset[str]
    """The target if it is a topic, or else the topics that the group reads."""
    from_application: bool = False
    """Whether a process of `start_application` has sent it."""
    in_setup: bool = False


class Effect(NamedTuple):
    """A line of a timeline."""

    at_s: float
    client: str
    text: str
    is_duplicate: bool = False
    """Whether records were stored or delivered again."""


class RunTraffic:
    """Records the requests of one run, and their visible effects."""

    def __init__(self) -> None:
        self.requests: list[SeenRequest] = []
        self.effects: list[Effect] = []
        self.in_setup = False
        """Whether pytest is setting up fixtures."""
        self._early_producers: set[object] = set()
        """The connections that have written before any record was delivered."""
        self._written_early: dict[str, bool] = {}
        """The topics with writes, and whether one of those connections has written to them."""
        self._committed: set[str] = set()
        self._subscribed: set[str] = set()
        self._apis: dict[tuple[str, FaultTarget], set[str]] = {}
        """The APIs of a client's requests for a target."""
        self._offsets: dict[tuple[str, str], int] = {}
        """The offset that a group has committed for a partition."""
        self._delivered: dict[tuple[str, str], int] = {}
        """The end of the records that a client has received of a partition."""
        self._fetch_offsets: dict[tuple[object, str], int] = {}
        """The position of a connection in a partition. A request of a fetch session omits one that has not changed."""
        self._stored: dict[tuple[str, int], int] = {}
        """The first offset of a batch, by its partition and the hash of its records."""

    def role_in_test(self, request: SeenRequest) -> str:
        """The role of a request that seems to come from the test and not from the application; otherwise an empty
        string.

        The input is what a group commits, and is written before anything is read. The output is written afterwards.
        """
        if (
            request.api == "Produce"
            and self._written_early[request.target.name]
            and request.target.name in self._committed
        ):
            return "the test's input"
        if request.api not in READS or self._apis.get((request.client, request.target)) == {"Metadata", "Produce"}:
            return ""
        is_output = request.topics and all(self._written_early.get(each) is False for each in request.topics)
        return "the test reads the output" if is_output else ""

    def note_request(
        self,
        request: ClientRequest,
        targets: Sequence[FaultTarget],
        groups: Sequence[CoordinatedGroup],
        from_application: bool,
    ) -> None:
        subscriptions = {group.state.name: group.topics for group in groups}
        self._subscribed.update(*subscriptions.values())
        connection, named = request.caller.connection, frozenset[str]()
        if request.api in COMMITS or request.api == ACKNOWLEDGE:
            named = frozenset(map(request.topic_name, request.body["topics"]))
            self._committed |= named
        if request.api == "Produce":
            rows = _partitions(request, request.body["topic_data"], "partition_data", "index")
            request.record_hashes = {partition: hash(bytes(row["records"] or b"")[RECORDS]) for partition, row in rows}
            if not self._delivered and not from_application:
                self._early_producers.add(connection)
        for target in targets:
            self._apis.setdefault((request.client, target), set()).add(request.api)
            if request.api == "Produce":
                self._written_early[target.name] = (
                    self._written_early.get(target.name) or connection in self._early_producers
                )
            topics = (
                frozenset([target.name]) if target.scope == TOPIC else named or subscriptions.get(target.name, named)
            )
            self.requests.append(
                SeenRequest(request.api, target, request.client, topics, from_application, self.in_setup)
            )

    def note_response(self, response: Any, request: ClientRequest) -> Any:
        """Note what a request has done, and return its response."""
        body, texts = request.body, []
        if request.api == "Fetch":
            for partition, row in _partitions(request, body["topics"], "partitions", "partition"):
                self._fetch_offsets[request.caller.connection, partition] = row["fetch_offset"]
        if request.api in ("Fetch", ACKNOWLEDGE):
            for partition, row in _partitions(request, response.get("responses", ()), "partitions", "partition_index"):
                texts += self._note_delivery(request, partition, row) if row.get("records") else []
        elif request.api == "Produce" and response:
            for partition, row in _partitions(request, response["responses"], "partition_responses", "index"):
                if not row["error_code"]:
                    key, offset = (partition, request.record_hashes.get(partition, 0)), row["base_offset"]
                    if (first := self._stored.setdefault(key, offset)) != offset:
                        texts.append(
                            f"the records at offset {first} of {partition} were stored again, at offset {offset}"
                        )
        elif request.api == "OffsetCommit":
            offsets = dict(_partitions(request, body["topics"], "partitions", "partition_index"))
            for partition, row in _partitions(request, response["topics"], "partitions", "partition_index"):
                texts += self._note_commit(body["group_id"], partition, offsets[partition]["committed_offset"], row)
        elif request.api in ("SyncGroup", "LeaveGroup") and not response["error_code"]:
            texts.append(f"a member {'joined' if request.api == 'SyncGroup' else 'left'} group {body['group_id']}")
        elif request.api == "EndTxn" and not response["error_code"]:
            texts.append(f"a transaction was {'committed' if body['committed'] else 'aborted'}")
        is_duplicate = request.api in ("Fetch", ACKNOWLEDGE, "Produce")  # nothing else is noted of these
        self.effects += [Effect(time.monotonic(), request.client, text, is_duplicate) for text in texts]
        return response

    def _note_commit(self, group: str, partition: str, offset: int, row: dict[str, Any]) -> list[str]:
        """Many clients commit all their partitions each time. Only an offset that would change is of interest."""
        if self._offsets.get((group, partition), 0) == offset:
            return []
        if not row["error_code"]:
            self._offsets[group, partition] = offset
        return [f"the commit of offset {offset} of {partition} was {'rejected' if row['error_code'] else 'stored'}"]

    def _note_delivery(self, request: ClientRequest, partition: str, row: dict[str, Any]) -> list[str]:
        before = self._delivered.setdefault((request.client, partition), 0)
        if request.api == ACKNOWLEDGE:
            redelivered = [
                (each["first_offset"], each["last_offset"])
                for each in row["acquired_records"]
                if each["delivery_count"] > 1
            ]
            uncounted = (each["offset"] for each in row.get("uncounted", ()))  # a lost lock uses none of their attempts
            redelivered += [(at, at) for at in uncounted if not any(first <= at <= last for first, last in redelivered)]
        else:
            headers = [header for _at, header in walk(b"".join(row["records"]))]
            first = max(headers[0].base_offset, self._fetch_offsets.get((request.caller.connection, partition), 0))
            self._delivered[request.client, partition] = max(before, headers[-1].end_offset)
            is_of_group = partition.rpartition("-")[0] in self._subscribed  # other readers often begin again
            redelivered = [(first, min(before, headers[-1].end_offset) - 1)] if first < before and is_of_group else []
        return [
            f"offset {first} of {partition} was delivered again"
            if first == last
            else f"offsets {first} to {last} of {partition} were delivered again"
            for first, last in redelivered
        ]


def _partitions(request: ClientRequest, topics: Any, rows: str, index: str) -> list[tuple[str, dict[str, Any]]]:
    """The rows of a message's topics, each with a partition's name such as "orders-0"."""
    return [(f"{request.topic_name(topic)}-{row[index]}", row) for topic in topics for row in topic[rows]]
