"""`nebula raft`, and what it says while nodes go and come back."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.commands.raft import EventSummaries, follow, reachability_changes
from nebula.errors import ConnectionRefused
from tests.cli.live import Live
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"


def event(ts: float, kind: str, what: str, **more: Any) -> dict[str, Any]:
    """An event as nodes tell it."""
    rest = dict.fromkeys(("group", "from", "to", "term", "offset", "cause"))
    return {"id": 1, "ts": ts, "node": "n2", "kind": kind, "type": what, **rest, **more}


class Enough(Exception):
    """The test has seen what it wants."""


class WatchingTests(SynchronousTestCase):
    """A cluster that is told."""

    def test_one_line_a_cause(self) -> None:
        """Broken: the death of a node is as many lines as it had partitions, and its cause is in none of them."""
        causes = EventSummaries()
        for number in range(8):
            causes.add(
                event(100 + number / 1000, "raft", "elected", group=f"orders-{number}", **{"from": "n1", "to": "n2"})
            )
        self.assertEqual(list(causes.ready(102)), [])  # who is lost is not known yet
        causes.add(event(103, "gossip", "dead", to="n1"))
        (line,) = causes.ready(105)
        self.assertIn("n1 lost, 8 partitions moved to n2 in 7 ms", line)
        self.assertEqual(list(causes.ready(200)), [])

    def test_nodes_come_and_go(self) -> None:
        """Broken: a node that is killed and started again vanishes from the picture without a word."""
        states: dict[str, str] = {}
        self.assertEqual(list(reachability_changes(states, [{"node": "n3", "state": "up"}])), [])
        self.assertEqual(
            list(reachability_changes(states, [{"node": "n3", "state": "away"}])),
            ["n3: unreachable; its events are not shown"],
        )
        self.assertEqual(list(reachability_changes(states, [{"node": "n3", "state": "away"}])), [])
        self.assertEqual(list(reachability_changes(states, [{"node": "n3", "state": "up"}])), ["n3: reachable again"])

    def test_it_goes_on(self) -> None:
        """Broken: watching ends when the last node it hears dies, which is when one wants to see what comes next."""
        answers: list[Any] = [
            ConnectionRefused("x"),
            ConnectionRefused("x"),
            {"nodes": []},
            {"last_event": "n2.1", "entries": []},
        ]

        class Client:
            """Two failures, then the cluster is back."""

            def report(self, _path: str, **_options) -> Any:
                if not answers:
                    raise Enough
                answer = answers.pop(0)
                if isinstance(answer, Exception):
                    raise answer
                return answer

        self.assertRaises(Enough, follow, Client(), None, False, lambda _seconds: None)


@in_tier("gate")
class RaftTests(Live):
    """Real nodes."""

    async def test_replicas(self) -> None:
        """Broken: nobody sees the roles of a partition's replicas; or from another machine."""
        await self.good("topic", "create", "orders", "-p", "2")
        await self.until("leader", "raft", "orders-0")
        self.assertEqual({row["node"] for row in await self.rows("raft", "orders-1")}, {"n1", "n2", "n3"})
        self.assertEqual(len(await self.rows("raft", "orders")), 6)
        self.assertEqual(len(await self.rows("raft", "controller")), 3)
        self.assertEqual(nebula("raft", "-b", "127.0.0.1:1").code, 3)
