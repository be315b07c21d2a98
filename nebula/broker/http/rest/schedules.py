"""The endpoint /topics/TOPIC/schedules: schedules, lists and cancels records.
It writes the schedule topic as any client does."""

from datetime import UTC, datetime, timedelta
from functools import partial
from uuid import uuid4

from nebula.broker.admin.source import HttpCall, HttpReply, RecordRequestRefused, json_reply
from nebula.broker.control.change_refusals import UnknownTopic
from nebula.broker.control.view import ClusterView
from nebula.broker.http.rest.posted import (
    PostedBody,
    PostedRecord,
    checked_partition,
    is_slow_to_read,
    posted_records,
    request_id,
    whole_number,
)
from nebula.broker.http.rest.records import PUBLISH_PARAMETERS, HttpRecords, check_parameters
from nebula.broker.http.rest.registry import Aside
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import DatedClock
from nebula.broker.schedules.service import MAX_LISTED, Schedules
from nebula.client.core.producing.schedules import RuleOptions, due_ms_of_text, interval_of_text, schedule_times
from nebula.cluster.access.acls import Operation
from nebula.cluster.schedules import validate_new
from nebula.cluster.topics import BadTopicName
from nebula.errors.client import InvalidArgument
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import MAX_ID_BYTES, Schedule, reserved_header, schedule_topic

PARAMETERS = {"GET": ("limit",), "POST": ("at", "id", "cron", "zone", "every", *PUBLISH_PARAMETERS), "DELETE": ("id",)}
DEFAULT_LIMIT = 100
EPOCH = datetime.fromtimestamp(0, UTC)
TIME_FORMS = (
    "a delay such as 10m (or ms, s, h, d, w), @SECONDS or @MILLISECONDS since 1970, or a date. In a URL, write + as %2B"
)


class HttpSchedules:
    """Serves /topics/TOPIC/schedules."""

    def __init__(
        self, cluster: ClusterView, records: HttpRecords, schedules: Schedules, clock: DatedClock, in_thread: Aside
    ) -> None:
        self._cluster, self._records, self._schedules = cluster, records, schedules
        self._clock, self._in_thread = clock, in_thread

    async def answer(self, call: HttpCall, caller: Caller) -> HttpReply:
        """:raises RecordRequestRefused: with the reason."""
        if call.method not in PARAMETERS:
            text = "Schedules are created with POST, listed with GET, and cancelled with DELETE."
            raise RecordRequestRefused(405, text, allow="GET, HEAD, POST, DELETE")
        check_parameters(call, PARAMETERS[call.method])
        target = call.path[1]
        self._records.admit(caller, Operation.DESCRIBE if call.method == "GET" else Operation.WRITE, target)
        try:
            validate_new(schedule_topic(target))
        except BadTopicName as error:
            raise RecordRequestRefused(400, str(error)) from None
        handler = {"GET": self._list, "POST": self._schedule, "DELETE": self._cancel}[call.method]
        return await handler(call, target, caller)

    async def _list(self, call: HttpCall, target: str, caller: Caller) -> HttpReply:
        limit = whole_number("limit", call.query["limit"][-1]) if "limit" in call.query else DEFAULT_LIMIT
        if limit > MAX_LISTED:
            raise RecordRequestRefused(400, f"limit may be at most {MAX_LISTED}.")
        try:
            return json_reply(200, await self._schedules.status(target, limit, caller))
        except UnknownTopic:
            raise RecordRequestRefused(404, f"There is no topic {target}.") from None

    async def _schedule(self, call: HttpCall, target: str, caller: Caller) -> HttpReply:
        now_ms = self._clock.wall_ms()
        due_ms, rule = _times(call, now_ms)
        reading = partial(_posted_schedules, call, due_ms, rule, now_ms)
        posted, ids, partition = await self._in_thread(reading) if is_slow_to_read(call) else reading()
        checked_partition(partition, await self._records.topic_to_write(target, caller))
        topic = await self._records.topic(schedule_topic(target), create=True)
        due = {"due_ms": due_ms} if rule is None else {}  # a rule that is declared again keeps its due time
        return await self._records.write(
            topic, posted, caller, lambda number, _partition, offset: {"id": ids[number], **due, "offset": offset}
        )

    async def _cancel(self, call: HttpCall, target: str, caller: Caller) -> HttpReply:
        schedule_id, name = _schedule_id(call), schedule_topic(target)
        if self._cluster.topic(name) is None:
            await self._records.topic(target, create=False)
        tombstone = PostedRecord(schedule_id.encode(), None, (), self._clock.wall_ms(), 0)
        topic = await self._records.topic(name, create=True)
        return await self._records.write(topic, PostedBody([tombstone], False), caller, lambda *_: {"id": schedule_id})


def _schedule_id(call: HttpCall) -> str:
    schedule_id, *others = call.query.get("id", [""])
    encoded = schedule_id.encode(errors="replace")
    if others or not 0 < len(encoded) <= MAX_ID_BYTES or encoded.decode() != schedule_id:
        raise RecordRequestRefused(400, f"Give the parameter id once, with 1 to {MAX_ID_BYTES} bytes of UTF-8.")
    return schedule_id


def _times(call: HttpCall, now_ms: int) -> tuple[int, RecurrenceRule | None]:
    """The due time of a schedule or of its first occurrence, and its rule if it recurs."""
    cron, zone, every, schedule_id = (call.query.get(name, [None])[-1] for name in ("cron", "zone", "every", "id"))
    if cron is None and zone is None and every is None:
        return _due_ms(call, now_ms), None
    at = EPOCH + timedelta(milliseconds=_due_ms(call, now_ms)) if "at" in call.query else None
    try:
        interval = None if every is None else interval_of_text(every)
        return schedule_times(at, schedule_id, RuleOptions(cron, zone, interval), now_ms)
    except InvalidArgument as invalid:
        raise RecordRequestRefused(400, _sentence(invalid.text)) from None


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."


def _due_ms(call: HttpCall, now_ms: int) -> int:
    text = call.query.get("at", [""])[-1]
    try:
        return due_ms_of_text(text, now_ms)
    except InvalidArgument:
        raise RecordRequestRefused(
            400, f"at is {repr(text[:50]) if text else 'missing'}. It should be {TIME_FORMS}."
        ) from None


def _posted_schedules(
    call: HttpCall, due_ms: int, rule: RecurrenceRule | None, now_ms: int
) -> tuple[PostedBody, list[str], int]:
    """The records of a request as schedules, their IDs, and the highest partition that they name."""
    if request_id(call) is not None:
        raise RecordRequestRefused(400, "A schedule cannot have an Idempotency-Key. Name it with the parameter id.")
    posted = posted_records(call, -1)
    if "id" in call.query and len(posted.records) != 1:
        raise RecordRequestRefused(400, "id names one schedule. Omit it, or send one record.")
    ids = [_schedule_id(call) if "id" in call.query else uuid4().hex for _ in posted.records]
    schedules = []
    for schedule_id, (key, value, headers, timestamp, partition) in zip(ids, posted.records, strict=True):
        if timestamp != -1:
            raise RecordRequestRefused(400, "A scheduled record has the time of its delivery. Omit its timestamp.")
        if reserved := reserved_header(headers, rule is not None):
            raise RecordRequestRefused(400, f"The header {reserved} is reserved in a scheduled record.")
        stored = Schedule(due_ms, key, value, headers, partition, rule).stored()
        schedules.append(PostedRecord(schedule_id.encode(), *stored, now_ms, 0))
    return posted._replace(records=schedules), ids, max((each.partition or 0 for each in posted.records), default=0)
