"""The mirrors in the cluster's state, and the commands that change them. `nebula.broker.mirrors` does the copying.

The state names a source only.
Its addresses and credentials are in each node's sources file, and never enter the controller's log.
"""

from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from typing import Any, NamedTuple

from nebula.cluster.access.acls import AddRules, Filter, RemoveRules, Rule
from nebula.cluster.access.register import Access
from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused_result
from nebula.cluster.topics import Topic, TopicManager
from nebula.model import GroupID, Offset, Term

MIRROR = "nebula.mirror"
"""The config of a mirrored topic. Its value is the mirror's name, a slash, and the id of the source's topic."""
PROMOTED = "nebula.mirror.promoted"
"""The config of a promoted topic. Its value is the id of the cluster that it has followed."""
SOURCE_IS_SILENT, SOURCE_HAS_NO_FENCE = "the source does not respond", "only a Nebula source"
"""The beginnings of two refusals to fence a source, by which `nebula mirror promote` tells them from others."""
NOT_FENCED = "not fenced at the source"
"""The text of the obstacle `fence`. The commands of earlier releases recognize it by these words."""


def mirror_origin(configs: Mapping[str, str]) -> tuple[str, str]:
    """The mirror that fills a topic with these configs, and the id of the source's topic.
    Both are empty for an ordinary topic."""
    name, _, topic_id = configs.get(MIRROR, "").partition("/")
    return name, topic_id


def is_same_topic(configs: Mapping[str, str], source_id: bytes) -> bool:
    """Whether the source's topic may be the one that a mirrored topic follows. Kafka has no topic ids before 2.8."""
    known = bytes.fromhex(mirror_origin(configs)[1])
    return known == source_id or not (any(known) and any(source_id))


@dataclass(frozen=True, slots=True)
class SetMirror:
    """Create a mirror, or replace its patterns. A promoted mirror becomes active again."""

    name: str
    """The name of its source."""
    cluster_id: str
    """The source's cluster id."""
    topics: str
    groups: str
    """Regular expressions for whole names."""
    access: bool
    """Whether ACLs and quotas are copied."""
    created_ms: int
    users: bool = False
    """Whether users are copied too. Releases before level 7 do not know it."""


@dataclass(frozen=True, slots=True)
class PromoteMirror:
    """Stop copying, and make the mirror's topics ordinary ones."""

    name: str
    delete: bool = False
    """Whether to delete the mirror too."""


@dataclass(frozen=True, slots=True)
class RecordPromotion(PromoteMirror):
    """Promote a mirror, mark its topics as promoted, and keep what was compared."""

    report: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CopyMirrorAcls:
    """Follow changes of the source's ACLs. Only ACLs that the mirror has added are removed."""

    name: str
    added: tuple[Rule, ...]
    removed: tuple[Rule, ...]


@dataclass(frozen=True, slots=True)
class MarkMirrorCopies:
    """Record which users, quotas and group configs a mirror has copied, and so may change or remove."""

    name: str
    added: tuple[str, ...]
    removed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ReportMirrorLoss:
    """Record that a mirrored partition differs from its source.
    The partition's next leader could not always find that out again."""

    group: GroupID
    time_ms: int
    diverged: str = ""
    """How the source's log contradicts the mirror's. The partition stops."""
    expired: tuple[Offset, Offset] = (0, 0)
    """The first offset and the end of records that the source deleted before they were copied."""
    tombstones: bool = False
    """The source may have removed tombstones before they were copied."""


class MirroredLog(NamedTuple):
    """The facts about a mirrored partition that its log does not hold.
    Its leader commits them before the batches that they describe."""

    term: Term
    """The term of the latest leader here that has read or written them."""
    began_ms: int = 0
    """When the first copy began; 0 if that is unknown."""
    first_offset: Offset = -1
    """The source's log start at that time; -1 if the copy has not begun."""
    epochs: tuple[tuple[int, Offset], ...] = ()
    """The source's leader epochs at the log's end, each with its first offset. An epoch of -1 is unknown."""

    def epoch_before(self, end: Offset) -> int:
        """The epoch of the offset before `end`; -1 if it is unknown."""
        return next((epoch for epoch, first in reversed(self.epochs) if first < end), -1)


