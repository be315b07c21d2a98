"""One play of a program against one broker: its connections, its names,
and answers in a form that two brokers can agree on."""

import asyncio
import hashlib
import json
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

from nebula import wire
from nebula.ports import HostPort

Body = dict[str, Any]
STEPS: dict[str, Callable[..., Awaitable[Any]]] = {}
ERRORS = {code: name for name, code in vars(wire.errors).items() if name.isupper()}
TRY_AGAIN = {5, 6, 14, 15, 16, 51}
"""A leader or a coordinator is not ready, or still ends a transaction:
every client asks again, and no program sees it."""
UNSEEN = {
    "throttle_time_ms", "error_message", "acknowledge_error_message", "batch_index_error_message", "leader_epoch",
    "current_leader",
    "node_endpoints", "client_host", "coordinator_epoch", "diverging_epoch", "snapshot_id", "brokers", "cluster_id",
    "controller_id",
}  # fmt: skip
"""Words for people, and what tells of the cluster's own build."""
LITERAL = ("", ".", "..", "__consumer_offsets")
"""Names that mean something as they are. All others get the play's prefix."""
LONG = {"the longest": "n" * 237, "too long": "n" * 238}
"""With the prefix they are at the bound of a topic's name, and beyond."""
AGE_MS = 90_000
"""The age of records with time 0.
It is far from every timestamp bound that programs configure, so a play's speed decides nothing."""
SHORT_TIMEOUT_MS = 3000
"""The timeout of the transactions that programs let expire."""
RESPONSE_TIMEOUT_S = 60.0
STEP_S = 150.0
"""A step that takes longer is stuck, whatever it waits for."""
PLAY_S = 300.0
"""So is a play whose steps together take longer. Its wait for a restart does not count."""


class Stuck(Exception):
    """A play does not come to its end. The text names the step."""


