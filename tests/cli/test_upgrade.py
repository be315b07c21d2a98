"""`nebula upgrade`: what a cluster of an older release may use, and when."""

from nebula.broker.control.identity import Identity
from nebula.levels import NEWEST, OLDEST, Level
from nebula.model import Voter
from tests.cli.live import Live

TIER = "full"


class UpgradeTests(Live):
    """Two nodes whose cluster was founded by the previous release."""

    size = 2

    async def begun(self) -> None:  # type: ignore[override]
        adopt = Identity.adopt

        def as_then(identity: Identity, cluster: str, voters: tuple[Voter, ...], _founded: Level = 0) -> None:
            adopt(identity, cluster, voters, OLDEST)

        self.patch(Identity, "adopt", as_then)
        await self.cluster.start()

    async def test_before_and_after(self) -> None:
        """Broken: an operator is not told how to go on."""
        self.assertIn("Finalize it with `nebula upgrade -b ", (await self.ran("doctor")).out)
        self.assertIn(f"would finalize the cluster from level {OLDEST} to {NEWEST}", (await self.good("upgrade")).err)
        self.assertIn("No node can be rolled back to an older release now", (await self.good("upgrade", "--yes")).err)
        await self.until("nothing to do", "upgrade")
        await self.settled(lambda rows: all(row["check"] != "upgrade" for row in rows), "doctor")
        await self.settled(lambda rows: all(row["status"] in ("ok", "unknown") for row in rows), "doctor")

    async def test_a_node_is_away(self) -> None:
        """Broken: the cluster uses what a node does not know that comes back with an older release."""
        await self.cluster.nodes.pop("n2").stopService()
        refused = await self.until("n2 cannot be reached", "upgrade", "--yes")
        self.assertEqual(refused.code, 1)
