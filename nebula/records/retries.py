"""The format of a queue's retries, which workers write and read, and which the broker counts.

A job that waits for a retry is a schedule whose target is the *retry topic* of its group, `retry.GROUP`. So the pending
schedules of that topic are the group's waiting retries. Only that group reads the topic.

A retry has the job's key, value and headers, and then the following headers. Numbers are decimal digits.

    retry.topic, retry.partition, retry.offset, retry.timestamp     the job's original record
    retry.attempts      its failed attempts
    retry.deliveries    its deliveries, including those that used no attempt
    retry.elapsed       the milliseconds from its first failure until this retry was due
    retry.due           when this retry was due, in milliseconds since 1970
    retry.error         the last error
"""

from __future__ import annotations

from nebula.records.letters import topic_name_part
from nebula.records.schedules import MAX_TARGET_LENGTH

PREFIX = "retry."
"""The prefix of retry topics, and of the headers of their records."""
TOPIC, PARTITION, OFFSET, TIMESTAMP = "retry.topic", "retry.partition", "retry.offset", "retry.timestamp"
ATTEMPTS, DELIVERIES, ELAPSED, DUE = "retry.attempts", "retry.deliveries", "retry.elapsed", "retry.due"
ERROR = "retry.error"


def retry_topic(group: str) -> str:
    """The name of the topic in which a share group's retries arrive when they are due."""
    return PREFIX + topic_name_part(group, MAX_TARGET_LENGTH - len(PREFIX))
