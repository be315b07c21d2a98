"""The steps of programs that compete for IDs and versions, in storms and in simulated clusters."""

from collections.abc import Iterable
from contextlib import suppress
from random import Random
from typing import Any

from nebula.client import Conflict
from nebula.client.core.records.building import Message
from nebula.client.deferred import Client
from nebula.client.views.view import BaseView
from nebula.errors.client import ClientError
from nebula.testing.history.appends import RecordedAppends
from nebula.testing.history.judge import Violation
from nebula.testing.storm.awaited import AwaitedClient

TOPIC = "contested-events"
CALLS_PER_ID, CALLS_PER_KEY = 4, 12
"""After so many calls of all programs, they go on to the next ID, or to the next new key."""
GROWTH_CHANCE, MAX_PARTITIONS = 0.02, 6


async def create_event_topic(admin: AwaitedClient | Client) -> None:
    await admin.create_topic(TOPIC, 1, 3, {"retention.ms": "-1"})


async def append_event(
    client: AwaitedClient | Client, view: BaseView[str], appends: RecordedAppends, rng: Random
) -> None:
    """Publish an ID or append to a key that other programs choose too, and record the outcome.

    Now and then this adds a partition first, of which the other programs learn later.
    """
    if rng.random() < GROWTH_CHANCE:
        with suppress(ClientError):
            if (count := len((await client.describe_topic(TOPIC, offsets=False)).partitions)) < MAX_PARTITIONS:
                await client.add_partitions(TOPIC, count + 1)
    if rng.random() < 0.5:
        number = len(appends.calls) // CALLS_PER_ID + rng.choice((0, 0, 1, -rng.randrange(50)))
        call = appends.begin(f"payer {number % 7}" if number % 3 else None, f"payment {number}")
        condition: dict[str, Any] = {"id": call.id}
    else:
        key = f"account {len(appends.calls) // CALLS_PER_KEY - rng.choice((0, 0, 0, rng.randrange(10)))}"
        after, version = view.entry(key)
        call, condition = appends.begin(key, after=after or ""), {"if_version": version}
    try:
        result = await client.publish(TOPIC, call.key, call.name, **condition)
    except Conflict:
        appends.conflicted(call)
    else:
        appends.succeeded(call, (result["partition"], result["offset"]), result.get("duplicate", False))


def judge_events(appends: RecordedAppends, records: Iterable[Message]) -> list[Violation]:
    """Return the violations, given all records of the topic."""
    return appends.judge(((record.partition, record.offset), (record.value or b"").decode()) for record in records)
