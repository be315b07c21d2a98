"""Per-group configs, and the cluster's defaults and bounds for share groups. Most names are Kafka's."""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from nebula.cluster.configs import INT32_MAX, BadConfig, Definition
from nebula.cluster.shares.settings import (
    BY_DURATION,
    EARLIEST,
    LATEST,
    MAX_WORKER_LOCKS,
    READ_COMMITTED,
    ShareSettings,
    duration_ms,
)
from nebula.cluster.topics import validate_name
from nebula.records.letters import LETTER_PREFIX, LETTERS_ALLOWED, letter_topic
from nebula.records.schedules import DUE_MS
from nebula.wire.queue_restrictions import (
    FAIR_KEYS,
    MAX_RATE,
    MAX_RUNNING,
    MAX_RUNNING_PER_KEY,
    PAUSED,
    PAUSED_UNTIL,
    QueueRestrictions,
)

GROUP_SESSION = Definition(
    name="consumer.session.timeout.ms",
    type="int",
    default="45000",
    low=1_000,
    high=3_600_000,
    doc=(
        "Session timeout for members with `group.protocol=consumer`. "
        "A member that sends no heartbeat for this long is removed."
    ),
)
GROUP_HEARTBEAT = Definition(
    name="consumer.heartbeat.interval.ms",
    type="int",
    default="5000",
    low=100,
    high=600_000,
    doc="Heartbeat interval for members with `group.protocol=consumer`.",
)
GROUP_INTERVAL = Definition(
    name="consumer.assignment.interval.ms",
    type="int",
    default="1000",
    low=0,
    high=15_000,
    doc="Minimum interval between two partition assignments for members with `group.protocol=consumer`.",
)
STREAMS_GROUPS = (
    Definition(
        name="streams.session.timeout.ms", type="int", default="45000", low=1_000, high=3_600_000,
        doc="Session timeout for Kafka Streams instances with `group.protocol=streams`. "
        "When it expires, the instance's tasks are reassigned.",
    ),
    Definition(
        name="streams.heartbeat.interval.ms", type="int", default="5000", low=100, high=600_000,
        doc="Heartbeat interval for Kafka Streams instances.",
    ),
    Definition(
        name="streams.num.standby.replicas", type="int", default="0", low=0, high=2,
        doc="Number of standby replicas of each task's state.",
    ),
    Definition(
        name="streams.initial.rebalance.delay.ms", type="int", default="3000", low=0, high=300_000,
        doc="How long the first instance waits for other instances before tasks are assigned.",
    ),
    Definition(
        name="streams.assignment.interval.ms", type="int", default="1000", low=0, high=15_000,
        doc="Minimum interval between two task assignments.",
    ),
)  # fmt: skip
SESSION = Definition(
    name="share.session.timeout.ms",
    type="int",
    default="45000",
    low=1_000,
    high=3_600_000,
    doc="Session timeout for share group members. A member that sends no heartbeat for this long is removed.",
)
HEARTBEAT = Definition(
    name="share.heartbeat.interval.ms",
    type="int",
    default="5000",
    low=100,
    high=600_000,
    doc="Heartbeat interval for share group members.",
)
INTERVAL = Definition(
    name="share.assignment.interval.ms",
    type="int",
    default="0",
    low=0,
    high=15_000,
    doc="Minimum interval between two partition assignments in a share group.",
)
LOCK = Definition(
    name="share.record.lock.duration.ms",
    type="int",
    default="30000",
    low=1_000,
    high=3_600_000,
    doc="How long a member holds the lock on a record before the record is redelivered. Unless it is set, "
    "Celery workers that run tasks in their own process get ten minutes.",
)
LONG_LOCK_S = 600.0
"""As long as a node keeps a silent connection by default."""
DELIVERIES = Definition(
    name="share.delivery.count.limit",
    type="int",
    default="5",
    low=2,
    high=25,
    doc="Maximum number of delivery attempts for a record. After the last one, the record is archived.",
)
RECORDS_OUT = Definition(
    name="share.partition.max.record.locks",
    type="int",
    default="2000",
    low=100,
    high=10_000,
    doc="Maximum number of in-flight records per partition, counted from the first record that is not settled. "
    "If this is not set, the Python client's members may hold 20,000 more.",
)
RESET = Definition(
    name="share.auto.offset.reset",
    type="string",
    default=LATEST,
    choices=(LATEST, EARLIEST),
    check=lambda text: text.startswith(BY_DURATION) and duration_ms(text.removeprefix(BY_DURATION)) >= 0,
    doc="Where a share group starts to consume a topic: "
    "`latest`, `earliest`, or a duration such as `by_duration:P7D` (seven days ago). "
    "If this is not set, the Python client starts at the earliest offset.",
)
ISOLATION = Definition(
    name="share.isolation.level",
    type="string",
    default=READ_COMMITTED,
    choices=("read_uncommitted", READ_COMMITTED),
    doc="Whether a share group receives the records of open and aborted transactions.",
)
RENEWS = Definition(
    name="share.renew.acknowledge.enable",
    type="boolean",
    default="true",
    choices=("true", "false"),
    doc="Whether members may renew the lock on a record.",
)


