"""`nebula topic`: the commands about topics and their records."""

from __future__ import annotations

import click

from nebula.cli.command_groups import LazyGroup

AT = "nebula.cli.topics:"
COMMANDS = {
    "create": (AT + "create", "Create a topic."),
    "list": (AT + "list_", "List the topics, and how many records they hold."),
    "describe": (AT + "describe", "Show leaders, replicas and offsets of a topic, or its configs."),
    "alter": (AT + "alter", "Change configs, or add partitions."),
    "delete": (AT + "delete", "Delete a topic."),
    "trim": (AT + "trim", "Delete old records of a partition."),
    "move": (AT + "move", "Choose the nodes that have the replicas."),
    "recreate": (AT + "recreate", "Let partitions whose replicas are all lost continue empty."),
    "produce": ("nebula.cli.records:produce", "Publish lines of text."),
    "consume": ("nebula.cli.records:consume", "Print records."),
    "resend": (AT + "resend", "Send dead letters back to where they came from."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def topic() -> None:
    """Create, list, describe, alter and delete topics; produce and consume."""
