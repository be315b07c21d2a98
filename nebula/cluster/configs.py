"""The configs a topic can have: Kafka's names and types, Nebula's defaults.

Any other name is refused. A config without effect says so in its doc.

A value can be written in several ways: `True`, `compact, delete`, `+5000`.
Each is stored in its plain form, the one that the docs use, so stored values can be compared directly.
"""

import difflib
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from nebula.levels import OLDEST, Level
from nebula.model import NebulaError
from nebula.old_formats.configs import current_defaults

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
    name: str
    type: str
    """Kafka's name of the type: boolean, string, int, long, double or list. `boolean|long` is either."""
    default: str
    """The default as text, as DescribeConfigs shows it."""
    doc: str
    low: float = 0
    high: float = INT64_MAX
    choices: tuple[str, ...] = ()
    check: Callable[[str], bool] | None = None
    """Returns whether a value outside `choices` is valid. It may raise a ValueError with the reason."""
    since: Level = OLDEST
    """The level of the release that adds it. Older nodes could not apply a command that names it."""
    new_values: str = ""
    """If set, the config is older than `since`, which applies only to the values that match this pattern."""
    fast_path: bool = False
    """Whether a topic may take the fast path if this config does not have its default. That path does not call
    `Admission`, so allow it only if it implements the config, or writes do not need it."""
    broker: str = ""
    """Kafka's broker config that sets the cluster's default for this topic config; empty if there is none."""
    copied: bool = False
    """Whether a backup or mirror copies the value even if the topic has it from a default.
    Such configs decide which records a topic keeps and accepts."""
    deletes: str = ""
    """The cleanup policy under which lowering this limit deletes records; empty if it deletes none."""

    def parse(self, text: str) -> ConfigValue:
        """`text` as a value of this config's type.

        :raises BadConfig: it has another type, or is out of bounds.
        """
        try:
            return _PARSERS[self.type](self, text.strip())
        except ValueError as bad:
            raise BadConfig(f"Invalid value {text!r} for configuration {self.name}: {bad}") from bad

    def level_for(self, text: str | None) -> Level:
        """The level from which all nodes accept a value. None stands for a deletion."""
        return self.since if not self.new_values or re.fullmatch(self.new_values, (text or "").strip()) else OLDEST

    def plain(self, text: str) -> str:
        """`text` in the one form in which this config's value is stored.

        :raises BadConfig: it has another type, or is out of bounds.
        """
        value = self.parse(text)
        return str(value).lower() if isinstance(value, bool) else str(value)


def _whole(definition: Definition, text: str) -> int:
    return int(_check_bounds(definition, _number(int, text, "a whole number" + _unit(definition.name))))


def _real(definition: Definition, text: str) -> float:
    return _check_bounds(definition, _number(float, text, "a number"))


def _number(kind: type[int] | type[float], text: str, what: str) -> int | float:
    try:
        return kind(text)
    except ValueError:
        raise ValueError(f"not {what}") from None


def _unit(name: str) -> str:
    """The unit that a config's name implies, as a suffix for messages."""
    return next((f" of {unit}" for ending, unit in UNITS.items() if name.endswith(ending)), "")


def _check_bounds(definition: Definition, value: float) -> float:
    if not definition.low <= value <= definition.high:  # NaN fails this too
        raise ValueError(f"must be between {definition.low} and {definition.high}")
    return value


def _boolean(definition: Definition, text: str) -> bool:
    return _check_choice(definition, text.lower()) == "true"


def _boolean_or_whole(definition: Definition, text: str) -> bool | int:
    if text.lower() in ("true", "false"):
        return text.lower() == "true"
    return int(_check_bounds(definition, _number(int, text, "true, false or a whole number of milliseconds")))


def _check_choice(definition: Definition, text: str) -> str:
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
        _check_choice(definition, word)
    return ",".join(dict.fromkeys(words))


_PARSERS: dict[str, Callable[[Definition, str], ConfigValue]] = {
    "boolean": _boolean,
    "boolean|long": _boolean_or_whole,
    "string": _check_choice,
    "list": _several,
    "int": _whole,
    "long": _whole,
    "double": _real,
}

