"""Where two plays of a program differ, and which row of `nebula.wire.differences` explains it."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from tests.system.judge.programs import Program, Step


class Finding(NamedTuple):
    """One value that two plays saw differently."""

    before: list[tuple[Step, Any]]
    """The steps before it, with what they saw with Kafka."""
    step: Step
    path: str
    """Where it is in what the step saw."""
    kafka: Any
    nebula: Any
    whole: tuple[Any, Any]
    """All that the step saw, with Kafka and with Nebula."""

    @property
    def at(self) -> int:
        return len(self.before)

    def earlier(self, *names: str) -> Program:
        return [step for step, _ in self.before if step.name in names]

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
        elif kafka.get("error", "NONE") == "NONE":  # what stands beside an error is read by no client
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
    parts: Callable[[Finding], Any] = lambda _: False
    """Do the brokers hold different things afterwards? Then the rest of the program is not compared."""


def _always(_: Finding) -> bool:
    return True


def _number(value: Any) -> float:
    return int(value) if str(value).strip().lstrip("-").isdigit() else float("nan")


OTHER_BOUNDS: dict[str, Callable[[Any], bool]] = {
    "compression.gzip.level": lambda value: _number(value) == 0,
    "leader.replication.throttled.replicas": lambda value: ":" not in str(value) and value not in ("*", "", None),
    "max.message.bytes": lambda value: 64 << 20 < _number(value) < 1 << 31,
    "retention.bytes": lambda value: _number(value) < -1,
    "segment.bytes": lambda value: 1024 <= _number(value) < 1 << 20,
    "streams.initial.rebalance.delay.ms": lambda value: 300_000 < _number(value) < 1 << 31,
    "unclean.leader.election.enable": lambda value: str(value).lower() == "true",
}
"""The values that one broker takes and the other refuses."""


def _other_bounds(f: Finding) -> bool:
    if "error" not in f.path and "error" not in str(f.whole):
        return False
    if f.step.name == "set_quota":  # half a byte a second; or a quota that does not exist is removed
        return f.step.get("value") == 0.5 if f.nebula is None else f.step.get("value") is None and f.kafka is None
    configs = f.step.arguments.get("configs", {})
    if f.step.get("how") == "append" and "" in configs.values():
        return f.nebula is None
    return any(OTHER_BOUNDS[name](value) for name, value in configs.items() if name in OTHER_BOUNDS)


def _configs_matter(f: Finding) -> bool:
    """With a value of other bounds came a topic, or a config that decides what later steps do."""
    inert = OTHER_BOUNDS.keys() - {"max.message.bytes"}
    changes = (
        f.step.name.endswith("create")
        or f.step.get("how") == "replace"
        or f.step.arguments.get("configs", {}).keys() - inert
    )
    return bool(changes) and not f.step.get("check")


def _as_disputed(f: Finding) -> bool:
    """A config or a quota is told that only one broker has taken."""
    if f.step.name == "describe_quotas":
        return any(each.get("value") == 0.5 for each in f.earlier("set_quota"))
    name = f.path.removeprefix(".configs.")
    given = [each.get("configs")[name] for each in f.earlier("configure") if name in each.get("configs")]
    return name in OTHER_BOUNDS and any(map(OTHER_BOUNDS[name], given))


def _two_mistakes(f: Finding) -> bool:
    """Both refuse, and one of them for a mistake that the request has for certain."""
    if f.step.name == "answer" and f.earlier("delete"):  # for records of a deleted topic, in the name of a new one
        return (f.kafka, f.nebula) == ("UNKNOWN_TOPIC_OR_PARTITION", "INVALID_RECORD_STATE")
    certain = {"INVALID_REQUIRED_ACKS"} if f.step.get("acks") == 2 else set()
    if f.step.get("codec") == 4 and f.step.get("v") < 7:
        certain.add("UNSUPPORTED_COMPRESSION_TYPE")
    if f.step.name in ("create", "configure"):
        certain = {"UNKNOWN_TOPIC_OR_PARTITION", "TOPIC_ALREADY_EXISTS"}
    if f.step.name == "create" and f.step.get("partitions") in (0, -2):
        certain.add("INVALID_PARTITIONS")
    if f.step.name == "create" and f.step.get("replicas") in (0, 2):
        certain.add("INVALID_REPLICATION_FACTOR")
    if f.step.name == "create" and f.step.get("placed") in ([1], [0, 0]):
        certain.add("INVALID_REPLICA_ASSIGNMENT")
    return bool(f.path.endswith(".error") and f.kafka and f.nebula and {f.kafka, f.nebula} & certain)


def _start_as_written(f: Finding) -> bool:
    """Kafka tells where a queue began when it last wrote that down, and before the first time nothing."""
    if f.step.name != "describe_queue":
        return False
    if f.path.endswith(".lag"):
        return f.kafka < 0 or (f.kafka > f.nebula and bool(f.earlier("delete_records")))
    return f.path.endswith(".start_offset") and f.kafka < f.nebula


def _static_and_changed(f: Finding) -> bool:
    """A static member has replaced itself, as a classic one, and has another assignor,
    protocol or other topics than before."""
    if f.step.name != "join" or f.step.get("kind") != "classic" or "FENCED_INSTANCE_ID" not in str(f.whole[1]):
        return False
    was = [each for each in f.earlier("join") if each.get("who") == f.step.get("who")]
    if f.kafka == "GROUP_ID_NOT_FOUND":
        return any(each.get("kind") == "consumer" for each in was)
    other = any(each.get("topics") != f.step.get("topics") for each in was)
    return f.kafka == "INCONSISTENT_GROUP_PROTOCOL" or (other and f.path in (".read", ".each"))


def _holds_nothing(f: Finding) -> bool:
    """After a restart Kafka has a group again that never had a member, and whose commits came to nothing."""
    if not f.earlier("restart"):
        return False
    undone = f.earlier("delete", "delete_offsets")
    vain = any(undone or each.get("inside") for each in f.earlier("commit"))
    listed = f.step.name == "list_groups" and f.path == ".groups"
    missed = listed or "GROUP_ID_NOT_FOUND" in (f.kafka, f.nebula) or f.nebula == "Dead"
    return vain and missed and not any(each.name == "join" and "rests" in seen for each, seen in f.before)


def _behind_a_refused_one(f: Finding) -> bool:
    """A batch follows one that was refused, and the partition has none of this producer yet."""
    if f.step.get("slip") != "gap" or (f.kafka, f.nebula) != (None, "OUT_OF_ORDER_SEQUENCE_NUMBER"):
        return False
    own = [
        seen
        for each, seen in f.before
        if each.name == "publish" and all(each.get(name) == f.step.get(name) for name in ("who", "topic", "partition"))
    ]
    return bool(own) and "error" in own[-1]


def _reused_sequence(f: Finding) -> bool:
    """A batch has a sequence number of a transaction that has ended."""
    if f.step.name != "publish" or f.step.get("slip") not in ("again", "behind") or f.nebula != "UNKNOWN_PRODUCER_ID":
        return False
    has_ended = any(each.get("who") == f.step.get("who") for each in f.earlier("end"))
    return has_ended and f.kafka in (None, "OUT_OF_ORDER_SEQUENCE_NUMBER")


def _fenced_asked_again(f: Finding) -> bool:
    """A fenced producer has asked for its next epoch, and with that Kafka has aborted its successor's transaction."""
    begun: set[str] = set()
    for each, seen in f.before:
        name = (each.get("inside") or each.get("who") or " ")[0]
        if each.name in ("publish", "add", "commit"):
            begun.add(name)
        elif each.name == "init" and each.get("again") and "PRODUCER_FENCED" in str(seen) and name in begun:
            return f.step.name not in ("create", "configure", "describe_configs", "metadata", "join", "leave", "rest")
    return False


