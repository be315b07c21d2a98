"""The Twisted client in an application: its services, and the reactor's shutdown."""

from twisted.application.service import Service
from twisted.internet.defer import Deferred, ensureDeferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import TRANSACTION_GRACE_S
from nebula.client.core.connections import apis
from nebula.client.services import ClientMultiService, WorkerService
from nebula.errors import ClientClosed, ClientError, DeliveryUnknown, InvalidArgument
from tests.client.scripted import ScriptedCase
from tests.client.scripted_queue import ManualHandler
from tests.client.test_deferred import Memory
from tests.client.test_worker_outcomes import GroupCase, raising
from tests.client.transactor import Transactor

TIER = "quick"


class WorkerServiceTests(GroupCase):
    def start(self, handler, **options):
        service = WorkerService(self.client, handler, "stars", group="g", **options)
        service.startService()
        self.world.run(0.2)
        return service

    def test_a_stop_waits_for_the_handler_and_commits(self):
        """If this failed, twistd would end while a handler runs, or its record would be handled again."""
        service = self.start(handler := ManualHandler())
        stops = [service.stopService(), service.stopService()]
        self.world.run(1)
        for pending in stops:
            self.assertNoResult(pending)
        handler.finish(0)
        self.assertEqual([self.result(deferred) for deferred in (*stops, service.when_ended())], [None] * 3)
        self.assertEqual(self.outcome(), (1, 0))

    def test_a_service_can_start_again(self):
        """If this failed, a worker that an application pauses would never resume."""
        service = self.start(len)
        self.result(service.stopService())
        self.append(b"1")
        service.startService()
        self.world.run(1)
        self.result(service.stopService())
        self.assertEqual(self.outcome(), (2, 0))

    def test_a_start_during_a_stop(self):
        """If this failed, a service that is resumed before its handler has returned would run without a worker."""
        service = self.start(handler := ManualHandler())
        stopped = service.stopService()
        service.startService()
        self.world.run(1)
        handler.finish(0)
        self.result(stopped)
        self.append(b"1")
        self.world.run(1)
        handler.finish(1)
        self.result(service.stopService())
        self.assertEqual(self.outcome(), (2, 0))

    def test_an_error_that_ends_the_worker_is_reported(self):
        """If this failed, an application would run on without its worker, and without a message."""
        for options, kind in (({"errors": OSError}, KeyError), ({"concurrency": 0}, InvalidArgument)):
            self.begin()
            service = self.start(raising(KeyError()), **options)
            self.fails(kind, service.when_ended())
            self.assertEqual(len(self.flushLoggedErrors(kind)), 1)
            self.assertIsNone(self.result(service.stopService()))

    def test_a_deferred_stops_a_worker(self):
        """If this failed, `stop=` would ignore a Deferred, stop before its result, or change that."""
        inner = Deferred()
        stop = succeed(None).addCallback(lambda _none: inner)
        running = self.work(len, stop=stop, timeout=None)
        self.world.run(1)
        self.assertNoResult(running)
        inner.callback("why")
        self.result(running)
        self.assertEqual((self.successResultOf(stop), self.outcome()), ("why", (1, 0)))


class TransactionAtShutdownTests(ScriptedCase):
    def setUp(self):
        self.begin(transactional_id="t")
        Transactor(self.world)

    def shut_down_during(self, seconds):
        """Return the outcomes that the cluster got for a transaction of this duration."""

        async def work():
            async with self.client.transaction():
                await self.client.publish("stars", "k", "last")
                await self.client._host.sleep(seconds)

        self.working = ensureDeferred(work())
        self.world.run(0.2)
        self.result(self.client._host._reactor_stops())
        return [body["committed"] for body in self.sent(apis.END_TXN)]

    def test_a_short_transaction_commits(self):
        """If this failed, a service could not finish its work in a transaction."""
        self.assertEqual(self.shut_down_during(1), [True])
        self.successResultOf(self.working)

    def test_a_long_transaction_is_aborted(self):
        """If this failed, an exit would block the topic's consumers until the transaction's timeout."""
        self.assertEqual(self.shut_down_during(TRANSACTION_GRACE_S + 10), [False])
        self.assertRaises(ClientError, self.result, self.working)

    def test_a_close_ends_the_wait(self):
        """If this failed, the reactor would wait forever for a client that a service has closed."""
        self.result(self.client.transaction().__aenter__())
        stopping = self.client._host._reactor_stops()
        self.client._host._stop()
        self.result(stopping, seconds=1)


class ShutdownTests(SynchronousTestCase):
    def setUp(self):
        self.memory = Memory()
        self.memory.world.topic("stars", 1)
        self.client, self.triggers = self.memory.client, []
        self.memory.reactor.addSystemEventTrigger = self.add_trigger
        self.memory.reactor.removeSystemEventTrigger = self.triggers.remove

    def add_trigger(self, phase, _event, call):
        self.triggers.append((phase, call))
        return self.triggers[-1]

    def fire(self, phase):
        for trigger in [each for each in self.triggers if each[0] == phase]:
            self.triggers.remove(trigger)
            self.result(trigger[1]() or succeed(None))

    def result(self, deferred):
        return self.memory.result(Deferred.fromCoroutine(self.wait(deferred)), self)

    async def wait(self, deferred):
        return await deferred

    def test_the_client_is_open_until_the_services_have_stopped(self):
        """If this failed, the record that a service publishes in `stopService` would be lost."""
        self.result(self.client.publish("stars", "k", "first"))
        self.fire("before")
        self.result(self.client.publish("stars", "k", "last"))
        endless = self.client.consume("stars")
        self.memory.pump()
        self.failureResultOf(endless, ClientClosed)
        self.fire("during")
        self.assertEqual(self.memory.world.logs["stars", 0].values(), [b"first", b"last"])
        late = self.client.publish("stars", "k", "late")
        self.memory.pump()
        self.failureResultOf(late, ClientClosed)

    def test_unacknowledged_records_are_logged(self):
        """If this failed, a record that a service has not waited for would be lost without a message."""
        self.result(self.client.publish("stars", "k", "first"))
        self.fire("before")
        last = self.client.publish("stars", "k", "last")
        self.fire("during")
        self.failureResultOf(last, ClientClosed)
        (logged,) = self.flushLoggedErrors(DeliveryUnknown)
        self.assertIn("1 record", str(logged.value))

    def test_a_parent_service_closes_its_client_last(self):
        """If this failed, a child would lose its subscription at SIGTERM, or a failure would keep the client open."""
        services, slow, broken, done = ClientMultiService(self.client), Service(), Service(), Deferred()
        slow.stopService, broken.stopService = lambda: done, lambda: fail(KeyError())
        for child in (slow, broken):
            child.setServiceParent(services)
        services.startService()
        subscription = self.result(self.client.consume("stars"))
        self.fire("before")
        stopped = services.stopService()
        self.result(self.client.publish("stars", "k", "last"))
        self.assertEqual([record.value for record in self.result(subscription.poll(1))], [b"last"])
        self.assertNoResult(stopped)
        done.callback(None)
        self.result(stopped)
        self.assertEqual((len(self.flushLoggedErrors(KeyError)), self.triggers), (1, []))
        self.assertTrue(self.client._host.core.cluster.closed)
