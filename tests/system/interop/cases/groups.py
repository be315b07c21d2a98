"""Groups and their offsets."""

from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case

ACCEPTED: dict[str, str] = {}


def cases() -> Iterator[Case]:
    join = {
        "group_id": "g",
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 10_000,
        "member_id": "",
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": b"m"}],
    }
    member = {"group_id": "g", "generation_id": 1, "member_id": "nobody"}
    yield "join with an id first", Api.JoinGroup, 5, join
    yield "join as nobody", Api.JoinGroup, 5, {**join, "member_id": "nobody"}
    yield "join no group", Api.JoinGroup, 5, {**join, "group_id": ""}
    yield "join for a moment", Api.JoinGroup, 5, {**join, "session_timeout_ms": 1}
    yield "join without protocols", Api.JoinGroup, 5, {**join, "protocols": []}
    yield "join without type", Api.JoinGroup, 5, {**join, "protocol_type": ""}
    for version in (0, 3, 4):
        yield f"heartbeat v{version}", Api.Heartbeat, version, member
        yield f"sync v{version}", Api.SyncGroup, version, {**member, "assignments": []}
    yield "leave v1", Api.LeaveGroup, 1, member
    yield "leave v3", Api.LeaveGroup, 3, {**member, "members": [{"member_id": "nobody", "group_instance_id": None}]}
    part = {"partition_index": 0, "committed_offset": 5, "committed_metadata": "m"}
    commit = {"group_id": "simple", "generation_id_or_member_epoch": -1, "member_id": "", "retention_time_ms": -1}
    rows = [{"name": "judged", "partitions": [part]}]
    for version in (2, 5, 8):
        yield f"commit v{version}", Api.OffsetCommit, version, {**commit, "topics": rows}
    yield (
        "commit as nobody",
        Api.OffsetCommit,
        7,
        {**commit, "member_id": "nobody", "generation_id_or_member_epoch": 3, "topics": rows},
    )
    long = [{"name": "judged", "partitions": [{**part, "committed_metadata": "m" * 5000}]}]
    yield "commit much metadata", Api.OffsetCommit, 7, {**commit, "topics": long}
    yield "commit null metadata", Api.OffsetCommit, 7, {
        **commit, "group_id": "null",
        "topics": [{"name": "judged", "partitions": [{**part, "committed_metadata": None}]}],
    }  # fmt: skip
    yield "commit unknown topic", Api.OffsetCommit, 7, {**commit, "topics": [{"name": "nobody", "partitions": [part]}]}
    topics = [{"name": "judged", "partition_indexes": [0, 1]}]
    for version in (1, 5, 7):
        yield f"fetch offsets v{version}", Api.OffsetFetch, version, {"group_id": "simple", "topics": topics}
        yield f"fetch offsets of nobody v{version}", Api.OffsetFetch, version, {"group_id": "nobody", "topics": topics}
    yield "fetch null metadata", Api.OffsetFetch, 7, {"group_id": "null", "topics": topics}
    yield "fetch all offsets", Api.OffsetFetch, 7, {"group_id": "simple", "topics": None}
    groups = [{"group_id": name, "topics": topics, "member_epoch": -1} for name in ("simple", "nobody")]
    yield "fetch offsets v8", Api.OffsetFetch, 8, {"groups": groups}
    for version in (4, 5, 6):
        yield f"describe groups v{version}", Api.DescribeGroups, version, {"groups": ["simple", "nobody"]}
    for version in (2, 3):
        yield f"delete groups v{version}", Api.DeleteGroups, version, {"groups_names": ["nobody", "null", ""]}
    gone = {"group_id": "nobody", "topics": [{"name": "judged", "partitions": [{"partition_index": 0}]}]}
    yield "delete offsets of nobody", Api.OffsetDelete, 0, gone
    yield "delete offsets", Api.OffsetDelete, 0, {**gone, "group_id": "simple"}
    yield "fetch deleted offsets", Api.OffsetFetch, 7, {"group_id": "simple", "topics": topics}