def _end_too_large(f: Finding) -> bool:
    """Kafka has refused the end of a transaction for `max.message.bytes`, and so the transaction hangs there."""
    small = any(_number(each.arguments.get("configs", {}).get("max.message.bytes")) < 100 for each, _ in f.before)
    steps = [f.step, *(each for each, _ in f.before)]
    inside = any(each.name == "client_transact" or str(each.get("who"))[:1] in ("x", "y") for each in steps)
    return (
        small
        and inside
        and any(word in str(f.whole[0]) for word in ("no answer", "CONCURRENT_TRANSACTIONS", "Prepare"))
    )


def _newest_is_deleted(f: Finding) -> bool:
    """Kafka names a record before the log's start as the one with the latest time."""
    if f.step.name != "find_offset" or f.step.get("mark") != -3 or f.path not in (".offset", ".timestamp"):
        return False
    answers = [seen for each, seen in f.before if each.name == "delete_records" and isinstance(seen, dict)]
    return any(0 <= f.whole[0]["offset"] < each["topics"][0]["partitions"][0]["low_watermark"] for each in answers)


def _queue_as_it_was(f: Finding) -> bool:
    """Kafka's leader goes on with records that were deleted, or with a group that was."""
    gone = any(
        each.name in ("delete_group", "delete_queue_offsets") and each.get("group") == "q" and "error" not in str(seen)
        for each, seen in f.before
    )
    late = f.earlier("delete_records") and f.whole == (["INVALID_RECORD_STATE"], [])
    return f.step.name in ("take", "answer") and bool(late or (gone and f.earlier("take")))


