"""`nebula group lag` in a cluster with many groups, and `nebula group alter`."""

import json
from types import SimpleNamespace
from typing import Any

from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import health
from nebula.cli.commands import groups
from nebula.cli.commands.groups import MAX_GROUPS_QUERIED, total_lags
from nebula.client.core.administration.groups import GroupCalls
from nebula.errors import InvalidConfig, NotLeader
from nebula.operations.groups import list_groups
from nebula.operations.topics import reset_groups
from nebula.testing import Broker
from tests.operations.procedure_case import RecordedFeedback
from tests.support.tiers import in_tier

TIER = "quick"


class Cluster:
    """What the command asks of a client.
    The nodes tell of `number` groups, and have measured the lag of all but the last."""

    def __init__(self, number: int) -> None:
        self.names = [f"g{each:04}" for each in range(number)]
        self.asked: list[str] = []

    def report(self, path: str, **_more: object) -> Any:
        if path.startswith("groups/"):
            return None
        page = int(path.rpartition("page=")[2])
        rows = [{"group": name, "lag": 5, "seconds": 1.5, "partitions": 3, "members": 0} for name in self.names]
        rows[-1]["lag"] = None
        return {"at": 1.0, "rows": rows[(page - 1) * 500 : page * 500]}

    def describe_group(self, name: str) -> Any:
        return SimpleNamespace(kind="", members=[])

    def group_lag(self, name: str, seconds: bool) -> list[Any]:
        self.asked.append(name)
        return [SimpleNamespace(lag=7, seconds=2.0)]


class UnknownLagTests(SynchronousTestCase):
    def test_an_unknown_figure_is_not_zero(self):
        """Broken: a group whose lag or age could not be determined looks up to date."""
        for partitions, expected in (
            ([(-1, None)], (None, None)),
            ([(7, None), (1, 2.0)], (8, None)),
            ([(0, None)], (0, 0.0)),
        ):
            cluster = Cluster(1)
            cluster.group_lag = lambda *_, rows=partitions, **__: [
                SimpleNamespace(lag=lag, seconds=age, end=9) for lag, age in rows
            ]
            (row,) = total_lags(cluster, cluster.names)
            self.assertEqual((row["lag"], row["seconds"]), expected)


class AddedPartitionTests(SynchronousTestCase):
    def test_their_records_are_lag(self):
        """Broken: a stopped group looks up to date, although records wait in partitions that were added since."""
        with Broker() as broker:
            client = broker.client()
            client.create_topic("t", 1)
            client.publish("t", None, "old")
            with client.consume("t", group="g") as records:
                next(records)
            client.reset_group("g", "t", "latest")
            client.reset_group("manual", "t", "latest")
            client.add_partitions("t", 2)
            broker.client().publish("t", None, "new", partition=1)
            for fetch_report in (health.fetch_report, lambda *_: None):
                self.patch(health, "fetch_report", fetch_report)
                self.assertEqual([row[1:5] for row in health.group_lag(client, "g")[0]], [(0, 1, 1, 0), (1, -1, 1, 1)])
                self.assertEqual([row["lag"] for row in total_lags(client, ["g", "manual"])], [1, 0])


class AlterTests(SynchronousTestCase):
    """`nebula group alter`, at a real broker."""

    def test_configs_and_defaults(self) -> None:
        """If this failed, only Kafka's tools could configure a group, or a wrong value would pass without a word."""
        with Broker() as broker:
            client, at = broker.client(), ["-b", broker.bootstrap]

            def run(*words: str) -> Any:
                return CliRunner().invoke(groups.group, [*words, *at])

            lock, limit = "share.record.lock.duration.ms", "share.delivery.count.limit"
            self.assertEqual(run("alter", "g", "-c", f"{limit}=10").exit_code, 0)
            self.assertEqual(
                run("alter", "--defaults", "-c", f"{lock}=60s", "-c", "share.max.delivery.count.limit=12").exit_code, 0
            )
            rows = {
                row["config"]: (row["value"], row["set_here"])
                for row in json.loads(run("describe", "g", "-c", "-o", "json").stdout)
            }
            self.assertEqual((rows[limit], rows[lock]), (("10", True), ("60000", False)))
            self.assertIsInstance(run("alter", "g", "-c", f"{limit}=13").exception, InvalidConfig)
            for words in (["g"], ["-c", f"{limit}=3"], ["g", "--defaults", "-c", f"{limit}=3"]):
                self.assertEqual(run("alter", *words).exit_code, 2)
            run("alter", "g", "--unset", limit)
            self.assertEqual(client.group_configs("g")[limit][1:3], ("5", True))
            for target in ("g", "--defaults"):
                self.assertEqual([run("alter", target, "--unset", key).exit_code for key in (lock, lock[:-1])], [0, 2])


