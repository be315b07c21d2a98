"""`nebula context add|use|list|remove`: manages named clusters."""

import os

import click

from nebula.addresses import text_of
from nebula.cli import context_files, names
from nebula.cli.cluster import BrokerList, BrokersParameter
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, show

AT = "nebula.cli.commands.context:"
COMMANDS = {
    "list": (AT + "list_", "List the contexts, and mark the current one."),
    "add": (AT + "add", "Add a context for a cluster."),
    "use": (AT + "use", "Set the current context."),
    "remove": (AT + "remove", "Remove a context."),
}
ALIASES = {"ls": "list", "new": "add", "create": "add", "select": "use", "rm": "remove", "delete": "remove"}
LOGIN_USAGE = "--user and --password-file must be given together, and the file must exist"
NAME = click.argument("name", shell_complete=names.contexts)


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def context() -> None:
    """Manage contexts. A context is a named cluster: its node addresses, the certificates to trust,
    and the user to authenticate as.

    Commands use the current context unless -b or NEBULA_BROKERS names a cluster.
    `-b NAME` selects a context for one command.
    """


@click.command("list")
@output_option
def list_(output: str) -> None:
    """List the contexts, and mark the current one."""
    current, rows = context_files.current_name(), []
    for name in context_files.names():
        loaded = _load(name)
        rows.append(
            {"name": name, "used": name == current, "brokers": loaded.brokers, "ca": loaded.ca, "user": loaded.user}
        )
    show(rows, output, "no contexts yet; add one with `nebula context add NAME HOST:PORT,...`")


def check_context_name(name: str) -> None:
    """:raises click.UsageError: no context can have this name."""
    if not context_files.is_valid_name(name):
        raise click.UsageError(f"{name!r}: a context name consists of letters, digits, dots, dashes and underscores")


@click.command()
@NAME
@click.argument("brokers", type=BrokersParameter())
@click.option(
    "--ca", help="Use TLS, and trust the CA certificates in this file. `system` selects this machine's trust store."
)
@click.option("--user", help="Authenticate as this user.")
@click.option("--password-file", help="File that contains the user's password.")
def add(name: str, brokers: BrokerList, ca: str | None, user: str | None, password_file: str | None) -> None:
    """Add the context NAME for the cluster at BROKERS (host:port,...).
    An existing context of that name is replaced. The first context that you add becomes the current one."""
    check_context_name(name)
    if ca is not None and ca != "system":
        if not os.path.isfile(ca):
            raise click.UsageError(f"--ca {ca}: there is no such file")
        ca = os.path.abspath(ca)
    if (user is None) != (password_file is None):
        raise click.UsageError(LOGIN_USAGE)
    if password_file:
        if not os.path.isfile(password_file):
            raise click.UsageError(LOGIN_USAGE)
        password_file = os.path.abspath(password_file)
    is_first = context_files.current_name() is None
    context_files.save(context_files.Context(name, tuple(map(text_of, brokers)), ca, user, password_file))
    if is_first:
        context_files.choose(name)
    if context_files.current_name() == name:
        click.echo(f"added {name}; it is now the current context", err=True)
    else:
        click.echo(f"added {name}; select it with `nebula context use {name}`", err=True)


@click.command()
@NAME
def use(name: str) -> None:
    """Make NAME the current context for all commands."""
    _check_exists(name)
    context_files.choose(name)
    click.echo(f"the current context is now {name}: {', '.join(_load(name).brokers)}", err=True)


@click.command()
@NAME
def remove(name: str) -> None:
    """Remove the context NAME. The cluster itself is not affected."""
    _check_exists(name)
    context_files.remove(name)
    click.echo(f"removed {name}", err=True)


def _check_exists(name: str) -> None:
    if name not in context_files.names():
        known = ", ".join(context_files.names()) or "none yet"
        raise click.UsageError(f"there is no context {name!r}. Contexts: {known}")


def _load(name: str) -> context_files.Context:
    try:
        loaded = context_files.load(name)
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    return loaded or context_files.Context(name, ())
