"""The records of the transport.
A record's value is the JSON envelope of kombu's virtual transports, with a body in Base64."""

import time
from datetime import UTC, datetime
from typing import Any
from uuid import UUID, uuid4

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.entity import TRANSIENT_DELIVERY_MODE
from kombu.serialization import loads
from kombu.transport import virtual
from kombu.utils import json
from kombu.utils.functional import maybe_list

from nebula.celery.options import log
from nebula.client import Message, NebulaClient
from nebula.errors.client import InvalidArgument

PART_BYTES = 1_040_000
"""The size of the parts into which a large message for private queues is split.

A part fits the default `max.message.bytes`.
"""
PART_HEADER = "part"
"""The header that marks a part of a split message: the message's ID and its number of parts, separated by a space."""
KEY_HEADER = "nebula_key"
"""The header of a task that becomes the key of its record."""


def is_task(envelope: dict[str, Any]) -> bool:
    return "task" in envelope["headers"]


def is_event(envelope: dict[str, Any], exchange_type: str) -> bool:
    """Whether a message is a monitoring event. The exchange's name cannot show that, because it is configurable."""
    transient = envelope["properties"].get("delivery_mode") == TRANSIENT_DELIVERY_MODE
    return transient and exchange_type == "topic" and not is_task(envelope)


def revoked_ids(envelope: dict[str, Any]) -> list[str]:
    """The task IDs that a control command revokes, if any. Call this before the body is encoded in Base64."""
    content_type = envelope["content-type"]
    command = loads(envelope["body"], content_type, envelope["content-encoding"], accept={content_type})
    ids = command["arguments"].get("task_id") if command.get("method") == "revoke" else None
    return [str(each) for each in maybe_list(ids) or ()]


def _key_of(envelope: dict[str, Any]) -> str | None:
    """The key that a message's sender has chosen. :raises InvalidArgument: it has no stable form as text."""
    key = envelope["headers"].get(KEY_HEADER)
    if key is not None and not isinstance(key, str | int | UUID):
        raise InvalidArgument(f"the header {KEY_HEADER} must be a string, an integer or a UUID, not {key!r:.100}")
    return None if key is None else str(key)


def publish(
    client: NebulaClient, topic: str, routing_key: str | None, envelope: dict[str, Any], timeout: float | None
) -> None:
    """Store a message. A task that is not due yet becomes a scheduled record with the task's ID.

    `routing_key` is for private queues, which read only the first partition.
    """
    key, partition = (_key_of(envelope), None) if routing_key is None else (routing_key, 0)
    headers, value = envelope["headers"], json.dumps(envelope).encode()
    due = maybe_make_aware(maybe_iso8601(headers["eta"])) if is_task(envelope) and headers.get("eta") else None
    if due is not None and due > datetime.now(UTC):
        client.publish(topic, key, value, partition=partition, timeout=timeout, at=due, schedule_id=str(headers["id"]))
    elif routing_key is None or len(value) <= PART_BYTES:
        client.publish(topic, key, value, partition=partition, timeout=timeout)
    else:
        starts = range(0, len(value), PART_BYTES)
        label = {PART_HEADER: f"{uuid4().hex} {len(starts)}"}
        for start in starts:
            client.publish(topic, key, value[start : start + PART_BYTES], partition=0, timeout=timeout, headers=label)


def has_expired(record: Message, message: virtual.Message, max_age_ms: float | None) -> bool:
    """Whether a message is older than its `expiration` or its queue's limit.

    Celery itself handles a task's `expires`.
    """
    is_expired_by_celery = message.headers.get("expires") and "task" in message.headers
    limit = None if is_expired_by_celery else message.properties.get("expiration")
    limits = [float(str(each)) for each in (limit, max_age_ms) if str(each).replace(".", "", 1).isdecimal()]
    return bool(limits) and time.time() * 1000 - record.timestamp > min(limits)


def decode(record: Message, channel: virtual.Channel) -> virtual.Message | None:
    """The message in a record, with a new delivery tag. An invalid record is logged, and gives None."""
    try:
        envelope = json.loads(record.value)
        envelope["headers"] = dict(envelope["headers"])
        envelope["properties"]["delivery_tag"] = uuid4().hex
        envelope["properties"]["delivery_info"]["redelivered"] = record.redelivered
        return virtual.Message(envelope, channel=channel)
    except Exception as error:  # kombu's decoders define no exception types, and no record may stop a worker
        log.error("%s-%d, offset %d is not a Celery message: %r", record.topic, record.partition, record.offset, error)
        return None
