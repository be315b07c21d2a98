"""Names that a shell completes. Whoever presses Tab waits, so an error is no name."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click

from nebula.cli import context_files
from nebula.cli.cluster import SHORT_TIMEOUT_S, plain, usual
from nebula.cli.terminal import TERMINAL
from nebula.operations.nodes import list_nodes

if TYPE_CHECKING:
    from nebula.client import NebulaClient

Complete = Callable[[click.Context, click.Parameter, str], list[str]]


def _of_cluster(ask: Callable[[NebulaClient], Iterable[str]]) -> Complete:
    """A shell completion function that queries the cluster."""

    def complete(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
        from nebula.errors import ClientError

        try:
            with plain(context.params.get("brokers") or usual(), timeout=SHORT_TIMEOUT_S, first_contact=0.0) as client:
                return [name for name in ask(client) if name.startswith(begun)]
        except (ClientError, click.ClickException):
            return []

    return complete


topics = _of_cluster(lambda client: client.topics())
groups = _of_cluster(lambda client: [each.name for each in client.groups()])
nodes = _of_cluster(lambda client: [each.name for each in list_nodes(client, TERMINAL)])
users = _of_cluster(lambda client: [each.name for each in client.users()])
either = _of_cluster(lambda client: [*client.topics(), *(each.name for each in client.groups())])


def contexts(_context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Completes names of clusters."""
    return context_files.names(begun)


def codes(_context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Completes codes and names of errors."""
    from nebula.errors.registry import REGISTRY

    return [word for entry in REGISTRY.values() for word in (entry.code, entry.name) if word.startswith(begun)]


def configs(_context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Completes configs of topics, as NAME=."""
    from nebula.cluster.configs import DEFINITIONS

    return [f"{name}=" for name in DEFINITIONS if name.startswith(begun)]
