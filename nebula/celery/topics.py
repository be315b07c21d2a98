"""The names and configs of the transport's topics, which are created on first use."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256

from nebula.client import NebulaClient
from nebula.errors.client import InvalidArgument, TopicExists

RETRY_S = 0.1
HOUR_MS = 3_600_000
QUEUE_CONFIGS = {"retention.ms": -1, "nebula.retention.consumed": "true"}
"""A task waits for any time, and is deleted when it is finished."""
DEAD_LETTER_CONFIGS = {"retention.ms": -1, "errors.deadletterqueue.group.enable": "true"}
EXCHANGE_CONFIGS = {"retention.ms": 24 * HOUR_MS, "segment.ms": HOUR_MS}
"""A day is the default of Celery's `result_expires`."""
MAX_NAME_LENGTH = 150
"""With a namespace and all prefixes, a name of this length still fits a topic's 249 characters."""


def escaped(name: str) -> str:
    """A name as part of a topic's name. A hash keeps changed names distinct. A leading underscore is reserved for the transport."""
    legal = re.sub(r"^_|[^A-Za-z0-9._-]", "-", name)[:MAX_NAME_LENGTH]
    return name if legal == name else f"{legal}-{sha256(name.encode()).hexdigest()[:8]}"


class NamespaceTopics:
    """The topics of one namespace. The methods return the name of a topic that exists, except `queue_name` and `exchange_name`."""

    def __init__(self, client: NebulaClient, namespace: str) -> None:
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,49}", namespace):
            raise InvalidArgument(
                f"the broker URL has the path {namespace!r}: use up to 50 letters, digits, - and _, beginning with a letter or digit"
            )
        self._client = client
        self._namespace = namespace

    def queue_name(self, queue: str) -> str:
        return f"{self._namespace}.{escaped(queue)}"

    def queue(self, queue: str) -> str:
        return self._ensure(self.queue_name(queue), QUEUE_CONFIGS)

    def dead_letters(self, queue: str) -> str:
        return self._ensure(f"dlq.{self.queue_name(queue)}", DEAD_LETTER_CONFIGS)

    def exchange(self, exchange: str) -> str:
        return self._ensure(self.exchange_name(exchange), EXCHANGE_CONFIGS)

    def exchange_name(self, exchange: str) -> str:
        """The topic for the private queues of an exchange. The exchange without a name carries the results of ``rpc://``."""
        suffix = f"_exchange.{escaped(exchange)}" if exchange else "_results"
        return f"{self._namespace}.{suffix}"

    def bindings(self) -> str:
        return self._ensure(f"{self._namespace}._bindings", {"cleanup.policy": "compact"})

    def _ensure(self, topic: str, configs: Mapping[str, object]) -> str:
        """Create a missing topic. Listing comes first, so that an existing topic needs no permission to create it."""
        exists = self._client._core.cluster.metadata.partitions(topic)  # the client notices a deletion
        if not exists and topic not in self._client.topics():
            with suppress(TopicExists):
                self._client.create_topic(topic, 1, configs=configs)
        return topic


def known_offsets(client: NebulaClient, topic: str) -> dict[int, tuple[int, int]]:
    """The start and end of each partition, after any election. :raises ConnectionError: the client's timeout has expired."""
    deadline = time.monotonic() + client._core.settings.timeout
    while True:
        offsets = client.offsets(topic)
        if all(min(ends) >= 0 for ends in offsets.values()):
            return offsets
        if time.monotonic() >= deadline:
            raise ConnectionError(f"the topic {topic} has no leader")
        time.sleep(RETRY_S)


def end_offset(client: NebulaClient, topic: str) -> int:
    """The end of a topic with one partition."""
    return known_offsets(client, topic)[0][1]


def live_keys(client: NebulaClient, topic: str) -> list[bytes]:
    """The keys of a compacted topic that are not deleted."""
    with client.consume(topic, until_end=True) as records:
        has_value = {record.key: record.value is not None for record in records}
    return [key for key, live in has_value.items() if key and live]
