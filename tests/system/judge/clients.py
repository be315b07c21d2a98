"""Steps that real clients take.
Each client lives in a driver: a process that serves all plays, and does orders side by side.

An order is a line of JSON with `id`, `do`, `address`, `topic` and what else it needs; the answer has the same `id`,
and `seen` or `error`. The drivers know only these orders, on partition 0, and the steps are made of them:

| do | with | seen |
|---|---|---|
| create | configs | |
| open | producer (a name for it), codec, idempotent, transactional (an id, or "") | |
| begin, commit, abort, close | producer | |
| send | producer, records ([key, value, time]), wait | their offsets, if it waits |
| read | committed, last (offset to stop at), group (or ""), protocol, commit | [offset, key, value] of each record |
| work | group, last, hows, fails, limit, hold: see `client_work` | [offset, deliveries] of each job, then refusals |
"""

import asyncio
import json
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import count as numbers
from typing import Any

from nebula.addresses import text_of
from tests.system.interop import go_program, java_programs
from tests.system.judge import groups, queues, records
from tests.system.judge.stage import Stage, step
from tests.system.judge.topics import NOTHING, await_topic, configure

CLIENTS = ("java", "librdkafka", "franz-go", "kafka-python", "nebula")
WORKERS = ("java", "nebula")
"""The clients whose drivers work on queues."""
ORDER_S = 60.0
JOB_LOCK_MS = 6000


class ClientFailed(Exception):
    """An exception of a client, by its name in that client."""


class Drivers:
    """The processes, each started when it is first needed."""

    def __init__(self) -> None:
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self._listeners: list[asyncio.Task[None]] = []
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._ids = numbers()
        self._starting = asyncio.Lock()

    async def process(self, client: str) -> asyncio.subprocess.Process:
        """A client's driver. The first time it may be compiled, which takes longer than a step may."""
        language = client if client in ("java", "franz-go") else "python"
        async with self._starting:
            if language not in self.processes:
                argv, pipe = await asyncio.to_thread(_command, language), asyncio.subprocess.PIPE
                self.processes[language] = await asyncio.create_subprocess_exec(
                    *argv, stdin=pipe, stdout=pipe, limit=1 << 24, start_new_session=True
                )
                self._listeners.append(asyncio.create_task(self._listen(self.processes[language])))
        if self.processes[language].returncode is not None:
            raise RuntimeError(f"the driver for {client} has ended with {self.processes[language].returncode}")
        return self.processes[language]

    async def _listen(self, process: Any) -> None:
        async for line in process.stdout:
            answer = json.loads(line)
            if not (waiting := self._waiting.pop(answer["id"])).done():
                waiting.set_result(answer)

    async def order(self, client: str, **order: Any) -> Any:
        """Return the client's result. :raises ClientFailed: it raised an exception. :raises TimeoutError: it hangs."""
        process, number = await self.process(client), next(self._ids)
        waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
        assert process.stdin
        process.stdin.write(json.dumps({"id": number, "client": client, **order}).encode() + b"\n")
        answer = await asyncio.wait_for(waiting, ORDER_S)
        if answer.get("error"):
            raise ClientFailed(answer["error"])
        return answer.get("seen") or None

    async def close(self) -> None:
        for process in self.processes.values():
            if process.returncode is None:
                process.kill()
            await process.wait()
        await asyncio.gather(*self._listeners, return_exceptions=True)


def _command(language: str) -> list[str]:
    if language == "java":
        return java_programs.program(java_programs.with_program("Driver"), "Driver")
    return (
        [go_program.program("driver")]
        if language == "franz-go"
        else [sys.executable, "-m", "tests.system.judge.python_driver"]
    )


class User:
    """Sends one client its orders for one step, and keeps the results. An error ends the step."""

    def __init__(self, stage: Stage, client: str, topic: str) -> None:
        self.seen: list[Any] = []
        self._stage, self._client, self._topic = stage, client, topic
        self._open: list[str] = []

    async def do(self, what: str, producer: str = "first", **overrides: Any) -> Any:
        stage = self._stage
        if what == "open":
            overrides = {"codec": "none", "idempotent": True, "transactional": "", **overrides}
            self._open.append(producer)
        where = {"address": text_of(stage.address), "topic": stage.name(self._topic), "producer": stage.name(producer)}
        return await stage.drivers.order(self._client, do=what, **where, **overrides)

    async def send(self, count: int, keys: bool = True, size: int = 0, wait: bool = True) -> Any:
        rows = [
            [f"k{n}" if keys else None, f"{len(self.seen)}" + "." * size, self._stage.began_ms + n]
            for n in range(count)
        ]
        return await self.do("send", records=rows, wait=wait)

    async def __aenter__(self) -> User:
        return self

    async def __aexit__(self, _kind: Any, error: BaseException | None, _trace: Any) -> bool:
        if isinstance(error, ClientFailed):
            self.seen.append({"error": str(error)})
        for producer in self._open:
            with suppress(ClientFailed):  # it may tell again of an error that the step has seen
                await self.do("close", producer)
        return isinstance(error, ClientFailed)


