"""The timer for the periodic work of a node's services."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.lifecycle.components.housekeeping import HousekeepingService

TIER = "quick"


class HousekeepingTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.services = Clock(), [Mock()]
        self.housekeeping = HousekeepingService(self.clock, lambda: self.services, lambda: 1.0)
        self.housekeeping.startService()

    def test_a_service_that_is_added_later_gets_ticks(self):
        """If this failed, only the services that a node has at its start would do their periodic work."""
        self.clock.advance(1)
        self.services.append(Mock())
        self.clock.advance(1)
        self.assertEqual([service.tick.call_count for service in self.services], [2, 1])

    def test_a_failed_disk_ends_the_ticks(self):
        """If this failed, retention and checkpoints would keep writing to a disk whose sync has failed."""
        self.housekeeping.disk_failed()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_stop_leaves_no_timer(self):
        """If this failed, a stopped node would keep working in its application's reactor."""
        self.housekeeping.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])
