"""How long producers pause during a partial failure, and when `nebula doctor` names it.

    python benchmarks/partial_failures.py [--runs 3] [--rate 1000] [FAULT ...]

Each run has three new nodes in a private network, which needs iproute2, nftables and a C compiler. librdkafka and the
Python client each write records of 2 kB to six partitions, idempotently and otherwise with their default settings. The
fault hits n1 and lasts for 25 s. A pause is the longest time in which one partition acknowledged nothing. `doctor` runs
again and again, and its time ends when a run has printed the nodes and the cause. The table has the worst of the runs.
The exit status is 1 if a pause exceeds 10 s, or `doctor` takes over 15 s.
"""

import argparse
import json
import math
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from threading import Thread
from typing import Any, NamedTuple

from confluent_kafka import Producer

from nebula.client import NebulaClient
from nebula.testing.storm.machines import Machines
from nebula.testing.storm.shelter import Privileges, sheltered

TOPIC, PARTITIONS, VALUE = "orders", 6, bytes(2000)
BEFORE_S, FAULT_S = 6.0, 25.0
MAX_PAUSE_S, MAX_DOCTOR_S = 10.0, 15.0


def cut(cluster: Machines, one: str, others: str, match: str = "") -> None:
    cluster.cut([way for other in others.split() for way in ((one, other), (other, one))], match)


def hang(cluster: Machines) -> None:
    cluster.tampering["n1"].order(hang=1)


def slow_down(cluster: Machines) -> None:
    cluster.tampering["n1"].order(sync_delay_us=1_500_000)


class Fault(NamedTuple):
    steps: tuple[Callable[[Machines], object], ...]
    """The calls that inject the fault, `BEFORE_S` apart. The measurement begins with the last."""
    finding: str
    """A regular expression for a line of `doctor`."""


FAULTS = {
    "cut-link": Fault((partial(cut, one="n1", others="n2"),), r"network between n1 and n2"),
    "isolation": Fault((partial(cut, one="n1", others="n2 n3"),), r"(?=.*n1).*(network|reach|respond|cut off)"),
    "large-packets": Fault(
        (partial(cut, one="n1", others="n2 n3", match="meta length > 1400"),), r"(?=.*n1).*[Ll]arge packets"
    ),
    "hung-disk": Fault((hang,), r"(?=.*n1).*(sync|respond)"),
    "slow-disk": Fault((slow_down,), r"(?=.*n1).*sync"),
    "stop+slow-disk": Fault((lambda cluster: cluster.stop("n3"), slow_down), r"(?=.*n1).*sync"),
    "cut-link+slow-disk": Fault((partial(cut, one="n1", others="n2"), slow_down), r"(?=.*n1).*sync"),
    "cut-link+hung-disk": Fault((partial(cut, one="n1", others="n2"), hang), r"(?=.*n1).*(sync|respond)"),
}


def produce(library: str, brokers: str, rate: int, acknowledged: list[list[float]]) -> None:
    """Write until the process ends, and note the times of each partition's acknowledgements."""
    producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "log_level": 0})
    client, began = NebulaClient(brokers), time.monotonic()

    def note(partition: int, error: Any, _message: Any = None) -> None:
        if not error:
            acknowledged[partition].append(time.monotonic())

    for number in count():
        time.sleep(max(0.0, began + number / rate - time.monotonic()))
        partition = number % PARTITIONS
        if library == "librdkafka":
            producer.produce(TOPIC, VALUE, partition=partition, on_delivery=partial(note, partition))
            producer.poll(0)
        else:
            future = client.publish_later(TOPIC, None, VALUE, partition=partition)
            future.add_done_callback(lambda done, partition=partition: note(partition, done.exception()))


def doctor_seconds(brokers: str, finding: str, began: float) -> float:
    command = [Path(sys.executable).with_name("nebula"), "doctor", "-b", brokers]
    while time.monotonic() < began + FAULT_S:
        output = subprocess.run(command, capture_output=True, text=True).stdout
        if any(re.search(finding, line) for line in output.splitlines()):
            return time.monotonic() - began
        time.sleep(0.5)
    return math.inf


def measure(fault: Fault, rate: int, directory: str, privileges: Privileges) -> int:
    """Run one fault, and write its seconds to the file `result` in `directory`."""
    if not privileges.network:
        sys.exit("a private network cannot be created here")
    with Machines(3, directory, {}, privileges, images=False, disk_calls=True) as cluster:
        cluster.client().create_topic(TOPIC, PARTITIONS)
        times = {library: [list[float]() for _ in range(PARTITIONS)] for library in ("librdkafka", "Python")}
        for library, rows in times.items():
            Thread(target=produce, args=(library, cluster.bootstrap, rate // 2, rows), daemon=True).start()
        for step in fault.steps:
            time.sleep(BEFORE_S)
            step(cluster)
        began = time.monotonic()
        named_s = doctor_seconds(cluster.bootstrap, fault.finding, began)
        time.sleep(max(0.0, began + FAULT_S - time.monotonic()))
        ended = time.monotonic()
        pauses = [
            max(b - a for row in rows for a, b in pairwise([began, *(at for at in row if began < at < ended), ended]))
            for rows in times.values()
        ]
        Path(directory, "result").write_text(json.dumps([*pauses, named_s]))
        cluster.tampering["n1"].order(hang=0, sync_delay_us=0)
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"of {', '.join(FAULTS)}; by default all")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--rate", type=int, default=1000, help="records per second of both clients together")
    options = parser.parse_args()
    if unknown := sorted(set(options.faults) - FAULTS.keys()):
        parser.error(f"unknown fault: {', '.join(unknown)}")
    print(f"{'seconds':<20}{'librdkafka':>12}{'Python':>12}{'doctor':>12}", flush=True)
    is_met = True
    for name in options.faults or FAULTS:
        runs = []
        for _ in range(options.runs):
            with tempfile.TemporaryDirectory(prefix="nebula-partial-") as directory:
                if status := sheltered(partial(measure, FAULTS[name], options.rate, directory)):
                    return status
                runs.append(json.loads(Path(directory, "result").read_text()))
        *pauses, named_s = map(max, zip(*runs, strict=True))
        print(f"{name:<20}" + "".join(f"{each:>12.1f}" for each in (*pauses, named_s)), flush=True)
        is_met &= max(pauses) <= MAX_PAUSE_S and named_s <= MAX_DOCTOR_S
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
