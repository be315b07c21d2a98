"""The entry point for Celery's commands, which makes the `celery` command import this package.

kombu has no entry point for transports.
"""

import click

from nebula import __version__


@click.command("nebula", hidden=True)
def show_version() -> None:
    """Show the version of the transport for nebula:// URLs."""
    click.echo(__version__)
