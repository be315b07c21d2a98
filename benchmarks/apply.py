"""The time of `nebula apply` for a file of many topics and ACLs, and for one that is ten times as large.

    python benchmarks/apply.py

Each size has a new secured node. The plan is timed as a whole command, before and after the file is applied. The exit
status is 1 if a plan for 1,000 topics and 5,000 ACLs takes more than 5 s, or ten times as many take more than twelve
times as long.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from nebula.testing.processes import ProcessCluster

COMMAND = "from nebula.cli.main import main; main()"
ACLS_PER_TOPIC = 5
MAX_SECONDS, MAX_GROWTH = 5.0, 12.0
DRIFT = 10
"""The exit status of a check that finds changes."""


def declaration(topics: int) -> str:
    """A file in which each ACL has an entry of its own, which is the slowest form to read."""
    tables = []
    for number in range(topics):
        tables.append(f'[topics.t{number}]\npartitions = 1\nconfigs.retention.ms = "3d"\n')
        tables += [
            f'[[acls]]\nuser = "u{(number + each) % 100}"\noperations = ["read"]\nkind = "topic"\nname = "t{number}"\n'
            for each in range(ACLS_PER_TOPIC)
        ]
    return "\n".join(tables)


def measure(topics: int, rounds: int) -> dict[str, float]:
    """The median seconds of each command."""
    with tempfile.TemporaryDirectory() as folder, ProcessCluster(1, secured=True) as cluster:
        environ = os.environ | {"XDG_CONFIG_HOME": folder, "XDG_CACHE_HOME": folder}

        def seconds(status: int, *words: str) -> float:
            began = time.monotonic()
            command = [sys.executable, "-c", COMMAND, *words, "-b", cluster.bootstrap]
            done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
            if done.returncode != status:
                sys.exit(f"{words} has status {done.returncode}: {done.stderr}")
            return time.monotonic() - began

        def plan(status: int) -> float:
            return statistics.median(seconds(status, "apply", str(file), "--prune", "--check") for _ in range(rounds))

        file = Path(folder, "cluster.toml")
        file.write_text(declaration(topics))
        seconds(0, "login", os.path.join(cluster.directory, "secret"))
        return {
            "plan, all new": plan(DRIFT),
            "apply": seconds(0, "apply", str(file), "--yes"),
            "plan, no changes": plan(0),
        }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--topics", type=int, default=1000, help="the topics of the smaller file")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--small-only", action="store_true", help="leave out the larger file")
    options = parser.parse_args()
    results = []
    for topics in (options.topics, 10 * options.topics)[: 1 if options.small_only else 2]:
        results.append(found := measure(topics, options.rounds))
        times = "; ".join(f"{name}: {seconds:.2f} s" for name, seconds in found.items())
        print(f"{topics:,} topics and {ACLS_PER_TOPIC * topics:,} ACLs: {times}", flush=True)
    plans = [(results[0][name], results[-1][name]) for name in results[0] if name.startswith("plan")]
    growth = max(large / small for small, large in plans)
    if not options.small_only:
        print(f"a plan for ten times as many takes at most {growth:.1f} times as long")
    return int(growth > MAX_GROWTH or max(small for small, _large in plans) > MAX_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
