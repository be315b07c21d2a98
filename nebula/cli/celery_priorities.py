"""Names the further topics of a Celery queue with priorities, which a command on its first topic does not cover."""

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from nebula.errors import ClientError

if TYPE_CHECKING:
    from nebula.client import NebulaClient

STEP = re.compile(r"\._priority\d+\.")
"""The part of a name that `nebula.celery.topics` inserts for each step but the first."""


def note_priority_topics(client: NebulaClient, topic: str) -> None:
    """Say which topics have the other priorities of the Celery queue in `topic`, if any."""
    if "." not in topic:  # the transport's topics begin with their namespace
        return
    with suppress(ClientError):
        others = sorted(name for name in client.topics() if name != topic and STEP.sub(".", name, 1) == topic)
        if others:
            click.echo(f"left out: Celery's tasks with other priorities, in {', '.join(others)}", err=True)
