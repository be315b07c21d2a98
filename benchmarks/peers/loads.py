"""What is sent to a system, and what one measurement of it says."""

import json
import os
import re
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple, Self

from nebula import wire
from nebula.records.batch import HEADER_SIZE
from nebula.records.record import build_batch
from nebula.testing.wireclient import WireClient
from peers import transactions as writers
from peers.systems import BUSY, ERROR_AT, FULL, MANY, PARTITIONS, TOPIC, KafkaSpeaking, PeerSystem, compiled, jars

RECORD = 1000
"""Bytes of a record in requests that have several."""
ENCODED_RECORD = RECORD + 9
BATCH_SIZE = 16384
"""What Kafka's producer puts into a batch by default."""
TICKS = os.sysconf("SC_CLK_TCK")
UNITS = {"": 1, "k": 1000, "M": 1_000_000}
WORDS = re.compile(
    r"(?P<kind>fetch:|busy:)?((?P<size>\d+)(?P<unit>[kM]?)B:)?(?P<connections>\d+)x(?P<depth>\d+)(@(?P<rate>\d+))?"
)
PRODUCER, IDLE = "producer", "idle"
TRANSACTIONS = "transactions:"
"""Before the number of producers."""
IDLE_S, SETTLE_S = 1.0, 3.0
MAX_CONNECTIONS = 1000
"""As in `load.c`."""


class NoFigure(Exception):
    """A measurement without a figure: an answer was wrong, or the figures contradict each other."""


class Figures(NamedTuple):
    """One measurement, or the medians of several."""

    rate: float
    """Requests a second; for `PRODUCER`, batches; for `TRANSACTIONS`, those."""
    mb_s: float
    """Of the records' values, or of the answers to fetches."""
    p50_ms: float
    p99_ms: float
    cpu_us: float
    """Of all nodes together, for each request."""


