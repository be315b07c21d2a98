"""The largest counts of docs/limits.md. Each trial reaches its count, uses it, and exceeds it if that is the limit."""

import json
import time
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import NamedTuple

from nebula.broker.kafka.apis.acls import ALLOW
from nebula.cluster.access.acls import Operation, Pattern, Resource
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.records.schedules import AT, schedule_topic
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore
from nebula.wire import errors
from peers.limits.node import Body, MeasuredNode, call_all, expect, wait_until

TIMEOUT_MS, DAY_MS = 600_000, 86_400_000
SNAPSHOT_S = 5.0
"""The time in which an idle node writes the controller's snapshot, if one is due."""


def parts(count: int, size: int) -> Iterator[range]:
    return (range(first, min(count, first + size)) for first in range(0, count, size))


def now_ms() -> int:
    return int(time.time() * 1000)


def creation(sizes: dict[str, int]) -> Body:
    rows = [{"name": name, "num_partitions": count, "replication_factor": 1} for name, count in sizes.items()]
    return {"topics": rows, "timeout_ms": TIMEOUT_MS}


def production(topic: str, indexes: Iterable[int], batch: bytes) -> Body:
    rows = [{"index": index, "records": batch} for index in indexes]
    return {"acks": -1, "timeout_ms": TIMEOUT_MS, "topic_data": [{"name": topic, "partition_data": rows}]}


