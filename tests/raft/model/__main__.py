"""The command: explore scenarios, and print their numbers of states or a counterexample."""

import argparse
import sys
from dataclasses import replace

from tests.raft.model.bounds import COUNTED, Scenario
from tests.raft.model.scenarios import SCENARIOS
from tests.raft.model.search import Search, Violation
from tests.raft.model.timed.scenarios import TIMED_SCENARIOS, TimedScenario
from tests.raft.model.timed.search import TimedViolation, search_timed
from tests.raft.model.trace import script_of


def bound(text: str) -> tuple[str, int]:
    name, _, number = text.partition("=")
    if name not in ("terms", "events", *COUNTED) or not number.isdigit() or int(number) > 100:
        raise argparse.ArgumentTypeError(
            f"write NAME=NUMBER, up to 100, with one of: terms, events, {', '.join(COUNTED)}"
        )
    return name, int(number)


def explore(scenario: Scenario, shows_goals: bool) -> bool:
    """Return whether all properties hold and all goals are reachable."""
    search = Search(scenario)
    try:
        search.run()
    except Violation as violation:
        print(script_of(search, violation.trace))
        return False
    print(f"# {len(search.visited):9,} states  {scenario.name}: {scenario.bounds}", flush=True)
    for goal in search.unreached:
        print(f"# NOT REACHED: {goal}")
    for trace in search.reached.values() if shows_goals else ():
        print(script_of(search, trace))
    return not search.unreached


def explore_timed(scenario: TimedScenario, more_events: int) -> bool:
    """Return whether all properties hold."""
    scenario = replace(scenario, length=scenario.length + more_events)
    try:
        print(f"# {search_timed(scenario):6,} histories  {scenario.name}: events={scenario.length}", flush=True)
    except TimedViolation as violation:
        print(f'# Scenario "{scenario.name}" fails after {violation}')
        return False
    return True


def main() -> int:
    """Run the command. The exit status is 1 if a scenario fails."""
    known = [*SCENARIOS, *TIMED_SCENARIOS]
    parser = argparse.ArgumentParser(prog="python -m tests.raft.model", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help=f"all by default: {', '.join(known)}")
    parser.add_argument("--more", nargs="+", type=bound, default=[], metavar="BOUND=N", help="raise these bounds by N")
    parser.add_argument("--show", action="store_true", help="print a history that reaches each goal")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in known]:
        parser.error(f"unknown scenario: {', '.join(unknown)}; --help lists them")
    names, more = options.names or known, dict(options.more)
    results = [explore(SCENARIOS[name].widened(more), options.show) for name in names if name in SCENARIOS]
    results += [explore_timed(TIMED_SCENARIOS[name], more.get("events", 0)) for name in names if name not in SCENARIOS]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