class LoadShape(NamedTuple):
    """Requests of one size, a number of them in flight on each connection; or Kafka's own producer."""

    name: str
    size: int = 100
    """Bytes of the records' values."""
    connections: int = 0
    depth: int = 0
    rate: int = 0
    """Requests a second; 0: each answer is followed by the next request."""
    fetches: bool = False
    busy: bool = False
    """So many connections and requests for each partition of `BUSY`, and the rate for all of them together."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """The load that `text` names.

        Its forms: "50x5", "100kB:4x4", "50x5@2000", "fetch:1MB:4x1", "busy:2x5@6000", "transactions:50",
        "idle" and "producer".

        :raises ValueError: it has none of these forms.
        """
        if text in (PRODUCER, IDLE):
            return cls(text, RECORD)
        if text.startswith(TRANSACTIONS) and text[len(TRANSACTIONS) :].isdecimal():
            return cls(text, writers.RECORDS * writers.SIZE, int(text[len(TRANSACTIONS) :]), 1)
        found = WORDS.fullmatch(text)
        if found is None:
            raise ValueError(f"{text!r} is no load: say CONNECTIONSxIN_FLIGHT, as in 50x5, 100kB:4x4 or 50x5@2000")
        size = int(found["size"] or 100) * UNITS[found["unit"] or ""]
        numbers = int(found["connections"]), int(found["depth"]), int(found["rate"] or 0)
        if not (size and 0 < numbers[0] <= MAX_CONNECTIONS and numbers[1] > 0):
            raise ValueError(
                f"{text!r} is no load: it needs bytes, requests in flight and 1 to {MAX_CONNECTIONS} connections"
            )
        return cls(text, size, *numbers, found["kind"] == "fetch:", found["kind"] == "busy:")

    @property
    def records(self) -> int:
        """In each request."""
        return max(1, self.size // RECORD)

    def suits(self, system: PeerSystem) -> bool:
        """Can it be put on this system?"""
        if self.name == IDLE:
            return True
        if getattr(system, "properties", ()):
            return self.name == PRODUCER
        plain = not (self.fetches or self.busy or self.name == PRODUCER or self.transacts)
        return plain or isinstance(system, KafkaSpeaking)

    @property
    def transacts(self) -> bool:
        """Is it one transaction after the other?"""
        return self.name.startswith(TRANSACTIONS)

    def __str__(self) -> str:
        if self.name == IDLE:
            return "nothing happens: CPU time of one node in a second"
        if self.name == PRODUCER:
            return (
                f"ProducerPerformance with its defaults, records of {RECORD} B, {PARTITIONS[MANY]} partitions: "
                "its batches"
                " (p50: the mean of its requests)"
            )
        if self.transacts:
            return f"transactions of {writers.RECORDS} records of {writers.SIZE} B, {self.connections} producers"
        size = next(f"{self.size // n:,} {u}B" for u, n in reversed(UNITS.items()) if self.size % n == 0)
        what = f"fetches of {size}" if self.fetches else f"{size} a publish"
        pace = f", {self.rate:,} a second" if self.rate else ""
        where = f" for each of {PARTITIONS[BUSY]} partitions" if self.busy else ""
        return (
            f"{what}, {self.connections} connection{'s' * (self.connections > 1)} x {self.depth} in flight{where}{pace}"
        )


def produce_request(load: LoadShape, topic: str = TOPIC, partition: int = 0) -> bytes:
    """One batch, as all clients of Kafka's protocol send it."""
    now_ms = int(time.time() * 1000)
    value = os.urandom(load.size // load.records)
    rows = [(None, value, (), now_ms)] * load.records
    data = [{"name": topic, "partition_data": [{"index": partition, "records": build_batch(rows)}]}]
    body = {"transactional_id": None, "acks": -1, "timeout_ms": 30_000, "topic_data": data}
    return b"".join(map(bytes, wire.encode_request(0, 7, 0, "bench", body)))


def fetch_request(load: LoadShape) -> bytes:
    """Records from the start of a topic."""
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": load.size, "current_leader_epoch": -1}
    body = {
        "replica_id": -1,
        "max_wait_ms": 500,
        "min_bytes": 1,
        "max_bytes": load.size,
        "isolation_level": 0,
        "topics": [{"topic": FULL, "partitions": [part]}],
    }
    return b"".join(map(bytes, wire.encode_request(1, 4, 0, "bench", body)))


def nats_request(load: LoadShape) -> bytes:
    """One message of the same size, whose answer goes to a subject that the generator fills in."""
    return f"PUB {TOPIC} _I.0000.0000000000 {load.size}\r\n".encode() + os.urandom(load.size) + b"\r\n"


def cpu_s(pids: list[int]) -> float:
    """User and system time of these processes so far."""
    total = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / TICKS


def _idle(system: PeerSystem, seconds: float) -> Figures:
    """By the scheduler's count of the threads that run: /proc/PID/stat counts in steps of 10 ms,
    and a node needs less in a second."""

    def ran_ns() -> dict[Path, int]:
        threads = [path for pid in system.pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
        return {path: int(path.read_text().split()[0]) for path in threads}

    time.sleep(SETTLE_S)
    before = ran_ns()
    time.sleep(seconds)
    used_ns = sum(ran - before.get(thread, 0) for thread, ran in ran_ns().items())
    return Figures(1.0, 0.0, float("nan"), float("nan"), used_ns / 1000 / seconds / 3)


def memory_mb(pids: list[int]) -> float:
    """Resident memory of the largest of these processes."""
    pages = [int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids]
    return max(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def measure(system: PeerSystem, load: LoadShape, seconds: float) -> Figures:
    """Put a load on a system. :raises NoFigure: there is no figure."""
    if load.name == IDLE:
        return _idle(system, seconds)
    if load.name == PRODUCER:
        assert isinstance(system, KafkaSpeaking)
        return _producer(system, seconds)
    if load.transacts:
        assert isinstance(system, KafkaSpeaking)
        return _transactions(system, load, seconds)
    error_at, records = ERROR_AT, load.records if isinstance(system, KafkaSpeaking) else 1
    if load.fetches:
        assert isinstance(system, KafkaSpeaking)
        requests = [(fill(system, load.size), fetch_request(load))]
        error_at, records = ERROR_AT + 4 - len(TOPIC) + len(FULL), 0
    elif load.busy:
        assert isinstance(system, KafkaSpeaking)
        requests = [(port, produce_request(load, BUSY, number)) for number, port in enumerate(system.leaders(BUSY))]
        error_at += len(BUSY) - len(TOPIC)
    else:
        requests = [(system.leader(), (nats_request if system.speaks == "nats" else produce_request)(load))]
    pace = load.rate // len(requests)
    used_s, found = _generated(system, requests, (load.connections, load.depth, seconds, pace, records, error_at))
    rate = sum(each["rate"] for each in found)
    mb_s = sum(each["received_mb"] for each in found) if load.fetches else rate * load.size / 1e6
    p50_ms, p99_ms = median(each["p50_ms"] for each in found), max(each["p99_ms"] for each in found)
    return Figures(rate, mb_s, p50_ms, p99_ms, used_s / sum(each["answers"] for each in found) * 1e6)


def _generated(
    system: PeerSystem, requests: Sequence[tuple[int, bytes]], more: Sequence[float]
) -> tuple[float, list[dict[str, Any]]]:
    """CPU time of the nodes while a generator repeats each of these requests to its port,
    and what the generators have found.

    :param more: the other arguments of `load.c`; the third one is how many seconds it takes.
    """
    with ExitStack() as running:
        generators: list[subprocess.Popen[str]] = []
        for number, (port, request) in enumerate(requests):
            path = system.folder / f"request-{number}"
            path.write_bytes(request)
            command = [compiled("load", system.folder.parent), *map(str, (system.speaks, port, path, *more))]
            begun = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            generators.append(running.enter_context(begun))
        outputs = [each.stdout for each in generators if each.stdout is not None]
        for output in outputs:
            output.readline()
        before, began = cpu_s(system.pids), time.monotonic()
        for output in outputs:
            output.readline()
        used_s, passed_s = cpu_s(system.pids) - before, time.monotonic() - began
        last = [output.read() for output in outputs]
        said = [each.stderr.read().strip() for each in generators if each.stderr is not None]
    if any(each.returncode for each in generators):
        raise NoFigure(next(filter(None, said), "a load generator failed"))
    if len(requests) > 1 and abs(passed_s - more[2]) > more[2] / 10:
        raise NoFigure("the machine is too busy: the load generators did not run at the same time")
    return used_s, list(map(json.loads, last))


def fill(system: KafkaSpeaking, size: int) -> int:
    """The port of a leader that has at least this many bytes to be fetched."""
    port = system.leader(FULL)
    with WireClient(("127.0.0.1", port), 30) as client:
        while True:
            row = client.produce(FULL, 0, [(None, os.urandom(RECORD))] * (BATCH_SIZE // RECORD))
            if row["error_code"]:
                raise NoFigure(f"error code {row['error_code']} for records that are to be fetched")
            if row["base_offset"] * RECORD > size:
                return port


def _producer(system: KafkaSpeaking, seconds: float) -> Figures:
    """Kafka's own producer, with its defaults.
    Java starts for seconds before the first record: what idle nodes need then is taken off."""
    count = int(system.records_a_second * seconds)
    config = system.folder / "producer.properties"
    config.write_text("\n".join(system.properties))
    brokers = ",".join("%s:%d" % broker for broker in system.brokers)
    command = [
        "java", "-Xmx512M", "-cp", str(jars() / "*"), "org.apache.kafka.tools.ProducerPerformance", "--topic", MANY,
        "--num-records", str(count), "--record-size", str(RECORD), "--throughput", "-1", "--bootstrap-server", brokers,
        "--print-metrics", "--command-config", str(config),
    ]  # fmt: skip
    idle = cpu_s(system.pids)
    time.sleep(IDLE_S)
    before, began = cpu_s(system.pids), time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    used_s, took_s = cpu_s(system.pids) - before, time.monotonic() - began
    rate = re.search(rf"^{count} records sent, ([\d.]+) records/sec", done.stdout, re.M)
    metrics = dict(re.findall(r"^producer-metrics:([\w-]+):\{.*\} *: ([\d.]+)$", done.stdout, re.M))
    if done.returncode or rate is None or float(metrics["record-error-total"]):
        raise NoFigure(f"ProducerPerformance failed:\n{done.stdout[-1000:]}{done.stderr[-1000:]}")
    batches = count * ENCODED_RECORD / (float(metrics["batch-size-avg"]) - HEADER_SIZE)
    latency_ms = float(metrics["request-latency-avg"])
    records_s = float(rate[1])
    used_s -= (before - idle) / IDLE_S * max(0, took_s - count / records_s)
    return Figures(
        records_s * batches / count, records_s * RECORD / 1e6, latency_ms, float("nan"), used_s / batches * 1e6
    )


def _transactions(system: KafkaSpeaking, load: LoadShape, seconds: float) -> Figures:
    """One transaction after the other, of so many producers."""
    running = writers.transactions(system.brokers[0], ("127.0.0.1", system.leader()), TOPIC, load.connections, seconds)
    try:
        next(running)
        before, began = cpu_s(system.pids), time.monotonic()
        took_s = next(running)
    except writers.TransactionFailed as failure:
        raise NoFigure(str(failure)) from failure
    used_s, passed_s, count = cpu_s(system.pids) - before, time.monotonic() - began, len(took_s)
    if not count:
        raise NoFigure("no transaction has ended")
    return Figures(
        count / passed_s,
        count * load.size / passed_s / 1e6,
        took_s[count // 2] * 1000,
        took_s[count * 99 // 100] * 1000,
        used_s / count * 1e6,
    )
