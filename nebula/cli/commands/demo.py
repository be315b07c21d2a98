"""`nebula demo`: three real processes, a publisher, a kill -9 of the leader in the middle, and a check of every record.

Every printed figure is measured. Exit code 0 only if everything acknowledged is there once, in order, at the offset it
was acknowledged with; no process is left behind.
"""

from __future__ import annotations

import hashlib
import json
import logging
import random
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import click

from nebula.cli.output import progress
from nebula.client import NebulaClient
from nebula.client.session import abandon_sessions
from nebula.errors import ClientError
from nebula.platforms import require_posix
from nebula.ports import Ports
from nebula.testing.processes import ClusterFailed, ProcessCluster, free_base
from nebula.testing.wireclient import WireClient

TOPIC = "stars"
BATCH = 50
PORTS = 5001
RETRIABLE = {3, 5, 6, 7, 19}


@dataclass
class DemoResult:
    acked: dict[int, int] = field(default_factory=dict)
    """First record of a batch → its offset."""
    latencies_ms: list[float] = field(default_factory=list)
    silence_s: float = 0.0
    """Longest time between two acknowledgements."""


class DemoPublisher:
    """Publishes numbered records to one partition, idempotently, through any failover."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._client: WireClient | None = None
        with cluster.any_client() as client:
            self._producer = client.call(22, 3, {"transactional_id": None, "transaction_timeout_ms": 0})["producer_id"]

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
            self.forget()
            time.sleep(0.01)
        raise ClusterFailed("a produce request timed out without finding a leader")

    def forget(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


def publish_all(cluster: ProcessCluster, records: int, story: DemoResult) -> str:
    """Publish everything; in the middle, kill -9 the leader. Returns the victim's name."""
    publisher, victim, last = DemoPublisher(cluster), "", 0.0
    with progress("  publish", records) as done:
        for first in range(0, records, BATCH):
            if not victim and first * 2 >= records:
                victim = cluster.leader_of(TOPIC, 0)
                cluster.kill(victim, signal.SIGKILL)
            began = time.monotonic()
            story.acked[first] = publisher.publish(first, began + 30)
            now = time.monotonic()
            story.latencies_ms.append((now - began) * 1000)
            story.silence_s = max(story.silence_s, now - last if last else 0.0)
            last = now
            done(BATCH)
    publisher.forget()
    return victim


def check(cluster: ProcessCluster, story: DemoResult) -> tuple[int, int, int, str]:
    """Read everything back from the present leader: (records read, lost, doubled, checksum)."""
    found: dict[int, list[int]] = {}
    digest, offset = hashlib.sha256(), 0
    total = len(story.acked) * BATCH
    deadline = time.monotonic() + 60
    with WireClient(cluster.client_address(cluster.leader_of(TOPIC, 0))) as client:
        while time.monotonic() < deadline:
            row = client.fetch(TOPIC, 0, offset)
            for at, value in row["values"]:
                found.setdefault(int(value or b"-1"), []).append(at)
                digest.update(value or b"")
                offset = at + 1
            if row["error_code"] == 0 and offset >= row["high_watermark"] >= total:
                break
    lost = sum(1 for f, at in story.acked.items() for i in range(BATCH) if at + i not in found.get(f + i, []))
    doubled = sum(len(locations) - 1 for locations in found.values())
    return sum(map(len, found.values())), lost, doubled, digest.hexdigest()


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
    base = free_base(3) if any_port or (free_base(3) and _taken()) else PORTS
    if base != PORTS and not any_port:
        click.echo(
            "One of the ports 5001-5003, 6001-6003, 7001-7003 and 8001-8003 is in use. "
            "Stop the process that uses it, or add --any-port.",
            err=True,
        )
        return 1
    for each in (signal.SIGTERM, signal.SIGHUP):  # the nodes are to end with it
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


def _taken() -> bool:
    from nebula.testing.processes import _is_free

    return not all(_is_free(port) for i in range(3) for port in Ports.of(PORTS + i))


