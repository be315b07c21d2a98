"""The time of a backup to a directory and of its restore, beside those of another checkout.

    python benchmarks/backups.py --against ../nebula-0.4.0

Each checkout runs its own nodes and commands, with its C extension built. The rounds alternate between the two.
"""

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PARTITIONS, RECORD_BYTES = 8, 1000
COMMAND = "from nebula.cli.main import main; main()"


def measure(megabytes: int) -> dict[str, float]:
    """The seconds of each command, with the checkout that this process imports."""
    from nebula import NebulaClient
    from nebula.testing.processes import ProcessCluster

    def seconds(*words: str) -> float:
        began = time.monotonic()
        subprocess.run([sys.executable, "-P", "-c", COMMAND, "backup", *words], check=True, capture_output=True)
        return time.monotonic() - began

    with tempfile.TemporaryDirectory() as place, ProcessCluster(1) as source, ProcessCluster(1) as target:
        with NebulaClient(source.bootstrap) as client:
            client.create_topic("orders", PARTITIONS)
            rows = [(f"k{number}", os.urandom(RECORD_BYTES)) for number in range(10**6 // RECORD_BYTES)]
            for _ in range(megabytes):
                client.publish_many("orders", rows)
            client.reset_group("billing", "orders", "latest")
        return {
            "create": seconds("create", place, "-b", source.bootstrap),
            "restore": seconds("restore", place, "-b", target.bootstrap),
        }


def compare(other: Path, megabytes: int, rounds: int) -> None:
    checkouts = {"this": Path(__file__).resolve().parent.parent, "other": other.resolve()}
    runs: dict[str, list[dict[str, float]]] = {name: [] for name in checkouts}
    for checkout in checkouts.values():  # as after an installation; otherwise each command may compile its modules
        compileall.compile_dir(checkout / "nebula", quiet=1)
    for _ in range(rounds):
        for name, checkout in checkouts.items():
            command = [sys.executable, "-P", __file__, "--megabytes", str(megabytes)]
            output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(checkout)})
            runs[name].append(json.loads(output))
    for step in ("create", "restore"):
        this, earlier = (statistics.median(run[step] for run in runs[name]) for name in checkouts)
        print(f"{step}: {this:.2f} s, and {earlier:.2f} s with {other.name} ({this / earlier - 1:+.0%})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, help="the other checkout; without it, print one round as JSON")
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    if options.against is None:
        print(json.dumps(measure(options.megabytes)))
    else:
        compare(options.against, options.megabytes, options.rounds)
