"""Reports the topics that keep records beyond their age. Each leader knows that of its own partitions."""

from collections.abc import Iterable, Iterator
from typing import get_args

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, HoldReason, RetentionHold, health_problem
from nebula.broker.process.counters import Sample
from nebula.errors.words import format_duration, format_size, printable
from nebula.model import TIME_UNITS_MS

REASONS: tuple[HoldReason, ...] = get_args(HoldReason)
TopicHold = tuple[str, RetentionHold]
UNUSED_GROUP = "If it is unused, and the topic has another group, delete it."
"""A topic without a group keeps its records, so deleting the last group releases nothing."""


def by_topic(holds: Iterable[TopicHold]) -> list[TopicHold]:
    """Add up the holds of partitions or nodes, the largest topic first."""
    parts: dict[str, list[RetentionHold]] = {}
    for topic, hold in holds:
        parts.setdefault(topic, []).append(hold)
    totals: list[TopicHold] = []
    for topic, rows in parts.items():
        total = min(rows, key=lambda each: (REASONS.index(each["reason"]), -each["bytes"])).copy()
        total["bytes"] = sum(each["bytes"] for each in rows)
        total["bytes_per_day"] = sum(each["bytes_per_day"] for each in rows)
        totals.append((topic, total))
    return sorted(totals, key=lambda each: (-each[1]["bytes"], each[0]))


def hold_samples(holds: Iterable[TopicHold]) -> Iterator[Sample]:
    for topic, hold in holds:
        yield "nebula_retention_held_bytes", (topic, hold["group"], hold["reason"]), hold["bytes"]
        yield "nebula_retention_growth_bytes_per_day", (topic,), hold["bytes_per_day"]


def hold_problem(topic: str, hold: RetentionHold) -> HealthProblem:
    """Describe a hold, with the one command that ends it."""
    group = f"the group {printable(hold['group'])}" if hold["group"] else "a group"
    days, rest = divmod(hold["age_ms"], TIME_UNITS_MS["d"])
    config = f"retention.ms={hold['age_ms'] if rest else f'{days}d'}"
    match hold["reason"]:
        case "active_group":
            cause, advice = f"{group} has not finished them", f"Let that group catch up. {UNUSED_GROUP}"
            config = "nebula.retention.groups=false"
        case "idle_group":
            cause, advice = f"{group} is not reading them", f"Start that group. {UNUSED_GROUP}"
        case "dead_letters":
            cause, advice = "they are dead letters", "A resend keeps them, so trim them afterwards."
        case "no_group":
            cause, advice = "no group reads it", "Start its consumers, or set retention.ms=-1 to keep all records."
    text = (
        f"The topic {topic} keeps {format_size(hold['bytes'])} of records that are older than "
        f"{format_duration(hold['age_ms'] / 1000)}, because {cause}. "
        f"It grows by {format_size(hold['bytes_per_day'])} a day."
    )
    todo = f"{advice} To delete such records unread, run `nebula topic alter {topic} -c {config}`."
    return {**health_problem(ProblemKind.RETENTION, topic, text, todo), "hold": hold}


def with_merged_holds(problems: Iterable[HealthProblem]) -> list[HealthProblem]:
    """The problems of all nodes, with one for each topic's hold."""
    rows = list(problems)
    holds = by_topic((each["about"], each["hold"]) for each in rows if "hold" in each)
    return [*(each for each in rows if "hold" not in each), *(hold_problem(*each) for each in holds)]
