"""Idle groups: those without members whose offsets have long been unused.

There may be hundreds of thousands, so periodic work must not visit them. They are listed by topic, and each topic has a
summary of their positions. A group stops being idle as soon as anything about it is written.
"""

from collections.abc import Iterator

from nebula.cluster.groups.offsets import GroupPosition, OffsetsOwner


class IdleSummary:
    """The smallest positions that some idle groups have in one topic."""

    def __init__(self, topic: str, first: OffsetsOwner) -> None:
        self._topic = topic
        self._lacking = GroupPosition(0, first.name)
        """The floor of the partitions in which the first group has no offset."""
        self._floors = {
            index: GroupPosition(row.offset, first.name)
            for (name, index), row in first.offsets.items()
            if name == topic
        }
        self.newest_ms = 0
        """The time of the latest commit."""
        self.add(first)

    def add(self, group: OffsetsOwner) -> None:
        for index, floor in self._floors.items():
            row = group.offsets.get((self._topic, index))
            self._floors[index] = min(floor, GroupPosition(row.offset if row is not None else 0, group.name))
            self.newest_ms = max(self.newest_ms, row.time_ms if row is not None else 0)

    def floor(self, partition: int) -> GroupPosition:
        return self._floors.get(partition, self._lacking)

    def holders(self) -> set[str]:
        """The groups without which the summary could be different."""
        return {each.group for each in (self._lacking, *self._floors.values())}


class IdleTopic:
    """The idle groups that have offsets in one topic."""

    def __init__(self, name: str, topic_id: bytes, first: OffsetsOwner) -> None:
        self.name, self.topic_id = name, topic_id
        self.groups: dict[str, OffsetsOwner] = {}
        self.summary: IdleSummary | None = IdleSummary(name, first)
        """None from the removal of a group that it depends on, until the next `summarize`."""

    def summarize(self) -> Iterator[OffsetsOwner]:
        """Make a new summary. This yields each group that it has read, and no group may be added meanwhile."""
        summary = None
        for group in list(self.groups.values()):
            if group.name in self.groups:
                summary = summary or IdleSummary(self.name, group)
                summary.add(group)
                yield group
        if summary is not None and summary.holders() <= self.groups.keys():
            self.summary = summary


class IdleGroups:
    """The idle groups of one partition of the offsets topic."""

    def __init__(self) -> None:
        self.topics: dict[str, IdleTopic] = {}
        self.names: dict[str, tuple[str, ...]] = {}
        """The topics of each group."""

    def add(self, group: OffsetsOwner, topic_ids: dict[str, bytes]) -> None:
        """Add a group. All its offsets belong to the topics of `topic_ids`."""
        self.names[group.name] = tuple(topic_ids)
        for name, topic_id in topic_ids.items():
            topic = self.topics.get(name) or self.topics.setdefault(name, IdleTopic(name, topic_id, group))
            topic.groups[group.name] = group
            if topic.summary is not None:
                topic.summary.add(group)

    def discard(self, group: str) -> None:
        for name in self.names.pop(group, ()):
            topic = self.topics[name]
            del topic.groups[group]
            if not topic.groups:
                del self.topics[name]
            elif topic.summary is not None and group in topic.summary.holders():
                topic.summary = None
