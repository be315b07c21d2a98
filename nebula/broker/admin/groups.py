"""The handlers of /api/groups. Each consumer group is reported by its coordinator."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial

from twisted.internet.defer import TimeoutError

from nebula.broker.admin.queues import queue_report
from nebula.broker.admin.responses.cluster import WorstLag
from nebula.broker.admin.responses.groups import (
    ConsumerGroupRow,
    GroupResponse,
    GroupsResponse,
    GroupSummary,
    QueueNotice,
    QueuesResponse,
    RestrictionsRow,
)
from nebula.broker.admin.responses.topics import ConfigRow, TopicReader
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, suggest_name, table
from nebula.broker.admin.topics import config_rows
from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.errors import PeerGone
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.group_limits import usual_configs
from nebula.broker.coordinators.lag import ROUND_S
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.group_reports import MAX_LAG_AGE_ROUNDS
from nebula.broker.health.monitoring.report_types import DetailedGroupReport, GroupReport
from nebula.broker.process.turns import Pace
from nebula.broker.settings import NodeSettings
from nebula.cluster.group_configs import GROUPS, LETTERS_TO, in_effect
from nebula.cluster.groups.records import TOPIC
from nebula.errors.words import format_count
from nebula.model import NebulaError, NodeName
from nebula.records.letters import letter_topic
from nebula.records.retries import retry_topic
from nebula.wire.queue_restrictions import QueueRestrictions

DescribeGroup = Callable[
    [NodeName, PeerCall[[str], DetailedGroupReport | None], str], Awaitable[DetailedGroupReport | None]
]
"""Makes a peer call that describes a group. It takes the coordinator, the call and the group."""


class GroupDetails:
    """The parts of a group's page that do not come from its coordinator."""

    def __init__(
        self, cluster: ClusterView, settings: NodeSettings, calls: PeerCalls, wall_ms: Callable[[], int]
    ) -> None:
        self.wall_ms = wall_ms
        self._cluster = cluster
        self._settings = settings
        self.queue = partial(queue_report, cluster, calls)

    def in_effect(self, own: Mapping[str, str]) -> dict[str, str]:
        """The values of all configs for a group with these overrides."""
        defaults = {name: definition.default for name, definition in GROUPS.items()}
        return {**defaults, **usual_configs(self._settings), **in_effect(own, self._cluster.state.cluster_configs)}

    def restrictions(self, group: str) -> RestrictionsRow:
        restrictions = QueueRestrictions.of(self._cluster.state.group_configs.get(group, {}), self.wall_ms())
        return {
            "paused": restrictions.paused,
            "paused_until_ms": restrictions.paused_until_ms,
            "limits": restrictions.describe_limits(),
            "fair": restrictions.is_fair,
        }

    def configs(self, group: str, protocol: str) -> list[ConfigRow]:
        own = self._cluster.state.group_configs.get(group, {})
        prefixes = (f"{protocol}.", "errors.", "nebula.") if protocol == "share" else (f"{protocol}.",)
        definitions = {name: definition for name, definition in GROUPS.items() if name.startswith(prefixes)}
        return config_rows(definitions, self.in_effect({LETTERS_TO.name: letter_topic(group), **own}), own)


