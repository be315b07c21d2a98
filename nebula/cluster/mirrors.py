"""The mirrors in the cluster's state, and the commands that change them. `nebula.broker.mirrors` does the copying.

The state names a source only. Its addresses and credentials are in each node's sources file, and never enter the controller's log.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from typing import Any

from nebula.cluster.access.acls import AddRules, Filter, RemoveRules, Rule
from nebula.cluster.access.register import Access
from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused
from nebula.cluster.topics import Topic, TopicManager
from nebula.model import GroupID, Offset

MIRROR = "nebula.mirror"
"""The config of a mirrored topic. Its value is the mirror's name, a slash, and the id of the source's topic."""


def origin(configs: Mapping[str, str]) -> tuple[str, str]:
    """The mirror that fills a topic with these configs, and the id of the source's topic. Both are empty for an ordinary topic."""
    name, _, topic_id = configs.get(MIRROR, "").partition("/")
    return name, topic_id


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


@dataclass(frozen=True, slots=True)
class PromoteMirror:
    """Stop copying, and make the mirror's topics ordinary ones."""

    name: str
    delete: bool = False
    """Also forget the mirror."""


@dataclass(frozen=True, slots=True)
class CopyMirrorAcls:
    """Follow changes of the source's ACLs. Only ACLs that the mirror has added are removed."""

    name: str
    added: tuple[Rule, ...]
    removed: tuple[Rule, ...]


@dataclass(frozen=True, slots=True)
class ReportMirrorLoss:
    """Record that a mirrored partition differs from its source. The partition's next leader could not always find that out again."""

    group: GroupID
    time_ms: int
    diverged: str = ""
    """How the source's log contradicts the mirror's. The partition stops."""
    expired: tuple[Offset, Offset] = (0, 0)
    """The first offset and the end of records that the source deleted before they were copied."""
    tombstones: bool = False
    """The source may have removed tombstones before they were copied."""


MirrorCommand = SetMirror | PromoteMirror | CopyMirrorAcls | ReportMirrorLoss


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


class MirrorRegistry:
    """All mirrors. Only `apply` changes them."""

    def __init__(self) -> None:
        self.definitions: dict[str, SetMirror] = {}
        self.promoted: set[str] = set()
        self.acls: dict[str, set[Rule]] = {}
        """The ACLs that each mirror has added."""
        self.losses: dict[GroupID, MirrorLosses] = {}

    @property
    def active(self) -> dict[str, SetMirror]:
        """The mirrors that are not promoted."""
        return {name: mirror for name, mirror in self.definitions.items() if name not in self.promoted}

    def refusal(self, configs: Mapping[str, str]) -> Result | None:
        """Refuse topic configs that name a mirror which is not active: nothing would ever open that topic."""
        name = origin(configs)[0]
        return _unknown(name) if name and name not in self.active else None

    def apply(self, command: MirrorCommand, topics: TopicManager, access: Access) -> Result:
        if isinstance(command, SetMirror):
            self.definitions[command.name] = command
            self.promoted.discard(command.name)
            return {}
        if isinstance(command, ReportMirrorLoss):
            return self._report(command, topics)
        if command.name not in self.definitions:
            return _unknown(command.name)
        if isinstance(command, PromoteMirror):
            return self._promote(command, topics)
        return _unknown(command.name) if command.name in self.promoted else self._copy_acls(command, access)

    def _promote(self, command: PromoteMirror, topics: TopicManager) -> Result:
        opened = mirrored_topics(topics, command.name)
        for topic in opened:
            topics.set_configs(topic.name, {key: value for key, value in topic.own.items() if key != MIRROR})
        self._drop_stale_losses(topics)
        self.acls.pop(command.name, None)
        self.promoted.add(command.name)
        if command.delete:
            del self.definitions[command.name]
            self.promoted.remove(command.name)
        return {"topics": [topic.name for topic in opened]}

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
        before = self.losses.get(command.group, MirrorLosses())
        first, end = command.expired
        self.losses[command.group] = replace(
            before,
            time_ms=command.time_ms,
            diverged=before.diverged or command.diverged,
            skipped=before.skipped + max(0, end - max(first, before.skipped_to)),
            skipped_to=max(end, before.skipped_to),
            tombstones=before.tombstones or command.tombstones,
        )
        self._drop_stale_losses(topics)
        return {}

    def _drop_stale_losses(self, topics: TopicManager) -> None:
        """Forget the losses of partitions that were deleted or promoted."""
        self.losses = {
            group: losses
            for group, losses in self.losses.items()
            if group in topics.by_group and MIRROR in topics.topics[topics.by_group[group][0]].own
        }

    def to_json(self) -> dict[str, Any]:
        return {
            "definitions": [astuple(mirror) for _name, mirror in sorted(self.definitions.items())],
            "promoted": sorted(self.promoted),
            "acls": {name: sorted(rules) for name, rules in self.acls.items()},
            "losses": [[group, astuple(losses)] for group, losses in sorted(self.losses.items())],
        }

    @classmethod
    def from_json(cls, fields: Any) -> MirrorRegistry:
        registry = cls()
        registry.definitions = {row[0]: from_json(SetMirror, row) for row in fields.get("definitions", ())}
        registry.promoted = set(fields.get("promoted", ()))
        registry.acls = {name: {from_json(Rule, row) for row in rows} for name, rows in fields.get("acls", {}).items()}
        registry.losses = {group: from_json(MirrorLosses, row) for group, row in fields.get("losses", ())}
        return registry


def mirrored_topics(topics: TopicManager, name: str) -> list[Topic]:
    """The topics that a mirror fills, sorted by name."""
    return sorted((each for each in topics.topics.values() if origin(each.own)[0] == name), key=lambda each: each.name)


def _unknown(name: str) -> Result:
    return refused("UnknownMirror", f"There is no active mirror {name!r}. `nebula mirror status` lists the mirrors.")
