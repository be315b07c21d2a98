"""Steps of an operator: topics, configs, features, quotas, and the broker's restart."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from nebula.records.letters import letter_topic
from tests.system.judge.stage import LITERAL, SHORT_TIMEOUT_MS, STEP_S, Body, Stage, codes, error_name, step

RESOURCES = {"topic": 2, "cluster": 4, "group": 32}
OPERATIONS = {"set": 0, "delete": 1, "append": 2, "subtract": 3}
SET_BY_SOMEBODY = (1, 3, 8)
"""Sources of a config: the topic, the cluster's defaults, the group."""
KAFKAS_OWN = ("min.insync.replicas", "1", 3)
"""A default for the cluster that Kafka sets by itself, and refuses to delete."""
NOTHING: Mapping[str, Any] = {}


async def await_topic(stage: Stage, topic: str, partitions: int | None = None) -> None:
    """Wait until a topic has so many partitions and takes requests, or with 0 until it is gone.
    Kafka answers before that."""
    async for _ in stage.tries():
        (row,) = (await stage.call("Metadata", 12, _metadata(stage, [topic], False)))["topics"]
        count = len(row["partitions"])
        if count == partitions or (count and partitions is None):
            break
    if not count:
        stage.partitions.pop(topic, None)
        return
    stage.partitions[topic], stage.topic_ids[topic] = count, bytes(row["topic_id"])
    stage.aliases[stage.topic_ids[topic]] = topic
    stage.undo.setdefault("topics", lambda: _delete_all(stage))
    ends = [{"partition_index": index, "timestamp": -1} for index in range(count)]
    async for _ in stage.tries():
        if not any(codes(await stage.call("ListOffsets", 7, {"topics": [{**stage.topic(topic), "partitions": ends}]}))):
            return


async def _delete_all(stage: Stage) -> None:
    if stage.partitions:
        names = [stage.name(topic) for topic in stage.partitions]
        names.append(letter_topic(stage.name("q")))  # Nebula creates it for the first record that the queue gives up
        await stage.call("DeleteTopics", 5, {"topic_names": names, "timeout_ms": 30_000})


def _metadata(stage: Stage, topics: Sequence[str], create: bool) -> Body:
    return {"topics": [{"name": stage.name(topic)} for topic in topics], "allow_auto_topic_creation": create}


@step
async def create(
    stage: Stage,
    topic: str = "a",
    partitions: int = 1,
    replicas: int = 1,
    configs: Mapping[str, Any] = NOTHING,
    placed: Sequence[int] = (),
    check: bool = False,
    v: int = 7,
) -> Any:
    """`placed` are the numbers of partitions whose replica is chosen by hand."""
    row = {
        "name": stage.name(topic),
        "num_partitions": partitions,
        "replication_factor": replicas,
        "assignments": [{"partition_index": index, "broker_ids": [1]} for index in placed],
        "configs": [{"name": name, "value": value} for name, value in configs.items()],
    }
    response = await stage.call("CreateTopics", v, {"topics": [row], "timeout_ms": 30_000, "validate_only": check})
    (made,) = response["topics"]
    if made["error_code"]:
        return {"error": error_name(made["error_code"])}
    if not check:
        await await_topic(stage, topic)
    return {"partitions": made.get("num_partitions"), "configs": sorted(_chosen(made.get("configs") or ()))}


@step
async def delete(stage: Stage, topic: str = "a", by_id: bool = False, v: int = 6) -> Any:
    row = {"topic_id": stage.topic(topic)["topic_id"]} if by_id else {"name": stage.name(topic)}
    body = {"topics": [row], "topic_names": [stage.name(topic)], "timeout_ms": 30_000}
    response = await stage.call("DeleteTopics", v, body)
    if not any(codes(response)):
        await await_topic(stage, topic, 0)
        await stage.pause()  # groups forget its offsets
    return stage.plain(response)


@step
async def grow(stage: Stage, topic: str = "a", to: int = 2, check: bool = False, v: int = 3) -> Any:
    body = {"topics": [{"name": stage.name(topic), "count": to}], "timeout_ms": 30_000, "validate_only": check}
    response = await stage.call("CreatePartitions", v, body)
    if not any(codes(response)) and not check:
        await await_topic(stage, topic, to)
    return stage.plain(response)


