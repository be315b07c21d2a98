"""Taking a node off the cluster, and moving replicas."""

from threading import Event
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.node_plans import NamedNode
from nebula.cli.arguments import parse_node
from nebula.client import Node
from nebula.cluster.placement import plan_drain
from nebula.errors import TimedOut
from nebula.model import TopicPartition
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes
from nebula.operations.reassignment import Pacer
from tests.cli.live import Live

TIER = "full"

A, B = TopicPartition("a", 0), TopicPartition("b", 0)


class HalfFrozen:
    """A client of three nodes. The last one accepts connections and answers nothing, until the client is closed."""

    def __init__(self) -> None:
        self.closed = Event()

    def nodes(self) -> list[Node]:
        """As the cluster's state has them."""
        return [Node(number, "127.0.0.1", 7000 + number) for number in (1, 2, 3)]

    def report(self, _path: str, *, node: int | None, timeout: float | None) -> Any:
        """Ask one node; None: any, which may be the frozen one."""
        if node in (None, 3):
            self.closed.wait(timeout)
            raise TimedOut("it does not answer")
        return {
            "nodes": [{"id": each, "node": f"n{each}", "state": "up" if each < 3 else "suspect"} for each in (1, 2, 3)]
        }


class NameTests(SynchronousTestCase):
    """Nodes by their names."""

    def test_while_a_node_hangs(self) -> None:
        """If this failed, a node could not be named just when it has to be taken off: while it hangs."""
        client = HalfFrozen()
        self.addCleanup(client.closed.set)
        self.assertEqual(parse_node("n3", list_nodes(client, Feedback())), NamedNode(3, "n3", False))


class PlanTests(SynchronousTestCase):
    """Where the replicas of a node go."""

    def test_to_the_emptiest(self) -> None:
        """Broken: all replicas of a node go to one other node, or twice to the same."""
        moves, stuck = plan_drain({A: [4, 1], B: [2, 4], TopicPartition("c", 0): [1, 2]}, 4, [1, 2, 3], False)
        self.assertEqual((moves, stuck), ({A: [3, 1], B: [2, 3]}, []))

    def test_nowhere_to_go(self) -> None:
        """Broken: a partition silently gets fewer replicas, or its last one is taken away."""
        known = {A: [1, 2, 3], B: [3]}
        self.assertEqual(plan_drain(known, 3, [1, 2], False), ({B: [1]}, [A]))
        self.assertEqual(plan_drain(known, 3, [1, 2], True), ({A: [1, 2], B: [1]}, []))
        self.assertEqual(plan_drain({B: [3]}, 3, [], True), ({}, [B]))


class PacerTests(SynchronousTestCase):
    def test_limits(self) -> None:
        """If this failed, `members balance` would copy faster than --throttle,
        or move more partitions at a time than --max-moves."""
        clock = Clock()
        pacer = Pacer(2, 100, clock.seconds)
        self.assertFalse(pacer.admit(2, 0))
        self.assertEqual([pacer.admit(0, 1000), pacer.admit(1, 1000)], [True, False])
        clock.advance(9)
        self.assertFalse(pacer.admit(0, 1000))
        clock.advance(1000)
        self.assertEqual([pacer.admit(0, 1000), pacer.admit(1, 1000)], [True, False])


class MovingTests(Live):
    """Three nodes."""

    async def test_a_node_leaves(self) -> None:
        """Broken: taking a node off the cluster needs Kafka's tools, and Java."""
        await self.good("topic", "create", "orders", "-p", "2", "-r", "2")
        await self.good("topic", "move", "orders", "n3,n2")
        await self.stored_on([3, 2], [2, 3])
        self.assertIn("still has replicas of 2 partitions", (await self.ran("members", "remove", "n3")).err)
        for _ in range(2):  # the second time there is nothing to do
            self.assertIn("n3 has no replicas", (await self.good("members", "drain", "n3")).err)
        await self.stored_on([1, 2], [2, 1])
        await self.good("topic", "create", "later", "-p", "1")
        self.assertEqual(sorted((await self.rows("topic", "describe", "later"))[0]["replicas"]), [1, 2])
        self.assertIn("n3 is drained", (await self.ran("topic", "move", "later", "n1,n3")).err)
        self.assertIn("n3 is still running. Stop it first", (await self.ran("members", "remove", "n3")).err)
        self.assertIn("n3", (await self.ran("members", "remove", "n3", "--yes")).err)
        await self.cluster.nodes.pop("n3").stopService()
        await self.until("removed n3\n", "members", "remove", "n3", "--yes")
        await self.until("there is no node 'n3'. Nodes: n1, n2", "members", "drain", "n3")
        await self.settled(lambda rows: [row["name"] for row in rows] == ["n1", "n2"], "members")

    async def stored_on(self, *nodes: list[int]) -> None:
        """Wait until the command says that the partitions are on these nodes."""
        await self.settled(lambda rows: [row["replicas"] for row in rows] == [*nodes], "topic", "describe", "orders")


class SpreadTests(Live):
    """`nebula members spread`, where two of three nodes stand in one rack."""

    racks = {"n1": "a", "n2": "a", "n3": "b"}

    def begun(self) -> object:
        """Start the nodes, each with its rack."""
        begin = self.cluster._create_node

        def in_rack(name: str, ports: dict[str, int]) -> None:
            self.cluster._settings["rack"] = self.racks[name]
            begin(name, ports)

        self.cluster._create_node = in_rack  # type: ignore[method-assign]
        return self.cluster.start()

    async def test_spread(self) -> None:
        """If this failed, a cluster that got racks later would lose both replicas of a partition with one of them."""
        views = [node.view for node in self.cluster.nodes.values()]
        for view in views:
            await view.wait_until(lambda view=view: view.state.racks == self.racks, 60)
        self.assertEqual([row["rack"] for row in await self.rows("members")], ["a", "a", "b"])
        await self.good("topic", "create", "orders", "-p", "1", "-r", "2")
        (row,) = await self.rows("topic", "describe", "orders")
        self.assertIn(3, row["replicas"], "it is new, and spread from the beginning")
        await self.good("topic", "move", "orders", "n1,n2")
        await self.good("members", "drain", "n3")
        self.assertIn("as far as possible", (await self.good("members", "spread", "--yes")).err, "n3 is drained")
        await self.good("members", "undrain", "n3")
        self.assertIn("1 partition would be spread; add --yes", (await self.good("members", "spread")).err)
        self.assertIn("1 partition spread", (await self.good("members", "spread", "--yes")).err)
        await self.settled(lambda rows: [row["replicas"] for row in rows] == [[1, 3]], "topic", "describe", "orders")
        self.assertIn("as far as possible", (await self.good("members", "spread", "--yes")).err)


class NoRackTests(Live):
    """The same command where nobody has named a rack."""

    size = 1

    async def test_nothing_to_go_by(self) -> None:
        """If this failed, somebody would believe that replicas are spread over racks which the
        cluster does not know."""
        ran = await self.ran("members", "spread")
        self.assertEqual((ran.code, "Restart the nodes with --rack" in ran.err), (1, True), ran)
