"""Health problems: what needs an operator's attention."""

from typing import Annotated, Literal, TypedDict

from nebula.broker.health.problem_kinds import PROBLEM_DEFINITIONS, ProblemKind

VerdictStatus = Literal["ok", "warn", "bad"]

HoldReason = Literal["active_group", "idle_group", "dead_letters", "no_group"]
"""Why records are kept beyond their age. If several reasons apply to a topic, the first is reported."""


class RetentionHold(TypedDict):
    """The records that a topic keeps beyond their age."""

    reason: Annotated[HoldReason, "why they are kept"]
    group: Annotated[str, "the group that has not finished them, if any"]
    age_ms: Annotated[int, "the topic's `retention.ms`"]
    bytes: Annotated[int, "their size on one replica"]
    bytes_per_day: Annotated[int, "the growth of their partitions, measured over `age_ms`"]


class _ProblemFields(TypedDict):
    """The fields that every problem has."""

    kind: Annotated[str, "the [kind of problem](monitoring.md#health-problems)"]
    about: Annotated[str, "the node, topic, partition or group"]
    status: Annotated[VerdictStatus, "`bad` if the problem makes clients fail"]
    text: Annotated[str, "a description of the problem"]
    todo: Annotated[str, "the recommended action"]


class HealthProblem(_ProblemFields, total=False):
    """A problem that needs an operator's attention."""

    minor: Annotated[bool, "present and true if it does not affect the cluster's status, whatever its kind"]
    fence: Annotated[bool, "present and true if a promotion has left it behind, which may be intended"]
    hold: Annotated[RetentionHold, "the figures of a problem of the kind `retention`"]


def health_problem(kind: ProblemKind, about: str, text: str, todo: str, bad: bool = False) -> HealthProblem:
    """Build a health problem. `bad` says that it makes clients fail, although not all problems of its kind do."""
    definition = PROBLEM_DEFINITIONS[kind]
    status: VerdictStatus = "bad" if bad or definition.fails_clients else "warn"
    problem: HealthProblem = {"kind": definition.name, "about": about, "status": status, "text": text, "todo": todo}
    if not definition.affects_status:
        problem["minor"] = True
    return problem


def is_minor(problem: HealthProblem) -> bool:
    """Whether a problem has no effect on the cluster's status. One of an unknown kind needs the field `minor`."""
    definition = PROBLEM_DEFINITIONS.get(problem["kind"])
    return problem.get("minor", definition is not None and not definition.affects_status)