# `NAME TYPE` and the other fields of `Definition` open an entry, and its doc follows. An int goes up to 2**31 - 1
# unless it says otherwise, a boolean may be false or true, and `max` is the largest long. `default` is required.
_TABLE = f"""
segment.bytes int default=8388608 low=1024 fast_path=true broker=log.segment.bytes
  Size at which the log rolls to a new segment file. Retention deletes whole segments. If this size is 1 MiB or more, the first segment that a partition ever writes rolls at 6 to 100 % of it, so that partitions do not all roll at once.
segment.ms long default=604800000 low=1 fast_path=true broker=log.roll.ms
  Age at which the log rolls to a new segment file, even if the current one is not full. A shorter retention.ms has the same effect.
retention.ms long default=-1 low=-1 fast_path=true broker=log.retention.ms copied=true deletes=delete
  How long records are retained, from the later of their timestamp and their arrival; -1 means forever.
retention.bytes long default=-1 low=-1 fast_path=true broker=log.retention.bytes copied=true deletes=delete
  Size above which a partition's oldest segments are deleted; -1 means no limit. Only whole segments are deleted, and only at each retention check, so a partition can be larger.
nebula.retention.segments long default=-1 low=-1 fast_path=true broker=nebula.retention.segments copied=true deletes=delete
  Maximum number of segment files per partition, including the active one; -1 or 0 means no limit.
nebula.retention.groups boolean default=true fast_path=true
  Whether a group that still reads the topic delays the deletion of the records that it has not passed. That applies to records beyond a
  limit, and to tombstones unless delete.retention.ms is set.
nebula.retention.group.bytes long default=1073741824 low=-1 fast_path=true
  Maximum number of bytes per partition that groups keep beyond a limit; -1 means no maximum. The oldest are deleted first.
nebula.retention.group.idle.ms long default=604800000 fast_path=true
  Maximum time for which groups keep a record beyond a limit. A consumer group without members also counts as reading a topic for this long
  after its last commit there.
nebula.retention.consumed boolean|long default=false fast_path=true broker=nebula.retention.consumed copied=true
    since=11 new_values=[^tTfF].*
  Whether to delete the records that all groups of the topic have passed. A topic without a group keeps its records. A number means true,
  and is the minimum age of the deleted records in milliseconds.
nebula.id.window.ms long default=86400000 low=1 fast_path=true since=11
  For how long after a record's arrival another one with its ID is not stored, at least.
nebula.id.window.records int default=250000 low=1 high=10000000 fast_path=true since=11
  Maximum number of a partition's latest records, with or without an ID, whose IDs it remembers. Each ID takes 30 bytes of the leader's memory,
  and a new leader reads these records before it accepts one with an ID.
nebula.id.former.partitions list default= fast_path=true since=11
  Set when partitions are added: the earlier counts, each with the time at which it ended. A repeated ID is also looked up where it went then.
nebula.deletion.protection boolean default=false fast_path=true
  If true, nobody can delete the topic or its schedule topic, not even a super user. Its records can still expire or be trimmed.
max.message.bytes int default=1048588 high={MAX_BATCH} fast_path=true broker=message.max.bytes copied=true
  Maximum size of a record batch, after compression.
min.insync.replicas int default=1 low=1 fast_path=true broker=min.insync.replicas
  Minimum number of replicas that must have a write on disk before it is acknowledged, regardless of acks. The effective value is at least a
  quorum, and at most the replication factor. If too few replicas are reachable, the write is rejected.
message.timestamp.type string default=CreateTime choices=CreateTime,LogAppendTime fast_path=true
    broker=log.message.timestamp.type copied=true
  Whether a record's timestamp is set by the producer (CreateTime) or by the broker (LogAppendTime).
message.timestamp.before.max.ms long default=max fast_path=true broker=log.message.timestamp.before.max.ms copied=true
  How far a producer's timestamp may be behind the broker's clock.
message.timestamp.after.max.ms long default=3600000 fast_path=true broker=log.message.timestamp.after.max.ms copied=true
  How far a producer's timestamp may be ahead of the broker's clock.
compression.type string default=producer choices=producer,uncompressed,gzip,snappy,lz4,zstd broker=compression.type
  The codec in which batches are stored. `producer` keeps the producer's codec; with any other value, the leader recompresses batches that
  use a different codec.
cleanup.policy list default=delete choices=compact,delete fast_path=true broker=log.cleanup.policy copied=true
  `delete` deletes old records. `compact` keeps the latest record of each key, so every record needs a key. Both can be combined; with
  neither, records are kept forever.
delete.retention.ms long default=-1 low=-1 fast_path=true broker=log.cleaner.delete.retention.ms copied=true deletes=compact
    since=11 new_values=-.*
  How long compaction keeps a tombstone (a record without a value, which deletes its key) after its first pass. With -1, that is one day, and
  until all groups of the topic have passed the tombstone.
min.cleanable.dirty.ratio double default=0.5 high=1 fast_path=true broker=log.cleaner.min.cleanable.ratio
  The fraction of a log that must be uncompacted before the log is compacted again.
min.compaction.lag.ms long default=0 fast_path=true broker=log.cleaner.min.compaction.lag.ms copied=true deletes=compact
  Minimum time for which a record stays uncompacted.
max.compaction.lag.ms long default=max low=1 fast_path=true broker=log.cleaner.max.compaction.lag.ms copied=true
  Maximum time for which a record stays uncompacted. When a record reaches this age, its segment is rolled and the log is compacted
  regardless of min.cleanable.dirty.ratio. It cannot be less than min.compaction.lag.ms.
unclean.leader.election.enable boolean default=false choices=false fast_path=true broker=unclean.leader.election.enable
  Must be false: a replica that lacks committed records can never be elected.
write.caching boolean default=false fast_path=true
  If true, a write is acknowledged once a quorum has it in the page cache, about a second before it is on disk. If even one replica loses
  power, acknowledged records may be lost, also from committed transactions. It is never used for internal topics.
remote.storage.enable boolean default=false fast_path=true
  Whether committed records are uploaded to the bucket that the nodes name with --tier. Not for compacted topics, or with write.caching.
local.retention.ms long default=-2 low=-2 fast_path=true
  With tiered storage, how long uploaded records also stay on the nodes' disks; -2 for the value of retention.ms.
local.retention.bytes long default=-2 low=-2 fast_path=true
  With tiered storage, about how many bytes of each partition stay on the nodes' disks; -2 for the value of retention.bytes. Records that
  are not uploaded yet stay in any case.
nebula.tier.upload.ms long default=3600000 fast_path=true
  With tiered storage, how long a committed record may wait for its upload. Full segments are uploaded at once.
remote.log.copy.disable boolean default=false fast_path=true
  Stop uploads and local retention. The records in the bucket stay readable until they expire.
remote.log.delete.on.disable boolean default=false fast_path=true
  Must be true to set remote.storage.enable back to false, which deletes the records that are only in the bucket.
nebula.restoring boolean default=false
  Set by `nebula backup restore` while it fills the topic. The topic then accepts only batches from a backup, at their original offsets.
  Producers retry until the restore is finished, and so do share groups, and consumer groups that have no offset yet.
nebula.mirror string default=
  Set by `nebula mirror create` and removed by `nebula mirror promote`: the mirror that fills the topic, and the id of the source's topic.
  Producers get a retriable error meanwhile.
nebula.mirror.promoted string default= fast_path=true
  Set by `nebula mirror promote`: the id of the cluster that the topic has followed. A mirror of that cluster leaves the topic open, unless
  it is created with `--readopt`.
nebula.mirror.promotion string default= fast_path=true
  Set by the nodes on a schedule topic or on `_schemas`, until they have finished its promotion. Afterwards it has the result, if they have
  corrected anything.
nebula.mirror.fenced boolean default=false
  Set at the source by `nebula mirror promote`, and removed when a mirror adopts the topic. Producers get a retriable error, and no
  scheduled record is delivered.
nebula.mirror.fenced.by string default= fast_path=true
  The ID of the cluster that has set the fence. No other cluster's promotion removes that fence when it gives up.
nebula.schedules.unreconciled string default= fast_path=true
  Set on a schedule topic by a restore, until its schedules have been compared with the records of its target. Nothing is
  delivered meanwhile. `nebula schedule reconcile` finishes an interrupted comparison.
nebula.schedules.max.pending long default=10000000 fast_path=true
  The maximum number of pending schedules for the topic. Each takes about 190 bytes of memory on one node.
nebula.schedules.ordinary boolean default=false fast_path=true
  Set by `nebula backup restore` when it creates an ordinary topic that has the name of a schedule topic. A later change has no effect.
nebula.retries.group string default= fast_path=true
  Set by the nodes on the topic `retry.GROUP`: the share group whose retries it holds, percent-encoded.
nebula.retries.topics list default= fast_path=true
  Set by the nodes on a retry topic: the topics of its jobs.
nebula.retries.start.offsets string default= fast_path=true
  Set by the nodes on a retry topic when its group is deleted: the offset in each partition at which a later group of that name begins.
errors.deadletterqueue.group.enable boolean default=false choices=true,false fast_path=true
  Whether share groups may write their dead letters to the topic.
nebula.letters.topics list default= fast_path=true
  Set by the nodes on a dead letter topic: the topics whose records it has copies of. Only users who may read them all may read it.
confluent.key.schema.validation boolean default=false choices=true,false
  Whether each non-null key must refer to a schema of the subject TOPIC-key in the registry.
confluent.value.schema.validation boolean default=false choices=true,false
  Whether each non-null value must refer to a schema of the subject TOPIC-value in the registry.
"""  # noqa: E501
UNRECONCILED, MAX_PENDING = "nebula.schedules.unreconciled", "nebula.schedules.max.pending"
CONSUMED, TOMBSTONE_MS = "nebula.retention.consumed", "delete.retention.ms"
MIN_TOMBSTONE_MS = 86_400_000
"""How long a tombstone stays at least, unless `TOMBSTONE_MS` is set."""
ID_WINDOW_MS, ID_WINDOW_RECORDS = "nebula.id.window.ms", "nebula.id.window.records"
FORMER_PARTITIONS = "nebula.id.former.partitions"
DELETION_PROTECTION = "nebula.deletion.protection"
COMPACTION_LAGS = "min.compaction.lag.ms", "max.compaction.lag.ms"
ORDINARY, RESTORING = "nebula.schedules.ordinary", "nebula.restoring"
PROMOTION, FENCED, FENCED_BY = "nebula.mirror.promotion", "nebula.mirror.fenced", "nebula.mirror.fenced.by"
SET_BY_NEBULA = frozenset(
    (UNRECONCILED, ORDINARY, RESTORING, PROMOTION, FENCED, FENCED_BY, "nebula.mirror", "nebula.mirror.promoted")
) | {"nebula.retries.topics", "nebula.retries.start.offsets", "nebula.letters.topics", FORMER_PARTITIONS}
"""The configs in which restores, mirrors and coordinators keep their state."""
UNFINISHED = "unfinished:"
"""The beginning of `PROMOTION` while the nodes have work left. JSON follows it, and is the whole value afterwards."""
_FOR_TOOLS = """
compression.gzip.level int default=-1 low=-1 high=9 fast_path=true broker=compression.gzip.level
  The gzip level used when the leader compresses; -1 means the library's default.
compression.lz4.level int default=9 low=1 high=17 fast_path=true broker=compression.lz4.level
  The lz4 level used when the leader compresses.
compression.zstd.level int default=3 low=-131072 high=22 fast_path=true broker=compression.zstd.level
  The zstd level used when the leader compresses.
file.delete.delay.ms long default=60000 fast_path=true broker=log.segment.delete.delay.ms
  No effect: files are removed immediately, and readers keep them open. In Kafka, the delay before a deleted file is removed.
flush.messages long default=max low=1 fast_path=true broker=log.flush.interval.messages
  No effect: a write is acknowledged only after a quorum has fsynced it. In Kafka, the number of messages between fsyncs.
flush.ms long default=max fast_path=true broker=log.flush.interval.ms
  No effect: a write is acknowledged only after a quorum has fsynced it. In Kafka, the time between fsyncs.
follower.replication.throttled.replicas list default= fast_path=true
  No effect: a window limits the data in flight to a replica that is catching up. Accepted because kafka-reassign-partitions sets it.
leader.replication.throttled.replicas list default= fast_path=true
  No effect: a window limits the data in flight to a replica that is catching up. Accepted because kafka-reassign-partitions sets it.
index.interval.bytes int default=4096 fast_path=true broker=log.index.interval.bytes
  No effect: the log's index has its own spacing. In Kafka, the number of bytes between index entries.
preallocate boolean default=false fast_path=true broker=log.preallocate
  No effect: Nebula decides by itself which segment files to preallocate. In Kafka, whether a new segment file is preallocated.
segment.index.bytes int default=10485760 low=4 fast_path=true broker=log.index.size.max.bytes
  No effect: indexes grow as needed. In Kafka, the size of an index file.
segment.jitter.ms long default=0 fast_path=true broker=log.roll.jitter.ms
  No effect: segment.ms applies as it is set. In Kafka, a random variation of segment.ms.
"""  # noqa: E501
"""Configs that tools and frameworks set or copy by themselves."""


