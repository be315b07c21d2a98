"""`nebula storm`: a chaos test on real nodes, with a check of every record."""

import os
import shutil
import tempfile

import click
from click.core import ParameterSource

from nebula.cli.running import INTERRUPTED
from nebula.platforms import require_linux


@click.command()
@click.option(
    "--seed",
    default=1,
    show_default=True,
    type=click.IntRange(0),
    help="Random seed, which determines the sequence of faults.",
)
@click.option(
    "--minutes", default=1.0, show_default=True, type=click.FloatRange(0.1, 10_000), help="Duration in minutes."
)
@click.option(
    "--faults",
    help="Inject only these kinds of faults, such as kill,cut. The name partial selects the partial failures, and "
    "link-outage cuts single links for 3 to 10 s under transactions and new queues. "
    "Neither is injected by default. An empty "
    "string disables faults.",
)
@click.option("--nodes", default=4, show_default=True, type=click.IntRange(4, 5), help="Number of nodes.")
@click.option(
    "--upgrade-from",
    type=click.Path(exists=True, file_okay=False, resolve_path=True),
    default="",
    help="Start with Nebula 0.8.0 or later, installed in this directory with `pip install --target`, "
    "and upgrade it during the test.",
)
@click.option(
    "--tier-server",
    default="",
    metavar="PROGRAM",
    help="Use tiered topics. The test runs this S3 server (minio or moto_server), and also kills and freezes it.",
)
@click.option("--directory", type=click.Path(file_okay=False), help="Keep the nodes' logs and files in this directory.")
def storm(
    seed: int,
    minutes: float,
    faults: str | None,
    nodes: int,
    upgrade_from: str,
    tier_server: str,
    directory: str | None,
) -> int:
    """Run a chaos test: inject faults into a temporary cluster under load, and verify that no record is lost.

    No other cluster is affected. The test's files are kept only if it finds a violation.
    Exits with status 0 only if no invariant was violated.
    """
    require_linux("`nebula storm`")
    from nebula.testing.storm.playing import Order, known_faults, play, tier_problem

    if click.get_current_context().get_parameter_source("upgrade_from") is ParameterSource.DEFAULT:
        upgrade_from = ""  # click has resolved the empty default to the current directory
    chosen = None if faults is None else tuple(name.strip() for name in faults.split(",") if name.strip())
    unknown = sorted(set(chosen or ()) - set(known_faults()))
    if unknown:
        raise click.BadParameter(f"{unknown[0]!r} is not one of {', '.join(known_faults())}", param_hint="--faults")
    if problem := tier_problem(tier_server, chosen, upgrade_from):
        raise click.UsageError(problem)
    path = os.path.abspath(directory) if directory else tempfile.mkdtemp(prefix="nebula-storm-")
    if directory and os.path.exists(path) and os.listdir(path):
        raise click.BadParameter(f"{directory} is not empty", param_hint="--directory")
    os.makedirs(path, exist_ok=True)
    code = INTERRUPTED
    try:
        code = play(Order(seed, minutes * 60, path, chosen, upgrade_from, tier_server, nodes))
    finally:
        if not directory and code in (0, INTERRUPTED):
            shutil.rmtree(path, ignore_errors=True)
        else:
            click.echo(f"The nodes' logs and files are in {path}")
    return code
