"""The response types of /api/jobs/GROUP."""

from typing import Annotated, Any, TypedDict

from nebula.broker.admin.responses.groups import DeadLetterTopic, JobError
from nebula.broker.admin.responses.records import RecordRow
from nebula.records.job_selection import ListedState


class JobRow(TypedDict):
    """An unfinished job. Its error and its contents are null unless you may read its topic."""

    id: Annotated[str, "the position of its original record, as `TOPIC-PARTITION@OFFSET`"]
    state: Annotated[ListedState, "a consumer group's running jobs count as `ready`"]
    stored_in: Annotated[str, "the topic that holds it now"]
    key: Annotated[str | None, "its key, as the parameter `key` takes it"]
    attempts: Annotated[int | None, "its failed attempts, if they are recorded"]
    error: Annotated[str | None, "its last error, if that is recorded"]
    next_attempt_ms: Annotated[int | None, "the due time of its retry, in milliseconds since 1970"]
    worker: Annotated[str | None, "the member that holds a running job"]
    preview: Annotated[str | None, "the first 100 bytes of its value, as text"]
    hidden: Annotated[bool, "whether its error and its contents are left out"]
    record: Annotated[RecordRow | None, "its record; only with the parameter `job`"]
    traceback: Annotated[str | None, "the traceback of a dead letter; only with the parameter `job`"]


class JobTotals(TypedDict):
    """The number of a group's jobs in each state, regardless of the filters. A number is null if it is unknown."""

    running: Annotated[int | None, "jobs that workers hold"]
    retrying: Annotated[int | None, "jobs that wait for another attempt"]
    dead: Annotated[int | None, "dead letters that are not resent"]
    ready: Annotated[int | None, "jobs that wait for a worker. See `ready_is_exact`"]


class KeyRow(TypedDict):
    """The unfinished jobs of one key."""

    key: Annotated[str | None, "the key, as the parameter `key` takes it; null for the jobs without one"]
    running: Annotated[int, "jobs that workers hold"]
    retrying: Annotated[int, "jobs that wait for another attempt"]
    dead: Annotated[int, "dead letters that are not resent"]
    ready: Annotated[int, "jobs that wait for a worker"]
    oldest_ms: Annotated[int, "the timestamp of the oldest of them, in milliseconds since 1970"]


class JobsResponse(TypedDict):
    """A page of a group's jobs."""

    counts: Annotated[JobTotals, "the number of jobs by state"]
    ready_is_exact: Annotated[bool, "false if the number of ready jobs is an upper bound, as above 1,000"]
    errors: Annotated[list[JobError], "for retries and for dead letters: the 20 most frequent errors, and the others"]
    errors_incomplete: Annotated[str | None, "the failed jobs that `errors` leaves out; null if it has all"]
    keys: Annotated[list[KeyRow], "the keys with the most selected jobs in each state; see the parameter `top_keys`"]
    keys_incomplete: Annotated[str | None, "why `keys` may lack jobs; null if it has all"]
    letter_topics: Annotated[list[DeadLetterTopic], "the topics that hold its dead letters"]
    rows: Annotated[list[JobRow], "by state, then by partition and offset; stored retries by their due times"]
    next: Annotated[str | None, "the `cursor` of the next page; null at the end. A search can return an empty page"]
    incomplete: Annotated[str | None, "why jobs may be missing; null if none is"]


JOB_LIST_PARAMETERS: dict[str, Any] = {
    "state": "only jobs in this state: `running`, `retrying`, `dead` or `ready`",
    "error": "only jobs whose last error contains this text; a leading `=` means the whole error, `~` any case",
    "key": "only jobs with this key",
    "top_keys": "the number of keys to name for each state: none by default, at most 100. This takes up to 2 s",
    "job": "only the job with this ID, with its record",
    "raw": "`1` gives the parts of that record in base64",
    "rows": "rows per page: 30 by default, at most 500",
    "cursor": "the `next` of the previous page",
    "current": "`1` measures the counts for this request, instead of using the last periodic measurement",
}
"""The query parameters of /api/jobs/GROUP, with their descriptions."""
