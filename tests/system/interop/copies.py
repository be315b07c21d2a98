"""Programs of Spring Kafka and Flink copy a topic while each node is killed in turn: no record is missing or double.

python -m tests.system.interop.copies [--records N] [spring] [flink]
"""

import argparse
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from nebula.client import NebulaClient
from nebula.testing.processes import ClusterFailed, ProcessCluster, eventually
from tests.system.interop.committed import CommittedRecords, committed
from tests.system.interop.java_programs import program, with_own_jars

PROGRAMS = {
    "spring": ("SpringCopy", ("listener", "method", "queue")),
    "flink": ("FlinkCopy", ("incrementing", "pooling")),
}
"""Each program's class, and the topics to which it copies."""
QUEUE = "queue"
"""A share group promises at least once: what its members have when a leader dies goes out again."""
PARTITIONS = 3
PATIENCE_S = 300.0


class Copied(NamedTuple):
    """The records that have arrived in one topic."""

    records: int
    missing: int
    double: int


def copy(name: str, records: int) -> dict[str, Copied]:
    """Let a program copy so many numbers. They come in portions, and a node is killed while each is being copied."""
    main, topics = PROGRAMS[name]
    classes = with_own_jars(main)
    with ExitStack() as stack:
        cluster = stack.enter_context(ProcessCluster(3, settings={"GROUP_INITIAL_DELAY": "0"}))
        client = stack.enter_context(NebulaClient(cluster.bootstrap, timeout=PATIENCE_S, delivery_timeout=PATIENCE_S))
        for topic in ("numbers", *topics):
            client.create_topic(topic, PARTITIONS, 3)
        client.alter_group_configs(QUEUE, {"share.auto.offset.reset": "earliest"})
        readers = [
            stack.enter_context(closing(CommittedRecords(cluster.bootstrap, each, PARTITIONS))) for each in topics
        ]
        log = Path(cluster.directory, "program.log")
        with log.open("wb") as file:
            running = subprocess.Popen(program(classes, f"copies.{main}", cluster.bootstrap), stdout=file, stderr=file)
        stack.callback(running.wait)
        stack.callback(running.kill)

        def arrived() -> list[int]:
            for reader in readers:
                reader.read(0.02)
            return [len({value for values in reader.values.values() for value in values}) for reader in readers]

        def wait(number: int) -> None:
            try:
                eventually(f"{number} copies in each of {topics}", lambda: min(arrived()) >= number, PATIENCE_S)
            except ClusterFailed as late:
                lines = log.read_text(errors="replace").splitlines()
                output = "\n".join(
                    [line[:300] for line in lines if not line.startswith("\t") and "FirstTry" not in line][-80:]
                )
                groups = [client.describe_group(group.name) for group in client.groups()]
                raise ClusterFailed(
                    f"{late}: there are {arrived()}\n{groups}\n{cluster.surprises()}\n{output}"
                ) from None

        ends = [records * turn // len(cluster.names) for turn in range(len(cluster.names) + 1)]
        for node, first, end in zip(cluster.names, ends, ends[1:], strict=False):
            rows = [(str(number), str(number)) for number in range(first, end)]
            client.publish_many("numbers", rows[: len(rows) // 4])
            wait(first + 1)
            client.publish_many("numbers", rows[len(rows) // 4 :])
            cluster.kill(node)
            cluster.restart(node)
        wait(records)
        running.kill()
        found = {topic: committed(cluster.bootstrap, topic, PARTITIONS).values() for topic in topics}
    times = {
        topic: Counter(int(value) for partition_values in values for value in partition_values)
        for topic, values in found.items()
    }
    return {
        topic: Copied(counts.total(), len(set(range(records)) - counts.keys()), counts.total() - len(counts))
        for topic, counts in times.items()
    }


def main() -> int:
    """1 if a record is missing, or double where exactly-once is promised."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.interop.copies", description=__doc__)
    parser.add_argument("programs", nargs="*", choices=[*PROGRAMS, []], help="all by default")
    parser.add_argument("--records", type=int, default=3000, help="3000 by default")
    chosen, wrong = parser.parse_args(), False
    for name in chosen.programs or PROGRAMS:
        started_at = time.monotonic()
        for topic, each in copy(name, chosen.records).items():
            print(f"{name}, {topic}: {each} after {time.monotonic() - started_at:.0f} s", flush=True)
            wrong |= bool(each.missing or (each.double and topic != QUEUE))
    return int(wrong)


if __name__ == "__main__":
    sys.exit(main())
