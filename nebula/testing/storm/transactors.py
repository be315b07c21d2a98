"""Programs that write in transactions with several client libraries, and the check of their results."""

import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from threading import Event, Thread
from typing import Any, Protocol

from nebula.broker.coordinators.shard import coordinating_partition
from nebula.client import NebulaClient
from nebula.errors.client import ClientError, TransactionAborted
from nebula.testing.history.judge import Violation
from nebula.testing.history.transactions import RecordedTransactions
from nebula.testing.storm.world import StormContext

TOPIC, PARTITIONS = "ledger", 3
TIMEOUT_S = 10
"""The cluster aborts a transaction that is open for longer."""
RESPONSE_TIMEOUT_S = 10.0
"""The timeout of one call to a library, which is then retried."""
PATIENCE_S = 60.0
"""Seconds after which a program gives a transaction up, and begins afresh."""
SIZES = 1, 2, 3, 5
"""How many records a transaction has."""
PAUSE_S = 0.5
"""The longest pause between two transactions."""
OPEN_S = 0.1, 0.5
"""The range of seconds for which an alternating program leaves a transaction open after its records
are acknowledged."""
DELAYED_S, LONG_OPEN_S = 1.5, 4.0
"""A transaction that was delayed by `DELAYED_S` stays open for `LONG_OPEN_S`."""
PARTITIONS_PER_COORDINATOR = 3
"""With this many partitions, default placement has leaders that share no partition's replicas with a coordinator."""
SESSION_S = 15.0
"""The seconds after which a reader starts over."""
CALM_S = 180.0
"""A healed cluster has ended every transaction by then, on a busy machine."""
log = logging.getLogger(__name__)


Hold = Callable[[], object]


class AbortTransaction(Exception):
    """Raised inside a transaction to abort it on purpose."""


class StormTransactor(Protocol):
    """One client with a transactional id. After an exception from `write` it is replaced."""

    def write(self, name: bytes, partitions: Sequence[int], commit: bool, hold: Hold | None = None) -> bool:
        """Write a record with this key to each partition, in one transaction, and commit or abort it.
        Returns whether it is committed.

        With `hold`, wait for the records' acknowledgements, and call it before the transaction ends.
        """

    def close(self) -> None:
        """End at once."""


class NebulaTransactor:
    def __init__(self, bootstrap: str, name: str, timeout_s: int = TIMEOUT_S) -> None:
        self._client = NebulaClient.at(bootstrap, transactional_id=name, transaction_timeout=float(timeout_s))

    def write(self, name: bytes, partitions: Sequence[int], commit: bool, hold: Hold | None = None) -> bool:
        try:
            with self._client.transaction():
                for partition in partitions:
                    self._client.publish_later(TOPIC, name, b"", partition=partition)
                if hold is not None:
                    self._client.flush()
                    hold()
                if not commit:
                    raise AbortTransaction
        except AbortTransaction, TransactionAborted:
            return False
        return True

    def close(self) -> None:
        self._client.close(1.0)


class LibrdkafkaTransactor:
    def __init__(self, bootstrap: str, name: str, timeout_s: int = TIMEOUT_S) -> None:
        self._producer = librdkafka_producer(bootstrap, name, timeout_s)

    def write(self, name: bytes, partitions: Sequence[int], commit: bool, hold: Hold | None = None) -> bool:
        from confluent_kafka import KafkaException

        self._producer.begin_transaction()
        for partition in partitions:
            self._producer.produce(TOPIC, b"", name, partition)
        if hold is not None:
            self._producer.flush(RESPONSE_TIMEOUT_S)
            hold()
        if commit:
            try:
                call_with_retries(self._producer.commit_transaction)
                return True
            except KafkaException as failed:
                if not failed.args[0].txn_requires_abort():
                    raise
        call_with_retries(self._producer.abort_transaction)
        return False

    def close(self) -> None:
        self._producer.purge()