@step
async def metadata(stage: Stage, topics: Sequence[str] = ("a",), create: bool = False, v: int = 12) -> Any:
    """A client that has a topic made asks until it is there."""
    response = await stage.call("Metadata", v, _metadata(stage, topics, create))
    if create or v < 4:
        for row in response["topics"]:
            topic = stage.plain(row["name"])
            if row["error_code"] in (0, 3) and topic not in (*stage.partitions, *LITERAL):
                await await_topic(stage, topic)
        response = await stage.call("Metadata", v, _metadata(stage, topics, create))
    return stage.plain(response)


@step
async def describe_topics(stage: Stage, topics: Sequence[str] = ("a",), most: int = 2000, cursor: Any = None) -> Any:
    body = {"topics": [{"name": stage.name(topic)} for topic in topics], "response_partition_limit": most}
    if cursor:
        body["cursor"] = {"topic_name": stage.name(cursor[0]), "partition_index": cursor[1]}
    return await stage.ask("DescribeTopicPartitions", 0, body)


@step
async def describe_disks(stage: Stage, topic: str = "a", partitions: Sequence[int] = (0,), v: int = 4) -> Any:
    body = {"topics": [{"topic": stage.name(topic), "partitions": list(partitions)}]}
    return await stage.ask("DescribeLogDirs", v, body, "log_dir", "partition_size", "total_bytes", "usable_bytes")


@step
async def find_coordinator(stage: Stage, key: str = "g", kind: int = 0, v: int = 6) -> Any:
    body = {"key": stage.name(key), "coordinator_keys": [stage.name(key)], "key_type": kind}
    return await stage.ask("FindCoordinator", v, body, "host", "port")


@step
async def elect(stage: Stage, topic: str = "a", partition: int = 0, kind: int = 0) -> Any:
    partitions = [{"topic": stage.name(topic), "partitions": [partition]}]
    return await stage.ask("ElectLeaders", 2, {"election_type": kind, "topic_partitions": partitions})


@step
async def reassign(stage: Stage, topic: str = "a", partition: int = 0, to: Sequence[int] | None = (1,)) -> Any:
    rows = [{"name": stage.name(topic), "partitions": [{"partition_index": partition, "replicas": to and list(to)}]}]
    return await stage.ask("AlterPartitionReassignments", 0, {"topics": rows})


def _resource(stage: Stage, kind: str, name: str) -> Body:
    return {"resource_type": RESOURCES[kind], "resource_name": "" if kind == "cluster" else stage.name(name)}


def _chosen(configs: Any) -> dict[str, Any]:
    rows = [(row["name"], row["value"], row["config_source"]) for row in configs]
    return {
        name: value for name, value, source in rows if source in SET_BY_SOMEBODY and (name, value, source) != KAFKAS_OWN
    }


async def _configs(stage: Stage, resource: Body, keys: Any, v: int = 4) -> Body:
    body = {"resources": [{**resource, "configuration_keys": keys}]}
    return dict((await stage.call("DescribeConfigs", v, body))["results"][0])


@step
async def describe_configs(stage: Stage, kind: str = "topic", name: str = "a", keys: Any = None, v: int = 4) -> Any:
    """The defaults are left to the written cases."""
    row = await _configs(stage, _resource(stage, kind, name), keys, v)
    names = sorted(config["name"] for config in row["configs"]) if keys else bool(row["configs"])
    return {"error": error_name(row["error_code"]), "told": names, "configs": _chosen(row["configs"])}


@step
async def configure(
    stage: Stage,
    kind: str = "topic",
    name: str = "a",
    configs: Mapping[str, Any] = NOTHING,
    how: str = "set",
    check: bool = False,
) -> Any:
    """`how` is one of `OPERATIONS`, or "replace" for the older call."""
    resource = _resource(stage, kind, name)
    rows = [{"name": key, "value": value, "config_operation": OPERATIONS.get(how)} for key, value in configs.items()]
    call = ("AlterConfigs", 2) if how == "replace" else ("IncrementalAlterConfigs", 1)
    response = await stage.call(*call, {"resources": [{**resource, "configs": rows}], "validate_only": check})
    if check or any(codes(response)):
        return stage.plain(response)["responses"][0]
    if kind != "topic":
        stage.undo[kind, name] = lambda: _forget_configs(stage, resource)
    wanted = {} if how == "delete" else {key: value for key, value in configs.items() if value is not None}
    # Kafka's broker hears of it after its controller has answered.
    # Of a list that is edited, only the broker knows the result.
    async for _ in stage.tries(0.2 if how in ("append", "subtract") else 1):
        chosen = _chosen(
            (await _configs(stage, resource, None if how == "replace" else list(configs) or None))["configs"]
        )
        if _spelt(chosen) == _spelt(wanted):
            break
    if kind == "cluster":
        await stage.pause()
    return {"configs": chosen}


