"""Share groups (KIP-932): members and offsets. `session` has the requests of one connection,
with which a share session ends."""

from collections.abc import Iterator
from itertools import count
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, batch, produce, topic

ACCEPTED: dict[str, str] = {"share: join": "waiting"}
UNTIL = {"share: initialized": lambda response: response["groups"][0]["topics"]}
"""Kafka initializes the share state in the background, after it has answered the join (`persisterInitialize` of its
GroupCoordinatorService). If that ended after DeleteShareGroupOffsets, the group would have the topic again."""
BRIEF: dict[str, Any] = {
    "group_id": "queue", "member_id": "m", "member_epoch": 0, "rack_id": None, "subscribed_topic_names": None
}  # fmt: skip
WHOLE = {**BRIEF, "subscribed_topic_names": ["shared"]}
PATIENT: dict[str, Any] = {"max_wait_ms": 20_000}
"""For who is to get records.
Kafka lets those of an ended session go after its answer, on a busy machine a second later."""
NOTHING = dict.fromkeys(("max_wait_ms", "min_bytes", "max_bytes", "max_records"), 0)


def beat(name: str, **overrides: Any) -> Case:
    return f"share: {name}", Api.ShareGroupHeartbeat, 1, {**BRIEF, **overrides}


def cases() -> Iterator[Case]:
    yield "share: make", Api.CreateTopics, 5, topic("shared")
    yield "share: coordinator", Api.FindCoordinator, 3, {"key": "queue", "key_type": 0}
    for name, extra in (
        ("no group", {"group_id": ""}),
        ("no member", {"member_id": ""}),
        ("no rack", {"rack_id": ""}),
        ("no subscription", {"subscribed_topic_names": None}),
        ("empty subscription", {"subscribed_topic_names": []}),
    ):
        yield beat(name, **{**WHOLE, **extra})
    yield beat("an epoch below all", member_epoch=-2)
    yield beat("no such group", member_epoch=4)
    yield beat("join", **WHOLE)
    yield "share: initialized", Api.DescribeShareGroupOffsets, 0, {"groups": [{"group_id": "queue", "topics": None}]}
    yield beat("an epoch too high", member_epoch=9)
    yield beat("unknown member", member_id="x", member_epoch=1)

    yield "share: no session", Api.ShareFetch, 2, request(bytes(16), 3)
    yield "share: acknowledge without a session", Api.ShareAcknowledge, 2, request(bytes(16), 1)
    part = {"partition_index": 0, "start_offset": 0}
    alter = {"group_id": "queue", "topics": [{"topic_name": "shared", "partitions": [part]}]}
    yield "share: begin elsewhere with members", Api.AlterShareGroupOffsets, 0, alter
    yield (
        "share: forget with members",
        Api.DeleteShareGroupOffsets,
        0,
        {"group_id": "queue", "topics": [{"topic_name": "shared"}]},
    )
    yield "share: delete with members", Api.DeleteGroups, 2, {"groups_names": ["queue"]}
    yield beat("leave", member_epoch=-1)
    yield "share: begin elsewhere", Api.AlterShareGroupOffsets, 0, alter
    groups = [
        {"group_id": name, "topics": [{"topic_name": "shared", "partitions": [0]}]} for name in ("queue", "no queue")
    ]
    yield "share: where it is", Api.DescribeShareGroupOffsets, 0, {"groups": groups}
    yield (
        "share: where all is",
        Api.DescribeShareGroupOffsets,
        0,
        {"groups": [{"group_id": "no queue", "topics": None}]},
    )
    names = [{"topic_name": name} for name in ("shared", "unknown")]
    yield "share: forget", Api.DeleteShareGroupOffsets, 0, {"group_id": "queue", "topics": names}
    yield "share: forget again", Api.DeleteShareGroupOffsets, 0, {"group_id": "queue", "topics": names}
    yield "share: delete", Api.DeleteGroups, 2, {"groups_names": ["queue"]}


def request(
    topic_id: bytes, epoch: int, *answers: tuple[int, int, list[int]], member: str = "m", **overrides: Any
) -> Any:
    """ShareFetch or ShareAcknowledge for a topic's first partition."""
    rows = [{"first_offset": first, "last_offset": last, "acknowledge_types": kinds} for first, last, kinds in answers]
    part = {"partition_index": 0, "acknowledgement_batches": rows}
    return {
        "group_id": "queue", "member_id": member, "share_session_epoch": epoch, "max_wait_ms": 500, "min_bytes": 1,
        "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500, "share_acquire_mode": 0, "is_renew_ack": False,
        "topics": [{"topic_id": topic_id, "partitions": [part]}] if answers or epoch == 0 else [],
        "forgotten_topics_data": [], **overrides,
    }  # fmt: skip


def session(topic_id: bytes) -> Iterator[Case]:
    """The requests of two members on one connection. The topic has 20 records in one batch."""
    epoch = count(1)
    yield "answers at the beginning", Api.ShareFetch, 2, request(topic_id, 0, (0, 0, [1]))
    yield "fetch", Api.ShareFetch, 2, request(topic_id, 0, **PATIENT)
    yield "begin with an acknowledgement", Api.ShareAcknowledge, 2, request(topic_id, 0, (0, 0, [1]))
    for name, answers in (
        ("accept, release and reject", [(0, 2, [1, 2, 3])]),
        ("again", [(0, 0, [1])]),
        ("what is released", [(1, 1, [1])]),
        ("never out", [(30, 31, [1])]),
        ("half of it never out", [(18, 21, [1])]),
        ("another length", [(3, 5, [1, 1])]),
        ("no kind", [(3, 3, [])]),
        ("strange kind", [(3, 3, [7])]),
        ("backwards", [(5, 3, [1])]),
        ("not in order", [(5, 5, [1]), (3, 3, [1])]),
        ("more time, unsaid", [(3, 3, [4])]),
        ("a gap", [(3, 3, [0])]),
    ):
        yield name, Api.ShareAcknowledge, 2, request(topic_id, next(epoch), *answers)
    yield "an old epoch", Api.ShareAcknowledge, 2, request(topic_id, 1, (4, 4, [1]))
    yield "more time", Api.ShareAcknowledge, 2, request(topic_id, next(epoch), (4, 4, [4]), is_renew_ack=True)
    yield "more time and records", Api.ShareFetch, 2, request(topic_id, 99, (4, 4, [4]), is_renew_ack=True)
    yield "the released one again", Api.ShareFetch, 2, request(topic_id, next(epoch), **PATIENT)
    yield "another member", Api.ShareFetch, 2, request(topic_id, 0, member="n")
    yield "another member's record", Api.ShareAcknowledge, 2, request(topic_id, 1, (4, 4, [1]), member="n")
    yield "the end", Api.ShareFetch, 2, request(topic_id, -1, (4, 4, [1]))
    yield "after the end", Api.ShareAcknowledge, 2, request(topic_id, next(epoch), (5, 5, [1]))
    yield "what is left", Api.ShareFetch, 2, request(topic_id, 2, member="n", **PATIENT)
    yield "two records", Api.ShareFetch, 2, request(topic_id, 0, member="o", share_acquire_mode=1, max_records=2)
    yield "the end of the other", Api.ShareAcknowledge, 2, request(topic_id, -1, member="n")
    yield (
        "two records at last",
        Api.ShareFetch,
        2,
        request(topic_id, 1, member="o", share_acquire_mode=1, max_records=2, **PATIENT),
    )


def twenty(name: str) -> Any:
    """A Produce request with 20 records."""
    return produce(batch(*(b"%d" % number for number in range(20))), name)
