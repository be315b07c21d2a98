"""`nebula node`, which is `twistd -n nebula` under a name that is easier to find, and `nebula init`."""

import os
import sys
from pathlib import Path

import click

from nebula.platforms import require_posix
from nebula.storage.layout import NodeLayout


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []}, add_help_option=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def node(arguments: tuple[str, ...]) -> None:
    """Run one node in the foreground; the flags are those of `twistd nebula`."""
    require_posix("`nebula node`")
    from twisted.scripts.twistd import run

    sys.argv = ["twistd", "-n", "nebula", *(("--help",) if arguments[:1] == ("-h",) else arguments)]
    run()


@click.command()
@click.argument("directory", metavar="DATA_DIR", type=click.Path(file_okay=False))
def init(directory: str) -> None:
    """Let the node that starts in DATA_DIR found a new secured cluster alone.

    Run it once, for the first node. Do not put it into a start script: after the loss of its disk, the node would found
    a second cluster. Nodes with --peers do not need it.
    """
    layout = NodeLayout(os.path.abspath(directory))
    try:
        if os.path.isdir(layout.partitions) and os.listdir(layout.partitions):
            raise click.ClickException(f"{directory} already belongs to a cluster; start its node")
        os.makedirs(directory, mode=0o700, exist_ok=True)
        Path(layout.new_cluster).touch()
    except OSError as error:
        raise click.ClickException(f"cannot prepare {directory}: {error.strerror}") from error
    click.echo(f"the node that starts in {layout.root} will found a new cluster", err=True)
    click.echo(
        "on a loopback address (127.x.x.x, ::1), that cluster is open to every user of this machine; "
        "to secure it there, add --auth on from the first start",
        err=True,
    )
