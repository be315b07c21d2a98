"""The end of each delivery from a task queue, and the start and cancellation of prefetched tasks."""

import select
from types import SimpleNamespace
from unittest.mock import Mock

from celery.exceptions import TaskRevokedError
from celery.signals import task_received, worker_init
from celery.worker import state
from celery.worker.consumer.mingle import Mingle

from nebula.celery import requests, transport
from nebula.celery.task_queues import MAX_BUFFERED_S, PrefetchSlots
from nebula.errors.client import NotAuthorised, TimedOut
from tests.celery.memory_client import TransportCase

TIER = "quick"


class WorkerCase(TransportCase):
    def setUp(self):
        super().setUp()
        self.consume("q")
        self.feed = self.client.feeds["celery.q"]
        self.acknowledgements = self.feed.acknowledgements

    def deliver(self, count):
        for number in range(count):
            self.send_task(str(number))
        self.drain()
        return self.received[-count:]


class AcknowledgementTests(WorkerCase):
    def test_each_message_is_settled_once_as_celery_says(self):
        """If this failed, a task would be lost, run again, or become a dead letter without reason."""
        first, second, third, _fourth = self.deliver(4)
        self.assertEqual(self.acknowledgements, [])
        second.ack()
        first.reject()
        third.requeue()
        self.channel.basic_ack(third.delivery_tag, multiple=True)
        self.channel.basic_recover()
        self.assertEqual(self.acknowledgements, [(1, "accept"), (0, "reject"), (2, "requeue"), (3, "return")])

    def test_multiple_acknowledges_up_to_its_tag(self):
        """If this failed, a later task would be acknowledged before it has run."""
        self.deliver(3)[1].ack(multiple=True)
        self.assertEqual(self.acknowledgements, [(0, "accept"), (1, "accept")])

    def test_no_ack_accepts_at_delivery(self):
        """If this failed, a consumer without acknowledgements would keep its messages locked."""
        self.consume("other", no_ack=True)
        self.send("a", "other")
        self.assertEqual((self.drain(), self.client.feeds["celery.other"].acknowledgements), (["a"], [(0, "accept")]))

    def test_invalid_records_are_rejected(self):
        """If this failed, a foreign record would stop the worker, or vanish without a dead letter."""
        for value in (None, "{", "{}"):
            self.client.publish("celery.q", None, value)
        self.send("valid")
        self.assertEqual((self.drain(), len(self.logged)), (["valid"], 3))
        self.assertEqual(self.acknowledgements, [(offset, "reject") for offset in range(3)])

    def test_expired_messages_are_dropped(self):
        """If this failed, a message would be dropped early, or Celery could not report an expired task."""
        for headers in ({}, {"task": "add"}, {"expires": "2001"}):
            self.send("expired", expiration=1.999, headers=headers)
        self.send("at the limit", expiration=2)
        self.send("reported", expiration=1, headers={"task": "add", "expires": "2001"})
        self.send("unlimited")
        self.time.sleep(2)
        self.assertEqual(self.drain(), ["at the limit", "reported", "unlimited"])
        self.assertEqual(self.acknowledgements, [(offset, "accept") for offset in range(3)])

    def test_closing_returns_messages_and_leaves_the_group(self):
        """If this failed, a stopping worker would lose its prefetched tasks or its last acknowledgements."""
        self.deliver(1)
        self.channel.close()
        self.assertEqual((self.acknowledgements, self.feed.has_left), ([(0, "return")], True))

    def test_a_forked_child_leaves_messages_to_its_parent(self):
        """If this failed, the exit of a pool's process would release the tasks of the whole worker."""
        self.deliver(1)
        self.connection.register_with_event_loop(loop := Mock())
        self.patch(transport, "os", SimpleNamespace(getpid=lambda: -1))
        self.connection.close()
        loop.remove.assert_not_called()
        self.assertEqual((self.acknowledgements, self.feed.is_stopped), ([], False))

    def test_cancelling_stops_one_consumer(self):
        """If this failed, `cancel_consumer` would stop another queue, or none."""
        self.consume("a", "b")
        self.channel.basic_cancel("a")
        for queue in "ab":
            self.send(queue, queue)
        stopped = [name for name, feed in self.client.feeds.items() if feed.is_stopped]
        self.assertEqual((self.drain(), stopped), (["b"], ["celery.a"]))

    def test_untaken_tasks_go_back(self):
        """If this failed, a blocked worker would keep tasks from the others."""
        self.deliver(1)
        for body in ("old", "new"):
            self.send(body)
            self.client.timers.advance(MAX_BUFFERED_S / 2)
        self.feed.pump_soon()
        self.assertEqual((self.acknowledgements, self.channel._slots.is_stalled), ([(1, "return")], True))
        self.assertEqual((self.drain(), self.channel._slots.is_stalled), (["new"], False))

    def test_the_event_loop_delivers_within_the_prefetch_count(self):
        """If this failed, a worker would take too many tasks, or stay idle although one is ready."""
        readers = {}

        def delivered():
            for ready in select.select(list(readers), [], [], 0)[0]:
                readers[ready]()
            return len(self.received)

        self.channel.basic_qos(prefetch_count=2)
        self.connection.register_with_event_loop(SimpleNamespace(add_reader=readers.setdefault, remove=readers.pop))
        self.assertEqual(delivered(), 0)
        for body in "abcde":
            self.send(body)
        self.assertEqual(delivered(), 2)
        self.received[0].ack()
        self.assertEqual(delivered(), 3)
        self.channel.basic_qos(prefetch_count=3)
        self.assertEqual(delivered(), 4)
        self.feed.error = TimedOut()
        self.feed.end.callback(None)
        self.assertRaises(ConnectionError, delivered)
        self.connection.close()
        self.assertEqual(readers, {})

    def test_draining_reports_timeouts_and_errors(self):
        """If this failed, a worker that cannot read its queue would seem idle."""
        self.send("a")
        self.connection.drain_events(timeout=0)
        for error, expected in ((None, TimeoutError), (TimedOut(), ConnectionError), (NotAuthorised(), NotAuthorised)):
            self.feed.error = error
            self.assertRaises(expected, self.connection.drain_events, timeout=0)

    def test_basic_get_waits_only_for_messages_of_other_consumers(self):
        """If this failed, `basic_get` would call a queue empty too early, or wait 10 s for its own messages."""
        self.send("a", "other")
        started_at, message = self.time.now, self.channel.basic_get("other")
        self.assertIsNone(self.channel.basic_get("other"))
        self.assertLess(self.time.now - started_at, 1)
        message.requeue()
        self.assertIsNone(self.channel.basic_get("other"))
        self.assertApproximates(self.time.now - started_at, 10, 1)

    def test_closing_leaves_the_groups_of_all_queues(self):
        """If this failed, tasks of a second queue, or those of basic_get, would stay locked."""
        self.consume("a")
        for queue in "qab":
            self.send(queue, queue)
        self.drain()
        self.channel.basic_get("b")
        self.channel.close()
        observed = [(feed.acknowledgements, feed.has_left) for feed in self.client.feeds.values()]
        self.assertEqual(observed, [([(0, "return")], True)] * 3)

    def test_basic_get_accepts_only_with_no_ack(self):
        """If this failed, a message of basic_get would be lost in a crash, or be delivered twice."""
        for no_ack in (False, True):
            self.send("a", "other")
            self.channel.basic_get("other", no_ack)
        self.assertEqual(self.client.feeds["celery.other"].acknowledgements, [(1, "accept")])

    def test_interruption_affects_only_its_task(self):
        """If this failed, an interrupted task would be rejected permanently, or a finished one would run again."""
        interrupted, finished = self.deliver(2)
        self.channel.interrupt(interrupted.delivery_tag)
        finished.ack()
        interrupted.reject()
        self.assertEqual(self.acknowledgements, [(1, "accept"), (0, "return")])

    def test_each_delivery_has_its_own_tag(self):
        """If this failed, acknowledging a message would accept its unfinished copy in another queue."""
        for queue in "qa":
            self.declare(queue, "x", key="k")
        self.send_task("1", "k", "x")
        self.drain()
        self.channel.basic_get("a")
        self.received[0].ack()
        self.assertEqual([feed.acknowledgements for feed in self.client.feeds.values()], [[(0, "accept")], []])


