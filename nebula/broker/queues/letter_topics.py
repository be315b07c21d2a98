"""Provides the topic for a share group's dead letters.

Rules:

1. Letters go only to a topic whose config allows that. The nodes set it when they create the topic, and on a topic
   that has the group's default name and has never had a record, such as one that a reader has created by subscribing.
2. A copy that nobody has asked for is written only after the topic lists the copy's origin (`LETTER_SOURCES`).
   Reading the topic then needs the permission to read that origin too.
3. If the topic with the default name does not allow letters, they go to `spare_letter_topic`, and the queue continues.
4. A topic that a mirror or a restore is filling, or that is fenced, is not changed.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from attrs import define

from nebula.broker.control.change_refusals import ClusterChangeRefused, NotCaughtUp, TopicNameTaken, result_or_raise
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import measure_lags
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import LETTER_TOPICS, in_force
from nebula.cluster.configs import effective_config
from nebula.cluster.shares import ShareSettings
from nebula.cluster.topics import Topic
from nebula.model import Offset
from nebula.records.letters import (
    LETTER_SOURCES,
    LETTER_TOPIC_CONFIGS,
    LETTERS_ALLOWED,
    letter_sources,
    letter_topic,
    spare_letter_topic,
)

APPLY_TIMEOUT_S = 2.0


class LetterTarget(NamedTuple):
    topic: Topic
    has_copies: bool
    """Whether the letters include their records."""


def takes_letters(topic: Topic) -> bool:
    return effective_config(topic.configs, LETTERS_ALLOWED) == "true"


def default_letter_topic(group: str, cluster: ClusterView) -> str:
    """The topic that gets a group's letters unless its configs name another (rule 3)."""
    usual, spare = cluster.topic(letter_topic(group)), cluster.topic(spare_letter_topic(group))
    return spare.name if usual is not None and spare is not None and not takes_letters(usual) else letter_topic(group)


@define(eq=False, repr=False, slots=False)
class LetterTopics:
    _cluster: ClusterView
    _creation: TopicCreation
    _replicas: Replicas

    async def prepare(self, group: str, settings: ShareSettings, source: Topic) -> LetterTarget:
        """Return the topic for the letters of a group's records in `source`, once it accepts them.

        :raises NebulaError: it cannot be created, does not accept letters, or the controller is unavailable.
        """
        name, spare = settings.dead_letter_topic, spare_letter_topic(group)
        is_default = name == letter_topic(group)
        topic = await self._provide(default_letter_topic(group, self._cluster) if is_default else name, is_default)
        if is_default and not takes_letters(topic) and topic.name != spare:
            topic = await self._provide(spare, is_default)
        if not takes_letters(topic):
            text = f"the topic {topic.name} does not accept dead letters: {LETTERS_ALLOWED} is not true"
            raise ClusterChangeRefused(text)
        if settings.dead_letter_copies_record is not None:
            return LetterTarget(topic, settings.dead_letter_copies_record)
        origins = source.retries.topics if source.retries and source.retries.topics else (source.name,)
        if new := set(origins).difference(letter_sources(topic.own)):
            topic = await self._configure(topic, {}, new)
        return LetterTarget(topic, has_copies=True)

    async def _provide(self, name: str, is_default: bool) -> Topic:
        """Return a topic, which is created if it is missing. One with a default name is adopted by rule 1."""
        topic = self._cluster.topic(name) or await self._create(name)
        if is_default and LETTERS_ALLOWED not in topic.configs and not await self._has_had_records(topic):
            return await self._configure(topic, {**LETTER_TOPIC_CONFIGS, **topic.own}, ())
        return topic

    async def _create(self, name: str) -> Topic:
        if not in_force(LETTER_TOPICS, self._cluster.state.cluster_configs):
            raise ClusterChangeRefused(f"there is no topic {name!r}, and {LETTER_TOPICS.name} is false")
        with suppress(TopicNameTaken):  # the leader of another partition was quicker
            await self._creation.create(self._creation.plan(name, 1, configs=LETTER_TOPIC_CONFIGS))
        return await self._wait_for(name, lambda _topic: True)

    async def _has_had_records(self, topic: Topic) -> bool:
        return any([await self._end_offset(topic, number) for number in range(len(topic.partitions))])

    async def _end_offset(self, topic: Topic, number: int) -> Offset:
        log = topic.partitions[number].group
        if (replica := self._replicas.groups.get(log)) is not None and replica.serving:
            return replica.records_end
        [row] = await self._cluster.ask_leader(log, measure_lags, [(topic.name, number, 0)])
        if row is None:
            raise NotCaughtUp(f"{topic.name}-{number} has no leader")
        return row[0]

    async def _configure(self, topic: Topic, configs: Mapping[str, str], sources: Collection[str]) -> Topic:
        """Set these configs, and add to the topic's sources."""
        if topic.is_closed:
            raise ClusterChangeRefused(f"the topic {topic.name} is a mirror, is being restored, or is fenced")
        edits = [(name, "set", value) for name, value in configs.items() if name not in topic.own]
        edits += [(LETTER_SOURCES, "append", ",".join(sorted(sources)))] if sources else []
        result_or_raise(await self._cluster.submit(EditConfigs("topic", topic.name, tuple(edits))))
        return await self._wait_for(
            topic.name, lambda now: configs.keys() <= now.own.keys() and {*sources} <= {*letter_sources(now.own)}
        )

    async def _wait_for(self, name: str, is_applied: Callable[[Topic], bool]) -> Topic:
        """A command has its result once the controller's leader has applied it, which this node may not have yet."""

        def changed() -> Topic | None:
            topic = self._cluster.topic(name)
            return topic if topic is not None and is_applied(topic) else None

        await self._cluster.wait_until(lambda: changed() is not None, APPLY_TIMEOUT_S)
        if (topic := changed()) is None:
            raise NotCaughtUp(f"this node has not applied the change of {name} yet")
        return topic