@step
async def client_create(
    stage: Stage, client: str = "java", topic: str = "a", configs: Mapping[str, str] = NOTHING
) -> Any:
    async with User(stage, client, topic) as user:
        await user.do("create", configs=dict(configs))
        await await_topic(stage, topic)
    return user.seen


@step
async def client_publish(
    stage: Stage,
    client: str = "java",
    topic: str = "a",
    count: int = 1,
    keys: bool = True,
    size: int = 0,
    codec: str = "none",
    idempotent: bool = True,
) -> Any:
    """Publish with a real client. A missing topic is skipped, because the client would only wait for it."""
    async with User(stage, client, topic) as user:
        if topic in stage.partitions:
            await user.do("open", codec=codec, idempotent=idempotent)
            user.seen.append(await user.send(count, keys, size))
    return user.seen


@step
async def client_transact(
    stage: Stage, client: str = "java", topic: str = "a", ends: Sequence[str] = ("commit",)
) -> Any:
    """One transaction after the other: "commit", "abort", "drop" (an abort that waits for no record),
    "lose" (another takes over)."""
    if topic not in stage.partitions:
        return None
    stage.ending.add("z")
    stage.over = "drop" in ends  # chance decides whether its record has an offset
    async with User(stage, client, topic) as user:
        await user.do("open", transactional=stage.name("z"))
        for ending in ends:
            await user.do("begin")
            offsets = await user.send(2, wait=ending != "drop")
            if ending == "lose":
                await user.do("open", "second", transactional=stage.name("z"))
            await user.do("commit" if ending in ("commit", "lose") else "abort")
            user.seen.append(ending if stage.over else offsets)
    if user.seen and isinstance(user.seen[-1], dict):  # chance decides whether the client has aborted before it ended
        await records.init(stage, "z1")
        stage.over = True
    if stage.over:
        await stage.settle()
        return [
            user.seen,
            [row[1:] if isinstance(row, list) else row for row in await client_read(stage, client, topic, True)],
        ]
    return user.seen


async def _read(stage: Stage, client: str, topic: str, committed: bool, **options: Any) -> list[Any]:
    """A client reads up to a record that is published for that purpose, and so never waits for what does not come."""
    last = (await records.publish(stage, topic)).get("offset")
    if last is None or (await records.find_offset(stage, topic, committed=committed))["offset"] <= last:
        return []
    async with User(stage, client, topic) as user:
        received = await user.do("read", committed=committed, last=last, **options)
        user.seen += [[offset, key, value and f"{value[:8]} {len(value)}"] for offset, key, value in received or ()]
    return user.seen


@step
async def client_read(stage: Stage, client: str = "java", topic: str = "a", committed: bool = False) -> Any:
    return await _read(stage, client, topic, committed, group="", protocol="classic", commit=False)


@step
async def client_consume(
    stage: Stage, client: str = "java", topic: str = "a", protocol: str = "classic", commit: bool = True
) -> Any:
    """A member joins a group, reads what the group has not read, commits or not, and leaves."""
    stage.undo.setdefault("readers", lambda: groups.delete_group(stage, "readers"))
    records = await _read(stage, client, topic, True, group=stage.name("readers"), protocol=protocol, commit=commit)
    (group,) = (await groups.committed(stage, "readers", topic))["groups"]
    return [records, [row["committed_offset"] for each in group["topics"] for row in each["partitions"]]]


@step
async def client_work(
    stage: Stage,
    client: str = "java",
    topic: str = "a",
    hows: Sequence[str] = ("accept",),
    fails: int = 1,
    limit: int = 5,
    renewals: bool = True,
    committed: bool = False,
) -> Any:
    """The worker of a new queue gets all records, and answers for them with `hows` in turns.
    Then a raw worker takes what is left.

    One that is released is so `fails` times, or up to the `limit`, and then accepted. One that is renewed is accepted
    afterwards: our client renews by itself, so its worker holds the first such record until it has. The worker stops
    when an answer is refused.
    """
    last = (await records.publish(stage, topic)).get("offset")
    if last is None or (await records.find_offset(stage, topic, committed=committed))["offset"] <= last:
        return None
    group = f"jobs{len(stage.undo)}"
    configs = {
        "auto.offset.reset": "earliest",
        "heartbeat.interval.ms": 100,
        "delivery.count.limit": limit,
        "renew.acknowledge.enable": renewals,
        "isolation.level": "read_committed" if committed else "read_uncommitted",
        "record.lock.duration.ms": JOB_LOCK_MS,
    }
    await configure(stage, "group", group, {f"share.{name}": str(value).lower() for name, value in configs.items()})
    plan = {"last": last, "hows": list(hows), "fails": fails, "limit": limit, "hold": JOB_LOCK_MS * 0.4 / 1000}
    async with User(stage, client, topic) as user:
        jobs, refused = await user.do("work", group=stage.name(group), **plan)
        user.seen += [sorted(jobs), refused]
        stage.slow = bool(refused)
    await stage.pause()
    left: list[Any] = []
    for _ in range(last + 1):  # records that have failed may come one by one
        if not (more := (await queues.take(stage, group=group, topic=topic, then="accept")).get("offset, deliveries")):
            break
        left += more
    return {"worker": user.seen, "left": sorted(left)}
