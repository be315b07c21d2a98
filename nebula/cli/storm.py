"""`nebula storm`: four real nodes on a very bad day, and a check of every record."""

from __future__ import annotations

import os
import shutil
import tempfile

import click

from nebula.cli.running import INTERRUPTED
from nebula.platforms import require_linux


@click.command()
@click.option("--seed", default=1, show_default=True, type=click.IntRange(0), help="Another seed is another storm.")
@click.option(
    "--minutes", default=1.0, show_default=True, type=click.FloatRange(0.1, 10_000), help="How long it lasts."
)
@click.option("--faults", help="Draw only from these kinds of faults, as in kill,cut. An empty text: no faults.")
@click.option(
    "--upgrade-from",
    type=click.Path(exists=True, file_okay=False, resolve_path=True),
    default="",
    help="Begin with an earlier version of Nebula, which pip has put here with --target, and upgrade it during the storm.",
)
@click.option("--directory", type=click.Path(file_okay=False), help="Keep the nodes' logs and files here.")
def storm(seed: int, minutes: float, faults: str | None, upgrade_from: str, directory: str | None) -> int:
    """Break a cluster of four new nodes in many ways while clients use it, and check that no record is lost.

    It touches no other cluster, and leaves nothing behind but the files of a storm that found something. The exit code is 0 only if no rule
    was broken.
    """
    require_linux("`nebula storm`")
    from nebula.testing.storm.playing import Order, known_faults, play

    chosen = None if faults is None else tuple(name.strip() for name in faults.split(",") if name.strip())
    unknown = sorted(set(chosen or ()) - set(known_faults()))
    if unknown:
        raise click.BadParameter(f"{unknown[0]!r} is none of {', '.join(known_faults())}", param_hint="--faults")
    place = os.path.abspath(directory) if directory else tempfile.mkdtemp(prefix="nebula-storm-")
    if directory and os.path.exists(place) and os.listdir(place):
        raise click.BadParameter(f"{directory} is not empty", param_hint="--directory")
    os.makedirs(place, exist_ok=True)
    code = INTERRUPTED
    try:
        code = play(Order(seed, minutes * 60, place, chosen, upgrade_from))
    finally:
        if not directory and code in (0, INTERRUPTED):
            shutil.rmtree(place, ignore_errors=True)
        else:
            click.echo(f"The logs and files of the nodes are in {place}")
    return code
