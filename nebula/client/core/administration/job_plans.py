"""The format of a plan's offsets, which say what a preview has found. Each name has a number:

    TOPIC-PARTITION@OFFSET      the end of a range of a partition's waiting jobs, which begins at this offset
    retries+IDS                 the number of the failed jobs whose IDs are packed into the name
    retries                     the end of the log of stored retries, if these are too many to be named

A job that fails again moves to the end of that log, so only its ID still finds it.
"""

import json
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import accumulate, groupby, pairwise

from nebula.errors.client import InvalidArgument
from nebula.model import Offset
from nebula.records.job_selection import JobId

RETRIES, NAMED_RETRIES = "retries", "retries+"
MAX_NAMED_JOBS = 2000
"""The failed jobs up to which a plan names them. An action searches the group's retries once for each 100 of them."""
MAX_UNPACKED_BYTES = 1 << 20
NOT_A_PLAN = "the plan is not that of a preview with this group and this selection"
OffsetPairs = list[tuple[Offset, Offset]]


def name_jobs(ids: Iterable[JobId], selection: object) -> dict[str, int]:
    """The part of a plan that names these jobs. It is valid only with the same `selection`, a JSON value."""
    ordered = sorted(ids)
    rows = [
        [*tp, [later - earlier for earlier, later in pairwise([0, *(job.offset for job in jobs)])]]
        for tp, jobs in groupby(ordered, lambda job: job[:2])
    ]
    packed = zlib.compress(json.dumps([_checksum(selection), rows], separators=(",", ":")).encode())
    return {NAMED_RETRIES + urlsafe_b64encode(packed).decode(): len(ordered)}


def named_jobs(offsets: Mapping[str, int], selection: object) -> list[JobId] | None:
    """The failed jobs that a plan names; None if it has only their log's end.

    :raises InvalidArgument: the plan is malformed, or was made for another selection.
    """
    if (name := next((each for each in offsets if each.startswith(NAMED_RETRIES)), None)) is None:
        return None
    try:
        packed = urlsafe_b64decode(name.removeprefix(NAMED_RETRIES))
        checksum, rows = json.loads(zlib.decompressobj().decompress(packed, MAX_UNPACKED_BYTES))
        if checksum == _checksum(selection) and sum(len(row[2]) for row in rows) <= MAX_NAMED_JOBS:
            return [JobId.parse(f"{topic}-{index}@{at}") for topic, index, gaps in rows for at in accumulate(gaps)]
    except ValueError, TypeError, LookupError, RecursionError, zlib.error:
        pass
    raise InvalidArgument(NOT_A_PLAN)


def planned_ranges(offsets: Mapping[str, int]) -> dict[tuple[str, int], OffsetPairs]:
    """The ranges of a plan, by partition. :raises InvalidArgument: it is malformed."""
    ranges = defaultdict[tuple[str, int], OffsetPairs](list)
    firsts = (name for name in offsets if name != RETRIES and not name.startswith(NAMED_RETRIES))
    try:
        for job, end in sorted((JobId.parse(name), offsets[name]) for name in firsts):
            ranges[job.topic, job.partition].append((job.offset, end))
    except ValueError:
        raise InvalidArgument(NOT_A_PLAN) from None
    return ranges


def _checksum(selection: object) -> int:
    return zlib.crc32(json.dumps(selection).encode())