class GroupHandlers:
    """The handlers for consumer groups, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot, ask: DescribeGroup, details: GroupDetails) -> None:
        self._snapshot = snapshot
        self._ask = ask
        self._details = details

    def _all_groups(self) -> Iterator[tuple[NodeName, GroupReport]]:
        """Each group with its coordinator."""
        for name in sorted(self._snapshot.reporting):
            for row in self._snapshot.nodes[name].groups.values():
                yield name, row

    async def rows(
        self, query: Query, may_see: Callable[[str], bool], pace: Pace, letters: Callable[[str], int | None]
    ) -> GroupsResponse:
        """The list of groups. `may_see` returns whether the reader may see a group, and `letters` its dead letters."""
        visible = [
            _group_row(name, report, letters(report["group"]), self._is_paused(report))
            async for name, report in pace.through(self._all_groups(), 4)
            if may_see(report["group"])
        ]
        numbers, rows = table(visible, "group", query)
        return {**numbers, "rows": rows, "incomplete": self.incomplete()}

    def _is_paused(self, report: GroupReport) -> bool:
        return report.get("protocol") == "share" and self._details.restrictions(report["group"])["paused"]

    async def notices(
        self,
        query: Query,
        may_see: Callable[[str], bool],
        pace: Pace,
        letters: Callable[[str], int | None],
        retries: Mapping[str, int | None],
    ) -> QueuesResponse:
        """The groups that the overview names."""
        found: list[tuple[bool, int, str, str]] = []
        async for _node, report in pace.through(self._all_groups(), 10):
            name, is_queue = report["group"], report.get("protocol") == "share"
            dead, waiting = letters(name) or 0, retries.get(name) or 0
            unattended = (report["lag"] or 0) if is_queue and not report["members"] else 0
            if retry_topic(name) in report["topics"]:  # its lag includes the waiting retries
                unattended = max(0, unattended - waiting)
            text = _notice(self._is_paused(report), unattended, waiting, dead)
            if text and may_see(name):
                found.append((not unattended, -dead - waiting, name, text))
        rows: list[QueueNotice] = [{"group": name, "text": text} for _, _, name, text in sorted(found)]
        numbers, page = table(rows, "group", query, by="")
        return {**numbers, "rows": page}

    def incomplete(self) -> str | None:
        """Why the list of groups may be incomplete; None if it is complete."""
        snapshot = self._snapshot
        topic = snapshot.state.topics.topics.get(TOPIC)
        if topic is None:
            return None
        partitions = snapshot.of_topic(topic)
        leaders = {health.leader for health in partitions}
        unreported = sorted(
            name for name in leaders if name and not (name in snapshot.reporting and snapshot.nodes[name].is_complete)
        )
        if unreported:
            return (
                f"{' and '.join(unreported)} {'has' if len(unreported) == 1 else 'have'} not reported all groups yet."
            )
        if any(health.state == "leaderless" for health in partitions):
            return "Some groups have no coordinator right now."
        return "Not all nodes have reported their groups yet." if None in leaders or not leaders else None

    def _lacks_coordinator(self, name: str) -> bool:
        """Whether a node is missing, and no node that responds is known to coordinate this group."""
        snapshot = self._snapshot
        topic = snapshot.state.topics.topics.get(TOPIC)
        if topic is None or snapshot.reporting >= snapshot.state.nodes.keys():
            return False
        health = snapshot.health.get(topic.partitions[coordinating_partition(name, len(topic.partitions))].group)
        return health is None or health.leader not in snapshot.reporting

    async def readers(self, pace: Pace) -> dict[str, list[TopicReader]]:
        """The groups that read each topic."""
        by_topic: dict[str, list[TopicReader]] = {}
        async for _name, row in pace.through(self._all_groups(), 4):
            for topic, lag in row["topics"].items():
                records, seconds = lag or (None, None)
                by_topic.setdefault(topic, []).append({"group": row["group"], "lag": records, "seconds": seconds})
        return by_topic

    def worst(self, may_see: Callable[[str], bool]) -> WorstLag | None:
        """The group with the oldest unread record; None if no group lags.

        Coordinators measure at different times. So among groups with a similar lag in seconds, the one with the most
        records is chosen.
        """
        rows = (row for _name, row in self._all_groups() if may_see(row["group"]))
        lagging = [(row["lag"], row["group"], row["seconds"] or 0.0) for row in rows if row["lag"]]
        if not lagging:
            return None
        max_seconds = max(seconds for _records, _group, seconds in lagging)
        tolerance_s = min(MAX_LAG_AGE_ROUNDS * ROUND_S, max_seconds / 2)
        records, group, seconds = max(each for each in lagging if each[2] >= max_seconds - tolerance_s)
        return {"group": group, "records": records, "seconds": seconds}

    def unmeasured(self) -> str | None:
        """A sentence that names the groups whose lag is not measured yet; None if there are none."""
        names = [
            row["group"] for _name, row in self._all_groups() if row["lag"] is None and None in row["topics"].values()
        ]
        more = f" and {len(names) - 1:,} more" if len(names) > 1 else ""
        return f"The lag of {min(names)}{more} has not been measured yet." if names else None

    async def one(self, name: str, current: bool = False) -> GroupResponse:
        """Describe a group. With `current`, its coordinator measures the lag now.

        :raises BadRequest: there is no such group.
        """
        call = describe_group_now if current else describe_group
        coordinator = next((node for node, row in self._all_groups() if row["group"] == name), None)
        is_silent, report = False, None
        if coordinator is not None:
            try:
                report = await self._ask(coordinator, call, name)
            except PeerGone, TimeoutError:
                is_silent = True
        others = sorted(self._snapshot.reporting - {coordinator}, reverse=True)
        while report is None and others:  # the group, or its coordinator, may be newer than the snapshot
            coordinator = others.pop()
            try:
                report = await self._ask(coordinator, call, name)
            except (NebulaError, TimeoutError) as error:
                is_silent |= isinstance(error, TimeoutError)
        if coordinator is None or report is None:
            if is_silent or self._lacks_coordinator(name):
                raise BadRequest(f"The coordinator of the group {name!r} is unavailable.", "Run `nebula doctor`.", 503)
            known = (row["group"] for _name, row in self._all_groups())
            raise BadRequest(f"There is no group {name!r}.", suggest_name(name, known), 404)
        protocol = report.get("protocol", "classic")
        return {
            **report,
            "held_up": report.get("held_up"),
            "current": report.get("current", False),
            "topics": list(report["topics"]),
            "topics_incomplete": None,
            "coordinator": coordinator,
            "configs": self._details.configs(name, protocol),
            "queue": await self._details.queue(name, report["partitions"]) if protocol == "share" else None,
            "restrictions": self._details.restrictions(name) if protocol == "share" else None,
            "failures": None,
            "waiting": None,
        }


def hide_topics(group: GroupSummary, may_see: Callable[[str], bool]) -> set[str]:
    """Remove the topics that the reader may not see from a group's summary, and return them."""
    if hidden := {name for name in group["topics"] if not may_see(name)}:
        group["topics"] = [name for name in group["topics"] if name not in hidden]
        group["topics_incomplete"] = "You may not describe all of its topics."
        if _mentions(group["trouble"] or "", hidden):
            group["trouble"] = "It has a problem with a topic that you may not describe."
    return hidden


