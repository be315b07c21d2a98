"""ConsumerMember: what the coordinator knows of one member of a group that speaks the consumer protocol."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from nebula.cluster.groups.assigned.member import AssignedMember


class TopicIdPartition(NamedTuple):
    """A partition by its topic's id. A later topic of the same name has another one."""

    topic_id: bytes
    partition: int


class ClassicPart(NamedTuple):
    """What a member has said in JoinGroup that speaks the classic protocol, in a group whose other members speak this one."""

    session_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    """(name, metadata) of each assignor that it knows. They count when the group becomes a classic one."""


@dataclass(slots=True, eq=False)
class ConsumerMember(AssignedMember[TopicIdPartition]):
    """A member that reads partitions."""

    topics: frozenset[str] = frozenset()
    """The topics that it subscribes to by name."""
    pattern: str = ""
    """The regular expression for the names of more topics; empty if there is none."""
    assignor: str | None = None
    classic: ClassicPart | None = None
    """None: it speaks the consumer protocol."""

    @property
    def wants(self) -> tuple[object, ...]:
        """What it wants to read, and how."""
        return self.topics, self.pattern, self.assignor, self.classic

    @property
    def speaks_classic(self) -> bool:
        """Does it speak the classic protocol, in a group that is being upgraded?"""
        return self.classic is not None

    @property
    def wants_nbytes(self) -> int:
        """How much `wants` takes, about."""
        metadata = sum(len(data) for _name, data in self.classic.protocols) if self.classic is not None else 0
        return len(self.pattern) + 60 * len(self.topics) + sum(map(len, self.topics)) + metadata


def by_topic(places: Iterable[TopicIdPartition]) -> dict[bytes, list[int]]:
    """Partitions by the ids of their topics, in order."""
    found: dict[bytes, list[int]] = {}
    for topic_id, number in sorted(places):
        found.setdefault(topic_id, []).append(number)
    return found