def _takes_letters(name: str) -> bool:
    """:raises ValueError: no topic of this name may take dead letters."""
    if not name.startswith(LETTER_PREFIX):
        raise ValueError(f"the name of a dead-letter topic must begin with {LETTER_PREFIX}")
    validate_name(name)
    return True


LETTERS_TO = Definition(
    name="errors.deadletterqueue.topic.name",
    type="string",
    default="",
    choices=("",),
    check=_takes_letters,
    doc="The dead-letter topic for records that the share group rejects or cannot deliver. Unless this is set, it is "
    "`dlq.GROUP`, or `dlq.GROUP.letters` if a user's topic has that name. "
    "With the empty name, the group has no dead letters. "
    f"Its name must begin with `dlq.`, and its config `{LETTERS_ALLOWED}` must be `true`.",
)
LETTERS_COPY = Definition(
    name="errors.deadletterqueue.copy.record.enable",
    type="boolean",
    default="",
    choices=("true", "false"),
    doc="Whether a dead letter includes the record's key, value and headers, in addition to its original position. "
    "While this is empty, it does, and only users who may read the record's topic may read the dead-letter topic.",
)
RESTRICTIONS = (
    Definition(
        name=PAUSED, type="boolean", default="false", choices=("true", "false"),
        doc="Whether the share group is paused until it is resumed. Its members then get no records.",
    ),
    Definition(
        name=PAUSED_UNTIL, type="long", default="0", high=DUE_MS.stop - 1,
        doc="The end of the share group's latest pause, in milliseconds since 1970. The group is paused before that "
        "time. Setting 0 stores the present time, and the operation APPEND keeps the later of two times.",
    ),
    Definition(
        name=MAX_RATE, type="double", default="-1", low=-1, high=1_000_000,
        doc="Maximum number of records per second that all members of the share group get together, including "
        "retries. It may be a fraction, but not 0. -1 means no limit.",
    ),
    Definition(
        name=MAX_RUNNING, type="int", default="-1", low=-1, high=INT32_MAX,
        doc="Maximum number of records that all members of the share group have acquired and not yet acknowledged. "
        "It cannot be 0. -1 means no limit.",
    ),
    Definition(
        name=FAIR_KEYS, type="boolean", default="false", choices=("true", "false"),
        doc="Whether the keys of the share group's records take turns. The next record is then the oldest of the key "
        "with the fewest acquired records.",
    ),
    Definition(
        name=MAX_RUNNING_PER_KEY, type="int", default="-1", low=-1, high=INT32_MAX,
        doc=f"Like `{MAX_RUNNING}`, for the records of each key. With this limit, keys take turns as with "
        f"`{FAIR_KEYS}`.",
    ),
)  # fmt: skip
BOUNDED = (SESSION, HEARTBEAT, LOCK, DELIVERIES, RECORDS_OUT)
INHERITED = (*BOUNDED, INTERVAL, RESET, ISOLATION, RENEWS)
"""The configs of share groups for which the cluster may have a default."""
GROUPS: dict[str, Definition] = {
    each.name: each
    for each in (GROUP_SESSION, GROUP_HEARTBEAT, GROUP_INTERVAL, *STREAMS_GROUPS, *INHERITED, LETTERS_TO, LETTERS_COPY)
} | {each.name: each for each in RESTRICTIONS}
"""The configs that can be set for one group, whether it exists yet or not.
Those about members default to the node's settings."""
KINDS = ("consumer", "share", "streams")


def cluster_name(name: str, bound: str = "") -> str:
    """The name of the cluster's default for a group's config; with "min" or "max", that of its bound."""
    return "group." + (name.replace(".", f".{bound}.", 1) if bound else name)


SHARE_DEFAULTS: dict[str, Definition] = {
    each.name: each
    for each in (
        *(replace(each, name=cluster_name(each.name)) for each in INHERITED),
        *(
            replace(
                each,
                name=cluster_name(each.name, bound),
                default=str(value),
                doc=f"The {word} allowed value of `{each.name}` for a group.",
            )
            for each in BOUNDED
            for bound, word, value in (("min", "lowest", each.low), ("max", "highest", each.high))
        ),
    )
}
"""The cluster-wide configs of share groups."""


