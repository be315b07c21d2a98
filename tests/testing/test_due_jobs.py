"""`Broker.run_due_jobs`, and the test broker under gevent."""

import subprocess
import sys
import threading
import time
from contextvars import ContextVar
from datetime import timedelta

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import GiveUp, Retry
from nebula.errors import InvalidArgument
from nebula.testing import Broker, ExternalBroker

TIER = "gate"
ALSO_TESTS = ("client",)

UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
from nebula.testing import Broker
with Broker() as broker:
    broker.client().publish("mails", None, "to ada")
    print([job.text() for job in broker.run_due_jobs(len, "mails", group="g")])
"""


class DueJobTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()

    def attempts(self, handler, **options):
        return [(job.text(), job.attempt) for job in self.broker.run_due_jobs(handler, "mails", group="g", **options)]

    def test_due_jobs_run_in_the_callers_thread_and_context(self):
        """If this failed, a handler would not see the test's transaction, or a job would run early, twice or never."""
        transaction, seen = ContextVar("transaction"), set()
        self.addCleanup(transaction.reset, transaction.set("open"))

        def handle(job):
            seen.add((threading.current_thread(), transaction.get()))
            if job.text() == "first":
                self.client.publish("mails", None, "follow-up")

        self.assertEqual(self.attempts(handle), [])
        self.client.publish("mails", None, "first")
        self.client.publish("mails", None, "tomorrow", at=timedelta(days=1))
        self.assertEqual((self.attempts(handle), self.attempts(handle)), ([("first", 1), ("follow-up", 1)], []))
        self.broker.advance(days=1)
        self.assertEqual((self.attempts(handle), seen), ([("tomorrow", 1)], {(threading.current_thread(), "open")}))

    def test_an_exception_fails_the_test(self):
        """If this failed, a test would pass although its handler has a bug."""
        self.client.publish("mails", None, "a")
        self.assertRaises(ZeroDivisionError, self.attempts, lambda _job: 1 / 0)
        self.assertEqual(self.attempts(len), [("a", 2)])
        self.assertRaises(InvalidArgument, self.attempts, None)
        self.assertRaises(ValueError, self.attempts, len, timeout="1m")

    def test_each_call_makes_one_attempt(self):
        """If this failed, the attempts that a test sees would depend on the speed of its machine."""
        errors, letters = [OSError(), Retry(0), GiveUp()], []

        def handle(job):
            if job.text() == "slow":
                time.sleep(1)  # the other job's retry arrives meanwhile
            else:
                self.client.publish("mails", None, "slow")
                raise errors.pop(0)

        self.client.publish("mails", None, "a")
        for attempt in (1, 2, 3):
            found = self.attempts(handle, raise_errors=attempt > 1, on_dead_letter=lambda *args: letters.append(args))
            self.assertEqual((found, len(letters)), ([("a", attempt), ("slow", 1)], attempt == 3))
            self.broker.advance(minutes=1)

    def test_jobs_that_another_worker_holds(self):
        """If this failed, a test would continue although a due job has not run, or wait indefinitely."""
        self.client.publish("mails", None, "a")
        with self.client.consume("mails", group="g", protocol="share") as jobs:
            next(jobs)
            self.assertRaisesRegex(AssertionError, "Another worker", self.attempts, len, timeout=0.5)
        external = ExternalBroker(self.broker.bootstrap)
        self.assertEqual([job.text() for job in external.run_due_jobs(len, "mails", group="g")], ["a"])


class GeventTests(SynchronousTestCase):
    def test_a_broker_starts_after_monkey_patching(self):
        """If this failed, an application that uses gevent could not use the fixture."""
        output = subprocess.check_output([sys.executable, "-c", UNDER_GEVENT], text=True, timeout=120)
        self.assertEqual(output, "['to ada']\n")
