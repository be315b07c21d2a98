"""The blocking client's pending records at exit, at a signal and after a fork, tested without a process."""

import signal
import threading
from types import SimpleNamespace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Settings, exits, session
from nebula.client.checked_calls import at_once
from nebula.client.core.client import Consume
from nebula.client.core.connections import apis
from nebula.client.core.connections.network import Address
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.iothread import GaveUp, IOThread
from nebula.errors import DeliveryUnknown, MadeBeforeFork, NotAuthorised, TransactionMisuse
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.scripted import SILENCE, ScriptedWorld, produced

TIER = "quick"


class SimulatedThread(ScriptedWorld):
    """A substitute for the I/O thread. Five simulated seconds follow each submitted call."""

    started, is_running = True, False

    def __init__(self, _tls, on_start):
        super().__init__(1)
        self.topic("stars")
        on_start()

    def submit(self, call, *args):
        self.loop.soon(call, *args)
        if not self.is_running:
            self.is_running = True
            self.run(5)
            self.is_running = False
        return True

    def stop(self):
        pass

    def leave_to_parent(self):
        return []


class ExitTests(SynchronousTestCase):
    def setUp(self):
        self.ends = []
        process = SimpleNamespace(getpid=lambda: 7, kill=lambda _pid, n: self.ends.append(n), _exit=self.ends.append)
        for name, value in (
            ("IOThread", SimulatedThread),
            ("os", process),
            ("signal", SimpleNamespace(signal=lambda _number, _handler: None, SIG_DFL=None)),
            ("_open", {}),
            ("_termination", SimpleNamespace(install=lambda: None, is_installed=True)),
            ("exit_with_failure", lambda: self.ends.append(1)),
            ("_signalled_process", 0),
        ):
            self.patch(session, name, value)
        self.patch(exits, "_losses", [])
        self.patch(threading, "Timer", mock.Mock())

    def start(self, *responses, **settings):
        """Publish a record, whose future is returned."""
        self.session = session.ClientSession([Address("node", 9001)], Settings(delivery_timeout=3, **settings), None)
        self.world, self.core = self.session.thread, self.session.core
        self.world.scripts[apis.PRODUCE] += responses
        target = self.session.target("stars")
        self.core.publisher.publish("stars", self.core.producer.prepared(None, "v"), target)
        return target.future

    def test_close_waits_for_the_stop_timeout(self):
        """If this failed, leaving a client's block would interrupt handlers that `stop_timeout` gives more time."""
        self.start()
        Coordinator(self.world)
        options, waits = SourceOptions(1, None, 1, stop_timeout=120), []
        self.world.result(self.core.loop.spawn(self.core.job_source(["stars"], 60, Consume(group="g"), options)))
        begin = self.session.begin_to_close
        self.patch(self.session, "begin_to_close", lambda seconds: waits.append(seconds) or begin(seconds))
        self.session.close(None)
        self.assertEqual(waits, [120 + self.core.settings.timeout])

    def test_records_are_sent_before_the_end(self):
        """If this failed, a program's last records would be lost, or SIGTERM would give the exit status 0."""
        for end in (session._end, lambda: self.session.close(None), lambda: session._stopped(signal.SIGTERM, None)):
            future = self.start()
            with self.assertNoLogs("nebula.client"):
                end()
            self.assertEqual((future.result(0)["offset"], self.core.cluster.closed), (0, True))
        self.assertEqual(self.ends, [signal.SIGTERM, 128 + signal.SIGTERM])

    def test_lost_records_fail_the_process(self):
        """If this failed, a program that ignores its futures would lose records in silence, or with status 0."""
        for end in (session._end, lambda: session._stopped(signal.SIGTERM, None)):
            for response, text in (
                (produced(errors.TOPIC_AUTHORIZATION_FAILED), "1 record not stored"),
                (SILENCE, "1 record not stored"),
            ):
                self.ends.clear()
                exits._losses.clear()
                self.start(response)
                with self.assertLogs("nebula.client", "ERROR") as logs:
                    end()
                self.assertIn(text, logs.output[0])
                self.assertIn("the exit status is 1", logs.output[-1])
                self.assertEqual(self.ends, [1])

    def test_a_failure_that_was_read_leaves_the_status(self):
        """If this failed, a program that has handled its errors would exit with status 1."""
        future = self.start(produced(errors.TOPIC_AUTHORIZATION_FAILED))
        self.world.run(1)
        self.assertIsInstance(future.exception(0), NotAuthorised)
        session._end()
        self.assertEqual(self.ends, [])

    def test_a_blocked_thread_fails_the_process(self):
        """If this failed, a callback that blocks the I/O thread would make the exit drop records with status 0."""
        self.start()
        self.world.submit = lambda *_call: True
        self.patch(session, "acquire", lambda _lock, _seconds: False)
        with self.assertLogs("nebula.client", "ERROR"):
            session._end()
        self.assertEqual(self.ends, [1])

    def test_a_signal_during_the_exit(self):
        """If this failed, the SIGTERM of a pool would end a process that is sending its last records."""
        future, begin, stored_at_signal = self.start(), self.session.begin_to_close, []

        def interrupted(seconds):
            self.session.begin_to_close = begin
            session._stopped(signal.SIGTERM, None)
            stored_at_signal.append(future.done())
            return begin(seconds)

        self.session.begin_to_close = interrupted
        session._end()
        self.assertEqual(stored_at_signal, [True])

    def test_a_child_does_not_fail_for_its_parent(self):
        """If this failed, one lost record would fail each process that is forked later."""
        self.start(produced(errors.TOPIC_AUTHORIZATION_FAILED))
        with self.assertLogs("nebula.client", "ERROR"):
            self.session.close(None)
            self.session.check_lost_at_exit()
            self.assertTrue(exits.report_losses())
        self.patch(exits, "os", session.os)
        self.assertFalse(exits.report_losses())

    def test_transaction_reports_its_own_records(self):
        """If this failed, a record outside any transaction would be lost in silence, or others reported twice."""
        self.start(transactional_id="t").cancel()
        with self.assertLogs("nebula.client", "ERROR") as logs:
            for error in (TransactionMisuse(), NotAuthorised()):
                self.session.target("stars").failed(0, error)
            self.session.log_lost()
        self.assertEqual(["TransactionMisuse" in line for line in logs.output], [True])

    def test_first_signal_only_stops_workers(self):
        """If this failed, SIGTERM would interrupt handlers, or the program would never end."""
        self.start()
        Coordinator(self.world)
        source = self.world.call(
            self.core.job_source(
                ["stars"], 200, Consume(group="g"), SourceOptions(1, None, 1, 1, schedule=self.session.schedule)
            )
        )
        threads = []

        def thread(target, **_options):
            return SimpleNamespace(start=lambda: threads.append(target))

        self.patch(session, "threading", SimpleNamespace(Thread=thread))
        self.patch(session, "STOPPED_S", 0)
        session._stopped(signal.SIGTERM, None)
        self.assertEqual((source.is_over, self.core.cluster.closed, self.ends), (True, False, []))
        threads[0]()
        self.assertEqual(self.ends, [signal.SIGTERM])

    def test_child_leaves_pending_records_to_its_parent(self):
        """If this failed, a fork would store a record twice, or the child would wait for it indefinitely."""
        future = self.start()
        self.session.leave_to_parent(between_turns=True)
        self.assertIsInstance(future.exception(0), MadeBeforeFork)
        self.assertIsNot(self.session.live.core, self.core)

    def test_child_does_not_fence_its_parent(self):
        """If this failed, a forked process would take over the transactional ID."""
        self.start(transactional_id="t").cancel()
        self.session.leave_to_parent(between_turns=True)
        self.assertRaises(MadeBeforeFork, self.session.live.core.producer.transactions.check)

    def test_every_client_is_flushed_and_counted(self):
        """If this failed, the records of a second client would be lost at the exit, or be missing in the log."""
        lost, stored, also_lost = self.start(SILENCE), self.start(), self.start(SILENCE)
        lost.cancel()
        also_lost.cancel()
        with self.assertLogs("nebula.client", "ERROR") as logs:
            session._end()
        self.assertEqual(stored.result(0)["offset"], 0)
        self.assertIn("acknowledgement of 2 records", logs.output[-1])

    def test_unresponsive_thread_leaves_a_record_in_doubt(self):
        """If this failed, a blocking publish would report success or a certain failure without knowing either."""

        def wait(*_arguments):
            raise GaveUp

        self.start()
        self.world.wait = wait
        self.assertRaises(DeliveryUnknown, at_once, self.session.published(mock.Mock(), 1))

    def test_second_signal_waits_for_a_stopping_worker(self):
        """If this failed, a SIGTERM that a wrapper repeats would interrupt the running handlers."""
        self.start()
        Coordinator(self.world)
        source = self.world.call(self.core.job_source(["stars"], 200, Consume(group="g"), SourceOptions(1, None, 1, 1)))
        self.patch(session, "_signalled_process", session.os.getpid())
        source.stop()
        session._stopped(signal.SIGTERM, None)
        self.assertEqual(self.ends, [])
        self.world.call(source.ended())
        session._stopped(signal.SIGTERM, None)
        self.assertEqual(self.ends, [signal.SIGTERM, 128 + signal.SIGTERM])

    def test_a_fork_beside_a_client_whose_thread_has_ended(self):
        """If this failed, the child would use the connections of the other clients, and wait for their threads."""
        thread = IOThread(None, lambda: None)
        thread.submit(lambda: None)
        thread.stop()
        self.assertEqual(thread.leave_to_parent(), [])
        sessions = [mock.Mock(), mock.Mock(**{"leave_to_parent.side_effect": ValueError}), mock.Mock()]
        session._open.update(dict.fromkeys(sessions))
        self.assertRaises(ValueError, session._after_fork_in_child)
        self.assertEqual([session.leave_to_parent.call_count for session in sessions], [1, 1, 1])

    def test_the_start_of_the_thread_is_no_fork(self):
        """If this failed, a client's first call could close its connections, and fail with `ClientClosed`."""
        self.start().cancel()
        self.session._process, process = 0, session.os.getpid()

        def getpid():  # another thread finishes the start while this one compares the IDs
            self.session._process = process
            return process

        session.os.getpid = getpid
        self.assertIs(self.session.live, self.session)

    def test_a_fork_without_hooks(self):
        """If this failed, a child of uWSGI would wait for its parent's thread, in a publish or at its exit."""
        future = self.start()
        session.os.getpid = lambda: 8
        session._end()
        self.assertFalse(future.done())
        self.assertIsNot(self.session.live.core, self.core)
        self.assertEqual(list(session._open), [self.session.live])
        future.cancel()

    def test_second_signal_does_not_wait_for_later_workers(self):
        """If this failed, a program that calls `run` in a loop would ignore every SIGTERM."""
        self.start()
        Coordinator(self.world)
        self.world.call(self.core.job_source(["stars"], 200, Consume(group="g"), SourceOptions(1, None, 1, 1)))
        self.patch(session, "_signalled_process", session.os.getpid())
        session._stopped(signal.SIGTERM, None)
        self.assertEqual(self.ends, [signal.SIGTERM, 128 + signal.SIGTERM])