def _bounds(each: Definition, cluster: Mapping[str, str]) -> tuple[int, int]:
    low = cluster.get(cluster_name(each.name, "min"), each.low)
    high = cluster.get(cluster_name(each.name, "max"), each.high)
    return int(low), int(high)


def in_effect(own: Mapping[str, str], cluster: Mapping[str, str]) -> Mapping[str, str]:
    """Merge a group's configs with the cluster's. A value outside bounds that were narrowed later is clamped."""
    if SHARE_DEFAULTS.keys().isdisjoint(cluster):
        return own
    found = {each.name: cluster[name] for each in INHERITED if (name := cluster_name(each.name)) in cluster} | dict(own)
    for each in BOUNDED:
        low, high = _bounds(each, cluster)
        if not low <= (value := int(found.get(each.name, each.default))) <= high:
            found[each.name] = str(min(max(value, low), high))
    return found


def validate_group(
    own: Mapping[str, str], changed: Iterable[str], cluster: Mapping[str, str], usual: Mapping[str, str]
) -> None:
    """Check the configs that were just changed against the others and the cluster's bounds.
    `usual`: the node's defaults.

    :raises BadConfig: one is out of bounds, or members would be given up between two heartbeats.
    """
    changed = set(changed)
    _validate_restrictions(own)
    for each in BOUNDED:
        low, high = _bounds(each, cluster)
        if each.name in changed and not low <= int(own.get(each.name, low)) <= high:
            names = f"{cluster_name(each.name, 'min')} and {cluster_name(each.name, 'max')}"
            raise BadConfig(f"{each.name} is {own[each.name]}; it must be between {low} and {high} ({names})")
    values = {**usual, **in_effect(own, cluster)}
    for pair in ((f"{kind}.session.timeout.ms", f"{kind}.heartbeat.interval.ms") for kind in KINDS):
        session, beat = (int(values.get(name, GROUPS[name].default)) for name in pair)
        if session <= beat and not changed.isdisjoint(pair):
            text = f"{pair[0]} ({session}) must be greater than {pair[1]} ({beat})"
            raise BadConfig(f"{text}, or sessions would expire between heartbeats. Set both configs at once")


def _validate_restrictions(own: Mapping[str, str]) -> None:
    for name in (MAX_RATE, MAX_RUNNING, MAX_RUNNING_PER_KEY):
        if -1 < float(own.get(name, -1)) <= 0:
            text = f"{name} is {own[name]}; it must be above 0, or -1 for no limit"
            raise BadConfig(f"{text}. To start no jobs, run `nebula group pause`")
    if 0 < int(own.get(PAUSED_UNTIL, 0)) < DUE_MS.start:
        text = f"{PAUSED_UNTIL} is {own[PAUSED_UNTIL]}; it must be a time in milliseconds since 1970"
        raise BadConfig(f"{text}. For a duration, run `nebula group pause GROUP --for 10m`")


def validate_defaults(cluster: Mapping[str, str]) -> None:
    """Check the cluster's defaults and bounds for share groups. :raises BadConfig: they contradict each other."""
    for each in BOUNDED:
        low, high = _bounds(each, cluster)
        if low > high:
            raise BadConfig(
                f"{cluster_name(each.name, 'min')} ({low}) is above {cluster_name(each.name, 'max')} ({high})"
            )
    defaults = {each.name: cluster[name] for each in BOUNDED if (name := cluster_name(each.name)) in cluster}
    validate_group(defaults, (each.name for each in BOUNDED), cluster, {})


def share_settings(group: str, configs: Mapping[str, str], now_ms: int = 0) -> ShareSettings:
    """A group's settings, by the configs that are in effect for it. Only its pause depends on `now_ms`."""
    restrictions = QueueRestrictions.of(configs, now_ms)

    def text(definition: Definition) -> str:
        return configs.get(definition.name, definition.default)

    return ShareSettings(
        lock_s=int(text(LOCK)) / 1000,
        delivery_count_limit=int(text(DELIVERIES)),
        max_record_locks=int(text(RECORDS_OUT)),
        auto_offset_reset=text(RESET),
        isolation=text(ISOLATION),
        renew_enabled=text(RENEWS) == "true",
        dead_letter_topic=configs.get(LETTERS_TO.name, letter_topic(group)),
        dead_letter_copies_record=text(LETTERS_COPY) == "true" if LETTERS_COPY.name in configs else None,
        extra_worker_locks=0 if RECORDS_OUT.name in configs else MAX_WORKER_LOCKS,
        long_lock_s=LONG_LOCK_S if LOCK.name not in configs and text(RENEWS) == "true" else 0.0,
        restrictions=restrictions,
        is_restricted=restrictions.paused or restrictions.is_limited or restrictions.is_fair,
        pause_end_ms=int(configs.get(PAUSED_UNTIL, 0)),
    )
