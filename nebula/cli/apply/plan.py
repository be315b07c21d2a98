"""Plans the changes that make a cluster match a file. This module makes no requests."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum, auto
from typing import Any

from nebula.cli.apply.current import CurrentState, ExistingTopic
from nebula.cli.apply.declaration import DEFAULT_ENTITY, ENTITY_KEYS, Declaration, DeclaredTopic, KeyPath, Mistake
from nebula.client import Acl
from nebula.client.core.jobs.queue.dead_letter_topic import COPY_CONFIG, TOPIC_CONFIG
from nebula.client.core.values import setting_text
from nebula.cluster.access.acls import ANYWHERE, MAX_RULES
from nebula.cluster.access.quotas import MAX_ROWS, Entity
from nebula.cluster.config_deletions import Configs, deletion_warning
from nebula.cluster.config_edits import GRACE_PERIOD, in_force, topic_defaults
from nebula.cluster.config_units import in_words
from nebula.cluster.configs import DELETION_PROTECTION, RESTORING, SET_BY_NEBULA, BadConfig, validate_together
from nebula.cluster.group_configs import validate_group
from nebula.cluster.mirrors import MIRROR
from nebula.errors.words import format_count
from nebula.records.celery_topics import BINDINGS, celery_configs
from nebula.records.letters import LETTER_TOPIC_CONFIGS, is_letter_topic, letter_topic
from nebula.records.retries import GROUP_CONFIG, RETRY_TOPIC_CONFIGS
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.schedules import target_of
from nebula.wire.queue_restrictions import PAUSE_CONFIGS

BUILT_IN = {"topics": ("_schemas",), "users": ("admin",)}
"""The names that a cluster has without being asked to."""
SHOWN = 5
"""The number of names that a sentence lists."""


class Step(IntEnum):
    """The kinds of changes, in the order in which they are made.

    ACLs that deny are added first and removed last, and those that allow are added before others are removed. So an
    interruption grants nothing that neither state grants, and a client whose ACL is replaced keeps working.
    """

    ADD_DENYING_ACLS = auto()
    CONFIGURE_TOPICS_FIRST = auto()
    """For topics whose records the new defaults would delete until they have their new configs."""
    CONFIGURE_CLUSTER = auto()
    CONFIGURE_TOPICS = auto()
    CREATE_TOPICS = auto()
    ADD_PARTITIONS = auto()
    CHANGE_REPLICATION = auto()
    CONFIGURE_GROUPS = auto()
    ALTER_QUOTAS = auto()
    ADD_ALLOWING_ACLS = auto()
    SET_PASSWORDS = auto()
    REMOVE_ALLOWING_ACLS = auto()
    REMOVE_DENYING_ACLS = auto()


@dataclass(frozen=True, slots=True)
class ClusterChange:
    """One line of a plan."""

    step: Step
    action: str
    """One of create, alter and remove."""
    kind: str
    """One of cluster, topic, group, user, acl and quota."""
    name: str
    detail: str
    path: KeyPath
    """The place in the file that asks for it."""
    value: Any = field(repr=False)
    """The step's argument: a `DeclaredTopic`, a count, edits, an ACL, an entity with edits, or a password."""
    deletes: str = ""
    """The records that it deletes, in sentences; empty if it deletes none."""
    warning: str = ""
    """Another consequence that is easy to overlook."""


