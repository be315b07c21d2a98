"""Waits until a group has consumed its topics."""

import time
from collections.abc import Callable, Mapping, Sequence

from nebula.client import Lag, NebulaClient
from nebula.errors import ClientError, InvalidGroup
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic
from nebula.testing.faults.named import is_number

Offsets = Mapping[tuple[str, int], int]
MIN_POLL_S, MAX_POLL_S = 0.02, 0.25
"""The bounds of the pause after a check, which is a tenth of the wait so far. Checks take the application's CPU
time."""


class NotConsumed(AssertionError):
    """A group has not consumed its topics in time. The text has its state and its offsets."""


def wait_until_consumed(
    client: NebulaClient,
    group: str,
    topics: Sequence[str],
    timeout: float,
    stalls_s: float = 0.0,
    abandoned: Callable[[str], Offsets] | None = None,
) -> None:
    """Wait until a group has committed, or acknowledged, all records of the topics that it reads and of `topics`.

    :param stalls_s: the duration of faults that the test does not know of. It extends the timeout.
    :param abandoned: returns the offsets that count as committed for a group, although their commit has failed.
    """
    __tracebackhide__ = True
    _check_arguments(group, topics, timeout)
    began = time.monotonic()
    deadline = began + timeout + stalls_s * (timeout > 0)
    while True:
        is_late = time.monotonic() >= deadline
        try:
            missing = _describe_unconsumed(
                client, group, topics, abandoned(group) if abandoned else {}, list_all=is_late
            )
        except InvalidGroup:
            missing = ["The group does not exist: no consumer has joined it or committed an offset."]
        except ClientError as error:
            missing = [f"Its offsets cannot be read: {error}"]
        if not missing:
            return
        if is_late:
            raise NotConsumed(
                "\n  ".join([f"group {group} has not consumed all records within {timeout:g} s", *missing])
            )
        time.sleep(min(MAX_POLL_S, max(MIN_POLL_S, (time.monotonic() - began) / 10)))


def _check_arguments(group: str, topics: Sequence[str], timeout: float) -> None:
    __tracebackhide__ = True
    for what, name in (("the group", group), *(("a topic", topic) for topic in topics)):
        if not isinstance(name, str) or not name:
            hint = f"; for a timeout, pass timeout={name!r}" if is_number(name) else ""
            raise ValueError(f"wait_until_consumed: {what} must be a name, not {name!r}{hint}")
    if not is_number(timeout) or not timeout >= 0:
        raise ValueError(f"wait_until_consumed: timeout must be a number of seconds, 0 or more, not {timeout!r}")


def _retry_offsets(client: NebulaClient, topic: str) -> dict[int, tuple[int, int]]:
    """The offsets of a queue's retry topic; empty if no worker has set that up."""
    return client.offsets(topic) if schedule_topic(topic) in client.topics(internal=True) else {}


def has_unconsumed(client: NebulaClient, topic: str, partition: int, offsets: range, row: Lag | None) -> bool:
    """Whether a group has yet to consume a record at these offsets. `row` is its lag in the partition, if any."""
    position = max(offsets.start, -1 if row is None else row.committed)
    if position >= offsets.stop or (row is not None and row.lag == 0 and row.end >= offsets.stop):
        return False
    with client.consume(topic, partition, position, until=offsets.stop, reset="earliest") as records:
        return next(records, None) is not None  # otherwise only markers and aborted records are left


def _describe_unconsumed(
    client: NebulaClient, group: str, topics: Sequence[str], abandoned: Offsets, list_all: bool
) -> list[str]:
    """The group's state, and the first partition with unconsumed records (all with `list_all`).

    Empty if none has any.
    """
    info = client.describe_group(group)
    state = f"The group is {info.state}, and has {len(info.members)} member{'s' * (len(info.members) != 1)}."
    retries = retry_topic(group)
    arrived = _retry_offsets(client, retries) if info.protocol == "share" else None
    rows = {(row.topic, row.partition): row for row in client.group_lag(group)}
    if not rows and not topics and not abandoned:
        return [state, "It has no partitions and no offsets."]
    lines = []
    for topic in sorted({*topics, *(topic for topic, _partition in (*rows, *abandoned))}):
        for partition, (start, end) in sorted(client.offsets(topic).items()):
            if end < 0:
                return [state, f"{topic}-{partition}: its leader has not reported where the partition ends."]
            row = rows.get((topic, partition))
            committed = -1 if row is None else row.committed
            begin = max(start, abandoned.get((topic, partition), -1))
            if not has_unconsumed(client, topic, partition, range(begin, end), row):
                continue
            where = "nothing is committed" if committed < 0 else f"the group is at offset {committed}"
            lines.append(f"{topic}-{partition}: {where}, and the partition ends at {end}.")
            if not list_all:
                return [state, *lines]
    if not lines and arrived is not None and (now := _retry_offsets(client, retries)):
        pending = client.schedules(retries, limit=0)[0].pending
        if pending != 0 or not arrived == now == client.offsets(retries):  # a retry may have arrived meanwhile
            lines = [f"Failed jobs wait for a retry in {retries}. `advance` makes them due."]
    if not lines:  # or the test would miss the output of a transaction whose offsets are already visible
        ending = [each.name for each in client.open_transactions() if each.state.startswith("Prepare")]
        lines = [f"The transaction of {name} is still ending." for name in ending]
    return [state, *lines] if lines else []
