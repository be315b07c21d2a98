"""Fetch sessions: epochs, their state, and Kafka's limits on the cache."""

import contextlib
import random
from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.fetch_sessions import EVICTION_S, SessionError, Sessions
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.kafka.shares.sessions import MemberKey, ShareSessions
from nebula.wire import errors
from nebula.wire.bodies.core import FetchRequest, FetchRequestForgottenTopicsData, FetchRequestTopics

TIER = "quick"


def body(
    epoch: int,
    session_id: int = 0,
    topics: dict[str, list[int]] | None = None,
    forgotten: dict[str, list[int]] | None = None,
) -> FetchRequest:
    rows: list[FetchRequestTopics] = [
        {"topic": name, "partitions": [{"partition": n, "fetch_offset": 0} for n in numbers]}
        for name, numbers in (topics or {}).items()
    ]
    gone: list[FetchRequestForgottenTopicsData] = [
        {"topic": name, "partitions": numbers} for name, numbers in (forgotten or {}).items()
    ]
    return {"session_id": session_id, "session_epoch": epoch, "topics": rows, "forgotten_topics_data": gone}


class SessionTests(SynchronousTestCase):
    """A cache of two sessions and ten partitions."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.sessions = Sessions(random.Random(1), self.clock.seconds, slots=2, partitions=10)

    def begin(self, **topics: list[int]) -> int:
        session, incremental = self.sessions.of(body(0, topics=topics), 11)
        self.assertFalse(incremental)
        return session.id if session is not None else 0

    def refused(self, code: int, *args: Any, version: int = 11) -> None:
        with self.assertRaises(SessionError) as caught:
            self.sessions.of(body(*args), version)
        self.assertEqual(caught.exception.kafka_code, code)

    def test_epochs(self) -> None:
        """If this fails, a request that was lost or came twice goes unnoticed,
        and the two sides mean different partitions."""
        number = self.begin(a=[0])
        self.assertTrue(self.sessions.of(body(1, number), 11)[1])
        self.refused(errors.INVALID_FETCH_SESSION_EPOCH, 1, number)
        self.refused(errors.INVALID_FETCH_SESSION_EPOCH, 3, number)
        self.assertTrue(self.sessions.of(body(2, number), 11)[1])
        self.refused(errors.FETCH_SESSION_ID_NOT_FOUND, 1, number + 1)
        self.refused(errors.FETCH_SESSION_TOPIC_ID_ERROR, 3, number, version=13)

    def test_whose_it_is(self) -> None:
        """If this failed, a client that guesses a session's number would get the records of somebody else."""
        number = self.begin(a=[0])
        for epoch in (1, 0, -1):
            with contextlib.suppress(SessionError):
                self.assertFalse(self.sessions.of(body(epoch, number), 11, "User:eve")[1])
        self.assertTrue(self.sessions.of(body(1, number), 11)[1])

    def test_added_changed_forgotten(self) -> None:
        """If this failed, a consumer would keep getting partitions that it has removed,
        or never get those that it has added."""
        number = self.begin(a=[0, 1])
        more = body(1, number, {"a": [1], "b": [0]}, forgotten={"a": [0, 7]})
        more["topics"][0]["partitions"][0]["fetch_offset"] = 9
        session, _ = self.sessions.of(more, 11)
        assert session is not None
        kept = {
            (key, n): part.asked["fetch_offset"]
            for key, topic in session.topics.items()
            for n, part in topic.partitions.items()
        }
        self.assertEqual(kept, {("a", 1): 9, ("b", 0): 0})
        self.assertEqual((session.size, self.sessions.size), (2, 2))

    def test_the_last_partition_gone(self) -> None:
        """If this failed, a session without partitions would wait indefinitely."""
        number = self.begin(a=[0])
        gone = body(1, number, forgotten={"a": [0], "unheard": [0]})
        self.assertEqual(self.sessions.of(gone, 11)[0], None)
        self.assertEqual((len(self.sessions), self.sessions.size), (0, 0))

    def test_a_session_is_closed_and_recreated(self) -> None:
        """If this fails, every reconnect of a consumer leaves a session behind."""
        number = self.begin(a=[0, 1, 2])
        again, _ = self.sessions.of(body(0, number, {"a": [0]}), 11)
        assert again is not None
        self.assertNotEqual(again.id, number)
        self.assertEqual((len(self.sessions), self.sessions.size), (1, 1))
        self.assertEqual(self.sessions.of(body(-1, again.id, {"a": [0]}), 11), (None, False))
        self.assertEqual((len(self.sessions), self.sessions.size), (0, 0))

    def test_no_place(self) -> None:
        """If this fails, clients that come and go make the node grow (sarama and Burrow did)."""
        first, second = self.begin(a=[0]), self.begin(a=[0])
        self.assertEqual(self.begin(a=[0]), 0)
        self.clock.advance(EVICTION_S + 1)
        self.assertTrue(self.sessions.of(body(1, second), 11)[1])
        self.assertNotEqual(self.begin(a=[0]), 0)
        self.refused(errors.FETCH_SESSION_ID_NOT_FOUND, 1, first)
        self.assertEqual((len(self.sessions), self.sessions.evicted), (2, 1))

    def test_larger_ones_go_before_old_ones(self) -> None:
        """If this fails, a consumer of many partitions names them all, every time, because one of few came first."""
        numbers = [self.begin(a=[0]), self.begin(a=[0, 1])]
        self.clock.advance(EVICTION_S / 2 + 1)
        for epoch in (1, 2):
            for number in numbers:
                self.sessions.of(body(epoch, number), 11)
            self.clock.advance(EVICTION_S / 2)
        self.assertEqual(self.begin(a=[0]), 0)
        self.assertNotEqual(self.begin(a=[0, 1, 2]), 0)
        self.refused(errors.FETCH_SESSION_ID_NOT_FOUND, 3, numbers[0])

    def test_partitions_are_bounded(self) -> None:
        """If this fails, two sessions of a million partitions each cost a gigabyte."""
        self.assertEqual(self.begin(a=list(range(11))), 0)
        number = self.begin(a=list(range(8)))
        self.assertEqual(self.begin(a=[0, 1, 2]), 0)
        self.refused(errors.FETCH_SESSION_ID_NOT_FOUND, 1, number, {"b": [0, 1, 2]})
        self.assertEqual((len(self.sessions), self.sessions.size), (0, 0))


class ShareSessionTests(SynchronousTestCase):
    def test_only_the_current_connection_or_a_limit_ends_a_session(self) -> None:
        """If this failed, a member would lose its jobs when its former connection closes, or sessions be unbounded."""
        ended, key = [], MemberKey("g", "m")
        sessions = ShareSessions(ended.append, max_sessions=1, max_partitions=1)
        old, new = (sessions.begin(key, SimpleNamespace(at_close=set())) for _ in range(2))
        self.assertEqual((sessions.is_open(old), old.connection.at_close, ended), (False, set(), []))
        self.assertRaises(CallRefused, sessions.begin, MemberKey("h", "m"), new.connection)
        topics = [{"topic_id": name, "partitions": [{"partition_index": 0}]} for name in (b"a", b"b")]
        sessions.update(new, topics[:1], [])
        self.assertRaises(CallRefused, sessions.update, new, topics, [])
        self.assertEqual(ended, [key])
