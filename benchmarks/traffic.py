"""The benchmark of record: keyed records on many partitions, with consumer groups, beside Apache Kafka and the C limit.

    python benchmarks/traffic.py [--systems nebula,limit] [--loads 100:2000,16:2000:8] [--client java]
                                 [--json FILE] [--plot FILE.svg] [--curve FILE.svg]

Three nodes and the load generator run on this machine. The topic has replication factor 3, and a record is acknowledged
after fsync. A load is PARTITIONS:RATE[:GROUPS]: four producers send RATE records per second together, or with 0 as many
as are accepted. Each group has four members, or two if there are several groups, and commits its offsets every second.
A load can also be the name of a shape in `peers/traffic/shapes.py`, such as transactions or a queue, and
`--loads shapes` runs all of them:

    python benchmarks/traffic.py --systems nebula,nats --loads shapes
    python benchmarks/traffic.py --systems nebula,limit --loads retention --warm-up 30 --seconds 1800 --rounds 1
    python benchmarks/traffic.py --systems nebula,kafka-nosync,nats --loads plain --nodes 1
    python benchmarks/traffic.py --systems nebula --loads monitored-1000 --rounds 1 --turns

Each measurement has a new cluster. The systems take turns within a round, and the table has the medians of the rounds.
A measurement counts only if every record was acknowledged and consumed, and no node has ended. "cores" is the CPU time
of the nodes together. Above 2 % of steal time, the hypervisor's pauses hide those of the systems. `--plot` draws the
latency over time in each load's last round, and needs matplotlib. "worst p99" is that of the worst minute; it and
"MB grown" need a measurement of at least two minutes. `--curve` draws the latency against the rate of the loads, beside
the disk's limit. "Python %" is the share of the produce requests that the fast path has not handled.

"behind" is the median time by which consumption follows the acknowledgement, and "its growth" the change of that lag
during the measurement. If there is a lag, and it grows by over half a second, the rate is not sustained, and stands in
parentheses. `--control` adds a process that only syncs a block: a delay that its p99 shows too is the machine's.

Systems: `limit` is a C program that does only what a durable, replicated log cannot leave out; `kafka` has
flush.messages=1, and `kafka-nosync` Kafka's default; `tls` is Nebula with TLS, SCRAM and ACLs; `python` is Nebula
without the fast path; `nats` is NATS JetStream with fsync, and one stream; `workers-2` is Nebula with two workers on
each machine; `release` is the Nebula of the interpreter in NEBULA_RELEASE_PYTHON. A system skips the shapes that it
cannot run. Three of Kafka's JVMs starve on two cores, so compare with `--nodes 1` there.
In a floor, a small produce request stands for each commit or job, which shows what the fast path could give.
"""

import argparse
import json
import os
import resource
import shutil
import signal
import sys
import tempfile
import time
from contextlib import closing, nullcontext
from importlib.util import find_spec
from itertools import product
from pathlib import Path
from statistics import median

from peers.loads import NoFigure
from peers.network import on_equal_terms, tcp
from peers.sync_control import SyncControl
from peers.systems import MissingProgram
from peers.traffic.clusters import SYSTEMS, TOPIC, count_produces, start_cluster
from peers.traffic.disk_limit import disk_bytes_per_s
from peers.traffic.disturbances import AWAY, describe_recovery, disturbing
from peers.traffic.generators import CLIENTS, STEP_S, Measurement, Plan, Result, command_of, generate
from peers.traffic.shapes import COPIES, Load, parse_loads
from peers.traffic.streams import copying, streams_classpath
from peers.traffic.turns import WRAPPER, report_turns

from nebula.testing.watched import NodeEnded

LOADS = "16:2000,100:2000,1000:2000,16:2000:8,100:20000,100:0"
HEADINGS = (
    "records/s",
    "ack p50",
    "ack p99",
    "e2e p50",
    "e2e p99",
    "behind",
    "its growth",
    "cores",
    "generator",
    "MB",
    "txn/s",
    "replay MB/s",
    "worst p99",
    "MB grown",
    "ack p99.9",
    "e2e p99.9",
    "e2e max",
    "steal %",
    "control p99",
    "Python %",
)
DECIMALS = (0, 1, 1, 1, 1, 1, 1, 2, 2, 0, 0, 0, 1, 0, 1, 1, 1, 1, 1, 1)
HEADER = f"\n{'load':<15}{'system':<13}" + "".join(f"{heading:>12}" for heading in HEADINGS)
LONG_RUNS_ONLY = ("worst p99", "MB grown")
MAX_STEAL_PERCENT = 2.0
MAX_GROWTH_MS = 500
MAX_SIZE = 999_000
"""The clients' default limit for a batch is 1 MB."""