def _run_demo(cluster: ProcessCluster, records: int, keep: bool, started_s: float) -> int:
    click.echo(f"  three nodes ready after {started_s:.2f} s")
    click.echo("  NODE  GOSSIP           RAFT             KAFKA            HTTP                   RSS")
    for name in cluster.names:
        *ports, http = Ports.of(cluster.port(name))
        locations = "  ".join(f"127.0.0.1:{port:<5d}" for port in ports)
        click.echo(f"  {name}    {locations}  http://127.0.0.1:{http:<5d}  {_rss_mb(cluster, name)} MB")
    story, began = DemoResult(), time.monotonic()
    victim = publish_all(cluster, records, story)
    seconds = time.monotonic() - began
    ordered = sorted(story.latencies_ms)
    p50, p99 = ordered[len(ordered) // 2], ordered[int(len(ordered) * 0.99)]
    click.echo(
        f"  publish  {records:,} records in batches of {BATCH}: "
        f"{records / seconds:,.0f} rec/s, p50 {p50:.2f} p99 {p99:.2f} ms per batch "
        "(fsynced by a quorum)"
    )
    read, lost, doubled, checksum = check(cluster, story)
    leader = cluster.leader_of(TOPIC, 0)
    click.echo(
        f"  kill -9 {victim}, leader of {TOPIC}-0: {leader} took over; "
        f"writes paused {story.silence_s * 1000:.0f} ms; {lost} "
        f"acknowledged records lost, {doubled} duplicated"
    )
    click.echo(f"  consume  {read:,} of {records:,}, sha256 {checksum[:16]}")
    good = lost == 0 and doubled == 0 and read == records
    click.echo("  verification passed" if good else "  VERIFICATION FAILED")
    if not keep:
        click.echo("  stopped and cleaned up. Next: nebula demo --keep, nebula dev, nebula --help")
        click.echo(f"  `nebula demo --keep` leaves the cluster running, with a web console at {_console(cluster)}")
        return 0 if good else 1
    cluster.restart(victim)
    cluster.wait_ready(victim)
    logging.getLogger("nebula.client").setLevel(logging.ERROR)  # from here on, nodes die on purpose
    Shop(cluster.bootstrap).open()
    Counter(cluster.bootstrap).begin()
    click.echo(f"  running until Ctrl-C. In another terminal: export NEBULA_BROKERS={cluster.bootstrap}")
    click.echo(
        f"  then: nebula doctor | nebula topic consume {TOPIC} -n 5 | nebula raft -w | kcat -b $NEBULA_BROKERS -L"
    )
    click.echo(f"  Console: {_console(cluster)} (a simulated shop generates sample traffic)")
    signal.pause()
    return 0 if good else 1


def _console(cluster: ProcessCluster) -> str:
    return f"http://127.0.0.1:{Ports.of(cluster.port(cluster.names[0])).http}"


def _rss_mb(cluster: ProcessCluster, name: str) -> int:
    try:
        return cluster.rss_bytes(name) // (1 << 20)
    except OSError:
        return 0


# Tracks records while a demo's nodes are broken: a publisher numbers them, and a reader counts the arrivals. The
# console's chaos page reads the count from a topic.

COUNTED, COUNT = "chaos.counted", "chaos.count"
"""Topics: numbered records, and what became of them. The console reads the second."""
COUNTED_EVERY_S = 0.05


class Count:
    """Counts the outcomes of numbered records that one publisher sends in order to one partition."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0
        self._skipped: set[int] = set()
        """Lower numbers that have not arrived. Unacknowledged ones may arrive late."""
        self._awaited: set[int] = set()
        """Acknowledged, and not yet read."""
        self.acknowledged = self.lost = self.doubled = 0

    def acknowledge(self, number: int) -> None:
        """The cluster says that it has the record."""
        with self._lock:
            self.acknowledged += 1
            if number > self._last:
                self._awaited.add(number)

    def read(self, number: int) -> None:
        """A reader gets the record. Whatever was acknowledged before it should have come by now."""
        with self._lock:
            self.doubled += number <= self._last and number not in self._skipped
            self._skipped.discard(number)
            self._skipped.update(range(self._last + 1, number))
            self._last = max(self._last, number)
            passed = {each for each in self._awaited if each <= number}
            self.lost += len(passed - {number})
            self._awaited -= passed


class Counter:
    """Publishes, reads and tells, on threads that end with the process."""

    def __init__(self, brokers: str) -> None:
        self.count = Count()
        self._brokers = brokers
        self._silence_s = 0.0
        """The longest time between two acknowledgements in the last half minute or so."""

    def begin(self) -> None:
        """Create the topics, and begin."""
        with NebulaClient(self._brokers) as client:
            for topic in (COUNTED, COUNT):
                client.create_topic(topic, 1)
        for work in (self._publish, self._read, self._publish_totals):
            threading.Thread(target=work, daemon=True).start()

    def _publish(self) -> None:
        with NebulaClient(self._brokers, client_id="chaos-publisher") as client:
            number, last = 0, time.monotonic()
            while True:
                number += 1
                with suppress(ClientError):
                    client.publish(COUNTED, None, str(number))
                    self.count.acknowledge(number)
                    now = time.monotonic()
                    self._silence_s = max(self._silence_s * 0.998, now - last)
                    last = now
                time.sleep(COUNTED_EVERY_S)

    def _read(self) -> None:
        offset = 0
        while True:
            with suppress(ClientError), NebulaClient(self._brokers, client_id="chaos-reader") as client:
                for record in client.consume(COUNTED, 0, offset):
                    offset = record.offset + 1
                    self.count.read(int(record.value or 0))
            time.sleep(0.5)

    def _publish_totals(self) -> None:
        with NebulaClient(self._brokers, client_id="chaos-count") as client:
            while True:
                count = self.count
                totals = {"acknowledged": count.acknowledged, "lost": count.lost, "doubled": count.doubled}
                with suppress(ClientError):
                    client.publish(COUNT, None, {**totals, "silence_ms": round(self._silence_s * 1000)}, timeout=5)
                time.sleep(1.0)


# A made-up shop for `nebula demo --keep`: traffic and groups,
# so that the console and the other commands have something to show.

TOPICS = {"clicks": 9, "orders": 6, "payments": 6}
"""Partitions of each."""
ROUND_S = 0.2
"""Seconds between two rounds of records."""
READERS = {"billing": ("orders", 0.0), "search-index": ("clicks", 0.045)}
"""Groups: what each reads, and how long it thinks about a record. The slow one falls behind."""
STATES = ("paid", "paid", "paid", "sent", "sent", "failed")


class Shop:
    """Publishes and reads on threads that end with the process. A node that dies only makes them wait."""

    def __init__(self, brokers: str) -> None:
        self._brokers = brokers
        self._order = 1000

    def open(self) -> None:
        """Create the topics, and begin."""
        with NebulaClient(self._brokers) as client:
            for name, partitions in TOPICS.items():
                client.create_topic(name, partitions)
        self._begin(self._sell)
        for group in READERS:
            self._begin(partial(self._read, group))

    def _begin(self, work: Callable[[], None]) -> None:
        def forever() -> None:
            while True:
                try:
                    work()
                except ClientError:
                    time.sleep(1.0)

        threading.Thread(target=forever, daemon=True).start()

    def _sell(self) -> None:
        with NebulaClient(self._brokers, client_id="shop-till") as client:
            while True:
                for topic, rows in self.round().items():
                    client.publish_many(topic, rows)
                time.sleep(ROUND_S)

    def round(self) -> dict[str, list[tuple[str, str]]]:
        """Generate one round of sample traffic: keys and values by topic."""
        self._order += 1
        order, customer = self._order, f"c{random.randrange(500)}"
        total = round(random.uniform(5, 200), 2)
        sold = {"order": order, "customer": customer, "total": total, "status": random.choice(STATES)}
        clicks = [
            (f"c{random.randrange(500)}", json.dumps({"page": f"/item/{random.randrange(90)}"})) for _ in range(5)
        ]
        return {
            "clicks": clicks,
            "orders": [(customer, json.dumps(sold))],
            "payments": [(str(order), json.dumps({"order": order, "total": total}))],
        }

    def _read(self, group: str) -> None:
        topic, pause = READERS[group]
        with NebulaClient(self._brokers, client_id=f"shop-{group}") as client:
            for _record in client.consume(topic, group=group):
                time.sleep(pause)
