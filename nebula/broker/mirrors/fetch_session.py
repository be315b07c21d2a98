"""The Fetch requests to one of the source's brokers: their session (KIP-227), their order (KIP-74), and their size."""

from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Any, NamedTuple

from nebula.broker.mirrors.sources import SourceClient
from nebula.client.core.connections.apis import FETCH, HIGHEST
from nebula.client.core.connections.connection import Connection
from nebula.client.core.consuming.offsets import COMMITTED
from nebula.errors.client import ClientError, ConnectionLost, TimedOut, from_kafka
from nebula.model import Offset, TopicPartition
from nebula.wire import bodies, errors

MIN_FETCH_BYTES, FIRST_FETCH_BYTES, MAX_FETCH_BYTES = 16 << 10, 1 << 20, 16 << 20
"""The size of a response adapts to the link and to the source's quota. Its first batch is sent even if it is larger."""
MIN_PARTITION_BYTES = 1 << 20
"""The smallest share of a response for a partition with a backlog.

With it, one pass over all partitions takes as long as in Kafka's consumer.
"""
FAST_RESPONSE_S, SLOW_RESPONSE_S = 1.5, 5.0
"""The response size doubles after a fast, full response, and halves after a slow one."""
MAX_TIMEOUT_S = 600.0
"""The timeout doubles whenever it expires, because one large batch can take long on a slow link."""
FIRST_VERSION_WITH_TOPIC_IDS = 13
"""The first version of Fetch with topic ids. With them, a re-created topic can never be taken for the old one."""
LAST_LEADER_ONLY_VERSION = 10
"""The last version of Fetch whose clients are never redirected to a follower (KIP-392)."""
SESSION_ERRORS = (
    errors.FETCH_SESSION_ID_NOT_FOUND,
    errors.INVALID_FETCH_SESSION_EPOCH,
    errors.FETCH_SESSION_TOPIC_ID_ERROR,
)
MAX_SESSION_EPOCH = 2**31 - 1


class WantedPartition(NamedTuple):
    topic_id: bytes
    """Empty if the source has no ids."""
    leader_epoch: int
    offset: Offset
    is_behind: bool


FetchedRows = dict[TopicPartition, Any]


