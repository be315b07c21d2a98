"""`nebula secret rotate|certificate`: replace the cluster secret,
and print the certificate that clients should trust."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from nebula.cli import context_files, report_paths
from nebula.cli.cluster import REPORT_TIMEOUT_S, TIMES, BrokerList, brokers_option, connect, together
from nebula.cli.command_groups import LazyGroup
from nebula.cli.commands.login import has_own_authority
from nebula.cli.reports import fetch_report
from nebula.errors.client import ClientError

if TYPE_CHECKING:
    from nebula.broker.cluster_secret.report_types import SecurityReport
    from nebula.broker.trust.secret import Secret
    from nebula.client import NebulaClient, Node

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
        click.echo("would rotate the secret on all nodes; add --yes to do it", err=True)
        return
    replace(brokers)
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


# Replaces the secret of a cluster, and keeps this machine's login as its administrator.
# The command makes the new secret, so that it can compute the administrator's next password from it.
# It keeps the secret in a file until all nodes are done: who types the command again continues with the same one.

NEXT = "secret.next"
"""The file with the new secret, beside the contexts."""
ROTATION_TIMEOUT_S = 40.0
"""How long to wait for the rotation. It takes a few seconds, unless a node is down."""
PAUSE_S, MAX_PAUSE_S = 0.3, 4.0
"""The initial and the maximum interval between progress checks. It grows while no node responds."""


def replace(brokers: BrokerList, expelled: int | None = None) -> None:
    """Rotate the cluster secret, and wait until all nodes have done so.

    :param expelled: the ID of a node that must not get the new secret.
    :raises click.ClickException: the rotation is not finished yet, or is not possible.
    """
    path = os.path.join(context_files.folder(), NEXT + (f".without-{expelled}" if expelled else ""))
    with connect(brokers) as client:
        new = _order(client, path, expelled)
    _wait(brokers, new, expelled)
    with connect(brokers):
        _keep(new)
    with suppress(OSError):
        os.remove(path)


def _login_name() -> str | None:
    """The context whose password this command uses, if `nebula login` has saved it. Other files are the user's."""
    return context_files.login_name(os.environ.get("NEBULA_PASSWORD_FILE", ""))


def _expect(new: Secret) -> None:
    """The password of `admin` will be the one of this secret soon, whether this command continues or not.
    `connect` finds out when."""
    from nebula.broker.trust.secret import admin_password

    name = _login_name()
    if name is None:
        click.echo(
            "The password of admin changes with the secret. Afterwards, run `nebula login` with a node's secret file.",
            err=True,
        )
    else:
        path = context_files.password_path(name)
        context_files.write(path, f"{context_files.passwords(path)[0]}\n{admin_password(new)}\n")


def _keep(secret: Secret) -> None:
    """Forget the old login and certificate."""
    from nebula.broker.trust.client_trust import client_authorities

    if (name := _login_name()) is not None:
        if has_own_authority(name):
            context_files.write(context_files.authority_path(name), client_authorities([secret]).decode())
        path = context_files.password_path(name)
        context_files.write(path, context_files.passwords(path)[0] + "\n")


def _begun(path: str) -> Secret | None:
    """The secret of an earlier command that was interrupted; None if there is none."""
    from nebula.broker.trust.secret import read_secrets
    from nebula.model import StartRefused

    with suppress(StartRefused):
        return read_secrets(path)[0]
    return None


def _order(client: NebulaClient, path: str, expelled: int | None) -> Secret:
    """Order it of one node. Returned is the new secret. :raises ClientError: no node takes the order."""
    from nebula.broker.trust.secret import generate_next_secret

    reports = _standing(client, expelled, REPORT_TIMEOUT_S) or _standing(client, expelled, TIMES["timeout"])
    if not reports:
        raise click.ClickException("no node that could start the rotation responds")
    known, begun = _names(reports), _begun(path)
    goes_on = begun is not None and begun.name in known and (len(known) > 1 or not expelled)  # a node may come back
    new = (
        begun
        if begun is not None and goes_on
        else generate_next_secret(report["number"] for report in reports.values())
    )
    context_files.write(path, new.reveal() + "\n")
    if not goes_on and any(report["first_login"] for report in reports.values()):
        _expect(new)
    client.order(next(iter(reports)), f"rotate/{expelled or ''}", new.reveal())
    return new


def _standing(client: NebulaClient, expelled: int | None, timeout: float) -> dict[int, SecurityReport]:
    """The security report of each node that responds and is not being expelled."""

    def one(node: Node) -> SecurityReport | None:
        with suppress(ClientError):
            return fetch_report(client, report_paths.SECURITY, node.id, timeout)
        return None

    nodes = [node for node in client.nodes() if node.id != expelled]
    return {node.id: report for node, report in zip(nodes, together(one, nodes), strict=True) if report}


def _names(reports: Mapping[int, SecurityReport]) -> set[str | None]:
    """All secrets that count anywhere."""
    return {name for report in reports.values() for name in (report["secret"], *report["accepts"])}


def _wait(brokers: BrokerList, new: Secret, expelled: int | None) -> None:
    """Wait until all nodes have one secret. :raises click.ClickException: it takes too long."""
    until, pause, missing = time.monotonic() + ROTATION_TIMEOUT_S, PAUSE_S, ""
    while time.monotonic() < until:
        time.sleep(pause)
        try:
            with connect(brokers) as client:
                reports = _standing(client, expelled, REPORT_TIMEOUT_S)
                waits = {name: why for report in reports.values() for name, why in report["waits"].items()}
                if not waits and _names(reports) == {new.name}:
                    return
                if reports and new.name not in _names(reports):
                    _again(client, new, expelled, reports)
            missing = ", ".join(f"{name} ({why})" if why else name for name, why in sorted(waits.items()))
            pause = PAUSE_S
        except ClientError as error:  # the password may be changing just now, and repeated failures cause a lockout
            missing, pause = f"a response ({error})", min(2 * pause, MAX_PAUSE_S)
    raise click.ClickException(
        f"the old secret may still be accepted: this command is waiting for {missing or 'a response'}. "
        "The nodes continue the rotation by themselves. Rerun the command to see their progress"
    )


def _again(client: NebulaClient, new: Secret, expelled: int | None, reports: Mapping[int, SecurityReport]) -> None:
    """Repeat the order, because the node that had it failed before passing it on.

    :raises click.ClickException: someone else has replaced the secret.
    """
    if max(report["number"] for report in reports.values()) >= new.number:
        raise click.ClickException(
            "another secret rotation is in progress. When it has finished, run `nebula login` with a node's secret file"
        )
    client.order(next(iter(reports)), f"rotate/{expelled or ''}", new.reveal())