def hide_topic_details(group: GroupResponse, may_see: Callable[[str], bool]) -> None:
    """Remove those topics from a group's page, with the rows and the sentences that name them."""
    hidden = hide_topics(group, may_see)

    def visible(texts: list[str]) -> list[str]:
        return [text for text in texts if not _mentions(text, hidden)]

    group["partitions"] = [row for row in group["partitions"] if may_see(row["topic"])]
    group["members"] = [
        {**member, "reads": [row for row in member["reads"] if may_see(row["topic"])]} for member in group["members"]
    ]
    group["rebalances"] = [
        {**row, "text": row["cause"] if _mentions(row["text"], hidden) else row["text"], "notes": visible(row["notes"])}
        for row in group["rebalances"]
    ]
    if (queue := group["queue"]) is not None:
        queue["partitions"] = [row for row in queue["partitions"] if may_see(row["topic"])]
        queue["limits"] = visible(queue["limits"])
    if (waiting := group["waiting"]) is not None:
        waiting["sentences"] = visible(waiting["sentences"])


def _mentions(text: str, names: set[str]) -> bool:
    return any(name in text for name in names)


def _notice(is_paused: bool, unattended: int, retries: int, letters: int) -> str:
    """The text of a `QueueNotice`; empty if the group needs no attention."""
    failures = [f"{format_count(retries, 'job')} waiting for a retry"] if retries else []
    failures += [format_count(letters, "dead letter")] if letters else []
    sentences = [
        "is paused." if is_paused else "",
        f"has at most {format_count(unattended, 'job')} and no worker." if unattended else "",
        f"has {' and '.join(failures)}." if failures else "",
    ]
    return " It ".join(filter(None, sentences))


def _group_row(coordinator: NodeName, report: GroupReport, dead_letters: int | None, paused: bool) -> ConsumerGroupRow:
    return {
        **report,
        "topics": list(report["topics"]),
        "topics_incomplete": None,
        "coordinator": coordinator,
        "partitions": report.get("partitions"),
        "held_up": report.get("held_up"),
        "dead_letters": dead_letters,
        "paused": paused,
    }
