"""The console's work grows at most linearly with topics, partitions and groups, and no reactor turn gets longer."""

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from unittest import mock

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.merged_events import SETTLED_PER_TURN, MergedEvents
from nebula.broker.admin.search import Search, parse_search
from nebula.broker.admin.tables import suggest_name
from nebula.broker.coordinators import lag
from nebula.broker.coordinators.lag import GroupLag, PartitionLag
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.health.monitoring.node_report import SPARE_TOMBSTONES, VersionedRows
from nebula.broker.process.turns import Pace, Turns
from nebula.cluster.groups import Group, GroupSettings
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.records import Committed
from nebula.cluster.groups.share import NewState, ShareGroup, ShareGroupSettings
from tests.broker.admin.test_console import ConsoleCase
from tests.support.simulator.calls import calls_through
from tests.support.tiers import in_tier
from tests.support.work import Name, growth, lines_run

TIER = "quick"

LINEAR, CONSTANT = 13, 3


def names(size: int) -> list[str]:
    return [Name(f"orders-{number:05}") for number in range(size)]


class GrowthTests(SynchronousTestCase):
    def row(self, group: object, lags: list[PartitionLag]) -> Callable[[], None]:
        """Return a function that builds a group's row."""
        shard, by_group = SimpleNamespace(groups={"g": group}, watched=lambda: [group]), {"g": GroupLag.of(lags)}
        watch = SimpleNamespace(
            settled=lambda _seconds: succeed(None),
            by_group=lambda: by_group,
            measured_at=0.0,
            measured_ms=0,
            round_s=10,
        )
        watch.partition_count = lambda _topic: 1
        reports = GroupReports(SimpleNamespace(shards=lambda: [shard], now=float), watch, int)

        def make() -> None:
            rows = self.successResultOf(reports.rows(Pace(SimpleNamespace(next=lambda: succeed(None)))))
            self.assertEqual(rows["g"]["lag"], len(lags))

        return make

    def test_a_group_with_many_topics(self) -> None:
        """If this failed, an open console would stop the coordinator of a group that reads thousands of topics."""

        def prepare(size: int) -> Callable[[], None]:
            group = Group("g", GroupSettings(), mock.Mock(now=float, wall_ms=int))
            dict.update(group.offsets, {(name, 0): Committed(0, 0, "", 0) for name in names(size)})
            return self.row(group, [PartitionLag("g", name, 0, 0, 1, 0.0) for name in names(size)])

        self.assertLess(growth(prepare, 50), LINEAR)

    def test_a_queue_with_many_partitions(self) -> None:
        """If this failed, an open console would stop the coordinator of a share group on thousands of partitions."""

        def prepare(size: int) -> Callable[[], None]:
            group = ShareGroup(
                "g", ShareGroupSettings(), mock.Mock(now=float, wall_ms=int, configured=lambda _group, usual: usual)
            )
            group.mark_initialized([NewState("t", TopicIdPartition(b"1" * 16, index), 0) for index in range(size)])
            return self.row(group, [PartitionLag("g", "t", index, 0, 1, 0.0) for index in range(size)])

        self.assertLess(growth(prepare, 50), LINEAR)

    @in_tier("gate")
    def test_a_search_through_many_partitions(self) -> None:
        """If this failed, a search would go through all partitions of its topic for each of them."""

        def ask(_node: str, call: str, params: tuple[str, int]) -> Deferred[object]:
            index = params[1]
            row = {"ts": index, "partition": index, "transaction": None}
            return succeed((0, 1, 100) if call == "span" else ([row], 1, 1, 0, index * 1000))

        def search(size: int) -> None:
            clock = Clock()

            async def search_partitions() -> list[int]:
                lines = Search(
                    "t", calls_through(ask), lambda *_part: "n2", Turns(clock), parse_search({"limit": ["3"]}, size, 0)
                ).lines()
                return [line["record"]["partition"] async for line in lines if "record" in line]

            deferred = Deferred.fromCoroutine(search_partitions())
            clock.advance(0)
            self.assertEqual(self.successResultOf(deferred), [size - 1, size - 2, size - 3])

        self.assertLess(growth(lambda size: partial(search, size), 100), LINEAR)

    def test_a_misspelt_name(self) -> None:
        """If this failed, one mistake would stop a node with ten thousand topics for a second, or get no hint."""
        self.assertLess(growth(lambda size: partial(suggest_name, "ordres-00042", names(size)), 200), CONSTANT)
        self.assertEqual(
            [suggest_name(typo, names(2000)) for typo in ("ordres-01042", "orders-01042x")],
            ["Did you mean 'orders-01042'?"] * 2,
        )

    def test_groups_that_come_and_go(self) -> None:
        """If this failed, a node would remember the name of each group indefinitely that the console has once seen."""
        rows = VersionedRows()
        for number in range(3 * SPARE_TOMBSTONES):
            rows.put(number, "row")
            rows.retain([number])
            rows.purge_tombstones()
        self.assertLessEqual(len(rows.since(1, SPARE_TOMBSTONES)[2]), SPARE_TOMBSTONES + 1)

    def test_the_first_events(self) -> None:
        """If this failed, the console's first load would merge thousands of events in one turn, or out of order."""
        merged, counts, numbers = MergedEvents(), [], range(2 * SETTLED_PER_TURN + 1)
        merged.add({"events": [{"ts": n, "id": n + 1, "node": "n1", "kind": "node"} for n in reversed(numbers)]})
        self.successResultOf(merged.settle_in_slices(lambda: succeed(counts.append(len([*merged.events()])))))
        self.assertEqual((counts, [event["ts"] for event in merged.events()]), ([0, SETTLED_PER_TURN], [*numbers]))

    def test_the_lag_of_a_large_group(self) -> None:
        """If this failed, a report would update the lag of all partitions of a group in one turn."""
        reports, rests = GroupReports(None, None, None), []
        reports._by_group = {"g": GroupLag.of([PartitionLag("g", "t", n, 0, 5, 0.0) for n in range(1450)])}
        group = SimpleNamespace(name="g", offsets={("t", n): SimpleNamespace(offset=3) for n in range(1450)})
        pace = Pace(SimpleNamespace(next=lambda: succeed(rests.append(None))))
        lags = self.successResultOf(reports._paced_lags(group, pace))
        self.assertEqual((len(rests), [lag.records for lag in lags]), (3, [2] * 1450))


