"""The threads of a storm that write records."""

from collections import Counter
from functools import partial
from random import Random
from threading import Event, Lock, Thread

from nebula.testing.history.recorder import History, RecordedSender
from nebula.testing.history.values import encode
from nebula.testing.storm.producers import PRODUCERS, StormProducer
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics

MAX_RECORDS_IN_FLIGHT = 2000
"""How many unanswered records a writer may have. With more it waits, as a program with a bounded buffer does."""
MAX_CONSECUTIVE_REFUSALS = 50
"""The consecutive rejected records, for existing topics, after which a producer counts as broken and is replaced."""
KEYS = 40
PAUSES_S = (0.01, 1.0, 2.0, 3.0)
"""Pauses between two bursts."""


class Writing(Thread):
    """A thread that writes bursts of numbered records to random topics.

    It replaces its producer when that has ended permanently.
    """

    def __init__(
        self,
        kind: str,
        name: str,
        history: History,
        bootstrap: str,
        topics: OperatedTopics,
        timeline: Timeline,
        rng: Random,
    ) -> None:
        super().__init__(name=f"writer {name}", daemon=True)
        self.kind = kind
        self.stop = Event()
        self.stored = 0
        """How many records were acknowledged."""
        self.refused: Counter[str] = Counter()
        """Errors of records for topics that exist: the client's text, and how often."""
        self.waiting = 0
        self._name = name
        self._history = history
        self._senders: list[tuple[str, RecordedSender]] = []
        """One for each producer that it had, oldest first, with its name."""
        self._brokers = bootstrap
        self._topics = topics
        self._timeline = timeline
        self._rng = rng
        self._lock = Lock()
        self._consecutive_refusals = 0
        """How many records were refused since the last one that was stored."""

    def run(self) -> None:
        producer = self._open()
        closing: list[Thread] = []
        while not self.stop.is_set():
            topic = self._topics.pick(self._rng)
            if topic is not None:
                self._burst(producer, topic)
            producer.serve(self._rng.choice(PAUSES_S))
            while self.waiting > MAX_RECORDS_IN_FLIGHT and not self.stop.is_set():
                producer.serve(0.05)
            if self._consecutive_refusals > MAX_CONSECUTIVE_REFUSALS:
                self._timeline.note(f"{self.kind} {self._senders[-1][0]} has failed permanently and is replaced")
                closing.append(Thread(target=producer.close, daemon=True))
                closing[-1].start()
                producer = self._open()
        producer.close()
        for thread in closing:
            thread.join()

    def _open(self) -> StormProducer:
        make, idempotent, _module = PRODUCERS[self.kind]
        self._consecutive_refusals = 0
        name = f"{self._name}.{len(self._senders)}"
        # A non-idempotent producer's retry to a new leader may arrive after records that it sent later.
        self._senders.append((name, self._history.writer(name, once=idempotent, ordered=idempotent)))
        return make(self._brokers, idempotent)

    def _burst(self, producer: StormProducer, topic: OperatedTopic) -> None:
        """Send some records: mostly a few small ones, sometimes many, sometimes large ones."""
        count, size = self._rng.choice(((1, 100), (5, 200), (20, 200), (20, 200), (100, 500), (400, 100), (20, 50_000)))
        name, sender = self._senders[-1]
        rows = []
        for _ in range(count):
            key = b"k%d" % self._rng.randrange(KEYS)
            number = sender.send(topic.recorded, key)
            rows.append((key, encode(name, number, size), partial(self._on_delivery, topic, sender, number)))
        with self._lock:
            self.waiting += count
        producer.send(topic.name, rows)

    def _on_delivery(
        self, topic: OperatedTopic, sender: RecordedSender, number: int, partition: int, offset: int, error: str
    ) -> None:
        """Handle a record's delivery report. A record that has failed may still be stored."""
        with self._lock:
            self.waiting -= 1
        if not error:
            self._consecutive_refusals = 0
            self.stored += 1
            if offset is not None and offset >= 0:  # a client may learn only that the record was stored before
                sender.stored(number, partition, offset)
        elif topic.ended is None and not (topic.again and "_UNKNOWN_TOPIC" in error):
            # Not counted: a topic that was made again is unknown to librdkafka until it asks afresh.
            self._consecutive_refusals += 1
            self.refused[f"{topic.name}{' (made again)' if topic.again else ''}: {error}"] += 1
