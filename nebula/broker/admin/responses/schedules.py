"""The response types of /api/schedules."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.schedules.types import ScheduleStatus


class SchedulesResponse(PageNumbers):
    """The topics that have had scheduled records."""

    rows: Annotated[list[ScheduleStatus], "sorted by topic, unless `sort` is given"]


class TopicSchedulesResponse(TypedDict):
    """The scheduled records of one topic."""

    status: Annotated[ScheduleStatus, "with the 100 schedules that are due first"]
