"""Reports between nodes: only changes are sent, rates use the sender's clock, and events keep their order."""

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.merged_events import MergedEvents, recent_changes
from nebula.broker.admin.tables import BadRequest, patch, table
from nebula.broker.coordinators.lag import PartitionLag
from nebula.broker.health.monitoring.group_reports import _partition_row, _with_commit
from nebula.broker.health.monitoring.node_report import VersionedRows
from nebula.broker.health.monitoring.node_snapshot import NodeSnapshot, Rate

TIER = "quick"


class VersionedRowsTests(SynchronousTestCase):
    """Rows that know when they changed."""

    def test_only_changes_are_sent(self) -> None:
        """If this fails, thousands of partitions are sent every second, though nothing happened,
        or a change is never sent."""
        versioned: VersionedRows[str] = VersionedRows()
        for name in "abc":
            versioned.put(name, name * 2)
        serial, rows, gone = versioned.since(0, 10)
        self.assertEqual((rows, gone), (["aa", "bb", "cc"], []))
        versioned.put("a", "aa")
        self.assertEqual(versioned.since(serial, 10), (serial, [], []))
        versioned.put("a", "new")
        versioned.retain("ac")
        self.assertEqual(versioned.since(serial, 10), (versioned.serial, ["new"], ["b"]))

    def test_parts(self) -> None:
        """If this fails, a row between two parts of a long account is left out."""
        versioned: VersionedRows[int] = VersionedRows()
        for number in (*range(5), 1):
            versioned.put(number, [number, len(versioned.since(0, 9)[1])])
        serial, found = 0, []
        while serial < versioned.serial:
            serial, rows, _gone = versioned.since(serial, 2)
            found += [row[0] for row in rows]
        self.assertEqual(found, [0, 2, 3, 4, 1])

    def test_a_row_that_returns_is_not_gone(self):
        """If this failed, a replica that has moved back would be missing from the reports."""
        versioned = VersionedRows()
        versioned.put("a", "old")
        versioned.retain("")
        self.assertFalse(versioned.purge_tombstones())
        versioned.put("a", "new")
        self.assertEqual(versioned.since(1, 10)[1:], (["new"], []))


class NodeSnapshotTests(SynchronousTestCase):
    """The stored state of another node."""

    def report(self, look: int, published: int, life: str = "a") -> dict[str, Any]:
        row = [7, "leader", 5, "n2", published, published, 0, 10, [published, 10 * published], [0, 0], ["n2"], [], True]
        return json.loads(
            json.dumps(
                {
                    "life": life,
                    "about": {},
                    "now": {"histograms": {"ack": [0, published]}},
                    "look": look,
                    "age": 0.5,
                    "replicas": [look, [row], []],
                    "groups": [0, [], []],
                    "events": [],
                    "beats": [],
                    "more": False,
                }
            )
        )

    def test_rates(self) -> None:
        """If this fails, the console shows twice the traffic there is, or a jump of millions after a node's restart."""
        snapshot = NodeSnapshot("n2")
        snapshot.apply_report(self.report(1, 100), 10.0)
        self.assertIsNone(snapshot.rates, "one look says nothing of a rate")
        snapshot.apply_report(self.report(2, 300), 12.0)
        self.assertEqual(snapshot.rates, {7: Rate(100.0, 1000.0)})
        self.assertEqual((snapshot.histograms, snapshot.previous_commits), ({"ack": [0, 200]}, {7: 100}))
        snapshot.apply_report(self.report(2, 300), 12.1)
        self.assertEqual(snapshot.rates, {7: Rate(100.0, 1000.0)}, "the same look, told again")
        snapshot.apply_report(self.report(1, 5, "b"), 13.0)
        self.assertIsNone(snapshot.rates)
        self.assertEqual((snapshot.is_current(15.4), snapshot.is_current(15.6)), (True, False))


