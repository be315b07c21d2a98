"""The format of a queue's retries, which workers write and read, and which the broker counts.

A job that waits for a retry is a schedule whose target is the *retry topic* of its group, `retry.GROUP`. So the pending
schedules of that topic are the group's waiting retries. Only that group reads the topic. Its configs name the group
(`RetryOwner`), because a user's own topic can have such a name too.

A retry has the job's key, value and headers, and then the following headers. Numbers are decimal digits.

    retry.topic, retry.partition, retry.offset, retry.timestamp     the job's original record
    retry.attempts      its failed attempts
    retry.deliveries    its deliveries, including those that used no attempt
    retry.elapsed       the milliseconds from its first failure until this retry was due
    retry.due           when this retry was due, in milliseconds since 1970
    retry.error         the last error

A job's own header whose name begins with `retry.` or `nebula.` gets the prefix `retry.header.`, so that neither the
broker nor a worker interprets it.
"""

import re
from collections.abc import Mapping, Sequence
from enum import IntEnum
from hashlib import blake2b
from typing import NamedTuple
from urllib.parse import quote, unquote

from nebula.records.letters import COPY_TOPIC_CONFIGS, LetterOrigin, topic_name_part
from nebula.records.record import HeaderPair
from nebula.records.schedules import AT, MAX_TARGET_LENGTH

PREFIX = "retry."
"""The prefix of retry topics, and of the headers of their records."""
TOPIC, PARTITION, OFFSET, TIMESTAMP = "retry.topic", "retry.partition", "retry.offset", "retry.timestamp"
ATTEMPTS, DELIVERIES, ELAPSED, DUE = "retry.attempts", "retry.deliveries", "retry.elapsed", "retry.due"
ERROR = "retry.error"
HEADERS = TOPIC, PARTITION, OFFSET, TIMESTAMP, ATTEMPTS, DELIVERIES, ELAPSED, DUE, ERROR
"""The header of each field of `RetryState`."""
RESERVED, ESCAPED = (PREFIX, "nebula."), "retry.header."
GROUP_CONFIG, TOPICS_CONFIG = "nebula.retries.group", "nebula.retries.topics"
STARTS_CONFIG = "nebula.retries.start.offsets"
RETRY_TOPIC_CONFIGS = {"nebula.retention.consumed": "true", **COPY_TOPIC_CONFIGS}
"""The configs of a new retry topic."""
RETRY_POLICY = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "nebula.retention.segments": "-1",
    "nebula.retention.consumed": "true",
}
"""The defaults of every retry topic. Each attempt stores the whole job again, so finished ones are deleted at once."""


def retry_topic(group: str) -> str:
    """The name of the topic in which a share group's retries arrive when they are due."""
    return PREFIX + topic_name_part(group, MAX_TARGET_LENGTH - len(PREFIX))


class RetryOwner(NamedTuple):
    """The share group whose retries a topic holds."""

    group: str
    topics: tuple[str, ...]
    """The topics of its jobs. New ones are appended, because the order decides the partition of a retry."""
    starts: tuple[int, ...] = ()
    """The end of each partition when a group of this name was last deleted."""

    @classmethod
    def of(cls, name: str, configs: Mapping[str, str]) -> RetryOwner | None:
        """The owner of the topic with this name and these configs. None: it is not a retry topic."""
        if not configs.get(GROUP_CONFIG) or retry_topic(group := unquote(configs[GROUP_CONFIG])) != name:
            return None
        topics = tuple(filter(None, configs.get(TOPICS_CONFIG, "").split(",")))
        return cls(group, topics, tuple(map(int, re.findall("[0-9]{1,18}", configs.get(STARTS_CONFIG, "")))))

    def start_of(self, partition: int) -> int:
        """The offset at which the group begins to read a partition."""
        return self.starts[partition] if partition < len(self.starts) else 0

    def configs(self) -> dict[str, str]:
        return {GROUP_CONFIG: quote(self.group), TOPICS_CONFIG: ",".join(self.topics)}

    def partition_for(self, topic: str, partitions: int) -> int | None:
        """The partition for the retries of a topic's jobs, which the workers of that topic read. None: any."""
        return self.topics.index(topic) % partitions if len(self.topics) > 1 and topic in self.topics else None


def without_owner(configs: Mapping[str, str]) -> dict[str, str]:
    """The configs for a copy of a retry topic that cannot name its group."""
    return {name: value for name, value in configs.items() if name not in (GROUP_CONFIG, TOPICS_CONFIG, STARTS_CONFIG)}


