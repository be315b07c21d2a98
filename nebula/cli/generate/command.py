"""`nebula generate`: files for systemd, Prometheus and Grafana, on standard output."""

import getpass
import os
import shutil
import sys

import click

from nebula.addresses import bare_host, is_loopback
from nebula.cli.command_groups import SuggestingGroup
from nebula.cli.generate import alert_rules, dashboard, scrape_config, unit
from nebula.cli.generate.systemd import HOMES
from nebula.supervisor.names import MAX_WORKERS


@click.group(cls=SuggestingGroup)
def generate() -> None:
    """Print a systemd unit, a Prometheus scrape configuration, alerting rules or a Grafana dashboard."""


@generate.command(
    "systemd", short_help="Print a systemd unit for one node.", context_settings={"ignore_unknown_options": True}
)
@click.option("--id", "node", required=True, help="The node's id.")
@click.option("--user", default=None, help="The user that runs the node (default: the current user).")
@click.option("--data-dir", default=None, help="The node's data directory (default: /var/lib/nebula/ID).")
@click.option(
    "--workers", default=1, type=click.IntRange(1, MAX_WORKERS), help="Number of worker nodes to run as one service."
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def systemd(node: str, user: str | None, data_dir: str | None, workers: int, arguments: tuple[str, ...]) -> None:
    """Print a systemd unit for one node. Any other flags, such as --peers and --config, are passed to the node."""
    from nebula.broker.security.trust.token import KIND

    if any(word.removeprefix("--join=").startswith(f"{KIND}.") for word in arguments):
        raise click.UsageError("Every user can read a unit. Put the join token into a file, and name that with --join.")
    beside = os.path.join(os.path.dirname(sys.executable), "twistd")
    twistd = beside if os.path.exists(beside) else shutil.which("twistd") or beside
    directory = os.path.abspath(data_dir) if data_dir else f"/var/lib/nebula/{node}"
    try:
        runs_as = user or getpass.getuser()
        text = unit(node, arguments, twistd=twistd, user=runs_as, directory=directory, workers=workers)
    except ValueError as bad:
        raise click.UsageError(str(bad)) from bad
    click.echo(text, nl=False)
    python = os.path.realpath(sys.executable)
    if python.startswith(HOMES) and "ProtectHome=yes" in text:
        hint = (
            "Create the virtual environment with a Python outside /home and /root, or set ProtectHome=read-only "
            "in the unit."
        )
        click.echo(f"warning: Python is {python}, and the service cannot access home directories. {hint}", err=True)


@generate.command("prometheus", short_help="Print a scrape configuration or alerting rules.")
@click.argument("targets", nargs=-1)
@click.option(
    "--ca", metavar="FILE", help="Scrape over HTTPS. This is the path of the CA certificate on the Prometheus server."
)
@click.option("--user", help="Authenticate as this user, who needs `describe` on the cluster.")
@click.option("--password-file", metavar="FILE", help="Path of the user's password file on the Prometheus server.")
@click.option("--cluster", metavar="NAME", help="Add the label `cluster`, which all alerts keep.")
@click.option("--alerts", is_flag=True, help="Print the alerting rules instead.")
def prometheus(
    targets: tuple[str, ...],
    ca: str | None,
    user: str | None,
    password_file: str | None,
    cluster: str | None,
    alerts: bool,
) -> None:
    """Print a Prometheus scrape configuration.
    TARGETS are the nodes' HTTP addresses (host:port, where the port is P+3000).

    Other machines can reach that port only if the node was started with --listen-http.
    """
    if not targets and not alerts:
        raise click.UsageError("Name at least one target, such as 127.0.0.1:8001.")
    if bool(user) != bool(password_file):
        raise click.UsageError("--user and --password-file must be given together.")
    if user and not ca and not all(is_loopback(bare_host(each.rpartition(":")[0])) for each in targets):
        raise click.UsageError("Prometheus would send the password in plaintext. Add --ca.")
    login = (user, password_file) if user and password_file else None
    click.echo(alert_rules() if alerts else scrape_config(targets, ca=ca, login=login, cluster=cluster), nl=False)


@generate.command("grafana", short_help="Print a Grafana dashboard.")
def grafana() -> None:
    """Print a dashboard that Grafana can import."""
    click.echo(dashboard(), nl=False)