class HelpFormatter(argparse.RawDescriptionHelpFormatter, argparse.ArgumentDefaultsHelpFormatter):
    """Keeps the lines of the description, and shows the defaults."""


def measure(system: str, load: Load, options: argparse.Namespace, build: Path) -> Measurement:
    """Put a load on a new cluster. :raises NoFigure: the generator has failed, or records are missing.

    :raises NodeEnded: a node has ended.
    """
    folder = Path(tempfile.mkdtemp(dir=build))
    wrapper, control, counts = WRAPPER if options.turns else (), SyncControl(), list[float]()
    try:
        with closing(start_cluster(system, folder, load, options.sync_delay_ms, options.nodes, wrapper)) as cluster:
            if load.meanwhile == "catch-up":
                cluster.stop_node(AWAY)
            plan = Plan(
                brokers=",".join(f"{host}:{port}" for host, port in cluster.brokers),
                topic=TOPIC,
                rate=load.rate,
                size=options.size,
                producers=load.producers,
                groups=load.groups,
                members=load.members,
                warm_up_s=options.warm_up + load.partitions / 500 + (cluster.warm_up_s if load.rate else 0),
                seconds=options.seconds,
                nats=system == "nats",
                **getattr(cluster, "credentials", {}),
            )._replace(**load.plan)
            try:
                with (
                    copying(plan.brokers, TOPIC, COPIES, folder) if plan.consumed_topic else nullcontext(),
                    disturbing(load.meanwhile, cluster, plan.seconds / 3) as reached,
                    control.running(folder) if options.control else nullcontext(),
                ):
                    command = command_of(load.client or options.client, build)

                    def note(moment: str) -> None:
                        counts.extend([] if load.meanwhile else count_produces(cluster))
                        reached(moment)

                    pids = cluster.pids[:-1] if load.meanwhile == "failover" else cluster.pids  # those that stay
                    measurement = generate(command, plan, pids, folder / "generator.log", note)
            finally:
                cluster.check()
        if options.turns:
            print(f"\n{load.name}:", "\n".join(report_turns(folder, *measurement.period)))
        if load.meanwhile == "stall":
            print(system, describe_recovery(measurement.timeline_ms, STEP_S), file=sys.stderr)
        control_ms = control.p99_ms(*(at + time.time() - time.monotonic() for at in measurement.period))
        result = measurement.result._replace(control_p99_ms=control_ms or 0)
        if counts and (requests := counts[2] - counts[0]):
            result = result._replace(python_percent=100 * (1 - (counts[3] - counts[1]) / requests))
        return measurement._replace(result=result)
    finally:
        shutil.rmtree(folder)
        os.sync()  # the next measurement is not to pay for this one's writeback


def row(load: str, system: str, result: Result) -> str:
    cells = {
        heading: f"{value:,.{decimals}f}" for heading, value, decimals in zip(HEADINGS, result, DECIMALS, strict=True)
    }
    if not result.worst_minute_p99_ms:
        cells |= dict.fromkeys(LONG_RUNS_ONLY, "-")
    if not result.control_p99_ms:
        cells["control p99"] = "-"
    if result.python_percent < 0:
        cells["Python %"] = "-"
    if result.behind_ms and result.behind_growth_ms > MAX_GROWTH_MS:
        cells["records/s"] = f"({cells['records/s']})"
    return f"{load:<15}{system:<13}" + "".join(f"{cell:>12}" for cell in cells.values())


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=HelpFormatter)
    parser.add_argument("--systems", default="nebula,limit", help=f"of {', '.join(SYSTEMS)}")
    parser.add_argument("--loads", default=LOADS, type=parse_loads, help="loads and shapes, with commas")
    parser.add_argument("--client", default=CLIENTS[0], choices=CLIENTS, help="of the load generator")
    parser.add_argument("--size", default=1024, type=int, help="bytes of each record's value")
    parser.add_argument("--rounds", default=3, type=int, help="measurements of each load and system")
    parser.add_argument("--warm-up", default=6.0, type=float, help="seconds; more for many partitions and for Kafka")
    parser.add_argument("--seconds", default=30.0, type=float, help="of each measurement")
    parser.add_argument("--sync-delay-ms", default=0.0, type=float, help="added to each sync, as on a cloud disk")
    parser.add_argument("--json", type=Path, help="write the results of all rounds to this file")
    parser.add_argument("--plot", type=Path, help="draw the latency over time into this file")
    parser.add_argument("--curve", type=Path, help="draw the latency against the rate into this file")
    parser.add_argument("--nodes", default=3, type=int, choices=(1, 3), help="of each cluster")
    parser.add_argument("--turns", action="store_true", help="list the longest turns of the nodes' event loops")
    parser.add_argument("--control", action="store_true", help="time a plain loop of fdatasync beside the systems")
    options = parser.parse_args()
    check_numbers(parser, options)
    check_outputs(parser, options)
    if options.turns and not set(options.systems.split(",")) <= {"nebula", "tls"}:
        parser.error("--turns needs --systems nebula or tls")
    options.systems = options.systems.split(",")
    if unknown := set(options.systems) - set(SYSTEMS):
        parser.error(f"--systems: {', '.join(sorted(unknown))} is not one of {', '.join(SYSTEMS)}")
    if options.client != CLIENTS[0] and {"limit", "tls"} & set(options.systems):
        parser.error(f"the systems limit and tls need --client {CLIENTS[0]}")
    if options.nodes == 1 and (
        "limit" in options.systems or any(load.meanwhile in ("catch-up", "failover") for load in options.loads)
    ):
        parser.error("the system limit and the loads catch-up and failover need three nodes")
    for load in options.loads:
        if load.plan and not load.client and options.client != CLIENTS[0]:
            parser.error(f"the shape {load.name} needs --client {CLIENTS[0]}")
        if not any(map(load.runs_on, options.systems)):
            parser.error(f"none of these systems can run {load.name}")
    return options


