"""The assignors, which assign partitions to members.
Only the coordinator runs the uniform one (KIP-848); members run the others too."""

from __future__ import annotations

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
    free = {
        TopicPartition(topic, number): None for topic in sorted(topics) for number in range(partitions.get(topic, 0))
    }
    base_count, more = divmod(len(free), len(members))
    result: dict[str, AssignedPartitions] = {}
    for name in in_order(members):
        held = [tp for tp in sorted(members[name].owned) if tp in free]
        size = base_count + (more > 0 and len(held) > base_count)
        more -= size > base_count
        result[name] = held[:size]
        for tp in result[name]:
            del free[tp]
    rest = iter(free)
    for tps in result.values():
        extra = more > 0 and len(tps) <= base_count
        more -= extra
        tps += islice(rest, max(base_count + extra - len(tps), 0))
    return result


# The range and round-robin assignors. For the same group they give the same result as Java's.


def in_order(members: Mapping[str, TopicSubscription]) -> list[str]:
    """The members in order: first static members by their static names, then the others by member id."""
    return sorted(members, key=lambda name: (members[name].instance is None, members[name].instance or "", name))


def readers_of(topics: Iterable[str], members: Mapping[str, TopicSubscription]) -> dict[str, tuple[str, ...]]:
    """The subscribers of each topic, in order, omitting topics without any.
    Topics with the same subscribers share one tuple."""
    order = {name: number for number, name in enumerate(in_order(members))}
    by_subscription: dict[frozenset[str], list[str]] = {}
    for name in order:
        by_subscription.setdefault(frozenset(members[name].topics), []).append(name)
    kinds: dict[str, list[int]] = {topic: [] for topic in sorted(topics)}
    for kind, subscribed in enumerate(by_subscription):
        for topic in filter(kinds.__contains__, subscribed):
            kinds[topic].append(kind)
    names = list(by_subscription.values())

    @cache
    def readers(of: tuple[int, ...]) -> tuple[str, ...]:
        return tuple(sorted((name for kind in of for name in names[kind]), key=order.__getitem__))

    return {topic: readers(tuple(of)) for topic, of in kinds.items() if of}


def range_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give each member a run of neighbouring partitions of each topic.
    If they do not divide evenly, the first members get one more."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    for topic, readers in readers_of(partitions, members).items():
        share, more = divmod(partitions[topic], len(readers))
        at = 0
        for tp, name in enumerate(readers[: partitions[topic]]):
            size = share + (tp < more)
            result[name] += [TopicPartition(topic, number) for number in range(at, at + size)]
            at += size
    return result


def round_robin_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give the partitions of all topics, in order, to one member after the other."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    order, turn = {name: number for number, name in enumerate(in_order(members))}, 0
    for topic, readers in readers_of(partitions, members).items():
        for number in range(partitions[topic]):
            name = readers[bisect_left(readers, turn, key=order.__getitem__) % len(readers)]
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
    readers, kept = readers_of(partitions, members), owners(partitions, members)
    loads = MemberLoads(in_order(members), readers)
    for tp, owner in sorted(kept.items()):
        loads.give(owner, tp)
    for tp in (TopicPartition(topic, number) for topic in readers for number in range(partitions[topic])):
        if tp not in kept:
            loads.give(loads.lightest(loads.circle_of[tp.topic]), tp)
    loads.level()
    return {name: sorted(tp for some in held.values() for tp in some) for name, held in loads.held.items()}


class MemberLoads:
    """The load of each member. A *circle* is the set of a topic's subscribers;
    many topics share one, so work is done per circle."""

    def __init__(self, names: list[str], readers: Mapping[str, tuple[str, ...]]) -> None:
        self._order = {name: number for number, name in enumerate(names)}
        self._loads = dict.fromkeys(names, 0)
        self.circle_of = {topic: id(subscribers) for topic, subscribers in readers.items()}
        self.held: dict[str, dict[int, AssignedPartitions]] = {name: {} for name in names}
        """By member, and by each circle that it is in."""
        self._heaps: dict[int, list[tuple[int, int, str]]] = {}
        """Of each circle: (load, order, name). Each member has an entry that is not above its load."""
        for circle, subscribers in {id(subscribers): subscribers for subscribers in readers.values()}.items():
            self._heaps[circle] = [(0, self._order[name], name) for name in subscribers]
            for name in subscribers:
                self.held[name][circle] = []

    def give(self, name: str, tp: TopicPartition) -> None:
        self.held[name][self.circle_of[tp.topic]].append(tp)
        self._loads[name] += 1

    def lightest(self, circle: int) -> str:
        """The first of its members that have least."""
        heap = self._heaps[circle]
        while heap[0][0] != self._loads[name := heap[0][2]]:
            heapq.heapreplace(heap, (self._loads[name], self._order[name], name))
        return name

    def level(self) -> None:
        """Move partitions, one at a time, from the member with the most to the one with the fewest that can read it,
        until loads are even.

        Each move lowers the sum of the squares of the loads, so this ends.
        """
        moved = True
        while moved:
            moved, givers = False, sorted((-load, self._order[name], name) for name, load in self._loads.items())
            while givers:
                _load, order, giver = heapq.heappop(givers)
                if self._give_one(giver):
                    moved = True
                    heapq.heappush(givers, (-self._loads[giver], order, giver))

    def _give_one(self, giver: str) -> bool:
        takers = {circle: self.lightest(circle) for circle, partitions in self.held[giver].items() if partitions}
        circle = min(takers, key=lambda each: self._loads[takers[each]], default=None)
        if circle is None or self._loads[giver] - self._loads[takers[circle]] < 2:
            return False
        self.give(takers[circle], self.held[giver][circle].pop())
        self._loads[giver] -= 1
        for each in self.held[giver]:
            heapq.heappush(self._heaps[each], (self._loads[giver], self._order[giver], giver))
        return True


def cooperative_assign(partitions: Mapping[str, int], members: Subscriptions) -> dict[str, AssignedPartitions]:
    """Like `sticky_assign`, but partitions that have to move are only taken from their owner.
    The owner joins again without them, and that rebalance assigns them to the new one (KIP-429)."""
    now = owners(partitions, members)
    goal = sticky_assign(partitions, members)
    return {name: [tp for tp in tps if now.get(tp, name) == name] for name, tps in goal.items()}
