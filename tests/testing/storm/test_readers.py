"""The reports that a storm's readers give the checker, also if their library hangs."""

from itertools import count
from random import Random
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.history.recorder import History
from nebula.testing.history.values import encode
from nebula.testing.storm import readers
from nebula.testing.storm.consumers import ConsumedRecord
from nebula.testing.storm.readers import Reading
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics

TIER = "quick"

PATIENCE_S = 60.0


class StuckConsumer:
    """A consumer that returns one record. Its second poll blocks until the test releases it."""

    def __init__(self, *_given: object) -> None:
        self.polls = 0
        self.waits, self.free = Event(), Event()

    def poll(self, _seconds: float) -> list[ConsumedRecord]:
        self.polls += 1
        if self.polls > 1:
            self.waits.set()
            self.free.wait(PATIENCE_S)
        return [ConsumedRecord(0, self.polls - 1, b"k", encode("w", self.polls - 1, 20))]

    def close(self) -> None:
        """Do nothing, because the fake has no resources."""


class HangingReaderTests(SynchronousTestCase):
    """A reader whose library hangs."""

    def test_a_stuck_reader_is_given_up(self) -> None:
        """If this failed, a storm would wait indefinitely, or judge records that came after its end,
        or not say where a reader hangs."""
        history, topics = History(lambda: 0.0), OperatedTopics()
        topic = OperatedTopic("t", 1, 1, {}, history.topic("t"), count())
        topics.add(topic)
        consumer = StuckConsumer()
        self.patch(readers, "REST_S", 0)
        self.patch(readers, "CONSUMERS", {"stuck": lambda *_given: consumer})
        reader = Reading(
            "r0", False, ["stuck"], "", topics, Timeline(lambda _at, _text: None, lambda _at: True), Random(1)
        )
        reader.start()
        self.assertTrue(consumer.waits.wait(PATIENCE_S))
        reader.stop.set()
        hangs = reader.end(0.01)
        consumer.free.set()
        self.assertEqual(reader.end(PATIENCE_S), "")
        self.assertRegex(hangs, r"did not end within 0 s. It is in .*poll \(.*test_readers.py:\d+\)")
        self.assertEqual(reader.records, 1)
