"""The programs of a storm that share a queue: threads that write tasks, and threads that work on them."""

import logging
import time
from collections.abc import Callable
from random import Random
from threading import Event, Thread

from nebula.client import NebulaClient
from nebula.errors.client import ClientError
from nebula.testing.history.judge import Violation
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.storm.awaited import AwaitedClient, finished
from nebula.testing.storm.producers import DELIVERY_S
from nebula.testing.storm.queue_work import GROUP, TOPIC, GivesUp, drain_queue, make_queue, work_on_tasks
from nebula.testing.storm.world import StormContext

BURSTS = 1, 1, 3, 10
"""How many tasks are written at once."""
PAUSE_S = 0.5
"""The longest pause between two bursts, or before a worker rejoins."""
FINISH_S = 120.0
"""Seconds in which the workers of a healed cluster finish what is left."""
LAST_WORKER_TIMEOUT_S = 120.0
"""The timeout for the last worker to drain the queue. Workers that have exited may hold locks for a few seconds."""
log = logging.getLogger(__name__)


class TaskWriterThread(Thread):
    """Writes tasks, a few at a time."""

    def __init__(self, bootstrap: str, topic: str, tasks: RecordedTasks, rng: Random) -> None:
        super().__init__(name=f"writer of {topic}", daemon=True)
        self._topic = topic
        self.stop = Event()
        self._brokers = bootstrap
        self._tasks = tasks
        self._rng = rng

    def run(self) -> None:
        number = 0
        with NebulaClient.at(self._brokers) as client:
            while not self.stop.wait(self._rng.random() * PAUSE_S):
                count = self._rng.choice(BURSTS)
                names = [b"task %d" % each for each in range(number, number + count)]
                number += count
                self._tasks.sent(names)
                try:
                    client.publish_many(self._topic, [(name, b"") for name in names])
                    self._tasks.stored(names)
                except ClientError as error:
                    self._tasks.given_up(names)
                    log.warning("%d tasks from %d on: %s", count, number - count, error)


class TaskWorkerThread(Thread):
    """Works on tasks. Now and then it gives up in the middle, and comes back as another member."""

    def __init__(self, name: str, bootstrap: str, tasks: RecordedTasks, rng: Random) -> None:
        super().__init__(name=name, daemon=True)
        self.stop = Event()
        self._brokers = bootstrap
        self._tasks = tasks
        self._rng = rng
        self._until = 0.0

    def run(self) -> None:
        with NebulaClient.at(self._brokers) as client:
            while self._should_continue():
                try:
                    with client.consume(TOPIC, group=GROUP, protocol="share") as records:
                        finished(
                            work_on_tasks(AwaitedClient(records), self._tasks, self._should_continue, self._gives_up)
                        )
                except (ClientError, GivesUp) as why:
                    log.warning("%s leaves the queue: %s", self.name, why)
                time.sleep(self._rng.random() * PAUSE_S)

    def _should_continue(self) -> bool:
        """Whether to continue: the worker runs until time is up and no tasks are left."""
        if not self.stop.is_set():
            self._until = time.monotonic() + FINISH_S
            return True
        return self._tasks.open and time.monotonic() < self._until

    def _gives_up(self) -> bool:
        return not self.stop.is_set() and self._rng.random() < 0.05


class StormQueue:
    """The queue of a storm, with its writer and its workers."""

    def __init__(self, workers: int, bootstrap: str, rng: Callable[[str], Random]) -> None:
        self.tasks = RecordedTasks()
        self._writer = TaskWriterThread(bootstrap, TOPIC, self.tasks, rng("task writer"))
        names = [f"worker {number}" for number in range(workers)]
        self._workers = [TaskWorkerThread(name, bootstrap, self.tasks, rng(name)) for name in names]

    def begin(self, world: StormContext) -> None:
        """Make the queue, and use it from now on."""
        finished(make_queue(world))
        for thread in (self._writer, *self._workers):
            thread.start()

    def rest(self) -> list[Violation]:
        """Stop writing tasks, and let the workers finish. Return a violation for each thread that hangs."""
        self._writer.stop.set()
        self._writer.join(DELIVERY_S + 60)
        for worker in self._workers:
            worker.stop.set()
        for worker in self._workers:
            worker.join(FINISH_S + 60)
        threads = [thread for thread in (self._writer, *self._workers) if thread.is_alive()]
        return [Violation("program hangs", thread.name, "it did not end") for thread in threads]

    def judge(self, world: StormContext) -> list[Violation]:
        """Drain the queue as the last worker, and return the violations."""
        world.timeline.note(f"{len(self.tasks.tries)} tasks of the queue are checked")
        until = time.monotonic() + LAST_WORKER_TIMEOUT_S
        with world.client.consume(TOPIC, group=GROUP, protocol="share") as records:
            draining = drain_queue(world.admin, AwaitedClient(records), self.tasks, lambda: time.monotonic() < until)
            return finished(draining)
