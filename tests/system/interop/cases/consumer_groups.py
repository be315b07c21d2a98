"""The consumer protocol of groups (KIP-848): invalid heartbeats, and descriptions of such a group."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Case, topic

ACCEPTED: dict[str, str] = {}
BRIEF: dict[str, Any] = {
    "group_id": "newer", "member_id": "m", "member_epoch": 0, "instance_id": None, "rack_id": None,
    "rebalance_timeout_ms": -1, "subscribed_topic_names": None, "subscribed_topic_regex": None, "server_assignor": None,
    "topic_partitions": None,
}  # fmt: skip
WHOLE = {**BRIEF, "rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["consumed"], "topic_partitions": []}


def beat(name: str, version: int = 1, **overrides: Any) -> Case:
    return f"consumer: {name}", Api.ConsumerGroupHeartbeat, version, {**BRIEF, **overrides}


def committed(epoch: int, member: str = "m", group: str = "newer", name: str = "consumed") -> dict[str, Any]:
    part = {"partition_index": 0, "committed_offset": 0, "committed_leader_epoch": -1, "committed_metadata": ""}
    rows = [{"name": name, "partitions": [part]}]
    return {
        "group_id": group,
        "generation_id_or_member_epoch": epoch,
        "member_id": member,
        "group_instance_id": None,
        "topics": rows,
    }


def owning(epoch: int) -> Callable[[Answers], dict[str, Any]]:
    """Return a heartbeat that names all partitions assigned to the member."""

    def body(answers: Answers) -> dict[str, Any]:
        assigned = answers["consumer: join"]["assignment"]["topic_partitions"]
        return {**BRIEF, "member_epoch": epoch, "topic_partitions": assigned}

    return body


def cases() -> Iterator[Case]:
    yield "consumer: make", Api.CreateTopics, 5, topic("consumed")
    yield "consumer: coordinator", Api.FindCoordinator, 3, {"key": "newer", "key_type": 0}
    for name, extra in (
        ("no group", {"group_id": ""}),
        ("no member", {"member_id": ""}),
        ("no instance", {"instance_id": ""}),
        ("no rack", {"rack_id": ""}),
        ("no subscription", {"subscribed_topic_names": None}),
        ("no timeout", {"rebalance_timeout_ms": -1}),
        ("no partitions", {"topic_partitions": None}),
        ("strange assignor", {"server_assignor": "sticky"}),
        ("strange pattern", {"subscribed_topic_regex": "a("}),
    ):
        yield beat(name, **{**WHOLE, **extra})
    yield beat("an epoch below all", member_epoch=-3)
    yield beat("static without a name", member_epoch=-2)
    yield beat("no such group", member_epoch=4)
    yield beat("join", **WHOLE)
    yield beat("nothing new", member_epoch=2)
    yield beat("an epoch too high", member_epoch=3)
    yield beat("an epoch too low", member_epoch=1)
    yield "consumer: owned", Api.ConsumerGroupHeartbeat, 1, owning(2)
    yield beat("unknown member", member_id="x", member_epoch=2)
    for version in (8, 9):
        for epoch in (1, 2, 3, -1):
            yield f"consumer: commit v{version} epoch {epoch}", Api.OffsetCommit, version, committed(epoch)
    yield "consumer: commit as nobody", Api.OffsetCommit, 9, committed(2, "x")
    yield "consumer: commit as a tool", Api.OffsetCommit, 9, committed(-1, "")
    for member, epoch in (("m", 2), ("m", 1), ("x", 2), (None, -1)):
        group = {"group_id": "newer", "member_id": member, "member_epoch": epoch, "topics": None}
        yield (
            f"consumer: offsets for {member} {epoch}",
            Api.OffsetFetch,
            9,
            {"groups": [group], "require_stable": False},
        )
    for version in (5, 6):
        yield (
            f"consumer: describe v{version}",
            Api.DescribeGroups,
            version,
            {"groups": ["newer"], "include_authorized_operations": False},
        )
    yield "consumer: list", Api.ListGroups, 5, {"states_filter": [], "types_filter": ["consumer"]}
    body = {"group_ids": ["newer", "nobody", "g"], "include_authorized_operations": False}
    yield "consumer: describe", Api.ConsumerGroupDescribe, 1, body
    for version in (2, 3):
        yield f"consumer: delete v{version}", Api.DeleteGroups, version, {"groups_names": ["newer"]}
    yield beat("leave", member_epoch=-1)
    yield beat("leave again", member_epoch=-1)
    yield "consumer: describe the empty one", Api.ConsumerGroupDescribe, 1, body
    yield "consumer: delete the empty one", Api.DeleteGroups, 2, {"groups_names": ["newer"]}
    configs = [{"name": "consumer.session.timeout.ms", "config_operation": 0, "value": "50000"}]
    alter = {"resource_type": 32, "resource_name": "tuned", "configs": configs}
    yield "consumer: set a config", Api.IncrementalAlterConfigs, 1, {"resources": [alter], "validate_only": False}
    keys = ["consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"]
    resource = {"resource_type": 32, "resource_name": "tuned", "configuration_keys": keys}
    yield (
        "consumer: describe configs",
        Api.DescribeConfigs,
        4,
        {"resources": [resource], "include_synonyms": True, "include_documentation": False},
    )
