"""Since when records wait: timestamps of the first record at an offset, at a bounded cost."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections.apis import FETCH
from nebula.client.core.consuming import offsets
from nebula.client.core.consuming.offsets import timestamps
from nebula.model import TopicPartition
from nebula.records.batch import stamp
from nebula.records.control import TransactionEnd, end_batch, voters_batch, without_voters
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.client.world import FakeLink, World

TIER = "quick"


class AgeTests(SynchronousTestCase):
    """A topic with two batches of two records in each partition, timestamps 1000, 1001, 2000, 2001."""

    def setUp(self) -> None:
        self.world = World()
        self.world.topic("stars", 6)
        for log in self.world.logs.values():
            for base in (1000, 2000):
                log.append(build_batch([(None, b"x", (), base), (None, b"y", (), base + 1)]))
        self.world.call(self.world.core.topics(self.world.core.deadline(None)))

    def ask(self, *offsets: int) -> list[int | None]:
        requested = {TopicPartition("stars", index): offset for index, offset in enumerate(offsets)}
        times = self.world.call(timestamps(self.world.core.cluster, requested, self.world.core.deadline(None)))
        return [times.get(tp) for tp in requested]

    def fetches(self) -> int:
        return sum(1 for _node, request in self.world.requests if request.api_key == FETCH)

    def test_the_record_itself(self) -> None:
        """If this failed, a group in the middle of a batch would seem to wait since the batch's first record."""
        self.assertEqual(self.ask(0, 1, 2, 3), [1000, 1001, 2000, 2001])
        self.assertEqual(self.fetches(), 3, "one for each leader")

    def test_partitions_without_an_age(self) -> None:
        """If this failed, one partition out of range or without a leader would hide the others' lag."""
        self.world.logs["stars", 1].leader = 3  # it has moved; we do not know yet
        self.world.logs["stars", 2].start = 4
        self.assertEqual(self.ask(0, 0, 0, 0), [1000, None, None, 1000])

    def test_offsets_without_records(self) -> None:
        """If this failed, a membership change would seem to have waited since 1970, or a marker would count as lag."""
        for number in (0, 1):
            log = self.world.logs["stars", number]
            for _ in range(3):  # more than one response holds
                change = voters_batch((), (), 0)
                stamp(change, log.end, 1)
                log.batches += map(bytearray, without_voters(change))
                log.end += 1
            log.append(end_batch(-1, 0, TransactionEnd(True, 0), 2500))
        self.world.logs["stars", 0].append(build_batch([(None, b"z", (), 3000)]))
        began_ms = self.world.core.cluster.environment.wall_ms()
        behind, at_end = self.ask(4, 4)
        self.assertEqual(behind, 3000)
        self.assertGreaterEqual(at_end, began_ms)

    def crowded(self, link: FakeLink, request: wire.Request) -> bool:
        """Serve only the first partition of a request, as with batches larger than the requested maximum (KIP-74)."""
        if request.api_key != FETCH:
            return False
        body = self.world.body(link.address.port - 9000, request)
        for number, row in enumerate(row for topic in body["responses"] for row in topic["partitions"]):
            self.assertEqual(row["error_code"], errors.NONE)
            if number:
                row["records"] = b""
        link.answer(request, body)
        return True

    def test_no_room(self) -> None:
        """If this failed, partitions with large batches would have no lag in seconds."""
        self.world.on_request = self.crowded
        self.assertEqual(self.ask(0, 0, 0, 2, 2, 2), [1000, 1000, 1000, 2000, 2000, 2000])
        self.assertEqual(self.fetches(), 6)

    def test_bounded(self) -> None:
        """If this failed, asking for the lag of a group with thousands of partitions would read gigabytes."""
        self.world.on_request = self.crowded
        self.patch(offsets, "BUDGET", 1)
        self.assertEqual(self.ask(0, 0, 0, 2, 2, 2), [1000, 1000, 1000, None, None, None])
