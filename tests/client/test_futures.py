"""The futures of `publish_later`, which create their locks only when they are needed."""

import asyncio
import gc
import sys
import threading
from concurrent import futures

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.loop import Loop
from nebula.client.core.producing.outputs import unread_failures
from nebula.client.futures import FutureOutcomes, FutureRecord
from nebula.errors.client import DeliveryTimeout

TIER = "quick"

RESULT = {"partition": 1, "offset": 7}


class FutureTests(SynchronousTestCase):
    def setUp(self):
        self.loop, self.failed = Loop(0.0), []
        self.outcomes = FutureOutcomes(self.loop, self.failed.append)

    def store(self, *records):
        for record in records:
            record.stored(0, 1, 7)
        self.loop.run(0.0)

    def test_storing_creates_no_dictionary(self):
        """If this failed, each record would cost an allocation of a `__dict__`."""
        records = [FutureRecord(self.outcomes) for _ in range(100)]
        self.store(*records)
        self.assertEqual([record.future.result(0) for record in records], [RESULT] * 100)
        self.assertCountEqual(gc.get_referents(records[0].future), [1, 7, None, type(records[0].future)])

    def test_a_record_behaves_as_a_plain_future_whenever_it_is_first_used(self):
        """If this failed, a program would see a stored record as pending, or miss its callback."""
        uses = [
            lambda future: future.done(),
            lambda future: future.cancel(),
            lambda future: future.add_done_callback(lambda done: seen.append(done.cancelled())),
            lambda future: len(futures.wait([future], 0).done),
            lambda future: repr(future).split()[3],
        ]
        for use in uses:
            for is_early in (False, True):
                record, plain, traces = FutureRecord(self.outcomes), futures.Future(), []
                for future in (record.future, plain):
                    seen = [use(future)] if is_early else []
                    if future is not plain:
                        self.store(record)
                    elif not plain.cancelled():
                        plain.set_result(RESULT)
                    else:
                        plain.set_running_or_notify_cancel()
                    seen.append(use(future))
                    traces.append((seen, future.cancelled() or (future.result(0), future.exception(0))))
                self.assertEqual(*traces)

    def test_a_result_that_is_only_read_needs_no_lock(self):
        """If this failed, `publish_later` would take twice the CPU."""
        record = FutureRecord(self.outcomes)
        future, seen = record.future, []
        future.add_done_callback(lambda done: seen.append((done.done(), done.cancelled(), done.exception())))
        self.store(record)
        self.assertEqual((future.result(), seen), (RESULT, [(True, False, None)]))
        self.assertEqual(vars(future).keys() & vars(futures.Future()), set())

    def test_each_way_to_get_the_exception_reads_it(self):
        """If this failed, `close` would raise an error that the program has caught, or miss one that it has not."""

        async def wrapped(future):
            await asyncio.gather(asyncio.wrap_future(future), return_exceptions=True)

        for use, is_read in (
            (lambda future: asyncio.run(wrapped(future)), True),
            (futures.Future.exception, True),
            (lambda future: futures.wait([future]), False),
            (repr, False),
        ):
            record = FutureRecord(self.outcomes)
            record.failed(0, DeliveryTimeout())
            self.store()
            use(record.future)
            self.assertEqual(record.future.is_read, is_read)

    def test_callbacks_run_once_in_order_for_each_outcome(self):
        """If this failed, a callback would miss a failure or a cancellation, or its exception would stop the others."""
        for end in (self.store, lambda it: it.failed(0, DeliveryTimeout()), lambda it: it.future.cancel()):
            record, seen = FutureRecord(self.outcomes), []
            record.future.add_done_callback(lambda _done: 1 / 0)
            record.future.add_done_callback(lambda _done: seen.append(1))
            self.assertRaises(TimeoutError, record.future.result, 0)
            record.future.add_done_callback(lambda _done: seen.append(2))
            with self.assertLogs("concurrent.futures"):
                end(record)
                self.store()
            self.assertEqual(seen, [1, 2])

    def test_only_an_error_that_nobody_has_read_is_reported(self):
        """If this failed, a record would be lost in silence, or the log would report what the program has handled."""
        uses = {
            "nothing": lambda future: None,
            "a callback": lambda future: future.add_done_callback(lambda _done: None),
            "a wait that times out": lambda future: self.assertRaises(TimeoutError, future.result, 0),
            "a callback that reads": lambda future: future.add_done_callback(lambda done: done.exception()),
            "cancelling": lambda future: future.cancel(),
        }
        records = {name: FutureRecord(self.outcomes) for name in uses}
        for name, record in records.items():
            uses[name](record.future)
            record.failed(0, DeliveryTimeout(name))
        self.store()
        self.assertEqual([each.error.text for each in unread_failures(self.failed)], list(uses)[:3])

    def test_waiting_races_with_storing(self):
        """If this failed, a thread that begins to wait just as its record is stored would wait indefinitely."""
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-6)
        records, called = [FutureRecord(self.outcomes) for _ in range(3000)], []
        thread = threading.Thread(target=lambda: [self.store(record) for record in records])
        thread.start()
        for record in reversed(records):
            record.future.add_done_callback(called.append)
        self.assertEqual(futures.wait([record.future for record in records], 30).not_done, set())
        thread.join()
        self.assertEqual(len(called), len(records))