class FetchSession:
    """A fetch session with one broker, with one request in flight at a time.

    If the broker grants no session, every request lists all partitions.
    """

    def __init__(self, client: SourceClient, broker: int) -> None:
        self._client = client
        self._broker = broker
        self._connection: Connection | None = None
        self._id = 0
        self._epoch = 0
        """0 asks for a new session."""
        self._version = 0
        self._sent: Mapping[TopicPartition, WantedPartition] = {}
        """The partitions that the broker has in the session."""
        self._redirects = False
        self._timeout_s = client.cluster.settings.request_timeout
        self.max_bytes = FIRST_FETCH_BYTES
        self.throttled = 0
        """The number of responses in a row that a quota has emptied."""

    def require_rows(self, partitions: Iterable[TopicPartition]) -> None:
        """Make the next response describe these partitions, even if they have not changed."""
        if any(tp in self._sent for tp in partitions):
            self._restart()

    def _restart(self) -> None:
        self._epoch = 0
        self._sent = {}

    async def fetch(
        self, wanted: Mapping[TopicPartition, WantedPartition], wait_ms: int, _deadline: float
    ) -> FetchedRows | None:
        """Fetch in the order of `wanted`. Partitions without a row have not changed.
        None means that the response was throttled, or that the session has ended.

        :raises ClientError: the request failed, or the connection has ended since the last one.
        """
        loop = self._client.cluster.loop
        began = loop.now
        try:
            connection = self._connected()
            by_id = all(each.topic_id for each in wanted.values())
            version = FIRST_VERSION_WITH_TOPIC_IDS if by_id else HIGHEST[FETCH]
            if self._redirects:
                version = LAST_LEADER_ONLY_VERSION
            if version != self._version:
                self._version = version
                self._restart()
            body = (await connection.call(FETCH, self._request(wanted, wait_ms), self._timeout_s, version)).body
        except ClientError as failed:
            self._connection = None
            self._restart()
            if isinstance(failed, TimedOut):
                self._resize(1 / 4)
                self._timeout_s = min(MAX_TIMEOUT_S, 2 * self._timeout_s)
            raise
        rows = self._rows(wanted, body)
        size = sum(len(row["records"] or b"") for row in rows.values()) if rows else 0
        is_throttled = bool(body.get("throttle_time_ms")) and not rows
        self.throttled = self.throttled + 1 if is_throttled else 0
        if (
            is_throttled or loop.now - began > SLOW_RESPONSE_S
        ):  # an older Kafka never sends a response that exceeds the quota
            self._resize(1 / 2)
        elif loop.now - began < FAST_RESPONSE_S and size >= self.max_bytes // 2:
            self._resize(2)
            self._timeout_s = self._client.cluster.settings.request_timeout
        return None if is_throttled else rows

    def _connected(self) -> Connection:
        connection = self._client.cluster.node(self._broker, "mirror")
        if self._connection not in (None, connection):  # the broker may have restarted with another log
            raise ConnectionLost(f"the connection to {connection.address} has ended")
        self._connection = connection
        return connection

    def _resize(self, factor: float) -> None:
        self.max_bytes = max(MIN_FETCH_BYTES, min(MAX_FETCH_BYTES, int(self.max_bytes * factor)))

    def _request(self, wanted: Mapping[TopicPartition, WantedPartition], wait_ms: int) -> bodies.FetchRequest:
        sent = self._sent
        changed = [(tp, each) for tp, each in wanted.items() if sent.get(tp) != each]
        if any(tp in sent and sent[tp].topic_id != each.topic_id for tp, each in changed):
            self._restart()
            return self._request(wanted, wait_ms)
        forgotten = sorted((tp, each) for tp, each in sent.items() if tp not in wanted)
        share = max(MIN_PARTITION_BYTES, MAX_FETCH_BYTES // max(1, sum(each.is_behind for each in wanted.values())))
        topics: list[bodies.FetchRequestTopics] = [
            {
                "topic": name,
                "topic_id": topic_id,
                "partitions": [_request_partition(tp, each, share) for tp, each in run],
            }
            for (name, topic_id), run in _consecutive_by_topic(changed)
        ]
        return {
            "max_wait_ms": wait_ms,
            "min_bytes": 1,
            "max_bytes": self.max_bytes,
            "isolation_level": COMMITTED,
            "session_id": self._id,
            "session_epoch": self._epoch,
            "rack_id": "",
            "topics": topics,
            "forgotten_topics_data": [
                {"topic": name, "topic_id": topic_id, "partitions": [tp.partition for tp, _each in run]}
                for (name, topic_id), run in _consecutive_by_topic(forgotten)
            ],
        }

    def _rows(self, wanted: Mapping[TopicPartition, WantedPartition], body: bodies.FetchResponse) -> FetchedRows | None:
        """Advance the session, and return the response's rows; None if the session has ended."""
        code = body.get("error_code")
        self._id = 0 if code else body.get("session_id", 0)
        if self._id:
            self._epoch = self._epoch % MAX_SESSION_EPOCH + 1
            self._sent = wanted
        else:
            self._restart()
        if code in SESSION_ERRORS:
            return None
        if code:
            raise from_kafka(code, "fetching from the source")
        names = {each.topic_id: tp.topic for tp, each in wanted.items()} if body["responses"] else {}
        rows = {
            TopicPartition(topic.get("topic") or names[topic["topic_id"]], row["partition_index"]): row
            for topic in body["responses"]
            for row in topic["partitions"]
        }
        if any(row.get("preferred_read_replica", -1) >= 0 for row in rows.values()):
            self._redirects = True
        return rows


def _request_partition(tp: TopicPartition, wanted: WantedPartition, max_bytes: int) -> bodies.FetchRequestPartitions:
    return {
        "partition": tp.partition,
        "current_leader_epoch": wanted.leader_epoch,
        "fetch_offset": wanted.offset,
        "partition_max_bytes": max_bytes,
    }


def _consecutive_by_topic(
    partitions: list[tuple[TopicPartition, WantedPartition]],
) -> Iterable[tuple[tuple[str, bytes], Iterable[tuple[TopicPartition, WantedPartition]]]]:
    """Group adjacent partitions by topic.

    A topic may appear several times in a request, which preserves the order of the partitions.
    """
    return groupby(partitions, lambda pair: (pair[0].topic, pair[1].topic_id))
