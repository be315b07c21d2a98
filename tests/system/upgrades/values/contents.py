"""Prints as JSON what a node has stored. The arguments are its address, and the level of the release that filled it.

Each release runs this file, so it uses only what all of them have.
"""

import json
import sys
from typing import Any

from nebula.client import NebulaClient

QUOTAS, SCHEDULES = 2, 6
"""The levels of the first releases with these features."""


def records(client: NebulaClient, topic: str) -> Any:
    """The committed records of a topic."""
    rows = sorted(client.consume(topic, until_end=True), key=lambda each: (each.partition, each.offset))
    if topic == "_schemas":  # only the last value of each key has a meaning
        return {repr(each.key): each.value for each in rows}
    return [
        {
            "place": [each.partition, each.offset],
            "timestamp": each.timestamp,
            "key": each.key,
            "value": each.value,
            "headers": list(each.headers),
        }
        for each in rows
    ]


def contents(client: NebulaClient, level: int) -> dict[str, Any]:
    """The records, schemas, committed offsets, configs, quotas and pending schedules."""
    topics = [name for name in client.topics(internal=True) if not name.startswith("__")]
    found = {f"records of {name}": records(client, name) for name in topics}
    for group in client.groups():
        rows = client.group_lag(group.name)  # in early releases, `group_offsets` omits those of a share group
        found[f"offsets of {group.name}"] = sorted([row.topic, row.partition, row.committed] for row in rows)
    configs = client.topic_configs("state")
    found["configs"] = [configs[name].value for name in ("cleanup.policy", "retention.ms")]
    if level >= QUOTAS:
        found["quotas"] = client.quotas()
    if level >= SCHEDULES:
        found["schedules"] = [(each.id, each.at) for each in client.schedules("later")[0].next]
    return found


if __name__ == "__main__":
    with NebulaClient.at(sys.argv[1], timeout=60) as connected:
        json.dump(contents(connected, int(sys.argv[2])), sys.stdout, default=str)
