"""A log event that cannot be formatted fails the test that causes it."""

import logging

from twisted.logger import Logger, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import SURPRISE
from tests.support.log_events import RELEASED_SURPRISE, UnformattableEvent

TIER = "quick"


class LogEventTests(SynchronousTestCase):
    def test_events_of_twisted(self):
        """If this failed, a node could log "Unable to format event" while all tests pass."""
        Logger().debug("{node} is ready", node="n1")
        self.assertEqual(self.flushLoggedErrors(), [])
        Logger().debug("{node} is ready", name="n1")
        self.assertEqual(len(self.flushLoggedErrors(UnformattableEvent)), 1)

    def test_records_of_the_standard_library(self):
        """If this failed, the client could lose a warning while all tests pass."""
        for arguments, errors in ((("a", "b"), 0), (("a",), 1)):
            logging.getLogger().makeRecord("nebula.client", logging.WARNING, "", 0, "%s and %s", arguments, None)
            self.assertEqual(len(self.flushLoggedErrors(UnformattableEvent)), errors)

    def test_logs_of_real_nodes(self):
        """If this failed, `ProcessCluster` would overlook the text that Twisted writes for such an event."""
        self.assertRegex(formatEvent({"log_format": "{absent}"}), SURPRISE)

    def test_clusters_of_users(self):
        """If this failed, a user's test that passed with 0.5.0 would fail because of a garbled line in a node's log."""
        self.assertNotRegex(formatEvent({"log_format": "{absent}"}), RELEASED_SURPRISE)
        self.assertRegex("Traceback (most recent call last):", RELEASED_SURPRISE)
