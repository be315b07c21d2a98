"""The assignors: who reads which partitions of a group. The uniform one is run by the coordinator (KIP-848), the others by members too."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

from nebula.assignors.protocol import AssignedPartitions, TopicSubscription
from nebula.model import TopicPartition


def uniform_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give all members the same number of partitions, or one more. If they subscribe to different topics, the numbers are as near to each
    other as moves of single partitions can make them."""
    subscriptions = {frozenset(member.topics) for member in members.values()}
    if len(subscriptions) != 1:
        return sticky_assign(partitions, members)
    (topics,) = subscriptions
    free = {
        TopicPartition(topic, number): None for topic in sorted(topics) for number in range(partitions.get(topic, 0))
    }
    least, more = divmod(len(free), len(members))
    result: dict[str, AssignedPartitions] = {}
    for name in in_order(members):
        held = [place for place in sorted(members[name].owned) if place in free]
        size = least + (more > 0 and len(held) > least)
        more -= size > least
        result[name] = held[:size]
        for place in result[name]:
            del free[place]
    rest = iter(free)
    for places in result.values():
        extra = more > 0 and len(places) <= least
        more -= extra
        places += islice(rest, max(least + extra - len(places), 0))
    return result


# The range and round-robin assignors. For the same group they give the same result as Java's.


def in_order(members: Mapping[str, TopicSubscription]) -> list[str]:
    """The members in order: first static members by their static names, then the others by member id."""
    return sorted(members, key=lambda name: (members[name].instance is None, members[name].instance or "", name))


def range_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give each member a run of neighbouring partitions of each topic. If they do not divide evenly, the first members get one more."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    for topic in sorted(partitions):
        readers = [name for name in in_order(members) if topic in members[name].topics]
        if not readers:
            continue
        share, more = divmod(partitions[topic], len(readers))
        at = 0
        for place, name in enumerate(readers):
            size = share + (place < more)
            result[name] += [TopicPartition(topic, number) for number in range(at, at + size)]
            at += size
    return result


def round_robin_assign(
    partitions: Mapping[str, int], members: Mapping[str, TopicSubscription]
) -> dict[str, AssignedPartitions]:
    """Give the partitions of all topics, in order, to one member after the other."""
    result: dict[str, AssignedPartitions] = {name: [] for name in members}
    names = in_order(members)
    turn = 0
    for topic in sorted(partitions):
        if not any(topic in members[name].topics for name in names):
            continue
        for number in range(partitions[topic]):
            while topic not in members[names[turn % len(names)]].topics:
                turn += 1
            result[names[turn % len(names)]].append(TopicPartition(topic, number))
            turn += 1
    return result


# The sticky assignors: they distribute partitions evenly and move as few as possible.
#
# A partition goes to a member that subscribes to its topic. The member that had it in the newest generation keeps it, unless it has at
# least two partitions more than another member that could read it. The same input always gives the same output. The cooperative assignor
# also gives no member a partition that another one still reads.

Subscriptions = Mapping[str, TopicSubscription]


def owners(partitions: Mapping[str, int], members: Subscriptions) -> dict[TopicPartition, str]:
    """The present owner of each partition. If several members claim one, the newest generation wins; in the same generation, none does."""
    found: dict[TopicPartition, tuple[int, str | None]] = {}
    for name in in_order(members):
        for place in members[name].owned:
            if place.partition >= partitions.get(place.topic, 0) or place.topic not in members[name].topics:
                continue
            generation, owner = found.get(place, (-2, None))
            if members[name].generation > generation:
                found[place] = members[name].generation, name
            elif members[name].generation == generation and owner != name:
                found[place] = generation, None
    return {place: owner for place, (_generation, owner) in found.items() if owner is not None}


def sticky_assign(partitions: Mapping[str, int], members: Subscriptions) -> dict[str, AssignedPartitions]:
    """Let members keep their partitions, assign the free ones, then move some until the loads are even."""
    loads: dict[str, list[TopicPartition]] = {name: [] for name in in_order(members)}
    readers = {topic: [name for name in loads if topic in members[name].topics] for topic in sorted(partitions)}
    kept = owners(partitions, members)
    for place, owner in sorted(kept.items()):
        loads[owner].append(place)
    for topic, names in readers.items():
        for number in range(partitions[topic] if names else 0):
            place = TopicPartition(topic, number)
            if place not in kept:
                loads[min(names, key=lambda name: len(loads[name]))].append(place)
    _level(loads, readers)
    return {name: sorted(places) for name, places in loads.items()}


def _level(loads: dict[str, list[TopicPartition]], readers: Mapping[str, list[str]]) -> None:
    """Move partitions, one at a time, from the member with the most to the one with the fewest that can read it, until loads are even.

    Each move lowers the sum of the squares of the loads, so this ends.
    """
    moved = True
    while moved:
        moved = False
        for giver in sorted(loads, key=lambda name: -len(loads[name])):
            for place in reversed(loads[giver]):
                taker = min(readers[place.topic], key=lambda name: len(loads[name]))
                if len(loads[giver]) - len(loads[taker]) >= 2:
                    loads[giver].remove(place)
                    loads[taker].append(place)
                    moved = True
                    break
            if moved:
                break


def cooperative_assign(partitions: Mapping[str, int], members: Subscriptions) -> dict[str, AssignedPartitions]:
    """Like `sticky_assign`, but partitions that have to move are only taken from their owner. The owner joins again without them, and that
    rebalance assigns them to the new one (KIP-429)."""
    now = owners(partitions, members)
    goal = sticky_assign(partitions, members)
    return {name: [place for place in places if now.get(place, name) == name] for name, places in goal.items()}
