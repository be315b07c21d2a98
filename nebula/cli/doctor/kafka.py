"""The checks of `nebula doctor` that use only Kafka's APIs, for Apache Kafka."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from nebula.addresses import text_of
from nebula.cli.cluster import unreachable_reason
from nebula.cli.doctor.findings import Finding
from nebula.cli.health import out_of_sync
from nebula.cli.output import format_count
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.operations.nodes import ELECTION_S

if TYPE_CHECKING:
    from nebula.client import NebulaClient, Node

MAX_NAMED = 5
SLOW_S = 0.5
"""A metadata response that takes longer counts as a fault."""


def kafka_findings(client: NebulaClient) -> Iterator[Finding]:
    """Check nodes, controller, addresses, leaders and replicas."""
    began = time.monotonic()
    nodes = client.nodes()
    seconds = time.monotonic() - began
    detail = f"{format_count(len(nodes), 'node')}, after {seconds * 1000:.0f} ms"
    yield Finding("ok" if seconds < SLOW_S else "bad", "the cluster responds", None, detail)
    try:
        yield Finding("ok", "a controller is elected", None, f"node {client.leader(timeout=ELECTION_S).id}")
    except ClientError:
        yield Finding(
            "bad", "a controller is elected", None, "no controller: a majority of the nodes must be running; see below"
        )
    yield from map_concurrently(_address_finding, nodes)
    text = "these brokers are not Nebula, so only the standard Kafka checks were run"
    yield Finding("unknown", "readiness", None, text)
    yield from _partition_findings(client)


def _address_finding(node: Node) -> Finding:
    """Check that the node's advertised address is reachable from this machine."""
    reason, address = unreachable_reason((node.host, node.port)), text_of((node.host, node.port))
    if reason is not None:
        return Finding(
            "bad",
            "address",
            str(node.id),
            f"{reason}. Clients use this address: check that the broker is running and advertises the right address",
        )
    return Finding("ok", "address", str(node.id), f"{address} is reachable as advertised")


def _partition_findings(client: NebulaClient) -> Iterator[Finding]:
    leaderless, under_replicated, count = [], [], 0
    for name in client.topics(internal=True):
        for each in client.describe_topic(name, offsets=False).partitions:
            count += 1
            if each.leader < 0:
                leaderless.append(f"{name}-{each.partition}")
            elif out_of_sync(each):
                under_replicated.append(f"{name}-{each.partition}")
    yield Finding(
        "bad" if leaderless else "ok", "every partition has a leader", None, _describe_failed(leaderless, count)
    )
    yield Finding(
        "bad" if under_replicated else "ok", "every replica is in sync", None, _describe_failed(under_replicated, count)
    )


def _describe_failed(names: list[str], count: int) -> str:
    if not names:
        return format_count(count, "partition")
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    listed = ", ".join(names[:MAX_NAMED])
    return f"{len(names)} of {count} failed this check: {listed}{more}; run `nebula explain {names[0]}`"
