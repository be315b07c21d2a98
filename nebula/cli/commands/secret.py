"""`nebula secret rotate|certificate`: replace the cluster secret,
and print the certificate that clients should trust."""

import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import click

from nebula.cli import context_files
from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.commands.login import has_own_authority
from nebula.model import StartRefused
from nebula.operations import report_paths
from nebula.operations.reports import fetch_report

if TYPE_CHECKING:
    from nebula.broker.security.trust.secret import Secret

PENDING_SECRET_FILE = "secret.next"
AT = "nebula.cli.commands.secret:"
COMMANDS = {
    "rotate": (AT + "rotate", "Rotate the secret on all nodes without downtime."),
    "certificate": (AT + "certificate", "Print the CA certificate that clients must trust."),
}
ALIASES = {"replace": "rotate", "renew": "rotate", "ca": "certificate", "cert": "certificate"}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def secret() -> None:
    """Rotate the secret of a secured cluster, or print its CA certificate."""


@click.command()
@click.option("--yes", is_flag=True, help="Rotate the secret. Without --yes, only show what would be done.")
@brokers_option
def rotate(yes: bool, brokers: BrokerList) -> None:
    """Rotate the secret on all nodes without downtime. Keys, certificates and tokens change with it.

    You may interrupt the command and rerun it: the nodes continue the rotation by themselves.
    """
    if not yes:
        advise("would rotate the secret on all nodes; add --yes to do it", is_dry_run=True)
        return
    rotate_with_context(brokers)
    click.echo("all nodes have the new secret, and no longer accept the old one", err=True)


@click.command()
@brokers_option
def certificate(brokers: BrokerList) -> None:
    """Print the CA certificate that clients must trust. The certificate is not confidential."""
    with connect(brokers) as client:
        report = fetch_report(client, report_paths.SECURITY, timeout=None)
    if not report or not report.get("certificate"):
        raise click.ClickException("this cluster has no secret, so it has no CA certificate of its own")
    click.echo(report["certificate"], nl=False)


def rotate_with_context(brokers: BrokerList, expelled: int | None = None) -> None:
    """Rotate the secret, and update the context that `nebula login` has saved on this machine."""
    from nebula.operations.secret_rotation import rotate_secret

    rotate_secret(partial(connect, brokers), ContextCredentials(expelled), expelled)


class ContextCredentials:
    """The `CredentialStore` in the folder of the contexts. It changes only files that `nebula login` has written."""

    def __init__(self, expelled: int | None) -> None:
        suffix = f".without-{expelled}" if expelled else ""
        self._pending_path = os.path.join(context_files.folder(), PENDING_SECRET_FILE + suffix)

    def load_pending(self) -> Secret | None:
        from nebula.broker.security.trust.secret import read_secrets

        with suppress(StartRefused):
            return read_secrets(self._pending_path)[0]
        return None

    def save_pending(self, secret: Secret) -> None:
        context_files.write(self._pending_path, secret.reveal() + "\n")

    def add_next_password(self, secret: Secret) -> None:
        """Append the password to its file. `connect` switches to it once the cluster refuses the current one."""
        from nebula.broker.security.trust.secret import admin_password

        name = _context_name()
        if name is None:
            advise(
                "The password of admin changes with the secret. "
                "Afterwards, run `nebula login` with a node's secret file."
            )
        else:
            path = context_files.password_path(name)
            context_files.write(path, f"{context_files.passwords(path)[0]}\n{admin_password(secret)}\n")

    def finish(self, secret: Secret) -> None:
        from nebula.broker.security.trust.client_trust import client_authorities

        if (name := _context_name()) is not None:
            if has_own_authority(name):
                context_files.write(context_files.authority_path(name), client_authorities([secret]).decode())
            path = context_files.password_path(name)
            context_files.write(path, context_files.passwords(path)[0] + "\n")
        with suppress(OSError):
            os.remove(self._pending_path)


def _context_name() -> str | None:
    """Return the context whose password this command uses, or None if `nebula login` has not saved that password."""
    return context_files.login_name(os.environ.get("NEBULA_PASSWORD_FILE", ""))
