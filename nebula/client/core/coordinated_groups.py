"""Groups whose coordinator assigns, as seen from outside: consumers of KIP-848, share groups (KIP-932) and Kafka Streams (KIP-1071).

Each kind has a description and a heartbeat of its own. They have most fields in common.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from nebula.client.core.apis import (
    DESCRIBE_COORDINATED,
    DESCRIBE_SHARE,
    DESCRIBE_STREAMS,
    GROUP_HEARTBEAT,
    SHARE_HEARTBEAT,
    STREAMS_HEARTBEAT,
)
from nebula.client.core.coordinated_membership import LEAVES
from nebula.client.core.rows import unpacked_as
from nebula.field_texts import fields_in_help
from nebula.model import TopicPartition

GroupFields = Mapping[str, Any]


class GroupCallKeys(NamedTuple):
    """The numbers of a kind's calls."""

    describe: int
    heartbeat: int


PROTOCOLS = {
    "consumer": GroupCallKeys(DESCRIBE_COORDINATED, GROUP_HEARTBEAT),
    "share": GroupCallKeys(DESCRIBE_SHARE, SHARE_HEARTBEAT),
    "streams": GroupCallKeys(DESCRIBE_STREAMS, STREAMS_HEARTBEAT),
}
"""By the type that ListGroups names."""


@fields_in_help
@unpacked_as(5)
class MemberInfo(NamedTuple):
    """One member."""

    id: str
    """The name that the group knows it by."""
    client_id: str
    """The name that its program has given it."""
    host: str
    """The address from which it is connected."""
    instance: str | None
    """Its name as a static member, if it is one."""
    assignment: list[TopicPartition]
    """The partitions that it reads."""
    epoch: int | None = None
    """The epoch of the group that it has reached; None if the members assign."""
    goal: list[TopicPartition] | None = None
    """The partitions that it shall read, as the coordinator has decided; None if the members decide, or if it does not say."""


def members_of(protocol: str, row: GroupFields) -> Iterator[MemberInfo]:
    """The members in a group's description."""
    sources = _sources(row) if protocol == "streams" else {}
    for each in row["members"]:
        places, goal = each["assignment"], each.get("target_assignment")
        yield MemberInfo(
            each["member_id"], each["client_id"], each["client_host"], each.get("instance_id"),
            _places(places, sources), each["member_epoch"], _places(goal, sources) if goal is not None else None,
        )  # fmt: skip


def _sources(row: GroupFields) -> dict[str, list[str]]:
    """The topics that tasks of Kafka Streams read, by the part of the program that they belong to."""
    parts = (row["topology"] or {}).get("subtopologies") or ()
    return {
        part["subtopology_id"]: [
            *part["source_topics"],
            *(topic["name"] for topic in part["repartition_source_topics"]),
        ]
        for part in parts
    }


def _places(assignment: GroupFields, sources: Mapping[str, list[str]]) -> list[TopicPartition]:
    if "topic_partitions" in assignment:
        return sorted(
            TopicPartition(row["topic_name"], number)
            for row in assignment["topic_partitions"]
            for number in row["partitions"]
        )
    return sorted(
        TopicPartition(topic, number)
        for row in assignment["active_tasks"]
        for topic in sources.get(row["subtopology_id"], ())
        for number in row["partitions"]
    )


def farewell(group: str, member: MemberInfo) -> dict[str, Any]:
    """The heartbeat with which a member leaves for good. Fields that a kind does not have are left out by the codec."""
    return {
        "group_id": group, "member_id": member.id, "member_epoch": LEAVES, "instance_id": member.instance, "rack_id": None,
        "rebalance_timeout_ms": -1, "subscribed_topic_names": None, "subscribed_topic_regex": None, "server_assignor": None,
        "topic_partitions": None, "endpoint_information_epoch": 0, "topology": None, "active_tasks": None, "standby_tasks": None,
        "warmup_tasks": None, "process_id": None, "user_endpoint": None, "client_tags": None, "task_offsets": None,
        "task_end_offsets": None, "shutdown_application": False,
    }  # fmt: skip
