"""Steps of queues (share groups): workers take records, and accept, release, reject, keep or forget them."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.system.judge.groups import Member, join
from tests.system.judge.records import records_of
from tests.system.judge.stage import Body, Stage, codes, error_name, step
from tests.system.judge.topics import configure

ANSWERS = {"gap": 0, "accept": 1, "release": 2, "reject": 3, "renew": 4}
LOCK_MS = 2000


@dataclass
class Session:
    """A worker reads one partition: of several, Kafka chooses by chance which comes first."""

    topic: str
    epoch: int = 0
    held: list[int] = field(default_factory=list)
    """The offsets that it was last given."""


async def _send(
    stage: Stage, worker: Member, call: str, batches: Sequence[Body] = (), **overrides: Any
) -> tuple[Any, Body]:
    """The errors of an answer, and its partition."""
    session = worker.queue
    rows = [
        {**stage.topic(session.topic), "partitions": [{"partition_index": 0, "acknowledgement_batches": list(batches)}]}
    ]
    body = {**worker.named(stage), "share_session_epoch": session.epoch, "topics": rows, **overrides}
    response = await worker.line.call(call, 2, body)
    if not response["error_code"]:
        session.epoch += 1
    parts = [part for row in response["responses"] for part in row["partitions"]]
    return [error_name(code) for code in codes(response)], parts[0] if parts else {}


@step
async def take(
    stage: Stage,
    who: str = "w1",
    group: str = "q",
    topic: str = "a",
    most: int = 500,
    strict: bool = False,
    then: str = "",
) -> Any:
    """A worker joins if it has not, and takes records. `then` it may `answer` for them at once."""
    worker = stage.members.get((group, who))
    if worker is None or worker.error or worker.kind != "share" or not worker.owned:
        await join(stage, who, group, "share", [topic])
        worker = stage.members[group, who]
    if worker.error or not worker.owned:
        return {"error": error_name(worker.error)}
    worker.queue = worker.queue or Session(topic)
    wishes = {"max_records": most, "batch_size": most, "share_acquire_mode": int(strict), "min_bytes": 1}
    # Kafka may spend a request on loading the partition's state, or on finding that the log's start has moved.
    wait_ms, stage.slow = 1500 if stage.careful or stage.slow else 300, False
    for _ in range(2):
        failed, part = await _send(stage, worker, "ShareFetch", max_wait_ms=wait_ms, **wishes)
        if failed or part.get("acquired_records"):
            break
    rows = part.get("acquired_records", ())
    deliveries = {
        index: row["delivery_count"] for row in rows for index in range(row["first_offset"], row["last_offset"] + 1)
    }
    given = [
        row[0]
        for row in records_of(stage, part.get("records"))
        if row[0] in deliveries and row[1] not in ("commit", "abort")
    ]
    if gaps := sorted(
        set(deliveries) - set(given)
    ):  # a client answers for offsets without a record, and its program never sees them
        batches = [
            {"first_offset": offset, "last_offset": offset, "acknowledge_types": [ANSWERS["gap"]]} for offset in gaps
        ]
        failed += (await _send(stage, worker, "ShareAcknowledge", batches))[0]
        if not given and not failed:
            return await take(stage, who, group, topic, most, strict, then)
    worker.queue.held = given or worker.queue.held
    result = {"errors": failed, "offset, deliveries": [[offset, deliveries[offset]] for offset in given]}
    return {**result, "then": await answer(stage, who, group, [then])} if then and given else result


@step
async def answer(
    stage: Stage, who: str = "w1", group: str = "q", hows: Sequence[str] = ("accept",), only: Any = None
) -> Any:
    """Acknowledge a worker's last jobs, or `only` a slice of them, cycling through `hows`.
    "close" and "die" end the worker instead."""
    worker = stage.members.get((group, who))
    if worker is None or worker.queue is None or not hows:
        return None
    if hows[0] in ("close", "die"):
        failed = (
            (await _send(stage, worker, "ShareAcknowledge", share_session_epoch=-1))[0] if hows[0] == "close" else []
        )
        worker.line.close()
        worker.queue = None
        await stage.pause()
        return failed
    batches: list[Body] = []
    for turn, offset in enumerate(worker.queue.held[slice(*only or (None,))]):
        if not batches or batches[-1]["last_offset"] != offset - 1:
            batches.append({"first_offset": offset, "acknowledge_types": []})
        batches[-1]["last_offset"] = offset
        if len(hows) > 1 or not batches[-1]["acknowledge_types"]:
            batches[-1]["acknowledge_types"].append(ANSWERS.get(hows[turn % len(hows)], 1))
    if not batches:
        return None
    failed = (await _send(stage, worker, "ShareAcknowledge", batches, is_renew_ack="renew" in hows))[0]
    if "reject" in hows:
        await stage.pause()  # in Nebula, a rejected record stays unsettled until its dead letter is written
    return failed


@step
async def forget(stage: Stage, topic: str = "a", most: int = 500) -> Any:
    """The worker of a new queue takes records and is silent until their locks have run out. Then it takes again."""
    group = f"forgetful{len(stage.members)}"
    await configure(
        stage, "group", group, {"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": str(LOCK_MS)}
    )
    first = await take(stage, "w1", group, topic, most)
    await asyncio.sleep(LOCK_MS / 1000 + (3 if stage.careful else 1))
    return [first, await take(stage, "w1", group, topic, most)]


@step
async def describe_queue(stage: Stage, group: str = "q", topic: str = "a", v: int = 1) -> Any:
    await stage.pause()  # Kafka writes where a queue stands after it has answered
    rows = [{"group_id": stage.name(group), "topics": [{"topic_name": stage.name(topic), "partitions": [0]}]}]
    return await stage.ask("DescribeShareGroupOffsets", v, {"groups": rows})


async def _stop_workers(stage: Stage, group: str) -> None:
    for worker in list(stage.members.values()):
        if worker.group == group and worker.error:
            await answer(stage, worker.who, group, ["close"])


@step
async def reset_queue(stage: Stage, group: str = "q", topic: str = "a", partition: int = 0, offset: int = 0) -> Any:
    await _stop_workers(stage, group)
    rows = [{"topic_name": stage.name(topic), "partitions": [{"partition_index": partition, "start_offset": offset}]}]
    return await stage.ask("AlterShareGroupOffsets", 0, {"group_id": stage.name(group), "topics": rows})


@step
async def delete_queue_offsets(stage: Stage, group: str = "q", topic: str = "a") -> Any:
    await _stop_workers(stage, group)
    body = {"group_id": stage.name(group), "topics": [{"topic_name": stage.name(topic)}]}
    return await stage.ask("DeleteShareGroupOffsets", 0, body)
