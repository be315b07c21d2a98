"""One node's console gets the data of other nodes as JSON."""

from typing import Any

from twisted.trial.unittest import TestCase

from nebula.broker.admin.tables import BadRequest
from nebula.broker.process.clock import pause
from nebula.testing.embedded import EmbeddedCluster

TIER = "gate"


class SeveralCase(TestCase):
    """The fixture of `SeveralTests`, here and in `test_several_nodes`."""

    timeout = 600

    async def setUp(self) -> None:  # type: ignore[override]
        from twisted.internet import reactor

        self.cluster = EmbeddedCluster(reactor, 2, console="write")
        self.addCleanup(self.cluster.stop)
        await self.cluster.start()
        self.console = self.cluster.node.console
        self.me = self.console.reader("", "127.0.0.1")

    async def act(self, name: str, **body: Any) -> Any:
        """Run an action, and wait until this node has applied it."""
        result = await self.console.act(name, body, self.me)
        controllers = [node.broker.cluster.controller for node in self.cluster.nodes.values()]
        while len({controller.applied for controller in controllers if controller is not None}) > 1:
            await pause(self.cluster.node.clock, 0.05)
        return result

    async def get(self, *path: str, **query: str) -> Any:
        return await self.console.answer([*path], {name: [value] for name, value in query.items()}, self.me)

    async def have_groups(self) -> None:
        """Make the topic where groups are stored."""
        while self.cluster.node.broker.cluster.topic("__consumer_offsets") is None:
            await self.cluster.node.broker.topics.ensure("__consumer_offsets")
            await pause(self.cluster.node.clock, 0.05)

    async def coordinator(self, group: str) -> str:
        """Return a group's coordinator once that node has reported the group,
        because a page does not wait for a late report."""
        while True:
            try:
                return (await self.get("groups", group))["coordinator"]
            except BadRequest:
                await pause(self.cluster.node.clock, 0.05)


class SeveralTests(SeveralCase):
    """Two real nodes in this process, looked at through the first."""

    async def test_a_node_that_leaves(self) -> None:
        """If this fails, nobody sees how far a drain is and what comes after it,
        or a preview promises a removal that is then refused."""
        await self.act("topic-create", topic="one", partitions=4, replicas=1)

        async def n2() -> tuple[int, int]:
            (row,) = (row for row in (await self.get("nodes"))["nodes"] if row["node"] == "n2")
            return row["partitions"], row["leaving"]

        async def refused() -> str:
            with self.assertRaises(BadRequest) as caught:
                await self.act("node-remove", node="n2", preview=True)
            return str(caught.exception)

        self.assertEqual(await n2(), (2, 0))
        self.assertIn("n2 still has replicas of 2 partitions. Drain it first", await refused())
        await self.act("node-drain", node="n2")
        self.assertIn({"n2"}, [node.view.state.drained for node in self.cluster.nodes.values()])
        seen = [await n2()]
        while seen[-1] != (0, 0):
            await pause(self.cluster.node.clock, 0.05)
            seen.append(await n2())
        self.assertEqual({partitions for partitions, _ in seen}, {0}, "where they shall be, at once")
        self.assertEqual(await refused(), "n2 is still running. Stop it first.")
