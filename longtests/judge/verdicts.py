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
        words = [
            each if isinstance(each, str | bool | None) else type(each).__name__ for each in (self.kafka, self.nebula)
        ]
        return f"{self.step.name} {self.path}: {words[0]} / {words[1]}"

    def __str__(self) -> str:
        return f"# Kafka:  {json.dumps(self.whole[0])}\n# Nebula: {json.dumps(self.whole[1])}\n"


def _unequal(kafka: Any, nebula: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    if kafka == nebula:
        return
    if isinstance(kafka, dict) and isinstance(nebula, dict):
        if kafka.get("error") != nebula.get("error"):
            yield f"{path}.error", kafka.get("error"), nebula.get("error")
        elif "error" not in kafka:  # what stands beside an error is read by no client
            for name in kafka | nebula:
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


def _number(value: Any) -> float:
    return int(value) if str(value).strip().lstrip("-").isdigit() else float("nan")


OTHER_BOUNDS: dict[str, Callable[[Any], bool]] = {
    "compression.gzip.level": lambda value: _number(value) == 0,
    "max.message.bytes": lambda value: 64 << 20 < _number(value) < 1 << 31,
    "retention.bytes": lambda value: _number(value) < -1,
    "segment.bytes": lambda value: 1024 <= _number(value) < 1 << 20,
    "streams.initial.rebalance.delay.ms": lambda value: 300_000 < _number(value) < 1 << 31,
    "unclean.leader.election.enable": lambda value: str(value).lower() == "true",
}
"""The values that one broker takes and the other refuses."""


def _other_bounds(f: Finding) -> bool:
    if f.step.name == "set_quota":  # half a byte a second
        return f.nebula is None and f.step.get("value") == 0.5
    configs = f.step.arguments.get("configs", {})
    return any(OTHER_BOUNDS[name](value) for name, value in configs.items() if name in OTHER_BOUNDS)


def _two_mistakes(f: Finding) -> bool:
    """Both refuse, and one of them for the topic's sake alone."""
    both = f.path.endswith(".error") and f.kafka and f.nebula
    wrong = f.step.name in ("create", "configure") or f.step.get("acks") == 2
    return both and wrong and {f.kafka, f.nebula} & {"UNKNOWN_TOPIC_OR_PARTITION", "TOPIC_ALREADY_EXISTS"}


def _feature_stays(f: Finding) -> bool:
    """Nebula says that it stays. Or it is one of Kafka's own build, which has another level than Nebula names."""
    refused = (
        f.nebula == "INVALID_UPDATE_VERSION" and f.kafka is None and (f.step.get("down") or f.step.get("level") == 0)
    )
    return f.step.name == "set_feature" and (refused or f.step.get("name") == "kraft.version")


def _other_portion(f: Finding) -> bool:
    """Both give the same records first. Nebula stops sooner at records that have failed; or both have given as many as were wished."""
    if not f.path.endswith(".offset, deliveries"):
        return False
    fewer = min(f.kafka, f.nebula, key=len)
    enough = not f.step.get("strict") and len(fewer) >= f.step.get("most")
    careful = fewer is f.nebula and any(deliveries > 1 for _, deliveries in f.kafka)
    return bool(fewer) and f.kafka[: len(fewer)] == f.nebula[: len(fewer)] and (enough or careful)


EXCUSES = (
    Excuse("configs", _other_bounds, parts=True),
    Excuse("features", _feature_stays),
    Excuse("malformed requests", lambda f: f.kafka == "UNKNOWN_SERVER_ERROR" and f.nebula is not None),
    Excuse("malformed requests", _two_mistakes),
    Excuse("queues", _other_portion, parts=True),
    Excuse("queues", lambda f: f.step.name == "describe_queue" and f.kafka == -1 and f.path.endswith((".start_offset", ".lag"))),
    Excuse("times", lambda f: f.step.get("longer") not in (None, -1) and f.nebula == []),
    Excuse("times", lambda f: f.path.endswith(".stamped") and f.step.get("slip") and f.kafka),
)  # fmt: skip


def first_difference(
    program: Program, kafka: list[Any], nebula: list[Any], excused: Counter[str] | None = None
) -> Finding | None:
    """The first that no row explains. `excused` counts the others, by their rows."""
    for at, (step, theirs, ours) in enumerate(zip(program, kafka, nebula, strict=False)):
        for unequal in _unequal(theirs, ours):
            finding = Finding(at, step, *unequal, (theirs, ours))
            excuse = next((each for each in EXCUSES if each.covers(finding)), None)
            if excuse is None:
                return finding
            if excused is not None:
                excused[excuse.row] += 1
            if excuse.parts:
                return None
    return None
