"""The bindings from exchanges to queues. Each is the key of a record in a compacted topic, which all processes read."""

import json
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from nebula.celery.options import log
from nebula.celery.topics import NamespaceTopics, end_offset, live_keys
from nebula.client import NebulaClient
from nebula.client.core.consuming.offsets import LATEST, list_offsets
from nebula.errors.client import ClientError
from nebula.model import TopicPartition

MAX_AGE_S = 1.0
"""How long a sender uses its cached bindings. A message without a route always causes a refresh."""
PRIVATE_QUEUES = ""
"""The queue name that stands for all private queues of an exchange. They select their messages themselves."""


class QueueBinding(NamedTuple):
    """A route from an exchange to a queue."""

    exchange: str
    kind: str
    """The exchange's type: direct, topic or fanout."""
    routing_key: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        if self.kind == "fanout" or self.queue == PRIVATE_QUEUES:
            return True
        if self.kind == "topic":
            return _words_match(self.routing_key.split("."), routing_key.split("."))
        return routing_key == self.routing_key


def _words_match(pattern: Sequence[str], words: Sequence[str]) -> bool:
    """Match as AMQP does: * is one word, and # any number. With kombu's own matcher, "a.#" would miss "a"."""
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(_words_match(pattern[1:], words[start:]) for start in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and _words_match(pattern[1:], words[1:])


class BindingTable:
    """A process's copy of the bindings. Any thread may use it."""

    def __init__(self, client: NebulaClient, topics: NamespaceTopics) -> None:
        self._client = client
        self._topics = topics
        self._lock = threading.Lock()
        self._bindings: frozenset[QueueBinding] = frozenset()
        self._refreshing = threading.Lock()
        self._end_offset: int | None = None
        self._read_at = self._checked_at = float("-inf")

    def add(self, binding: QueueBinding) -> None:
        if binding not in self._read(MAX_AGE_S):
            self._write(binding, "bound")

    def remove(self, queue: str, exchange: str | None = None, routing_key: str = "") -> None:
        """Remove one binding of a queue or, without an exchange, all of them."""
        for binding in self._read(0):
            if binding.queue == queue and (
                exchange is None or (binding.exchange, binding.routing_key) == (exchange, routing_key)
            ):
                self._write(binding, None)

    def matching(self, exchange: str, routing_key: str) -> list[QueueBinding]:
        """The bindings that a message matches."""
        self._read(MAX_AGE_S)
        if not self._select(exchange, routing_key):
            self._read(0)
        return self._select(exchange, routing_key)

    def known(self, exchange: str, routing_key: str) -> list[QueueBinding]:
        """Like `matching`, but only the first call waits for the cluster. Later calls refresh in the background."""
        if self._end_offset is None:
            self._read(0)
        elif (now := time.monotonic()) - self._checked_at >= MAX_AGE_S and self._refreshing.acquire(blocking=False):
            self._checked_at = now
            self._client._host.schedule(self._client._core.loop.background, self._refresh_if_changed())
        return self._select(exchange, routing_key)

    def _select(self, exchange: str, routing_key: str) -> list[QueueBinding]:
        return [each for each in self._bindings if each.exchange == exchange and each.matches(routing_key)]

    async def _refresh_if_changed(self) -> None:
        """Refresh the bindings unless their topic is unchanged. Each heartbeat of a worker causes this request."""
        core, tp = self._client._core, TopicPartition(self._topics.bindings_name, 0)
        is_current = False
        with suppress(ClientError):
            is_current = (await list_offsets(core.cluster, {tp: LATEST}, core.deadline(None)))[tp][
                0
            ] == self._end_offset
        if is_current:
            self._refreshing.release()
        else:
            threading.Thread(target=self._refresh, name="nebula-celery-bindings", daemon=True).start()

    def _refresh(self) -> None:
        try:
            self._read(MAX_AGE_S)
        except (ClientError, ConnectionError) as error:
            log.debug("the bindings could not be read, so the known ones stay in use: %s", error)
        finally:
            self._refreshing.release()

    def _write(self, binding: QueueBinding, value: str | None) -> None:
        self._client.publish(self._topics.bindings(), json.dumps(binding), value, partition=0)
        with self._lock:
            self._read_at = float("-inf")

    def _read(self, max_age_s: float) -> frozenset[QueueBinding]:
        with self._lock:
            now = time.monotonic()
            if now - self._read_at >= max_age_s:
                topic = self._topics.bindings()
                if (end := end_offset(self._client, topic)) != self._end_offset:
                    self._bindings = frozenset(QueueBinding(*json.loads(key)) for key in live_keys(self._client, topic))
                self._end_offset, self._read_at = end, now
            return self._bindings
