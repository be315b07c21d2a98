"""The assignors, which assign partitions to members.
Only the coordinator runs the uniform one (KIP-848); members run the others too."""

import heapq
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from functools import cache
from itertools import islice

from nebula.assignors.protocol import AssignedPartitions, TopicSubscription
from nebula.model import TopicPartition


def uniform_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give all members the same number of partitions, or one more. If they subscribe to different topics,
    the numbers are as near to each other as moves of single partitions can make them."""
    subscriptions = {frozenset(member.topics) for member in members.values()}
    if len(subscriptions) != 1:
        return sticky_assign(partitions, members)
    (topics,) = subscriptions
    unassigned = {
        TopicPartition(topic, number): None for topic in sorted(topics) for number in range(partitions.get(topic, 0))
    }
    base_count, remainder = divmod(len(unassigned), len(members))
    result: dict[str, AssignedPartitions] = {}
    for name in in_order(members):
        owned = [tp for tp in sorted(members[name].owned) if tp in unassigned]
        size = base_count + (remainder > 0 and len(owned) > base_count)
        remainder -= size > base_count
        result[name] = owned[:size]
        for tp in result[name]:
            del unassigned[tp]
    rest = iter(unassigned)
    for tps in result.values():
        extra = remainder > 0 and len(tps) <= base_count
        remainder -= extra
        tps += islice(rest, max(base_count + extra - len(tps), 0))
    return result


# The range and round-robin assignors. For the same group they give the same result as Java's.


def in_order(members: Mapping[str, TopicSubscription]) -> list[str]:
    """The member IDs in assignment order: static members by instance ID, and then the others by member ID."""
    return sorted(members, key=lambda name: (members[name].instance is None, members[name].instance or "", name))


def subscribers_by_topic(topics: Iterable[str], members: Mapping[str, TopicSubscription]) -> dict[str, tuple[str, ...]]:
    """The subscribers of each topic, in order, omitting topics without any.
    Topics with the same subscribers share one tuple."""
    order = {name: number for number, name in enumerate(in_order(members))}
    by_subscription: dict[frozenset[str], list[str]] = {}
    for name in order:
        by_subscription.setdefault(frozenset(members[name].topics), []).append(name)
    indexes_by_topic: dict[str, list[int]] = {topic: [] for topic in sorted(topics)}
    for index, subscribed in enumerate(by_subscription):
        for topic in filter(indexes_by_topic.__contains__, subscribed):
            indexes_by_topic[topic].append(index)
    names = list(by_subscription.values())

    @cache
    def subscribers(indexes: tuple[int, ...]) -> tuple[str, ...]:
        return tuple(sorted((name for index in indexes for name in names[index]), key=order.__getitem__))

    return {topic: subscribers(tuple(indexes)) for topic, indexes in indexes_by_topic.items() if indexes}


def range_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give each member a range of consecutive partitions of each topic.
    If they do not divide evenly, the first members get one more."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    for topic, topic_subscribers in subscribers_by_topic(partitions, members).items():
        base_count, remainder = divmod(partitions[topic], len(topic_subscribers))
        start = 0
        for index, name in enumerate(topic_subscribers[: partitions[topic]]):
            size = base_count + (index < remainder)
            result[name] += [TopicPartition(topic, number) for number in range(start, start + size)]
            start += size
    return result


def round_robin_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give the partitions of all topics, in order, to one member after the other."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    order, turn = {name: number for number, name in enumerate(in_order(members))}, 0
    for topic, topic_subscribers in subscribers_by_topic(partitions, members).items():
        for number in range(partitions[topic]):
            name = topic_subscribers[
                bisect_left(topic_subscribers, turn, key=order.__getitem__) % len(topic_subscribers)
            ]
            result[name].append(TopicPartition(topic, number))
            turn = order[name] + 1
    return result


# The sticky assignors: they distribute partitions evenly and move as few as possible.
#
# A partition goes to a member that subscribes to its topic. The member that had it in the newest generation keeps it,
# unless it has at least two partitions more than another member that could read it. The same input always gives the
# same output. The cooperative assignor also gives no member a partition that another one still reads.

Subscriptions = Mapping[str, TopicSubscription]


def owners(partitions: Mapping[str, int], members: Subscriptions) -> dict[TopicPartition, str]:
    """The present owner of each partition.
    If several members claim one, the newest generation wins; in the same generation, none does."""
    found: dict[TopicPartition, tuple[int, str | None]] = {}
    for name in in_order(members):
        topics = frozenset(members[name].topics)
        for tp in members[name].owned:
            if tp.partition >= partitions.get(tp.topic, 0) or tp.topic not in topics:
                continue
            generation, owner = found.get(tp, (-2, None))
            if members[name].generation > generation:
                found[tp] = members[name].generation, name
            elif members[name].generation == generation and owner != name:
                found[tp] = generation, None
    return {tp: owner for tp, (_generation, owner) in found.items() if owner is not None}


def sticky_assign(partitions: Mapping[str, int], members: Subscriptions) -> dict[str, AssignedPartitions]:
    """Let members keep their partitions, assign the free ones, then move some until the loads are even."""
    topic_subscribers, kept = subscribers_by_topic(partitions, members), owners(partitions, members)
    loads = MemberLoads(in_order(members), topic_subscribers)
    for tp, owner in sorted(kept.items()):
        loads.give(owner, tp)
    for tp in (TopicPartition(topic, number) for topic in topic_subscribers for number in range(partitions[topic])):
        if tp not in kept:
            loads.give(loads.lightest(loads.set_id_of[tp.topic]), tp)
    loads.level()
    return {name: sorted(tp for some in held.values() for tp in some) for name, held in loads.held.items()}


class MemberLoads:
    """The partitions of each member, during sticky assignment.

    Many topics have the same subscribers, so the work is done once per *subscriber set*.
    """

    def __init__(self, names: list[str], topic_subscribers: Mapping[str, tuple[str, ...]]) -> None:
        self._order = {name: number for number, name in enumerate(names)}
        self._loads = dict.fromkeys(names, 0)
        self.set_id_of = {topic: id(subscribers) for topic, subscribers in topic_subscribers.items()}
        """The ID of each topic's subscriber set."""
        self.held: dict[str, dict[int, AssignedPartitions]] = {name: {} for name in names}
        """The assigned partitions, by member and subscriber set."""
        self._heaps: dict[int, list[tuple[int, int, str]]] = {}
        """A heap of (load, order, name) for each subscriber set. Each member has an entry that is at most its load."""
        for set_id, subscribers in {id(subscribers): subscribers for subscribers in topic_subscribers.values()}.items():
            self._heaps[set_id] = [(0, self._order[name], name) for name in subscribers]
            for name in subscribers:
                self.held[name][set_id] = []

    def give(self, name: str, tp: TopicPartition) -> None:
        self.held[name][self.set_id_of[tp.topic]].append(tp)
        self._loads[name] += 1

    def lightest(self, set_id: int) -> str:
        """The first member of a subscriber set that has the fewest partitions."""
        heap = self._heaps[set_id]
        while heap[0][0] != self._loads[name := heap[0][2]]:
            heapq.heapreplace(heap, (self._loads[name], self._order[name], name))
        return name

    def level(self) -> None:
        """Move partitions from the most loaded member to the least loaded subscriber, until the loads are even.

        Each move lowers the sum of the squares of the loads, so the loop terminates.
        """
        moved = True
        while moved:
            moved, sources = False, sorted((-load, self._order[name], name) for name, load in self._loads.items())
            while sources:
                _load, order, source = heapq.heappop(sources)
                if self._move_one(source):
                    moved = True
                    heapq.heappush(sources, (-self._loads[source], order, source))

    def _move_one(self, source: str) -> bool:
        targets = {set_id: self.lightest(set_id) for set_id, partitions in self.held[source].items() if partitions}
        set_id = min(targets, key=lambda each: self._loads[targets[each]], default=None)
        if set_id is None or self._loads[source] - self._loads[targets[set_id]] < 2:
            return False
        self.give(targets[set_id], self.held[source][set_id].pop())
        self._loads[source] -= 1
        for each in self.held[source]:
            heapq.heappush(self._heaps[each], (self._loads[source], self._order[source], source))
        return True


def cooperative_assign(partitions: Mapping[str, int], members: Subscriptions) -> dict[str, AssignedPartitions]:
    """Like `sticky_assign`, but partitions that have to move are only taken from their owner.
    The owner joins again without them, and that rebalance assigns them to the new one (KIP-429)."""
    current_owners = owners(partitions, members)
    target = sticky_assign(partitions, members)
    return {name: [tp for tp in tps if current_owners.get(tp, name) == name] for name, tps in target.items()}
