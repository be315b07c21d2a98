"""The handlers of /api/schedules."""

from nebula.broker.admin.responses.schedules import SchedulesResponse, TopicSchedulesResponse
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import query_text, table
from nebula.broker.admin.topics import no_topic
from nebula.broker.control.change_refusals import UnknownTopic
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.schedules.service import MAX_LISTED, Schedules

LISTED_SCHEDULES = 100


class ScheduleHandlers:
    """The handlers for scheduled records, which ask the leaders of the schedule topics."""

    def __init__(self, snapshot: ClusterSnapshot, schedules: Schedules, shows_values: bool) -> None:
        """:param shows_values: whether the console shows the contents of records. The IDs of schedules are keys."""
        self._snapshot, self._schedules = snapshot, schedules
        self._shows_values = shows_values

    async def rows(self, query: Query, reader: Caller) -> SchedulesResponse:
        """The topics with schedules. A queue's retries are schedules too, but its own page shows them."""
        statuses, topics = await self._schedules.statuses(reader), self._snapshot.state.topics
        numbers, rows = table((row for row in statuses if topics.retry_owner(row["topic"]) is None), "topic", query)
        return {**numbers, "rows": rows}

    async def one(self, name: str, query: Query, reader: Caller) -> TopicSchedulesResponse:
        """:raises BadRequest: neither the topic nor its schedule topic exists."""
        wanted, is_recurring = query_text(query, "q"), query_text(query, "recurring") == "1"
        count = 0 if not self._shows_values else MAX_LISTED if wanted else LISTED_SCHEDULES
        try:
            status = await self._schedules.status(name, count, reader, is_recurring)
        except UnknownTopic:
            raise no_topic(name, self._snapshot) from None
        rows = [row for row in status["next"] if wanted in row["id"] or wanted in (row.get("key") or "")][
            :LISTED_SCHEDULES
        ]
        if wanted and status["next"] and all(row["id"] != wanted for row in rows):
            found = await self._schedules.find(name, wanted, reader)
            rows = [row for row in found if row["cron"] or row["every_ms"] or not is_recurring] + rows
        return {"status": {**status, "next": rows[:LISTED_SCHEDULES]}}
