"""Assignment: who shall read what, computed from a copy of the group, so that this can happen beside the reactor."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from nebula.assignors import SERVER_ASSIGNORS, AssignedPartitions, TopicSubscription
from nebula.cluster.groups.assigned.consumed_topics import ConsumedTopic
from nebula.cluster.groups.consumer.member import TopicIdPartition
from nebula.model import TopicPartition

Goal = frozenset[TopicIdPartition]
Goals = dict[str, Goal]
"""What each member shall read, by its id."""


@dataclass(frozen=True, slots=True)
class PartitionAssignment:
    """One computation. It shares nothing with the group that can change."""

    epoch: int
    """The group's. If that has risen meanwhile, the result is worth nothing."""
    assignor: str
    topics: Mapping[str, ConsumedTopic]
    """The topics that members subscribe to, by name."""
    members: Mapping[str, tuple[str | None, frozenset[str], Goal]]
    """Instance id, topics and present goal of each member, by its id."""

    @property
    def size(self) -> int:
        """Members and partitions together, and a tenth of the names in different subscriptions; the work grows with them."""
        names = sum(map(len, {topics for _instance, topics, _goal in self.members.values()}))
        return len(self.members) + sum(topic.partitions for topic in self.topics.values()) + names // 10

    def run(self) -> Goals:
        """Compute who shall read what. Members keep what they have as far as the assignor lets them."""
        names = {topic.topic_id: name for name, topic in self.topics.items()}
        subscriptions = {}
        for member_id, (instance_id, topics, goal) in self.members.items():
            owned = [place for place in _by_name(goal, names) if place[0] in topics]
            subscriptions[member_id] = TopicSubscription(topics, owned, instance=instance_id)
        partitions = {name: topic.partitions for name, topic in self.topics.items()}
        found = SERVER_ASSIGNORS[self.assignor](partitions, subscriptions)
        return {
            member_id: frozenset(TopicIdPartition(self.topics[topic].topic_id, number) for topic, number in places)
            for member_id, places in found.items()
        }


def _by_name(goal: Goal, names: Mapping[bytes, str]) -> AssignedPartitions:
    return sorted(TopicPartition(names[place.topic_id], place.partition) for place in goal if place.topic_id in names)


def preferred(choices: Iterable[str | None]) -> str:
    """The assignor that most members ask for. If none asks for one, the first that the coordinator has."""
    votes = Counter(choice for choice in choices if choice is not None)
    order = list(SERVER_ASSIGNORS)
    return min(order, key=lambda name: (-votes[name], order.index(name)))
