"""Steps that write and read records: plainly, idempotently, in transactions.

A producer's name says what it is: those that begin with "i" are idempotent only,
and of the others the first letter is the transactional id. So "x2" takes over from "x1".
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from nebula.records.batch import TRANSACTIONAL, walk
from nebula.records.record import build_batch, read_records
from tests.system.judge.stage import SHORT_TIMEOUT_MS, TRY_AGAIN, Body, Stage, codes, error_name, step

LONG_MS = 600_000
"""A timeout that no play reaches."""


@dataclass
class Producer:
    """The client-side state of a producer."""

    transactional_id: str | None
    old: bool
    """Does it speak as clients did before KIP-890, which add partitions themselves and keep their epoch?"""
    id: int = -1
    epoch: int = -1
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)
    last: dict[tuple[str, int], bytearray] = field(default_factory=dict)
    """The last batch for each partition."""

    def named(self, epoch: int = 0) -> Body:
        """The fields that name this producer in a request. `epoch` is added to the right one."""
        epoch = max(0, self.epoch + epoch)
        return {"transactional_id": self.transactional_id, "producer_id": self.id, "producer_epoch": epoch}

    def become(self, answer: Body) -> None:
        if not answer["error_code"] and answer.get("producer_id", -1) >= 0:
            self.id, self.epoch, self.sequences = answer["producer_id"], answer["producer_epoch"], {}


@step
async def init(
    stage: Stage, who: str = "x1", old: bool = False, again: bool = False, timeout: int = LONG_MS, v: int = 5
) -> Any:
    """A producer starts, or with `again` asks for its next epoch."""
    known = stage.producers.get(who)
    producer = known if again and known else Producer(None if who[0] == "i" else stage.name(who[0]), old)
    body = {"transactional_id": producer.transactional_id, "producer_id": producer.id, "producer_epoch": producer.epoch}
    response = await stage.call("InitProducerId", v, {**body, "transaction_timeout_ms": timeout})
    producer.become(response)
    if producer.id >= 0:
        stage.producers[who] = producer
        stage.aliases.setdefault(producer.id, f"{who[0]} {sum(isinstance(alias, int) for alias in stage.aliases)}")
    if producer.transactional_id:
        ended = {"transactional_id": producer.transactional_id, "transaction_timeout_ms": LONG_MS}
        stage.undo[who[0]] = lambda: stage.line.call("InitProducerId", 5, ended)
    return stage.plain(response)


async def producer(stage: Stage, who: str) -> Producer:
    """A producer starts when a program first uses it."""
    if who not in stage.producers:
        await init(stage, who)
    if who not in stage.producers:
        raise TimeoutError
    producer: Producer = stage.producers[who]
    return producer


@step
async def add(
    stage: Stage, who: str = "x1", topics: Sequence[str] = ("a",), partition: int = 0, epoch: int = 0, v: int = 3
) -> Any:
    fields = {f"v3_and_below_{name}": value for name, value in (await producer(stage, who)).named(epoch).items()}
    rows = [{"name": stage.name(topic), "partitions": [partition]} for topic in topics]
    return await stage.ask("AddPartitionsToTxn", v, {**fields, "v3_and_below_topics": rows})


@step
async def publish(
    stage: Stage,
    topic: str = "a",
    partition: int = 0,
    count: int = 1,
    who: str = "",
    keys: bool = True,
    size: int = 0,
    time: int = 0,
    codec: int = 0,
    slip: str = "",
    acks: int = -1,
    v: int = 12,
) -> Any:
    """Publish records. `slip` is a deliberate mistake: "again", "gap", "behind", "epoch before", "epoch after",
    "not added" or "outside"."""
    rows = [
        (
            b"k%d" % (n % 3) if keys else None,
            b"%d" % n + b"." * size if n != 2 else None,
            [("h", None)] * (n % 2),
            stage.began_ms + time + n * 7 % 5,
        )
        for n in range(count)
    ]
    tp, body, by = (topic, partition), {"acks": acks, "timeout_ms": 30_000}, None
    if who:
        by = await producer(stage, who)
        inside = by.transactional_id is not None and slip != "outside"
        if inside:
            body["transactional_id"], v = by.transactional_id, min(v, 11) if by.old else max(v, 12)
            if by.old and slip != "not added":
                await add(stage, who, [topic], partition)
        sequence = max(0, by.sequences.get(tp, 0) + {"gap": 2, "behind": -1}.get(slip, 0))
        epoch = by.named({"epoch before": -1, "epoch after": 1}.get(slip, 0))["producer_epoch"]
        marks = {"producer_id": by.id, "producer_epoch": epoch, "base_sequence": sequence}
        batch = build_batch(rows, codec=codec, attributes=TRANSACTIONAL * inside, **marks)
        batch = by.last.get(tp, batch) if slip == "again" else batch
    else:
        batch = build_batch(rows, codec=codec)
    data = [{**stage.topic(topic), "partition_data": [{"index": partition, "records": batch}]}]
    (row,) = (await stage.call("Produce", v, {**body, "topic_data": data}))["responses"][0]["partition_responses"]
    if row["error_code"]:
        return {"error": error_name(row["error_code"])}
    if by and batch is not by.last.get(tp):
        by.sequences[tp], by.last[tp] = sequence + count, batch
    return {
        "offset": row["base_offset"],
        "start": row.get("log_start_offset"),
        "stamped": row["log_append_time_ms"] > 0,
    }


@step
async def end(
    stage: Stage, who: str = "x1", commits: Sequence[bool] = (True,), lost: bool = False, epoch: int = 0
) -> Any:
    """Transactions end, one right after the other. The answers may be `lost`, so that the producer keeps its epoch."""
    if stage.ending - {who[0]}:
        await stage.settle()
    by, seen = await producer(stage, who), []
    stage.ending.add(who[0])
    by.last.clear()  # a client sends nothing again once it ends the transaction
    for commit in commits:
        response = await stage.call("EndTxn", 3 if by.old else 5, {**by.named(epoch), "committed": commit})
        if not lost:
            by.become(response)
        seen.append(error_name(response["error_code"]) if response["error_code"] else stage.plain(response))
    return seen


@step
async def end_twice(stage: Stage, who: str = "x1", commits: Sequence[bool] = (True, False), times: int = 20) -> Any:
    """The quickest producer there can be: the end of its next transaction, in its next epoch,
    comes right behind the end of this one.

    It publishes and does so many times, for what goes wrong by chance must go wrong in each play.
    """
    by, seen = await producer(stage, who), set[str]()
    for _ in range(times):
        await publish(stage, who=who)
        stage.ending.add(who[0])
        bodies = [{**by.named(turn), "committed": commit} for turn, commit in enumerate(commits)]
        for body, answer in zip(bodies, await stage.line.calls("EndTxn", 5, bodies), strict=True):
            last = await stage.call("EndTxn", 5, body) if answer["error_code"] in TRY_AGAIN else answer
            by.become(last)
            seen.update(map(error_name, codes(last)))
        await stage.settle()
    by.last.clear()
    return sorted(seen)


@step
async def time_out(stage: Stage, who: str = "x1", old: bool = False, topic: str = "a") -> Any:
    """A producer begins a transaction, and is silent until the broker has aborted it."""
    await init(stage, who, old, timeout=SHORT_TIMEOUT_MS)
    seen = await publish(stage, topic, who=who)
    async for _ in stage.tries(20):
        (row,) = await describe_transactions(stage, [who[0]])
        if row["transaction_state"] in ("Empty", "CompleteAbort"):
            break
    return [seen, row]


@step
async def describe_transactions(stage: Stage, ids: Sequence[str] = ("x",)) -> Any:
    result = await stage.ask("DescribeTransactions", 0, {"transactional_ids": [stage.name(each) for each in ids]})
    return [
        {**row, "transaction_start_time_ms": row["transaction_start_time_ms"] > 0}
        for row in result["transaction_states"]
    ]


@step
async def list_transactions(stage: Stage, states: Sequence[str] = (), pattern: str = "@.*", longer: int = -1) -> Any:
    """List transactions. In the pattern, "@" stands for the play's prefix."""
    body = {"state_filters": list(states), "duration_filter": longer}
    body["producer_id_filters"] = [alias for alias in stage.aliases if isinstance(alias, int)] or [1 << 60]
    return await stage.ask(
        "ListTransactions", 2, {**body, "transactional_id_pattern": pattern.replace("@", stage.prefix)}
    )


