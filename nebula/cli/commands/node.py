"""`nebula node`: `twistd -n nebula` under a name that is easier to find."""

from __future__ import annotations

import sys

import click

from nebula.platforms import require_posix


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []}, add_help_option=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def node(arguments: tuple[str, ...]) -> None:
    """Run one node in the foreground; the flags are those of `twistd nebula`."""
    require_posix("`nebula node`")
    from twisted.scripts.twistd import run

    sys.argv = ["twistd", "-n", "nebula", *(("--help",) if arguments[:1] == ("-h",) else arguments)]
    run()
