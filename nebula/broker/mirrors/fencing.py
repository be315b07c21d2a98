"""Fences the topics of a Nebula source, for `nebula mirror promote`.

A fenced topic rejects producers and scheduled deliveries.
"""

from collections.abc import Sequence
from functools import partial

from nebula.broker.mirrors.comparison import abridge_names
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.broker.mirrors.types import MirrorRefused
from nebula.cluster.configs import FENCED, FENCED_BY
from nebula.cluster.mirrors import SOURCE_HAS_NO_FENCE, SOURCE_IS_SILENT, SetMirror
from nebula.errors.client import ClientError, InvalidConfig, NoSuchTopic


async def set_fence(
    client: SourceClient, mirror: SetMirror, topics: Sequence[str], own_id: str, is_fenced: bool
) -> None:
    """Fence these topics at the source, or open them again. A fence that another cluster or an operator has set stays.

    :raises MirrorRefused: the change has failed for some topics.
    """
    try:
        await client.refresh([])
    except ClientError as failed:
        raise MirrorRefused(f"{SOURCE_IS_SILENT} ({describe_error(failed)})") from None
    if (client.cluster.metadata.cluster_id or "") != mirror.cluster_id:
        raise MirrorRefused("the source's addresses now lead to another cluster")
    change = {FENCED: "true" if is_fenced else None, FENCED_BY: own_id if is_fenced else None}

    async def apply(topic: str) -> None:
        configs = await _read_configs(client, topic)
        if FENCED not in configs:
            raise InvalidConfig(f"the source has no config {FENCED}")
        if configs.get(FENCED) != "true" or configs.get(FENCED_BY) == own_id:
            await client.call(partial(client.core.admin.alter_configs, topic, change))

    outcomes = await concurrently([partial(apply, topic) for topic in topics])
    errors = {topic: error for topic, error in zip(topics, outcomes, strict=True) if error is not None}
    # A source that does not know the config has no fence to remove.
    harmless = NoSuchTopic if is_fenced else (NoSuchTopic, InvalidConfig)
    if errors := {topic: error for topic, error in errors.items() if not isinstance(error, harmless)}:
        first_error = next(iter(errors.values()))
        if isinstance(first_error, InvalidConfig):
            raise MirrorRefused(
                f"{SOURCE_HAS_NO_FENCE} at cluster level 7 can be fenced. Deny writes there with an ACL"
            )
        raise MirrorRefused(f"the source has not changed {abridge_names(errors)} ({describe_error(first_error)})")


async def unfenced_topics(client: SourceClient, topics: Sequence[str]) -> list[str]:
    """Return the source's topics that have no fence, or whose configs cannot be read."""
    outcomes = await concurrently([partial(_read_configs, client, topic) for topic in topics])
    rows = zip(topics, outcomes, strict=True)
    return [topic for topic, configs in rows if isinstance(configs, Exception) or configs.get(FENCED) != "true"]


async def _read_configs(client: SourceClient, topic: str) -> dict[str, str | None]:
    return {name: each.value for name, each in (await client.call(partial(client.core.admin.configs, topic))).items()}
