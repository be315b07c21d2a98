"""The readable report of a storm's outcome."""

import os
from collections import Counter
from collections.abc import Iterator, Mapping
from glob import glob
from typing import Any

from nebula.testing.history.judge import RULES, Violation
from nebula.testing.storm.outcome import Outcome

MAX_LISTED_VIOLATIONS = 5
"""How many violations of one rule are listed. The others are only counted."""
MEANINGS = {
    "refused": "A record for an existing topic is stored within a minute while no fault is active.",
    "never answered": "A client learns whether each record was stored.",
    "operation failed": "An operation succeeds within two minutes while no node has a fault.",
    "reader failed": "A consumer keeps working while its topic exists.",
    "reader hangs": "A consumer can be closed.",
    "program hangs": "An application that writes in transactions, works on a queue or appends events finishes.",
    "torn": "A committed transaction is visible in full, and an aborted one not at all.",
    "left open": "Each transaction ends, even if its producer is gone.",
    "left undone": "Each task of a queue is eventually accepted by a worker.",
    "done again": "A task that was accepted is not redelivered.",
    "held for ever": (
        "Each record of a queue is eventually accepted or given up, even if the worker that acquired it is gone."
    ),
    "ID twice": "A record with an ID is stored once.",
    "two winners": "Of the appends that have seen the same last record of a key, at most one is stored.",
    "wrong result": "An append is told where its record or the original lies, and a conflict stores nothing.",
    "copy stalled": "An exactly-once copy commits again soon after the faults have ended.",
    "not exactly once": "An exactly-once copy has each record of its source once.",
    "not at rest": "A cluster recovers soon after its faults are healed.",
    "no progress": "Clients of a healthy majority write, read and commit while a partial failure lasts.",
    "not diagnosed": "A partial failure and its node are named by `doctor`, and that node's `/readyz` fails.",
    "false health": "While clients fail, `doctor` does not say that everything works.",
    "not safe to stop": "Clients continue without a node that `doctor` has called safe to stop.",
    "node ended": "A node does not exit unexpectedly.",
    "exit code": "A node exits with status 0 when it is asked to stop, and with 5 when its disk fails.",
    "log": "A node logs no unexpected error.",
    "replicas differ": "All replicas of a partition have the same records.",
    "left over": "A node keeps no files of a partition that it no longer hosts.",
    "tier": "The bucket has no hole, and no corrupt or foreign object.",
    "damaged": "A node repairs its corrupt files.",
}
"""The explanation of each invariant. `nebula.testing.history` has the rules for records."""


def lines(outcome: Outcome) -> Iterator[str]:
    """Yield the report: the verdict, the statistics, and each violated rule with commands that show its records."""
    plan = outcome.plan
    verdict = f"{len(outcome.violations)} VIOLATIONS" if outcome.violations else "nothing was broken"
    yield f"Storm {plan.seed}: {verdict}"
    yield (
        f"  records     {outcome.written:,} acknowledged, {outcome.read:,} read during the storm, {outcome.checked:,} "
        "read back at the "
        "end"
    )
    if plan.tiered:
        yield f"  tier        {outcome.cold:,} offsets were read back from the bucket"
    yield "  faults      " + (_format_counts(outcome.faults) or "none")
    yield "  operations  " + _format_counts(outcome.operations)
    if outcome.undecided:
        yield f"  unanswered  {_format_counts(outcome.undecided)}: these operations met a fault"
    if outcome.given_up:
        yield f"  given up    {outcome.given_up:,} records by clients that met a fault"
    for name, rows in outcome.sizes.items():
        if rows:
            sizes = [mib for _time, mib, _descriptors in rows]
            descriptors = [count for _time, _mib, count in rows]
            yield f"  {name}          {_describe_series(sizes)} MiB, {_describe_series(descriptors)} open files"
    for rule, count in Counter(each.rule for each in outcome.violations).most_common():
        yield f"{rule}, {count} times. {_meaning(rule)}"
        for each in [each for each in outcome.violations if each.rule == rule][:MAX_LISTED_VIOLATIONS]:
            yield f"  {each.where}: {each.what}"
            yield from _locations(outcome.directory, each)


def _meaning(rule: str) -> str:
    explanation = MEANINGS.get(rule) or (RULES[rule].__doc__ if rule in RULES else "") or ""
    return " ".join(explanation.split())


def _locations(directory: str, violation: Violation) -> Iterator[str]:
    """Commands that show the records in question, on each node."""
    if violation.offset >= 0:
        for path in sorted(glob(os.path.join(directory, "data_*", "partitions", f"*-{violation.where}"))):
            yield f"    nebula log dump {path} --offset {max(0, violation.offset - 3)} -n 10"


def summary(outcome: Outcome) -> dict[str, Any]:
    """The outcome in a few numbers, for a series of storms."""
    return {
        "seed": outcome.plan.seed,
        "faults": dict(outcome.faults),
        "acknowledged": outcome.written,
        "read": outcome.read,
        "checked": outcome.checked,
        "violations": Counter(each.rule for each in outcome.violations),
    }


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{kind} {count}" for kind, count in sorted(counts.items()) if count)


def _describe_series(numbers: list[int]) -> str:
    """The first, the highest and the last number."""
    return f"{numbers[0]}, at most {max(numbers)}, {numbers[-1]} at the end"