@step
async def describe_producers(stage: Stage, topic: str = "a", partition: int = 0) -> Any:
    rows = [{"name": stage.name(topic), "partition_indexes": [partition]}]
    return await stage.ask("DescribeProducers", 0, {"topics": rows}, "last_timestamp")


def records_of(stage: Stage, data: Any) -> list[Any]:
    """Offset, time, key, value and headers of each record; of a transaction's end its offset and what it says."""
    records: list[Any] = []
    for position, header in walk(data or b""):
        by = [stage.aliases.get(header.producer_id, ""), header.producer_epoch, header.is_transactional]
        for record in read_records(data, position):
            if header.is_control:
                records.append([record.offset, "commit" if record.key and record.key[3] else "abort", *by])
            else:
                value = record.value and f"{record.value[:8]!r} {len(record.value)}"
                fields = repr(record.key), value, repr(record.headers), header.codec
                records.append([record.offset, stage.time(record.timestamp), *fields, *(by if by[0] else ())])
    return records


@step
async def read(
    stage: Stage,
    topic: str = "a",
    partition: int = 0,
    offset: int = 0,
    committed: bool = False,
    most: int = 1 << 20,
    v: int = 12,
) -> Any:
    part = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": most}
    body = {"isolation_level": int(committed), "topics": [{**stage.topic(topic, "topic"), "partitions": [part]}]}
    records, aborted = [], {}
    while True:  # how much one answer holds is the broker's choice
        (row,) = (await stage.call("Fetch", v, body))["responses"][0]["partitions"]
        records += (more := records_of(stage, row["records"]))
        # A broker may name more aborted transactions than the records need.
        aborted |= {
            transaction["first_offset"]: transaction
            for transaction in row["aborted_transactions"] or ()
            if more and transaction["first_offset"] <= more[-1][0]
        }
        if not more or most == 1 or more[-1][0] + 1 >= row["last_stable_offset" if committed else "high_watermark"]:
            return {
                **stage.plain(row, "records", "aborted_transactions"),
                "records": records,
                "aborted": stage.plain([*aborted.values()]),
            }
        part["fetch_offset"] = more[-1][0] + 1


