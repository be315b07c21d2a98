"""The configs a topic can have: Kafka's names and types, Nebula's defaults.

Any other name is refused. A config without effect says so in its doc.

People and programs write a value in several ways: `True`, `compact, delete`, `+5000`. Each is stored in its plain form, the one that the
docs use, so whoever reads a stored value may compare it.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from nebula.levels import FIRST, FOURTH, THIRD, Level
from nebula.model import NebulaError

INT32_MAX, INT64_MAX = 2**31 - 1, 2**63 - 1
MAX_BATCH = 64 << 20
"""The highest max.message.bytes: every replica and every fetch holds a whole batch in memory."""

UNITS = {".ms": "milliseconds", ".bytes": "bytes"}
"""How names of configs end, and what their numbers count."""

ConfigValue = str | int | float | bool


class BadConfig(NebulaError):
    """A config does not exist, or cannot have this value."""

    code = "NEB-1102"


@dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """One config."""

    name: str
    type: str
    """As Kafka names it: boolean, string, int, long, double or list."""
    default: str
    """The default as text, as DescribeConfigs shows it."""
    doc: str
    low: float = 0
    high: float = INT64_MAX
    choices: tuple[str, ...] = ()
    check: Callable[[str], bool] | None = None
    """Says whether a text is valid that is none of `choices`. It may raise a ValueError that tells why not."""
    since: Level = FIRST
    """The level of the first release that knows it. Older nodes could not apply a command that names it."""

    def parse(self, text: str) -> ConfigValue:
        """`text` as a value of this config's type.

        :raises BadConfig: it has another type, or is out of bounds.
        """
        try:
            return _PARSERS[self.type](self, text.strip())
        except ValueError as bad:
            raise BadConfig(f"Invalid value {text!r} for configuration {self.name}: {bad}") from bad

    def plain(self, text: str) -> str:
        """`text` in the one form in which this config's value is stored.

        :raises BadConfig: it has another type, or is out of bounds.
        """
        value = self.parse(text)
        return str(value).lower() if isinstance(value, bool) else str(value)


def _whole(definition: Definition, text: str) -> int:
    return int(_bounded(definition, _number(int, text, "a whole number" + _unit(definition.name))))


def _real(definition: Definition, text: str) -> float:
    return _bounded(definition, _number(float, text, "a number"))


def _number(kind: type[int] | type[float], text: str, what: str) -> int | float:
    try:
        return kind(text)
    except ValueError:
        raise ValueError(f"not {what}") from None


def _unit(name: str) -> str:
    """What a number counts, where its name says it."""
    return next((f" of {unit}" for ending, unit in UNITS.items() if name.endswith(ending)), "")


def _bounded(definition: Definition, value: float) -> float:
    if not definition.low <= value <= definition.high:  # NaN fails this too
        raise ValueError(f"must be between {definition.low} and {definition.high}")
    return value


def _boolean(definition: Definition, text: str) -> bool:
    return _chosen(definition, text.lower()) == "true"


def _chosen(definition: Definition, text: str) -> str:
    if definition.check is not None and text not in definition.choices and definition.check(text):
        return text
    if len(definition.choices) == 1 and text not in definition.choices:
        raise ValueError(definition.doc)  # the doc says why there is no other choice
    if definition.choices and text not in definition.choices:
        raise ValueError(f"must be one of {', '.join(definition.choices)}")
    return text


def _several(definition: Definition, text: str) -> str:
    words = [word.strip() for word in text.split(",")] if text else []
    for word in words if definition.choices else ():
        _chosen(definition, word)
    return ",".join(dict.fromkeys(words))


_PARSERS: dict[str, Callable[[Definition, str], ConfigValue]] = {
    "boolean": _boolean,
    "string": _chosen,
    "list": _several,
    "int": _whole,
    "long": _whole,
    "double": _real,
}

_ALL = (
    Definition(
        name="segment.bytes", type="int", default=str(8 << 20), low=1024, high=INT32_MAX,
        doc="Size at which a log begins a new segment file; retention deletes whole segments.",
    ),
    Definition(
        name="segment.ms", type="long", default="604800000", low=1,
        doc="Age at which a log begins a new segment file even if it is not full.",
    ),
    Definition(
        name="retention.ms", type="long", default="604800000", low=-1,
        doc="How long records are kept; -1 for ever. Records that a live consumer group has not read yet are kept longer.",
    ),
    Definition(
        name="retention.bytes", type="long", default="-1", low=-1,
        doc="About how many bytes each partition keeps; -1 for no limit. Only whole segments are deleted.",
    ),
    Definition(
        name="nebula.retention.segments", type="long", default="-1", low=-1,
        doc="How many segment files each partition keeps, the one in use included; -1 or 0 for no limit.",
    ),
    Definition(
        name="nebula.retention.groups", type="boolean", default="true", choices=("false", "true"),
        doc="Keep records that a live consumer group has not read yet, whatever their age. A group counts in each partition"
        " where it has committed an offset.",
    ),
    Definition(
        name="nebula.retention.group.bytes", type="long", default=str(1 << 30), low=-1,
        doc="How many bytes each partition keeps only because a group has not read them; -1 for no limit. The oldest are"
        " deleted first.",
    ),
    Definition(
        name="nebula.retention.group.idle.ms", type="long", default="604800000",
        doc="How long after its last commit a group without members counts as live.",
    ),
    Definition(
        name="nebula.retention.consumed", type="boolean", default="false", choices=("false", "true"),
        doc="Delete records once every group that commits offsets here has read them, without waiting for retention.ms or"
        " retention.bytes.",
    ),
    Definition(
        name="max.message.bytes", type="int", default="1048588", high=MAX_BATCH,
        doc="Largest record batch that is accepted, after compression.",
    ),
    Definition(
        name="min.insync.replicas", type="int", default="1", low=1, high=INT32_MAX,
        doc="How many replicas must have a publish on disk before it is answered, whatever its acks. A majority"
        " always must, and never more than the partition has. If too few replicas can be reached, the publish is refused.",
    ),
    Definition(
        name="message.timestamp.type", type="string", default="CreateTime", choices=("CreateTime", "LogAppendTime"),
        doc="Whether a record carries the producer's time or the time of its append.",
    ),
    Definition(
        name="message.timestamp.before.max.ms", type="long", default=str(INT64_MAX),
        doc="How far in the past a producer's timestamp may lie.",
    ),
    Definition(
        name="message.timestamp.after.max.ms", type="long", default="3600000",
        doc="How far in the future a producer's timestamp may lie.",
    ),
    Definition(
        name="compression.type", type="string", default="producer",
        choices=("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
        doc="How batches are stored: as the producer sent them, or in the format named here. The leader then compresses"
        " those that come in another one.",
    ),
    Definition(
        name="cleanup.policy", type="list", default="delete", choices=("compact", "delete"),
        doc="delete: old records are deleted. compact: of each key the newest record is kept, so every record needs a key."
        " Both can be set together; with neither, records are kept for ever.",
    ),
    Definition(
        name="delete.retention.ms", type="long", default="86400000",
        doc="How long compaction keeps a tombstone (a record without a value, which deletes its key) after its first pass.",
    ),
    Definition(
        name="min.cleanable.dirty.ratio", type="double", default="0.5", high=1,
        doc="Which part of a log must be uncompacted before it is compacted again.",
    ),
    Definition(
        name="min.compaction.lag.ms", type="long", default="0",
        doc="How long compaction leaves a new record alone.",
    ),
    Definition(
        name="max.compaction.lag.ms", type="long", default=str(INT64_MAX), low=1,
        doc="How long a record may stay uncompacted. A log with an older one is compacted whatever min.cleanable.dirty.ratio"
        " says, and a segment that has this age ends. It cannot be less than min.compaction.lag.ms.",
    ),
    Definition(
        name="unclean.leader.election.enable", type="boolean", default="false", choices=("false",),
        doc="Only false: a leader that lacks committed records cannot be elected here.",
    ),
    Definition(
        name="write.caching", type="boolean", default="false", choices=("false", "true"),
        doc="true: a publish is answered when a majority has it in the page cache, about a second before it is on disk. If a"
        " majority loses power at once, acknowledged records may be lost, and the high watermark then goes back. Never used"
        " for internal topics.",
    ),
    Definition(
        name="nebula.restoring", type="boolean", default="false", choices=("false", "true"), since=THIRD,
        doc="Set by `nebula backup restore` while it fills the topic: only batches of a backup are taken, each at the offset"
        " that it had. Producers try again until that is over.",
    ),
    Definition(
        name="errors.deadletterqueue.group.enable", type="boolean", default="false", choices=("true", "false"), since=THIRD,
        doc="Whether share groups may write their dead letters to the topic.",
    ),
    *(
        Definition(
            name=f"confluent.{part}.schema.validation", type="boolean", default="false", choices=("true", "false"), since=FOURTH,
            doc=f"Whether each {part} that is not null must name a schema of the subject TOPIC-{part} in the registry.",
        )
        for part in ("key", "value")
    ),
)  # fmt: skip

_NONE = " Without effect: "
_NO_TIERS = "Accepted because tools copy it." + _NONE + "there is no tiered storage."

_FOR_TOOLS = (
    Definition(
        name="compression.gzip.level", type="int", default="-1", low=-1, high=9,
        doc="gzip's level where the leader compresses; -1 for the library's choice.",
    ),
    Definition(
        name="compression.lz4.level", type="int", default="9", low=1, high=17,
        doc="lz4's level where the leader compresses.",
    ),
    Definition(
        name="compression.zstd.level", type="int", default="3", low=-131072, high=22,
        doc="zstd's level where the leader compresses.",
    ),
    Definition(
        name="file.delete.delay.ms", type="long", default="60000",
        doc="Kafka's wait before a deleted file is removed." + _NONE + "files are removed at once, readers keep theirs open.",
    ),
    Definition(
        name="flush.messages", type="long", default=str(INT64_MAX), low=1,
        doc="Kafka's messages between fsyncs." + _NONE + "nothing is acknowledged before a majority has synced it.",
    ),
    Definition(
        name="flush.ms", type="long", default=str(INT64_MAX),
        doc="Kafka's time between fsyncs." + _NONE + "nothing is acknowledged before a majority has synced it.",
    ),
    Definition(
        name="follower.replication.throttled.replicas", type="list", default="",
        doc="Set and removed by kafka-reassign-partitions." + _NONE + "replicas that catch up are bounded by a window.",
    ),
    Definition(
        name="leader.replication.throttled.replicas", type="list", default="",
        doc="Set and removed by kafka-reassign-partitions." + _NONE + "replicas that catch up are bounded by a window.",
    ),
    Definition(
        name="index.interval.bytes", type="int", default="4096", high=INT32_MAX,
        doc="Bytes between entries of an offset index." + _NONE + "the log's index has its own spacing.",
    ),
    Definition(
        name="preallocate", type="boolean", default="false", choices=("false", "true"),
        doc="Reserve a segment's space in advance." + _NONE + "Nebula always does, from a partition's second segment on.",
    ),
    Definition(
        name="segment.index.bytes", type="int", default="10485760", low=4, high=INT32_MAX,
        doc="Size of an index file." + _NONE + "indexes are as large as they need to be.",
    ),
    Definition(
        name="segment.jitter.ms", type="long", default="0",
        doc="Spread of the times at which segments begin." + _NONE + "segments begin when a batch comes, not all at once.",
    ),
    Definition(
        name="remote.storage.enable", type="boolean", default="false", choices=("false",),
        doc="Only false: there is no tiered storage.",
    ),
    *(
        Definition(name=name, type="long", default="-2", low=-2, since=FOURTH, doc=_NO_TIERS)
        for name in ("local.retention.bytes", "local.retention.ms")
    ),
    *(
        Definition(name=name, type="boolean", default="false", choices=("false", "true"), since=FOURTH, doc=_NO_TIERS)
        for name in ("remote.log.copy.disable", "remote.log.delete.on.disable")
    ),
)  # fmt: skip
"""Configs that tools and frameworks set or copy by themselves."""

DEFINITIONS: dict[str, Definition] = {definition.name: definition for definition in (*_ALL, *_FOR_TOOLS)}


def find(name: str, known: Mapping[str, Definition] = DEFINITIONS) -> Definition:
    """The definition of the config `name`. :raises BadConfig: there is none; the text suggests the nearest known name."""
    definition = known.get(name)
    if definition is None:
        near = difflib.get_close_matches(name, known, 1)
        what = "topic config" if known is DEFINITIONS else "config"
        raise BadConfig(f"Unknown {what} name: {name}" + (f"; did you mean {near[0]}?" if near else ""))
    return definition


def validated(configs: Mapping[str, str | None]) -> dict[str, str]:
    """The configs in their plain form, each checked by itself.

    :raises BadConfig: a name is unknown, or a value has the wrong type or is out of bounds.
    """
    plain = {}
    for name, text in sorted(configs.items()):
        definition = find(name)
        if text is None:
            raise BadConfig(f"Null value not supported for topic configs: {name}")
        plain[name] = definition.plain(text)
    return plain


def check_level(configs: Iterable[str], level: Level) -> None:
    """Check that every node of a cluster knows these configs. :raises BadConfig: one is newer than the cluster's finalized level."""
    for name in configs:
        definition = DEFINITIONS.get(name)
        if definition is not None and definition.since > level:
            raise BadConfig(f"{name} needs all nodes on a newer release of Nebula, and then: nebula upgrade")


def restored(configs: Mapping[str, str], known: Mapping[str, Definition] = DEFINITIONS) -> dict[str, str]:
    """Configs that were stored earlier, in their plain form. Former versions stored a value as it was typed. What this version does not
    know stays as it is."""
    plain = {}
    for name, text in configs.items():
        try:
            plain[name] = find(name, known).plain(text)
        except BadConfig:
            plain[name] = text
    return plain


def validate_together(configs: Mapping[str, str]) -> None:
    """Check that valid configs do not contradict each other.

    This is checked before a change is submitted, not when it is applied. So two changes at once can still contradict each
    other, and then the smaller maximum holds.

    :raises BadConfig: a record would have to stay uncompacted for longer than it may.
    """
    least, most = (int(effective(configs, name)) for name in ("min.compaction.lag.ms", "max.compaction.lag.ms"))
    if least > most:
        raise BadConfig(
            f"conflict topic config setting min.compaction.lag.ms ({least}) > max.compaction.lag.ms ({most})"
        )


def effective(configs: Mapping[str, str], name: str) -> str:
    """The value in force, as text: the topic's own or the default."""
    return configs.get(name, DEFINITIONS[name].default)
