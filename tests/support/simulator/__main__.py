"""python -m tests.support.simulator SEED [KIND]: one simulated world, of whole nodes unless another kind is named."""

import argparse

from tests.support.simulator.kinds import WORLDS


def main() -> None:
    """Play it. The text of a failure says what happened last."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.simulator", description=__doc__)
    parser.add_argument("seed", type=int, help="the same seed always does the same")
    parser.add_argument(
        "kind", nargs="?", default="whole nodes", choices=WORLDS, metavar="KIND", help=", ".join(WORLDS)
    )
    given = parser.parse_args()
    world = WORLDS[given.kind](given.seed)
    world.run()
    print(f"{given.kind}, seed {given.seed}: all rules held in {world.clock.now:.1f} s and {world.events:,} events")
    print(f"history {world.trace.hexdigest()}")


if __name__ == "__main__":
    main()