@step
async def find_offset(
    stage: Stage,
    topic: str = "a",
    partition: int = 0,
    mark: int = -1,
    time: int | None = None,
    committed: bool = False,
    v: int = 9,
) -> Any:
    part = {"partition_index": partition, "timestamp": mark if time is None else stage.began_ms + time}
    body = {
        "isolation_level": int(committed),
        "topics": [{**stage.topic(topic), "partitions": [part]}],
        "timeout_ms": 30_000,
    }
    (row,) = (await stage.call("ListOffsets", v, body))["topics"][0]["partitions"]
    result = {**stage.plain(row), "timestamp": stage.time(row["timestamp"])}
    if result["timestamp"] == "the broker's":
        records = (await read(stage, topic, partition, row["offset"], most=1))["records"]
        if any(entry[:2] in ([row["offset"], "commit"], [row["offset"], "abort"]) for entry in records):
            result["is an end"] = True
    return result


@step
async def delete_records(stage: Stage, topic: str = "a", partition: int = 0, before: int = -1, v: int = 2) -> Any:
    rows = [{**stage.topic(topic), "partitions": [{"partition_index": partition, "offset": before}]}]
    response = await stage.call("DeleteRecords", v, {"topics": rows, "timeout_ms": 30_000})
    if not any(codes(response)) and stage.members:
        await stage.pause()  # queues hear of it
    return stage.plain(response)
