"""Feeds hostile bytes to each parser of untrusted input in turn, and prints each input that fails."""

import argparse
import os
import tempfile
import time
import traceback
from pathlib import Path

from tests.support.fuzzing.parsers import PARSERS
from tests.system.fuzz.guided import fuzz

FOLDER = Path(tempfile.gettempdir()) / "nebula-fuzz"
EACH, FEWEST = 50, 5000
"""One input in so many is guided, and at least so many are."""


def run(name: str, folder: Path, inputs: int, seed: int) -> bool:
    """Feed one parser, first guided and then swiftly. Did it get through?"""
    folder.mkdir(parents=True, exist_ok=True)
    guided = min(inputs, max(FEWEST, inputs // EACH))
    good = feed(name, folder, guided, seed, True) and (
        inputs == guided or feed(name, folder, inputs - guided, seed, False)
    )
    return good and not list(folder.glob("fault-*.txt"))


def feed(name: str, folder: Path, inputs: int, seed: int, guided: bool) -> bool:
    """Feed it in a process of its own, and say what came of it. Did the process get through?"""
    started_at = time.monotonic()
    child = os.fork()
    if not child:
        try:
            fuzz(name, folder, inputs, seed, guided)
        except BaseException:
            traceback.print_exc()
        os._exit(1)
    _, status, used = os.wait4(child, 0)
    ended = "" if not status else f", ENDED EARLY with status {status}: see {folder / 'log'}"
    seconds = f"{used.ru_utime + used.ru_stime:.0f} s of processor, {time.monotonic() - started_at:.0f} s"
    label = f"{inputs} {'guided' if guided else 'swift'} inputs, seed {seed}"
    faults = len(list(folder.glob("fault-*.txt")))
    print(f"{name}: {label}, {faults} faults, {seconds}, {used.ru_maxrss >> 10} MiB{ended}", flush=True)
    return not status


def main() -> int:
    """Run; 1 if something was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.fuzz", description=__doc__)
    parser.add_argument("parsers", nargs="*", help=f"those of {', '.join(PARSERS)}; all by default")
    parser.add_argument("--inputs", type=int, default=100_000, help="for each parser")
    parser.add_argument("--rounds", type=int, default=1, help="how often each parser has its turn")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--folder", type=Path, default=FOLDER, help="keeps what was found")
    chosen = parser.parse_args()
    names = chosen.parsers or list(PARSERS)
    good = [
        run(name, chosen.folder / name, chosen.inputs, chosen.seed + round_)
        for round_ in range(chosen.rounds)
        for name in names
    ]
    return int(not all(good))


if __name__ == "__main__":
    raise SystemExit(main())
