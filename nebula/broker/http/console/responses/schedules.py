"""The response types of /api/schedules."""

from __future__ import annotations

from typing import Annotated

from nebula.broker.http.console.responses.lists import PageNumbers
from nebula.broker.schedules.types import ScheduleStatus


class SchedulesResponse(PageNumbers):
    """The topics that have had scheduled records."""

    rows: Annotated[list[ScheduleStatus], "sorted by topic, unless `sort` is given"]


class TopicSchedulesResponse(ScheduleStatus):
    """The scheduled records of one topic, with the 100 that are due first."""
