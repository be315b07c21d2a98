"""What /api/transactions answers. Coordinators tell of the transactions that are open, and leaders of where readers wait for them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from heapq import nlargest
from typing import TypedDict

from twisted.internet.defer import Deferred, TimeoutError, gatherResults

from nebula.broker.console.cluster_snapshot import ClusterSnapshot
from nebula.broker.console.tables import table
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.watch.troubles import HANGS_S, Troubles
from nebula.cluster.topics import INTERNAL
from nebula.http.answers.groups import TransactionRow, TransactionsAnswer
from nebula.http.answers.topics import TopicReader
from nebula.http.source import Query
from nebula.model import NebulaError, NodeName

MOST = 2000
"""Rows of each kind that a node tells: the oldest."""
NAMED = 20


class OpenHere(TypedDict):
    """What one node knows of open transactions. Each row begins with for how many seconds it has been open."""

    coordinated: list[tuple[float, int, str, str, float]]
    """The producer's number, the transactional id, the state, the timeout."""
    held: list[tuple[float, int, str, int]]
    """The producer's number, a topic and a partition."""


async def open_here(coordinators: TransactionCoordinators, troubles: Troubles) -> OpenHere:
    """The answer to the peers' call "transactions"."""
    await troubles.note_open()
    coordinated = (
        (max(0, now_ms - row.started_ms) / 1000, row.producer_id, name, row.status.label, row.timeout_ms / 1000)
        for shard in coordinators.shards()
        for now_ms in [shard.wall_ms()]
        for name in (*shard.ongoing, *shard.ending)
        for row in [shard.rows[name]]
    )
    held = ((seconds, each.producer_id, *each.place) for each, seconds in troubles.held())
    return {"coordinated": nlargest(MOST, coordinated), "held": nlargest(MOST, held)}


async def transactions(
    snapshot: ClusterSnapshot, ask: Callable[[NodeName], Awaitable[OpenHere]], readers: Mapping[str, list[TopicReader]],
    seen: Callable[[str], bool], query: Query,
) -> TransactionsAnswer:  # fmt: skip
    """The list. `readers`: the groups of each topic. `seen`: may whoever asks know of this transactional id?"""

    async def one(name: NodeName) -> OpenHere | None:
        try:
            return (
                await ask(name) if "troubles" in snapshot.news[name].now else None
            )  # earlier releases have no such call
        except (NebulaError, TimeoutError):
            return None

    names = sorted(snapshot.heard)
    answers = await gatherResults([Deferred.fromCoroutine(one(name)) for name in names])
    told = {name: each for name, each in zip(names, answers, strict=True) if each is not None}
    rows: dict[int, TransactionRow] = {}
    for seconds, producer, name, state, timeout in (row for each in told.values() for row in each["coordinated"]):
        rows[producer] = _row(name, producer, state, seconds, timeout)
    for seconds, producer, topic, index in (row for each in told.values() for row in each["held"]):
        state = "Hanging" if seconds >= HANGS_S else "Unknown"
        row = rows.setdefault(producer, _row(str(producer), producer, state, seconds, None))
        if topic not in INTERNAL and len(row["holds_up"]) < NAMED:
            row["holds_up"] = sorted([*row["holds_up"], f"{topic}-{index}"])
            row["groups"] = sorted({*row["groups"], *(each["group"] for each in readers.get(topic, [])[:NAMED])})[
                :NAMED
            ]
    numbers, page = table((row for row in rows.values() if seen(row["transaction"])), "transaction", query, "-open_s")
    silent = [name for name in snapshot.news if name not in told]
    incomplete = f"{' and '.join(silent)} did not tell of transactions." if silent else None
    if any(MOST in (len(each["coordinated"]), len(each["held"])) for each in told.values()):
        incomplete = f"Each node tells of its oldest {MOST:,}."
    return {**numbers, "rows": page, "incomplete": incomplete}


def _row(name: str, producer: int, state: str, seconds: float, timeout: float | None) -> TransactionRow:
    return {
        "transaction": name, "producer": producer, "state": state, "open_s": round(seconds, 1), "timeout_s": timeout,
        "holds_up": [], "groups": [],
    }  # fmt: skip
