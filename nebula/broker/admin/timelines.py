"""The steps of a failover or a rebalance, in order, from the events of all nodes."""

from collections import Counter
from collections.abc import Iterable, Iterator
from math import inf
from typing import NamedTuple

from nebula.broker.admin.merged_events import Bundle, bundled
from nebula.broker.admin.responses.cluster import (
    TimelineResponse,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, query_text, query_time
from nebula.broker.health.monitoring.partition_health import partitions_in_words
from nebula.broker.health.monitoring.types import Event
from nebula.errors.words import format_count

FAILOVER_WINDOW_S = 3.0
"""The longest time from the beginning of a failover until it is noticed."""
REBALANCE_WINDOW_S = 600.0
"""The longest duration of a rebalance that is searched for."""


def _silence_s(event: Event) -> float | None:
    """The time since a lost leader's last message; infinite if its process has ended, and None if it is unknown."""
    return inf if event.get("has_exited") else event.get("silence_s")


class TimelineStep(NamedTuple):
    ts: float
    text: str


def timeline(events: Iterable[Event], query: Query) -> TimelineResponse:
    """The causes and effects of one recent change.

    :raises BadRequest: no such row is remembered.
    """
    all_events = list(events)
    bundles = bundled(all_events)
    wanted = query_time(query, "ts", 0.0), query_text(query, "node")
    bundle = next((row for row in bundles.rows if (row.began, row.node) == wanted), None)
    if bundle is None:
        raise BadRequest(
            "This event is no longer in the nodes' history.", "Each node keeps its newest 5,000 events.", 404
        )
    steps = sorted(_rebalance(all_events, bundle) if bundle.kind == "group" else _failover(all_events, bundle))
    return {"text": bundle.as_change()["text"], "steps": [{"ts": step.ts, "text": step.text} for step in steps]}


def _rebalance(events: list[Event], row: Bundle) -> Iterator[TimelineStep]:
    """The steps of a rebalance, from its cause until all members have their partitions."""
    end = row.event
    of_group = [
        event
        for event in events
        if event["group"] == end["group"]
        and event["kind"] == "group"
        and -REBALANCE_WINDOW_S < event["ts"] - end["ts"] <= 0
    ]
    begins = [event for event in of_group if event["type"] == "rebalance" and event["term"] == (end["term"] or 0) - 1]
    for event in begins[:1]:
        yield TimelineStep(event["ts"], f"{event['cause']}: {event['group']} starts to rebalance, with {event['from']}")
    have = "has its" if (end["to"] or "").startswith("1 ") else "have their"
    yield TimelineStep(end["ts"], f"{end['to']} {have} partitions")


def _failover(events: list[Event], row: Bundle) -> Iterator[TimelineStep]:
    """The steps of a failover, from the last heartbeat until clients can publish again."""
    since, until, node = row.began - FAILOVER_WINDOW_S, row.newest + FAILOVER_WINDOW_S, row.node
    nearby = [event for event in events if since <= event["ts"] <= until]
    raft = [event for event in nearby if event["kind"] == "raft" and event["group"] in row.moved]
    for event in nearby:
        if event["kind"] == "console" and event["ts"] <= row.ended:
            yield TimelineStep(event["ts"], f"Console action: {event['cause']}")
        elif event["kind"] == "gossip" and event["to"] == node:
            yield TimelineStep(event["ts"], f"Gossip on {event['node']} reports that {node} is {event['type']}")
    missed = [event for event in raft if event["type"] == "leaderless" and event["from"] == node]
    ended = [event for event in missed if _silence_s(event) == inf]
    last_contacts = [
        event["ts"] - silence for event in missed if (silence := _silence_s(event)) is not None and silence < inf
    ]
    if last_contacts and row.reporters:  # otherwise the node is running, and has transferred its leaderships
        yield TimelineStep(round(max(last_contacts), 3), f"Last contact with {node}")
    if ended:
        yield TimelineStep(ended[0]["ts"], f"{ended[0]['node']} detects that the process of {node} has exited")
    elif missed:
        first = (
            f"{missed[0]['node']} is the first node to detect its absence"
            if row.reporters
            else f"{node} gives up its leadership"
        )
        yield TimelineStep(missed[0]["ts"], first)
    yield from _votes(raft, row)
    served = [event for event in nearby if event["type"] == "publishes" and event["group"] in row.moved]
    if served:
        yield TimelineStep(served[0]["ts"], f"The first write after the failover is acknowledged: {served[0]['group']}")


def _votes(raft: list[Event], row: Bundle) -> Iterator[TimelineStep]:
    votes = [event for event in raft if event["type"] == "leaderless" and not event["from"]]
    elected = [event for event in raft if event["type"] == "elected" and event["node"] != row.node]
    if votes:
        repeated = sum(
            count > 1 for count in Counter((each_vote["group"], each_vote["node"]) for each_vote in votes).values()
        )
        more = f"; {format_count(repeated, 'replica')} needed more than one round" if repeated else ""
        yield TimelineStep(votes[0]["ts"], f"The first election begins{more}")
    if elected:
        first, last = elected[0], elected[-1]
        yield TimelineStep(first["ts"], f"{first['node']} becomes the leader of {first['group']}")
        if len(row.moved) > 1:
            leaders = Counter(event["node"] for event in {each["group"]: each for each in elected}.values())
            shares = ", ".join(f"{name} {count:,}" for name, count in sorted(leaders.items()))
            yield TimelineStep(last["ts"], f"All {partitions_in_words(row.moved)} have a leader: {shares}")
