"""The command: are the mutants caught, and by what?"""

import argparse
import sys
import time
from collections.abc import Sequence
from contextlib import chdir
from tempfile import TemporaryDirectory

from tests.support.mutants.catchers import Catcher, InvalidCatch, Seeds
from tests.support.mutants.mutation import Mutant
from tests.support.mutants.table import MUTANTS
from tests.support.simulator.kinds import WORLDS

SHOWN = 200
"""Characters of a report."""


def main() -> int:
    """Run the command. The exit code is 1 if a mutant survives."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.mutants", description=__doc__)
    parser.add_argument("words", nargs="*", help="only mutants with one of these words in their names")
    parser.add_argument("--list", action="store_true", help="show the table and run nothing")
    parser.add_argument("--search", type=int, metavar="SEEDS", help="try so many seeds of every kind of world")
    options = parser.parse_args()
    chosen = [each for each in MUTANTS if not options.words or any(word in each.name for word in options.words)]
    if unknown := [word for word in options.words if not any(word in each.name for each in chosen)]:
        parser.error(f"no mutant's name contains: {', '.join(unknown)}; --list shows the names")
    if options.list:
        for mutant in chosen:
            print(f"{mutant.name}: {mutant.where}, {', '.join(map(str, mutant.caught_by))}")
        return 0
    everywhere = [Seeds(kind, most=options.search) for kind in WORLDS] if options.search else []
    with TemporaryDirectory() as folder, chdir(folder):  # for what tests leave behind
        return int(sum(_try(mutant, everywhere or mutant.caught_by) for mutant in chosen) > 0)


def _try(mutant: Mutant, catchers: Sequence[Catcher]) -> bool:
    """Show what notices a mutant. True if a catcher does not."""
    print(mutant.name, flush=True)
    survives = False
    for catcher in catchers:
        started_at = time.process_time()
        try:
            failure, problem = catcher.catch(mutant.alive), f"SURVIVES {catcher}"
        except InvalidCatch as error:
            failure, problem = "", f"INVALID: {error}"
        survives = survives or not failure
        print(f"    {time.process_time() - started_at:5.1f} s  {failure[:SHOWN] or problem}", flush=True)
    return survives


if __name__ == "__main__":
    sys.exit(main())
