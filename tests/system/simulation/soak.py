"""Thousands of seeds of all kinds of simulated worlds, for a night or a lunch break.

    python -m tests.system.simulation.soak --first 100000 --seeds 2000 --jobs 2

A world that fails or hangs is named with its kind and seed, and the others go on. The summary shows how many worlds
reached each marked rare branch (`nebula/rare_branches.py`). The exit status is 1 if a world failed, if a run of all
kinds never reached a mark, or if a run of all kinds with late calls never delivered one of the calls that change state
late. Ctrl-C ends the run early, with the same summary.
"""

import argparse
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from multiprocessing import Pool
from types import FrameType
from typing import NamedTuple, NoReturn

from nebula.rare_branches import REACHED
from tests.support.simulator.cluster.late_calls import never_late
from tests.support.simulator.kinds import LATE_CALLS, WORLDS
from tests.support.simulator.rare_marks import rare_marks

WORLDS_PER_PROCESS = 50
"""A process keeps several megabytes of each world, so it is replaced after this many."""
WORLD_TIMEOUT_S = 600.0
"""Real seconds after which a world counts as hanging."""


class Played(NamedTuple):
    """The outcome of one simulated world."""

    kind: str
    seed: int
    seconds: float
    """Simulated ones."""
    events: int
    """The rules were checked after each of them."""
    wrong: str
    marks: frozenset[str]
    """The rare branches that it reached."""
    late: Counter[str]
    """How many calls of each name it delivered late."""


def play(task: tuple[str, int]) -> Played:
    """One world."""
    kind, seed = task
    REACHED.clear()
    world, wrong = WORLDS[kind](seed), ""

    def interrupt(_number: int, frame: FrameType | None) -> NoReturn:
        """A Deferred may catch the exception, so the failure is recorded here, and the timer repeats."""
        nonlocal wrong
        wrong = wrong or "it hangs in\n" + "".join(traceback.format_stack(frame, limit=10))
        raise TimeoutError

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, WORLD_TIMEOUT_S, 1.0)
    try:
        world.run()
    except Exception as error:  # a check, or a bug anywhere below it
        wrong = wrong or f"{type(error).__name__}: {error}"
    signal.setitimer(signal.ITIMER_REAL, 0)
    late = world.late.counts if kind in LATE_CALLS else Counter[str]()
    return Played(kind, seed, world.clock.now, getattr(world, "events", 0), wrong, frozenset(REACHED), late)


def tasks(kinds: list[str], first: int, seeds: int) -> Iterator[tuple[str, int]]:
    """The kinds take turns, so that a run that is stopped early has tried all of them."""
    for seed in range(first, first + seeds):
        for kind in kinds:
            yield kind, seed


def report_marks(reached: Counter[str]) -> bool:
    """Print how many worlds reached each rare branch, and return whether all were reached."""
    marks = rare_marks()
    for name, where in marks.items():
        print(f"{reached[name]:7,} reached: {name}" if reached[name] else f"NOT REACHED: {name} ({where})")
    return all(reached[name] for name in marks)


def report_late_calls(late: Counter[str]) -> bool:
    """Print how often each call was delivered late, and return whether all that change state were."""
    for name, count in sorted(late.items()):
        print(f"{count:7,} late: {name}")
    for name in never_late(late):
        print(f"NEVER LATE: {name}")
    return not never_late(late)


def main() -> int:
    """Run the soak, and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=100_000, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds of each kind")
    parser.add_argument("--jobs", type=int, default=2, help="how many processes")
    parser.add_argument("--kinds", default=",".join(WORLDS), help="kinds of worlds, with commas; default: %(default)s")
    options = parser.parse_args()
    kinds, reached, late = options.kinds.split(","), Counter[str](), Counter[str]()
    if unknown := [kind for kind in kinds if kind not in WORLDS]:
        parser.error(f"unknown kind: {', '.join(unknown)}; --help lists them")
    started_at, played, failed, simulated, events = time.monotonic(), Counter[str](), Counter[str](), 0.0, 0
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
    pool = Pool(options.jobs, signal.signal, (signal.SIGINT, signal.SIG_IGN), WORLDS_PER_PROCESS)
    with pool, suppress(KeyboardInterrupt):
        for each in pool.imap_unordered(play, tasks(kinds, options.first, options.seeds)):
            played[each.kind] += 1
            simulated += each.seconds
            events += each.events
            reached.update(each.marks)
            late.update(each.late)
            if each.wrong:
                failed[each.kind] += 1
                print(f"FAILED: {each.kind}, seed {each.seed}: {each.wrong}", flush=True)
            if played.total() % 100 == 0:
                spent = time.monotonic() - started_at
                print(f"{played.total():,} worlds, {simulated / 3600:.2f} simulated hours, {spent:.0f} s", flush=True)
    misses_a_mark = not report_marks(reached) and set(kinds) == set(WORLDS)
    misses_a_call = set(kinds) >= set(LATE_CALLS) and not report_late_calls(late)
    for kind, count in played.items():
        print(f"{count:7,} {kind}: {failed[kind]} failed")
    print(
        f"{played.total():,} worlds, {simulated / 3600:.2f} hours and {events:,} events were simulated; "
        f"{failed.total()} failed"
    )
    return int(bool(failed) or misses_a_mark or misses_a_call)


if __name__ == "__main__":
    sys.exit(main())
