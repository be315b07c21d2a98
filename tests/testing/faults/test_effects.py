"""The effect of each fault of a queue on a loop, on `run` and on Celery's transport."""

import contextlib
import sys
import threading
import time
from itertools import count
from pathlib import Path

from kombu import Connection, Queue
from twisted.trial.unittest import SynchronousTestCase

from nebula.celery import namespace
from nebula.errors import ClientError
from nebula.testing import Broker
from nebula.testing.processes import eventually

TIER = "gate"
ALSO_TESTS = ("celery",)

WORKER = """
import os, sys
from nebula import NebulaClient

def handle(job):
    with open(sys.argv[1], "a") as runs:
        runs.write("run ")

client = NebulaClient(os.environ["KAFKA_BOOTSTRAP_SERVERS"])
client.run(handle, "crashes", group="crashes", protocol="share")
"""


class QueueEffects:
    """A base class whose subclasses define `work`, which calls a handler for each job until it is stopped."""

    def setUp(self):
        self.broker = self.enterContext(Broker(offsets_partitions=1))
        self.client = self.broker.client(fetch_max_wait=0.05)
        self.numbers = count()

    def send(self, name):
        self.client.create_topic(name, 1)
        self.client.publish(name, None, "job")

    def starts(self, fault):
        """The times at which one job has started, and last the time at which the queue was finished."""
        name, times, stop = f"celery.q{next(self.numbers)}", [], threading.Event()
        self.send(name)
        fault(name)
        worker = threading.Thread(target=self.work, args=(name, lambda _job: times.append(time.monotonic()), stop))
        worker.start()
        try:
            self.broker.wait_until_consumed(name, name)
            eventually(
                "the client repeats a request whose response was lost", lambda: not self.broker._injector.pending
            )
        finally:
            stop.set()
            worker.join()
        self.broker.check_faults()
        return [*times, time.monotonic()]

    def test_faults(self):
        """If this failed, a fault would count as injected without its effect, or a job would stay unfinished."""
        broker = self.broker
        self.assertEqual(len(self.starts(broker.expire_lock)[:-1]), 2)
        self.assertEqual(len(self.starts(lambda name: broker.lose_ack(group=name))[:-1]), 1)
        self.assertEqual(len(self.starts(lambda name: broker.delay_response(0.3, group=name))[:-1]), 1)
        started, finished = self.starts(lambda name: broker.pause(0.3, group=name))
        self.assertGreater(finished - started, 0.3)
        self.assertEqual(len(self.starts(lambda name: broker.restart(group=name))[:-1]), 1)


class LoopTests(QueueEffects, SynchronousTestCase):
    def work(self, name, handle, stop):
        while not stop.is_set():
            with (
                contextlib.suppress(ClientError),
                self.client.consume(name, group=name, protocol="share", timeout=0.5) as jobs,
            ):
                for job in jobs:
                    handle(job)


class RunTests(QueueEffects, SynchronousTestCase):
    def work(self, name, handle, stop):
        self.client.run(handle, name, group=name, protocol="share", stop=stop)

    def test_crash(self):
        """If this failed, a worker that is killed before its acknowledgement would not get its job again."""
        runs = Path(self.mktemp()).absolute()
        self.send("crashes")
        self.broker.crash(group="crashes")
        application = self.broker.start_application([sys.executable, "-c", WORKER, str(runs)])
        self.broker.wait_until_consumed("crashes", "crashes")
        application.stop()
        self.assertEqual(runs.read_text().split(), ["run", "run"])


class CeleryTests(QueueEffects, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.patch(namespace, "_namespaces", {})
        options = {"client": {"fetch_max_wait": 0.05}}
        self.connection = self.enterContext(Connection(f"nebula://{self.broker.bootstrap}", transport_options=options))
        self.addCleanup(self.connection.transport.namespace.client.close)

    def send(self, name):
        self.connection.Producer().publish("job", name.removeprefix("celery."))

    def work(self, name, handle, stop):
        callbacks = [lambda _body, task: (handle(task), task.ack())]
        with self.connection.Consumer([Queue(name.removeprefix("celery."))], callbacks=callbacks):
            while not stop.is_set():
                with contextlib.suppress(TimeoutError):
                    self.connection.drain_events(timeout=0.05)
