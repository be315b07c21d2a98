"""Programs that copy a topic exactly once, with several client libraries,
and the checks of their progress and their results."""

import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from random import Random
from threading import Event, Thread
from typing import Any

from nebula.client import NebulaClient
from nebula.testing.history.copies import judge_copy
from nebula.testing.history.judge import Violation
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.storm.producers import DELIVERY_S
from nebula.testing.storm.queue_users import TaskWriterThread
from nebula.testing.storm.transactors import (
    CALM_S,
    PATIENCE_S,
    PAUSE_S,
    TIMEOUT_S,
    AbortTransaction,
    call_with_retries,
    librdkafka_producer,
)
from nebula.testing.storm.world import StormContext

SOURCE, PARTITIONS = "originals", 3
MAX_BATCH_RECORDS, POLL_S = 200, 0.3
ABORTED_SHARE = 0.2
"""The share of transactions that are aborted on purpose."""
RESUME_S = 30.0
"""A copy commits within this time once all nodes are ready.
It allows for a transaction and a session that have to expire."""
log = logging.getLogger(__name__)


class CopyThread(Thread):
    """One copy, with new clients after each error. Its name is its transactional ID, its group and its target topic."""

    def __init__(self, kind: str, bootstrap: str, rng: Random) -> None:
        super().__init__(name=f"copy-by-{kind}", daemon=True)
        self.stop = Event()
        self.commits = 0
        self.error = "none"
        """The latest error."""
        self._copy = {"librdkafka": self._with_librdkafka, "nebula": self._with_nebula}[kind]
        self._brokers = bootstrap
        self._rng = rng

    def run(self) -> None:
        while not self.stop.is_set():
            try:
                self._copy()
            except Exception as error:  # the next producer ends the transaction that this one has left open
                self.error = str(error)
                log.warning("%s restarts after %d commits: %s", self.name, self.commits, error)
                self.stop.wait(PAUSE_S)

    def _with_nebula(self) -> None:
        client = NebulaClient.at(
            self._brokers,
            transactional_id=self.name,
            transaction_timeout=float(TIMEOUT_S),
            session_timeout=float(TIMEOUT_S),
        )
        try:
            records = client.consume(SOURCE, group=self.name)
            while not self.stop.wait(POLL_S):
                if batch := records.poll(POLL_S, max_records=MAX_BATCH_RECORDS):
                    with suppress(AbortTransaction):
                        with client.transaction(records):
                            for record in batch:
                                client.publish_later(self.name, record.key, b"", partition=record.partition)
                            if self._rng.random() < ABORTED_SHARE:
                                client.flush()
                                raise AbortTransaction
                        self.commits += 1
        finally:
            client.close(1.0)

    def _with_librdkafka(self) -> None:
        """The partitions are assigned, because a batch of `consume` that spans a rebalance can have a record twice."""
        from confluent_kafka import Consumer, TopicPartition

        # A re-bootstrap decommissions the cached group coordinator, and `send_offsets_to_transaction` then blocks
        # beyond its timeout (confluentinc/librdkafka issues 5511 and 5456).
        producer = librdkafka_producer(self._brokers, self.name, rebootstrap=False)
        settings = {
            "bootstrap.servers": self._brokers,
            "group.id": self.name,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
        }
        with closing(Consumer(settings, logger=logging.getLogger("librdkafka"))) as consumer:
            consumer.assign([TopicPartition(SOURCE, partition) for partition in range(PARTITIONS)])
            batch: list[Any] = []
            while not self.stop.is_set():
                batch += [each for each in consumer.consume(MAX_BATCH_RECORDS, POLL_S) if each.error() is None]
                if not batch:
                    continue
                producer.begin_transaction()
                for record in batch:
                    producer.produce(self.name, b"", record.key(), record.partition())
                ends = {record.partition(): record.offset() + 1 for record in batch}
                offsets = [TopicPartition(SOURCE, partition, end) for partition, end in ends.items()]
                call_with_retries(
                    partial(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
                )
                if self._rng.random() < ABORTED_SHARE:
                    producer.flush(TIMEOUT_S)
                    call_with_retries(producer.abort_transaction)
                else:
                    call_with_retries(producer.commit_transaction)
                    self.commits += 1
                    batch = []


class StormCopies:
    """A topic that is written throughout a storm, and a copy of it by each library."""

    def __init__(self, kinds: Sequence[str], bootstrap: str, rng: Callable[[str], Random]) -> None:
        self._writer = TaskWriterThread(bootstrap, SOURCE, RecordedTasks(), rng(SOURCE))
        self._copies = [CopyThread(kind, bootstrap, rng(f"{kind} copy")) for kind in kinds]

    def begin(self, world: StormContext) -> None:
        """Create the topics, and copy from now on."""
        for topic in (SOURCE, *(each.name for each in self._copies)):
            world.client.create_topic(topic, PARTITIONS, 3, world.topics.tier_configs, timeout=PATIENCE_S)
        for thread in (self._writer, *self._copies):
            thread.start()

    def rest(self) -> list[Violation]:
        """Stop the source's writer. The copies continue until they are judged."""
        self._writer.stop.set()
        self._writer.join(DELIVERY_S + 60)
        return [Violation("program hangs", self._writer.name, "it did not end")] if self._writer.is_alive() else []

    def judge(self, world: StormContext) -> list[Violation]:
        """Write a last record to each partition, wait until each copy has committed it, and compare the topics."""
        ends = {
            partition: world.client.publish(SOURCE, b"last %d" % partition, b"", partition=partition)["offset"] + 1
            for partition in range(PARTITIONS)
        }
        with ThreadPoolExecutor() as pool:
            results = list(pool.map(partial(_wait_for_commits, world, ends), self._copies))
        stalled = [copy for copy, commits in zip(self._copies, results, strict=True) if not commits]
        for copy in self._copies:
            copy.stop.set()
        violations = [
            Violation(
                "copy stalled", each.name, f"for {RESUME_S:g} s, after {each.commits} commits; last error: {each.error}"
            )
            for each in stalled
        ]
        source = _read_keys(world, SOURCE)
        for copy in self._copies:
            if copy not in stalled:
                copy.join(PATIENCE_S)
                eventually(
                    f"{copy.name} has no open transaction",
                    lambda: not world.client.open_transactions(copy.name),
                    CALM_S,
                )
                violations += judge_copy(copy.name, source, _read_keys(world, copy.name))
        return violations


def _wait_for_commits(world: StormContext, ends: dict[int, int], copy: CopyThread) -> bool:
    """Wait until a copy has committed these offsets. False if it has not within `RESUME_S`."""
    began = time.monotonic()

    def has_committed() -> bool:
        return {tp.partition: offset for tp, offset in world.client.group_offsets(copy.name).items()} == ends

    try:
        eventually(f"{copy.name} commits", has_committed, RESUME_S)
    except ClusterFailed:
        return False
    world.timeline.note(f"within {time.monotonic() - began:.1f} s, {copy.name} commits again ({copy.commits} commits)")
    return True


def _read_keys(world: StormContext, topic: str) -> list[bytes]:
    with world.client.consume(topic, until_end=True, timeout=CALM_S) as records:
        return [record.key or b"" for record in records]