def check_numbers(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if not 8 <= options.size <= MAX_SIZE:
        parser.error(f"--size must be at least 8, for the timestamp, and at most {MAX_SIZE}")
    if options.rounds <= 0 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.warm_up < 0 or options.sync_delay_ms < 0:
        parser.error("--warm-up and --sync-delay-ms must not be negative")


def check_outputs(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Refuse files that could not be written after the measurements."""
    for path in filter(None, (options.json, options.plot, options.curve)):
        if path.is_dir() or not path.parent.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
            parser.error(f"cannot write {path}: name a writable file in an existing directory")
    for option, path in ("--plot", options.plot), ("--curve", options.curve):
        if path and path.suffix not in (".svg", ".png", ".pdf"):
            parser.error(f"{option} must end in .svg, .png or .pdf")
        if path and find_spec("matplotlib") is None:
            parser.error(f"{option} needs matplotlib (pip install matplotlib)")


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory() as name:
        try:
            command_of(options.client, Path(name))  # Go downloads its modules, which it cannot do in a private network
            versions = [f"{system}: {SYSTEMS[system].version(Path(name))}" for system in options.systems]
            for client in {load.client for load in options.loads} - {""}:
                command_of(client, Path(name))
            if any(COPIES in load.other_topics for load in options.loads):
                streams_classpath()
        except MissingProgram as missing:
            sys.exit(str(missing))
    on_equal_terms()
    print(*versions, sep="\n")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    results: dict[tuple[str, str], list[Result]] = {}
    timelines: dict[tuple[str, str], list[float]] = {}
    failures = 0
    print(HEADER, file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="nebula-traffic-") as name:
        build = Path(name)
        for _round, load, system in product(range(options.rounds), options.loads, options.systems):
            if not load.runs_on(system):
                continue
            try:
                result, timelines[load.name, system], _period = measure(system, load, options, build)
            except (NoFigure, NodeEnded) as reason:
                failures += 1
                print(f"{load.name} {system}: no result: {reason}", file=sys.stderr)
            else:
                results.setdefault((load.name, system), []).append(result)
                print(row(load.name, system, result), file=sys.stderr)
        disk_limit = disk_bytes_per_s(build, options.loads[0].partitions) if options.curve else 0
    print(HEADER)
    medians = {key: Result(*map(median, zip(*rounds, strict=True))) for key, rounds in results.items()}
    for (name, system), result in medians.items():
        print(row(name, system, result))
    print(
        f"\nLatencies in ms. {options.client}, {os.cpu_count()} cores, TCP {tcp()}, load average "
        f"{os.getloadavg()[1]:.1f}"
    )
    if any(result.steal_percent > MAX_STEAL_PERCENT for rounds in results.values() for result in rounds):
        print(f"Steal time exceeded {MAX_STEAL_PERCENT:g} % in at least one measurement, which raises its latencies.")
    if options.json:
        loads = {load.name: load._asdict() for load in options.loads}
        rows = [
            {"system": system, **loads[name], **result._asdict()}
            for (name, system), rounds in results.items()
            for result in rounds
        ]
        options.json.write_text(json.dumps(rows, indent=1))
    if options.plot and timelines:
        from peers.traffic.plot import draw_timelines

        draw_timelines(timelines, options.plot)
    if options.curve and medians:
        from peers.traffic.plot import draw_curves

        print(f"A loop that writes and syncs {options.loads[0].partitions} files: {disk_limit / 1e6:.0f} MB/s")
        draw_curves(medians, disk_limit / options.size / options.nodes, options.curve)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
