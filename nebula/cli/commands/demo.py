"""`nebula demo`: starts three nodes, kills the leader during publishing, and verifies every record.

Every printed figure is measured. The exit status is 0 only if each acknowledged record is stored once, at the offset of
its acknowledgement. No process is left running.
"""

import hashlib
import logging
import signal
import time
from dataclasses import dataclass, field

import click

from nebula.cli.demo_counter import Counter
from nebula.cli.demo_shop import Shop
from nebula.cli.output import progress
from nebula.client.session import abandon_sessions
from nebula.platforms import require_posix
from nebula.ports import Ports
from nebula.testing.processes import ClusterFailed, ProcessCluster, free_base
from nebula.testing.wireclient import WireClient
from nebula.wire.errors import (
    LEADER_NOT_AVAILABLE,
    NOT_ENOUGH_REPLICAS,
    NOT_LEADER_OR_FOLLOWER,
    REQUEST_TIMED_OUT,
    UNKNOWN_TOPIC_OR_PARTITION,
)

TOPIC = "stars"
BATCH = 50
BASE_PORT = 5001
RETRIABLE = {
    UNKNOWN_TOPIC_OR_PARTITION,
    LEADER_NOT_AVAILABLE,
    NOT_LEADER_OR_FOLLOWER,
    REQUEST_TIMED_OUT,
    NOT_ENOUGH_REPLICAS,
}
INIT_PRODUCER_ID, INIT_PRODUCER_ID_VERSION = 22, 3


@dataclass
class DemoResult:
    acked: dict[int, int] = field(default_factory=dict)
    """The offset of each batch, by the number of its first record."""
    latencies_ms: list[float] = field(default_factory=list)
    longest_pause_s: float = 0.0
    """Longest time between two acknowledgements."""


