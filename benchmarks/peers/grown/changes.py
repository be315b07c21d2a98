"""An administrator who changes the cluster once a second. No change concerns the bystander or the crowd."""

import time
from collections.abc import Callable, Iterator
from itertools import count
from typing import NamedTuple

from nebula.client import Acl, AclFilter, NebulaClient
from nebula.model import NebulaError
from peers.grown.population import LARGE, PARTITIONS_PER_TOPIC
from peers.loads import NoFigure

INTERVAL_S = 1.0
FIRST_WRITE = "create a topic and write to it"


class Change(NamedTuple):
    name: str
    at: float
    """Its beginning, in seconds since 1970."""
    seconds: float


class Administrator:
    def __init__(self, client: NebulaClient, replicas: int) -> None:
        self._client, self._replicas = client, replicas
        self._numbers = count()
        self.changes: list[Change] = []

    def keep_changing(self, seconds: float) -> None:
        """Make each kind of change in turn for `seconds`, and at least once. :raises NoFigure: one has failed."""
        end = time.monotonic() + seconds
        interval_s = min(INTERVAL_S, seconds / 5)
        while time.monotonic() < end:
            for name, change in self._cycle(f"new-{next(self._numbers)}"):
                time.sleep(max(0.0, interval_s - self._make(name, change)))

    def delete_large_topic(self) -> None:
        self._make("delete the large topic", lambda: self._client.delete_topic(LARGE))

    def _cycle(self, topic: str) -> Iterator[tuple[str, Callable[[], object]]]:
        client, principal = self._client, f"User:{topic}"

        def create_and_write() -> None:
            client.create_topic(topic, PARTITIONS_PER_TOPIC, self._replicas)
            client.publish(topic, value=b"first")

        yield FIRST_WRITE, create_and_write
        yield "change a config", lambda: client.alter_topic_configs(topic, {"retention.ms": 3_600_000})
        yield "add an ACL", lambda: client.add_acls([Acl(principal, "read", "topic", topic)])
        yield "remove an ACL", lambda: client.remove_acls(AclFilter(principal))
        yield "delete a topic", lambda: client.delete_topic(topic)

    def _make(self, name: str, change: Callable[[], object]) -> float:
        at, began = time.time(), time.monotonic()
        try:
            change()
        except NebulaError as error:
            raise NoFigure(f"the administrator could not {name}: {error}") from error
        self.changes.append(Change(name, at, time.monotonic() - began))
        return self.changes[-1].seconds
