"""The streams protocol of groups (KIP-1071): invalid heartbeats, mismatched topologies,
and descriptions of such a group."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Case, topic
from tests.system.interop.cases.consumer_groups import committed

ACCEPTED = {
    "streams: static": "streams",
    "streams: v1: describe the task offsets": "streams",
}
BRIEF: dict[str, Any] = {
    "group_id": "streamed", "member_id": "m", "member_epoch": 0, "endpoint_information_epoch": 0, "instance_id": None,
    "rack_id": None, "rebalance_timeout_ms": -1, "topology": None, "active_tasks": None, "standby_tasks": None,
    "warmup_tasks": None, "process_id": None, "user_endpoint": None, "client_tags": None, "task_offsets": None,
    "task_end_offsets": None, "shutdown_application": False,
}  # fmt: skip


def internal(name: str, partitions: int = 0) -> dict[str, Any]:
    configs = [{"key": "cleanup.policy", "value": "compact"}]
    return {"name": name, "partitions": partitions, "replication_factor": 1, "topic_configs": configs}


def part(number: str, *sources: str, **overrides: Any) -> dict[str, Any]:
    """A subtopology."""
    return {
        "subtopology_id": number, "source_topics": list(sources), "source_topic_regex": [],
        "state_changelog_topics": [], "repartition_sink_topics": [], "repartition_source_topics": [],
        "copartition_groups": [], **overrides,
    }  # fmt: skip


COUNTS = (
    part("0", "streamed-in", repartition_sink_topics=["counts-repartition"]),
    part(
        "1",
        state_changelog_topics=[internal("counts-changelog")],
        repartition_source_topics=[internal("counts-repartition")],
    ),
)
"""A word count: the words are sent to other partitions, and counted there."""
JOINED = [{"source_topics": [0, 1], "source_topic_regex": [], "repartition_source_topics": []}]


def joining(*parts: dict[str, Any], epoch: int = 0, **overrides: Any) -> dict[str, Any]:
    tasks = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}
    topology = {"epoch": epoch, "subtopologies": list(parts)}
    return {
        **BRIEF,
        **tasks,
        "rebalance_timeout_ms": 60_000,
        "process_id": "p",
        "client_tags": [],
        "topology": topology,
        **overrides,
    }


def beat(name: str, **overrides: Any) -> Case:
    return f"streams: {name}", Api.StreamsGroupHeartbeat, 0, {**BRIEF, **overrides}


def owning(subtopology: str, partition: int) -> dict[str, Any]:
    return {
        "active_tasks": [{"subtopology_id": subtopology, "partitions": [partition]}],
        "standby_tasks": [],
        "warmup_tasks": [],
    }


def at_epoch(of: str, change: int = 0, **options: Any) -> Callable[[Answers], dict[str, Any]]:
    """A heartbeat with the epoch that an earlier answer had, or another one."""
    return lambda answers: {**BRIEF, **options, "member_epoch": answers[f"streams: {of}"]["member_epoch"] + change}


def tuned(group: str, **configs: int) -> Case:
    """No waiting: an assignment follows each change at once."""
    rows = [
        {"name": f"streams.{name.replace('_', '.')}", "config_operation": 0, "value": str(value)}
        for name, value in configs.items()
    ]
    alter = {"resource_type": 32, "resource_name": group, "configs": rows}
    return (
        f"streams: configs of {group}",
        Api.IncrementalAlterConfigs,
        1,
        {"resources": [alter], "validate_only": False},
    )


def refused() -> Iterator[Case]:
    """Heartbeats that no group needs to see."""
    complete = joining(*COUNTS)
    for name, extra in (
        ("no group", {"group_id": ""}),
        ("no member", {"member_id": ""}),
        ("no rack", {"rack_id": ""}),
        ("no timeout", {"rebalance_timeout_ms": -1}),
        ("no topology", {"topology": None}),
        ("no instance", {"instance_id": ""}),
        ("tasks", {"active_tasks": [{"subtopology_id": "0", "partitions": [0]}]}),
        ("some roles", {"standby_tasks": None}),
        ("warm-up", {"warmup_tasks": [{"subtopology_id": "0", "partitions": [0]}]}),
    ):
        yield beat(name, **{**complete, **extra})
    yield beat("an epoch below all", member_epoch=-3)
    yield beat("static without a name", member_epoch=-2)
    yield beat("no such group", member_epoch=4)
    yield beat("of another kind", member_epoch=4, group_id="g")
    loop = part("0", repartition_sink_topics=["a"], repartition_source_topics=[internal("a")])
    for name, wrong in (
        ("pattern", part("0", source_topic_regex=["a.*"])),
        ("internal topic", part("0", "__consumer_offsets")),
        ("bad name", part("0", "a b")),
        ("loop", loop),
        ("no source", part("0")),
        ("fixed changelog", part("0", "streamed-in", state_changelog_topics=[internal("c", 3)])),
        ("nobody writes", part("0", "streamed-in", repartition_source_topics=[internal("b")])),
    ):
        yield beat(f"topology with {name}", **joining(wrong, group_id="wrong"))


def cases() -> Iterator[Case]:
    yield "streams: make", Api.CreateTopics, 5, topic("streamed-in", num_partitions=2)
    yield "streams: make another", Api.CreateTopics, 5, topic("streamed-3", num_partitions=3)
    for name in ("counts-repartition", "counts-changelog"):
        yield f"streams: make {name}", Api.CreateTopics, 5, topic(name, num_partitions=2)
    for group in ("streamed", "lacking", "unequal", "making", "static", "reporting"):
        yield f"streams: coordinator of {group}", Api.FindCoordinator, 3, {"key": group, "key_type": 0}
        yield tuned(group, initial_rebalance_delay_ms=0, assignment_interval_ms=0)
    yield from refused()
    yield beat("missing source", **joining(part("0", "nowhere"), group_id="lacking"))
    unequal = part("0", "streamed-in", "streamed-3", copartition_groups=JOINED)
    yield beat("unequal sources", **joining(unequal, group_id="unequal"))
    yield beat(
        "missing internal topics",
        **joining(part("0", "streamed-in", state_changelog_topics=[internal("made")]), group_id="making"),
    )
    yield beat("join", **joining(*COUNTS))
    yield "streams: nothing new", Api.StreamsGroupHeartbeat, 0, at_epoch("join")
    yield "streams: a strange task", Api.StreamsGroupHeartbeat, 0, at_epoch("join", **owning("0", 7))
    yield "streams: a strange subtopology", Api.StreamsGroupHeartbeat, 0, at_epoch("join", **owning("7", 0))
    yield "streams: an epoch too high", Api.StreamsGroupHeartbeat, 0, at_epoch("join", 1)
    yield "streams: an epoch too low", Api.StreamsGroupHeartbeat, 0, at_epoch("join", -1)
    yield beat("unknown member", member_id="x", member_epoch=2)
    yield beat("another topology", **joining(part("0", "streamed-in"), member_id="n"))
    yield beat("a stale topology", **joining(*COUNTS, epoch=0, member_id="n", process_id="q"))
    yield from other_apis()
    yield "streams: leave", Api.StreamsGroupHeartbeat, 0, {**BRIEF, "member_epoch": -1}
    yield beat("leave again", member_epoch=-1)
    yield beat("the last leaves", member_epoch=-1, member_id="n")
    describe = {"group_ids": ["streamed"], "include_authorized_operations": False}
    yield "streams: describe the empty one", Api.StreamsGroupDescribe, 0, describe
    yield "streams: delete the empty one", Api.DeleteGroups, 2, {"groups_names": ["streamed"]}
    yield "streams: describe the deleted one", Api.StreamsGroupDescribe, 0, describe
    yield beat("static", **joining(*COUNTS, group_id="static", instance_id="i"))
    yield from version_1()


def version_1() -> Iterator[Case]:
    """Requests of Kafka Streams 4.4: task offsets, and the topology's description (KIP-1331)."""
    group = {"group_id": "reporting"}
    yield (
        "streams: v1: join",
        Api.StreamsGroupHeartbeat,
        1,
        joining(*COUNTS, **group, task_offsets=[], task_end_offsets=[]),
    )
    yield "streams: v1: nothing new", Api.StreamsGroupHeartbeat, 1, at_epoch("v1: join", **group)
    # Kafka describes the sizes of internal topics only after its next write.
    yield "streams: v1: commit", Api.OffsetCommit, 9, committed(2, "m", "reporting", "streamed-in")
    describe = {"group_ids": ["reporting", "nobody"], "include_authorized_operations": False}
    for wanted in (False, True):
        yield (
            f"streams: v1: describe, {wanted}",
            Api.StreamsGroupDescribe,
            1,
            {**describe, "include_topology_description": wanted},
        )
    offsets = [{"subtopology_id": "1", "partition": 0, "offset": 7}]
    for version in (0, 1):
        reported = at_epoch("v1: join", **group, task_offsets=offsets, task_end_offsets=offsets)
        yield f"streams: v{version}: task offsets", Api.StreamsGroupHeartbeat, version, reported
    yield "streams: v1: describe the task offsets", Api.StreamsGroupDescribe, 1, describe
    warming = {**owning("0", 0), "warmup_tasks": [{"subtopology_id": "1", "partitions": [0]}]}
    yield "streams: v1: a warm-up task", Api.StreamsGroupHeartbeat, 1, at_epoch("v1: join", **group, **warming)
    yield "streams: v1: an epoch too high", Api.StreamsGroupHeartbeat, 1, at_epoch("v1: join", 1, **group)
    yield "streams: v1: leave", Api.StreamsGroupHeartbeat, 1, {**BRIEF, **group, "member_epoch": -1}
    yield "streams: v3: delete", Api.DeleteGroups, 3, {"groups_names": ["reporting"]}


