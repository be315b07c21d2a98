"""Describes the partitions in which a consumer group's workers wait for a retry, from their commits."""

from contextlib import suppress

from attrs import define
from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.admin.calls import JobPart, JobQuery
from nebula.broker.admin.jobs.listing import MAX_COUNTED_JOBS, PAGE_S
from nebula.broker.admin.leader_calls import LeaderCalls
from nebula.broker.admin.responses.groups import GroupResponse, WorkerWaits
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock, with_timeout
from nebula.model import NebulaError, Offset
from nebula.records.committed_progress import WorkerCommit, describe_waiting
from nebula.records.job_selection import JobRange, JobSelection, ListedState

MAX_PARTITIONS = 20
"""The partitions that are described. A page that is open asks once a second."""


@define(eq=False, repr=False)
class WaitReporter:
    """Completes the page of a consumer group."""

    _cluster: ClusterView
    _calls: LeaderCalls
    _clock: Clock

    async def describe_waits(self, group: GroupResponse, reader: Caller) -> WorkerWaits:
        """Say which keys wait. The finished records in `group` are corrected, because offsets include markers."""
        rows = [row for row in group["partitions"] if row.get("retry_offset") is not None]
        waits: WorkerWaits = {"sentences": [], "undescribed": len(rows), "finished_is_exact": False}

        async def describe() -> None:
            budget = MAX_COUNTED_JOBS
            for row in rows[:MAX_PARTITIONS]:
                topic, partition = row["topic"], row["partition"]
                commit = await self._calls.committed(group["group"], topic, partition, reader)
                if text := describe_waiting(commit):
                    waits["sentences"].append(f"In {topic}-{partition}, {text}.")
                waits["undescribed"] -= 1
                offsets = JobRange(topic, partition, commit[0], WorkerCommit.decode(commit).end)
                if (budget := budget - (offsets.end - offsets.first)) >= 0:
                    row["finished"] = await self._count_finished(group["group"], offsets, commit)
            waits["finished_is_exact"] = budget >= 0 and not waits["undescribed"]

        with suppress(NebulaError, TimeoutError):
            await with_timeout(self._clock, PAGE_S, Deferred.fromCoroutine(describe()))
        return waits

    async def _count_finished(self, group: str, offsets: JobRange, commit: tuple[Offset, str]) -> int | None:
        if (topic := self._cluster.topic(offsets.topic)) is None:
            return None
        query = JobQuery(group, JobSelection([offsets]), "short")

        async def count(state: ListedState, metadata: str) -> int:
            part = JobPart(state, topic.name, topic.topic_id, offsets.partition, (commit[0], metadata))
            return len((await self._calls.jobs(query, part, MAX_COUNTED_JOBS))[0])

        return await count("ready", "") - await count("ready", commit[1]) - await count("retrying", commit[1])