_FIELD_PARSERS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("low", "high", "since"), int),
    **dict.fromkeys(("broker", "deletes", "new_values"), str),
    **dict.fromkeys(("copied", "fast_path"), "true".__eq__),
}


def _defined(entry: str) -> Definition:
    head, *doc = entry.replace("\n    ", " ").split("\n  ")  # four spaces continue the first line
    name, kind, *rest = head.split()
    options = dict(each.split("=") for each in rest)
    default, choices = options.pop("default"), options.pop("choices", "false,true" if kind == "boolean" else "")
    fields: dict[str, Any] = {"high": INT32_MAX if kind == "int" else INT64_MAX}
    fields |= {key: _FIELD_PARSERS[key](text) for key, text in options.items()}
    return Definition(
        name=name,
        type=kind,
        default=str(INT64_MAX) if default == "max" else default,
        doc=" ".join(doc),
        choices=tuple(choices.split(",")) if choices else (),
        **fields,
    )


DEFINITIONS = {each.name: each for each in map(_defined, re.findall(r"^\S.*(?:\n  .*)+", _TABLE + _FOR_TOOLS, re.M))}


def find_definition(name: str, known: Mapping[str, Definition] = DEFINITIONS) -> Definition:
    """The definition of the config `name`.

    :raises BadConfig: there is none; the text suggests the nearest known name.
    """
    definition = known.get(name)
    if definition is None:
        near = difflib.get_close_matches(name, known, 1)
        what = "topic config" if known is DEFINITIONS else "config"
        raise BadConfig(f"Unknown {what} name: {name}" + (f"; did you mean {near[0]}?" if near else ""))
    return definition


