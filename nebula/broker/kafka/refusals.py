"""The only mapping from exceptions to Kafka error codes."""

from typing import TypedDict

from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.calls.errors import PeerGone
from nebula.broker.control import change_refusals
from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.replicas.appends import ReplicasLost, ReplicasUnreachable, TooManyWaits
from nebula.cluster.admission import TopicNotWritable
from nebula.cluster.configs import BadConfig
from nebula.cluster.groups import GroupError
from nebula.cluster.producers import (
    CoordinatorFenced,
    InvalidProducerEpoch,
    SequenceGap,
    SequenceReused,
    TransactionMismatch,
)
from nebula.cluster.shares import ShareRefused
from nebula.cluster.topics import BadTopicName
from nebula.cluster.transactions import TransactionRefused
from nebula.model import DiskFailed, DiskFull, InvalidBatch, NebulaError, NotLeading
from nebula.raft import Overloaded
from nebula.records.batch import RefusedBatch
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import errors

log = Logger()


CODES: dict[type[BaseException], int] = {
    # Batches and their producers.
    InvalidBatch: errors.CORRUPT_MESSAGE,
    SequenceGap: errors.OUT_OF_ORDER_SEQUENCE_NUMBER,
    # Clients abort and get a new epoch (KIP-360). OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal for librdkafka.
    SequenceReused: errors.UNKNOWN_PRODUCER_ID,
    InvalidProducerEpoch: errors.INVALID_PRODUCER_EPOCH,
    TransactionMismatch: errors.INVALID_TXN_STATE,
    CoordinatorFenced: errors.TRANSACTION_COORDINATOR_FENCED,
    # Replicas and disks. Clients try again after each of these.
    NotLeading: errors.NOT_LEADER_OR_FOLLOWER,
    Overloaded: errors.NOT_ENOUGH_REPLICAS,
    ReplicasUnreachable: errors.NOT_ENOUGH_REPLICAS,
    TopicNotWritable: errors.NOT_ENOUGH_REPLICAS,
    ReplicasLost: errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    TooManyWaits: errors.REQUEST_TIMED_OUT,
    DiskFull: errors.KAFKA_STORAGE_ERROR,
    DiskFailed: errors.KAFKA_STORAGE_ERROR,
    CorruptLog: errors.KAFKA_STORAGE_ERROR,
    NotLocal: errors.KAFKA_STORAGE_ERROR,
    # The controller and the connection to it. The outcome of the command is unknown.
    ControllerUnreachable: errors.REQUEST_TIMED_OUT,
    PeerGone: errors.REQUEST_TIMED_OUT,
    change_refusals.NotCaughtUp: errors.COORDINATOR_NOT_AVAILABLE,
    # Changes of the cluster.
    change_refusals.ClusterChangeRefused: errors.INVALID_REQUEST,
    change_refusals.TopicNameTaken: errors.TOPIC_ALREADY_EXISTS,
    change_refusals.DeletionRefused: errors.TOPIC_DELETION_DISABLED,
    change_refusals.UnknownTopic: errors.UNKNOWN_TOPIC_OR_PARTITION,
    change_refusals.PartitionCountRefused: errors.INVALID_PARTITIONS,
    change_refusals.TooManyPartitions: errors.POLICY_VIOLATION,
    change_refusals.ReplicaCountRefused: errors.INVALID_REPLICATION_FACTOR,
    change_refusals.PlacementRefused: errors.INVALID_REPLICA_ASSIGNMENT,
    change_refusals.NoReassignment: errors.NO_REASSIGNMENT_IN_PROGRESS,
    change_refusals.UnknownToken: errors.DELEGATION_TOKEN_NOT_FOUND,
    change_refusals.TooManyTokens: errors.POLICY_VIOLATION,
    change_refusals.UnknownNode: errors.BROKER_ID_NOT_REGISTERED,
    BadTopicName: errors.INVALID_TOPIC_EXCEPTION,
    BadConfig: errors.INVALID_CONFIG,
}
"""Error codes by exception class. A class that is not listed uses its nearest base class."""
NEWER = {
    ("Produce", errors.KAFKA_STORAGE_ERROR): (4, errors.NOT_LEADER_OR_FOLLOWER),
    ("Fetch", errors.KAFKA_STORAGE_ERROR): (6, errors.NOT_LEADER_OR_FOLLOWER),
    ("ListOffsets", errors.OFFSET_NOT_AVAILABLE): (5, errors.LEADER_NOT_AVAILABLE),
    ("DeleteTopics", errors.TOPIC_DELETION_DISABLED): (3, errors.INVALID_REQUEST),
    ("TxnOffsetCommit", errors.TRANSACTION_ABORTABLE): (4, errors.INVALID_TXN_STATE),
}
"""Error codes that an API gained in a later version, with that version and the substitute for older ones. Clients treat
an unknown code as not retriable.
"""
REASONS = {
    "corrupt": errors.CORRUPT_MESSAGE,
    "no_batch": errors.INVALID_RECORD,
    "too_large": errors.MESSAGE_TOO_LARGE,
    "invalid_record": errors.INVALID_RECORD,
    "invalid_timestamp": errors.INVALID_TIMESTAMP,
    "unsupported_codec": errors.UNSUPPORTED_COMPRESSION_TYPE,
    "no_transaction": errors.INVALID_TXN_STATE,
}
"""Error codes by `RefusedBatch.reason`."""


class CallRefused(NebulaError):
    """A request that violates a rule of the Kafka protocol, with the error code for it."""

    def __init__(self, kafka_code: int, text: str = "") -> None:
        super().__init__(text)
        self.kafka_code = kafka_code


HTTP_HINT = (
    b"Programs speak Kafka's protocol here. The console is on P+3000: 8001 for a node started with --port 5001.\n"
)
NO_HTTP = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b"
    % (len(HTTP_HINT), HTTP_HINT)
)
"""The response to an HTTP client that connects to the Kafka port."""


class CloseConnection(Exception):
    """The protocol can report this error only by closing the connection (a failure with acks=0: gotcha 8)."""


def code_of(error: BaseException) -> int:
    """The Kafka error code for `error`. An unexpected exception is a bug and is logged with its traceback."""
    if isinstance(error, CallRefused | GroupError | ShareRefused | TransactionRefused):
        return error.kafka_code
    if isinstance(error, RefusedBatch):
        return REASONS[error.reason]
    for kind in type(error).__mro__:
        if kind in CODES:
            return CODES[kind]
    log.failure("a request failed with an unexpected error", Failure(error))
    return errors.UNKNOWN_SERVER_ERROR


def known_code(call: str, version: int, code: int) -> int:
    """Return `code`, or its substitute if this version of the API does not have it."""
    since, before = NEWER.get((call, code), (0, code))
    return code if version >= since else before


class ErrorFields(TypedDict):
    """The error fields of a response or of one of its rows."""

    error_code: int
    error_message: str | None


def error_fields(error: BaseException) -> ErrorFields:
    """The error code and message to send for `error`."""
    return {"error_code": code_of(error), "error_message": message_of(error)}


def message_of(error: BaseException) -> str | None:
    """The error message to send for `error`. Without one, clients show their own for the error code."""
    return (error.text if isinstance(error, GroupError) else str(error)) or None
