"""The assignor of share groups."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from nebula.cluster.groups.consumer import MemberTarget, TopicIdPartition

MAX_PAIRS = 2048
"""The maximum members times partitions at which every member reads every partition.
Each pair takes memory in the coordinator and in a share session, and time in the member's requests."""


@dataclass(frozen=True, slots=True)
class ShareAssignment:
    """Which members of a share group read which partitions, by the assignor `simple`.

    In a small group all read everything, so nobody is idle while one partition has all the work.
    In a large one each partition has a reader, each member a partition, and all read those with the largest backlogs.

    This is one computation. It shares nothing with the group that can change.
    """

    epoch: int
    """The group epoch. If that has risen meanwhile, the result is discarded."""
    topics: Mapping[str, Sequence[TopicIdPartition]]
    """The partitions of each topic that may be read."""
    members: Mapping[str, frozenset[str]]
    """The topics of each member, by its id."""
    busiest: Collection[TopicIdPartition] = frozenset()
    """The partitions that all their subscribers read."""

    @property
    def size(self) -> int:
        """The number of members plus partitions, as an estimate of the work."""
        return len(self.members) + sum(map(len, self.topics.values()))

    def run(self) -> dict[str, MemberTarget]:
        """Compute the assignment. Topics with the same subscribers are assigned together."""
        by_subscription: dict[frozenset[str], list[str]] = {}
        for member, topics in self.members.items():
            by_subscription.setdefault(topics, []).append(member)
        together: dict[tuple[int, ...], list[TopicIdPartition]] = {}
        for name, partitions in sorted(self.topics.items()):
            subscriptions = tuple(at for at, topics in enumerate(by_subscription) if name in topics)
            together.setdefault(subscriptions, []).extend(partitions)
        target_assignment: dict[str, set[TopicIdPartition]] = {member: set() for member in self.members}
        subscribers = list(by_subscription.values())
        for subscriptions, partitions in together.items():
            candidates = sorted(
                (member for at in subscriptions for member in subscribers[at]),
                key=lambda each: (len(target_assignment[each]), each),
            )
            if candidates and partitions:  # start with the least loaded member
                readers_each = min(len(candidates), max(1, MAX_PAIRS // len(partitions)))
                pairs = max(len(candidates), len(partitions) * readers_each)
                for number in range(pairs):
                    member = candidates[number % len(candidates)]
                    target_assignment[member].add(partitions[number * len(partitions) // pairs])
                busiest = [tp for tp in partitions if tp in self.busiest]
                for member in candidates:
                    target_assignment[member].update(busiest)
        return {member: MemberTarget(partitions) for member, partitions in target_assignment.items()}