def commit_at_start(group: str, partitions: int) -> Body:
    rows = [{"partition_index": index, "committed_offset": 0} for index in range(partitions)]
    return {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": "t0", "partitions": rows}]}


def wait_for_offsets(node: MeasuredNode, sizes: dict[str, int], offset: int) -> None:
    """Wait until all partitions of these topics have a leader, and this last stable offset."""
    for name, count in sizes.items():
        rows = [{"partition_index": index, "timestamp": -1} for index in range(count)]
        body = {"replica_id": -1, "isolation_level": 1, "topics": [{"name": name, "partitions": rows}]}

        def has_offset(body: Body = body) -> bool:
            found = node.request("ListOffsets", 5, body)["topics"][0]["partitions"]
            return all(row["offset"] == offset for row in found)

        wait_until(f"{name} ends at {offset}", has_offset)


def create_topics(node: MeasuredNode, partitions: int, each: int) -> dict[str, int]:
    """Create the topics t0, t1 and so on, with so many partitions in all. Return their sizes."""
    sizes = {f"t{number}": len(part) for number, part in enumerate(parts(partitions, each))}
    for name, count in sizes.items():
        node.call("CreateTopics", 5, creation({name: count}))
    wait_for_offsets(node, sizes, 0)
    return sizes


def wait_for_coordinators(node: MeasuredNode, groups: list[str]) -> None:
    node.retry("FindCoordinator", 2, {"key": groups[0]})
    node.retry("OffsetFetch", 8, {"groups": [{"group_id": group, "topics": []} for group in groups]})


def partitions(node: MeasuredNode, count: int, is_limit: bool) -> None:
    with node.step("create, in topics of 100"):
        sizes = create_topics(node, count, 100)
    if is_limit:
        node.call("CreateTopics", 5, creation({"more": 1}), errors.POLICY_VIOLATION)
    with node.step("write to each"):
        for name, size in sizes.items():
            node.call("Produce", 9, production(name, range(size), build_batch([(None, b"x", (), now_ms())])))
    with node.step("list, and scrape"):
        expect(sum(len(row["partitions"]) for row in node.call("Metadata", 9, {"topics": None})["topics"]), count)
        node.http("GET", "/metrics")
    with node.step("restart", restarts=True):
        wait_for_offsets(node, sizes, 1)


def topics(node: MeasuredNode, count: int, is_limit: bool) -> None:
    sizes = {f"t{number}": 5 for number in range(count)}
    if is_limit:
        node.call("CreateTopics", 5, creation(dict.fromkeys([*sizes, "more"], 1)), errors.POLICY_VIOLATION)
        node.call("CreateTopics", 5, creation(sizes | {"t0": 6}), errors.POLICY_VIOLATION)
    with node.step("validate in one request"):
        node.call("CreateTopics", 5, creation(sizes) | {"validate_only": True})
    with node.step("create, with 5 partitions each"):
        node.call("CreateTopics", 5, creation(sizes))
        wait_for_offsets(node, sizes, 0)
    with node.step("delete in one request"):
        node.call("DeleteTopics", 5, {"topic_names": list(sizes), "timeout_ms": TIMEOUT_MS})
        expect(node.call("Metadata", 9, {"topics": None})["topics"], [])


def transaction(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def add(name: str, size: int, error: int = 0) -> None:
        fields = producer | {"topics": [{"name": name, "partitions": list(range(size))}]}
        node.call("AddPartitionsToTxn", 3, {f"v3_and_below_{key}": value for key, value in fields.items()}, error)

    sizes, producer = create_topics(node, count, 100), {"transactional_id": "x"}
    node.call("CreateTopics", 5, creation({"more": 1}))
    node.retry("FindCoordinator", 2, {"key": "x", "key_type": 1})
    node.retry("InitProducerId", 2, begin := producer | {"transaction_timeout_ms": TIMEOUT_MS})
    response = node.call("InitProducerId", 2, begin)
    ids = {key: response[key] for key in ("producer_id", "producer_epoch")}
    producer |= ids
    batch = build_batch([(None, b"x", (), now_ms())], **ids, base_sequence=0, attributes=TRANSACTIONAL)
    with node.step("add and write, 100 at a time"):
        for name, size in sizes.items():
            add(name, size)
            node.call("Produce", 9, production(name, range(size), batch) | {"transactional_id": "x"})
    if is_limit:
        add("more", 1, errors.POLICY_VIOLATION)
    with node.step("commit"):
        node.call("EndTxn", 3, producer | {"committed": True})
        wait_for_offsets(node, sizes, 2)


def classic_members(node: MeasuredNode, count: int, is_limit: bool) -> None:
    wait_for_coordinators(node, ["g"])
    join = {"group_id": "g", "session_timeout_ms": TIMEOUT_MS, "rebalance_timeout_ms": TIMEOUT_MS}
    join |= {"protocol_type": "sizes", "protocols": [{"name": "none", "metadata": bytes(100)}]}
    with node.step("connect and join"):
        connections = node.connect(count)
        named = call_all(connections, "JoinGroup", 5, [join] * count, errors.MEMBER_ID_REQUIRED)
        joined = call_all(connections, "JoinGroup", 5, (join | {"member_id": row["member_id"]} for row in named))
        expect(max(len(row["members"]) for row in joined), count)
    members = [
        {
            "group_id": "g",
            "generation_id": row["generation_id"],
            "member_id": row["member_id"],
            "assignments": [{"member_id": each["member_id"], "assignment": bytes(50)} for each in row["members"]],
        }
        for row in joined
    ]
    with node.step("sync, and send heartbeats"):
        call_all(connections, "SyncGroup", 3, members)
        call_all(connections, "Heartbeat", 3, members)
    if is_limit:
        node.call("JoinGroup", 3, join, errors.GROUP_MAX_SIZE_REACHED)
    with node.step("describe"):
        expect(len(node.call("DescribeGroups", 4, {"groups": ["g"]})["groups"][0]["members"]), count)
    with node.step("leave"):
        call_all(connections, "LeaveGroup", 2, members)


def members(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def has_a_partition_each() -> bool:
        for member, response in zip(group, call_all(connections, "ConsumerGroupHeartbeat", 1, group), strict=True):
            member |= {"member_epoch": response["member_epoch"], **(response["assignment"] or {})}
        owned = [[index for row in member["topic_partitions"] for index in row["partitions"]] for member in group]
        return sorted(owned) == [[index] for index in range(count)]

    create_topics(node, count, count)
    wait_for_coordinators(node, ["g"])
    join = {"group_id": "g", "rebalance_timeout_ms": TIMEOUT_MS, "subscribed_topic_names": ["t0"]}
    *group, extra = [join | {"member_id": f"m{number}", "topic_partitions": []} for number in range(count + 1)]
    with node.step("join, and get a partition each"):
        connections = node.connect(count)
        wait_until("the group is stable", has_a_partition_each)
    if is_limit:
        node.call("ConsumerGroupHeartbeat", 1, extra, errors.GROUP_MAX_SIZE_REACHED)
    with node.step("describe"):
        expect(len(node.call("ConsumerGroupDescribe", 0, {"group_ids": ["g"]})["groups"][0]["members"]), count)
    with node.step("leave"):
        call_all(connections, "ConsumerGroupHeartbeat", 1, (member | {"member_epoch": -1} for member in group))


def share_sessions(node: MeasuredNode, count: int, is_limit: bool) -> None:
    size = create_topics(node, 50, 50)["t0"]
    topic_id = node.call("Metadata", 12, {"topics": [{"name": "t0"}]})["topics"][0]["topic_id"]
    *workers, extra = [{"group_id": f"g{number // 200}", "member_id": f"m{number}"} for number in range(count + 1)]
    groups = sorted({worker["group_id"] for worker in workers})
    wait_for_coordinators(node, groups)
    join, fetch = {"subscribed_topic_names": ["t0"]}, {"max_bytes": 1 << 20, "max_records": 1, "batch_size": 1}
    rows = [{"topic_id": topic_id, "partitions": [{"partition_index": index} for index in range(size)]}]
    with node.step("join, in groups of 200"):
        connections = node.connect(count)
        call_all(connections, "ShareGroupHeartbeat", 1, (worker | join for worker in workers))
    if is_limit:
        node.call("ShareGroupHeartbeat", 1, extra | join | {"group_id": "g0"}, errors.GROUP_MAX_SIZE_REACHED)
    for worker in workers[::200]:
        node.retry("ShareFetch", 1, worker | fetch | {"topics": rows, "max_wait_ms": 500})
    with node.step("open, with 50 partitions each"):
        call_all(connections, "ShareFetch", 1, (worker | fetch | {"topics": rows} for worker in workers))
    if is_limit:
        node.call("ShareFetch", 1, extra | fetch | {"group_id": "g0"}, errors.SHARE_SESSION_LIMIT_REACHED)
    with node.step("fetch a record each"):
        for _ in range(200 // size):
            node.call("Produce", 9, production("t0", range(size), build_batch([(None, b"x", (), now_ms())])))
        fetch |= {"share_session_epoch": 1, "max_wait_ms": 10_000}
        responses = call_all(connections, "ShareFetch", 1, (worker | fetch for worker in workers))
        fetched = (row for response in responses for topic in response["responses"] for row in topic["partitions"])
        expect(sum(len(row["acquired_records"]) for row in fetched), count)
    with node.step("close"):
        call_all(connections, "ShareAcknowledge", 1, (worker | {"share_session_epoch": -1} for worker in workers))


def list_and_restart(node: MeasuredNode, count: int, count_listed: Callable[[], int]) -> None:
    with node.step("idle"):
        time.sleep(SNAPSHOT_S)
    with node.step("list"):
        expect(count_listed(), count)
    with node.step("restart, and list", restarts=True):
        expect(count_listed(), count)


def acls(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def create(numbers: Iterable[int], error: int = 0) -> None:
        rule = {"resource_type": Resource.TOPIC, "resource_pattern_type": Pattern.LITERAL, "host": "*"}
        rule |= {"operation": Operation.READ, "permission_type": ALLOW}
        rows = [rule | {"resource_name": f"t{n // 5}", "principal": f"User:u{n % 1000}"} for n in numbers]
        node.call("CreateAcls", 3, {"creations": rows}, error)

    every = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    every |= dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), 1)  # ANY
    with node.step("create, 1,000 at a time"):
        for part in parts(count, 1000):
            create(part)
    if is_limit:
        create([count], errors.INVALID_REQUEST)
        create(range(1001), errors.POLICY_VIOLATION)
    list_and_restart(node, count, lambda: sum(len(r["acls"]) for r in node.call("DescribeAcls", 3, every)["resources"]))
    with node.step("delete those of a user"):
        (deleted,) = node.call("DeleteAcls", 3, {"filters": [every | {"principal_filter": "User:u0"}]})[
            "filter_results"
        ]
        expect(len(deleted["matching_acls"]), ceil(count / 1000))


def quotas(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def create(numbers: Iterable[int], error: int = 0) -> None:
        ops = [{"key": "producer_byte_rate", "value": 1e6}]
        rows = [{"entity": [{"entity_type": "user", "entity_name": f"u{n}"}], "ops": ops} for n in numbers]
        node.call("AlterClientQuotas", 1, {"entries": rows}, error)

    with node.step("create, 1,000 at a time"):
        for part in parts(count, 1000):
            create(part)
    if is_limit:
        create([count], errors.INVALID_REQUEST)
    list_and_restart(node, count, lambda: len(node.call("DescribeClientQuotas", 1, {})["entries"]))


def tokens(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def owner(number: int) -> Body:
        return {"owner_principal_type": "User", "owner_principal_name": f"u{number // 1000}"}

    connections = node.connect(10)
    with node.step("create, 1,000 for each owner"):
        for part in parts(count, 1000):
            created = call_all(connections, "CreateDelegationToken", 3, map(owner, part))
            if is_limit:
                node.call("CreateDelegationToken", 3, owner(part[0]), errors.POLICY_VIOLATION)
    if is_limit:
        node.call("CreateDelegationToken", 3, owner(count), errors.POLICY_VIOLATION)
    with node.step("renew a tenth"):
        call_all(connections, "RenewDelegationToken", 2, ({"hmac": row["hmac"]} for row in created[: count // 10]))
    list_and_restart(node, count, lambda: len(node.call("DescribeDelegationToken", 3, {"owners": None})["tokens"]))


def subjects(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def schema(number: int) -> Body:
        fields = [{"name": "id", "type": "long"}]
        return {"schema": json.dumps({"type": "record", "name": f"R{number}", "fields": fields})}

    def records(number: int) -> Iterator[tuple[bytes, bytes | None]]:
        version = {"subject": f"s{number}", "version": 1, "id": number + 1, **schema(number)}
        yield store.record("SCHEMA", f"s{number}", version, 1)
        yield store.record("CONFIG", f"s{number}", {"compatibilityLevel": "FULL"})

    store, imported = SchemaStore(), count * 99 // 100
    node.http("PUT", "/config", {"compatibility": "BACKWARD"})
    with node.step("import 99%, each with a config"):
        for part in parts(imported, 50):
            batch = build_batch([(*record, (), now_ms()) for number in part for record in records(number)])
            node.call("Produce", 9, production(SCHEMAS_TOPIC, [0], batch))
        node.http("GET", f"/subjects/s{imported - 1}/versions/1")
    with node.step("register the others"):
        for number in range(imported, count):
            node.http("POST", f"/subjects/s{number}/versions", schema(number))
    if is_limit:
        node.http("POST", "/subjects/more/versions", schema(count), 422)
    list_and_restart(node, count, lambda: len(json.loads(node.http("GET", "/subjects"))))


def offsets(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def has_all_lags() -> bool:
        time.sleep(5)
        lines = node.http("GET", "/metrics").decode().splitlines()
        lags = (float(line.split()[-1]) for line in lines if line.startswith("nebula_group_lag_records{"))
        return sum(lags) == size * len(groups)

    size = create_topics(node, 100, 100)["t0"]
    node.call("Produce", 9, production("t0", range(size), build_batch([(None, b"x", (), now_ms())])))
    groups = [f"g{number}" for number in range(ceil(count / size))]
    wait_for_coordinators(node, [*groups, "more"])
    with node.step("commit, 100 for each group"):
        call_all(node.connect(10), "OffsetCommit", 7, (commit_at_start(group, size) for group in groups))
    with node.step("scrape until all have a lag"):
        wait_until("all groups have a lag", has_all_lags)
    with node.step("restart", restarts=True):
        wait_for_coordinators(node, [*groups, "more"])
    if is_limit:
        node.call("OffsetCommit", 7, commit_at_start("more", size))
        wait_until("a problem counts the group", lambda: b"the lag of 1 group" in node.http("GET", "/api/cluster"))


def schedules(node: MeasuredNode, count: int, is_limit: bool) -> None:
    def schedule(numbers: Iterable[int], value: bytes | None = b"x", error: int = 0) -> None:
        written_ms = now_ms()
        headers = [(AT, b"%d" % (written_ms + DAY_MS))]
        batch = build_batch([(b"%d" % number, value, headers, written_ms) for number in numbers])
        node.call("Produce", 9, production(topic, [0], batch), error)

    def wait_for_index() -> None:
        wait_until("all are pending", lambda: [row.pending for row in client.schedules("t0", limit=0)] == [count])

    topic, client = schedule_topic("t0"), node.cluster.client(timeout=TIMEOUT_MS / 1000)
    create_topics(node, 1, 1)
    node.call("CreateTopics", 5, creation({topic: 1}))
    wait_for_offsets(node, {topic: 1}, 0)
    with node.step("schedule, 2,000 at a time"):
        for part in parts(count, 2000):
            schedule(part)
        wait_for_index()
    with node.step("restart", restarts=True):
        wait_for_index()
    if is_limit:
        schedule([count], error=errors.INVALID_RECORD)
        schedule([0])
        schedule([1], None)


class Trial(NamedTuple):
    run: Callable[[MeasuredNode, int, bool], None]
    limit: int
    """The number in docs/limits.md. It is not imported from the broker, because the page is what is tried."""
    is_secured: bool = False


TRIALS = {
    "partitions": Trial(partitions, 20_000),
    "topics": Trial(topics, 2000),
    "transaction": Trial(transaction, 10_000),
    "classic-members": Trial(classic_members, 2000),
    "members": Trial(members, 2000),
    "share-sessions": Trial(share_sessions, 2000),
    "acls": Trial(acls, 50_000, is_secured=True),
    "quotas": Trial(quotas, 10_000),
    "tokens": Trial(tokens, 10_000, is_secured=True),
    "subjects": Trial(subjects, 50_000),
    "offsets": Trial(offsets, 250_000),
    "schedules": Trial(schedules, 10_000_000),
}
