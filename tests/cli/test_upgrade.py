"""`nebula upgrade`: what a cluster of an older release may use, and when."""

from __future__ import annotations

import re

from nebula.broker.control.identity import Identity
from nebula.levels import FIRST, NEWEST, Level
from nebula.model import Voter
from tests.cli.live import Live

TIER = "full"


class UpgradeTests(Live):
    """Two nodes whose cluster was founded by the first release."""

    size = 2

    async def begun(self) -> None:  # type: ignore[override]
        adopt = Identity.adopt

        def as_then(identity: Identity, cluster: str, voters: tuple[Voter, ...], _founded: Level = 0) -> None:
            adopt(identity, cluster, voters, FIRST)

        self.patch(Identity, "adopt", as_then)
        await self.cluster.start()

    async def test_before_and_after(self) -> None:
        """Broken: somebody uses what an older node cannot read, or is not told how to go on."""
        self.assertIn("Finalize it with `nebula upgrade -b ", (await self.ran("doctor")).out)
        refused = await self.ran("quota", "set", "--user", "ann", "producer_byte_rate=1000")
        self.assertIn("run `nebula upgrade -b ", refused.err)
        await self.good("topic", "create", "orders", "-p", "1")
        for change in (
            ("quota", "set", "--user", "ann", "producer_byte_rate=1000"),
            ("group", "alter", "--defaults", "-c", "share.auto.offset.reset=earliest"),
            ("topic", "alter", "orders", "-c", "confluent.value.schema.validation=true"),
        ):
            self.assertEqual(re.findall(r"NEB-\d+", (await self.ran(*change)).err), ["NEB-1111"], change)
        self.assertIn(f"would finalize the cluster from level {FIRST} to {NEWEST}", (await self.good("upgrade")).err)
        self.assertIn("No node can be rolled back to an older release now", (await self.good("upgrade", "--yes")).err)
        await self.good("quota", "set", "--user", "ann", "producer_byte_rate=1000")
        await self.until("nothing to do", "upgrade")
        await self.settled(lambda rows: all(row["check"] != "upgrade" for row in rows), "doctor")
        await self.settled(lambda rows: all(row["status"] in ("ok", "unknown") for row in rows), "doctor")

    async def test_drain_before_the_upgrade(self) -> None:
        """If this failed, the operator would be told to stop a node without which the controller has no majority."""
        refused = await self.ran("members", "drain", "n2")
        self.assertEqual((refused.code, "stopping it would stop the cluster" in refused.err), (1, True), refused)
        await self.good("upgrade", "--yes")
        await self.until("nothing to do", "upgrade")
        await self.until("n2 has no replicas; stop it", "members", "drain", "n2")
        await self.cluster.nodes.pop("n2").stopService()
        await self.until("removed n2", "members", "remove", "n2", "--yes")

    async def test_a_node_is_away(self) -> None:
        """Broken: the cluster uses what a node does not know that comes back with an older release."""
        await self.cluster.nodes.pop("n2").stopService()
        refused = await self.until("n2 cannot be reached", "upgrade", "--yes")
        self.assertEqual(refused.code, 1)