FIND_TOPIC, CREATE_TOPIC = 1, 2
"""A worker's requests for its retry topic, in the tagged field `retry_topic` of AlterShareGroupOffsets."""


class RetryTopicStatus(IntEnum):
    """The coordinator's response to such a request."""

    UNMANAGED = 0
    """The brokers have no retry topics, because they are not Nebula's."""
    READY = 1
    MISSING = 2
    FOREIGN = 3
    """A user's own topic has the name."""
    MIXED = 4
    """A user's own topic has the name, but workers of 0.6.0 may have stored retries in it."""
    DENIED = 5
    """The worker may not read all topics whose retries the topic holds."""
    NO_GROUP = 6
    """No member has joined the group yet."""


class RetryState(NamedTuple):
    """The history of a job that comes from the retry topic."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    attempts: int
    deliveries: int
    elapsed_ms: int
    due_ms: int
    error: str

    def headers(self, of_job: Sequence[HeaderPair]) -> list[HeaderPair]:
        """The headers of the retry of a job that has the headers `of_job`."""
        kept = [(ESCAPED + name if name.startswith(RESERVED) else name, value) for name, value in of_job]
        fields = (str(each).encode(errors="backslashreplace") for each in self)
        return [*kept, *zip(HEADERS, fields, strict=True)]

    @classmethod
    def of(cls, headers: Sequence[HeaderPair]) -> RetryState | None:
        """Decode the headers of a record in a retry topic. None: it is an ordinary job, which was published there."""
        found = dict(headers)
        try:
            topic, *numbers, error = ((found[name] or b"").decode(errors="replace") for name in HEADERS)
            partition, offset, timestamp, attempts, deliveries, elapsed_ms, due_ms = map(int, numbers)
        except KeyError, ValueError:
            return None
        if not all(0 <= each < 1 << 63 for each in (partition, offset, attempts, deliveries, elapsed_ms, due_ms)):
            return None
        return cls(topic, partition, offset, timestamp, attempts, deliveries, elapsed_ms, due_ms, error)


def brought_forward(headers: Sequence[HeaderPair], state: RetryState, due_ms: int) -> list[HeaderPair]:
    """The headers of a retry's schedule with an earlier due time. The skipped pause uses none of the retry time."""
    skipped_ms = max(0, state.due_ms - due_ms)
    times = {AT: due_ms, DUE: state.due_ms - skipped_ms, ELAPSED: max(0, state.elapsed_ms - skipped_ms)}
    return [(name, b"%d" % times[name] if name in times else value) for name, value in headers]


def resent_job_headers(
    origin: LetterOrigin, group: str, time_ms: int, of_job: Sequence[HeaderPair]
) -> list[HeaderPair]:
    """The headers with which a dead letter's job returns through its group's retry topic, with no attempt used."""
    if origin.topic == retry_topic(group) and (state := RetryState.of(of_job)):  # the broker dead-lettered a retry
        job = state.topic, state.partition, state.offset, state.timestamp
        of_job = job_headers(of_job)
    else:
        job = origin.topic, origin.partition or 0, origin.offset or 0, time_ms
    return RetryState(*job, attempts=0, deliveries=0, elapsed_ms=0, due_ms=max(0, time_ms), error="").headers(of_job)


def retried_topic(topic: str, headers: Sequence[HeaderPair]) -> str | None:
    """The original topic of the job, if a record of `topic` is a retry; otherwise None."""
    return state.topic if topic.startswith(PREFIX) and (state := RetryState.of(headers)) else None


def job_headers(headers: Sequence[HeaderPair]) -> tuple[HeaderPair, ...]:
    """The job's own headers among those of its retry."""
    own = (each for each in headers if each[0].startswith(ESCAPED) or not each[0].startswith(RESERVED))
    return tuple((name.removeprefix(ESCAPED), value) for name, value in own)


def retry_id(job: RetryState, key: bytes | None, value: bytes | None) -> str:
    """The ID of a job's schedule. All its retries share it, so a job that has run twice still waits once.

    The digest distinguishes it from another job at the same offset, in a topic that was restored or created again.
    """
    digest = blake2b(repr((job.topic, job.timestamp, key, len(value or b""))).encode(), digest_size=8)
    digest.update(value or b"")
    return f"{job.topic[:150]}-{job.partition}-{job.offset}-{digest.hexdigest()}"