class TurnTests(ConsoleCase):
    settings = {"console": "write"}

    def longest(self, path: str, **query: str) -> int:
        """The most lines that a turn runs for a response."""
        self.get(path, **query)
        answers: list[Deferred[object]] = []
        ask = self.console._answer([path], {name: [value] for name, value in query.items()}, self.me)
        turns = [lines_run(lambda: answers.append(Deferred.fromCoroutine(ask)))]
        while not answers[0].called:
            turns.append(lines_run(self.node.clock.turn))
        self.successResultOf(answers[0])
        return max(turns)

    @in_tier("gate")
    def test_lists_come_in_slices(self) -> None:
        """If this failed, each open page would stop a node with ten thousand topics for a tenth of a
        second, once a second."""
        self.patch(Pace, "SLICE", 100)
        found = []
        for first, last in ((0, 15), (15, 150)):
            for number in range(first, last):
                self.node.create(f"t{number}")
            self.node.step_on(2)
            self.console._rounds.invalidate()
            found.append(
                [self.longest("topics", rows="5"), self.longest("topics", sort="-records"), self.longest("map")]
            )
        self.assertEqual([many / few < CONSTANT for few, many in zip(*found, strict=True)], [True] * 3, found)

    def test_lags_are_measured_in_slices(self) -> None:
        """If this failed, each scrape would stop the coordinator of ten thousand groups for a quarter of a second."""
        for number in range(4):
            self.wait(
                Deferred.fromCoroutine(
                    self.console.act("group-reset", {"group": f"g{number}", "topic": "orders", "to": "latest"}, self.me)
                )
            )
        self.patch(lag, "PAIRS_PER_REQUEST", 1)
        with mock.patch.object(lag.LagWatch, "here", autospec=True, side_effect=lag.LagWatch.here) as here:
            self.node.step_on(lag.ROUND_S)
            self.assertEqual([row["partitions"] for row in self.get("groups")["rows"]], [3] * 4)
        self.assertEqual([len(call.args[1]) for call in here.call_args_list], [1, 1, 1])
