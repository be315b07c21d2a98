"""Creates retry topics, adopts those that workers of 0.6.0 have created, and keeps them in step with their groups.

A retry topic has a partition for each topic of its group, up to 32, and the highest `max.message.bytes`. Finished
retries are deleted at the next retention check, except in the last segment.
"""

from collections.abc import Callable, Collection
from contextlib import suppress

from nebula.broker.control.change_refusals import (
    ClusterChangeRefused,
    NotCaughtUp,
    TopicNameTaken,
    result_or_raise,
)
from nebula.broker.control.creation import TopicCreation, count_leaderships, place_partitions
from nebula.broker.control.view import ClusterView
from nebula.broker.retries.calls import scan_retries
from nebula.cluster.commands import AddPartitions, EditConfigs
from nebula.cluster.configs import effective_config
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.topics import Topic
from nebula.model import GroupID, Offset
from nebula.records.group_resets import MAX_OFFSET
from nebula.records.letters import COPY_TOPIC_CONFIGS
from nebula.records.retries import (
    GROUP_CONFIG,
    RETRY_TOPIC_CONFIGS,
    STARTS_CONFIG,
    TOPICS_CONFIG,
    RetryOwner,
    retry_topic,
)

APPLY_TIMEOUT_S = 2.0
EXAMINED_RETRIES = 1000
"""The records at the start of each partition that must all be retries, for a topic to be adopted."""
MAX_RETRY_PARTITIONS = 32
"""The maximum number of partitions in a retry topic. If a group has more topics, they share partitions."""


