"""Fetches an operator's orders for a consumer group's worker. `nebula.broker.admin.jobs.worker_orders` holds them."""

from collections.abc import Awaitable, Callable

from nebula.client.core.administration.jobs import JobCalls
from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import CancelledByCaller, ClientError
from nebula.model import TopicPartition
from nebula.records.worker_orders import JobOrder, WorkerResult

POLL_S, BUSY_POLL_S, BUSY_S = 1.0, 0.1, 3.0
"""Seconds between two requests: usually, and for `BUSY_S` after an order, because a command sends one after another."""
REFUSED_S = 60.0
"""Seconds until the next request after a refusal, as by a Kafka broker or a node of 0.8.0."""


async def follow_orders(
    cluster: Cluster,
    group: str,
    partitions: Callable[[], list[TopicPartition]],
    carry_out: Callable[[JobOrder], Awaitable[WorkerResult | None]],
) -> None:
    """Ask for orders for as long as there are `partitions` with failed records or waiting keys."""
    loop, calls = cluster.loop, JobCalls(cluster, group, BUSY_S)
    results, busy_until = list[tuple[int, WorkerResult]](), 0.0
    await loop.sleep(POLL_S)
    while (waiting := partitions()) or results or loop.now < busy_until:
        sent, results = results, []
        try:
            for number, order in await calls.exchange_orders(waiting, sent):
                busy_until = loop.now + BUSY_S
                if (result := await carry_out(order)) is not None:
                    results.append((number, result))
        except CancelledByCaller:
            raise
        except ClientError as error:  # the command reports that no worker has responded
            await loop.sleep(0 if error.retriable else REFUSED_S)
        if not results:
            await loop.sleep(BUSY_POLL_S if loop.now < busy_until else POLL_S)
