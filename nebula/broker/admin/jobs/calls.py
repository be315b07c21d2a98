"""The calls between nodes that carry the orders for a consumer group's workers."""

from nebula.broker.calls.declaration import LEADER_TERM, peer_call
from nebula.levels import ELEVENTH
from nebula.records.worker_orders import JobOrder, WorkerResult


@peer_call("post_worker_order", LEADER_TERM, since=ELEVENTH)
def post_worker_order(group: str, order: JobOrder, /) -> WorkerResult | None:
    """Wait until a worker of a group that the receiver coordinates has carried out an order. None: none has."""


@peer_call("exchange_worker_orders", LEADER_TERM, since=ELEVENTH)
def exchange_worker_orders(
    group: str, partitions: list[tuple[str, int]], results: list[tuple[int, WorkerResult]], /
) -> list[tuple[int, JobOrder]]:
    """Return a worker's results, and take the orders for its partitions. Each has the number of its order."""