class RetryOwnership:
    """Maintains the ownership of retry topics.

    Each coroutine raises a NebulaError if the controller or a leader is unavailable, or refuses.
    """

    def __init__(self, cluster: ClusterView, creation: TopicCreation) -> None:
        self._cluster, self._creation = cluster, creation
        self._foreign: set[str] = set()
        """The IDs of the topics in which a user's own record was found."""
        self._empty_until: dict[GroupID, Offset] = {}
        """For each examined partition, the offset before which it has neither retries nor a user's records."""

    def _job_topics(self, group: ShareGroup) -> set[str]:
        """All topics that the group reads. A retry topic lists them from its start, or a worker that may read only
        some would store retries, and lose access to them when the other workers subscribe."""
        names = {each.name for each in group.initialized.values() if self._cluster.topic(each.name)}
        return names - {retry_topic(group.name)}

    async def create(self, group: ShareGroup, joining: Collection[str]) -> None:
        """Create a retry topic for the group's topics, and those of a member that is `joining`."""
        name, topics = retry_topic(group.name), (*joining, *sorted(self._job_topics(group).difference(joining)))
        configs = RetryOwner(group.name, topics).configs() | RETRY_TOPIC_CONFIGS
        with suppress(TopicNameTaken):
            await self._creation.create(self._creation.plan(name, 1, configs=configs))
        await self._wait_until_applied(lambda: self._cluster.topic(name) is not None)

    async def adopt_unused(self, group: ShareGroup) -> None:
        """Make the group the owner of its retry topic, if that was created in advance and is still empty (rule 2)."""
        name = retry_topic(group.name)
        topic, schedules = self._cluster.topic(name), self._cluster.state.topics.schedules_of(name)
        if topic is None or topic.retries is not None or topic.is_closed:
            return
        if "compact" in effective_config(topic.configs, "cleanup.policy"):  # it would lose retries with equal keys
            return
        if not any(await self._end_offsets(topic)) and not (schedules and any(await self._end_offsets(schedules))):
            await self._set_owner(topic, group.name, self._job_topics(group))

    async def _end_offsets(self, topic: Topic) -> tuple[Offset, ...]:
        ask = self._cluster.ask_leader
        scans = [await ask(each.group, scan_retries, each.group, MAX_OFFSET, None) for each in topic.partitions]
        return tuple(each.end for each in scans)

    async def _wait_until_applied(self, is_applied: Callable[[], bool]) -> None:
        """A command has its result once the controller's leader has applied it, which this node may not have yet."""
        await self._cluster.wait_until(is_applied, APPLY_TIMEOUT_S)
        if not is_applied():
            raise NotCaughtUp("this node has not applied the change of the retry topic yet")

    async def adopt(self, group: ShareGroup, is_wanted: bool) -> None:
        """Make the group the owner of its retry topic, if workers have created that (rule 2).

        :param is_wanted: whether a worker asks for a retry topic, whose program does not read this topic itself.
        """
        name = retry_topic(group.name)
        topic, schedules = self._cluster.topic(name), self._cluster.state.topics.schedules_of(name)
        if topic is None or topic.is_closed:
            return
        job_topics = self._job_topics(group)
        owner = self._cluster.state.topics.retry_owner(name)
        if owner is not None and owner.group == group.name and not owner.topics and job_topics:
            await self._set_owner(topic, group.name, job_topics)  # an operator has named only the group
        if owner is not None or schedules is None or topic.topic_id in self._foreign:
            return
        # A program's first schedule follows the creation of its schedule topic at once. Only workers leave it empty.
        log = schedules.partitions[0].group
        was_examined = log in self._empty_until
        counts = [await self._count_retries(each.group) for each in (*schedules.partitions, *topic.partitions)]
        is_unused = was_examined and not self._empty_until[log]
        if None in counts:
            self._foreign.add(topic.topic_id)
        elif any(counts) or ((name, 0) in group.partitions and (is_wanted or is_unused)):
            await self._set_owner(topic, group.name, job_topics)

    async def _count_retries(self, partition: GroupID) -> int | None:
        """The number of retries with which a partition begins; None if another record is among them."""
        count, next_offset, end = 0, self._empty_until.get(partition, 0), None
        while end is None or (next_offset < end and count < EXAMINED_RETRIES):
            scan = await self._cluster.ask_leader(partition, scan_retries, partition, next_offset, None)
            selected, others, next_offset, end = scan
            if others:
                return None
            if not (count := count + len(selected)):
                self._empty_until[partition] = next_offset
        return count

    async def _set_owner(self, topic: Topic, group: str, topics: set[str]) -> None:
        def is_named() -> bool:
            owner = self._cluster.state.topics.retry_owner(topic.name)
            return owner is not None and topics.issubset(owner.topics)

        configs = RetryOwner(group, tuple(sorted(topics))).configs()
        edits = (GROUP_CONFIG, "set", configs[GROUP_CONFIG]), (TOPICS_CONFIG, "append", configs[TOPICS_CONFIG])
        if (current := self._cluster.topic(topic.name)) is not None and current.topic_id == topic.topic_id:
            result_or_raise(await self._cluster.submit(EditConfigs("topic", topic.name, edits)))
            await self._wait_until_applied(is_named)

    async def follow(self, group: ShareGroup, joining: Collection[str] = ()) -> None:
        """Record the topics of the members that read the retry topic, and those of a member that is `joining`.

        If the members read different topics, give each topic a partition.
        """
        topic = self._cluster.state.topics.retries_of(group.name)
        if topic is None or topic.retries is None or topic.is_closed:
            return
        subscriptions = {member.topics for member in group.roster if topic.name in member.topics}
        subscriptions |= {frozenset((*joining, topic.name))} if joining else set()
        subscriptions = {frozenset(filter(self._cluster.topic, each)) for each in subscriptions}
        if new := set[str]().union(*subscriptions).difference(topic.retries.topics, [topic.name]):
            await self._set_owner(topic, group.name, new)
        await self._raise_limit(topic, topic.retries)
        count, wanted = len(topic.partitions), min(len(topic.retries.topics) + len(new), MAX_RETRY_PARTITIONS)
        if len(subscriptions) > 1 and count < wanted:
            state = self._cluster.state
            with suppress(ClusterChangeRefused):  # workers then pass each other's retries on, until the next attempt
                added = place_partitions(state, wanted - count, len(topic.partitions[0].goal), count_leaderships(state))
                await self._creation.create(AddPartitions(topic.name, count, tuple((0, nodes) for nodes in added)))
                await self._cluster.wait_for_controller()

    async def _raise_limit(self, topic: Topic, owner: RetryOwner) -> None:
        """Give an older or adopted retry topic the limit of a new one, once a job's topic accepts more than it does."""
        needed = max(map(_max_batch_bytes, filter(None, map(self._cluster.topic, owner.topics))), default=0)
        edits = tuple((name, "set", value) for name, value in COPY_TOPIC_CONFIGS.items())
        for each in (topic, self._cluster.state.topics.schedules_of(topic.name)):
            if each is not None and _max_batch_bytes(each) < needed:
                result_or_raise(await self._cluster.submit(EditConfigs("topic", each.name, edits)))

    async def skip_records(self, topic: Topic) -> None:
        """Let a later group of the same name begin after the present records of a retry topic."""
        starts = await self._end_offsets(topic)

        def is_applied() -> bool:
            owner = self._cluster.state.topics.retry_owner(topic.name)
            return owner is None or owner.starts == starts

        if (current := self._cluster.topic(topic.name)) is not None and current.topic_id == topic.topic_id:
            edit = STARTS_CONFIG, "set", ",".join(map(str, starts))
            result_or_raise(await self._cluster.submit(EditConfigs("topic", topic.name, (edit,))))
            await self._wait_until_applied(is_applied)


def _max_batch_bytes(topic: Topic) -> int:
    return int(effective_config(topic.configs, "max.message.bytes"))