@dataclass(slots=True)
class ApplyPlan:
    changes: list[ClusterChange] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Sentences about what the cluster has beyond the file, and keeps."""


def plan_changes(file: Declaration, state: CurrentState, prune: bool) -> ApplyPlan:
    """Compare a file with a cluster. :raises Mistake: the cluster cannot be made to match."""
    planner = Planner(file, state, prune)
    changes = [*planner.cluster(), *planner.topics(), *planner.groups(), *planner.users()]
    changes += [*planner.acls(), *planner.quotas()]
    return ApplyPlan(sorted(changes, key=lambda change: change.step), list(planner.notes()))


class Planner:
    """Yields the changes of each section."""

    def __init__(self, file: Declaration, state: CurrentState, prune: bool) -> None:
        self._file = file
        self._state = state
        self._prune = prune
        self._kept: dict[str, int] = {"ACL": 0, "config": 0, "quota": 0}
        """The numbers of things that --prune would remove."""
        self._default_edits = {} if file.defaults is None else self._edits(state.defaults, file.defaults)
        self._defaults = edited(state.defaults, self._default_edits)
        self._inherited = state.inherited if file.defaults is None else topic_defaults(self._defaults)
        """The values that topics get from the cluster's defaults after the changes."""

    def _edits[V](self, now: Mapping[str, V], wanted: Mapping[str, V], noun: str = "config") -> dict[str, V | None]:
        """The values to set, and None for those to remove."""
        extra = [name for name in now if name not in wanted and name not in SET_BY_NEBULA]
        self._kept[noun] += 0 if self._prune else len(extra)
        changed: dict[str, V | None] = {name: value for name, value in wanted.items() if now.get(name) != value}
        return changed | dict.fromkeys(extra if self._prune else ())

    def cluster(self) -> Iterator[ClusterChange]:
        if not self._default_edits:
            return
        state, affected = self._state, dict[str, list[str]]()
        for name, topic in state.topics.items():
            before = state.inherited | topic.configs
            after = self._inherited | self._final_configs(name, topic)
            alone = state.inherited | self._final_configs(name, topic)
            if deletion_warning(alone, after) and (warning := deletion_warning(before, after)):
                affected.setdefault(warning, []).append(name)
        deletes = [f"In {_some(names)}: {warning}" for warning, names in affected.items()]
        if int(in_force(GRACE_PERIOD, self._defaults)) < int(in_force(GRACE_PERIOD, state.defaults)):
            deletes.append("This deletes the objects of deleted records from the bucket earlier.")
        detail = _describe_edits(state.defaults, self._default_edits)
        yield ClusterChange(
            Step.CONFIGURE_CLUSTER, "alter", "cluster", "", detail, ("cluster",), self._default_edits, " ".join(deletes)
        )

    def _final_configs(self, name: str, topic: ExistingTopic) -> dict[str, str]:
        """A topic's own configs after the changes."""
        declared = self._file.topics.get(name)
        if declared is None:
            return topic.configs
        kept = {key: value for key, value in topic.configs.items() if not self._prune or key in SET_BY_NEBULA}
        return kept | self._configs_of_workers(name, topic.configs) | declared.configs

    def _configs_of_workers(self, name: str, now: Configs) -> dict[str, str]:
        """The configs that workers and Celery have given a topic. A namespace of Celery is known by its bindings."""
        namespace, _, rest = name.partition(".")
        is_celerys = rest and (namespace == "celery" or f"{namespace}.{BINDINGS}" in self._state.topics)
        own = {key: text for key, text in celery_configs(rest).items() if now.get(key) == text} if is_celerys else {}
        return own | _topic_configs_of_workers(name, now)

    def topics(self) -> Iterator[ClusterChange]:
        for name, declared in self._file.topics.items():
            path = ("topics", name)
            if (topic := self._state.topics.get(name)) is not None:
                changes = [*self._topic_configs(name, declared, topic), *_topic_counts(name, declared, topic)]
                if changes and topic.configs.get(RESTORING) == "true":
                    raise Mistake(path, "The topic is being restored. Finish `nebula backup restore` first")
                yield from changes
            elif target_of(name):
                raise Mistake(path, "Nebula manages schedule topics itself")
            else:
                self._check_together(path, declared.configs)
                yield ClusterChange(
                    Step.CREATE_TOPICS, "create", "topic", name, _describe_topic(declared), path, declared
                )

    def _check_together(self, path: KeyPath, configs: Configs) -> None:
        """The cluster validates against its present defaults. This checks against those after the changes."""
        try:
            if self._default_edits:
                validate_together({**self._inherited, **configs})
        except BadConfig as wrong:
            raise Mistake(path, str(wrong)) from None

    def _topic_configs(self, name: str, declared: DeclaredTopic, topic: ExistingTopic) -> Iterator[ClusterChange]:
        if not (edits := self._edits(topic.configs, self._configs_of_workers(name, topic.configs) | declared.configs)):
            return
        path, own = ("topics", name), edited(topic.configs, edits)
        self._check_together(path, own)
        before, after = self._state.inherited | topic.configs, self._inherited | own
        if _is_safe_between(before, self._inherited | topic.configs, after):
            step = Step.CONFIGURE_TOPICS
        elif _is_safe_between(before, self._state.inherited | own, after):
            step = Step.CONFIGURE_TOPICS_FIRST
        else:
            raise Mistake(
                path,
                "The topic's configs and the cluster's defaults both change, and either order would delete records in "
                "between. First apply a file that sets the topic's cleanup.policy and retention in its own configs",
            )
        warnings = []
        if before.get(DELETION_PROTECTION) == "true" != after.get(DELETION_PROTECTION):
            warnings.append("The topic is no longer protected from deletion.")
        if MIRROR in topic.configs:
            warnings.append("The topic is a mirror, and gets most configs from its source again.")
        detail, deletes = _describe_edits(topic.configs, edits), deletion_warning(before, after) or ""
        yield ClusterChange(step, "alter", "topic", name, detail, path, edits, deletes, " ".join(warnings))

    def groups(self) -> Iterator[ClusterChange]:
        for name, wanted in self._file.groups.items():
            now, path = self._state.groups.get(name, {}), ("groups", name)
            pause = {key: now[key] for key in PAUSE_CONFIGS if key in now}  # a deployment must not end it unasked
            if edits := self._edits(now, pause | _group_configs_of_workers(name, now) | wanted):
                try:
                    if self._default_edits:  # otherwise the cluster validates them
                        validate_group(edited(now, edits), edits, self._defaults, {})
                except BadConfig as wrong:
                    raise Mistake(path, str(wrong)) from None
                yield ClusterChange(
                    Step.CONFIGURE_GROUPS, "alter", "group", name, _describe_edits(now, edits), path, edits
                )

    def users(self) -> Iterator[ClusterChange]:
        for name, password in self._file.users.items():
            path = ("users", name)
            if name in self._state.other_passwords:
                warning = "Clients that use the old password lose access."
                yield ClusterChange(
                    Step.SET_PASSWORDS, "alter", "user", name, "new password", path, password, "", warning
                )
            elif name not in self._state.users:
                if password is None:
                    raise Mistake(path, "The user does not exist. To add it, give password_env or password_file")
                yield ClusterChange(Step.SET_PASSWORDS, "create", "user", name, "", path, password)

    def acls(self) -> Iterator[ClusterChange]:
        wanted, now = self._file.acls, None if self._state.acls is None else set(self._state.acls)
        if wanted and now is None:
            raise Mistake(("acls",), "The cluster does not authenticate clients, so it cannot have ACLs")
        if wanted is None or now is None:
            return
        if len(now.union(wanted)) > MAX_RULES:
            raise Mistake(("acls",), f"A cluster can have at most {MAX_RULES:,} ACLs, also while they are replaced")
        for acl, path in wanted.items():
            if acl not in now:
                step = Step.ADD_ALLOWING_ACLS if acl.allow else Step.ADD_DENYING_ACLS
                yield ClusterChange(step, "create", "acl", acl.principal, describe_acl(acl), path, acl)
        extra = now.difference(wanted)
        self._kept["ACL"] += 0 if self._prune else len(extra)
        for acl in sorted(extra) if self._prune else ():
            step = Step.REMOVE_ALLOWING_ACLS if acl.allow else Step.REMOVE_DENYING_ACLS
            yield ClusterChange(step, "remove", "acl", acl.principal, describe_acl(acl), ("acls",), acl)

    def quotas(self) -> Iterator[ClusterChange]:
        wanted, known = self._file.quotas, self._state.quotas
        if wanted is None:
            return
        if len(entities := {**wanted, **known}) > MAX_ROWS:
            raise Mistake(("quotas",), f"A cluster can have quotas for at most {MAX_ROWS:,} entities")
        for entity in entities:
            declared, now = wanted.get(entity), known.get(entity, {})
            if edits := self._edits(now, declared.values if declared else {}, "quota"):
                action = "create" if not now else "alter" if edited(now, edits) else "remove"
                path, detail = declared.path if declared else ("quotas",), _describe_edits(now, edits)
                yield ClusterChange(
                    Step.ALTER_QUOTAS, action, "quota", _describe_entity(entity), detail, path, (entity, edits)
                )

    def notes(self) -> Iterator[str]:
        """Describe what stays although the file lacks it. Call this last."""
        file, state = self._file, self._state
        if kept := [format_count(count, noun) for noun, count in self._kept.items() if count]:
            yield f"not in the file, and kept without --prune: {', '.join(kept)}"
        sections = {"cluster": file.defaults, "acls": file.acls, "quotas": file.quotas}
        if self._prune and (absent := [name for name, content in sections.items() if content is None]):
            yield f"--prune does not touch the sections that the file lacks: {', '.join(absent)}"
        for noun, declared, known in (("topics", file.topics, state.topics), ("users", file.users, state.users)):
            if others := declared and [name for name in known if name not in declared and name not in BUILT_IN[noun]]:
                yield f"{noun} that are not in the file stay as they are: {_some(others)}"


