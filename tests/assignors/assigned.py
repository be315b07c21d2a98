"""The recorded results of Java's assignors for a table of groups (kafka-clients 4.4.0).

``python -m tests.assignors.assigned`` asks them again and renews the table;
it needs a JDK and the jars of the interop tests.
"""

import json
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from nebula.assignors import ASSIGNORS, TopicSubscription
from nebula.model import TopicPartition

TABLE = Path(__file__).with_name("assigned.jsonl")
GROUPS = 15


class Case(NamedTuple):
    """A group, and Java's response."""

    assignor: str
    topics: dict[str, int]
    members: dict[str, TopicSubscription]
    java: dict[str, list[TopicPartition]]


def table() -> Iterator[Case]:
    """Every case that was asked."""
    for line in TABLE.read_text().splitlines():
        row = json.loads(line)
        members = {
            name: TopicSubscription(m["topics"], list(map(_place, m["owned"])), m["generation"], m["instance"])
            for name, m in row["members"].items()
        }
        java = {name: sorted(map(_place, partitions)) for name, partitions in row["java"].items()}
        yield Case(row["assignor"], row["topics"], members, java)


def _place(name: str) -> TopicPartition:
    topic, _, number = name.rpartition("-")
    return TopicPartition(topic, int(number))


def _groups() -> Iterator[tuple[str, dict[str, int], dict[str, TopicSubscription]]]:
    """All assignors on fresh groups; the cooperative one also after a member has come or gone."""
    rng = random.Random(20)
    for number in range(GROUPS):
        members = {}
        for n in range(rng.randrange(1, 6)):
            subscribed = (
                ["t0", "t1", "t2"] if number % 2 else sorted(rng.sample(["t0", "t1", "t2"], rng.randrange(1, 4)))
            )
            members[f"m{n}"] = TopicSubscription(subscribed, [], -1, f"static{9 - n}" if rng.random() < 0.3 else None)
        topics = {topic: rng.randrange(1, 9) for subscription in members.values() for topic in subscription.topics}
        for assignor in ("range", "roundrobin"):
            yield assignor, topics, members
        plain = {name: subscription._replace(instance=None) for name, subscription in members.items()}
        yield "cooperative-sticky", topics, plain
        before = ASSIGNORS["sticky"](topics, plain)
        now = {name: subscription._replace(owned=before[name], generation=3) for name, subscription in plain.items()}
        now["new"] = TopicSubscription(sorted(topics), [])
        yield "cooperative-sticky", topics, now
        left = {name: now[name] for name in sorted(plain)[1:]}
        read = {topic: topics[topic] for subscription in left.values() for topic in subscription.topics}
        if left:
            yield "cooperative-sticky", read, left


def _asked() -> Iterator[dict[str, Any]]:
    for assignor, topics, members in _groups():
        rows = {
            name: {
                "topics": list(subscription.topics),
                "instance": subscription.instance,
                "generation": subscription.generation,
                "owned": [f"{tp.topic}-{tp.partition}" for tp in subscription.owned],
            }
            for name, subscription in members.items()
        }
        yield {"assignor": assignor, "topics": topics, "members": rows}


def main() -> None:
    """Ask Java."""
    from tests.system.interop.java_tools import POMS, jars

    rows = list(_asked())
    argv = ["java", "-cp", f"{jars()}/*", str(POMS / "Assign.java")]
    result = subprocess.run(argv, input="\n".join(map(json.dumps, rows)), stdout=subprocess.PIPE, text=True, check=True)
    answers = [{**row, "java": json.loads(line)} for row, line in zip(rows, result.stdout.splitlines(), strict=True)]
    TABLE.write_text("".join(json.dumps(row) + "\n" for row in answers))


if __name__ == "__main__":
    main()