def librdkafka_producer(bootstrap: str, name: str, timeout_s: int = TIMEOUT_S, rebootstrap: bool = True) -> Any:
    """A producer with this transactional ID that is ready for its first transaction.

    Without `rebootstrap`, it keeps the brokers that it knows while all of them are down.
    """
    from confluent_kafka import Producer

    settings = {
        "bootstrap.servers": bootstrap,
        "transactional.id": name,
        "transaction.timeout.ms": timeout_s * 1000,
        "message.timeout.ms": timeout_s * 1000,
        "linger.ms": 0,
    }
    if not rebootstrap:
        settings["metadata.recovery.strategy"] = "none"
    producer = Producer(settings, logger=logging.getLogger("librdkafka"))
    call_with_retries(producer.init_transactions)
    return producer


def call_with_retries(call: Callable[[float], Any]) -> None:
    """Retry `call` while librdkafka reports a retriable error. :raises KafkaException: the error is not retriable."""
    from confluent_kafka import KafkaException

    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            call(RESPONSE_TIMEOUT_S)
            return
        except KafkaException as failed:
            if not failed.args[0].retriable() or time.monotonic() > until:
                raise


TRANSACTORS: dict[str, Callable[[str, str], StormTransactor]] = {
    "librdkafka": LibrdkafkaTransactor,
    "nebula": NebulaTransactor,
}
"""The transactor factories by library. Each takes bootstrap addresses and a transactional ID."""


class TransactionThread(Thread):
    """One program: a transaction after the other, always with the same transactional id."""

    pause_s = PAUSE_S

    def __init__(self, name: str, kind: str, bootstrap: str, recorded: RecordedTransactions, rng: Random) -> None:
        super().__init__(name=name, daemon=True)
        self.stop = Event()
        self._kind = kind
        self._brokers = bootstrap
        self._recorded = recorded
        self._rng = rng

    def run(self) -> None:
        client: StormTransactor | None = None
        number = 0
        while not self.stop.wait(self._rng.random() * self.pause_s):
            number += 1
            try:
                client = client or TRANSACTORS[self._kind](self._brokers, self.name)
                self._transact(client, number)
            except Exception as error:  # the next client of this name ends what this one has left open
                log.warning("%s restarts after transaction %d: %s", self.name, number, error)
                if client is not None:
                    client.close()
                client = None
                self.stop.wait(self._rng.random() * PAUSE_S)
        if client is not None:
            client.close()

    def _transact(self, client: StormTransactor, number: int) -> None:
        partitions = [self._rng.randrange(PARTITIONS) for _ in range(self._rng.choice(SIZES))]
        self._write(client, f"{self._kind} {number}".encode(), partitions, self._rng.random() < 0.7)

    def _write(
        self, client: StormTransactor, name: bytes, partitions: Sequence[int], commit: bool, hold: Hold | None = None
    ) -> None:
        self._recorded.begins(name, partitions)
        if commit:
            self._recorded.commits(name)
        self._recorded.ended(name, client.write(name, partitions, commit, hold))


