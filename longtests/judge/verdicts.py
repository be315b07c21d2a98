"""Where two plays of a program differ, and which row of `nebula.wire.differences` explains it."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from longtests.judge.programs import Program, Step


class Finding(NamedTuple):
    """One value that two plays saw differently."""

    at: int
    step: Step
    path: str
    """Where it is in what the step saw."""
    kafka: Any
    nebula: Any
    whole: tuple[Any, Any]
    """All that the step saw, with Kafka and with Nebula."""

    @property
    def kind(self) -> str:
        """What findings with one cause are likely to share."""
        words = [each if isinstance(each, str | bool | None) else type(each).__name__ for each in (self.kafka, self.nebula)]
        return f"{self.step.name} {self.path}: {words[0]} / {words[1]}"

    def __str__(self) -> str:
        return f"# Kafka:  {json.dumps(self.whole[0])}\n# Nebula: {json.dumps(self.whole[1])}\n"


def _unequal(kafka: Any, nebula: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    if kafka == nebula:
        return
    if isinstance(kafka, dict) and isinstance(nebula, dict):
        if kafka.get("error") != nebula.get("error"):
            yield f"{path}.error", kafka.get("error"), nebula.get("error")
        else:
            for name in kafka | nebula:
                # What stands beside an error is read by no client.
                if kafka.get("error") in (None, "NONE") or isinstance(kafka.get(name), list) and kafka[name] and nebula.get(name):
                    yield from _unequal(kafka.get(name), nebula.get(name), f"{path}.{name}")
    elif isinstance(kafka, list) and isinstance(nebula, list) and len(kafka) == len(nebula):
        for theirs, ours in zip(kafka, nebula, strict=True):
            yield from _unequal(theirs, ours, path)
    else:
        yield path, kafka, nebula


class Excuse(NamedTuple):
    """How a row of the table shows in a play."""

    row: str
    covers: Callable[[Finding], Any]
    parts: bool = False
    """Do the brokers hold different things afterwards? Then the rest of the program is not compared."""


EXCUSES = (
    Excuse("malformed requests", lambda f: f.kafka == "UNKNOWN_SERVER_ERROR" and f.nebula is not None),
)  # fmt: skip


def first_difference(program: Program, kafka: list[Any], nebula: list[Any], excused: Counter[str] | None = None) -> Finding | None:
    """The first that no row explains. `excused` counts the others, by their rows."""
    for at, (step, theirs, ours) in enumerate(zip(program, kafka, nebula, strict=False)):
        parted = False
        for unequal in _unequal(theirs, ours):
            finding = Finding(at, step, *unequal, (theirs, ours))
            excuse = next((each for each in EXCUSES if each.covers(finding)), None)
            if excuse is None:
                return finding
            parted |= excuse.parts
            if excused is not None:
                excused[excuse.row] += 1
        if parted:
            break
    return None
