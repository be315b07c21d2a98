"""Compaction and retention: what they get done, and what a publish on the same node notices of them.

    python benchmarks/cleaning.py [--mib 32] [--seconds 10]

First on a log alone, in this process and without rests: bytes and records a second of the two halves of a pass, and of
the reading that retention does before files go. Then on one node: latency of publishes to one topic while nothing else
happens, while another topic is compacted, and while another loses its beginning, in turns on the same node. The ratios
are what to look at; absolute times are this machine's.
"""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from typing import Any

from nebula.broker.disk.files import RealDisk
from nebula.broker.replicas.appends import ReplicaProducers
from nebula.broker.upkeep.cleaner import fold_producers
from nebula.model import START, Position, Voter
from nebula.records.batch import stamp
from nebula.records.control import term_marker
from nebula.records.entries import DATA, TERM_MARKER, Entry, StartRecord
from nebula.records.record import build_batch
from nebula.storage import NebulaLog
from nebula.storage.rewriting import make_map, rewrite
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

MIB = 1 << 20
BATCH = 100
"""Records of a batch."""
KEYS = 20_000


def finished(job: Any) -> Any:
    """Carry out a job without rests."""
    while True:
        try:
            next(job)
        except StopIteration as over:
            return over.value


def timed(call: Callable[[], Any]) -> tuple[float, Any]:
    began = time.perf_counter()
    result = call()
    return time.perf_counter() - began, result


def batch_at(number: int, size: int, codec: int = 0) -> bytearray:
    """Records over `KEYS` keys, each as often as the others."""
    rows = [(b"key-%d" % ((number * BATCH + i) * 7919 % KEYS), os.urandom(size), (), number) for i in range(BATCH)]
    return build_batch(rows, codec=codec)


def a_log(path: str, mib: int, size: int, codec: int) -> tuple[NebulaLog, int]:
    """A durable log of about `mib` MiB, and its number of records."""
    disk = RealDisk()
    NebulaLog.create(disk, path, StartRecord(START, (), (Voter("n1", "i"),), (), b"", b""))
    log = NebulaLog.open(disk, path)
    log.append([Entry(Position(1, 0), term_marker(1, 0, 0), TERM_MARKER)])
    number = 0
    while log.size_bytes < mib * MIB:
        place, batch = log.end(), batch_at(number, size, codec)
        stamp(batch, place.offset, 1)
        log.append([Entry(Position(1, place.offset + BATCH), batch, DATA)])
        number += 1
    for file in log.dirty_files():
        file.sync()
    log.synced(log.end(), log.end())
    log.checkpoint()
    return log, number * BATCH


def measure_log(mib: int) -> None:
    print(f"a pass over {mib} MiB, {KEYS} keys, batches of {BATCH} records, in place, without rests")
    for size, codec, what in ((100, 0, "100 B"), (1000, 0, "1 kB"), (100, 3, "100 B, lz4")):
        with tempfile.TemporaryDirectory() as folder:
            log, records = a_log(os.path.join(folder, "p"), mib, size, codec)
            plan = log.compaction.plan(
                log.compaction.candidates(log.end()), settled=0, needed=frozenset(), now_ms=0, delete_after_ms=0
            )
            mapping_s, keys = timed(lambda: finished(make_map(plan)))
            left, writing_s, before = list(plan.segments), 0.0, log.size_bytes
            while left:
                took, new = timed(lambda: finished(rewrite(plan, keys, left)))
                writing_s += took
                log.compaction.announce(left, new.count, lambda _written: None)
                old, left = left[: new.count], left[new.count :]
                log.compaction.take_over(old, new)()
                log.compaction.retire([segment.base for segment in old[1:]])
            log.compaction.end(keys.end, lambda _written: None)
            total = mapping_s + writing_s
            print(
                f"  {what:12} map {records / mapping_s / 1e3:6.0f} k records/s   rewrite "
                f"{records / writing_s / 1e3:6.0f} k records/s"
                f"   whole pass {before / MIB / total:6.1f} MiB/s   {before / MIB:.0f} -> "
                f"{log.size_bytes / MIB:.1f} MiB"
            )
            log.close()


