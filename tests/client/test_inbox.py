"""Records of `publish_later` have the same outcomes in an inbox as when the core gets them one by one."""

import contextlib
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from itertools import count
from unittest import mock
from uuid import UUID

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient, blocking, inbox, session
from nebula.client.core.producing.outputs import SCOPE, OutputScope
from nebula.client.host import ClientHost
from nebula.errors import ClientClosed, ClientError, MadeBeforeFork
from nebula.records.record import read_records
from nebula.wire import errors
from tests.client.server import Server
from tests.support.apis import Api
from tests.support.work import calls_made

TIER = "quick"
Topic = StrEnum("Topic", ["one"])


class InboxTests(SynchronousTestCase):
    def start(self, **settings):
        self.server = Server()
        self.addCleanup(self.server.close)
        self.world = self.server.world
        for name in ("one", "new", "denied"):
            self.world.topic(name)
        self.client = NebulaClient(self.server.address, retry_first=0.001, topic_wait=0, **settings)
        self.addCleanup(self.client.close, 0)
        self.client._core.loop.on_error = self.world.bugs.append
        self.addCleanup(self.assertEqual, self.world.bugs, [])
        for name in ("one", "stars", "denied"):
            self.client.publish(name, "first", "first")
        self.host = self.client._host

    @contextlib.contextmanager
    def paused_core(self):
        """Keep the I/O thread between two iterations, so that records gather in an inbox."""
        with self.host.thread.turn:
            yield

    def later(self, value):
        return self.client.publish_later("one", None, value)

    def stored(self):
        return self.world.logs["one", 0].values()[1:]

    def run_program(self, seed, has_inbox):
        """Publish random records, of which some fail, while responses are lost. Returns the outcomes and the logs."""
        rng, requests, futures = random.Random(seed), count(1), []
        self.start(batch_bytes=400, buffer_bytes=1000 if seed % 2 else 1 << 20)
        if not has_inbox:
            self.host.publish_later = ClientHost.publish_later.__get__(self.host)
        lost = (3, 11) if seed < 2 else ()
        if not lost:  # after a lost response, the error would depend on the batch that has the record
            self.world.logs["denied", 0].append = lambda _batch: (errors.TOPIC_AUTHORIZATION_FAILED, -1)
        self.server.mischief = lambda sock, request, _response: (
            request.api_key == Api.Produce and next(requests) in lost and not sock.close()
        )
        keys = b"", b"k", "é", UUID(int=1), 5
        options = {"headers": {"a": "b"}}, {"partition": 0}, {"timestamp_ms": 1 << 40}, {"headers": 1}, {}, {}
        with contextlib.nullcontext() if seed % 2 else self.paused_core():
            for number in range(200):
                topic = rng.choice(("one", "stars") * 5 + (Topic.one, "new", "denied", "missing"))
                key = rng.choice(keys) if topic == "stars" or rng.random() < seed / 4 else None
                value = rng.choice((b"%d" % number, bytes(500), str(number), {"n": number}, bytearray(3), None, 1.5))
                more = {"partition": 9} if number == 190 else rng.choice(options)
                futures.append(self.client.publish_later([] if number == 150 else topic, key, value, **more))
        self.assertRaises(ClientError, self.client.flush)
        self.assertEqual(self.host.core.producer.held, 0)
        logs = {
            tp: [(*record[2:], record.timestamp == 1 << 40) for batch in log.batches for record in read_records(batch)]
            for tp, log in self.world.logs.items()
        }
        return [type(future.exception()) if future.exception(0) else future.result() for future in futures], logs

    def test_same_outcomes(self):
        """If this failed, the inbox would lose, repeat, reorder or change a record, or report another result."""
        for seed in range(4):
            expected = self.run_program(seed, has_inbox=False)
            self.assertGreater(sum(isinstance(each, dict) for each in expected[0]), 80)
            self.assertEqual(self.run_program(seed, has_inbox=True), expected, seed)

    def test_partitions_and_batch_size(self):
        """If this failed, a key would have another partition than with `publish`, or batches the wrong size."""
        self.start(batch_bytes=1120)
        keys = [b"%d" % number for number in range(30)]
        with self.paused_core():
            futures = [(self.client.publish_later("stars", key, b""), self.later(bytes(100)))[0] for key in keys]
        expected = [self.client.publish("stars", key, "")["partition"] for key in keys]
        self.assertEqual([future.result(60)["partition"] for future in futures], expected)
        self.client.flush()
        self.assertEqual([len(read_records(batch)) for batch in self.world.logs["one", 0].batches], [1, 10, 10, 10])

    def test_cost(self):
        """If this failed, one record per call would have become slower."""
        self.start()
        SCOPE.set(OutputScope())  # an earlier test may have left a loop open in this thread
        for key in (None, b"k"):
            with self.paused_core():
                calls = calls_made(
                    lambda: [self.client.publish_later(topic, key, b"") for topic in ("one", "stars") * 500], "nebula"
                )
                calls += calls_made(self.host.inbox.take, "nebula")
            self.client.flush()
            self.assertLess(calls.total(), 1200, calls)

    def test_buffer_bound(self):
        """If this failed, a program would fill the memory while the I/O thread is busy."""
        self.start(buffer_bytes=1120)
        waits, run, futures = threading.Event(), self.host.run, []
        self.host.run = lambda *arguments: waits.set() or run(*arguments)

        def program():
            for number in range(30):
                futures.append(self.later(bytes(100)))
                if number == 4:
                    self.host.schedule(int)  # closes the inbox

        with ThreadPoolExecutor() as pool, self.paused_core():
            pool.submit(program)
            waits.wait(60)
            self.assertEqual(len(futures), 10)
        self.assertEqual([future.result(60)["offset"] for future in futures], list(range(1, 31)))

    def test_order_among_other_calls(self):
        """If this failed, a record would overtake an earlier call, such as the end of a transaction."""
        self.start()
        with self.paused_core():
            self.later(b"a")
            self.host.schedule(self.host.core.producer.publish, "one", None, b"b")
            self.later(b"c")
        self.client.close()
        self.assertEqual(self.stored(), [b"a", b"b", b"c"])
        self.assertIsInstance(self.later(b"d").exception(0), ClientClosed)

    def test_wrong_calls(self):
        """If this failed, an open inbox would accept a call with a wrong or a missing argument."""
        self.start()
        with self.paused_core():
            self.later(b"a")
            for arguments, extra in (
                ((), {}),
                (("one", b""), {}),
                (("one", None, b"", 0), {}),
                (("one", None, b""), {"x": 1}),
            ):
                self.assertRaises(TypeError, self.client.publish_later, *arguments, **extra)
        self.client.flush()
        self.assertEqual(self.stored(), [b"a"])

    def test_signal_at_each_line(self):
        """If this failed, a record would stay in an inbox that the core has emptied, or be lost after Ctrl-C."""
        self.start()
        turn, before = self.host.thread.turn, sys.gettrace()

        def trace(frame, event, _argument):
            if event == "line" and next(lines) == interrupted_line:
                turn.release()
                self.client.flush()
                turn.acquire()
                if raises:
                    raise KeyboardInterrupt
            return trace if frame.f_code.co_filename in (blocking.__file__, inbox.__file__) else None

        for raises, extra in ((False, {}), (False, {"at": None}), (True, {})):
            for interrupted_line in count():
                lines, known = count(), len(self.stored())
                with self.paused_core(), contextlib.suppress(KeyboardInterrupt):
                    self.later(b"a")
                    sys.settrace(trace)
                    self.client.publish_later("one", None, b"b", **extra)
                sys.settrace(before)
                self.later(b"c").result(60)
                self.assertIn(b"".join(self.stored()[known:]), (b"abc", b"ac") if raises else (b"abc",))
                if next(lines) <= interrupted_line:
                    break

    def test_fork_without_hooks(self):
        """If this failed, the records of a child of uWSGI would be lost in its copy of the open inbox."""
        self.start()
        with self.paused_core():
            self.later(b"parent")
            with mock.patch.dict(session._open, clear=True):  # hides the client from the hooks
                child = os.fork()
            if not child:
                try:
                    os._exit(self.later(b"child").result(20)["offset"])
                finally:
                    os._exit(0)
            self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 1)
        self.client.flush()
        self.assertEqual(self.stored(), [b"child", b"parent"])

    def test_child_fails_the_futures_of_its_parent(self):
        """If this failed, a child would wait indefinitely for a record in the inbox, or publish it again."""
        self.start()
        self.patch(session, "_own_sessions", list)
        self.host.thread.turn.acquire()
        futures = [self.later(b"a"), self.later(b"b")]
        session._paused.append(self.host)  # as if the fork had paused it just now
        if not (child := os.fork()):
            try:
                self.later(b"c").result(60)
                os._exit(not all(isinstance(future.exception(0), MadeBeforeFork) for future in futures))
            finally:
                os._exit(2)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.client.flush()
        self.assertEqual(sorted(self.stored()), [b"a", b"b", b"c"])
