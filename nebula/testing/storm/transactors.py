"""Programs that write in transactions with several client libraries, and the check of their results."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from threading import Event, Thread
from typing import Any, Protocol

from nebula.client import NebulaClient
from nebula.errors.client import ClientError, TransactionAborted
from nebula.testing.history.judge import Violation
from nebula.testing.history.transactions import OUTCOMES, RecordedTransactions
from nebula.testing.storm.world import World

TOPIC, PARTITIONS = "ledger", 3
TIMEOUT_S = 10
"""The cluster aborts a transaction that is open for longer."""
RESPONSE_TIMEOUT_S = 10.0
"""Seconds after which a library is asked again."""
PATIENCE_S = 60.0
"""Seconds after which a program gives a transaction up, and begins afresh."""
SIZES = 1, 2, 3, 5
"""How many records a transaction has."""
PAUSE_S = 0.5
"""The longest pause between two transactions."""
STINT_S = 15.0
"""The seconds after which a reader starts over."""
CALM_S = 180.0
"""A healed cluster has ended every transaction by then, on a busy machine."""
log = logging.getLogger(__name__)


class ChangesMind(Exception):
    """The program does not want the transaction any more."""


class StormTransactor(Protocol):
    """One client with a transactional id. After an exception from `write` it is replaced."""

    def write(self, name: bytes, partitions: Sequence[int], commit: bool) -> bool:
        """Write a record with this key to each partition, in one transaction, and commit or abort it. Returns whether it is committed."""

    def close(self) -> None:
        """End at once."""


class NebulaTransactor:
    def __init__(self, bootstrap: str, name: str) -> None:
        self._client = NebulaClient.at(bootstrap, transactional_id=name, transaction_timeout=float(TIMEOUT_S))

    def write(self, name: bytes, partitions: Sequence[int], commit: bool) -> bool:
        try:
            with self._client.transaction():
                for partition in partitions:
                    self._client.publish_later(TOPIC, name, b"", partition=partition)
                if not commit:
                    raise ChangesMind
        except (ChangesMind, TransactionAborted):
            return False
        return True

    def close(self) -> None:
        self._client.close(1.0)


class LibrdkafkaTransactor:
    def __init__(self, bootstrap: str, name: str) -> None:
        from confluent_kafka import Producer

        settings = {
            "bootstrap.servers": bootstrap, "transactional.id": name, "transaction.timeout.ms": TIMEOUT_S * 1000,
            "message.timeout.ms": TIMEOUT_S * 1000, "linger.ms": 0,
        }  # fmt: skip
        self._producer = Producer(settings, logger=logging.getLogger("librdkafka"))
        self._insist(self._producer.init_transactions)

    def write(self, name: bytes, partitions: Sequence[int], commit: bool) -> bool:
        from confluent_kafka import KafkaException

        self._producer.begin_transaction()
        for partition in partitions:
            self._producer.produce(TOPIC, b"", name, partition)
        if commit:
            try:
                self._insist(self._producer.commit_transaction)
                return True
            except KafkaException as failed:
                if not failed.args[0].txn_requires_abort():
                    raise
        self._insist(self._producer.abort_transaction)
        return False

    @staticmethod
    def _insist(call: Callable[[float], Any]) -> None:
        """Retry `call` while the library reports a retriable error. :raises KafkaException: the error is not retriable."""
        from confluent_kafka import KafkaException

        until = time.monotonic() + PATIENCE_S
        while True:
            try:
                call(RESPONSE_TIMEOUT_S)
                return
            except KafkaException as failed:
                if not failed.args[0].retriable() or time.monotonic() > until:
                    raise

    def close(self) -> None:
        self._producer.purge()


TRANSACTORS: dict[str, Callable[[str, str], StormTransactor]] = {
    "librdkafka": LibrdkafkaTransactor,
    "nebula": NebulaTransactor,
}
"""The transactor factories by library. Each takes bootstrap addresses and a transactional ID."""


class Transacting(Thread):
    """One program: a transaction after the other, always with the same transactional id."""

    def __init__(self, kind: str, bootstrap: str, recorded: RecordedTransactions, dice: Random) -> None:
        super().__init__(name=f"{kind} transactor", daemon=True)
        self.stop = Event()
        self._kind = kind
        self._brokers = bootstrap
        self._recorded = recorded
        self._dice = dice

    def run(self) -> None:
        client: StormTransactor | None = None
        number = 0
        while not self.stop.wait(self._dice.random() * PAUSE_S):
            number += 1
            try:
                client = client or TRANSACTORS[self._kind](self._brokers, self.name)
                self._transact(client, f"{self._kind} {number}".encode())
            except Exception as error:  # the next client of this name ends what this one has left open
                log.warning("%s restarts after transaction %d: %s", self.name, number, error)
                if client is not None:
                    client.close()
                client = None
        if client is not None:
            client.close()

    def _transact(self, client: StormTransactor, name: bytes) -> None:
        partitions = [self._dice.randrange(PARTITIONS) for _ in range(self._dice.choice(SIZES))]
        commit = self._dice.random() < 0.7
        self._recorded.begins(name, partitions)
        if commit:
            self._recorded.commits(name)
        self._recorded.ended(name, client.write(name, partitions, commit))


class CommittedReading(Thread):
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
                        until = time.monotonic() + STINT_S
                        while time.monotonic() < until and not self.stop.is_set():
                            self.seen.update(record.key or b"" for record in records.poll(0.5))
                except ClientError as error:
                    log.warning("%s restarts: %s", self.name, error)
                    self.stop.wait(PAUSE_S)


class StormLedger:
    """The programs of a storm that write in transactions, and their topic."""

    def __init__(self, kinds: Sequence[str], bootstrap: str, dice: Callable[[str], Random]) -> None:
        self.recorded = RecordedTransactions()
        self._reader = CommittedReading(bootstrap)
        writers = [Transacting(kind, bootstrap, self.recorded, dice(f"{kind} transactor")) for kind in kinds]
        self._programs: list[Transacting | CommittedReading] = [*writers, self._reader]

    def begin(self, world: World) -> None:
        """Make the topic, and write to it from now on. No operator changes it, so all of its records stay."""
        world.client.create_topic(TOPIC, PARTITIONS, 3, world.topics.tier_configs, timeout=PATIENCE_S)
        for program in self._programs:
            program.start()

    def rest(self) -> list[Violation]:
        """Begin no more transactions. Returns what did not end."""
        for program in self._programs:
            program.stop.set()
        for program in self._programs:
            program.join(3 * PATIENCE_S)
        return [Violation("program hangs", each.name, "it did not end") for each in self._programs if each.is_alive()]

    def judge(self, world: World) -> list[Violation]:
        """Read what was committed, once every transaction has ended."""
        outcomes = Counter(OUTCOMES[each] for each in self.recorded.outcomes.values())
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        world.timeline.note(f"the transactions are checked: {counts}")
        until = time.monotonic() + CALM_S
        while (still_open := world.client.open_transactions(TOPIC)) and time.monotonic() < until:
            time.sleep(0.5)
        found: list[tuple[bytes, int]] = []
        for partition in range(PARTITIONS):
            with world.client.consume(TOPIC, partition, until_end=True, timeout=CALM_S) as records:
                found += [(record.key or b"", partition) for record in records]
        names = [
            f"{each.name or each.producer_id} is {each.state} in {', '.join(map(str, each.partitions))}"
            for each in still_open
        ]
        return self.recorded.judge(found, self._reader.seen, names)
