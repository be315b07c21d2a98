"""Hints for users of other Kafka clients: maps their argument and method names to this client's."""

import difflib
from collections.abc import Iterable, Mapping
from typing import Any

from nebula.model import TopicPartition

PartitionName = TopicPartition | tuple[str, int]
"""A partition, as programs may name it."""
RENAMED = {
    "username": "user", "sasl_username": "user", "sasl_plain_username": "user", "sasl_password": "password",
    "sasl_plain_password": "password", "sasl_mechanism": "mechanism", "sasl_mechanisms": "mechanism",
    "sasl_oauth_token_provider": "token", "oauth_cb": "token", "compression_type": "compression",
    "enable_idempotence": "idempotence", "isolation_level": "isolation", "client_rack": "rack",
    "batch_size": "batch_bytes", "buffer_memory": "buffer_bytes", "max_request_size": "max_request_bytes",
    "max_in_flight_requests_per_connection": "max_in_flight", "max_partition_fetch_bytes": "partition_fetch_bytes",
    "partition_assignment_strategy": "assignors", "enable_auto_commit": "auto_commit", "group_instance_id": "instance",
    "group_protocol": "protocol", "group_remote_assignor": "assignors",
    "schema_registry_url": "registry_url",
    "start": "offset", "since": "offset", "end": "until", "timestamp": "timestamp_ms", "num_partitions": "partitions",
    "replication_factor": "replicas", "config": "configs", "topic_configs": "configs",
}  # fmt: skip
"""Arguments that have a different name here, with the same meaning."""
TIMES = {
    "message_timeout_ms": "delivery_timeout", "consumer_timeout_ms": "timeout", "retry_backoff_ms": "retry_first",
    "retry_backoff_max_ms": "retry_max", "fetch_wait_max_ms": "fetch_max_wait",
}  # fmt: skip
"""Other clients' names for durations, and the names that they have here, where they are in seconds."""
TLS = "for TLS, pass ssl_context, such as ssl.create_default_context(cafile=…); with Twisted, pass tls"
ELSEWHERE = {
    "bootstrap_servers": 'the addresses are the first argument, as in "127.0.0.1:7001,127.0.0.1:7002"',
    "hosts": 'the addresses are the first argument, as in "127.0.0.1:7001,127.0.0.1:7002"',
    "group_id": 'pass the group to consume: consume(topic, group="mailers")',
    "auto_offset_reset": (
        'consume(topic, offset="latest") sets the start position; in a group, it applies only if no offset is committed'
    ),
    "value_serializer": "a dict or list is stored as JSON, and client.serializer(subject) encodes with a schema",
    "key_serializer": "give keys as str or bytes",
    "value_deserializer": "record.json() decodes a JSON value, and record.text() a text value",
    "key_deserializer": "record.key is bytes",
    "security_protocol": TLS,
    "max_poll_records": "poll(max_records=…) limits the number of records returned",
    "retries": "the client retries until delivery_timeout expires",
    "callback": "publish returns when the record is stored, and publish_later returns a future",
    "on_delivery": "publish returns when the record is stored, and publish_later returns a future",
}
"""Arguments whose purpose is achieved differently here, with a hint."""
METHODS = {
    "send": "publish, or publish_later, which does not wait",
    "send_and_wait": "publish",
    "produce": "publish, or publish_later, which does not wait",
    "subscribe": "consume(topic, group=…), which returns the records",
    "assign": "consume(topic, partition), which returns the records",
    "poll": "consume(topic), whose result has poll",
    "list_topics": "topics",
    "create_topics": "create_topic",
    "delete_topics": "delete_topic",
    "list_groups": "groups",
    "list_consumer_groups": "groups",
    "begin_transaction": "transaction, as in `with client.transaction():`",
    "init_transactions": "transaction, as in `with client.transaction():`",
    "stop": "close",
}
"""Methods of other clients, and what to call."""


class _Required:
    """The default of a required argument, which lets a caller pass it by name and omit the arguments before it."""

    def __repr__(self) -> str:
        return "<required>"


REQUIRED: Any = _Required()


def suggest_argument(name: str, names: Iterable[str], others: Mapping[str, str] | None = None) -> str:
    """Suggest a replacement for an argument that is not in `names`.

    :param others: arguments of other methods that it may have been meant for, with a hint for each.
    """
    normalized = name.lower().replace(".", "_").replace("-", "_")
    known, others = list(names), others or {}
    if normalized == "retries" and "tries" in known:
        return "use tries, which includes the first attempt"
    if normalized in ELSEWHERE:
        return ELSEWHERE[normalized]
    if normalized.startswith("ssl_"):
        return TLS
    duration_name = TIMES.get(normalized, normalized.removesuffix("_ms"))
    replacement = RENAMED.get(normalized, duration_name)
    if replacement in known or replacement in others:
        text = f"use {replacement}" if replacement != name else ""
        text += ", which is in seconds" if normalized.endswith("_ms") and replacement == duration_name else ""
        return "; ".join(filter(None, (text, "" if replacement in known else others[replacement])))
    matches = difflib.get_close_matches(normalized, [*known, *others], 1)
    return f"did you mean {matches[0]!r}?" if matches else f"the valid arguments are {', '.join(known)}"


def no_such_method(self: object, name: str) -> Any:
    """The `__getattr__` of a client, which suggests replacements for other clients' methods.

    :raises AttributeError: always.
    """
    hint = f"; use {METHODS[name]}" if name in METHODS else ""
    raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{hint}", name=name, obj=self)