def step(function: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    """Programs may call this function by its name."""
    STEPS[function.__name__] = function
    return function


def codes(answer: Any) -> Iterator[int]:
    """All error codes in an answer, but for 0."""
    for name, value in answer.items():
        if value and name.endswith("error_code"):
            yield value
        elif value and value.__class__ is list and value[0].__class__ is dict:
            for row in value:
                yield from codes(row)


def error_name(code: int) -> str:
    return ERRORS.get(code, str(code))


class Line:
    """One connection, made when it is first needed, for one caller at a time."""

    def __init__(self, address: HostPort) -> None:
        self._address = address
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._turn = asyncio.Lock()

    async def call(self, name: str, version: int, body: Body) -> Body:
        """:raises EOFError, OSError: the broker closed the connection, or did not answer."""
        return (await self.calls(name, version, [body]))[0]

    async def calls(self, name: str, version: int, bodies: list[Body]) -> list[Body]:
        """Several requests are sent at once."""
        key = wire.NUMBERS[name]
        async with self._turn:
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    self._streams = self._streams or await asyncio.open_connection(*self._address)
                    reader, writer = self._streams
                    writer.write(
                        b"".join(
                            part for body in bodies for part in wire.encode_request(key, version, 1, "judge", body)
                        )
                    )
                    frames = [
                        await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big")) for _ in bodies
                    ]
            except BaseException:
                self.close()
                raise
        return [wire.decode_response(key, version, memoryview(frame))[1] for frame in frames]

    def close(self) -> None:
        if self._streams:
            self._streams[1].close()
        self._streams = None


class Stage:
    """A program's state on one broker. Its names are unique, so that many programs can share the broker."""

    def __init__(self, address: HostPort, drivers: Any, careful: bool) -> None:
        """A `careful` play leaves the broker time for the work that follows a response."""
        self.address, self.drivers, self.careful = address, drivers, careful
        self.prefix = f"j{secrets.token_hex(5)}-"
        self.began_ms = int(time.time()) * 1000 - AGE_MS
        """Records have times relative to this one. It is past, so that a time that a broker sets is none of them."""
        self.lines: list[Line] = []
        self.line = self.new_line()
        self.aliases: dict[Any, str] = {self.name(short): short for short in LONG}
        """What stands for an id that a broker or chance has chosen."""
        self.topic_ids: dict[str, bytes] = {}
        """The last id of each topic. A program remembers it when the topic is deleted."""
        self.partitions: dict[str, int] = {}
        """How many partitions each topic has that exists."""
        self.producers: dict[str, Any] = {}
        self.members: dict[tuple[str, str], Any] = {}
        self.ending: set[str] = set()
        """Transactional ids whose partitions may not have heard the end yet."""
        self.undo: dict[Any, Callable[[], Awaitable[Any]]] = {}
        """What leaves the broker as it was found. It is done from the last to the first."""
        self.over = False
        """Chance has decided something that later steps would see."""
        self.slow = False
        """The next records of a queue may take long: the broker loads its state, or takes them back from a worker."""
        self.halted = asyncio.Event()
        """The play waits for the broker's restart, or has ended."""
        self.restarted = asyncio.Event()

    def new_line(self) -> Line:
        self.lines.append(Line(self.address))
        return self.lines[-1]

    def name(self, short: str) -> str:
        return short if short in LITERAL else self.prefix + LONG.get(short, short)

    def topic(self, short: str, field: str = "name") -> Body:
        """A topic in a request, by name and by id: the version takes the one that it has."""
        unknown = hashlib.sha256(self.name(short).encode()).digest()[:16]
        self.aliases[unknown] = short
        return {field: self.name(short), "topic_id": self.topic_ids.get(short, unknown)}

    async def tries(self, seconds: float = 5.0) -> AsyncIterator[None]:
        """Turns of a loop that waits for something, with growing pauses."""
        deadline, pause = time.monotonic() + seconds * (4 if self.careful else 1), 0.004
        yield
        while time.monotonic() < deadline:
            await asyncio.sleep(pause)
            pause = min(pause * 2, 0.25)
            yield

    async def pause(self) -> None:
        """Leave the broker time for something that no request can ask about."""
        await asyncio.sleep(0.4 if self.careful else 0.05)

    async def call(self, name: str, version: int, body: Body, line: Line | None = None) -> Body:
        """The answer, after those that say to try again."""
        async for _ in self.tries():
            response = await (line or self.line).call(name, version, body)
            if TRY_AGAIN.isdisjoint(codes(response)):
                break
        return response

    async def ask(self, name: str, version: int, body: Body, *unseen: str) -> Any:
        """Send a request, and return the part of the response that programs compare."""
        return self.plain(await self.call(name, version, body), *unseen)

    def plain(self, value: Any, *unseen: str) -> Any:
        """JSON without the play's own names and ids, in an order of ours: Kafka's is a hash map's.
        No error is no field."""
        if isinstance(value, dict):
            result = {}
            for name, inner in value.items():
                if name.endswith("error_code"):
                    result |= {name.removesuffix("_code"): error_name(inner)} if inner else {}
                elif name == "producer_id":
                    result[name] = self.aliases.get(inner, "another") if inner >= 0 else inner
                elif name not in UNSEEN and name not in unseen:
                    result[name] = self.plain(inner, *unseen)
            return result
        if isinstance(value, list):
            return sorted((self.plain(item, *unseen) for item in value), key=_order)
        if isinstance(value, str):
            return self.aliases.get(value) or value.replace(self.prefix, "")
        if isinstance(value, bytes | memoryview):
            return self.aliases.get(bytes(value), "some" if any(value) else "none")
        return value

    def time(self, ms: int) -> int | str:
        """A record's time, as the program gave it."""
        since = ms - self.began_ms
        return "none" if ms == -1 else "the broker's" if AGE_MS <= since < 3_000_000 else since

    async def settle(self) -> None:
        """Wait until the partitions have the markers of the ended transactions."""
        async for _ in self.tries():
            if not self.ending:
                return
            ids = [self.name(each) for each in self.ending]
            rows = (await self.call("DescribeTransactions", 0, {"transactional_ids": ids}))["transaction_states"]
            self.ending = {self.plain(row["transactional_id"]) for row in rows if "Prepare" in row["transaction_state"]}
            if not self.ending:
                return
        self.over = True  # or every later step would wait as long
        raise TimeoutError

    async def _take(self, name: str, arguments: Body) -> Any:
        try:
            if name != "end":  # it decides by itself, since the next end may follow at once
                await self.settle()
            return await STEPS[name](self, **arguments)
        except TimeoutError:
            return "no answer"
        except EOFError, OSError:
            return "the connection was closed"

    async def _leave(self) -> None:
        for undo in reversed(list(self.undo.values())):
            with suppress(EOFError, OSError):  # what is left has this play's names, and disturbs no other
                await undo()

    async def play(self, program: Any) -> list[Any]:
        """Return each step's result. :raises Stuck: a step, or the whole program, took too long."""
        seen, left = [], PLAY_S
        try:
            for name, arguments in program:
                if self.over:
                    break
                started_at = time.monotonic()
                try:
                    async with asyncio.timeout(None if name == "restart" else min(STEP_S, left)):
                        seen.append(await self._take(name, arguments))
                except TimeoutError:
                    raise Stuck(f"step {len(seen) + 1}, {name}") from None
                left -= 0 if name == "restart" else time.monotonic() - started_at
                if self.careful and name != "end":
                    await asyncio.sleep(0.03)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._leave(), STEP_S)
        finally:
            self.halted.set()
            for line in self.lines:
                line.close()
        return json.loads(json.dumps(seen))


def _order(item: Any) -> Any:
    """Rows are sorted by what names them, before anything that may differ."""
    if not isinstance(item, dict):
        return str(item)
    names = ("group_id", "name", "topic", "topic_name", "topic_id", "partition_index", "member_id", "producer_id")
    return str([item.get(name) for name in names]) + json.dumps(item, sort_keys=True)
