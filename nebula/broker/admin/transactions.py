"""The handler of /api/transactions.
Coordinators report the open transactions, and leaders the partitions that these block."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from heapq import nlargest

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.admin.calls import LocalTransactions
from nebula.broker.admin.responses.groups import (
    TransactionRow,
    TransactionsResponse,
)
from nebula.broker.admin.responses.topics import TopicReader
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import table
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.health_checks import HANGING_TRANSACTION_S, HealthChecks
from nebula.cluster.access.acls import Resource
from nebula.cluster.topics import INTERNAL
from nebula.model import NebulaError, NodeName

MAX_REPORTED_ROWS = 2000
"""The maximum number of rows of each kind that a node reports. It reports the oldest."""
MAX_LISTED_NAMES = 20


async def open_here(coordinators: TransactionCoordinators, health_checks: HealthChecks) -> LocalTransactions:
    """Handle the peer call "transactions"."""
    await health_checks.scan_open_transactions()
    coordinated = (
        (max(0, now_ms - row.started_ms) / 1000, row.producer_id, name, row.status.label, row.timeout_ms / 1000)
        for shard in coordinators.shards()
        for now_ms in [shard.wall_ms()]
        for name in (*shard.ongoing, *shard.ending)
        for row in [shard.rows[name]]
    )
    held = ((seconds, each.producer_id, *each.tp) for each, seconds in health_checks.open_transactions())
    return {"coordinated": nlargest(MAX_REPORTED_ROWS, coordinated), "held": nlargest(MAX_REPORTED_ROWS, held)}


async def open_everywhere(
    snapshot: ClusterSnapshot, ask: Callable[[NodeName], Awaitable[LocalTransactions]]
) -> dict[NodeName, LocalTransactions]:
    """The reports of all nodes that respond."""

    async def fetch(name: NodeName) -> LocalTransactions | None:
        try:
            return await ask(name)
        except NebulaError:
            return None

    names = sorted(snapshot.reporting)
    responses = await gatherResults([Deferred.fromCoroutine(fetch(name)) for name in names])
    return {name: each for name, each in zip(names, responses, strict=True) if each is not None}


async def transactions(
    snapshot: ClusterSnapshot,
    ask: Callable[[NodeName], Awaitable[LocalTransactions]],
    all_readers: Awaitable[Mapping[str, list[TopicReader]]],
    may_see: Callable[[Resource, str], bool],
    query: Query,
) -> TransactionsResponse:
    """The list of open transactions.

    `all_readers` has the groups of each topic. `may_see` returns whether the reader may see a resource.
    """
    readers = await all_readers
    reports = await open_everywhere(snapshot, ask)
    rows: dict[int, TransactionRow] = {}
    for seconds, producer, name, state, timeout in (row for each in reports.values() for row in each["coordinated"]):
        rows[producer] = _transaction(name, producer, state, seconds, timeout)
    for seconds, producer, topic, index in (row for each in reports.values() for row in each["held"]):
        state = "Hanging" if seconds >= HANGING_TRANSACTION_S else "Unknown"
        row = rows.setdefault(producer, _transaction(str(producer), producer, state, seconds, None))
        if topic not in INTERNAL and may_see(Resource.TOPIC, topic) and len(row["holds_up"]) < MAX_LISTED_NAMES:
            row["holds_up"] = sorted([*row["holds_up"], f"{topic}-{index}"])
            groups = (each["group"] for each in readers.get(topic, [])[:MAX_LISTED_NAMES])
            row["groups"] = sorted({*row["groups"], *filter(partial(may_see, Resource.GROUP), groups)})[
                :MAX_LISTED_NAMES
            ]
    numbers, page = table(
        (row for row in rows.values() if may_see(Resource.TRANSACTIONAL_ID, row["transaction"])),
        "transaction",
        query,
        "-open_s",
    )
    silent = [name for name in snapshot.nodes if name not in reports]
    incomplete = f"{' and '.join(silent)} did not report open transactions." if silent else None
    if any(MAX_REPORTED_ROWS in (len(each["coordinated"]), len(each["held"])) for each in reports.values()):
        incomplete = f"Each node reports only its oldest {MAX_REPORTED_ROWS:,}."
    return {**numbers, "rows": page, "incomplete": incomplete}


def _transaction(name: str, producer: int, state: str, seconds: float, timeout: float | None) -> TransactionRow:
    return {
        "transaction": name,
        "producer": producer,
        "state": state,
        "open_s": round(seconds, 1),
        "timeout_s": timeout,
        "holds_up": [],
        "groups": [],
    }
