"""Produce: checked batches into their logs; one Deferred per request, answered when all its batches are committed."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.broker.kafka.apis.lookup import brokers, current_leader
from nebula.broker.kafka.apis.restored_batches import restore
from nebula.broker.kafka.publish_queues import QueuedPublish
from nebula.broker.kafka.refusals import CallRefused, CloseConnection, code_of, known_code
from nebula.broker.kafka.refused_batches import NamedPartition, header_of
from nebula.cluster.producers import ProducerError
from nebula.cluster.topics import INTERNAL, Topic
from nebula.cluster.validation import RecordsRefused, looks_at_records
from nebula.model import InvalidBatch, NebulaError, TopicPartition
from nebula.raft import Overloaded
from nebula.records.batch import LOG_APPEND_TIME, MAX_RECORDS, Header, RefusedBatch
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.broker.replicas.replica import Replica
    from nebula.broker.replicas.waiters import CommitCallback
    from nebula.cluster.admission import Admission
    from nebula.wire.bodies.core import (
        ProduceAnswer,
        ProduceAnswerPartitionResponses,
        ProduceAnswerResponses,
        ProduceRequest,
        ProduceRequestPartitionData,
    )

WITH_START = ("invalid_record", "invalid_timestamp", "unsupported_codec")
"""Refusals that say where the log starts, as Kafka's do: they come from its log, the others from before it."""
ZSTD, ZSTD_SINCE = 4, 7
"""The codec, and the first version whose clients know it."""
ENDPOINTS, IDS = 10, 13
"""First versions that name the nodes that lead instead, and that name topics by id."""
ACKS = (-1, 0, 1)
LOOKED_AT = MAX_RECORDS
"""Records that are looked at for one request, which takes a third of a second. Clients send the batches behind them again."""
LEAST_WAIT_S = 1.0
"""A batch may wait for room for as long as the request's timeout says, and at least so long."""


class _Call:
    """One request: its answer, filled batch by batch, and how many batches are still to be committed."""

    __slots__ = ("answer", "body", "caller", "done", "left", "looked_at", "place", "version")

    def __init__(self, answer: ProduceAnswer, body: ProduceRequest, caller: Caller, version: int) -> None:
        self.answer = answer
        self.body = body
        self.caller = caller
        self.version = version
        self.place: NamedPartition = (None, -1)
        """The partition of the batch that is being looked at."""
        self.looked_at = 0
        """Records of this request's batches whose topics demand something of each."""
        self.left = 0
        self.done: Deferred[ProduceAnswer] | None = None
        """Made only if something is left to wait for: the one Deferred of a request."""

    def look_at(self, count: int) -> None:
        """A batch of `count` records is to be looked at. :raises Overloaded: not in this request, unless it is the first."""
        if self.looked_at and self.looked_at + count > LOOKED_AT:
            raise Overloaded("the request has more records than are looked at in one turn")
        self.looked_at += count

    def waiter(self, replica: Replica, row: ProduceAnswerPartitionResponses, header: Header) -> CommitCallback:
        """Return the call that fills in `row` when its batch is done."""
        self.left += 1
        place = self.place

        def done(offset: int, error: Exception | None) -> None:
            if error is None:
                row["base_offset"], row["log_start_offset"] = offset, replica.log_start
            else:
                _refuse(row, error, self.version)
                row["base_offset"] = offset
                if isinstance(error, ProducerError):
                    row["log_start_offset"] = replica.log_start
                self.caller.connection.refused.note(place, header, row["error_code"])
            self.left -= 1
            if not self.left and self.done is not None:
                self.done.callback(self.answer)

        return done

    def held(
        self, broker: KafkaBroker, batch: bytearray | memoryview, header: Header, done: CommitCallback
    ) -> QueuedPublish:
        """A batch that waits for room. One that is refused then is closed on where no answer is expected (acks=0)."""
        body, connection = self.body, self.caller.connection

        def refused(error: Exception) -> None:
            if body["acks"]:
                done(-1, error)
            else:
                connection.abort()

        seconds = max(LEAST_WAIT_S, body["timeout_ms"] / 1000) if body["acks"] else math.inf
        return QueuedPublish(batch, header, done, refused, connection, broker.reactor.seconds() + seconds)


def produce(
    broker: KafkaBroker, body: ProduceRequest, version: int, caller: Caller
) -> ProduceAnswer | Deferred[ProduceAnswer] | None:
    """The call. acks=1 waits like acks=all (acknowledgement rule 2); acks=0 is not answered, and closed on when refused."""
    responses: list[ProduceAnswerResponses] = []
    call = _Call({"responses": responses, "throttle_time_ms": 0}, body, caller, version)
    refused = caller.connection.refused
    refused.next_request()
    for data in body["topic_data"]:
        name, topic_id = data.get("name", ""), data.get("topic_id", b"")
        topic = broker.cluster.topic(name, topic_id)
        rows: list[ProduceAnswerPartitionResponses] = []
        responses.append({"name": name, "topic_id": topic_id, "partition_responses": rows})
        for part in data["partition_data"]:
            row = _row(part["index"])
            rows.append(row)
            call.place = name or topic_id, part["index"]
            waiting = call.left
            try:
                if topic is None and version >= IDS:
                    raise CallRefused(errors.UNKNOWN_TOPIC_ID)
                if body["acks"] not in ACKS:
                    raise CallRefused(errors.INVALID_REQUIRED_ACKS)
                _append(broker, topic, name, part, row, version, call)
            except NebulaError as error:
                call.left = waiting
                _refuse(row, error, version)
                refused.note(call.place, header_of(part["records"]), row["error_code"])
            part["records"] = None  # the request is kept until it is answered; what is written need not be in memory
    if body["acks"] == 0:
        _close_if_refused(responses)
        return None
    if version >= ENDPOINTS and _moved(responses):
        call.answer["node_endpoints"] = brokers(broker, caller)
    if not call.left:
        return call.answer
    call.done = Deferred()
    return call.done


