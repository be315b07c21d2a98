"""A grown cluster: the latency of one application beside thousands of clients, compaction and an administrator.

    python benchmarks/grown.py [--systems nebula,release,kafka] [--nodes 1,3] [--scale 0.5] [--json FILE]

At scale 1 there are 2,000 partitions, of which 300 are compacted, 1,000 consumers in 300 groups, 200 queue workers, and
2,000 producers. One producer in 41 connects anew for each record. With `--slowdown 1`, each sends a record every 10 s,
and consumers fetch, commit and send heartbeats as often as Java's. The default is a third of these rates, and an eighth
on three nodes. All clients use TLS and SCRAM, and have ACLs. Each node's metrics are scraped every 15 s. The bystander
sends 100 records of 1 KiB per second to a topic of its own, and reads them. Its latency counts from when one is due.

    alone      only the bystander
    topics     the topics are created, and a large one of 100 partitions is filled with 500 MB
    joining    the other clients start, until all of them work
    steady     nothing changes
    changes    once a second, a topic is created or deleted, or a config or an ACL changes
    deletion   the large topic is deleted, and the changes continue
    restart    a node is stopped in order and started again, until the crowd has recovered
    grown      steady, changes and deletion together

A backlog's figure is its largest series in any scrape of the phase. Turns are in CPU time; those up to 2 ms are shown
as 2 ms. `--stacks` names their causes, and raises the nodes' CPU time and the latency. The exit status is 1 if a run
has no result, if the crowd does not recover from the restart, or if a record of the bystander is missing.
`--control` adds a process that only syncs a block: a delay that its p99 shows too is the machine's.

Systems: `release` is the Nebula of the interpreter in NEBULA_RELEASE_PYTHON. `kafka` has flush.messages=1, and
`kafka-nosync` Kafka's default. They run on one node only, are warmed up for 30 s before `alone` and `steady`, and are
not scraped.
"""

import argparse
import json
import os
import resource
import signal
import sys
import tempfile
from contextlib import closing, nullcontext
from dataclasses import replace
from itertools import product
from math import inf
from pathlib import Path
from typing import Any

from peers.grown.population import Population
from peers.grown.report import describe, summarize
from peers.grown.scenario import Scenario
from peers.grown.servers import SYSTEMS, GrownKafka, start_servers
from peers.loads import NoFigure
from peers.network import on_equal_terms, tcp
from peers.sync_control import SyncControl
from peers.systems import MissingProgram
from peers.traffic.generators import go_program

from nebula.model import NebulaError

FILES_PER_SCALE = 16_000
"""The limit of open files that scale 1 needs: half of a node's files may be connections."""
SLOWDOWNS = {1: 3.0, 3: 8.0}
"""The default for each number of nodes. Three nodes need more CPU time for the same clients."""
MAX_SLOWDOWN = 8
"""The longest fetch must end well before the clients' timeout."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default="nebula", help=f"of {', '.join(SYSTEMS)} (default: nebula)")
    parser.add_argument("--nodes", default="1,3", choices=("1", "3", "1,3"), metavar="1,3", help="sizes of clusters")
    parser.add_argument("--scale", default=1.0, type=float, help="multiplies all sizes; it may be a fraction")
    parser.add_argument("--large-mb", type=int, help="the size of the large topic, instead of 500 times the scale")
    parser.add_argument("--seconds", default=15.0, type=float, help="of each phase (default: 15)")
    parser.add_argument("--slowdown", type=float, help="of the crowd's rates, 1 to 8 (default: 3; 8 on three nodes)")
    parser.add_argument("--stacks", action="store_true", help="sample the turns' stacks, which slows the nodes")
    parser.add_argument("--control", action="store_true", help="time a plain loop of fdatasync beside the nodes")
    parser.add_argument("--json", type=Path, help="write the figures of all runs to this file")
    options = parser.parse_args()
    systems = options.systems.split(",")
    if unknown := set(systems) - set(SYSTEMS):
        parser.error(f"--systems: {', '.join(sorted(unknown))} is not one of {', '.join(SYSTEMS)}")
    if not (0 < options.scale < inf and 1 <= options.seconds < inf) or (options.large_mb or 0) < 0:
        parser.error("--scale must be positive, --seconds at least 1, and --large-mb not negative")
    if options.slowdown is not None and not 1 <= options.slowdown <= MAX_SLOWDOWN:
        parser.error(f"--slowdown must be from 1 to {MAX_SLOWDOWN}")
    if options.nodes == "3" and any(issubclass(SYSTEMS[name], GrownKafka) for name in systems):
        parser.error("Kafka runs on one node only; use --nodes 1 or --nodes 1,3")
    if (files := round(FILES_PER_SCALE * options.scale)) > resource.getrlimit(resource.RLIMIT_NOFILE)[1]:
        parser.error(f"--scale {options.scale:g} needs {files:,} open files; raise the hard limit (ulimit -Hn)")
    if options.json and (options.json.is_dir() or not os.access(options.json.parent, os.W_OK)):
        parser.error(f"cannot write {options.json}: name a writable file in an existing directory")
    options.runs = [
        (name, nodes)
        for nodes, name in product(map(int, options.nodes.split(",")), systems)
        if nodes == 1 or not issubclass(SYSTEMS[name], GrownKafka)
    ]
    return options


def measure(
    system: str, nodes: int, population: Population, options: argparse.Namespace, program: str
) -> dict[str, Any]:
    """Run the scenario on a new cluster, print its report, and return its figures.

    :raises NoFigure, NebulaError, OSError: a client, a change or a node has failed.
    """
    control = SyncControl()
    try:
        with (
            tempfile.TemporaryDirectory(prefix="nebula-grown-") as folder,
            closing(start_servers(system, Path(folder), nodes, options.stacks)) as servers,
            control.running(Path(folder)) if options.control else nullcontext(),
        ):
            run = Scenario(servers, program, population, options.seconds, options.slowdown or SLOWDOWNS[nodes]).run()
    finally:
        os.sync()  # the next run is not to pay for this one's writeback
    run.control = control
    summary = summarize(run)
    print(f"\n{system}, {nodes} node{'s' * (nodes > 1)}", *describe(run, summary), sep="\n", flush=True)
    return {"system": system, "nodes": nodes, "scale": options.scale, **summary}


def main() -> int:
    options = parse_options()
    population = Population.at_scale(options.scale)
    if options.large_mb is not None:
        population = replace(population, large_mb=options.large_mb)
    with tempfile.TemporaryDirectory() as build:
        try:
            go_program("grown", Path(build))  # Go downloads its modules, which it cannot do in a private network
            versions = {name: SYSTEMS[name].version(Path(build)) for name, _nodes in options.runs}
        except MissingProgram as missing:
            sys.exit(str(missing))
    on_equal_terms()
    print(*(f"{name}: {version}" for name, version in versions.items()), population, sep="\n")
    print(f"{os.cpu_count()} cores, TCP {tcp()}, load average {os.getloadavg()[0]:.1f}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    results = []
    with tempfile.TemporaryDirectory(prefix="nebula-grown-") as build:
        program = go_program("grown", Path(build))
        for system, nodes in options.runs:
            try:
                results.append(measure(system, nodes, population, options, program))
            except (NoFigure, NebulaError, OSError) as reason:
                print(f"{system} with --nodes {nodes}: no result: {reason}", file=sys.stderr)
    if options.json:
        options.json.write_text(json.dumps(results, indent=1))
    return int(len(results) < len(options.runs) or any(each["missing"] or each["failure"] for each in results))


if __name__ == "__main__":
    sys.exit(main())
