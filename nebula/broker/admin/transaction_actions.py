"""The console's action that aborts a transaction."""

import shlex
from collections.abc import Callable

from nebula.broker.admin.tables import ActionBody, ActionOutcome, text
from nebula.broker.admin.user_clients import UserClients
from nebula.broker.kafka.connection import Caller
from nebula.client.core.administration.open_transactions import (
    OpenTransaction,
    abort_transaction,
    open_transactions,
    select_for_abort,
)
from nebula.client.core.client import Core
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource


async def abort_open_transaction(
    clients: UserClients,
    check: Callable[[Caller, Operation, Resource, str], None],
    body: ActionBody,
    reader: Caller,
    execute: bool,
) -> ActionOutcome:
    name = text(body, "transaction")

    async def run(core: Core, deadline: float) -> list[OpenTransaction]:
        selected = select_for_abort(await open_transactions(core.cluster, deadline), name)
        if selected[0].name:
            check(reader, Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
        else:
            check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        for each in selected if execute else ():
            await abort_transaction(core.cluster, each, deadline)
        return selected

    transactions = await clients.run(reader, run)
    return ActionOutcome(
        f"The transaction {name} {'was' if execute else 'would be'} aborted.",
        shlex.join(["nebula", "txn", "abort", name]),
        warning="read_committed consumers never receive its records, and its producer must start a new transaction.",
        identity=[(each.producer_id, each.producer_epoch, each.since_ms) for each in transactions],
    )