def _moved(responses: list[ProduceAnswerResponses]) -> bool:
    """Is somebody else told to lead? Then the answer says where that is (KIP-951)."""
    return any("current_leader" in row for response in responses for row in response["partition_responses"])


def _close_if_refused(responses: list[ProduceAnswerResponses]) -> None:
    if any(row["error_code"] for response in responses for row in response["partition_responses"]):
        raise CloseConnection  # gotcha 8: the only way to tell an acks=0 producer


def _append(
    broker: KafkaBroker, topic: Topic | None, name: str, part: ProduceRequestPartitionData,
    row: ProduceAnswerPartitionResponses, version: int, call: _Call,
) -> None:  # fmt: skip
    """Append one partition's batch for `call`.

    :raises NebulaError: it is refused, and was not appended.
    """
    if (topic.name if topic is not None else name) in INTERNAL:  # whoever writes there commits other people's offsets
        raise CallRefused(errors.INVALID_TOPIC_EXCEPTION, "the topic is the cluster's own")
    try:
        replica = broker.led(topic, part["index"])
    except CallRefused as refused:
        if refused.kafka_code == errors.NOT_LEADER_OR_FOLLOWER:
            row["current_leader"] = current_leader(broker, topic, part["index"])
        raise
    assert topic is not None
    admission = replica.admission if replica.admission.configs is topic.configs else replica.admit(topic.configs)
    try:
        records = part["records"]
        if records is None:
            raise InvalidBatch("a produce request without records")
        if admission.restoring:
            restore(replica, records, lambda header: call.waiter(replica, row, header))
            return
        header = checked(admission, records, version, call.body["transactional_id"])
        behind = call.caller.connection.refused.behind(call.place, header)
        if behind:
            raise CallRefused(behind, "a batch before this one was refused")
        now = broker.wall_ms()
        if looks_at_records(admission, header, now):
            call.look_at(header.count)
        batch, header = admission.take(replica.name, records, header, now)
        if header.attributes & LOG_APPEND_TIME:
            row["log_append_time_ms"] = header.max_timestamp
        done = call.waiter(replica, row, header)
        if header.is_transactional:
            place, transaction = TopicPartition(topic.name, part["index"]), call.body["transactional_id"] or ""
            append = partial(_put, broker, call, replica, batch, header, done)
            broker.transactional.take(replica, place, transaction, header, version, append, partial(done, -1))
        else:
            _put(broker, call, replica, batch, header, done)
    except NebulaError as error:
        if isinstance(error, ProducerError) or (isinstance(error, RefusedBatch) and error.reason in WITH_START):
            row["log_start_offset"] = replica.log_start
        raise


def _put(
    broker: KafkaBroker,
    call: _Call,
    replica: Replica,
    batch: bytearray | memoryview,
    header: Header,
    done: CommitCallback,
) -> None:
    """Put a batch into the log, now or when there is room. :raises NebulaError: it is refused."""
    try:
        replica.append_then(batch, header, done)
    except Overloaded:
        broker.backlog.wait(replica, call.held(broker, batch, header, done))


def checked(
    admission: Admission, records: memoryview, version: int = ZSTD_SINCE, transactional_id: str | None = None
) -> Header:
    """The header of a batch from outside. :raises InvalidBatch: it must not enter the log."""
    header = admission.check(records)
    if header.is_transactional and not transactional_id:
        raise RefusedBatch(
            "no_transaction", "the batch belongs to a transaction, and the request names no transactional id"
        )
    if header.codec == ZSTD and version < ZSTD_SINCE:  # gotcha 18
        raise RefusedBatch("unsupported_codec", "zstd needs Produce v7")
    return header


def _row(index: int) -> ProduceAnswerPartitionResponses:
    return {"index": index, "error_code": 0, "base_offset": -1, "log_start_offset": -1}


def refused_row(index: int, offset: int, error: Exception, version: int) -> ProduceAnswerPartitionResponses:
    """The row of a batch that was accepted and then lost its leader. It has an offset, as Kafka's: the batch may be stored."""
    row = _row(index)
    row["base_offset"] = offset
    _refuse(row, error, version)
    return row


def _refuse(row: ProduceAnswerPartitionResponses, error: Exception, version: int) -> None:
    if isinstance(error, RecordsRefused):
        row["record_errors"] = error.record_errors
    row["error_code"], row["error_message"] = known_code("Produce", version, code_of(error)), str(error) or None
