"""The handlers of /api/groups and /api/transactions. Each consumer group is reported by its coordinator."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from heapq import nlargest
from typing import Any, TypedDict

from twisted.internet.defer import Deferred, TimeoutError, gatherResults

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import usual_configs
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.http.console.queues import queue_report
from nebula.broker.http.console.responses.cluster import WorstLag
from nebula.broker.http.console.responses.groups import (
    ConsumerGroupRow,
    GroupResponse,
    GroupsResponse,
    TransactionRow,
    TransactionsResponse,
)
from nebula.broker.http.console.responses.topics import ConfigRow, TopicReader
from nebula.broker.http.console.tables import BadRequest, near, table
from nebula.broker.http.console.topics import config_rows
from nebula.broker.http.source import Query
from nebula.broker.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.monitoring.group_reports import OLD_S
from nebula.broker.monitoring.health_checks import HANGS_S, HealthChecks
from nebula.broker.monitoring.report_types import GroupPortrait, GroupReport
from nebula.broker.process.turns import Pace
from nebula.broker.settings import NodeSettings
from nebula.cluster.group_configs import GROUPS, in_effect
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.topics import INTERNAL
from nebula.model import NebulaError, NodeName

DescribeGroup = Callable[[NodeName, str], Awaitable[GroupPortrait | None]]
"""Asks a coordinator for all about a group."""


class GroupDetails:
    """The parts of a group's page that do not come from its coordinator."""

    def __init__(
        self, cluster: ClusterView, settings: NodeSettings, ask: Callable[[NodeName, str, object], Awaitable[Any]]
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self.queue = partial(queue_report, cluster, ask)

    def in_effect(self, own: Mapping[str, str]) -> dict[str, str]:
        """The values of all configs for a group with these overrides."""
        defaults = {name: definition.default for name, definition in GROUPS.items()}
        return {**defaults, **usual_configs(self._settings), **in_effect(own, self._cluster.state.cluster_configs)}

    def configs(self, group: str, protocol: str) -> list[ConfigRow]:
        own = self._cluster.state.group_configs.get(group, {})
        prefixes = (f"{protocol}.", "errors.") if protocol == "share" else (f"{protocol}.",)
        definitions = {name: definition for name, definition in GROUPS.items() if name.startswith(prefixes)}
        return config_rows(definitions, self.in_effect(own), own)


class GroupHandlers:
    """The handlers for consumer groups, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot, ask: DescribeGroup, details: GroupDetails) -> None:
        self._snapshot = snapshot
        self._ask = ask
        self._details = details

    def _all(self) -> Iterator[tuple[NodeName, GroupReport]]:
        """Each group with its coordinator."""
        for name in sorted(self._snapshot.heard):
            for row in self._snapshot.news[name].groups.values():
                yield name, row

    async def rows(self, query: Query, seen: Callable[[str], bool], pace: Pace) -> GroupsResponse:
        """The list. `seen`: may the reader know of this group?"""
        mine = [_row(name, report) async for name, report in pace.through(self._all(), 4) if seen(report["group"])]
        numbers, rows = table(mine, "group", query)
        return {**numbers, "rows": rows, "incomplete": self.incomplete()}

    def incomplete(self) -> str | None:
        """Why the list of groups may be incomplete; None if it is complete."""
        snapshot = self._snapshot
        topic = snapshot.state.topics.topics.get(TOPIC)
        if topic is None:
            return None
        partitions = snapshot.of_topic(topic)
        leaders = {health.leader for health in partitions}
        late = sorted(name for name in leaders if name and not (name in snapshot.heard and snapshot.news[name].whole))
        if late:
            return f"{' and '.join(late)} {'has' if len(late) == 1 else 'have'} not reported all groups yet."
        if any(health.state == "leaderless" for health in partitions):
            return "Some groups have no coordinator right now."
        return "Not all nodes have reported their groups yet." if None in leaders or not leaders else None

    async def readers(self, pace: Pace) -> dict[str, list[TopicReader]]:
        """The groups that read each topic."""
        found: dict[str, list[TopicReader]] = {}
        async for _name, row in pace.through(self._all(), 4):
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
        return f"The lag of {min(names)}{more} has not been measured yet." if names else None

    async def one(self, name: str) -> GroupResponse:
        """All about a group. :raises BadRequest: there is none of this name."""
        coordinator = next((node for node, row in self._all() if row["group"] == name), None)
        found = await self._ask(coordinator, name) if coordinator is not None else None
        others = sorted(self._snapshot.heard - {coordinator}, reverse=True)
        while found is None and others:  # the group, or its coordinator, may be newer than the snapshot
            coordinator = others.pop()
            with suppress(NebulaError, TimeoutError):
                found = await self._ask(coordinator, name)
        if coordinator is None or found is None:
            known = (row["group"] for _name, row in self._all())
            raise BadRequest(f"There is no group {name!r}.", near(name, known), 404)
        protocol = found.get("protocol", "classic")
        return {
            **found,
            "topics": list(found["topics"]),
            "coordinator": coordinator,
            "configs": self._details.configs(name, protocol),
            "queue": await self._details.queue(name, found["partitions"]) if protocol == "share" else None,
        }


def _row(coordinator: NodeName, report: GroupReport) -> ConsumerGroupRow:
    return {
        **report,
        "topics": list(report["topics"]),
        "coordinator": coordinator,
        "partitions": report.get("partitions"),
    }


# Coordinators tell of the transactions that are open, and leaders of where readers wait for them.

MAX_REPORTED_ROWS = 2000
"""Rows of each kind that a node tells: the oldest."""
NAMED = 20


class LocalTransactions(TypedDict):
    """One node's open transactions. Each row begins with the transaction's age in seconds."""

    coordinated: list[tuple[float, int, str, str, float]]
    """The producer's number, the transactional id, the state, the timeout."""
    held: list[tuple[float, int, str, int]]
    """The producer's number, a topic and a partition."""


async def open_here(coordinators: TransactionCoordinators, health_checks: HealthChecks) -> LocalTransactions:
    """Handle the peer call "transactions"."""
    await health_checks.note_open()
    coordinated = (
        (max(0, now_ms - row.started_ms) / 1000, row.producer_id, name, row.status.label, row.timeout_ms / 1000)
        for shard in coordinators.shards()
        for now_ms in [shard.wall_ms()]
        for name in (*shard.ongoing, *shard.ending)
        for row in [shard.rows[name]]
    )
    held = ((seconds, each.producer_id, *each.place) for each, seconds in health_checks.held())
    return {"coordinated": nlargest(MAX_REPORTED_ROWS, coordinated), "held": nlargest(MAX_REPORTED_ROWS, held)}


async def open_everywhere(
    snapshot: ClusterSnapshot, ask: Callable[[NodeName], Awaitable[LocalTransactions]]
) -> dict[NodeName, LocalTransactions]:
    """The reports of all nodes that respond."""

    async def one(name: NodeName) -> LocalTransactions | None:
        try:
            # Earlier releases have no such call.
            return await ask(name) if "troubles" in snapshot.news[name].now else None
        except (NebulaError, TimeoutError):
            return None

    names = sorted(snapshot.heard)
    responses = await gatherResults([Deferred.fromCoroutine(one(name)) for name in names])
    return {name: each for name, each in zip(names, responses, strict=True) if each is not None}


async def transactions(
    snapshot: ClusterSnapshot,
    ask: Callable[[NodeName], Awaitable[LocalTransactions]],
    all_readers: Awaitable[Mapping[str, list[TopicReader]]],
    seen: Callable[[str], bool],
    query: Query,
) -> TransactionsResponse:
    """The list. `all_readers`: the groups of each topic. `seen`: may whoever asks know of this transactional id?"""
    readers = await all_readers
    reports = await open_everywhere(snapshot, ask)
    rows: dict[int, TransactionRow] = {}
    for seconds, producer, name, state, timeout in (row for each in reports.values() for row in each["coordinated"]):
        rows[producer] = _transaction(name, producer, state, seconds, timeout)
    for seconds, producer, topic, index in (row for each in reports.values() for row in each["held"]):
        state = "Hanging" if seconds >= HANGS_S else "Unknown"
        row = rows.setdefault(producer, _transaction(str(producer), producer, state, seconds, None))
        if topic not in INTERNAL and len(row["holds_up"]) < NAMED:
            row["holds_up"] = sorted([*row["holds_up"], f"{topic}-{index}"])
            row["groups"] = sorted({*row["groups"], *(each["group"] for each in readers.get(topic, [])[:NAMED])})[
                :NAMED
            ]
    numbers, page = table((row for row in rows.values() if seen(row["transaction"])), "transaction", query, "-open_s")
    silent = [name for name in snapshot.news if name not in reports]
    incomplete = f"{' and '.join(silent)} did not report open transactions." if silent else None
    if any(MAX_REPORTED_ROWS in (len(each["coordinated"]), len(each["held"])) for each in reports.values()):
        incomplete = f"Each node reports only its oldest {MAX_REPORTED_ROWS:,}."
    return {**numbers, "rows": page, "incomplete": incomplete}


def _transaction(name: str, producer: int, state: str, seconds: float, timeout: float | None) -> TransactionRow:
    return {
        "transaction": name, "producer": producer, "state": state, "open_s": round(seconds, 1), "timeout_s": timeout,
        "holds_up": [], "groups": [],
    }  # fmt: skip