def _not_shown_yet(f: Finding) -> bool:
    """A commit of which nothing was written has made a group. Kafka shows it only after somebody else's next write."""
    unlisted = f.step.name == "list_groups" and f.path == ".groups" and len(f.kafka) < len(f.nebula)
    missed = unlisted or (f.step.name == "describe_group" and f.kafka in ("GROUP_ID_NOT_FOUND", "Dead"))
    return missed and any("OFFSET_METADATA_TOO_LARGE" in str(seen) for _, seen in f.before)


def _skips_jobs(f: Finding) -> bool:
    """Kafka begins at the end, and Nebula has records before that."""
    skipped = f.step.name == "take" and f.path == ".offset, deliveries" and isinstance(f.nebula, list)
    return (
        skipped
        and bool(f.nebula)
        and f.nebula[0] not in f.kafka
        and not any("earliest" in each.get("configs").values() for each in f.earlier("configure"))
    )


def _start_forgotten(f: Finding) -> bool:
    """After its restart Kafka does not know where a queue began for which nobody had answered."""
    described = [seen for each, seen in f.before if each.name == "describe_queue"]
    return (
        _skips_jobs(f) and bool(f.earlier("restart")) and any("'start_offset': -1" in str(each) for each in described)
    )


def _forgotten_producer(f: Finding) -> bool:
    """At its start Kafka has forgotten a producer whose last records say that they are a day old."""
    old = any(each.get("who") and each.get("time") == -86_400_000 for each in f.earlier("publish"))
    shows = f.path.endswith(".active_producers") or (f.step.name == "publish" and f.step.get("slip"))
    return bool(old and shows and f.earlier("restart"))


def _configs_come_back(f: Finding) -> bool:
    """At its start Kafka has given a topic the configs of a deleted one of that name."""
    if f.step.name != "describe_configs" or not f.path.startswith(".configs.") or f.nebula is not None:
        return False
    steps = [each for each, _ in f.before]
    name, topic = f.path.removeprefix(".configs."), f.step.get("name")
    gone = [at for at, each in enumerate(steps) if each.name == "delete" and each.get("topic") == topic]
    return bool(gone and f.earlier("restart")) and any(
        name in each.arguments.get("configs", {}) for each in steps[: gone[-1]]
    )


def _feature_stays(f: Finding) -> bool:
    """Nebula refuses to lower it.
    Or it is the level of Kafka's own quorum, which is 0 where the voters are fixed, as the judge's are."""
    if f.step.name != "set_feature":
        return False
    name, level = f.step.get("name"), f.step.get("level")
    if name == "kraft.version" and level <= 1 and "error" not in f.whole[1]:
        return True
    if (name, level) == ("share.version", 1) and not f.step.get("down") and "error" not in f.whole[1]:
        return True  # an upgrade to the level of Kafka 4.3 changes nothing
    current = 2 if name in ("transaction.version", "share.version") else 1
    return f.kafka is None and f.nebula == "INVALID_UPDATE_VERSION" and level < current


