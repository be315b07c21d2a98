"""Programs that write in transactions to a simulated cluster, by Kafka's protocol itself,
and what must have become of their records."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from nebula.broker.coordinators.transaction_coordinators import TIMEOUT_CHECK_S
from nebula.client.core.connections.connection import Connection
from nebula.client.core.connections.network import Address
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.testing.history.transactions import RecordedTransactions
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.simulator.cluster.users import User

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster

TOPIC, PARTITIONS = "ledger", 3
PATIENCE_S = 2.0
"""For one answer."""
TIMEOUT_MS = 3_000
AGAIN = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
    errors.CONCURRENT_TRANSACTIONS, errors.NOT_LEADER_OR_FOLLOWER, errors.NOT_ENOUGH_REPLICAS, errors.REQUEST_TIMED_OUT,
    errors.UNKNOWN_TOPIC_OR_PARTITION, errors.LEADER_NOT_AVAILABLE, errors.KAFKA_STORAGE_ERROR,
    errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND, errors.UNSTABLE_OFFSET_COMMIT,
))  # fmt: skip


class GivenUp(Exception):
    """The transaction cannot go on: its producer begins anew."""


async def make_ledger(client: Any) -> None:
    """Create the topic of all transactors."""
    await client.create_topic(TOPIC, PARTITIONS, 3)


class Transactor(User):
    """One transaction after the other, each with records in some partitions and an offset of a group."""

    def __init__(self, cluster: SimulatedCluster, name: str, newer: bool, told: RecordedTransactions) -> None:
        super().__init__(cluster, name)
        self._newer = newer
        self._told = told
        self._number = 0
        """How many transactions it has begun."""
        self.offsets: dict[int, bool | None] = {}
        """By offset that was committed in a transaction: did that commit?"""
        self._who: dict[str, Any] = {}
        self._sequences: dict[int, int] = {}
        self._coordinators: dict[int, Address] = {}

    async def write(self) -> None:
        """Write until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            try:
                await self._take_over()
                while self.cluster.clock.now < self.cluster.end:
                    self._number += 1
                    await self._transact(b"%s.%d" % (self.name.encode(), self._number), self._number)
                    await self.pause(self.rng.expovariate(1 / 0.05))
            except GivenUp as why:
                self.cluster.note(f"{self.name} begins anew: {why}")

    async def _take_over(self) -> None:
        """Begin as the only producer of this name. It does not give up, because nothing else can be done."""
        self._who, self._sequences = {}, {}
        body = {
            "transactional_id": self.name,
            "transaction_timeout_ms": TIMEOUT_MS,
            "producer_id": -1,
            "producer_epoch": -1,
        }
        answer = await self.coordinated(1, self.name, Api.InitProducerId, body, 5)
        if answer["error_code"]:
            self.cluster.fail(f"{self.name} cannot begin: {answer}")
        self._know(answer)

    def _know(self, answer: Any) -> None:
        who = answer["producer_id"], answer["producer_epoch"]
        if who != (self._who.get("producer_id"), self._who.get("producer_epoch")):
            self._sequences = {}
        self._who = {"transactional_id": self.name, "producer_id": who[0], "producer_epoch": who[1]}

    async def _transact(self, tag: bytes, number: int) -> None:
        partitions = [self.rng.randrange(PARTITIONS) for _ in range(self.rng.choice([1, 2, 3, 5]))]
        self._told.begins(tag, partitions)
        if not self._newer:
            topics = [{"name": TOPIC, "partitions": sorted({*partitions})}]
            body = {f"v3_and_below_{key}": value for key, value in {**self._who, "topics": topics}.items()}
            answer = await self.coordinated(1, self.name, Api.AddPartitionsToTxn, body, 3)
            rows = answer["results_by_topic_v3_and_below"][0]["results_by_partition"]
            self._check("add", max(row["partition_error_code"] for row in rows))
        for partition in partitions:
            await self._publish(partition, tag)
        if self.rng.random() < 0.5:
            self.offsets[number] = False
            await self._commit_offset(number)
        commit = self.rng.random() < 0.7
        if commit:
            self._told.commits(tag)
            self._note(number, None)
        answer = await self.coordinated(
            1, self.name, Api.EndTxn, {**self._who, "committed": commit}, 5 if self._newer else 3
        )
        self._check("end", answer["error_code"])
        self._told.ended(tag, commit)
        self._note(number, commit)
        if self._newer:
            self._know(answer)

    def _note(self, number: int, outcome: bool | None) -> None:
        if number in self.offsets:
            self.offsets[number] = outcome

    async def _publish(self, partition: int, tag: bytes) -> None:
        sequence = self._sequences.get(partition, 0)
        batch = build_batch(
            [(tag, b"", (), int(self.process.time() * 1000))],
            producer_id=self._who["producer_id"],
            producer_epoch=self._who["producer_epoch"],
            base_sequence=sequence,
            attributes=TRANSACTIONAL,
        )
        rows = [{"name": TOPIC, "partition_data": [{"index": partition, "records": bytes(batch)}]}]
        body = {"transactional_id": self.name, "acks": -1, "timeout_ms": 1000, "topic_data": rows}

        async def attempt(connection: Connection) -> Any:
            answer = (await connection.call(Api.Produce, body, PATIENCE_S, 12 if self._newer else 11)).body
            return answer["responses"][0]["partition_responses"][0]["error_code"]

        until = self.cluster.clock.now + 2 * TIMEOUT_MS / 1000
        while self.cluster.clock.now < until:
            try:
                code = await self.client._ask(lambda _deadline: self._led(partition, attempt), None)
            except ClientError:
                code = errors.REQUEST_TIMED_OUT
            if code not in AGAIN:
                self._check("publish", code)
                self._sequences[partition] = sequence + 1
                return
            self.client._core.cluster.metadata.lost(TopicPartition(TOPIC, partition))
            await self.pause(0.05)
        raise GivenUp("a record is not stored in time")

    async def _led(self, partition: int, attempt: Callable[[Connection], Any]) -> Any:
        cluster = self.client._core.cluster
        return await cluster.leader_call(TopicPartition(TOPIC, partition), attempt, cluster.loop.now + PATIENCE_S)

    async def _commit_offset(self, number: int) -> None:
        """The group's offset says which of this producer's transactions committed last."""
        if not self._newer:
            answer = await self.coordinated(1, self.name, Api.AddOffsetsToTxn, {**self._who, "group_id": self.name}, 3)
            self._check("add offsets", answer["error_code"])
        part = {
            "partition_index": 0,
            "committed_offset": number,
            "committed_leader_epoch": -1,
            "committed_metadata": "",
        }
        body = {
            **self._who,
            "group_id": self.name,
            "generation_id": -1,
            "member_id": "",
            "group_instance_id": None,
            "topics": [{"name": TOPIC, "partitions": [part]}],
        }
        answer = await self.coordinated(0, self.name, Api.TxnOffsetCommit, body, 5 if self._newer else 3)
        self._check("commit offsets", answer["topics"][0]["partitions"][0]["error_code"])

    def _check(self, what: str, code: int) -> None:
        if code:
            raise GivenUp(f"{what}: error {code}")

    async def coordinated(self, kind: int, key: str, api_key: int, body: dict[str, Any], version: int) -> Any:
        """Ask the coordinator of a key until it answers something that will stay so."""
        while True:
            try:
                answer = await self._ask(kind, key, api_key, body, version)
                if not AGAIN & {*_codes(answer)}:
                    return answer
            except ClientError:
                """It may have died."""
            self._coordinators.pop(kind, None)
            await self.pause(0.05)

    async def _ask(self, kind: int, key: str, api_key: int, body: dict[str, Any], version: int) -> Any:
        cluster = self.client._core.cluster

        async def ask(deadline: float) -> Any:
            if kind not in self._coordinators:
                found = (await cluster.any_node(Api.FindCoordinator, {"key": key, "key_type": kind}, deadline, 3)).body
                if found["error_code"]:
                    return found
                self._coordinators[kind] = Address(found["host"], found["port"])
            return (
                await cluster.connection(self._coordinators[kind], "main").call(api_key, body, PATIENCE_S, version)
            ).body

        return await self.client._ask(ask, None)