class _Replica:
    """As much of a partition as `fold_producers` looks at."""

    def __init__(self, log: NebulaLog) -> None:
        self.log, self.producers = log, ReplicaProducers(log)


def measure_retention(mib: int) -> None:
    print(f"the start of a log of {mib} MiB moves to its end, a few segments at a time")
    with tempfile.TemporaryDirectory() as folder:
        log, records = a_log(os.path.join(folder, "p"), mib, 100, 0)
        reading_s = moving_s = 0.0
        moves = 0
        while (place := log.base_below(log.end().offset, log.end())) != log.start():
            took, state = timed(lambda: finished(fold_producers(_Replica(log), place)))  # type: ignore[arg-type]
            reading_s += took
            took, _ = timed(lambda: log.delete_before(log.record_at(place, place.offset, state)))
            moving_s += took
            moves += 1
        print(
            f"  reading headers {mib / reading_s:6.0f} MiB/s   on the reactor "
            f"{1000 * moving_s / max(1, moves):.1f} ms a move"
            f" of up to 8 files ({moves} moves, {records} records)"
        )
        log.close()


def create(client: WireClient, name: str, **configs: str) -> None:
    rows = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": rows}
    answer = client.call(19, 5, {"topics": [topic], "timeout_ms": 5000, "validate_only": False})
    assert answer["topics"][0]["error_code"] == 0, answer


def load(client: WireClient, topic: str, mib: int) -> None:
    """About `mib` MiB of keyed records."""
    for number in range(mib * MIB // (BATCH * 130)):
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch_at(number, 100)}]}]
        client.call(0, 9, {"acks": -1, "timeout_ms": 5000, "topic_data": data})


def latencies(client: WireClient, until: Callable[[float], bool]) -> list[float]:
    """Milliseconds of publishes of one record, one after the other, about two hundred a second."""
    found: list[float] = []
    began = time.perf_counter()
    while not until(time.perf_counter() - began):
        took, row = timed(lambda: client.produce("probe", 0, [(b"k", b"v" * 100)], int(time.time() * 1000)))
        assert row["error_code"] == 0, row
        found.append(took * 1000)
        time.sleep(0.005)
    return found


def show(what: str, found: list[float]) -> None:
    quantiles = statistics.quantiles(found, n=1000)
    print(
        f"  {what:34} {len(found):6} publishes   p50 {quantiles[499]:6.2f}   p99 {quantiles[989]:6.2f}"
        f"   p99.9 {quantiles[998]:6.2f}   worst {max(found):6.2f} ms"
    )


def measure_node(mib: int, seconds: float) -> None:
    print(f"publishes on one node meanwhile ({mib} MiB in the other topic)")
    with WatchedCluster(1, settings={"RETENTION_CHECK": "1"}) as cluster:
        with WireClient(cluster.client_address("n1"), 30) as client:
            create(client, "probe")
            for turn in range(2):
                kept, old = f"kept-{turn}", f"old-{turn}"
                create(client, kept, cleanup_policy="compact", min_compaction_lag_ms=str(10**15))
                create(client, old)
                load(client, kept, mib)
                load(client, old, mib)
                show(f"nothing else, turn {turn + 1}", latencies(client, lambda passed: passed > seconds))
                edit(client, kept, "min.compaction.lag.ms", "0")
                show("while a log is compacted", latencies(client, lambda passed: passed > seconds))
                edit(client, old, "retention.bytes", "0")
                show(
                    "while a log is shortened",
                    latencies(client, lambda passed: passed > seconds),
                )
        eventually("the node lives", lambda: cluster.processes["n1"].poll() is None)


def edit(client: WireClient, topic: str, name: str, value: str) -> None:
    """Set one config of a topic."""
    change = {"name": name, "config_operation": 0, "value": value}
    resource = {"resource_type": 2, "resource_name": topic, "configs": [change]}
    answer = client.call(44, 0, {"resources": [resource], "validate_only": False})
    assert answer["responses"][0]["error_code"] == 0, answer


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=32)
    parser.add_argument("--seconds", type=float, default=10.0)
    given = parser.parse_args()
    measure_log(given.mib)
    measure_retention(given.mib)
    measure_node(given.mib, given.seconds)


if __name__ == "__main__":
    main()