def edited[V](now: Mapping[str, V], edits: Mapping[str, V | None]) -> dict[str, V]:
    return {name: value for name, value in {**now, **edits}.items() if value is not None}


def _group_configs_of_workers(name: str, now: Configs) -> dict[str, str]:
    """The group's configs that have the values which its workers set."""
    values = {TOPIC_CONFIG: letter_topic(name), COPY_CONFIG: "true"}
    return {key: value for key, value in values.items() if now.get(key) == value}


def _topic_configs_of_workers(name: str, now: Configs) -> dict[str, str]:
    """The configs with which workers create a dead letter topic or a retry topic, as far as the topic has them."""
    size = {key: value for key, value in now.items() if key == "max.message.bytes"}
    if is_letter_topic(name, now):
        made = LETTER_TOPIC_CONFIGS | {"retention.ms": "-1"}  # as with Kafka, and up to 0.8.0
        return size | {key: value for key, value in made.items() if now.get(key) == value}
    owner = {key: value for key, value in now.items() if key == GROUP_CONFIG or RETRY_TOPIC_CONFIGS.get(key) == value}
    return size | owner if name.startswith(RETRY_PREFIX) else {}


def _is_safe_between(before: Configs, between: Configs, after: Configs) -> bool:
    """Whether the configs `between` delete no more than those `before`, or no more than those `after`."""
    return not deletion_warning(before, between) or not deletion_warning(after, between)