class Alternating(TransactionThread):
    """A program whose transactions commit and abort in turn,
    so that a marker which ends the wrong transaction changes its outcome.

    A transaction is open for nearly all of the time. After a delay, which suggests that a node has repeated a call, it
    stays open until the first copy can have arrived. With KIP-890's protocol, only this transaction has the epoch of
    the late marker.
    """

    pause_s = 0.0

    def __init__(
        self, name: str, kind: str, bootstrap: str, recorded: RecordedTransactions, rng: Random, partitions: int
    ) -> None:
        super().__init__(name, kind, bootstrap, recorded, rng)
        self._partitions = partitions
        self._held_until = math.inf

    def _transact(self, client: StormTransactor, number: int) -> None:
        size = self._rng.choice((2, self._partitions // 2, self._partitions, self._partitions))
        partitions = self._rng.sample(range(self._partitions), size)
        self._write(client, f"{self.name} {number}".encode(), partitions, number % 2 == 1, self._hold)

    def _hold(self) -> None:
        was_delayed = time.monotonic() - self._held_until > DELAYED_S
        time.sleep(LONG_OPEN_S if was_delayed else self._rng.uniform(*OPEN_S))
        self._held_until = time.monotonic()


def coordinated_name(prefix: str, partition: int, partitions: int) -> str:
    """A transactional ID or group name that belongs to this partition of an internal topic."""
    names = (f"{prefix}-{number}" for number in count())
    return next(name for name in names if coordinating_partition(name, partitions) == partition)


class CommittedReader(Thread):
    """Reads what is committed while it is written, from the beginning repeatedly."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(name="reader of committed records", daemon=True)
        self.stop = Event()
        self.seen: set[bytes] = set()
        """The transactions of which it has got records."""
        self._brokers = bootstrap

    def run(self) -> None:
        with NebulaClient.at(self._brokers) as client:
            while not self.stop.is_set():
                try:
                    with client.consume(TOPIC) as records:
                        until = time.monotonic() + SESSION_S
                        while time.monotonic() < until and not self.stop.is_set():
                            self.seen.update(record.key or b"" for record in records.poll(0.5))
                except ClientError as error:
                    log.warning("%s restarts: %s", self.name, error)
                    self.stop.wait(PAUSE_S)


class StormLedger:
    """The programs of a storm that write in transactions, and their topic."""

    def __init__(
        self, kinds: Sequence[str], bootstrap: str, rng: Callable[[str], Random], coordinators: int = 0
    ) -> None:
        """With `coordinators`, the partition count of the transaction log,
        each of these has an `Alternating` program of each kind."""
        self.recorded = RecordedTransactions()
        self._reader = CommittedReader(bootstrap)
        self._partitions = coordinators * PARTITIONS_PER_COORDINATOR or PARTITIONS
        writers: list[TransactionThread] = []
        for kind in kinds:
            for name in (coordinated_name(kind, index, coordinators) for index in range(coordinators)):
                writers.append(Alternating(name, kind, bootstrap, self.recorded, rng(name), self._partitions))
            if not coordinators:
                name = f"{kind} transactor"
                writers.append(TransactionThread(name, kind, bootstrap, self.recorded, rng(name)))
        self._programs: list[TransactionThread | CommittedReader] = [*writers, self._reader]

    def begin(self, world: StormContext) -> None:
        """Make the topic, and write to it from now on. No operator changes it, so all of its records stay."""
        world.client.create_topic(TOPIC, self._partitions, 3, world.topics.tier_configs, timeout=PATIENCE_S)
        for program in self._programs:
            program.start()

    def rest(self) -> list[Violation]:
        """Begin no more transactions. Return a violation for each thread that hangs."""
        for program in self._programs:
            program.stop.set()
        for program in self._programs:
            program.join(3 * PATIENCE_S)
        return [Violation("program hangs", each.name, "it did not end") for each in self._programs if each.is_alive()]

    def judge(self, world: StormContext) -> list[Violation]:
        """Read what was committed, once every transaction has ended."""
        outcomes = Counter(each.value for each in self.recorded.outcomes.values())
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        world.timeline.note(f"the transactions are checked: {counts}")
        until = time.monotonic() + CALM_S
        while (still_open := world.client.open_transactions(TOPIC)) and time.monotonic() < until:
            time.sleep(0.5)
        found: list[tuple[bytes, int]] = []
        for partition in range(self._partitions):
            with world.client.consume(TOPIC, partition, until_end=True, timeout=CALM_S) as records:
                found += [(record.key or b"", partition) for record in records]
        names = [
            f"{each.name or each.producer_id} is {each.state} in {', '.join(map(str, each.partitions))}"
            for each in still_open
        ]
        return self.recorded.judge(found, self._reader.seen, names)