def _spelt(configs: Mapping[str, Any]) -> dict[str, str]:
    return {name: str(value).replace(" ", "").lower().removesuffix(".0") for name, value in configs.items()}


async def _forget_configs(stage: Stage, resource: Body) -> None:
    chosen = _chosen((await _configs(stage, resource, None))["configs"])
    kept = {KAFKAS_OWN[0]: KAFKAS_OWN[1]}
    rows = [{"name": name, "config_operation": int(name not in kept), "value": kept.get(name)} for name in chosen]
    await stage.call("IncrementalAlterConfigs", 1, {"resources": [{**resource, "configs": rows}]})
    if not resource["resource_name"]:
        await stage.pause()


async def _levels(stage: Stage) -> dict[str, int]:
    response = await stage.call("ApiVersions", 4, {"client_software_name": "judge", "client_software_version": "1"})
    return {row["name"]: row["max_version_level"] for row in response["finalized_features"]}


@step
async def set_feature(
    stage: Stage, name: str = "group.version", level: int = 0, down: bool = True, check: bool = False
) -> Any:
    """Set a feature level. This changes the whole cluster, so it is the program's last step."""

    async def update(level: int, kind: int, check: bool) -> int:
        updates = [{"feature": name, "max_version_level": level, "upgrade_type": kind}]
        response = await stage.call("UpdateFeatures", 2, {"feature_updates": updates, "validate_only": check})
        async for _ in stage.tries(0.5):
            if check or response["error_code"] or (await _levels(stage)).get(name, 0) == level:
                break
        return int(response["error_code"])

    before = (await _levels(stage)).get(name, 0)
    code = await update(level, 2 if down else 1, check)
    after = (await _levels(stage)).get(name, 0)
    if after != before:
        await update(before, 1 if before > after else 2, False)
    stage.over = not check
    return {"error": error_name(code)} if code else {"level": after}


@step
async def set_quota(
    stage: Stage, kinds: Sequence[str] = ("user",), key: str = "producer_byte_rate", value: Any = None
) -> Any:
    """Set a quota for a user or a client that never connects. None removes it."""
    entity = [{"entity_type": kind, "entity_name": stage.name("u")} for kind in kinds]

    async def alter(value: Any) -> Body:
        ops = [{"key": key, "value": float(value or 0), "remove": value is None}]
        return await stage.call("AlterClientQuotas", 1, {"entries": [{"entity": entity, "ops": ops}]})

    response = await alter(value)
    if not any(codes(response)):
        stage.undo[key, *kinds] = lambda: alter(None)
        await stage.pause()
    return stage.plain(response)


@step
async def describe_quotas(stage: Stage, kinds: Sequence[str] = ("user",), strict: bool = False) -> Any:
    components = [{"entity_type": kind, "match_type": 0, "match": stage.name("u")} for kind in kinds]
    result = await stage.ask("DescribeClientQuotas", 1, {"components": components, "strict": strict})
    return result.get("error") or result["entries"]


@step
async def restart(stage: Stage) -> None:
    """The broker is killed, and started again. The court does that once for many plays, when all have come here."""
    await stage.pause()  # Kafka writes where a queue stands after it has answered
    stage.restarted.clear()
    stage.halted.set()
    await stage.restarted.wait()
    stage.slow = True
    for line in stage.lines:
        line.close()
    for worker in stage.members.values():
        worker.queue = None  # a session ends with its connection
    async with asyncio.timeout(STEP_S):
        for topic in list(stage.partitions):
            await await_topic(stage, topic)
        await _await_short_timeouts(stage)


async def _await_short_timeouts(stage: Stage) -> None:
    """Wait until open transactions with a short timeout are aborted.
    Otherwise the speed of the restart would decide their state."""
    ids = sorted({producer.transactional_id for producer in stage.producers.values() if producer.transactional_id})
    if not ids:
        return
    async for _ in stage.tries(20):
        rows = (await stage.call("DescribeTransactions", 0, {"transactional_ids": ids}))["transaction_states"]
        states = [row["transaction_state"] for row in rows if row["transaction_timeout_ms"] == SHORT_TIMEOUT_MS]
        if not any(state == "Ongoing" or "Prepare" in state for state in states):
            return
