"""One node's console shows the data of other nodes, also while leaders move."""

from nebula.broker.process.clock import pause
from tests.broker.admin.test_several import SeveralCase

TIER = "full"


class SeveralTests(SeveralCase):
    """Two real nodes in this process. The tests use the first one's console."""

    async def test_data_of_other_nodes(self) -> None:
        """If this failed, a console would show only its own node's records, groups and history."""
        await self.act("topic-create", topic="one", partitions=2, replicas=1)
        for index in (0, 1):
            await self.act("publish", topic="one", value=f"v{index}", partition=index)
        partitions = (await self.get("topics", "one"))["partitions"]
        self.assertEqual({row["leader"] for row in partitions}, {"n1", "n2"})
        lines = [line async for line in self.console.records({"topic": ["one"], "value": ["v"]}, self.me)]
        self.assertEqual(sorted(line["record"]["value"]["text"] for line in lines if "record" in line), ["v0", "v1"])
        await self.have_groups()
        coordinators = set()
        for name in "abcdefgh":  # their coordinators are on both nodes
            await self.act("group-reset", group=name, topic="one", to="latest")
            coordinators.add(await self.coordinator(name))
        self.assertEqual(coordinators, {"n1", "n2"})
        history = await self.get("history", at="-1")
        self.assertEqual((history["gaps"], history["map"]["nodes"]), ([], ["n1", "n2"]))
        healthy = "Everything works. With 2 nodes, the cluster cannot tolerate a failure."
        while (await self.get("cluster"))["verdict"]["text"] != healthy:
            await pause(self.cluster.node.clock, 0.05)  # a replica may be late for a moment

    async def test_while_leaders_move(self) -> None:
        """If this failed, an action would be refused while the controller or a coordinator moves."""
        await self.act("topic-create", topic="one", partitions=2)
        await self.have_groups()
        for name, body in (
            ("topic-create", {"topic": "two"}),
            ("topic-configure", {"topic": "two", "configs": {"retention.ms": "1d"}}),
            ("group-reset", {"group": "g", "topic": "one", "to": "latest"}),
            ("group-delete", {"group": "g"}),
            ("node-yield", {"node": "n2"}),
            ("topic-delete", {"topic": "two"}),
        ):
            for node in self.cluster.nodes.values():
                node.broker.replicas.hand_over()
            self.assertTrue((await self.act(name, **body))["done"])
