"""Finds the differences between two plays of a program, and the row of `nebula.wire.differences` that explains each."""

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
        """Return a key that findings with one cause are likely to share."""
        words = [
            value if isinstance(value, str | bool | None) else type(value).__name__
            for value in (self.kafka, self.nebula)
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
        for kafka_result, ours in zip(kafka, nebula, strict=True):
            yield from _unequal(kafka_result, ours, path)
    else:
        yield path, kafka, nebula


class Excuse(NamedTuple):
    """The way in which a row of the table of differences appears in a play."""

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


def _other_bounds(finding: Finding) -> bool:
    if "error" not in finding.path and "error" not in str(finding.whole):
        return False
    if finding.step.name == "set_quota":  # half a byte a second; or a quota that does not exist is removed
        return (
            finding.step.get("value") == 0.5
            if finding.nebula is None
            else finding.step.get("value") is None and finding.kafka is None
        )
    configs = finding.step.arguments.get("configs", {})
    if finding.step.get("how") == "append" and "" in configs.values():
        return finding.nebula is None
    return any(OTHER_BOUNDS[name](value) for name, value in configs.items() if name in OTHER_BOUNDS)


def _configs_matter(finding: Finding) -> bool:
    """A value with different bounds created a topic, or set a config that affects later steps."""
    inert = OTHER_BOUNDS.keys() - {"max.message.bytes"}
    changes = (
        finding.step.name.endswith("create")
        or finding.step.get("how") == "replace"
        or finding.step.arguments.get("configs", {}).keys() - inert
    )
    return bool(changes) and not finding.step.get("check")


def _as_disputed(finding: Finding) -> bool:
    """A response reports a config or a quota that only one broker has accepted."""
    if finding.step.name == "describe_quotas":
        return any(step.get("value") == 0.5 for step in finding.earlier("set_quota"))
    name = finding.path.removeprefix(".configs.")
    values = [step.get("configs")[name] for step in finding.earlier("configure") if name in step.get("configs")]
    return name in OTHER_BOUNDS and any(map(OTHER_BOUNDS[name], values))


def _two_mistakes(finding: Finding) -> bool:
    """Both refuse, and one of them for a mistake that the request has for certain."""
    if finding.step.name == "answer" and finding.earlier(
        "delete"
    ):  # for records of a deleted topic, in the name of a new one
        return (finding.kafka, finding.nebula) == ("UNKNOWN_TOPIC_OR_PARTITION", "INVALID_RECORD_STATE")
    certain = {"INVALID_REQUIRED_ACKS"} if finding.step.get("acks") == 2 else set()
    if finding.step.get("codec") == 4 and finding.step.get("v") < 7:
        certain.add("UNSUPPORTED_COMPRESSION_TYPE")
    if finding.step.name in ("create", "configure"):
        certain = {"UNKNOWN_TOPIC_OR_PARTITION", "TOPIC_ALREADY_EXISTS"}
    if finding.step.name == "create" and finding.step.get("partitions") in (0, -2):
        certain.add("INVALID_PARTITIONS")
    if finding.step.name == "create" and finding.step.get("replicas") in (0, 2):
        certain.add("INVALID_REPLICATION_FACTOR")
    if finding.step.name == "create" and finding.step.get("placed") in ([1], [0, 0]):
        certain.add("INVALID_REPLICA_ASSIGNMENT")
    return bool(
        finding.path.endswith(".error")
        and finding.kafka
        and finding.nebula
        and {finding.kafka, finding.nebula} & certain
    )


def _start_as_written(finding: Finding) -> bool:
    """Kafka tells where a queue began when it last wrote that down, and before the first time nothing."""
    if finding.step.name != "describe_queue":
        return False
    if finding.path.endswith(".lag"):
        return finding.kafka < 0 or (finding.kafka > finding.nebula and bool(finding.earlier("delete_records")))
    return finding.path.endswith(".start_offset") and finding.kafka < finding.nebula


def _static_and_changed(finding: Finding) -> bool:
    """A static member has replaced itself, as a classic one, and has another assignor,
    protocol or other topics than before."""
    if (
        finding.step.name != "join"
        or finding.step.get("kind") != "classic"
        or "FENCED_INSTANCE_ID" not in str(finding.whole[1])
    ):
        return False
    was = [step for step in finding.earlier("join") if step.get("who") == finding.step.get("who")]
    if finding.kafka == "GROUP_ID_NOT_FOUND":
        return any(step.get("kind") == "consumer" for step in was)
    other = any(step.get("topics") != finding.step.get("topics") for step in was)
    return finding.kafka == "INCONSISTENT_GROUP_PROTOCOL" or (other and finding.path in (".read", ".each"))


def _holds_nothing(finding: Finding) -> bool:
    """After a restart Kafka has a group again that never had a member, and whose commits came to nothing."""
    if not finding.earlier("restart"):
        return False
    undone = finding.earlier("delete", "delete_offsets")
    vain = any(undone or step.get("inside") for step in finding.earlier("commit"))
    listed = finding.step.name == "list_groups" and finding.path == ".groups"
    missed = listed or "GROUP_ID_NOT_FOUND" in (finding.kafka, finding.nebula) or finding.nebula == "Dead"
    return vain and missed and not any(step.name == "join" and "rests" in outcome for step, outcome in finding.before)


def _behind_a_refused_one(finding: Finding) -> bool:
    """A batch follows one that was refused, and the partition has none of this producer yet."""
    if finding.step.get("slip") != "gap" or (finding.kafka, finding.nebula) != (None, "OUT_OF_ORDER_SEQUENCE_NUMBER"):
        return False
    own = [
        outcome
        for step, outcome in finding.before
        if step.name == "publish"
        and all(step.get(name) == finding.step.get(name) for name in ("who", "topic", "partition"))
    ]
    return bool(own) and "error" in own[-1]


def _reused_sequence(finding: Finding) -> bool:
    """A batch has a sequence number of a transaction that has ended."""
    if (
        finding.step.name != "publish"
        or finding.step.get("slip") not in ("again", "behind")
        or finding.nebula != "UNKNOWN_PRODUCER_ID"
    ):
        return False
    has_ended = any(step.get("who") == finding.step.get("who") for step in finding.earlier("end"))
    return has_ended and finding.kafka in (None, "OUT_OF_ORDER_SEQUENCE_NUMBER")


def _fenced_asked_again(finding: Finding) -> bool:
    """A fenced producer has asked for its next epoch, and with that Kafka has aborted its successor's transaction."""
    open_transactions: set[str] = set()
    for step, outcome in finding.before:
        name = (step.get("inside") or step.get("who") or " ")[0]
        if step.name in ("publish", "add", "commit"):
            open_transactions.add(name)
        elif (
            step.name == "init"
            and step.get("again")
            and "PRODUCER_FENCED" in str(outcome)
            and name in open_transactions
        ):
            return finding.step.name not in (
                "create",
                "configure",
                "describe_configs",
                "metadata",
                "join",
                "leave",
                "rest",
            )
    return False


def _end_too_large(finding: Finding) -> bool:
    """Kafka has refused the end of a transaction for `max.message.bytes`, and so the transaction hangs there."""
    small = any(_number(step.arguments.get("configs", {}).get("max.message.bytes")) < 100 for step, _ in finding.before)
    steps = [finding.step, *(step for step, _ in finding.before)]
    inside = any(step.name == "client_transact" or str(step.get("who"))[:1] in ("x", "y") for step in steps)
    return (
        small
        and inside
        and any(word in str(finding.whole[0]) for word in ("no answer", "CONCURRENT_TRANSACTIONS", "Prepare"))
    )


def _newest_is_deleted(finding: Finding) -> bool:
    """Kafka names a record before the log's start as the one with the latest time."""
    if (
        finding.step.name != "find_offset"
        or finding.step.get("mark") != -3
        or finding.path not in (".offset", ".timestamp")
    ):
        return False
    answers = [
        outcome for step, outcome in finding.before if step.name == "delete_records" and isinstance(outcome, dict)
    ]
    return any(
        0 <= finding.whole[0]["offset"] < answer["topics"][0]["partitions"][0]["low_watermark"] for answer in answers
    )


def _queue_as_it_was(finding: Finding) -> bool:
    """Kafka's leader continues with deleted records, or with a deleted group."""
    gone = any(
        step.name in ("delete_group", "delete_queue_offsets")
        and step.get("group") == "q"
        and "error" not in str(outcome)
        for step, outcome in finding.before
    )
    late = finding.earlier("delete_records") and finding.whole == (["INVALID_RECORD_STATE"], [])
    return finding.step.name in ("take", "answer") and bool(late or (gone and finding.earlier("take")))


def _not_shown_yet(finding: Finding) -> bool:
    """An empty commit has created a group, which Kafka shows only after another client's next write."""
    unlisted = (
        finding.step.name == "list_groups" and finding.path == ".groups" and len(finding.kafka) < len(finding.nebula)
    )
    missed = unlisted or (finding.step.name == "describe_group" and finding.kafka in ("GROUP_ID_NOT_FOUND", "Dead"))
    return missed and any("OFFSET_METADATA_TOO_LARGE" in str(outcome) for _, outcome in finding.before)


def _skips_jobs(finding: Finding) -> bool:
    """Kafka begins at the end, and Nebula has records before that."""
    skipped = finding.step.name == "take" and finding.path == ".offset, deliveries" and isinstance(finding.nebula, list)
    return (
        skipped
        and bool(finding.nebula)
        and finding.nebula[0] not in finding.kafka
        and not any("earliest" in step.get("configs").values() for step in finding.earlier("configure"))
    )


def _start_forgotten(finding: Finding) -> bool:
    """After its restart, Kafka has lost the start offset of a queue without acknowledgements."""
    described = [outcome for step, outcome in finding.before if step.name == "describe_queue"]
    return (
        _skips_jobs(finding)
        and bool(finding.earlier("restart"))
        and any("'start_offset': -1" in str(each) for each in described)
    )


def _forgotten_producer(finding: Finding) -> bool:
    """At its start Kafka has forgotten a producer whose last records say that they are a day old."""
    old = any(step.get("who") and step.get("time") == -86_400_000 for step in finding.earlier("publish"))
    shows = finding.path.endswith(".active_producers") or (finding.step.name == "publish" and finding.step.get("slip"))
    return bool(old and shows and finding.earlier("restart"))


def _configs_come_back(finding: Finding) -> bool:
    """At its start Kafka has given a topic the configs of a deleted one of that name."""
    if (
        finding.step.name != "describe_configs"
        or not finding.path.startswith(".configs.")
        or finding.nebula is not None
    ):
        return False
    steps = [step for step, _ in finding.before]
    name, topic = finding.path.removeprefix(".configs."), finding.step.get("name")
    gone = [index for index, step in enumerate(steps) if step.name == "delete" and step.get("topic") == topic]
    return bool(gone and finding.earlier("restart")) and any(
        name in step.arguments.get("configs", {}) for step in steps[: gone[-1]]
    )


def _feature_stays(finding: Finding) -> bool:
    """Nebula refuses to lower it.
    Or it is the level of Kafka's own quorum, which is 0 where the voters are fixed, as the judge's are."""
    if finding.step.name != "set_feature":
        return False
    name, level = finding.step.get("name"), finding.step.get("level")
    if name == "kraft.version" and level <= 1 and "error" not in finding.whole[1]:
        return True
    current = 2 if name in ("transaction.version", "share.version") else 1
    return finding.kafka is None and finding.nebula == "INVALID_UPDATE_VERSION" and level < current


def _other_portion(finding: Finding) -> bool:
    """Both give the same records first. One stops sooner at records that have failed;
    or both have given as many as were wished, of which in Kafka some may be ends of transactions."""
    if not (
        finding.path.endswith(".offset, deliveries")
        and isinstance(finding.kafka, list)
        and isinstance(finding.nebula, list)
    ):
        return False
    fewer = min(finding.kafka, finding.nebula, key=len)
    enough = not finding.step.get("strict") and len(fewer) >= finding.step.get("most")
    ends = (
        fewer is finding.kafka
        and finding.step.get("most") < 500
        and bool(finding.earlier("end", "init", "client_transact"))
    )
    careful = any(deliveries > (1 if fewer is finding.nebula else 2) for _, deliveries in finding.kafka)
    return bool(fewer) and finding.kafka[: len(fewer)] == finding.nebula[: len(fewer)] and (enough or ends or careful)


EXCUSES = (
    Excuse("configs", _other_bounds, _configs_matter),
    Excuse("configs", _as_disputed),
    Excuse("guards", _feature_stays),
    Excuse("restarts", _configs_come_back, _always),
    Excuse("restarts", _forgotten_producer, _always),
    Excuse("restarts", _static_and_changed, _always),
    Excuse("restarts", _holds_nothing, _always),
    Excuse(
        "mistakes",
        lambda finding: (
            finding.kafka == "UNKNOWN_SERVER_ERROR" and (finding.nebula or "error" in str(finding.whole[1]))
        ),
        _always,
    ),
    Excuse("mistakes", _two_mistakes),
    Excuse(
        "mistakes",
        lambda finding: (
            finding.step.name == "delete_queue_offsets"
            and finding.kafka == []
            and "UNKNOWN_TOPIC" in str(finding.nebula)
        ),
    ),
    Excuse(
        "mistakes",
        lambda finding: "UNKNOWN_SERVER_ERROR" in str(finding.whole[0]) and finding.step.name in ("take", "answer"),
        _always,
    ),
    Excuse("producers", _behind_a_refused_one, _always),
    Excuse("producers", _reused_sequence),
    Excuse("producers", _fenced_asked_again, _always),
    Excuse("producers", _end_too_large, _always),
    Excuse("waiting", _queue_as_it_was, _always),
    Excuse("queues", _other_portion, _always),
    Excuse("waiting", _not_shown_yet),
    Excuse("restarts", _start_forgotten, _always),
    Excuse(
        "queues",
        lambda finding: (
            _skips_jobs(finding) and any(step.get("partition") == 1 for step in finding.earlier("reset_queue"))
        ),
        _always,
    ),
    Excuse("waiting", _start_as_written),
    Excuse(
        "times",
        lambda finding: finding.step.name == "find_offset" and finding.path and finding.whole[0].get("is an end"),
    ),
    Excuse("times", lambda finding: finding.step.get("longer") not in (None, -1) and finding.nebula == []),
    Excuse("times", _newest_is_deleted),
    Excuse(
        "waiting",
        lambda finding: (
            finding.path.endswith(".group_state")
            and finding.kafka == "Assigning"
            and finding.nebula in ("Reconciling", "Stable")
        ),
    ),
)


def _covers(excuse: Excuse, finding: Finding) -> bool:
    """An excuse does not cover what has another form than it expects, such as "no answer" for a list."""
    try:
        return bool(excuse.covers(finding))
    except TypeError, LookupError, AttributeError:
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
    for index, (step, kafka_result, ours) in enumerate(zip(program, kafka, nebula, strict=False)):
        for unequal in _unequal(kafka_result, ours):
            finding = Finding(list(zip(program[:index], kafka, strict=False)), step, *unequal, (kafka_result, ours))
            excuse = next((each for each in EXCUSES if _covers(each, finding)), None)
            if excuse is None:
                return finding
            tally.explained[excuse.row] += 1
            if excuse.parts(finding):
                tally.cut(excuse.row, len(program) - index - 1)
                return None
    tally.cut("chance", len(program) - min(len(kafka), len(nebula)))
    return None
