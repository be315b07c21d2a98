"""A group's membership with the consumer protocol (KIP-848): one request, the heartbeat, to join, to stay and to leave. Its answers say
what the member reads, as the group's coordinator has decided it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from nebula.client.core.apis import GROUP_HEARTBEAT, METADATA
from nebula.client.core.cluster import Cluster
from nebula.client.core.commits import Coordinator
from nebula.errors.client import ClientError, InvalidGroup, UnsupportedByBroker, from_kafka

JOINS, LEAVES, PAUSES = 0, -1, -2
"""Epochs that a heartbeat names to join, to leave, and for a static member to leave for a while."""
LEAVING_S = 3.0
"""Most seconds that leaving waits for an answer."""
WITH_PATTERNS = 1
"""The first version of the heartbeat that has regular expressions."""
OLD_BROKER = "the brokers do not know this protocol of groups. Leave out protocol=…"


class IdentifiedPartition(NamedTuple):
    """A partition by its topic's id. A later topic of the same name has another one."""

    topic_id: bytes
    partition: int


class CoordinatedMembership:
    """This member's identity in the group, and its heartbeats."""

    def __init__(
        self, cluster: Cluster, coordinator: Coordinator, topics: Sequence[str], assignor: str | None, instance: str | None,
        heartbeat: int = GROUP_HEARTBEAT,
    ) -> None:  # fmt: skip
        """`heartbeat` is the number of the call. Those of other kinds of groups have fields of the same names."""
        if not coordinator.group:
            raise InvalidGroup("a group's name may not be empty")
        self.topics = sorted({topic for topic in topics if not is_pattern(topic)})
        self.pattern = "|".join(sorted({topic for topic in topics if is_pattern(topic)}))
        """A regular expression for the names of more topics; empty if there is none."""
        self.instance = instance
        self.member = "".join(f"{int(cluster.environment.random() * (1 << 40)):010x}" for _ in range(3))
        self.generation = JOINS
        """The member's epoch."""
        self.interval = 0.0
        """Seconds between two heartbeats, as the coordinator wants it."""
        self._assignor = assignor
        self._heartbeat = heartbeat
        self._cluster = cluster
        self.coordinator = coordinator
        self._whole = True
        """The next heartbeat says everything, since the answer to one may have been lost."""
        self._heard_of = False
        """Has it sent anything? Then the group may know it, also without an answer."""

    @property
    def joined(self) -> bool:
        """Does the group know this member?"""
        return self.generation > JOINS

    def forget(self) -> None:
        """The group does not know this member any more. The next heartbeat joins again."""
        self.generation, self._whole, self._heard_of = JOINS, True, False

    async def beat(self, owned: Iterable[IdentifiedPartition] | None) -> frozenset[IdentifiedPartition] | None:
        """Join or stay. Returns what this member shall read; None: the same as before.

        :param owned: what it reads now; None: the same as before.
        :raises ClientError: it is no member any more, is refused, or the coordinator does not answer.
        """
        joins, whole = not self.joined, self._whole
        self._whole = self._heard_of = True
        body = {
            **self._identity(self.generation),
            "rebalance_timeout_ms": int(self._cluster.settings.rebalance_timeout * 1000) if whole else -1,
            "subscribed_topic_names": self.topics if whole else None,
            "subscribed_topic_regex": self.pattern if whole and self.pattern else None,
            "server_assignor": self._assignor if whole else None,
            "topic_partitions": [] if joins else None if owned is None else _by_topic(owned),
            "from_start": True,  # only share groups have this field; in others each member says where it begins
        }
        answer = await self._call(body, self._cluster.settings.request_timeout)
        self.generation, self.interval = answer["member_epoch"], answer["heartbeat_interval_ms"] / 1000
        self.member, self._whole = answer["member_id"] or self.member, False
        if answer["assignment"] is None:
            return None
        rows = answer["assignment"]["topic_partitions"]
        return frozenset(
            IdentifiedPartition(bytes(row["topic_id"]), number) for row in rows for number in row["partitions"]
        )

    async def leave(self) -> None:
        """Leave the group. A static member is expected back: its partitions wait for it until its session is over."""
        if not self._heard_of:
            return
        body = self._identity(LEAVES if self.instance is None else PAUSES)
        self.forget()
        await self._call(body, min(LEAVING_S, self._cluster.settings.request_timeout))

    def _identity(self, epoch: int) -> dict[str, Any]:
        return {
            "group_id": self.coordinator.group, "member_id": self.member, "member_epoch": epoch, "instance_id": self.instance,
            "rack_id": None, "rebalance_timeout_ms": -1, "subscribed_topic_names": None, "subscribed_topic_regex": None,
            "server_assignor": None, "topic_partitions": None,
        }  # fmt: skip

    async def _call(self, body: dict[str, Any], timeout: float) -> dict[str, Any]:
        coordinator = self.coordinator
        try:
            connection = await coordinator.connection("group", self._cluster.loop.now + timeout)
            version, answer = await connection.call(self._heartbeat, body, timeout)
            if answer["error_code"]:
                said = answer["error_message"]
                coordinator.refused(answer["error_code"], f": {said}" if said else "")
        except UnsupportedByBroker as old:
            raise UnsupportedByBroker(f"{OLD_BROKER}; {old.text}", kafka_code=old.kafka_code) from old
        except ClientError as failed:
            if failed.kafka_code is None and failed.retriable:
                coordinator.forget()
            raise
        if self.pattern and version < WITH_PATTERNS:
            raise UnsupportedByBroker(f"{connection.address} knows no subscriptions by a regular expression")
        return answer


def is_pattern(topic: str) -> bool:
    """Is it a regular expression, and not a topic's name? These have no ^, so librdkafka tells them apart in the same way."""
    return topic.startswith("^")


def _by_topic(places: Iterable[IdentifiedPartition]) -> list[dict[str, Any]]:
    rows: dict[bytes, list[int]] = {}
    for topic_id, number in sorted(places):
        rows.setdefault(topic_id, []).append(number)
    return [{"topic_id": topic_id, "partitions": numbers} for topic_id, numbers in rows.items()]


async def names_of(cluster: Cluster, ids: set[bytes]) -> dict[bytes, str]:
    """The names of topics, by their ids. Topics that are gone, or that no node knows yet, are left out."""

    def known() -> dict[bytes, str]:
        return {
            bytes(each.id): name for name, each in cluster.metadata.topics.items() if each.id in ids and not each.error
        }

    if len(known()) < len(ids):
        body = {
            "topics": [{"topic_id": each, "name": None} for each in sorted(ids)], "allow_auto_topic_creation": False,
        }  # fmt: skip
        answer = (await cluster.any_node(METADATA, body, cluster.loop.now + cluster.settings.request_timeout)).body
        if answer.get("error_code"):
            raise from_kafka(answer["error_code"], "asking for the names of topics")
        cluster.metadata.take(answer, cluster.loop.now)
    return known()
