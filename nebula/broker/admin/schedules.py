"""The handlers of /api/schedules."""

from __future__ import annotations

from nebula.broker.admin.responses.schedules import SchedulesResponse, TopicSchedulesResponse
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import table
from nebula.broker.admin.topics import no_topic
from nebula.broker.control.change_refusals import UnknownTopic
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.schedules.service import Schedules

MAX_LISTED_SCHEDULES = 100


class ScheduleHandlers:
    """The handlers for scheduled records, which ask the leaders of the schedule topics."""

    def __init__(self, snapshot: ClusterSnapshot, schedules: Schedules, shows_values: bool) -> None:
        """:param shows_values: whether the console shows the contents of records. The IDs of schedules are keys."""
        self._snapshot, self._schedules = snapshot, schedules
        self._count = MAX_LISTED_SCHEDULES if shows_values else 0

    async def rows(self, query: Query, reader: Caller) -> SchedulesResponse:
        numbers, rows = table(await self._schedules.statuses(reader), "topic", query)
        return {**numbers, "rows": rows}

    async def one(self, name: str, _query: Query, reader: Caller) -> TopicSchedulesResponse:
        """:raises BadRequest: neither the topic nor its schedule topic exists."""
        try:
            return {"status": await self._schedules.status(name, self._count, reader)}
        except UnknownTopic:
            raise no_topic(name, self._snapshot) from None
