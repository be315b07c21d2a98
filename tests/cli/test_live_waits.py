"""Commands against nodes in this process, in cases that wait for timeouts, heartbeats or measurements."""

import re
from datetime import datetime, timedelta
from itertools import islice

from twisted.internet.threads import deferToThread

from nebula.broker.coordinators import lag
from nebula.broker.health.monitoring import group_reports
from nebula.cli.health import group_lag
from nebula.client import NebulaClient
from tests.cli.live import Live
from tests.cli.running import nebula
from tests.cli.test_live import GroupCase

TIER = "full"


class GroupTests(GroupCase):
    """Consumer groups."""

    async def test_the_coordinator_assigns(self) -> None:
        """Broken: members of groups with the consumer protocol (KIP-848),
        their partitions and their rebalances are not told of; or one that hangs cannot be removed."""
        await self.good("topic", "create", "stars", "-p", "4")
        await self.good("topic", "produce", "stars", text="x\n" * 20)
        address = self.cluster.bootstrap
        with NebulaClient(address, client_id="one") as one, NebulaClient(address, client_id="two") as two:
            first = await deferToThread(one.consume, "stars", group="new", protocol="consumer", instance="static-one")
            self.assertTrue(await deferToThread(first.poll, 60))
            await deferToThread(two.consume, "stars", group="new", protocol="consumer")
            await self.until("Stable, consumer protocol, epoch 3, uniform, 2 members", "group", "describe", "new")
            rows = await self.rows("group", "describe", "new")
            self.assertEqual(
                {(row["client"], len(row["reads"]), row["epoch"]) for row in rows}, {("one", 2, 3), ("two", 2, 3)}
            )
            told = (await self.good("explain", "new")).out
            self.assertIn("new member two from 127.0.0.1", told)
            self.assertIn("2 members share the partitions, assigned by uniform", told)
            self.assertIn("protocol", (await self.rows("group", "list"))[0])
            self.assertIn("no member 'three'", (await self.ran("group", "remove-member", "new", "three")).err)
            self.assertIn("would remove", (await self.good("group", "remove-member", "new", "static-one")).err)
            self.assertIn(
                "with 2 partitions", (await self.good("group", "remove-member", "new", "static-one", "--yes")).err
            )
            await self.until("member static-one left", "explain", "new")
            self.assertIn("1 group", (await self.good("doctor", "-v")).out)

    async def test_delayed_jobs(self) -> None:
        """If this failed, a delayed job would count as late, or nothing would say that delayed jobs block a queue."""
        self.patch(lag, "ROUND_S", 0.1)
        await self.good("topic", "create", "later", "-p", "1")

        def delay_all(client: NebulaClient) -> None:
            client.alter_group_configs("later", {"share.partition.max.record.locks": 100})
            client.publish_many("later", [(None, "tomorrow", (), datetime.now() - timedelta(days=2))] * 100)
            with client.consume("later", group="later", protocol="share") as jobs:
                for job in islice(jobs, 100):
                    jobs.release(job, delay=80_000)

        with NebulaClient(self.cluster.bootstrap) as client:
            await deferToThread(delay_all, client)
            told = (await self.until("That includes 100 delayed jobs", "explain", "later")).out
            self.assertNotIn("2 days", told)
            self.assertEqual(
                [(row["lag"], row["seconds"]) for row in await self.rows("group", "lag", "later")], [(100, 0)]
            )
            await self.good("topic", "produce", "later", "-m", "now")
            await deferToThread(client.consume, "later", group="later", protocol="share")
            await self.until(
                "with 100 delayed jobs, it has reached share.partition.max.record.locks (100)", "explain", "later"
            )

    async def test_the_nodes_and_kafkas_apis_agree_on_the_lag(self) -> None:
        """If this failed, `group lag` would show old figures, or others than the Python client and Kafka's tools."""
        await self.good("topic", "create", "mixed", "-p", "3")
        await self.good("topic", "produce", "mixed", "-p", "0", text="x\n" * 9)
        await self.good("group", "reset", "both", "-t", "mixed", "-p", "0", "-p", "1", "--to", "earliest", "--yes")
        await self.good("topic", "trim", "mixed", "0", "2", "--yes")
        with NebulaClient(self.cluster.bootstrap) as client:
            await deferToThread(client.consume, "mixed", group="both", protocol="consumer")
            await self.settled(lambda rows: [bool(row["member"]) for row in rows] == [True] * 3, "group", "lag", "both")
            for added in (1, 2):
                await deferToThread(client.publish, "mixed", None, "x", partition=2)
                lags, report = await deferToThread(group_lag, client, "both")
                expected = await deferToThread(client.group_lag, "both")
                self.assertTrue(report["current"])
                self.assertEqual([each[:7] for each in lags], [each[:7] for each in expected])
                self.assertEqual([(each.end, each.lag) for each in lags], [(9, 7), (0, 0), (added, -1)])

    async def test_doctor_and_explain_report_a_stalled_offset(self) -> None:
        """If this failed, `doctor` would hide a consumer that is stuck on one record,
        or scripts would take it for a cluster fault."""
        self.patch(lag, "ROUND_S", 0.1)
        self.patch(group_reports, "STALLED_S", 0.1)
        await self.good("topic", "create", "bills", "-p", "1")
        await self.good("topic", "produce", "bills", text="x\n" * 5)
        await self.good("group", "reset", "stuck", "-t", "bills", "--to", "3", "--yes")
        self.assertNotIn("stuck", (await self.good("doctor")).out)
        with NebulaClient(self.cluster.bootstrap) as client:
            await deferToThread(client.consume, "bills", group="stuck", protocol="consumer")
            doctor = await self.until("group: The group stuck is held up: the committed offset of bills-0", "doctor")
            self.assertEqual((doctor.code, doctor.out[:17]), (0, "Everything works."))
            figures = re.search(r"since .* UTC, and the next record is at offset 3", doctor.out)[0]
            self.assertIn(figures, (await self.good("explain", "stuck")).out)
            self.assertIn(figures, (await deferToThread(client.report, "groups/stuck"))["trouble"])


class FirstStartTests(Live):
    """A node whose peers are missing."""

    size = 2

    def begun(self) -> object:
        """Start one of two nodes only."""
        self.cluster._create_node("n1", {name: self.cluster.base + i for i, name in enumerate(self.cluster.names)})
        return self.cluster.node.startService()

    async def test_clients_hear_the_reason(self) -> None:
        """Broken: at a first start with a missing peer every command says to try again,
        and nobody says which node is awaited."""
        for brokers in (self.cluster.bootstrap.partition(",")[0], self.cluster.bootstrap):
            ran = await deferToThread(nebula, "topic", "list", "-b", brokers)
            self.assertEqual(ran.code, 3)
            self.assertIn("its first start requires all of --peers, and n2 cannot be reached yet", ran.err)
            self.assertNotIn("NoNodeAvailable", ran.err)
