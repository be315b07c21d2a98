"""The order of a share partition's writes, confirmations and dead letters. The test completes each write."""

from collections import Counter
from types import SimpleNamespace

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.queues.excerpts import ShareExcerpts
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.waiting import ShareQueue
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch, AcknowledgeType
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.records import ShareKey, ShareState
from nebula.cluster.shares.settings import ShareSettings
from nebula.cluster.shares.volatile import VolatileState
from nebula.wire import errors
from tests.support.simulator.broker import TurnClock
from tests.support.simulator.host import ManualHost

TIER = "quick"

SETTINGS = ShareSettings(dead_letter_topic="dlq.a")


class LedSharePartitionTests(SynchronousTestCase):
    """The member m has the offsets 0 and 1."""

    def setUp(self):
        self.host, self.writes, self.letters = ManualHost(), [], []
        self.clock, self.replica = TurnClock(self.host.turns), self.host.open(1)
        self.led = self.load(succeed(ShareState(1, serial=1, start=0)))
        self.led.machine.acquire("m", 0, 2, 2, 0, SETTINGS)

    def load(self, state):
        def pending_in(calls):
            return lambda *_arguments: calls.append(Deferred()) or calls[-1]

        return LedSharePartition(
            ShareKey("g", "00", 0),
            self.replica,
            states=SimpleNamespace(locator=lambda key: key.group, read=lambda _key, _term: state),
            clock=self.clock,
            settings=lambda: SETTINGS,
            write_dead_letters=pending_in(self.letters),
            outcomes=Counter(),
            catch_up=lambda: succeed(None),
            queue=ShareQueue(self.host.turns.append, pending_in(self.writes), self.clock),
            volatile=VolatileState(),
            on_write=lambda _code: None,
            excerpts=ShareExcerpts(0),
        )

    def acknowledge(self, offset, kind=AcknowledgeType.ACCEPT):
        self.led.acknowledge("m", [AcknowledgementBatch(offset, offset, [kind])])
        pending = self.led.persist()
        self.host.run()
        return pending

    def finish_write(self, code=errors.NONE):
        self.host.run()
        (write,), self.writes[:] = self.writes, []
        write.callback([code])
        self.host.run()

    def test_a_write_confirms_only_what_it_contains(self):
        """If this failed, an acknowledgement would be confirmed by a write that began before it."""
        self.assertFalse(self.led.is_quiescent)
        first, repeated, second = self.acknowledge(0), self.led.persist(), self.acknowledge(1)
        self.assertNoResult(repeated)
        self.finish_write()
        self.assertEqual([*map(self.successResultOf, (first, repeated))], [errors.NONE] * 2)
        self.assertNoResult(second)
        self.assertFalse(self.led.is_quiescent)
        self.finish_write()
        self.assertEqual((self.successResultOf(second), self.led.is_quiescent), (errors.NONE, True))

    def test_the_end_of_serving_fails_all_acknowledgements(self):
        """If this failed, members would hang or get a confirmation after the partition has moved."""
        waiting = [self.acknowledge(0), self.acknowledge(1)]
        self.led.end(errors.NOT_LEADER_OR_FOLLOWER)
        self.assertEqual(
            [*map(self.successResultOf, (*waiting, self.led.persist()))], [errors.NOT_LEADER_OR_FOLLOWER] * 3
        )
        self.assertRaises(ShareRefused, self.acknowledge, 0)
        self.assertFalse(self.led.alive)

    def test_a_former_leader_writes_nothing(self):
        """If this failed, a node that has lost the partition, or regained it in a later term,
        would store an old state."""
        for owner, name, value in (("replica", "stopped", True), ("led", "term", 0)):
            self.setUp()
            setattr(getattr(self, owner), name, value)
            self.assertEqual(
                (self.successResultOf(self.acknowledge(0)), self.writes), (errors.NOT_LEADER_OR_FOLLOWER, [])
            )

    def test_a_job_is_archived_only_after_its_dead_letter(self):
        """If this failed, a rejected job would be settled without a dead letter, or get one and run again."""
        for goes_on, start in ((True, 2), (False, 0)):
            self.setUp()
            self.acknowledge(1)
            self.acknowledge(0, AcknowledgeType.REJECT)
            self.finish_write()
            self.assertEqual(self.letters, [])
            self.finish_write()
            self.assertEqual((self.led.machine.start, self.led.is_quiescent), (0, False))
            if not goes_on:
                self.led.end(errors.NOT_LEADER_OR_FOLLOWER)
            self.letters.pop().callback(None)
            self.host.run()
            self.assertEqual((self.led.machine.start, bool(self.writes)), (start, goes_on))

    def test_nothing_is_delivered_before_the_start_is_stored(self):
        """If this failed, the next leader would start at a later end of the log, and skip jobs."""
        for code in (errors.NONE, errors.FENCED_STATE_EPOCH):
            self.led = self.load(succeed(ShareState(1)))
            self.assertIsNone(self.led.machine)
            self.assertRaises(ShareRefused, self.acknowledge, 0)
            self.finish_write(code)
            self.assertEqual(self.led.machine is None, bool(code))

    def test_a_state_that_cannot_be_read_ends_serving(self):
        """If this failed, members would wait for ever at a fenced or failed leader."""
        self.assertEqual(
            self.load(fail(ShareRefused(errors.FENCED_LEADER_EPOCH))).end_code, errors.NOT_LEADER_OR_FOLLOWER
        )
        self.assertEqual(self.load(fail(KeyError())).end_code, errors.UNKNOWN_SERVER_ERROR)

    def test_a_failed_write_confirms_nothing_and_begins_no_dead_letter(self):
        """If this failed, a retried acknowledgement would be confirmed although its state was never stored."""
        first = self.acknowledge(0, AcknowledgeType.REJECT)
        self.finish_write(errors.NOT_COORDINATOR)
        repeated = self.led.persist()
        self.assertEqual((first.called, repeated.called, self.letters), (False, False, []))
        self.clock.advance(1)
        self.finish_write()
        self.assertEqual([*map(self.successResultOf, (first, repeated))], [errors.NONE] * 2)