def _other_portion(f: Finding) -> bool:
    """Both give the same records first. One stops sooner at records that have failed;
    or both have given as many as were wished, of which in Kafka some may be ends of transactions."""
    if not (f.path.endswith(".offset, deliveries") and isinstance(f.kafka, list) and isinstance(f.nebula, list)):
        return False
    fewer = min(f.kafka, f.nebula, key=len)
    enough = not f.step.get("strict") and len(fewer) >= f.step.get("most")
    ends = fewer is f.kafka and f.step.get("most") < 500 and bool(f.earlier("end", "init", "client_transact"))
    careful = any(deliveries > (1 if fewer is f.nebula else 2) for _, deliveries in f.kafka)
    return bool(fewer) and f.kafka[: len(fewer)] == f.nebula[: len(fewer)] and (enough or ends or careful)


EXCUSES = (
    Excuse("configs", _other_bounds, _configs_matter),
    Excuse("configs", _as_disputed),
    Excuse("guards", _feature_stays),
    Excuse("restarts", _configs_come_back, _always),
    Excuse("restarts", _forgotten_producer, _always),
    Excuse("restarts", _static_and_changed, _always),
    Excuse("restarts", _holds_nothing, _always),
    Excuse("mistakes", lambda f: f.kafka == "UNKNOWN_SERVER_ERROR" and (f.nebula or "error" in str(f.whole[1])),
           _always),
    Excuse("mistakes", _two_mistakes),
    Excuse("mistakes",
           lambda f: f.step.name == "delete_queue_offsets" and f.kafka == [] and "UNKNOWN_TOPIC" in str(f.nebula)),
    Excuse("mistakes", lambda f: "UNKNOWN_SERVER_ERROR" in str(f.whole[0]) and f.step.name in ("take", "answer"),
           _always),
    Excuse("producers", _behind_a_refused_one, _always),
    Excuse("producers", _reused_sequence),
    Excuse("producers", _fenced_asked_again, _always),
    Excuse("producers", _end_too_large, _always),
    Excuse("waiting", _queue_as_it_was, _always),
    Excuse("queues", _other_portion, _always),
    Excuse("waiting", _not_shown_yet),
    Excuse("restarts", _start_forgotten, _always),
    Excuse("queues", lambda f: _skips_jobs(f) and any(each.get("partition") == 1 for each in f.earlier("reset_queue")),
           _always),
    Excuse("waiting", _start_as_written),
    Excuse("times", lambda f: f.step.name == "find_offset" and f.path and f.whole[0].get("is an end")),
    Excuse("times", lambda f: f.step.get("longer") not in (None, -1) and f.nebula == []),
    Excuse("times", _newest_is_deleted),
    Excuse("waiting",
           lambda f: f.path.endswith(".group_state") and f.kafka == "Assigning" and f.nebula in ("Reconciling",
               "Stable")),
)  # fmt: skip


def _covers(excuse: Excuse, finding: Finding) -> bool:
    """An excuse does not cover what has another form than it expects, such as "no answer" for a list."""
    try:
        return bool(excuse.covers(finding))
    except (TypeError, LookupError, AttributeError):
        return False


class Tally:
    """Counts for each row of the table: the differences that it explained,
    and the programs and steps that it cut off."""

    def __init__(self) -> None:
        self.explained, self.programs_cut, self.steps_cut = Counter[str](), Counter[str](), Counter[str]()

    def cut(self, reason: str, steps: int) -> None:
        if steps:
            self.programs_cut[reason] += 1
            self.steps_cut[reason] += steps


def first_difference(
    program: Program, kafka: list[Any], nebula: list[Any], tally: Tally | None = None
) -> Finding | None:
    """The first that no row explains. `tally` counts the others."""
    tally = tally or Tally()
    for at, (step, theirs, ours) in enumerate(zip(program, kafka, nebula, strict=False)):
        for unequal in _unequal(theirs, ours):
            finding = Finding(list(zip(program[:at], kafka, strict=False)), step, *unequal, (theirs, ours))
            excuse = next((each for each in EXCUSES if _covers(each, finding)), None)
            if excuse is None:
                return finding
            tally.explained[excuse.row] += 1
            if excuse.parts(finding):
                tally.cut(excuse.row, len(program) - at - 1)
                return None
    tally.cut("chance", len(program) - min(len(kafka), len(nebula)))
    return None
