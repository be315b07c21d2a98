"""`nebula group lag` in a cluster with many groups, and `nebula group alter`."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import groups
from nebula.cli.groups import ASKED, sums
from nebula.errors import InvalidConfig
from nebula.testing import Broker


class Cluster:
    """What the command asks of a client. The nodes tell of `number` groups, and have measured the lag of all but the last."""

    def __init__(self, number: int) -> None:
        self.names = [f"g{each:04}" for each in range(number)]
        self.asked: list[str] = []

    def groups(self) -> list[Any]:
        return [SimpleNamespace(name=name) for name in self.names]

    def report(self, path: str, **_more: object) -> Any:
        if path.startswith("groups/"):
            return None
        page = int(path.rpartition("page=")[2])
        rows = [{"group": name, "lag": 5, "seconds": 1.5, "partitions": 3, "members": 0} for name in self.names]
        rows[-1]["lag"] = None
        return {"at": 1.0, "rows": rows[(page - 1) * 500 : page * 500]}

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
                SimpleNamespace(lag=lag, seconds=age) for lag, age in rows
            ]
            (row,) = sums(cluster)
            self.assertEqual((row["lag"], row["seconds"]), expected)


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


class GroupLagTests(SynchronousTestCase):
    """All groups at once."""

    def test_many_groups_take_the_latest_round(self) -> None:
        """Broken: the lag of a thousand groups takes minutes, for each is asked about by itself."""
        self.patch(groups, "MEASURED_S", 0.0)
        cluster = Cluster(1001)
        rows = sums(cluster)
        self.assertEqual([row["group"] for row in rows], cluster.names)
        self.assertEqual(rows[0], {"group": "g0000", "lag": 5, "seconds": 1.5, "partitions": 3})
        self.assertEqual((rows[-1]["lag"], cluster.asked), (7, ["g1000"]))

    def test_few_groups_are_measured_now(self) -> None:
        """Broken: a script that waits until all is read sees a lag of some seconds ago."""
        cluster = Cluster(ASKED)
        self.assertEqual({row["lag"] for row in sums(cluster)}, {7})
        self.assertEqual(cluster.asked, cluster.names)