def other_apis() -> Iterator[Case]:
    """Requests of other APIs about a group with members."""
    for epoch in (1, -1):
        yield (
            f"streams: commit with epoch {epoch}",
            Api.OffsetCommit,
            9,
            committed(epoch, "m", "streamed", "streamed-in"),
        )
    yield "streams: commit as nobody", Api.OffsetCommit, 9, committed(2, "x", "streamed", "streamed-in")
    yield "streams: old commit", Api.OffsetCommit, 8, committed(2, "m", "streamed", "streamed-in")
    for name in ("streamed", "lacking", "g", "nobody", ""):
        yield (
            f"streams: describe {name}",
            Api.StreamsGroupDescribe,
            0,
            {"group_ids": [name], "include_authorized_operations": False},
        )
    yield (
        "streams: describe as classic",
        Api.DescribeGroups,
        6,
        {"groups": ["streamed"], "include_authorized_operations": False},
    )
    yield (
        "streams: describe as consumers",
        Api.ConsumerGroupDescribe,
        1,
        {"group_ids": ["streamed"], "include_authorized_operations": False},
    )
    yield "streams: list", Api.ListGroups, 5, {"states_filter": [], "types_filter": ["streams"]}
    yield "streams: delete", Api.DeleteGroups, 2, {"groups_names": ["streamed"]}
    protocols = [{"name": "range", "metadata": b"\0" * 8}]
    join = {
        "group_id": "streamed",
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 10_000,
        "member_id": "",
        "protocol_type": "consumer",
    }
    yield "streams: a classic member", Api.JoinGroup, 3, {**join, "protocol_type": "consumer", "protocols": protocols}
    yield (
        "streams: a heartbeat of one",
        Api.Heartbeat,
        3,
        {"group_id": "streamed", "generation_id": 1, "member_id": "c"},
    )
    new = {
        "instance_id": None,
        "rack_id": None,
        "rebalance_timeout_ms": 60_000,
        "subscribed_topic_names": ["streamed-in"],
    }
    extra = {"subscribed_topic_regex": None, "server_assignor": None, "topic_partitions": []}
    yield (
        "streams: a consumer",
        Api.ConsumerGroupHeartbeat,
        1,
        {"group_id": "streamed", "member_id": "c", "member_epoch": 0, **new, **extra},
    )
    keys = [
        "streams.session.timeout.ms",
        "streams.heartbeat.interval.ms",
        "streams.num.standby.replicas",
        "streams.initial.rebalance.delay.ms",
    ]
    row = {"resource_type": 32, "resource_name": "streamed", "configuration_keys": keys}
    yield (
        "streams: describe configs",
        Api.DescribeConfigs,
        4,
        {"resources": [row], "include_synonyms": True, "include_documentation": False},
    )
