"""Producers as most people configure them, on overloaded nodes: without idempotence, with acks=0 or acks=1, with short
timeouts, and closing right after a flush.

Nothing fails in this world. So all records are stored, and the first copies of each producer keep their order.
Only a producer that gives up a connection may repeat records.
"""

from collections import Counter
from math import inf
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol

from nebula import wire
from nebula.model import TopicPartition
from nebula.records.record import build_batch, read_records
from nebula.wire.frames import FrameReader
from tests.support.apis import Api
from tests.support.simulator.cluster.cluster import PORT
from tests.support.simulator.cluster.under_load import BULK, LoadedScene
from tests.support.simulator.cluster.users import User

VERSION, PARTITIONS = 9, 2
RETRY_BACKOFF_S = 0.1


class Habits(NamedTuple):
    acks: int
    request_timeout_ms: int
    """The timeout in each request, for the node."""
    socket_timeout_s: float
    """The time without a response after which the producer closes its connection, and resends all unanswered requests.
    It does so once: with a timeout below its wait, a producer would never finish."""
    record_bytes: int
    batches: int
    """The number of batches in each request. Each is for another partition."""
    uses_tls: bool


class _Connection(Protocol):
    def __init__(self) -> None:
        self.made: Deferred[None] = Deferred()
        self.responses: list[tuple[int, Any]] = []
        self._frames = FrameReader(1 << 20)

    def connectionMade(self) -> None:
        self.made.callback(None)

    def dataReceived(self, data: bytes) -> None:
        self.responses += [wire.decode_response(Api.Produce, VERSION, frame) for frame in self._frames.feed(data)]


class PlainProducer(User):
    """Sends all its requests without waiting for responses, as librdkafka does, and repeats the refused ones."""

    def __init__(self, scene: LoadedScene, name: str, habits: Habits) -> None:
        super().__init__(scene, name)
        self.habits = habits
        self.sent = 0
        self.has_timed_out = False

    async def run_jobs(self, jobs: int, requests: int) -> None:
        """Each job connects, sends its requests, flushes and closes."""
        for _ in range(jobs):
            unanswered = list(range(self.sent, self.sent + requests))
            self.sent += requests
            while unanswered:
                connection = await self._connect()
                for number in unanswered:
                    connection.transport.write(self._request(number))
                await self._flush(connection, unanswered)
                connection.transport.loseConnection()

    async def _connect(self) -> Any:
        connection: Any = _Connection()
        address = self.cluster.members["n1"].machine.address
        self.process.reactor.connectTCP(address, PORT + 2000, ClientFactory.forProtocol(lambda: connection))
        await connection.made
        connection.transport.other.reads_ahead = self.habits.uses_tls
        return connection

    async def _flush(self, connection: Any, unanswered: list[int]) -> None:
        clock = self.cluster.clock
        if not self.habits.acks:
            return unanswered.clear()
        timeout_s = inf if self.has_timed_out else self.habits.socket_timeout_s
        deadline = clock.now + timeout_s
        while unanswered and clock.now < deadline:
            await self.pause(RETRY_BACKOFF_S)
            responses, connection.responses = connection.responses, []
            for number, body in responses:
                deadline = clock.now + timeout_s
                if any(row["error_code"] for row in body["responses"][0]["partition_responses"]):
                    connection.transport.write(self._request(number))
                else:
                    unanswered.remove(number)
        self.has_timed_out |= bool(unanswered)

    def _request(self, number: int) -> bytes:
        habits, now_ms = self.habits, int(self.process.time() * 1000)
        batch = build_batch([(f"{self.name} {number}".encode(), bytes(habits.record_bytes), (), now_ms)])
        data = [{"name": BULK, "partition_data": [{"index": each, "records": batch} for each in range(habits.batches)]}]
        body = {"transactional_id": None, "acks": habits.acks, "timeout_ms": habits.request_timeout_ms}
        return b"".join(wire.encode_request(Api.Produce, VERSION, number, self.name, {**body, "topic_data": data}))


class PlainProducersWorld(LoadedScene):
    """Requests wait for the commit budget, and some also for memory or a quota."""

    max_wait_s = 5.0
    bytes_per_s, bytes_per_producer = 2_000_000, 600_000

    def play(self) -> None:
        topic = self.create("orders", on=("n1", "n2", "n3"))
        self.create_bulk_topic(PARTITIONS)
        producers = [PlainProducer(self, f"plain{number}", self._draw_habits(number)) for number in range(8)]
        throttled = self.rng.choice(producers)
        self.do(self.admin.alter_quota({"client-id": throttled.name}, {"producer_byte_rate": 50_000}))
        server = self.members["n1"].node.server
        server.request_memory.limit = self.rng.choice([100_000, server.request_memory.limit])
        if self.seed % 2:
            self.do(self.admin.alter_quota({"client-id": throttled.name}, {"producer_byte_rate": None}))
        for member in self.members.values():
            member.machine.files.bytes_per_s = self.bytes_per_s
        self.run_for(1.0)
        self.begin_load(topic, interval_s=0.3)
        for each in producers:
            self.note(f"{each.name}: {each.habits}")
            # Without responses, the requests of two connections have no order.
            jobs = self.rng.choice([1, 2]) if each.habits.acks else 1
            requests = self.bytes_per_producer // (jobs * each.habits.record_bytes * each.habits.batches)
            each.begin(each.run_jobs(jobs, requests))
        names = {each.name for each in producers}

        def has_ended() -> bool:
            is_connected = any(each.client_id in names or each.account.wanted for each in server.connections)
            return not (is_connected or server.budget.uncommitted or any(each.works for each in producers))

        self.wait_under_load("the producers have ended", has_ended, 60)
        for partition in range(PARTITIONS):
            self._audit(partition, [each for each in producers if partition < each.habits.batches])

    def _draw_habits(self, number: int) -> Habits:
        choose = self.rng.choice
        return Habits(
            acks=(0, 1, 0, 1, -1)[number % 5],
            request_timeout_ms=choose([100, 100, 30_000]),
            socket_timeout_s=choose([0.3, 1.5, inf]),
            record_bytes=choose([10_000, 25_000, 70_000]),
            batches=choose([1, 1, PARTITIONS]),
            uses_tls=choose([True, True, False]),
        )

    def _audit(self, partition: int, producers: list[PlainProducer]) -> None:
        replica, stored = self.leader(BULK, partition), {each.name: Counter[int]() for each in producers}
        for offset in range(replica.high_watermark):
            for record in read_records(replica.read(offset, 1)[0]):
                if record.key is not None and record.key.startswith(b"plain"):
                    name, number = record.key.decode().split()
                    stored[name][int(number)] += 1
        for each in producers:
            copies, where = stored[each.name], f"{each.name} in {TopicPartition(BULK, partition)}"
            self.require(len(copies) == each.sent, f"{len(copies)} of the {each.sent} records of {where} are stored")
            self.require(list(copies) == sorted(copies), f"the records of {where} are out of order: {list(copies)}")
            self.require(each.has_timed_out or copies.total() == each.sent, f"records of {where} are repeated")