class MergedTests(SynchronousTestCase):
    """The events of all nodes."""

    def event(self, node: str, number: int, ts: float, kind: str = "raft", **overrides: Any) -> dict[str, Any]:
        empty = dict.fromkeys(("group", "type", "from", "to", "term", "offset", "cause"))
        return {"id": number, "ts": ts, "node": node, "kind": kind, **empty, **overrides}

    def test_following(self) -> None:
        """If this fails, a browser that lost its node misses events at the next one, or sees them twice."""
        merged = MergedEvents()
        merged.add({"events": [self.event("n1", 1, 5.0), self.event("n1", 2, 7.0)]})
        merged.add({"events": [self.event("n2", 1, 6.0)]})
        merged.settle()
        entries = list(merged.after(""))
        self.assertEqual([(entry.node, entry.number) for entry in entries], [("n1", 1), ("n2", 1), ("n1", 2)])
        self.assertEqual([entry.event_id for entry in entries], ["n1.1", "n1.1~n2.1", "n1.2~n2.1"])
        for entry in entries:
            rest = [(event.node, event.number) for event in merged.after(entry.event_id)]
            self.assertEqual(rest, [(event.node, event.number) for event in entries[entries.index(entry) + 1 :]])
        self.assertEqual(len(list(merged.after("n1.99~x~n2.y"))), 3, "a place of another life")

    def test_a_gap(self) -> None:
        """If this fails, events that were lost look like a time in which nothing happened."""
        merged = MergedEvents()
        merged.add({"events": [self.event("n1", 1, 5.0), self.event("n1", 9, 6.0)]})
        merged.settle()
        self.assertEqual([entry.as_stream_event[0] for entry in merged.after("")], ["event", "gap", "event"])
        self.assertEqual(next(iter(merged.after("n1.1"))).gap, {"gap": {"node": "n1", "after": 1, "before": 9}})

    def test_only_new_events_are_bundled_again(self) -> None:
        """If this fails, an open console sorts thousands of events every second, or shows outdated changes."""
        merged = MergedEvents()
        self.assertEqual(merged.recent_changes(), [])
        merged.add({"events": [self.event("n1", 1, 5.0, "node", type="ready")]})
        merged.settle()
        changes = merged.recent_changes()
        self.assertEqual([row["text"] for row in changes], ["n1 is ready"])
        merged.settle()
        self.assertIs(merged.recent_changes(), changes)

    def test_bundles(self) -> None:
        """If this fails, one dead node is reported as hundreds of events, and nobody sees the cause."""
        events = [
            *(self.event("n2", i, 1.0, type="leaderless", group=f"a-{i}", **{"from": "n1"}) for i in range(8)),
            *(self.event("n2", 10 + i, 1 + i / 1000, type="elected", group=f"a-{i}", to="n2") for i in range(7)),
            self.event("n3", 1, 1.024, type="elected", group="a-7", to="n3", **{"from": "n1"}),
            self.event("n2", 30, 3.0, "gossip", type="dead", to="n1"),
            self.event("n3", 2, 3.1, "gossip", type="dead", to="n1"),
            self.event("n2", 31, 60.0, "group", type="rebalanced", group="billing", cause="member m left"),
        ]
        newest, lost = recent_changes(events)
        self.assertEqual(newest["text"], "billing rebalanced: member m left")
        self.assertEqual(lost["text"], "n1 lost, 8 partitions moved to n2, n3 in 24 ms")
        self.assertEqual((lost["ts"], lost["node"], lost["events"]), (1.0, "n1", 10))

    def test_late_events_of_a_returning_node(self) -> None:
        """If this fails, once a node is back, its old events stand above newer ones,
        and what happened while it was away disappears."""
        events = [
            self.event("n2", 1, 90.0, type="elected", group="a-0", to="n2", **{"from": "n1"}),
            self.event("n1", 1, 10.0, type="elected", group="b-0", to="n1", **{"from": "n2"}),
            self.event("n1", 2, 95.0, "node", type="ready"),
            self.event("n1", 3, 50.0, type="elected", group="a-0", to="n1", **{"from": "n2"}),
        ]
        texts = [row["text"] for row in recent_changes(events)]
        moved = "1 partition moved from {} to {}".format
        self.assertEqual(texts, ["n1 is ready", moved("n1", "n2"), moved("n2", "n1"), moved("n2", "n1")])

    def test_leaders_that_return(self) -> None:
        """If this fails, nobody sees who gave partitions away,
        and an orderly change looks like an outage of seconds."""
        events = [
            self.event("n3", i, float(i), type="elected", group=f"a-{i}", to="n3", **{"from": "n1"})
            for i in range(1, 4)
        ]
        self.assertEqual([row["text"] for row in recent_changes(events)], ["3 partitions moved from n1 to n3"])

    def test_a_commit_beyond_the_reported_end(self) -> None:
        """If this fails, the console says that a group has read further than the partition's end."""
        lag = _with_commit(PartitionLag("billing", "orders", 0, committed=9, end=11, seconds=0.1), 12)
        row = _partition_row(("orders", 0), 12, lag, None)
        self.assertEqual((row["committed"], row["end"], row["lag"]), (12, 12, 0))


class TableTests(SynchronousTestCase):
    """Lists and changes."""

    def test_pages(self) -> None:
        """If this fails, a page of a long list is not the one that was asked for."""
        rows = [{"topic": f"t{i}", "lag": i % 3 or None} for i in range(10)]
        numbers, page = table(rows, "topic", {"q": ["T"], "sort": ["-lag"], "rows": ["4"], "page": ["2"]})
        self.assertEqual((numbers["total"], numbers["found"]), (10, 10))
        self.assertEqual([row["lag"] for row in page], [1, 1, None, None])
        for bad in ({"sort": ["nothing"]}, {"page": ["0"]}, {"rows": ["x"]}, {"rows": ["501"]}, {"rows": ["9" * 5000]}):
            self.assertRaises(BadRequest, table, rows, "topic", bad)

    def test_patches(self) -> None:
        """If this fails, a browser that merges what it is sent has another answer than the node."""
        old = {"a": 1, "b": {"c": 1, "d": 2, "e": None}, "f": [1], "g": 0}
        new = {"a": 1, "b": {"c": 3, "d": 2}, "f": [1, 2], "g": None, "h": {"i": None}}
        self.assertEqual(patch(old, new), {"b": {"c": 3}, "f": [1, 2], "g": None, "h": {"i": None}})
        self.assertEqual(patch(old, dict(old)), {})