def _topic_counts(name: str, declared: DeclaredTopic, topic: ExistingTopic) -> Iterator[ClusterChange]:
    partitions, factors = len(topic.replicas), sorted(set(topic.replicas))
    has_grown = bool(topic.configs.get(GROUP_CONFIG)) and (declared.partitions or 0) < partitions  # by its coordinator
    if declared.partitions is not None and declared.partitions != partitions and not has_grown:
        path, detail = ("topics", name, "partitions"), f"partitions {partitions} -> {declared.partitions}"
        if declared.partitions < partitions:
            raise Mistake(path, f"The topic has {partitions} partitions, and their number cannot be lowered")
        warning = "New records of a key may go to another partition."
        yield ClusterChange(Step.ADD_PARTITIONS, "alter", "topic", name, detail, path, declared.partitions, "", warning)
    if declared.replicas is not None and factors != [declared.replicas]:
        path, detail = ("topics", name, "replicas"), f"replicas {','.join(map(str, factors))} -> {declared.replicas}"
        warning = "The topic will have fewer copies of its records." if declared.replicas < factors[-1] else ""
        yield ClusterChange(
            Step.CHANGE_REPLICATION, "alter", "topic", name, detail, path, declared.replicas, "", warning
        )


# ── words ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _some(names: Collection[str]) -> str:
    more = f" and {len(names) - SHOWN:,} more" if len(names) > SHOWN else ""
    return ", ".join(sorted(names)[:SHOWN]) + more


def _describe_value(name: str, value: object) -> str:
    return "default" if value is None else in_words(name, setting_text(value)) or setting_text(value) or '""'


def _describe_edits(now: Mapping[str, object], edits: Mapping[str, object]) -> str:
    return ", ".join(
        f"{name} {_describe_value(name, now.get(name))} -> {_describe_value(name, value)}"
        for name, value in edits.items()
    )


def _describe_topic(topic: DeclaredTopic) -> str:
    values = {"partitions": topic.partitions, "replicas": topic.replicas, **topic.configs}
    return ", ".join(f"{name} {_describe_value(name, value)}" for name, value in values.items() if value is not None)


def _describe_entity(entity: Entity) -> str:
    names = dict(entity)
    parts = ((key, names[kind]) for key, kind in ENTITY_KEYS.items() if kind in names)
    return ", ".join(f"{key} {DEFAULT_ENTITY if name is None else name}" for key, name in parts)


def describe_acl(acl: Acl) -> str:
    """An ACL without its principal."""
    resource = acl.kind if acl.kind == "cluster" else f"{acl.kind} {'prefix ' * acl.prefix}{acl.name}"
    origin = "" if acl.host == ANYWHERE else f" from {acl.host}"
    return f"{'allow' if acl.allow else 'deny'} {acl.operation} on {resource}{origin}"
