"""The figures of a run, and their tables."""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import Any

from peers.grown.clients import CrowdCounts, Timing
from peers.grown.scenario import ALONE, GROWN_PHASES, RESTART, Phase, Run
from peers.traffic.turns import RECORDED_MS, Turn, tabulate_turns

GROWN = "grown"
"""The name of GROWN_PHASES together."""
TURN_GOAL_MS = 20.0
MAX_PLACES = 10
STEP_S, STEPS_PER_LINE = 1.0, 15
Figures = dict[str, float | None]
"""By heading. None is a figure that was not measured."""


def _percentile_ms(latencies_us: Sequence[int], percent: float) -> float | None:
    """A record that has not arrived has an infinite latency."""
    ordered = sorted(inf if each < 0 else each / 1000 for each in latencies_us)
    return ordered[int((len(ordered) - 1) * percent / 100)] if ordered else None


def _timings(run: Run, begin: float, end: float) -> list[Timing]:
    return [each for each in run.timings if begin <= each.due_us / 1e6 < end]


def _crowd_at(run: Run, at: float) -> CrowdCounts:
    index = bisect_right(run.crowd, at * 1e6, key=lambda counts: counts.at_us)
    return run.crowd[index - 1] if index else CrowdCounts()


def _periods(run: Run) -> list[Phase]:
    grown = [phase for phase in run.phases if phase.name in GROWN_PHASES]
    return [*run.phases, Phase(GROWN, grown[0].begin, grown[-1].end)]


def _figures(run: Run, phase: Phase) -> Figures:
    begin, end = phase.begin.at, phase.end.at
    seconds, timings = end - begin, _timings(run, begin, end)
    acks, deliveries = [each.ack_us for each in timings], [each.end_to_end_us for each in timings]
    before, after = _crowd_at(run, begin), _crowd_at(run, end)
    turns = [turn.cpu_ms for turn in run.turns or () if begin <= turn.at < end]
    scrapes = [each for each in run.scrapes if begin <= each.at < end]
    figures: Figures = {
        "seconds": seconds,
        "bystander: ack p50, ms": _percentile_ms(acks, 50),
        "  ack p99": _percentile_ms(acks, 99),
        "  end-to-end p50": _percentile_ms(deliveries, 50),
        "  end-to-end p99": _percentile_ms(deliveries, 99),
        "  end-to-end max": _percentile_ms(deliveries, 100),
        "control: fdatasync p99": run.control.p99_ms(begin, end),
        "longest turn, ms of CPU time": None if run.turns is None else max(turns, default=RECORDED_MS),
        f"turns above {TURN_GOAL_MS:g} ms": None if run.turns is None else sum(ms > TURN_GOAL_MS for ms in turns),
        "cores: nodes": (phase.end.nodes_cpu_s - phase.begin.nodes_cpu_s) / seconds,
        "  clients": (phase.end.clients_cpu_s - phase.begin.clients_cpu_s) / seconds,
        "  idle": (phase.end.idle_s - phase.begin.idle_s) / seconds,
        "memory of a node, MB": max(each.memory_mb for each in run.usage if begin <= each.at <= end),
        "crowd: records acknowledged/s": (after.acked - before.acked) / seconds,
        "  records consumed/s": (after.consumed - before.consumed) / seconds,
        "  jobs/s": (after.jobs - before.jobs) / seconds,
        "  producers' logins/s": (after.logins - before.logins) / seconds,
        "  errors": after.errors - before.errors,
        "slowest scrape, s": max((each.seconds for each in scrapes), default=None),
        "failed scrapes": sum(each.backlogs is None for each in scrapes) if scrapes else None,
    }
    for change in run.changes:
        heading = f"{change.name}, max s"
        if begin <= change.at < end:
            figures[heading] = max(figures.get(heading) or 0.0, change.seconds)
        figures.setdefault(heading, None)
    for name in sorted({name for each in run.scrapes for name in each.backlogs or ()}):
        values = (each.backlogs[name] for each in scrapes if each.backlogs and name in each.backlogs)
        figures[name] = max(values, default=None)
    return figures


def _timeline(run: Run) -> dict[str, list[float]]:
    """The bystander's highest end-to-end latency in each second of each phase, in ms."""
    found = {}
    for name, begin, end in run.phases:
        steps: dict[int, list[int]] = defaultdict(list)
        for each in _timings(run, begin.at, end.at):
            steps[int((each.due_us / 1e6 - begin.at) / STEP_S)].append(each.end_to_end_us)
        found[name] = [_percentile_ms(latencies, 100) or 0.0 for latencies in steps.values()]
    return found


def summarize(run: Run) -> dict[str, Any]:
    """The figures of each phase, the timeline, and the number of the bystander's records that have not arrived."""
    return {
        "phases": {phase.name: _figures(run, phase) for phase in _periods(run)},
        "timeline_ms": _timeline(run),
        "failure": run.failure,
        "missing": sum(min(each.ack_us, each.end_to_end_us) < 0 for each in run.timings),
    }


def _cell(value: float | None) -> str:
    if value is None:
        return f"{'-':>11}"
    return f"{value:>11,.{0 if value >= 100 or isinstance(value, int) else 1 if value >= 10 else 2}f}"


def _table(columns: Mapping[str, Figures]) -> Iterator[str]:
    yield " " * 40 + "".join(f"{name:>11}" for name in columns)
    for heading in next(iter(columns.values())):
        if any(figures[heading] is not None for figures in columns.values()):
            yield f"{heading:<40}" + "".join(_cell(figures[heading]) for figures in columns.values())


def _profile(turns: Sequence[Turn]) -> Iterator[str]:
    """The innermost functions of Nebula in the samples of turns, each with its two callers.
    A turn of many small tasks has no single cause."""
    places = Counter(" > ".join(stack[-3:]) for turn in turns for stack in turn.stacks)
    if places:
        yield f"The samples of those above {TURN_GOAL_MS:g} ms:"
    for place, count in places.most_common(MAX_PLACES):
        yield f"{count / places.total():7.0%}  {place or 'outside Nebula'}"


def describe(run: Run, summary: Mapping[str, Any]) -> Iterator[str]:
    """The lines of a run's report."""
    yield from _table(summary["phases"])
    alone, grown = (summary["phases"][name]["  end-to-end p99"] for name in (ALONE, GROWN))
    yield f"\nThe bystander's p99 is {grown:,.1f} ms in the grown cluster, {grown / alone:,.1f} times its p99 alone."
    if run.failure:
        yield run.failure
    if summary["missing"]:
        yield f"{summary['missing']:,} of its records were not acknowledged, or not consumed."
    yield "\nIts highest latency in each second, in ms:"
    for name, steps in summary["timeline_ms"].items():
        for first in range(0, len(steps), STEPS_PER_LINE):
            cells = "".join(f"{value:>7,.0f}" for value in steps[first : first + STEPS_PER_LINE])
            yield f"{'' if first else name:<10}{cells}"
    for name, begin, end in _periods(run) if any(turn.stacks for turn in run.turns or ()) else ():
        if name in ("joining", RESTART, GROWN):
            yield f"\nThe longest turns of {name}:"
            turns = [turn for turn in run.turns or () if begin.at <= turn.at < end.at]
            yield from tabulate_turns(turns, end.at - begin.at, TURN_GOAL_MS)
            yield from _profile([turn for turn in turns if turn.cpu_ms > TURN_GOAL_MS])
