"""The status of scheduled records, as the clients and the console receive it."""

from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict

RetryAction = Literal["count", "run", "discard"]


class ListedSchedule(TypedDict):
    """A pending schedule."""

    id: Annotated[str, "its ID. Bytes that are not UTF-8 are shown as escape sequences"]
    due_ms: Annotated[int, "the due time, in milliseconds since 1970"]
    offset: Annotated[int, "the offset of its record in the schedule topic"]
    cron: Annotated[str | None, "the cron expression, if it recurs by one"]
    zone: Annotated[str | None, "the time zone of `cron`"]
    every_ms: Annotated[int | None, "the interval in milliseconds, if it recurs by one"]
    id_base64: NotRequired[Annotated[str | None, "the bytes of an ID that is not UTF-8"]]
    key: NotRequired[Annotated[str | None, "the key of its record, as the list of jobs names keys"]]
    preview: NotRequired[Annotated[str, "the first 100 bytes of its value, as text"]]


class ScheduleStatus(TypedDict):
    """The scheduled records of one topic."""

    topic: Annotated[str, "the topic that the records are for"]
    state: Annotated[
        Literal["running", "failing", "paused", "loading", "unavailable"],
        "`paused`: the schedule topic is a mirror, is being restored, or has the retries of a paused queue; "
        "`loading`: a new leader reads it; `unavailable`: it has no leader",
    ]
    pending: Annotated[int | None, "the number of schedules that are neither delivered nor cancelled"]
    due: Annotated[int | None, "the number of pending schedules whose time has come"]
    late_s: Annotated[float | None, "seconds since the oldest of those became due; 0 without any"]
    next_due_ms: Annotated[int | None, "the earliest due time of a pending schedule"]
    error: Annotated[str, "why records are not delivered; empty if nothing hinders them"]
    next: Annotated[
        list[ListedSchedule], "the schedules that are due first, if one topic was asked for by a user who may read it"
    ]


class RecentDeliveries(TypedDict):
    """The offsets that a leader's recent transactions have written.
    A backup needs them to cut both topics at the same point."""

    term: int
    serial: int
    """The number of transactions that this leader has tried to commit."""
    settled: bool
    """Whether the leader has read its log, and the transactions of earlier leaders have ended in it."""
    rows: list[Delivery] | None
    """The deliveries after the serial number that was asked for, in order; null if they are no longer all known."""


class Delivery(TypedDict):
    """The offsets that one transaction of a scheduler has written."""

    tombstones: list[int]
    """The first offset in the schedule topic, and the one after the last."""
    records: list[list[int]]
    """For each partition of the target: its number, the first offset, and the one after the last."""


class RetryCount(NamedTuple):
    """The waiting retries of one topic that have similar errors."""

    topic: str
    """Empty for the schedules of unknown kinds."""
    pattern: str
    """The error without its numbers, or only its type."""
    retries: int
    error: str
    """The error that was stored last."""


class SteeringStep(NamedTuple):
    """The result of one step of an action on waiting retries."""

    retries: int
    start: int
    """The offset in the schedule topic at which the next step starts."""
    end: int
    """The action is finished when `start` has reached this offset."""
