"""`nebula generate`: files for systemd, Prometheus and Grafana, on standard output."""

from __future__ import annotations

import getpass
import os
import shutil
import sys

import click

from nebula.cli.command_groups import SuggestingGroup
from nebula.cli.generate import alert_rules, dashboard, scrape_config, unit
from nebula.cli.generate.systemd import HOMES
from nebula.worker_names import MAX_WORKERS


@click.group(cls=SuggestingGroup)
def generate() -> None:
    """Write a systemd unit, a scrape configuration, alerts or a dashboard to standard output."""


@generate.command(
    "systemd", short_help="A systemd unit for one node.", context_settings={"ignore_unknown_options": True}
)
@click.option("--id", "node", required=True, help="The node's name.")
@click.option("--user", default=None, help="The user that runs it (default: you).")
@click.option("--data-dir", default=None, help="Its data directory (default /var/lib/nebula/ID).")
@click.option(
    "--workers", default=1, type=click.IntRange(1, MAX_WORKERS), help="How many nodes this machine runs as one."
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def systemd(node: str, user: str | None, data_dir: str | None, workers: int, arguments: tuple[str, ...]) -> None:
    """Write a systemd unit for one node. Any other flags, such as --peers and --config, become flags of the node."""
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
        hint = "Make the virtual environment with a Python outside of them, or set ProtectHome=read-only in the unit."
        click.echo(f"warning: Python is {python}, and the service does not see home directories. {hint}", err=True)


@generate.command("prometheus", short_help="What to scrape, or alerting rules.")
@click.argument("targets", nargs=-1)
@click.option("--ca", metavar="FILE", help="The nodes speak https, and Prometheus has their certificate in this file.")
@click.option("--user", help="Prometheus logs in as this user, who needs no rights.")
@click.option("--password-file", metavar="FILE", help="Where Prometheus has the user's password.")
@click.option("--alerts", is_flag=True, help="Write the alerting rules instead.")
def prometheus(
    targets: tuple[str, ...], ca: str | None, user: str | None, password_file: str | None, alerts: bool
) -> None:
    """Write what Prometheus scrapes. TARGETS are host:port of the nodes' HTTP (P+3000).

    Other machines reach that port only if the node was started with --listen-http.
    """
    if not targets and not alerts:
        raise click.UsageError("Name at least one target, such as 127.0.0.1:8001.")
    if bool(user) != bool(password_file):
        raise click.UsageError("--user and --password-file belong together.")
    login = (user, password_file) if user and password_file else None
    click.echo(alert_rules() if alerts else scrape_config(targets, ca=ca, login=login), nl=False)


@generate.command("grafana", short_help="A dashboard.")
def grafana() -> None:
    """Write a dashboard that Grafana can import."""
    click.echo(dashboard(), nl=False)
