"""The orders with which an operator retries or discards the records that wait in a consumer group's running workers."""

from typing import Any, Literal, NamedTuple

from nebula.model import Offset
from nebula.records.job_selection import JobId, JobRange, JobSelection, WaitingState

ORDERS_PATH = "jobs/orders/"
"""The report with which a worker fetches its orders, and returns the results of earlier ones."""


class JobOrder(NamedTuple):
    """An order for the worker that reads a partition."""

    verb: Literal["retry", "discard"]
    execute: bool
    """False if the worker is only to count the jobs."""
    topic: str
    partition: int
    ranges: list[tuple[Offset, Offset]]
    """The ascending ranges of offsets to which the order is limited."""
    jobs: JobSelection
    states: list[WaitingState]

    @classmethod
    def from_json(cls, fields: list[Any]) -> JobOrder:
        order = cls(*fields)
        ranges, error, key = order.jobs
        return order._replace(jobs=JobSelection(ranges and [JobRange(*each) for each in ranges], error, key))

    def selects(self, offset: Offset, error: str, key: bytes | None) -> bool:
        job = JobId(self.topic, self.partition, offset)
        return self.jobs.has(job, error, key) and any(first <= offset < end for first, end in self.ranges)


class WorkerResult(NamedTuple):
    """The jobs that an order has found."""

    jobs: int
    ranges: list[tuple[Offset, Offset]]
    """The ascending ranges of offsets among which they are."""
