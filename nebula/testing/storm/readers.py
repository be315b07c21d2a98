"""Threads that read topics, a few seconds each: one partition from its beginning, or the whole topic in its group."""

import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from random import Random
from threading import Event, Thread

from nebula.testing.history.recorder import RecordedReader
from nebula.testing.history.values import decode
from nebula.testing.storm.consumers import CONSUMERS, ConsumedRecord, StormConsumer
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics

READ_DURATIONS_S = (3.0, 8.0, 20.0)
REST_S = 3.0
"""The longest pause between two topics."""
END_S = 180.0
"""Seconds in which a reader ends. kafka-python may take 30 s each to connect, to ask for metadata and to close."""
MAX_STACK_FRAMES = 4
"""How many of the innermost calls are named where a reader hangs."""


class Reading(Thread):
    """Reads one topic after the other, each with another library."""

    def __init__(
        self,
        name: str,
        grouped: bool,
        kinds: Sequence[str],
        bootstrap: str,
        topics: OperatedTopics,
        timeline: Timeline,
        rng: Random,
    ) -> None:
        super().__init__(name=f"reader {name}", daemon=True)
        self.stop = Event()
        self.failed: Counter[str] = Counter()
        """Errors of consumers whose topic exists: the text, and how often."""
        self.records = 0
        self._given_up = Event()
        """Set if the reader did not finish in time; its later reads are not recorded."""
        self._grouped = grouped
        self._kinds = kinds
        self._brokers = bootstrap
        self._topics = topics
        self._timeline = timeline
        self._rng = rng

    def run(self) -> None:
        while not self.stop.wait(self._rng.random() * REST_S):
            live = self._topics.live()
            if not live:
                continue
            topic, kind = self._rng.choice(live), self._rng.choice(self._kinds)
            try:
                self._read_for_a_while(topic, kind, self._rng.choice(READ_DURATIONS_S))
            except Exception as error:
                # A connection fails while its node is restarted.
                kafka = sys.modules.get("kafka.errors")
                if topic.ended is None and not (kafka and isinstance(error, kafka.KafkaConnectionError)):
                    self.failed[f"{kind}{' in a group' * self._grouped}: {type(error).__name__}: {error}"] += 1

    def end(self, seconds: float = END_S) -> str:
        """Wait for the reader's thread after `stop`. If it hangs, return where; only its records so far are then
        checked."""
        self.join(seconds)
        if not self.is_alive():
            return ""
        self._given_up.set()
        frame = sys._current_frames().get(self.ident or 0)
        calls = traceback.extract_stack(frame)[-MAX_STACK_FRAMES:] if frame is not None else []
        frames = ", ".join(f"{call.name} ({call.filename}:{call.lineno})" for call in calls)
        return f"it did not end within {seconds:.0f} s. It is in {frames}"

    def _read_for_a_while(self, topic: OperatedTopic, kind: str, seconds: float) -> None:
        partition = None if self._grouped else self._rng.randrange(topic.partitions)
        with topic.reading(self._grouped) as allowed:
            if not allowed:
                return
            what = f"{kind} of {self.name}"
            run = (
                ConsumerRun(topic, what)
                if partition is None
                else ConsumerRun(topic, what, topic.recorded.reader(what, partition))
            )
            consumer = CONSUMERS[kind](
                self._brokers, topic.name, partition, topic.group.name if self._grouped else None
            )
            try:
                self._read(topic, consumer, run, time.monotonic() + seconds)
            finally:
                consumer.close()

    def _read(self, topic: OperatedTopic, consumer: StormConsumer, run: ConsumerRun, until: float) -> None:
        while time.monotonic() < until and topic.ended is None and not topic.resting and not self.stop.is_set():
            for consumed in consumer.poll(0.5):
                if self._given_up.is_set():
                    return
                self.records += 1
                run.got(consumed)


class ConsumerRun:
    """Records the records that one consumer receives.

    A consumer in a group may lose a partition and get it again, and does not say so. Then it continues somewhere else.
    """

    def __init__(self, topic: OperatedTopic, name: str, alone: RecordedReader | None = None) -> None:
        """`alone` records the reads of a consumer that is in no group."""
        self._topic = topic
        self._name = name
        self._standalone_reader = alone
        self._group = topic.group
        self._readers: dict[int, tuple[RecordedReader, int]] = {}
        """For each partition, the recorder of its reads, and the last offset."""

    def got(self, consumed: ConsumedRecord) -> None:
        reader = self._standalone_reader or self._group_reader(consumed)
        record = decode(consumed.offset, consumed.key, consumed.value)
        reader.got(consumed.offset, record.writer, record.number, consumed.key)

    def _group_reader(self, consumed: ConsumedRecord) -> RecordedReader:
        self._topic.read = True
        reader, last = self._readers.get(consumed.partition, (None, -1))
        if reader is None or consumed.offset != last + 1:
            reader = self._group.reader(self._name, consumed.partition, late=True)
        self._readers[consumed.partition] = reader, consumed.offset
        return reader
