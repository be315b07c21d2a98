"""Health problems: what needs an operator's attention."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

VerdictStatus = Literal["ok", "warn", "bad"]
ProblemKind = Literal[
    "fitness",
    "clock",
    "certificate",
    "disk",
    "restore",
    "group",
    "transaction",
    "share_state",
    "dead_letter",
    "lost_jobs",
    "turn",
    "peer",
    "store",
    "tier",
    "mirror",
    "schedule",
    "replica",
    "file_system",
    "lag",
    "backlog",
]


class _ProblemFields(TypedDict):
    """The fields that every problem has."""

    kind: Annotated[ProblemKind, "the health check that found the problem"]
    about: Annotated[str, "the node, topic, partition or group"]
    status: Annotated[VerdictStatus, "`bad` if the problem makes clients fail"]
    text: Annotated[str, "a description of the problem"]
    todo: Annotated[str, "the recommended action"]


class HealthProblem(_ProblemFields, total=False):
    """A problem that needs an operator's attention."""

    minor: Annotated[bool, "present and true if, unlike others of its kind, it does not affect the cluster's status"]
    fence: Annotated[bool, "present and true if a promotion has left it behind, which may be intended"]


def health_problem(kind: ProblemKind, about: str, text: str, todo: str, bad: bool = False) -> HealthProblem:
    return {"kind": kind, "about": about, "status": "bad" if bad else "warn", "text": text, "todo": todo}