class GroupLagTests(SynchronousTestCase):
    """All groups at once."""

    def test_many_groups_take_the_latest_round(self) -> None:
        """Broken: the lag of a thousand groups takes minutes, for each is asked about by itself."""
        self.patch(groups, "MEASUREMENT_TIMEOUT_S", 0.0)
        cluster = Cluster(1001)
        rows = total_lags(cluster, cluster.names)
        self.assertEqual([row["group"] for row in rows], cluster.names)
        self.assertEqual(rows[0], {"group": "g0000", "lag": 5, "seconds": 1.5, "partitions": 3})
        self.assertEqual((rows[-1]["lag"], cluster.asked), (7, ["g1000"]))

    def test_few_groups_are_measured_now(self) -> None:
        """Broken: a script that waits until all is read sees a lag of some seconds ago."""
        cluster = Cluster(MAX_GROUPS_QUERIED)
        self.assertEqual({row["lag"] for row in total_lags(cluster, cluster.names)}, {7})
        self.assertEqual(cluster.asked, cluster.names)


class IncompleteListTests(SynchronousTestCase):
    """Commands that need all groups, while a coordinator is unavailable."""

    def start_broker(self) -> None:
        self.broker = Broker().__enter__()
        self.addCleanup(self.broker.__exit__, None, None, None)
        self.client = self.broker.client()
        self.client.create_topic("t", 1)
        self.client.publish("t", None, "one")
        self.client.reset_group("g", "t", "latest")

    def lose_a_coordinator(self) -> None:
        async def fail(*_args: object) -> None:
            raise NotLeader("__consumer_offsets-1: no leader")

        self.patch(GroupCalls, "of_all_coordinators", fail)

    @in_tier("gate")
    def test_listings(self) -> None:
        """Broken: a monitoring script gets status 0, and concludes that no group lags."""

        def run(command: str) -> tuple[int, bool, list[str]]:
            words = [command, "-o", "json", "-b", self.broker.bootstrap]
            result = CliRunner().invoke(groups.group, words, standalone_mode=False)
            listed = [row["group"] for row in json.loads(result.stdout)]
            return result.return_value, "groups may be missing" in result.stderr, listed

        self.start_broker()
        self.assertEqual([run("list"), run("lag")], [(0, False, ["g"])] * 2)
        self.lose_a_coordinator()
        self.assertEqual([run("list"), run("lag")], [(10, True, ["g"])] * 2)

    def test_a_user_who_cannot_see_the_coordinators(self) -> None:
        """Broken: a monitoring user without ACLs for `__consumer_offsets` is told that there are no groups
        during an outage."""

        def no_controller(timeout: float) -> None:
            raise NotLeader("no controller")

        def doubt(running: list[bool], leader: Any = lambda timeout: None) -> str | None:
            nodes = [SimpleNamespace(running=each) for each in running]
            client: Any = SimpleNamespace(topics=lambda internal: [], groups=list, nodes=lambda: nodes, leader=leader)
            return list_groups(client)[1]

        self.assertIsNone(doubt([True, True, False]))
        self.assertEqual(doubt([True, True, True, False, False]), "2 nodes are down")
        self.assertEqual(doubt([True] * 3, no_controller), "no controller")

    @in_tier("gate")
    def test_recreated_partitions(self) -> None:
        """Broken: `topic recreate` succeeds, and a group that it could not list skips the partition's new records."""
        feedback = RecordedFeedback()
        self.start_broker()
        self.assertTrue(reset_groups(self.client, "other", [0], feedback))
        self.lose_a_coordinator()
        self.assertFalse(reset_groups(self.client, "t", [0], feedback))
        self.assertEqual(self.client.group_offsets("g"), {("t", 0): 0})
        self.assertRegex(feedback.notes[-1], "nebula group reset GROUP -t t -p0 --to earliest$")
