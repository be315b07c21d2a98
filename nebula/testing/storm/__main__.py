"""python -m nebula.testing.storm --seeds 1-200 --jobs 4: many storms."""

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence

from nebula.testing.storm import series
from nebula.testing.storm.playing import Order, known_faults, play, tier_problem


def main(arguments: Sequence[str]) -> int:
    """Play storms. The exit code is 0 if no rule was broken, and 1 otherwise."""
    orders, jobs, directory = parse_arguments(arguments)
    if len(orders) > 1:
        return series.run(orders, jobs, directory)
    os.makedirs(orders[0].directory, exist_ok=True)
    return play(orders[0])


def parse_arguments(arguments: Sequence[str]) -> tuple[list[Order], int, str]:
    """Return the requested storms, the number that run in parallel, and the directory for their results."""
    parser = argparse.ArgumentParser(prog="python -m nebula.testing.storm", description=__doc__)
    add = parser.add_argument
    add("--seeds", default="1", help="one seed, or a range of seeds such as 1-200")
    add("--minutes", type=float, default=1.0, help="the duration of each storm")
    add("--jobs", type=int, default=1, help="the number of storms to run in parallel")
    add("--faults", help="the kinds of faults to inject, separated by commas; default: all but partial and link-outage")
    add("--nodes", type=int, choices=(4, 5), default=4, help="the number of nodes")
    add("--upgrade-from", default="", metavar="DIRECTORY", help="an earlier version to start with, and to upgrade")
    add("--tier-server", default="", metavar="PROGRAM", help="minio or moto_server, for tiered topics")
    add("--directory", help="the directory for results and for the files of failed storms; default: a new directory")
    options = parser.parse_args(arguments)
    first, _, last = options.seeds.partition("-")
    faults = tuple(filter(None, options.faults.split(","))) if options.faults is not None else None
    earlier_version = os.path.abspath(options.upgrade_from) if options.upgrade_from else ""
    if unknown := sorted(set(faults or ()) - set(known_faults())):
        parser.error(f"--faults: {unknown[0]!r} is not one of {', '.join(known_faults())}")
    if problem := tier_problem(options.tier_server, faults, earlier_version):
        parser.error(problem)
    directory = os.path.abspath(options.directory or tempfile.mkdtemp(prefix="nebula-storm-"))
    orders = [
        Order(
            seed,
            options.minutes * 60,
            os.path.join(directory, str(seed)),
            faults,
            earlier_version,
            options.tier_server,
            options.nodes,
        )
        for seed in range(int(first), int(last or first) + 1)
    ]
    return orders, options.jobs, directory


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