def validate_configs(configs: Mapping[str, str | None]) -> dict[str, str]:
    """The configs in their plain form, each checked by itself.

    :raises BadConfig: a name is unknown, or a value has the wrong type or is out of bounds.
    """
    plain = {}
    for name, text in sorted(configs.items()):
        definition = find_definition(name)
        if text is None:
            raise BadConfig(f"Null value not supported for topic configs: {name}")
        plain[name] = definition.plain(text)
    return plain


def check_level(configs: Mapping[str, str], level: Level) -> None:
    """Check that every node of a cluster knows these configs.

    :raises BadConfig: one is newer than the cluster's finalized level.
    """
    for name, text in configs.items():
        definition = DEFINITIONS.get(name)
        if definition is not None and definition.level_for(text) > max(OLDEST, level):
            raise BadConfig(
                f"NEB-1111 The cluster's level is too low for the config {name}={text}. "
                "Upgrade all nodes, then run `nebula upgrade`."
            )


def restored(configs: Mapping[str, str], known: Mapping[str, Definition] = DEFINITIONS) -> dict[str, str]:
    """Configs that were stored earlier, in their plain form. Former versions stored a value as it was typed.
    What this version does not know stays as it is."""
    plain = {}
    for name, text in configs.items():
        try:
            plain[name] = find_definition(name, known).plain(text)
        except BadConfig:
            plain[name] = text
    return plain


