"""`nebula user list|add|passwd|remove`."""

import os
import secrets
import stat
import sys
from contextlib import suppress
from functools import partial
from typing import Any, BinaryIO

import click

from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.commands.schedules import pending_counts
from nebula.cli.output import keep_private, output_option, show
from nebula.text_files import UnclearText, first_line

AT = "nebula.cli.commands.users:"
COMMANDS = {
    "list": (AT + "list_", "List the users."),
    "add": (AT + "add", "Add a user with a password."),
    "passwd": (AT + "passwd", "Change a user's password."),
    "remove": (AT + "remove", "Remove a user."),
}
ALIASES = {"ls": "list", "create": "add", "new": "add", "password": "passwd", "rm": "remove", "delete": "remove"}
GENERATED_PASSWORD_BYTES = 24
"""The random bytes of a generated password, which give 32 characters."""
NAME = click.argument("name", shell_complete=names.users)


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def user() -> None:
    """Manage the users of a secured cluster, or of one with `--auth on`.
    The manual's page "Authentication" shows how to configure clients.

    A password is entered at a prompt, read from a file or generated.
    It is never passed as an argument, where other users of the machine could see it.
    """


def password_options(command: Any) -> Any:
    """`--password-file` and `--generate`, as the parameters `password_file` and `generate`."""
    generate = click.option(
        "--generate",
        is_flag=True,
        help="Generate a password and print it. If the output is a file, it is made readable only by you.",
    )
    file = click.option("--password-file", type=click.File("rb"), help="Read the password from this file's first line.")
    return generate(file(command))


def _password(name: str, password_file: BinaryIO | None, generate: bool) -> str:
    if generate and password_file:
        raise click.UsageError("give either --generate or --password-file, not both")
    if generate:
        return secrets.token_urlsafe(GENERATED_PASSWORD_BYTES)
    if password_file:
        try:
            given = first_line(password_file)
        except UnclearText as error:
            raise click.ClickException(f"--password-file {password_file.name}: {error}") from error
        if not given:
            raise click.ClickException(f"--password-file {password_file.name}: its first line is empty")
        return given
    if not sys.stdin.isatty():
        raise click.UsageError("there is no terminal to ask for the password: use --password-file or --generate")
    return click.prompt(f"Password for {name}", hide_input=True, confirmation_prompt=True, err=True)


def _password_from_file(name: str, path: str) -> str:
    """The password in a file, which is created with a new one if it does not exist.

    The file is written before the user is added, so that an interrupted command loses no password.
    """
    with suppress(FileExistsError), open(path, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as new:
        new.write(_password(name, None, generate=True) + "\n")
    with open(path, "rb") as file:
        return _password(name, file, generate=False)


def _is_output_an_empty_file() -> bool:
    """Whether standard output is an empty file, as after the shell's `> FILE`, and not a log of both streams."""
    with suppress(OSError, ValueError):  # a stream that is no file
        status = os.fstat(sys.stdout.fileno())
        return stat.S_ISREG(status.st_mode) and not status.st_size and not os.path.samestat(status, os.fstat(2))
    return False


def _leave_existing(name: str, generate: bool) -> None:
    """End `add --if-not-exists` for a user that exists."""
    if generate and _is_output_an_empty_file():
        raise click.ClickException(
            f"user {name!r} already exists, so no password was generated, and the output file is empty. "
            "The shell's > empties a file on every run; use --generate-file FILE instead"
        )
    click.echo(f"{name} already exists, and keeps its password", err=True)


def _set_password(
    name: str,
    brokers: BrokerList,
    password_file: BinaryIO | None,
    generate: bool,
    must_exist: bool,
    if_not_exists: bool = False,
    generate_file: str | None = None,
) -> None:
    with connect(brokers) as client:
        if any(each.name == name for each in client.users()) != must_exist:
            if if_not_exists:
                return _leave_existing(name, generate)
            message = (
                f"there is no user {name!r}; add it with `nebula user add`"
                if must_exist
                else (f"user {name!r} already exists; to change the password, run `nebula user passwd {name}`")
            )
            raise click.ClickException(message)
        password = (
            _password_from_file(name, generate_file) if generate_file else _password(name, password_file, generate)
        )
        client.set_password(name, password)
    if generate:
        keep_private(sys.stdout)
        click.echo(password)
    click.echo(f"{name} has a new password" if must_exist else f"added {name}", err=True)
    if must_exist:
        click.echo(
            "Running clients with the old password are refused from now on. Restart them with the new one.", err=True
        )


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List the users and their SASL mechanisms."""
    with connect(brokers) as client:
        rows = [{"user": each.name, "mechanisms": list(each.mechanisms)} for each in client.users()]
    show(rows, output, "no users yet; add one with `nebula user add NAME`")


@click.command()
@NAME
@password_options
@click.option(
    "--generate-file",
    type=click.Path(dir_okay=False),
    help="Generate a password into this file, which only you can read. If the file exists, use its password.",
)
@click.option("--if-not-exists", is_flag=True, help="Succeed if the user exists, and keep the password.")
@brokers_option
def add(
    name: str,
    brokers: BrokerList,
    password_file: BinaryIO | None,
    generate: bool,
    generate_file: str | None,
    if_not_exists: bool,
) -> None:
    """Add the user NAME."""
    if generate_file and (generate or password_file):
        raise click.UsageError("--generate-file cannot be combined with --generate or --password-file")
    _set_password(
        name,
        brokers,
        password_file,
        generate,
        must_exist=False,
        if_not_exists=if_not_exists,
        generate_file=generate_file,
    )


@click.command()
@NAME
@password_options
@brokers_option
def passwd(name: str, brokers: BrokerList, password_file: BinaryIO | None, generate: bool) -> None:
    """Change the password of the user NAME.

    Running clients with the old password are refused at once, until you restart them with the new one. To avoid that
    outage, add a second user with the same ACLs, move the clients to it, and then remove the first.
    """
    _set_password(name, brokers, password_file, generate, must_exist=True)


@click.command()
@NAME
@click.option("--yes", is_flag=True, help="Remove the user. Without --yes, only show what would be removed.")
@brokers_option
def remove(name: str, yes: bool, brokers: BrokerList) -> None:
    """Remove the user NAME. Clients that authenticated as this user lose access."""
    with connect(brokers) as client:
        known = any(each.name == name for each in client.users())
        if not known or (yes and not client.remove_user(name)):
            raise click.ClickException(f"there is no user {name!r}; `nebula user list` lists the users")
        pending = pending_counts(client)
    advise(f"removed {name}" if yes else f"would remove {name}; add --yes to do it", is_dry_run=not yes)
    if pending:
        advise(
            f"records that {name} has scheduled are still delivered, because schedules do not name their writers. "
            f"`nebula schedule list TOPIC` shows those that are pending in: {', '.join(pending)}"
        )
