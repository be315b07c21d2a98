"""Long requests: their responses are those of one call, and others are served in between."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka import rows as slices
from nebula.broker.kafka.api_table import CALLS
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.rows import RowsResponse
from nebula.broker.process.turns import Pace, Turns
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker, TurnClock
from tests.support.tiers import in_tier
from tests.support.work import lines_run

TIER = "quick"


class SliceTests(SynchronousTestCase):
    """DescribeGroups, a hundred at a time."""

    def setUp(self) -> None:
        self.clock = TurnClock([])
        self.sizes: list[int] = []

    def describe(self, body: dict[str, Any]) -> dict[str, Any]:
        self.sizes.append(len(body["groups"]))
        return {"throttle_time_ms": 0, "groups": [{"group_id": name} for name in body["groups"]]}

    def ask(self, number: int) -> Any:
        return self.sliced([str(n) for n in range(number)], self.describe)

    def sliced(self, groups: list[str], call: RowsResponse) -> Any:
        request = wire.Request(15, 0, 1, None, {"groups": groups})
        return CALLS[Api.DescribeGroups].rows.in_slices(Turns(self.clock), request, call)

    def test_short_ones_are_one_call(self) -> None:
        """If this fails, every request pays for the long ones."""
        self.assertEqual(len(self.ask(100)["groups"]), 100)
        self.assertEqual(self.sizes, [100])

    def test_long_ones_leave_room(self) -> None:
        """If this fails, one request of ten thousand names stops every other client, and perhaps an election,
        for a second."""
        done: Deferred[Any] = self.ask(250)
        self.assertEqual(self.sizes, [100])
        self.clock.turn()
        self.assertEqual(self.sizes, [100, 100])
        self.assertNoResult(done)
        for _ in range(2):
            self.clock.turn()
        raw = b"".join(wire.encode_response(Api.DescribeGroups, 0, 1, self.successResultOf(done)))
        rows = wire.decode_response(Api.DescribeGroups, 0, memoryview(raw)[4:])[1]["groups"]
        self.assertEqual([row["group_id"] for row in rows], [str(n) for n in range(250)])

    def test_a_slice_that_waits(self) -> None:
        """If this fails, slices that wait for something, as metadata does,
        come out in the wrong order or not at all."""
        waits: list[Deferred[Any]] = []

        def call(body: dict[str, Any]) -> Deferred[Any]:
            waits.append(Deferred())
            return waits[-1].addCallback(lambda _none: self.describe(body))

        done = self.sliced(["g"] * 150, call)
        for number in range(2):
            self.assertEqual(len(waits), number + 1)
            waits[number].callback(None)
            self.clock.turn()
        self.assertEqual(self.successResultOf(done)["groups"].number, 150)

    def test_an_answer_that_grows_too_large(self) -> None:
        """If this fails, one request for everything, a hundred times over, takes the node's memory."""
        self.patch(slices, "MAX_BYTES", 1000)
        with capturedLogs() as events:
            self.failureResultOf(self.end(self.ask(450)), CloseConnection)
        self.assertIn("would exceed", formatEvent(events[0]))

    def end(self, done: Deferred[Any]) -> Deferred[Any]:
        for _ in range(9):
            self.clock.turn()
        return done


class ManyPartitionsTests(SynchronousTestCase):
    def longest(self, node: ManualBroker, call: str, version: int, body: dict[str, Any]) -> int:
        """The most lines that a turn runs for a response."""
        answers = []
        turns = [lines_run(lambda: answers.append(node.ask(call, version, body)))]
        while not answers[0].called:
            node.run()
            turns.append(lines_run(node.clock.turn))
        self.successResultOf(answers[0])
        return max(turns)

    @in_tier("gate")
    def test_a_turn_takes_some(self) -> None:
        """If this failed, each question about a topic with thousands of partitions would stop its nodes for a
        tenth of a second."""
        self.patch(Pace, "SLICE", 40)
        durations = []
        for size in (20, 200):
            node = ManualBroker(data_dir=".")
            node.create("t", size)
            for _ in range(10):
                node.step_on()
            ends = [{"name": "t", "partitions": [{"partition_index": n, "timestamp": -1} for n in range(size)]}]
            requests = (
                ("Metadata", 9, {"topics": [{"name": "t"}]}),
                ("DescribeLogDirs", 4, {"topics": None}),
                ("ListOffsets", 5, {"topics": ends}),
            )
            durations.append([self.longest(node, *request) for request in requests])
        self.assertEqual([many < 3 * few for few, many in zip(*durations, strict=True)], [True] * 3, durations)
