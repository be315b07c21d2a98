"""`nebula topic`: the commands about topics and their records."""

import click

from nebula.cli.command_groups import LazyGroup

AT = "nebula.cli.commands.topic_admin:"
COMMANDS = {
    "create": (AT + "create", "Create a topic."),
    "list": (AT + "list_", "List the topics and their sizes."),
    "describe": (AT + "describe", "Show a topic's leaders, replicas and offsets, or its configs."),
    "alter": (AT + "alter", "Change configs, or add partitions."),
    "delete": (AT + "delete", "Delete a topic."),
    "trim": (AT + "trim", "Delete a partition's oldest records."),
    "move": (AT + "move", "Reassign replicas to other nodes."),
    "recreate": (AT + "recreate", "Recreate partitions that have lost all their replicas."),
    "produce": ("nebula.cli.commands.produce:produce", "Publish lines of text."),
    "consume": ("nebula.cli.commands.consume:consume", "Print records."),
    "resend": (AT + "resend", "Send dead letters back to their groups."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def topic() -> None:
    """Create, list, describe, alter and delete topics; produce and consume."""
