"""The benchmark of record: keyed records on many partitions, with consumer groups, beside Apache Kafka and the C limit.

    python benchmarks/traffic.py [--systems nebula,limit,kafka] [--loads 100:2000,16:2000:8] [--client java] [--json FILE]

Three nodes and the load generator run on this machine. The topic has replication factor 3, and a record is acknowledged after fsync.
A load is PARTITIONS:RATE[:GROUPS]: four producers send RATE records per second together, or with 0 as many as are accepted. Each group
has four members, or two if there are several groups, and commits its offsets every second.

Each measurement has a new cluster. The systems take turns within a round, and the table has the medians of the rounds. A measurement
counts only if every record was acknowledged and consumed, and no node has ended. "cores" is the CPU time of the three nodes together.

Systems: `limit` is a C program that does only what a durable, replicated log cannot leave out; `kafka` has flush.messages=1, and
`kafka-nosync` Kafka's default; `tls` is Nebula with TLS, SCRAM and ACLs; `python` is Nebula without the fast path.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import shutil
import signal
import sys
import tempfile
from contextlib import closing
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from peers.loads import NoFigure
from peers.network import on_equal_terms, tcp
from peers.systems import MissingProgram
from peers.traffic.clusters import SYSTEMS, TOPIC, start_cluster
from peers.traffic.generators import CLIENTS, Plan, Result, command_of, generate

from nebula.testing.watched import NodeEnded

LOADS = "16:2000,100:2000,1000:2000,16:2000:8,100:20000,100:0"
PRODUCERS = 4
HEADINGS = ("records/s", "ack p50", "ack p99", "e2e p50", "e2e p99", "cores", "generator", "MB")
DECIMALS = (0, 1, 1, 1, 1, 2, 2, 0)


class Load(NamedTuple):
    partitions: int
    rate: int
    groups: int = 1

    @classmethod
    def parse(cls, text: str) -> Load:
        fields = text.split(":")
        if len(fields) not in (2, 3) or not all(map(str.isdecimal, fields)) or int(fields[0]) < PRODUCERS:
            raise argparse.ArgumentTypeError(f"{text!r} is not PARTITIONS:RATE[:GROUPS] with at least 4 partitions")
        return cls(*map(int, fields))

    @property
    def members(self) -> int:
        return 2 if self.groups > 1 else 4

    def __str__(self) -> str:
        return f"{self.partitions}:{self.rate}" + (f":{self.groups}" if self.groups != 1 else "")


def measure(system: str, load: Load, options: argparse.Namespace, build: Path) -> Result:
    """Put a load on a new cluster. :raises NoFigure: the generator has failed, or records are missing.

    :raises NodeEnded: a node has ended.
    """
    folder = Path(tempfile.mkdtemp(dir=build))
    try:
        with closing(start_cluster(system, folder, load.partitions, load.members, options.sync_delay_ms)) as cluster:
            plan = Plan(
                brokers=",".join(f"{host}:{port}" for host, port in cluster.brokers),
                topic=TOPIC,
                rate=load.rate,
                size=options.size,
                producers=PRODUCERS,
                groups=load.groups,
                members=load.members,
                warm_up_s=options.warm_up + load.partitions / 500 + (cluster.warm_up_s if load.rate else 0),
                seconds=options.seconds,
                **getattr(cluster, "credentials", {}),
            )
            try:
                return generate(command_of(options.client, build), plan, cluster.pids, folder / "generator.log")
            finally:
                cluster.check()
    finally:
        shutil.rmtree(folder)
        os.sync()  # the next measurement is not to pay for this one's writeback


def row(load: object, system: str, result: Result) -> str:
    cells = "".join(f"{value:>11,.{decimals}f}" for value, decimals in zip(result, DECIMALS, strict=True))
    return f"{load!s:<12}{system:<14}{cells}"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default="nebula,limit,kafka", help=f"of {', '.join(SYSTEMS)}")
    parser.add_argument("--loads", default=LOADS, type=lambda text: list(map(Load.parse, text.split(","))))
    parser.add_argument("--client", default=CLIENTS[0], choices=CLIENTS)
    parser.add_argument("--size", default=1024, type=int, help="bytes of each record's value")
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--warm-up", default=3.0, type=float, help="seconds; more for many partitions and for Kafka")
    parser.add_argument("--seconds", default=5.0, type=float, help="of each measurement")
    parser.add_argument("--sync-delay-ms", default=0.0, type=float, help="added to each sync, as on a cloud disk")
    parser.add_argument("--json", type=Path, help="write the results of all rounds to this file")
    options = parser.parse_args()
    options.systems = options.systems.split(",")
    if unknown := set(options.systems) - set(SYSTEMS):
        parser.error(f"--systems: {', '.join(sorted(unknown))} is not one of {', '.join(SYSTEMS)}")
    if options.client != CLIENTS[0] and {"limit", "tls"} & set(options.systems):
        parser.error(f"the systems limit and tls need --client {CLIENTS[0]}")
    if options.size < 8:
        parser.error("--size must be at least 8, for the timestamp")
    return options


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory() as name:
        try:
            command_of(options.client, Path(name))  # Go downloads its modules, which it cannot do in a private network
            versions = [f"{system}: {SYSTEMS[system].version(Path(name))}" for system in options.systems]
        except MissingProgram as missing:
            sys.exit(str(missing))
    on_equal_terms()
    print(*versions, sep="\n")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    results: dict[tuple[Load, str], list[Result]] = {}
    failures = 0
    with tempfile.TemporaryDirectory(prefix="nebula-traffic-") as name:
        build = Path(name)
        for _round, load, system in product(range(options.rounds), options.loads, options.systems):
            try:
                result = measure(system, load, options, build)
            except (NoFigure, NodeEnded) as reason:
                failures += 1
                print(f"{load} {system}: no result: {reason}", file=sys.stderr)
            else:
                results.setdefault((load, system), []).append(result)
                print(row(load, system, result), file=sys.stderr)
    print(f"\n{'load':<12}{'system':<14}" + "".join(f"{heading:>11}" for heading in HEADINGS))
    for (load, system), rounds in results.items():
        print(row(load, system, Result(*map(median, zip(*rounds, strict=True)))))
    print(
        f"\nLatencies in ms. {options.client}, {os.cpu_count()} cores, TCP {tcp()}, load average {os.getloadavg()[1]:.1f}"
    )
    if options.json:
        rows = [
            {"system": system, **load._asdict(), **result._asdict()}
            for (load, system), rounds in results.items()
            for result in rounds
        ]
        options.json.write_text(json.dumps(rows, indent=1))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