@dataclass(frozen=True, slots=True)
class ClaimMirroredLogs:
    """Return the `MirroredLog` of partitions to their leaders in these terms,
    and refuse the writes of earlier leaders from now on."""

    terms: tuple[tuple[GroupID, Term], ...]


@dataclass(frozen=True, slots=True)
class SetMirroredLogs:
    """Replace the `MirroredLog` of partitions. The result names those that a later leader has claimed."""

    logs: tuple[tuple[GroupID, MirroredLog], ...]


CheckedMirrorCommand = RecordPromotion | ClaimMirroredLogs | SetMirroredLogs
MirrorCommand = SetMirror | PromoteMirror | CopyMirrorAcls | MarkMirrorCopies | ReportMirrorLoss | CheckedMirrorCommand


@dataclass(frozen=True, slots=True)
class MirrorLosses:
    """The sum of one partition's `ReportMirrorLoss` commands."""

    time_ms: int = 0
    """The time of the latest one."""
    diverged: str = ""
    skipped: int = 0
    """The number of offsets that expired."""
    skipped_to: Offset = 0
    """The end of the expired offsets, so that a repeated report does not count twice."""
    tombstones: bool = False


NO_LOSSES = MirrorLosses()


class MirrorRegistry:
    """All mirrors. Only `apply` changes them."""

    def __init__(self) -> None:
        self.definitions: dict[str, SetMirror] = {}
        self.promoted: set[str] = set()
        self.acls: dict[str, set[Rule]] = {}
        """The ACLs that each mirror has added."""
        self.copies: dict[str, set[str]] = {}
        """The keys of the users, quotas and group configs that each mirror has copied."""
        self.losses: dict[GroupID, MirrorLosses] = {}
        self.logs: dict[GroupID, MirroredLog] = {}
        self.reports: dict[str, tuple[str, ...]] = {}
        """The comparisons and accepted obstacles of each mirror's promotion."""

    @property
    def active(self) -> dict[str, SetMirror]:
        """The mirrors that are not promoted."""
        return {name: mirror for name, mirror in self.definitions.items() if name not in self.promoted}

    def refusal(self, configs: Mapping[str, str]) -> Result | None:
        """Refuse topic configs that name a mirror which is not active: nothing would ever open that topic."""
        name = mirror_origin(configs)[0]
        return _unknown(name) if name and name not in self.active else None

    def apply(self, command: MirrorCommand, topics: TopicManager, access: Access) -> Result:
        if isinstance(command, SetMirror):
            self.definitions[command.name] = command
            self.promoted.discard(command.name)
            self.reports.pop(command.name, None)
            return {}
        if isinstance(command, ClaimMirroredLogs):
            return self._claim(command, topics)
        if isinstance(command, SetMirroredLogs):
            return self._set_logs(command)
        if isinstance(command, ReportMirrorLoss):
            return self._report(command, topics)
        if command.name not in self.definitions:
            return _unknown(command.name)
        if isinstance(command, PromoteMirror):
            return self._promote(command, topics)
        if command.name in self.promoted:
            return _unknown(command.name)
        if isinstance(command, CopyMirrorAcls):
            return self._copy_acls(command, access)
        self.copies[command.name] = self.copies.get(command.name, set()).union(command.added) - {*command.removed}
        return {}

    def _promote(self, command: PromoteMirror, topics: TopicManager) -> Result:
        opened = mirrored_topics(topics, command.name)
        marks = {}
        if isinstance(command, RecordPromotion):
            marks[PROMOTED] = self.definitions[command.name].cluster_id or "unknown"
            self.reports.setdefault(command.name, command.report)
        for topic in opened:
            topics.set_configs(topic.name, {key: value for key, value in topic.own.items() if key != MIRROR} | marks)
        self.losses = _still_mirrored(self.losses, topics)
        self.logs = _still_mirrored(self.logs, topics)
        self.acls.pop(command.name, None)
        self.copies.pop(command.name, None)
        self.promoted.add(command.name)
        if command.delete:
            del self.definitions[command.name]
            self.promoted.remove(command.name)
            self.reports.pop(command.name, None)
        return {"topics": [topic.name for topic in opened]}

    def _claim(self, command: ClaimMirroredLogs, topics: TopicManager) -> Result:
        for group, term in command.terms:
            known = self.logs.get(group, MirroredLog(term))
            self.logs[group] = known._replace(term=max(term, known.term))
        self.logs = _still_mirrored(self.logs, topics)
        return {"logs": [[group, self.logs[group]] for group, _term in command.terms if group in self.logs]}

    def _set_logs(self, command: SetMirroredLogs) -> Result:
        current = {
            group: log for group, log in command.logs if group in self.logs and self.logs[group].term == log.term
        }
        self.logs.update(current)
        return {"fenced": [group for group, _log in command.logs if group not in current]}

    def _copy_acls(self, command: CopyMirrorAcls, access: Access) -> Result:
        copied = self.acls.setdefault(command.name, set())
        revoked = [rule for rule in command.removed if rule in copied]
        copied.difference_update(revoked)
        access.apply(RemoveRules(tuple(Filter(*rule) for rule in revoked)))
        new = tuple(rule for rule in command.added if rule not in access.acls.rules)
        outcome = access.apply(AddRules(new))
        if "error" not in outcome:
            copied.update(new)
        return outcome

    def _report(self, command: ReportMirrorLoss, topics: TopicManager) -> Result:
        before = self.losses.get(command.group, NO_LOSSES)
        first, end = command.expired
        self.losses[command.group] = replace(
            before,
            time_ms=command.time_ms,
            diverged=before.diverged or command.diverged,
            skipped=before.skipped + max(0, end - max(first, before.skipped_to)),
            skipped_to=max(end, before.skipped_to),
            tombstones=before.tombstones or command.tombstones,
        )
        self.losses = _still_mirrored(self.losses, topics)
        return {}

    def to_json(self) -> dict[str, Any]:
        return {
            "definitions": [_definition_row(each) for _name, each in sorted(self.definitions.items())],
            "promoted": sorted(self.promoted),
            "acls": {name: sorted(rules) for name, rules in self.acls.items()},
            "losses": [[group, astuple(losses)] for group, losses in sorted(self.losses.items())],
            **({"copies": {name: sorted(keys) for name, keys in self.copies.items()}} if self.copies else {}),
            **({"logs": sorted(self.logs.items())} if self.logs else {}),
            **({"reports": self.reports} if self.reports else {}),
        }

    @classmethod
    def from_json(cls, fields: Any) -> MirrorRegistry:
        registry = cls()
        registry.definitions = {row[0]: from_json(SetMirror, row) for row in fields.get("definitions", ())}
        registry.promoted = set(fields.get("promoted", ()))
        registry.acls = {name: {from_json(Rule, row) for row in rows} for name, rows in fields.get("acls", {}).items()}
        registry.copies = {name: set(keys) for name, keys in fields.get("copies", {}).items()}
        registry.losses = {group: from_json(MirrorLosses, row) for group, row in fields.get("losses", ())}
        registry.logs = {group: from_json(MirroredLog, row) for group, row in fields.get("logs", ())}
        registry.reports = {name: tuple(lines) for name, lines in fields.get("reports", {}).items()}
        return registry


def _definition_row(mirror: SetMirror) -> tuple[object, ...]:
    """The stored fields of a mirror. `users` is omitted if it is false, because releases before level 7 lack it."""
    fields = astuple(mirror)
    return fields if mirror.users else fields[:-1]


def _still_mirrored[T](by_group: Mapping[GroupID, T], topics: TopicManager) -> dict[GroupID, T]:
    """The entries of partitions that were neither deleted nor promoted."""
    return {
        group: entry
        for group, entry in by_group.items()
        if group in topics.by_group and MIRROR in topics.topics[topics.by_group[group][0]].own
    }


def mirrored_topics(topics: TopicManager, name: str) -> list[Topic]:
    """The topics that a mirror fills, sorted by name."""
    return sorted(
        (each for each in topics.topics.values() if mirror_origin(each.own)[0] == name), key=lambda each: each.name
    )


def _unknown(name: str) -> Result:
    return refused_result(
        "UnknownMirror", f"There is no active mirror {name!r}. `nebula mirror status` lists the mirrors."
    )