class Auditor(User):
    """Reads what was committed, when all is over."""

    def __init__(self, cluster: SimulatedCluster, transactors: list[Transactor], told: RecordedTransactions) -> None:
        super().__init__(cluster, "the auditor")
        self._transactors = transactors
        self._told = told

    async def audit(self) -> None:
        """Compare the records with what became of their transactions: each is there as a whole, or not at all."""
        await self._wait_for_timeouts()
        found: list[tuple[bytes, int]] = []
        for partition in range(PARTITIONS):
            records = await self.client.consume(TOPIC, partition, until_end=True)
            found += [(record.key, partition) async for record in records]
            await records.close()
        for wrong in self._told.judge(found):
            self.cluster.fail(f"{wrong.rule}: {wrong.what}")
        for each in self._transactors:
            await self._audit_offset(each)

    async def _wait_for_timeouts(self) -> None:
        """An abandoned transaction hides all later records from readers, until its coordinator aborts it."""
        until = self.cluster.clock.now + TIMEOUT_MS / 1000 + 2 * TIMEOUT_CHECK_S
        while still_open := await self.client.open_transactions(TOPIC):
            if self.cluster.clock.now > until:
                return self.cluster.fail(f"hanging: {still_open}")
            await self.pause(0.5)

    async def _audit_offset(self, each: Transactor) -> None:
        """The group's offset is that of a transaction which may have committed,
        and of no earlier one than must have."""
        topics = [{"name": TOPIC, "partition_indexes": [0]}]
        body = {"group_id": each.name, "topics": topics, "require_stable": True}
        answer = await each.coordinated(0, each.name, Api.OffsetFetch, body, 7)
        offset = answer["topics"][0]["partitions"][0]["committed_offset"]
        allowed = [number for number, outcome in each.offsets.items() if outcome is not False] or [-1]
        sure = max((number for number, outcome in each.offsets.items() if outcome), default=-1)
        if offset not in (-1, *allowed) or offset < sure:
            self.cluster.fail(f"the offset of {each.name} is {offset}; it committed {sure}, and perhaps {allowed[-3:]}")


def _codes(answer: Any) -> list[int]:
    """All error codes in an answer."""
    if isinstance(answer, dict):
        own = [answer[name] for name in ("error_code", "partition_error_code") if name in answer]
        return own + [code for value in answer.values() for code in _codes(value)]
    return [code for row in answer for code in _codes(row)] if isinstance(answer, list) else []
