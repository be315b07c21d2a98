"""The duration of `nebula mirror promote` with its checks,
for a mirror of one Nebula node on another that has caught up.

    python benchmarks/mirror_promotion.py [--topics 100] [--partitions 10] [--groups 1000]

Each group has offsets in all partitions of one topic. Every topic gets records and every group commits right before the
command, so the time includes the five seconds for which the source must stand still.
"""

import argparse
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from many_partitions import PATIENCE_S, cpu_s
from mirror import cluster_pair

from nebula.backup.cluster_access import ClusterAccess
from nebula.client import NebulaClient
from nebula.client.core.membership.commits import CommittedOffset
from nebula.model import TopicPartition
from nebula.testing.processes import eventually


def use(source: NebulaClient, options: argparse.Namespace, offset: int) -> None:
    """Write one record to every partition, and let every group commit `offset`."""
    for topic in range(options.topics):
        source.publish_many(f"t{topic}", [(b"k", b"v", (), None, number) for number in range(options.partitions)])

    def commit(group: int) -> None:
        places = [TopicPartition(f"t{group % options.topics}", number) for number in range(options.partitions)]
        ClusterAccess(source).commit(f"g{group}", dict.fromkeys(places, CommittedOffset(offset)))

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(commit, range(options.groups)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--topics", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=10, help="of each topic")
    parser.add_argument("--groups", type=int, default=1000)
    options = parser.parse_args()
    with cluster_pair() as (old, new, source, target):
        for topic in range(options.topics):
            source.create_topic(f"t{topic}", options.partitions)
        use(source, options, 1)
        target.order(1, "mirror-create", '{"name": "old"}')

        def has_caught_up() -> bool:
            time.sleep(1)
            return not target.report("mirrors")["mirrors"][0]["obstacles"]

        def nodes_cpu_s() -> float:
            return sum(cpu_s(cluster.processes["n1"].pid) for cluster in (old, new))

        eventually("the mirror has caught up", has_caught_up, PATIENCE_S)
        use(source, options, 2)
        cpu, began = nodes_cpu_s(), time.monotonic()
        subprocess.run(
            [Path(sys.executable).with_name("nebula"), "mirror", "promote", "old", "-b", new.bootstrap], check=True
        )
        cpu, seconds = nodes_cpu_s() - cpu, time.monotonic() - began
        for group in map("g{}".format, range(options.groups)):
            if target.group_offsets(group) != source.group_offsets(group):
                raise SystemExit(f"the offsets of {group} differ after the promotion")
        print(
            f"promotion of {options.topics * options.partitions} partitions and {options.groups} groups: "
            f"{seconds:.1f} s (goal: 15),"
            f" {cpu:.1f} s of CPU in both nodes"
        )


if __name__ == "__main__":
    main()
