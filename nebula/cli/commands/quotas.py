"""`nebula quota list|set|remove`."""

from typing import Any

import click

from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, show
from nebula.cluster.config_units import plain_rate
from nebula.cluster.configs import BadConfig

AT = "nebula.cli.commands.quotas:"
COMMANDS = {
    "list": (AT + "list_", "List all quotas."),
    "set": (AT + "set_", "Set quotas for a user, client id or IP address."),
    "remove": (AT + "remove", "Remove quotas."),
}
DEFAULT_ENTITY = "*"
"""The name for all users, clients or addresses that have no quota of their own."""


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def quota() -> None:
    """Manage quotas for users, client ids and IP addresses. Each node enforces a quota separately."""


def entity_options(command: Any) -> Any:
    """Add the options that select a quota's entity."""
    command = click.option("--ip", metavar="ADDRESS", help="Apply to clients at this IP address.")(command)
    command = click.option("--client", metavar="ID", help="Apply to clients with this client id.")(command)
    return click.option(
        "--user", metavar="NAME", help="Apply to this user. * is the default for users without their own quota."
    )(command)


def _entity(user: str | None, client: str | None, ip: str | None) -> dict[str, str | None]:
    given = {"user": user, "client-id": client, "ip": ip}
    entity = {kind: None if name == DEFAULT_ENTITY else name for kind, name in given.items() if name is not None}
    if not entity:
        raise click.UsageError("Specify --user, --client or --ip. '*' selects the default quota.")
    return entity


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List all quotas."""
    with connect(brokers) as client:
        found = client.quotas()
    rows = [
        {
            **{
                kind: quota.entity.get(kind, "") or (DEFAULT_ENTITY if kind in quota.entity else None)
                for kind in ("user", "client-id", "ip")
            },
            "quota": key,
            "value": value,
        }
        for quota in found
        for key, value in sorted(quota.values.items())
    ]
    show(rows, output, "no quotas: clients are not throttled")


@click.command("set")
@click.argument("values", nargs=-1, required=True, metavar="QUOTA=NUMBER...")
@entity_options
@brokers_option
def set_(values: tuple[str, ...], user: str | None, client: str | None, ip: str | None, brokers: BrokerList) -> None:
    """Set one or more quotas as QUOTA=NUMBER.

    For users and client ids: producer_byte_rate and consumer_byte_rate (bytes per second, such as 10m),
    request_percentage (of a node's time) and controller_mutation_rate (partitions created or deleted per second).

    For IP addresses: connection_creation_rate (connections per second).
    """
    changes: dict[str, float | None] = {}
    for text in values:
        key, equals, number = text.partition("=")
        if not key or not equals:
            raise click.UsageError(f"{text!r} is not QUOTA=NUMBER, as in producer_byte_rate=10m")
        try:
            changes[key] = plain_rate(key, number)
        except BadConfig as error:
            raise click.UsageError(str(error)) from None
    entity = _entity(user, client, ip)
    with connect(brokers) as connected:
        connected.alter_quota(entity, changes)


@click.command()
@click.argument("names", nargs=-1, metavar="[QUOTA...]")
@entity_options
@brokers_option
def remove(names: tuple[str, ...], user: str | None, client: str | None, ip: str | None, brokers: BrokerList) -> None:
    """Remove the named quotas, or all quotas, of a user, client id or IP address."""
    entity = _entity(user, client, ip)
    with connect(brokers) as connected:
        known = next((quota.values for quota in connected.quotas() if quota.entity == entity), {})
        missing = [name for name in names if name not in known]
        if missing or not known:
            raise click.UsageError(
                f"There is no such quota{': ' + missing[0] if missing else ''}. `nebula quota list` lists all quotas."
            )
        connected.alter_quota(entity, dict.fromkeys(names or known))