class TaskRequest:
    """Celery's request. Its cancellation acknowledges the task, as with the pools solo and gevent."""

    def __init__(self, message, acks_late, reject_on_worker_lost):
        self.id, self.message = "1", message
        self.task = SimpleNamespace(acks_late=acks_late, reject_on_worker_lost=reject_on_worker_lost)

    def on_accepted(self, argument):
        return argument

    execute_using_pool = on_accepted

    def cancel(self):
        self.message.ack()


class GreenletExit(BaseException):
    """Stands for the exception of the package greenlet."""


class PoolTests(WorkerCase):
    POOLS = "prefork", "thread", "solo", "gevent"

    def setUp(self):
        super().setUp()
        modules = {"greenlet": SimpleNamespace(GreenletExit=GreenletExit), state.__name__: state}
        self.patch(requests, "import_module", modules.get)

    def receive(self, pool, acks_late, reject_on_worker_lost=None):
        """Prefetch a task, and return the method with which the pool starts it."""
        self.acknowledgements.clear()
        self.request = TaskRequest(*self.deliver(1), acks_late, reject_on_worker_lost)
        pool_class = type("Pool", (), {"__module__": f"celery.concurrency.{pool}", "is_green": pool == "gevent"})
        task_received.send(Mock(pool=pool_class()), request=self.request)
        return self.request.execute_using_pool if pool == "prefork" else self.request.on_accepted

    def outcomes(self):
        return [acknowledgement for _offset, acknowledgement in self.acknowledgements]

    def test_early_acknowledgement_at_the_start(self):
        """If this failed, a crash would lose a task with `acks_late`, or repeat one without it."""
        for pool in self.POOLS:
            for acks_late in (False, True):
                start = self.receive(pool, acks_late)
                self.assertEqual((self.outcomes(), start("started")), ([], "started"))
                self.assertEqual(self.outcomes(), [] if acks_late or pool == "prefork" else ["accept"])

    def test_a_lost_process_returns_its_task_by_default(self):
        """If this failed, the OOM killer would lose a task with `acks_late`, or an application could not opt out."""
        for acks_late, configured, effective in (True, None, True), (True, False, False), (False, None, None):
            self.receive("prefork", acks_late, configured)
            self.assertIs(self.request.task.reject_on_worker_lost, effective)

    def test_a_prefetched_task_counts_as_started_only_at_its_start(self):
        """If this failed, a task that never ran would be marked as redelivered."""
        start, [item] = self.receive("prefork", True), self.feed.backlog.taken()
        self.assertEqual((item.has_started, start("started"), item.has_started), (False, "started", True))

    def test_a_task_without_its_lock_does_not_start(self):
        """If this failed, two workers would run one task, or none would run one that is already acknowledged."""
        self.feed.has_locks = False
        for pool in self.POOLS:
            start = self.receive(pool, False)
            state.task_reserved(self.request)
            self.assertRaises(GreenletExit if pool == "gevent" else TaskRevokedError, start, None)
            self.assertEqual(self.outcomes(), ["return"])
            self.assertNotIn(self.request, state.reserved_requests)
        start = self.receive("prefork", False)
        self.request.message.ack()
        self.assertEqual(start("started"), "started")

    def test_a_stopping_worker_starts_nothing(self):
        """If this failed, a stopping worker would acknowledge its prefetched tasks. The flags are exit statuses."""
        for flag in ("should_stop", "should_terminate"):
            self.patch(state, flag, 0)
            self.assertRaises(TaskRevokedError, self.receive("solo", False), None)
            self.assertEqual(self.outcomes(), [])
            setattr(state, flag, False)
            self.assertEqual(self.receive("solo", False)("started"), "started")

    def test_a_cancelled_task_returns_to_its_queue(self):
        """If this failed, a cold shutdown would lose a task in spite of `acks_late`."""
        for pool in self.POOLS:
            for acks_late in (False, True):
                self.receive(pool, acks_late)
                self.request.cancel()
                self.assertEqual(self.outcomes(), ["return" if acks_late and pool in ("solo", "gevent") else "accept"])

    def test_worker_start(self):
        """If this failed, a blocking task would lose its lock, or a new worker would run revoked tasks."""
        self.patch(PrefetchSlots, "may_block", False)
        self.patch(Mingle, "compatible_transports", set())
        prefork = type("Pool", (), {"__module__": "celery.concurrency.prefork"})
        for pool, may_block in (("solo", True), ("prefork", False), ("processes", False), (prefork, False)):
            worker_init.send(Mock(pool_cls=pool))
            self.assertEqual((PrefetchSlots.may_block, Mingle.compatible_transports), (may_block, {"nebula"}))