class DemoPublisher:
    """Publishes numbered records to one partition, idempotently, through any failover."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._client: WireClient | None = None
        with cluster.any_client() as client:
            request = {"transactional_id": None, "transaction_timeout_ms": 0}
            self._producer = client.call(INIT_PRODUCER_ID, INIT_PRODUCER_ID_VERSION, request)["producer_id"]

    def publish(self, first: int, deadline: float) -> int:
        """Publish one batch that begins with record `first`; returns its offset.
        Retries with the same sequence until `deadline`."""
        records: list[tuple[bytes | None, bytes | None]] = [(None, b"%d" % (first + i)) for i in range(BATCH)]
        ids = {"producer_id": self._producer, "producer_epoch": 0, "base_sequence": first}
        while time.monotonic() < deadline:
            try:
                if self._client is None:
                    leader = self._cluster.leader_of(TOPIC, 0, 10)
                    self._client = WireClient(self._cluster.client_address(leader), 3.0)
                row = self._client.produce(TOPIC, 0, records, **ids)
                if row["error_code"] == 0:
                    return int(row["base_offset"])
                if row["error_code"] not in RETRIABLE:
                    raise ClusterFailed(f"a produce request failed with Kafka error code {row['error_code']}")
            except OSError:
                pass
            self.disconnect()
            time.sleep(0.01)
        raise ClusterFailed("a produce request timed out without finding a leader")

    def disconnect(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


def publish_all(cluster: ProcessCluster, records: int, result: DemoResult) -> str:
    """Publish the records, and kill the leader with SIGKILL halfway. Return the name of the killed node."""
    publisher, killed, last = DemoPublisher(cluster), "", 0.0
    with progress("  publish", records) as advance:
        for first in range(0, records, BATCH):
            if not killed and first * 2 >= records:
                killed = cluster.leader_of(TOPIC, 0)
                cluster.kill(killed, signal.SIGKILL)
            began = time.monotonic()
            result.acked[first] = publisher.publish(first, began + 30)
            now = time.monotonic()
            result.latencies_ms.append((now - began) * 1000)
            result.longest_pause_s = max(result.longest_pause_s, now - last if last else 0.0)
            last = now
            advance(BATCH)
    publisher.disconnect()
    return killed


def check(cluster: ProcessCluster, result: DemoResult) -> tuple[int, int, int, str]:
    """Read the topic from its leader. Return the numbers of read, lost and duplicated records, and a checksum."""
    offsets_of: dict[int, list[int]] = {}
    digest, offset = hashlib.sha256(), 0
    total = len(result.acked) * BATCH
    deadline = time.monotonic() + 60
    with WireClient(cluster.client_address(cluster.leader_of(TOPIC, 0))) as client:
        while time.monotonic() < deadline:
            row = client.fetch(TOPIC, 0, offset)
            for at, value in row["values"]:
                offsets_of.setdefault(int(value or b"-1"), []).append(at)
                digest.update(value or b"")
                offset = at + 1
            if row["error_code"] == 0 and offset >= row["high_watermark"] >= total:
                break
    lost = sum(
        1 for first, at in result.acked.items() for i in range(BATCH) if at + i not in offsets_of.get(first + i, [])
    )
    duplicated = sum(len(locations) - 1 for locations in offsets_of.values())
    return sum(map(len, offsets_of.values())), lost, duplicated, digest.hexdigest()


@click.command()
@click.option(
    "--records",
    default=20_000,
    show_default=True,
    type=click.IntRange(100, 10_000_000),
    help="Number of records to publish.",
)
@click.option("--keep", is_flag=True, help="Leave the cluster running until Ctrl-C.")
@click.option(
    "--any-port", is_flag=True, help="Use free ports instead of 5001-5003, 6001-6003, 7001-7003 and 8001-8003."
)
def demo(records: int, keep: bool, any_port: bool) -> int:
    """Start three nodes, kill the leader with SIGKILL under load, and verify that no record is lost or duplicated."""
    return run(records, keep, any_port)


def run(records: int, keep: bool, any_port: bool) -> int:
    """Run the demo; returns its exit code."""
    require_posix("`nebula demo`")
    from nebula.testing.breaking import Breaker  # needs Unix sockets

    records -= records % BATCH
    base = free_base(3) if any_port or (free_base(3) and _are_default_ports_taken()) else BASE_PORT
    if base != BASE_PORT and not any_port:
        click.echo(
            "One of the ports 5001-5003, 6001-6003, 7001-7003 and 8001-8003 is in use. "
            "Stop the process that uses it, or add --any-port.",
            err=True,
        )
        return 1
    for each in (signal.SIGTERM, signal.SIGHUP):  # stop the nodes on these signals too
        if signal.getsignal(each) is not signal.SIG_IGN:
            signal.signal(each, signal.default_int_handler)
    began = time.monotonic()
    try:
        nodes = ProcessCluster(3, base, settings={"CONSOLE": "write"} if keep else None)
        with Breaker(nodes), nodes as cluster:
            return _run_demo(cluster, records, keep, time.monotonic() - began)
    except ClusterFailed as failed:
        click.echo(f"nebula demo: {failed}", err=True)
        return 1
    except KeyboardInterrupt:
        abandon_sessions()  # the shop's clients would wait for the nodes
        click.echo("\nstopped; no processes are left running")
        return 130


def _are_default_ports_taken() -> bool:
    from nebula.testing.processes import _is_free

    return not all(_is_free(port) for i in range(3) for port in Ports.of(BASE_PORT + i))


def _run_demo(cluster: ProcessCluster, records: int, keep: bool, started_s: float) -> int:
    click.echo(f"  three nodes ready after {started_s:.2f} s")
    click.echo("  NODE  GOSSIP           RAFT             KAFKA            HTTP                   RSS")
    for name in cluster.names:
        *ports, http = Ports.of(cluster.port(name))
        locations = "  ".join(f"127.0.0.1:{port:<5d}" for port in ports)
        click.echo(f"  {name}    {locations}  http://127.0.0.1:{http:<5d}  {_rss_mb(cluster, name)} MB")
    result, began = DemoResult(), time.monotonic()
    killed = publish_all(cluster, records, result)
    seconds = time.monotonic() - began
    ordered = sorted(result.latencies_ms)
    p50, p99 = ordered[len(ordered) // 2], ordered[int(len(ordered) * 0.99)]
    click.echo(
        f"  publish  {records:,} records in batches of {BATCH}: "
        f"{records / seconds:,.0f} rec/s, p50 {p50:.2f} p99 {p99:.2f} ms per batch "
        "(fsynced by a quorum)"
    )
    read, lost, duplicated, checksum = check(cluster, result)
    leader = cluster.leader_of(TOPIC, 0)
    click.echo(
        f"  kill -9 {killed}, leader of {TOPIC}-0: {leader} took over; "
        f"writes paused {result.longest_pause_s * 1000:.0f} ms; {lost} "
        f"acknowledged records lost, {duplicated} duplicated"
    )
    click.echo(f"  consume  {read:,} of {records:,}, sha256 {checksum[:16]}")
    has_passed = lost == 0 and duplicated == 0 and read == records
    click.echo("  verification passed" if has_passed else "  VERIFICATION FAILED")
    if not keep:
        click.echo("  stopped and cleaned up. Next: nebula demo --keep, nebula dev, nebula --help")
        click.echo(f"  `nebula demo --keep` leaves the cluster running, with a web console at {_console(cluster)}")
        return 0 if has_passed else 1
    cluster.restart(killed)
    cluster.wait_ready(killed)
    logging.getLogger("nebula.client").setLevel(logging.ERROR)  # from here on, nodes die on purpose
    Shop(cluster.bootstrap).open()
    Counter(cluster.bootstrap).start()
    click.echo(f"  running until Ctrl-C. In another terminal: export NEBULA_BROKERS={cluster.bootstrap}")
    click.echo(
        f"  then: nebula doctor | nebula topic consume {TOPIC} -n 5 | nebula raft -w | kcat -b $NEBULA_BROKERS -L"
    )
    click.echo(f"  Console: {_console(cluster)} (a simulated shop generates sample traffic)")
    signal.pause()
    return 0 if has_passed else 1


def _console(cluster: ProcessCluster) -> str:
    return f"http://127.0.0.1:{Ports.of(cluster.port(cluster.names[0])).http}"


def _rss_mb(cluster: ProcessCluster, name: str) -> int:
    try:
        return cluster.rss_bytes(name) // (1 << 20)
    except OSError:
        return 0
