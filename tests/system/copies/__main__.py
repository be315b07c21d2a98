"""Runs the state machines with new seeds for some time: `python -m tests.system.copies --seconds 3600`.

A failure is printed with its steps, and the other seeds go on. The exit status is then 1.
"""

import argparse
import itertools
import random
import sys
import time

from tests.system.copies.machines import Backups, Migrations, Targets, TieredBackups, run_examples
from tests.system.copies.mirror_machines import Failovers, Switches
from tests.system.copies.queue_machine import QueueCopies
from tests.system.copies.rescue_machine import OlderCopies, Rescues

MACHINES = Backups, TieredBackups, Migrations, Targets, Switches, Failovers, Rescues, OlderCopies, QueueCopies
EXAMPLES = 10
"""Examples of each machine for one seed."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30), help="the first seed")
    options = parser.parse_args()
    deadline, runs, failures = time.monotonic() + options.seconds, 0, 0
    for seed in itertools.takewhile(lambda _seed: time.monotonic() < deadline, itertools.count(options.seed)):
        for machine in MACHINES:
            print(f"seed {seed}: {machine.__name__}", flush=True)
            runs += 1
            try:
                run_examples(machine, EXAMPLES, seed)
            except AssertionError as error:
                failures += 1
                print(f"FAILED: {error}", flush=True)
    print(f"{runs} runs of {EXAMPLES} examples; {failures} failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
