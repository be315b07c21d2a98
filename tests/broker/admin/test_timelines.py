"""Time lines of fail-overs and rebalances."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.merged_events import recent_changes
from nebula.broker.admin.tables import BadRequest
from nebula.broker.admin.timelines import timeline

TIER = "quick"


def event(ts: float, node: str, kind: str, what: str, **overrides: Any) -> dict[str, Any]:
    empty = dict.fromkeys(("group", "from", "to", "term", "offset", "cause"))
    return {"ts": ts, "node": node, "kind": kind, "type": what, **empty, **overrides}


FAILOVER = [
    event(9.9, "n2", "console", "chaos", cause="n1 is killed."),
    event(10.2, "n2", "raft", "leaderless", group="a-0", term=3, silence_s=0.25, **{"from": "n1"}),
    event(10.3, "n2", "raft", "leaderless", group="a-0", term=4),
    event(10.4, "n2", "raft", "elected", group="a-0", term=4, to="n2"),
    event(10.5, "n3", "raft", "elected", group="b-0", term=9, to="n3", **{"from": "n1"}),
    event(10.6, "n2", "node", "publishes", group="a-0", term=4),
    event(11.0, "n3", "gossip", "suspect", to="n1"),
    event(12.0, "n3", "gossip", "dead", to="n1"),
    event(12.1, "n2", "gossip", "dead", to="n1"),
    event(12.2, "n1", "gossip", "dead", to="n3"),
]


class TimelineTests(SynchronousTestCase):
    """Rows of "lately", opened."""

    def steps(self, events: list[dict[str, Any]]) -> list[str]:
        row = recent_changes(events)[0]
        answer = timeline(events, {"ts": [str(row["ts"])], "node": [row["node"]]})
        self.assertEqual(answer["text"], row["text"])
        self.assertEqual([step["ts"] for step in answer["steps"]], sorted(step["ts"] for step in answer["steps"]))
        return [step["text"] for step in answer["steps"]]

    def test_a_failover(self) -> None:
        """If this fails, nobody can see why publishing stood still for a second: the silence, the votes,
        or the first publish."""
        self.assertEqual(
            self.steps(FAILOVER),
            [
                "Console action: n1 is killed.", "Last contact with n1", "n2 is the first node to detect its absence",
                "The first election begins", "n2 becomes the leader of a-0",
                "All 2 partitions have a leader: n2 1, n3 1", "The first write after the failover is acknowledged: a-0",
                "Gossip on n3 reports that n1 is suspect", "Gossip on n3 reports that n1 is dead",
                "Gossip on n2 reports that n1 is dead",
            ],
        )  # fmt: skip

    def test_a_killed_node(self) -> None:
        """If this failed, the timeline of a killed node would be empty,
        because the time of its last contact is unknown."""
        steps = self.steps([FAILOVER[0], FAILOVER[1] | {"has_exited": True}, *FAILOVER[2:]])
        self.assertEqual(steps[1], "n2 detects that the process of n1 has exited")

    def test_the_wording_of_a_cause_does_not_matter(self) -> None:
        """If this failed, rewording an event would remove steps from the timeline."""
        for fields, step in (
            ({"has_exited": True}, "n2 detects that the process of n1 has exited"),
            ({"has_exited": False, "silence_s": 0.25}, "Last contact with n1"),
        ):
            events = [FAILOVER[0], FAILOVER[1] | fields | {"cause": "other words"}, *FAILOVER[2:]]
            self.assertEqual(self.steps(events)[1], step)

    def test_a_leadership_transfer(self) -> None:
        """If this failed, the timeline would report a loss of contact with a node that has only transferred its
        leadership."""
        events = [event for event in FAILOVER if event["kind"] == "raft"]
        self.assertEqual(self.steps(events)[:2], ["n1 gives up its leadership", "The first election begins"])

    def test_an_isolated_node(self) -> None:
        """If this failed, the timeline would report that all other nodes have failed when one node's links are cut."""
        self.assertEqual(
            [row["text"].partition(",")[0] for row in recent_changes(FAILOVER)], ["n1 is killed.", "n1 lost"][::-1]
        )

    def test_a_rebalance(self) -> None:
        """If this fails, nobody sees how long a group stood still, and for whom."""
        events = [
            event(
                1.0,
                "n2",
                "group",
                "rebalance",
                group="g",
                term=4,
                cause="member m sent no heartbeat for 45.0 s",
                **{"from": "3 members"},
            ),
            event(2.0, "n2", "group", "rebalanced", group="other", term=5, to="9 members", cause="x"),
            event(
                37.0,
                "n2",
                "group",
                "rebalanced",
                group="g",
                term=5,
                to="2 members",
                cause="member m sent no heartbeat for 45.0 s",
            ),
        ]
        expected = "member m sent no heartbeat for 45.0 s: g starts to rebalance, with 3 members"
        self.assertEqual(self.steps(events), [expected, "2 members have their partitions"])
        events[-1]["to"] = "1 member"
        self.assertEqual(self.steps(events), [expected, "1 member has its partitions"])

    def test_forgotten(self) -> None:
        """If this fails, a link that was sent to a colleague causes a traceback a day later."""
        self.assertRaises(BadRequest, timeline, FAILOVER, {"ts": ["5"], "node": ["n1"]})
