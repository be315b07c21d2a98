"""Shell completion of names. An error yields no suggestions, because the user is waiting."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click

from nebula.cli import context_files
from nebula.cli.cluster import SHORT_TIMEOUT_S, default_brokers, new_client
from nebula.cli.terminal import TERMINAL
from nebula.operations.nodes import list_nodes

if TYPE_CHECKING:
    from nebula.client import NebulaClient

Complete = Callable[[click.Context, click.Parameter, str], list[str]]


def _from_cluster(list_names: Callable[[NebulaClient], Iterable[str]]) -> Complete:
    """A shell completion function that queries the cluster."""

    def complete(context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
        from nebula.errors import ClientError

        try:
            with new_client(
                context.params.get("brokers") or default_brokers(), timeout=SHORT_TIMEOUT_S, first_contact=0.0
            ) as client:
                return [name for name in list_names(client) if name.startswith(prefix)]
        except ClientError, click.ClickException:
            return []

    return complete


topics = _from_cluster(lambda client: client.topics())
groups = _from_cluster(lambda client: [each.name for each in client.groups()])
nodes = _from_cluster(lambda client: [each.name for each in list_nodes(client, TERMINAL)])
users = _from_cluster(lambda client: [each.name for each in client.users()])
topics_and_groups = _from_cluster(lambda client: [*client.topics(), *(each.name for each in client.groups())])


def contexts(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Completes names of clusters."""
    return context_files.names(prefix)


def codes(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Completes codes and names of errors."""
    from nebula.errors.registry import REGISTRY

    return [word for entry in REGISTRY.values() for word in (entry.code, entry.name) if word.startswith(prefix)]


def configs(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Completes configs of topics, as NAME=."""
    from nebula.cluster.configs import DEFINITIONS

    return [f"{name}=" for name in DEFINITIONS if name.startswith(prefix)]
