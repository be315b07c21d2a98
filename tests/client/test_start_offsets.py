"""Start positions in a log that grows while they are resolved."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.checked_calls import at_once
from nebula.client.core.start_offsets import LATEST, resolve_starts
from nebula.model import TopicPartition

TIER = "quick"


class GrowingLog:
    """Five old records. A recent one arrives after the given number of requests."""

    def __init__(self, quiet_requests):
        self.quiet_requests = quiet_requests

    async def list_offsets(self, wanted, found):
        arrived = self.quiet_requests <= 0
        self.quiet_requests -= 1
        for place, timestamp in wanted.items():
            found[place] = 5 + arrived if timestamp == LATEST else 5 if arrived else -1

    async def gather(self, tasks):
        assert not tasks


class StartTests(SynchronousTestCase):
    """A start by time."""

    def test_a_record_arrives_meanwhile(self):
        """If this failed, a consumer that starts at a time would skip a record that is published while it starts."""
        place = TopicPartition("results", 0)
        for requests in range(3):
            self.assertEqual(at_once(resolve_starts(GrowingLog(requests), {place: "@1000"})), {place: 5})
