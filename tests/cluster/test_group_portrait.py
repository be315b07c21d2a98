"""The description of a group that explains why it does not consume."""

from types import SimpleNamespace
from typing import Any

from nebula.cluster.groups import describe_group
from tests.cluster.group_story import Story

TIER = "quick"


class PortraitTests(Story):
    """Two members, of which one falls silent."""

    def describe(self) -> dict[str, Any]:
        return describe_group(self.group, self.rebalances.newest("g", 5), self.now, 1_000_000.0 + self.now)

    def test_a_silent_member(self) -> None:
        """If this fails, a crashed consumer cannot be seen, while its partitions stand still for the whole session."""
        (only,) = self.join(session=45_000)
        self.sync(only, {only.member_id: b"all"})
        line = SimpleNamespace(open=True)
        self.group.members[only.member_id].line = line
        self.now += 31
        line.open = False
        row = self.describe()["members"][0]
        self.assertEqual(
            (row["heard_s"], row["connected"], row["given_up_in_s"], row["joining"]), (31.0, False, 14.0, False)
        )

    def test_the_members_that_a_rebalance_waits_for(self) -> None:
        """If this fails, a rebalance stands still for a minute, and nobody can say because of whom."""
        (first,) = self.join(session=45_000)
        self.sync(first, {first.member_id: b"all"})
        self.now += 5
        self.join(session=45_000)
        self.now += 10
        told = self.describe()
        self.assertEqual((told["waits_for"], told["waits_s"]), ([first.member_id], 30.0))
        self.assertEqual([row["joining"] for row in told["members"]], [False, True])
        latest = told["rebalances"][0]
        self.assertEqual((latest["cause"], latest["seconds"], latest["at"]), ("joined", None, 1_000_105.0))

    def test_the_member_that_an_assignment_waits_for(self) -> None:
        """If this fails, a leader that died between joining and assigning stops its group, and is not named."""
        (only,) = self.join(session=45_000)
        self.now += 2
        told = self.describe()
        self.assertEqual((told["waits_for"], told["waits_s"]), ([only.member_id], 43.0))
        self.sync(only, {only.member_id: b"all"})
        told = self.describe()
        self.assertEqual((told["waits_for"], told["waits_s"]), ([], None))
        self.assertEqual((told["rebalances"][0]["seconds"], told["rebalances"][0]["members_after"]), (2.0, 1))
