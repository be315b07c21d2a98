"""Moves a topic to chosen nodes, and recreates the partitions that have lost all their replicas."""

import shlex
from typing import TYPE_CHECKING

from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.groups import list_groups
from nebula.operations.nodes import list_nodes, send_to_controller
from nebula.operations.reassignment import WantedReplicas, run_moves, start_moves
from nebula.operations.reports import cluster_report

if TYPE_CHECKING:
    from nebula.client import NebulaClient, TopicInfo


def move_topic(
    client: NebulaClient,
    topic: TopicInfo,
    partition: int | None,
    nodes: list[int],
    replicas: int | None,
    feedback: Feedback,
) -> None:
    """Move one partition or, with None, all partitions of a topic to `nodes`, and wait until they have moved.

    :param replicas: how many of the nodes each partition gets. None means all.
    """
    moves: WantedReplicas = {}
    if partition is None:
        name = topic.name
        for each in topic.partitions:
            first = each.partition % len(nodes)  # rotating the nodes distributes the leaders
            moves[TopicPartition(topic.name, each.partition)] = (nodes[first:] + nodes[:first])[:replicas]
    else:
        name = f"{topic.name}-{partition}"
        moves[TopicPartition(topic.name, partition)] = nodes[:replicas]
    moved = [each for each in topic.partitions if partition in (None, each.partition)]
    current_factors = {len(each.replicas) for each in moved}
    other_factors = current_factors - {len(nodes)}
    if replicas is None and other_factors:
        feedback.note(
            f"the replication factor of {name} changes from {min(other_factors)} to {len(nodes)}. "
            "To choose it, rerun with --replicas"
        )
    run_moves(client, moves, f"moving {name}", feedback)
    if topic.name not in client.topics(internal=True):
        raise OperationFailed(f"{topic.name} was deleted during the move")


def cancel_moves(client: NebulaClient, topic: str, partition: int | None) -> int:
    """Cancel the moves of one partition or, with None, of a whole topic. Return their number."""
    moving = [tp for tp in client.moving() if tp.topic == topic and partition in (None, tp.partition)]
    start_moves(client, dict.fromkeys(moving))
    return len(moving)


def find_lost_partitions(client: NebulaClient, topic: str, partition: int | None) -> list[int]:
    """Return the partitions of a topic that have lost all their replicas. `partition` restricts the search to one."""
    described = client.describe_topic(topic, offsets=False).partitions
    selected = [TopicPartition(topic, each.partition) for each in described if partition in (None, each.partition)]
    report = cluster_report(client)
    lost_names = {each["name"] for each in report.get("lost", ()) if each["empty"]} if report else set()
    return [tp.partition for tp in selected if str(tp) in lost_names]


def recreate_partitions(client: NebulaClient, topic: str, partitions: list[int], feedback: Feedback) -> bool:
    """Recreate lost partitions without records, and reset the groups that read them. Return whether all were reset."""
    from nebula.client.core.administration.groups import GROUP_TOPICS

    nodes = list_nodes(client, feedback)
    names = [str(TopicPartition(topic, number)) for number in partitions]
    for name in names:
        send_to_controller(client, nodes, "recreate", name)
    feedback.note(f"recreated {', '.join(names)} without records")
    return topic in GROUP_TOPICS or reset_groups(client, topic, partitions, feedback)


def reset_groups(client: NebulaClient, topic: str, partitions: list[int], feedback: Feedback) -> bool:
    """Reset all groups in recreated partitions. Return False if a group was not reset, or may not have been listed."""
    groups, why_incomplete = list_groups(client)
    were_reset = [_reset_group(client, group.name, topic, partitions, feedback) for group in groups]
    if why_incomplete:
        feedback.note(
            f"some groups may not have been reset, and may skip new records: {why_incomplete}. "
            f"When all nodes are running, and before you publish to {topic}, run this for each group that reads it: "
            f"{_reset_command('GROUP', topic, partitions)}"
        )
    return all(were_reset) and not why_incomplete


def _reset_group(client: NebulaClient, group: str, topic: str, partitions: list[int], feedback: Feedback) -> bool:
    """Reset a group to the beginning of recreated partitions, whose new records it would skip. Return the success."""
    try:
        offsets = client.group_offsets(group)
        partitions = [number for number in partitions if (topic, number) in offsets]
        if partitions:
            client.reset_group(group, topic, "earliest", partitions)
            feedback.note(f"reset group {group} to the beginning")
    except ClientError as error:
        command = _reset_command(group, topic, partitions)
        feedback.note(
            f"group {group} was not reset, and may skip new records: {error.text}. Stop its members, then: {command}"
        )
        return False
    return True


def _reset_command(group: str, topic: str, partitions: list[int]) -> str:
    """Return the command that resets a group to the beginning of these partitions."""
    options = (f"-p{number}" for number in partitions)
    return shlex.join(["nebula", "group", "reset", group, "-t", topic, *options, "--to", "earliest"])
