"""The checks of `nebula doctor` that use only Kafka's APIs: for Apache Kafka, and for Nebula's first release."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from nebula.addresses import text_of
from nebula.cli.cluster import why_silent
from nebula.cli.doctor.findings import Finding
from nebula.cli.health import out_of_sync
from nebula.cli.output import format_count
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.operations.nodes import ELECTION_S

if TYPE_CHECKING:
    from nebula.client import NebulaClient, Node

SLOW_S = 0.5
"""A metadata response that takes longer counts as a fault."""


def examine(client: NebulaClient, foreign: bool = True) -> Iterator[Finding]:
    """Nodes, the controller, addresses, leaders and replicas. `foreign`: no node is known to be Nebula's."""
    began = time.monotonic()
    nodes = client.nodes()
    seconds = time.monotonic() - began
    answers = f"{format_count(len(nodes), 'node')}, after {seconds * 1000:.0f} ms"
    yield Finding("ok" if seconds < SLOW_S else "bad", "the cluster responds", None, answers)
    try:
        yield Finding("ok", "a controller is elected", None, f"node {client.leader(timeout=ELECTION_S).id}")
    except ClientError:
        yield Finding(
            "bad", "a controller is elected", None, "no controller: a majority of the nodes must be running; see below"
        )
    yield from map_concurrently(_advertised, nodes)
    if foreign:
        text = "these brokers are not Nebula, or run its first release, so only the standard Kafka checks were run"
        yield Finding("unknown", "readiness", None, text)
    yield from _topics(client)


def _advertised(node: Node) -> Finding:
    """Check that the node's advertised address is reachable from this machine."""
    why, at = why_silent((node.host, node.port)), text_of((node.host, node.port))
    if why is not None:
        return Finding(
            "bad",
            "address",
            str(node.id),
            f"{why}. Clients use this address: check that the broker is running and advertises the right address",
        )
    return Finding("ok", "address", str(node.id), f"{at} is reachable as advertised")


def _topics(client: NebulaClient) -> Iterator[Finding]:
    leaderless, behind, count = [], [], 0
    for name in client.topics(internal=True):
        for each in client.describe_topic(name, offsets=False).partitions:
            count += 1
            if each.leader < 0:
                leaderless.append(f"{name}-{each.partition}")
            elif out_of_sync(each):
                behind.append(f"{name}-{each.partition}")
    yield Finding("bad" if leaderless else "ok", "every partition has a leader", None, _some(leaderless, count))
    yield Finding("bad" if behind else "ok", "every replica is in sync", None, _some(behind, count))


def _some(names: list[str], count: int) -> str:
    if not names:
        return format_count(count, "partition")
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return f"{len(names)} of {count} failed this check: {', '.join(names[:5])}{more}; run `nebula explain {names[0]}`"
