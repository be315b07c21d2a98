"""The console's action that aborts a transaction."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from attrs import define

from nebula.broker.admin.calls import LocalTransactions
from nebula.broker.admin.internal_calls import InternalCalls
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, text
from nebula.broker.admin.transactions import open_everywhere
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.health_checks import HANGING_TRANSACTION_S
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from nebula.levels import CHECKED_ABORTS
from nebula.model import GroupID, NodeName

ABORTED = "PrepareAbort", "CompleteAbort"


@define(eq=False, repr=False, slots=False)
class TransactionAborter:
    """Aborts an open transaction with the same requests as `nebula txn abort` (KIP-664)."""

    _snapshot: ClusterSnapshot
    _internal_calls: InternalCalls
    _ask: Callable[[NodeName], Awaitable[LocalTransactions]]
    _check: Callable[[Caller, Operation, Resource, str], None]

    async def abort(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name = text(body, "transaction")
        self._check(reader, Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, name)
        reports = await open_everywhere(self._snapshot, self._ask)
        transactions = [row for report in reports.values() for row in report["coordinated"]]
        coordinated = {txn_id: producer_id for _age, producer_id, txn_id, _state, _timeout in transactions}
        states = {txn_id: state for _age, _producer_id, txn_id, state, _timeout in transactions}
        if name in coordinated:
            self._check(reader, Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
            if states[name] == "PrepareCommit":
                raise _too_late(name)
            if execute:
                await self._fence(name, reader)
        else:
            self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
            # A transaction that a coordinator may still commit must not be ended without that coordinator.
            if not self._all_coordinators_in(reports):
                raise BadRequest("A transaction coordinator is not responding.", "Retry when it is available.", 503)
            rows = [row for report in reports.values() for row in report["held"] if str(row[1]) == name]
            if not rows or rows[0][1] in coordinated.values() or max(row[0] for row in rows) < HANGING_TRANSACTION_S:
                raise BadRequest(f"There is no open or hanging transaction {name!r}.", "It may have ended.", 404)
            for _seconds, producer, topic, partition in rows if execute else ():
                await self._write_marker(producer, topic, partition, reader)
        return ActionOutcome(
            f"The transaction {name} {'was' if execute else 'would be'} aborted.",
            shlex.join(["nebula", "txn", "abort", name]),
            warning=(
                "read_committed consumers never receive its records, and its producer must start a new transaction."
            ),
        )

    def _all_coordinators_in(self, reports: Mapping[NodeName, LocalTransactions]) -> bool:
        topic = self._snapshot.state.topics.topics.get(TRANSACTIONS_TOPIC)
        return topic is None or all(each.leader in reports for each in self._snapshot.of_topic(topic))

    async def _fence(self, name: str, reader: Caller) -> None:
        """Take the transactional id over.
        That succeeds after a commit too, so the coordinator must first report the abort."""
        request = {"transactional_id": name, "producer_id": -1, "producer_epoch": -1, "transaction_timeout_ms": 60_000}
        run, coordinator = self._internal_calls.run, partial(self._internal_calls.coordinator, name, TRANSACTIONS_TOPIC)
        needs_proof = self._snapshot.state.finalized(CHECKED_ABORTS)

        async def check_state() -> GroupID:
            """Precede each attempt. The one that begins the abort gets a retriable error."""
            nonlocal needs_proof
            if needs_proof:
                body = {"transactional_ids": [name]}
                described = await run("DescribeTransactions", body, reader, "transaction_states", coordinator)
                state = described["transaction_states"][0]["transaction_state"]
                if state not in ("Ongoing", *ABORTED):
                    raise _too_late(name)
                needs_proof = state not in ABORTED
            return await coordinator()

        await run("InitProducerId", request, reader, "", check_state)
        if needs_proof:
            raise _too_late(name, "Its producer is now fenced, and must start again.")

    async def _write_marker(self, producer: int, topic: str, partition: int, reader: Caller) -> None:
        leader = partial(self._internal_calls.led_group, topic, partition)
        topics = [{"name": topic, "partition_indexes": [partition]}]
        run = self._internal_calls.run
        described = await run("DescribeProducers", {"topics": topics}, reader, "topics.partitions", leader)
        for row in described["topics"][0]["partitions"][0]["active_producers"]:
            if row["producer_id"] == producer and row["current_txn_start_offset"] >= 0:
                marker = {
                    "producer_id": producer,
                    "producer_epoch": row["producer_epoch"],
                    "transaction_result": False,
                    "topics": topics,
                    "coordinator_epoch": max(0, row["coordinator_epoch"]),
                }
                await run("WriteTxnMarkers", {"markers": [marker]}, reader, "markers.topics.partitions", leader)


def _too_late(name: str, advice: str = "") -> BadRequest:
    return BadRequest(f"The transaction {name} was not aborted: it is committed, or has just ended.", advice, 409)
