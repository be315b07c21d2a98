"""The names and configs of the transport's topics, which are created on first use."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256

from nebula.celery.options import PRIORITIES, log
from nebula.client import NebulaClient
from nebula.errors.client import ClientError, InvalidArgument, TopicExists
from nebula.records.celery_topics import (
    BINDINGS,
    BINDINGS_CONFIGS,
    EXCHANGE_CONFIGS,
    EXCHANGE_PREFIX,
    QUEUE_CONFIGS,
    RESULTS,
)
from nebula.records.schedules import target_of

RETRY_S = 0.1
MAX_NAME_LENGTH = 150
"""With a namespace and all prefixes, a name of this length still fits a topic's 249 characters."""


@lru_cache(1024)
def escaped(name: str) -> str:
    """Make a name valid as part of a topic's name, with a hash that keeps changed names distinct.

    A leading underscore is reserved for the transport.
    """
    legal = re.sub(r"^_|[^A-Za-z0-9._-]", "-", name)[:MAX_NAME_LENGTH]
    return name if legal == name else f"{legal}-{sha256(name.encode()).hexdigest()[:8]}"


class NamespaceTopics:
    """The topics of one namespace.

    `queue`, `exchange` and `bindings` create their topic if necessary, and return its name.
    """

    def __init__(self, client: NebulaClient, namespace: str) -> None:
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,49}", namespace):
            raise InvalidArgument(
                f"the broker URL has the path {namespace!r}: "
                "use up to 50 letters, digits, - and _, beginning with a letter or digit"
            )
        self._client = client
        self.prefix = f"{namespace}."
        self.bindings_name = self.prefix + BINDINGS
        self._creating: set[str] = set()
        client._core.cluster.may_create = target_of  # the broker would give any other topic the wrong configs

    def queue_name(self, queue: str, step: int = 0) -> str:
        """The topic for a queue's tasks of one priority step."""
        return f"{self.prefix}_priority{step}.{escaped(queue)}" if step else self.prefix + escaped(queue)

    def queue(self, queue: str, step: int = 0, wait: bool = True) -> str:
        return self._ensure(self.queue_name(queue, step), QUEUE_CONFIGS, wait)

    def existing_steps(self, queue: str) -> dict[int, str]:
        """The topics that a queue has, by their priority steps."""
        existing = set(self._client.topics())
        return {step: name for step in PRIORITIES if (name := self.queue_name(queue, step)) in existing}

    def exchange(self, exchange: str, wait: bool = True) -> str:
        """The topic for the private queues of an exchange.
        The exchange without a name carries the results of ``rpc://``."""
        suffix = EXCHANGE_PREFIX + escaped(exchange) if exchange else RESULTS
        return self._ensure(self.prefix + suffix, EXCHANGE_CONFIGS, wait)

    def bindings(self) -> str:
        return self._ensure(self.bindings_name, BINDINGS_CONFIGS, True)

    def _ensure(self, topic: str, configs: Mapping[str, object], wait: bool) -> str:
        """Create a missing topic. Without `wait`, that happens in the background."""
        core = self._client._core
        if core.cluster.metadata.partitions(topic):  # the client notices a deletion
            return topic
        if wait:
            self._client._call(lambda deadline: self._create(topic, configs, deadline), None)
        elif topic not in self._creating:
            self._creating.add(topic)
            self._client._host.schedule(core.loop.background, self._create_later(topic, configs))
        return topic

    async def _create(self, topic: str, configs: Mapping[str, object], deadline: float) -> None:
        """Create a topic. The check comes first, so that an existing topic needs no permission to create it."""
        core = self._client._core
        if await core.cluster.missing_topics([topic], deadline):
            with suppress(TopicExists):
                await core.admin.create(topic, deadline, 1, configs=configs)

    async def _create_later(self, topic: str, configs: Mapping[str, object]) -> None:
        try:
            await self._create(topic, configs, self._client._core.deadline(None))
        except ClientError as error:
            log.debug("the topic %s could not be checked or created: %s", topic, error)
        finally:
            self._creating.discard(topic)


def known_offsets(client: NebulaClient, topic: str) -> dict[int, tuple[int, int]]:
    """The start and end of each partition, after any election.

    :raises ConnectionError: the client's timeout has expired.
    """
    deadline = time.monotonic() + client._core.settings.timeout
    while True:
        offsets = client.offsets(topic)
        if all(min(ends) >= 0 for ends in offsets.values()):
            return offsets
        if time.monotonic() >= deadline:
            raise ConnectionError(f"the topic {topic} has no leader")
        time.sleep(RETRY_S)


def end_offset(client: NebulaClient, topic: str) -> int:
    """The end offset of a topic with one partition."""
    _start, end = known_offsets(client, topic)[0]
    return end


def live_keys(client: NebulaClient, topic: str) -> list[bytes]:
    """The keys of a compacted topic that are not deleted."""
    with client.consume(topic, until_end=True) as records:
        has_value = {record.key: record.value is not None for record in records}
    return [key for key, live in has_value.items() if key and live]
