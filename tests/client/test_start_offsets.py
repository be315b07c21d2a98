"""Start positions in a log that grows while they are resolved."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.checked_calls import at_once
from nebula.client.core.connections import apis
from nebula.client.core.consuming.start_offsets import LATEST, resolve_starts
from nebula.model import TopicPartition
from tests.client.scripted import ScriptedCase, one_partition
from tests.client.test_committed_batches import ABORT, COMMIT, batch

TIER = "quick"


class GrowingLog:
    """Five old records. A recent one arrives after the given number of requests."""

    def __init__(self, quiet_requests):
        self.quiet_requests = quiet_requests

    async def list_offsets(self, wanted, found):
        arrived = self.quiet_requests <= 0
        self.quiet_requests -= 1
        for tp, timestamp in wanted.items():
            found[tp] = 5 + arrived if timestamp == LATEST else 5 if arrived else -1

    async def gather(self, tasks):
        assert not tasks


class StartTests(SynchronousTestCase):
    """A start by time."""

    def test_a_record_arrives_meanwhile(self):
        """If this failed, a consumer that starts at a time would skip a record that is published while it starts."""
        tp = TopicPartition("results", 0)
        for requests in range(3):
            self.assertEqual(at_once(resolve_starts(GrowingLog(requests), {tp: "@1000"})), {tp: 5})


class LastRecordTests(ScriptedCase):
    def test_only_committed_records_are_counted(self):
        """If this failed, `offset=-3` would give fewer than three records of a topic with transactions."""
        log = self.world.logs["stars", 0]
        log.batches = [batch(0, 7, count=3), batch(3, 8, count=2), batch(5, 7)]
        log.batches += batch(6, 8, marker=ABORT), batch(7, 7, marker=COMMIT)
        log.end, aborted = 8, [{"producer_id": 8, "first_offset": 3}]

        def fetch(body):
            records = log.read(body["topics"][0]["partitions"][0]["fetch_offset"])
            return one_partition(records=records, aborted_transactions=aborted)

        async def last(count):
            return [record.offset async for record in await self.client.consume("stars", offset=-count, until_end=True)]

        self.always(apis.FETCH, fetch)
        for count in (1, 2, 3, 5, 9):
            self.assertEqual(self.result(last(count)), [0, 1, 2, 5][-count:])
        self.assertEqual({body["isolation_level"] for body in self.sent(apis.FETCH)}, {1})
