"""Health problems: what needs an operator's attention."""

from typing import Annotated, Literal, TypedDict

from nebula.broker.health.problem_kinds import PROBLEM_DEFINITIONS, ProblemKind

VerdictStatus = Literal["ok", "warn", "bad"]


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
