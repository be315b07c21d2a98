"""The records of the transport. A record's value is the JSON envelope of kombu's virtual transports, with a body in Base64."""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.entity import TRANSIENT_DELIVERY_MODE
from kombu.transport import virtual
from kombu.utils import json

from nebula.client import Message, NebulaClient

log = logging.getLogger("nebula.celery")


def is_task(envelope: dict[str, Any]) -> bool:
    return "task" in envelope["headers"]


def is_event(envelope: dict[str, Any], exchange_type: str) -> bool:
    """Whether a message is a monitoring event. The name of their exchange is configurable, so it cannot identify them."""
    transient = envelope["properties"].get("delivery_mode") == TRANSIENT_DELIVERY_MODE
    return transient and exchange_type == "topic" and not is_task(envelope)


def publish(client: NebulaClient, topic: str, key: str | None, envelope: dict[str, Any]) -> None:
    """Store a message. A task that is not due yet becomes a scheduled record with the task's ID."""
    headers, value = envelope["headers"], json.dumps(envelope)
    due = maybe_make_aware(maybe_iso8601(headers["eta"])) if is_task(envelope) and headers.get("eta") else None
    if due is None or due <= datetime.now(UTC):
        client.publish(topic, key, value)
    else:
        client.publish(topic, key, value, at=due, schedule_id=str(headers["id"]))


def decode(record: Message, channel: virtual.Channel) -> virtual.Message | None:
    """The message in a record, with a new delivery tag. An invalid record is logged, and gives None."""
    try:
        envelope = json.loads(record.value)
        envelope["headers"] = dict(envelope["headers"])
        envelope["properties"]["delivery_tag"] = uuid4().hex
        envelope["properties"]["delivery_info"]["redelivered"] = (record.deliveries or 1) > 1
        return virtual.Message(envelope, channel=channel)
    except Exception as error:  # kombu's decoders define no exception types, and no record may stop a worker
        log.error("%s-%d, offset %d is not a Celery message: %r", record.topic, record.partition, record.offset, error)
        return None