def validate_together(configs: Mapping[str, str]) -> None:
    """Check that valid configs do not contradict each other.

    This is checked before a change is submitted, not when it is applied.
    So two changes at once can still contradict each other, and then the smaller maximum holds.

    :raises BadConfig: a record would have to stay uncompacted for longer than it may.
    """
    minimum, maximum = (int(effective_config(configs, name)) for name in COMPACTION_LAGS)
    if minimum > maximum:
        raise BadConfig(
            f"conflict topic config setting min.compaction.lag.ms ({minimum}) > max.compaction.lag.ms ({maximum})"
        )


def is_being_promoted(configs: Mapping[str, str]) -> bool:
    """Whether the nodes have yet to finish the promotion of a topic that no longer follows its source."""
    return configs.get(PROMOTION, "").startswith(UNFINISHED) and not configs.get("nebula.mirror")


def effective_config(configs: Mapping[str, str], name: str) -> str:
    """The value in force, as text: the topic's own or the default."""
    return configs.get(name, DEFINITIONS[name].default)


class DescribedConfig(Protocol):
    """A config in a response to DescribeConfigs."""

    @property
    def value(self) -> str | None: ...
    @property
    def source(self) -> int: ...


BUILT_IN_SOURCE = 5
"""The config source `DEFAULT_CONFIG` of DescribeConfigs."""


def described_values(described: Mapping[str, DescribedConfig]) -> dict[str, str]:
    """The values in force for a topic that Nebula or Kafka has described."""
    values = {name: each.value for name, each in described.items() if each.value is not None}
    built_in = {name for name, each in described.items() if each.source == BUILT_IN_SOURCE}
    return values | current_defaults(values, built_in)


def tombstone_ms(configs: Mapping[str, str]) -> int:
    """The time for which compaction keeps a topic's tombstones at least."""
    value = int(effective_config(configs, TOMBSTONE_MS))
    return value if value >= 0 else MIN_TOMBSTONE_MS


def allows_fast_path(configs: Mapping[str, str]) -> bool:
    """Whether produce requests for a topic with these configs may take the fast path."""
    return all(
        definition is None or definition.fast_path or text == definition.default
        for name, text in configs.items()
        for definition in [DEFINITIONS.get(name)]
    )


def is_tiered(configs: Mapping[str, str]) -> bool:
    """Whether a topic with these configs uses tiered storage."""
    return configs.get("remote.storage.enable") == "true"
