"""Counts and purges the tasks of a queue."""

from collections.abc import Sequence
from contextlib import suppress

from nebula.celery.topics import known_offsets, live_keys
from nebula.client import NebulaClient
from nebula.errors.client import InvalidGroup
from nebula.records.schedules import schedule_topic


def queue_length(client: NebulaClient, topic: str) -> int:
    """The number of unacknowledged records. It can include transaction markers, which follow scheduled tasks."""
    offsets = known_offsets(client, topic)
    lengths = {partition: high - low for partition, (low, high) in offsets.items()}
    with suppress(InvalidGroup):  # no worker has consumed the queue yet
        for row in client.group_lag(topic):
            if row.topic == topic and row.lag >= 0:
                lengths[row.partition] = min(row.lag, lengths[row.partition])
    return sum(lengths.values())


def schedule_topics(client: NebulaClient, topics: Sequence[str]) -> list[str]:
    """The existing schedule topics of `topics`."""
    names = [schedule_topic(each) for each in topics]
    missing = client._call(lambda deadline: client._core.cluster.missing_topics(names, deadline), None)
    return [each for each in names if each not in missing]


def purge(client: NebulaClient, topic: str) -> int:
    """Delete the waiting and scheduled tasks of a topic, and return their number."""
    length = 0
    for schedules in schedule_topics(client, [topic]):
        length += len(pending := live_keys(client, schedules))
        client.publish_many(schedules, [(key, None) for key in pending])
    length += queue_length(client, topic)
    for partition in client.offsets(topic):
        client.delete_records(topic, partition, -1)
    return length
