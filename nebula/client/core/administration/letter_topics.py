"""Creates dead letter topics. They keep their records until someone deletes them."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from nebula.client.core.administration.admin import TopicCalls
from nebula.errors.client import ClientError, InvalidConfig, TopicExists
from nebula.records.letters import LETTER_BYTES, LETTER_TOPIC_CONFIGS, LETTERS_ALLOWED


async def size_for_copies(admin: TopicCalls, sources: Iterable[str], deadline: float) -> int | None:
    """The max.message.bytes for the largest record of `sources` with added headers; None if that is unknown."""
    limits = []
    for topic in sources:
        with suppress(ClientError):  # the topic may not exist yet, and an ACL may hide its configs
            limits.append(int((await admin.configs(topic, deadline))["max.message.bytes"].value or 0))
    return max(limits) + LETTER_BYTES if limits else None


async def create_letter_topic(
    admin: TopicCalls, name: str, sources: Iterable[str], deadline: float, partitions: int = -1
) -> None:
    """Create a dead letter topic, with space for the largest record of `sources` and its new headers.
    An existing topic keeps its configs."""
    configs = {**LETTER_TOPIC_CONFIGS, "max.message.bytes": await size_for_copies(admin, sources, deadline)}
    with suppress(TopicExists):
        try:
            await admin.create(name, deadline, partitions, configs=configs)
        except InvalidConfig:  # a broker without KIP-1191
            await admin.create(name, deadline, partitions, configs=configs | {LETTERS_ALLOWED: None})
