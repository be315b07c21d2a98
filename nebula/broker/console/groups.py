"""What /api/groups answers. Each consumer group is told of by its coordinator."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from nebula.broker.console.cluster_snapshot import ClusterSnapshot
from nebula.broker.console.group_reports import OLD_S
from nebula.broker.console.report_types import GroupPortrait, GroupReport
from nebula.broker.console.tables import BadQuestion, near, table
from nebula.broker.process.turns import Pace
from nebula.cluster.groups.records import TOPIC
from nebula.http.answers.cluster import WorstLag
from nebula.http.answers.groups import ConsumerGroupRow, GroupAnswer, GroupsAnswer
from nebula.http.answers.topics import TopicReader
from nebula.http.source import Query
from nebula.model import NodeName

DescribeGroup = Callable[[NodeName, str], Awaitable[GroupPortrait | None]]
"""Asks a coordinator for all about a group."""


class GroupAnswers:
    """Answers about consumer groups, from the snapshot of now."""

    def __init__(self, snapshot: ClusterSnapshot, ask: DescribeGroup) -> None:
        self._snapshot = snapshot
        self._ask = ask

    def _all(self) -> Iterator[tuple[NodeName, GroupReport]]:
        """Each group with its coordinator."""
        for name in sorted(self._snapshot.heard):
            for row in self._snapshot.news[name].groups.values():
                yield name, row

    async def rows(self, query: Query, seen: Callable[[str], bool], pace: Pace) -> GroupsAnswer:
        """The list. `seen`: may the reader know of this group?"""
        mine = [_row(name, report) async for name, report in pace.through(self._all(), 4) if seen(report["group"])]
        numbers, rows = table(mine, "group", query)
        return {**numbers, "rows": rows, "incomplete": self.incomplete()}

    def incomplete(self) -> str | None:
        """Why there may be groups of which nobody has told; None if there are none."""
        snapshot = self._snapshot
        topic = snapshot.state.topics.topics.get(TOPIC)
        if topic is None:
            return None
        partitions = snapshot.of_topic(topic)
        leaders = {health.leader for health in partitions}
        late = sorted(name for name in leaders if name and not (name in snapshot.heard and snapshot.news[name].whole))
        if late:
            return f"{' and '.join(late)} {'has' if len(late) == 1 else 'have'} not told of all groups yet."
        if any(health.state == "leaderless" for health in partitions):
            return "Some groups have no coordinator right now."
        return "Not all nodes have told of their groups yet." if None in leaders or not leaders else None

    def readers(self) -> dict[str, list[TopicReader]]:
        """The groups that read each topic."""
        found: dict[str, list[TopicReader]] = {}
        for _name, row in self._all():
            for topic, lag in row["topics"].items():
                records, seconds = lag or (None, None)
                found.setdefault(topic, []).append({"group": row["group"], "lag": records, "seconds": seconds})
        return found

    def worst(self) -> WorstLag | None:
        """The group that is latest; None if all are up to date.

        Coordinators measure at different moments. So of those that are about equally late, it is the one with most records.
        """
        late = [(row["lag"], row["group"], row["seconds"] or 0.0) for _name, row in self._all() if row["lag"]]
        if not late:
            return None
        latest = max(seconds for _records, _group, seconds in late)
        records, group, seconds = max(each for each in late if each[2] >= latest - min(OLD_S, latest / 2))
        return {"group": group, "records": records, "seconds": seconds}

    def unmeasured(self) -> str | None:
        """Says so if it is not known of some group how far it is behind."""
        names = [row["group"] for _name, row in self._all() if row["lag"] is None and None in row["topics"].values()]
        more = f" and {len(names) - 1:,} more" if len(names) > 1 else ""
        return f"The lag of {min(names)}{more} is not measured yet." if names else None

    async def one(self, name: str) -> GroupAnswer:
        """All about a group. :raises BadQuestion: there is none of this name."""
        coordinator = next((node for node, row in self._all() if row["group"] == name), None)
        found = await self._ask(coordinator, name) if coordinator is not None else None
        if coordinator is None or found is None:
            known = (row["group"] for _name, row in self._all())
            raise BadQuestion(f"There is no group {name!r}.", near(name, known), 404)
        return {**found, "topics": list(found["topics"]), "coordinator": coordinator}


def _row(coordinator: NodeName, report: GroupReport) -> ConsumerGroupRow:
    return {
        **report,
        "topics": list(report["topics"]),
        "coordinator": coordinator,
        "partitions": report.get("partitions"),
    }
