"""Three nodes under the same mixed load for hours: does anything grow?

    python benchmarks/day.py --minutes 120

The load: publishes, compacted keys, new producers, transactions of old and new ids, groups of all kinds that come and
go, topics that are made and deleted. Records and offsets expire within two minutes, so a healthy cluster stays as it
is. A line tells of five minutes.
"""

import argparse
import os
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import count, islice
from threading import Event, Thread

from many_partitions import cpu_s, descriptors

from nebula import NebulaClient
from nebula.errors import NebulaError
from nebula.testing.watched import WatchedCluster

SETTINGS = {
    "RETENTION_CHECK": "10",
    "OFFSETS_RETENTION": "120",
    "OFFSETS_RETENTION_CHECK": "20",
    "GROUP_INITIAL_DELAY": "0.2",
}
SHORT = {"segment.bytes": 200_000, "segment.ms": 20_000, "retention.ms": 60_000}


def jobs(
    bootstrap: str, client: NebulaClient, always: NebulaClient
) -> dict[str, tuple[float, Callable[[int], object]]]:
    """The jobs by name: the seconds between two runs, and the function, which is given the number of its run."""

    def transact(producer: NebulaClient, number: int) -> None:
        with suppress(KeyError), producer.transaction():
            producer.publish_many("paid", [(f"k{key}", "x" * 100) for key in range(3)])
            if number % 4 == 0:
                raise KeyError

    def newcomer(number: int) -> None:
        with NebulaClient(bootstrap, transactional_id=f"new-{number}") as producer:
            transact(producer, number)

    def read(protocol: str, number: int) -> None:
        group = f"{protocol}-{number}"
        with client.consume("plain", group=group, protocol=protocol, timeout=10) as records:
            assert len(list(islice(records, 50))) == 50
        if protocol == "share":  # these never expire
            client.delete_group(group)

    def short_topic(number: int) -> None:
        client.create_topic(f"short-{number}", 3, 3)
        client.publish(f"short-{number}", "k", "v")
        client.delete_topic(f"short-{number}")

    return {
        "publishes": (0.2, lambda _number: client.publish_many("plain", [(None, "x" * 1000)] * 5)),
        "keys": (
            0.2,
            lambda number: client.publish("keys", f"k{number * 7 % 1999}", "y" * 300 if number % 10 else None),
        ),
        "transactions": (1, lambda number: transact(always, number)),
        "producers": (4, newcomer),
        "topics": (10, short_topic),
        **{kind: (10, lambda number, kind=kind: read(kind, number)) for kind in ("classic", "consumer", "share")},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--every", type=float, default=5, help="minutes between two lines")
    given, over, done = parser.parse_args(), Event(), Counter[str]()

    def repeat(name: str, pause_s: float, job: Callable[[int], object]) -> None:
        for number in count():
            if over.wait(max(0, began + number * pause_s - time.monotonic())):
                return
            try:
                job(number)
                done[name] += 1
            except (NebulaError, AssertionError) as error:
                done[f"{name} failed with {type(error).__name__}"] += 1

    with (
        WatchedCluster(3, settings=SETTINGS) as cluster,
        NebulaClient(cluster.bootstrap) as client,
        NebulaClient(cluster.bootstrap, transactional_id="always") as always,
    ):
        client.create_topic(
            "plain", 6, 3, SHORT | {"nebula.retention.groups": "false"}
        )  # its groups read only a little
        client.create_topic("paid", 3, 3, SHORT)
        client.create_topic("keys", 2, 3, SHORT | {"cleanup.policy": "compact", "delete.retention.ms": 30_000})
        began, pids = time.monotonic(), [each.pid for each in cluster.processes.values()]
        threads = [
            Thread(target=repeat, args=(name, *job)) for name, job in jobs(cluster.bootstrap, client, always).items()
        ]
        for thread in threads:
            thread.start()
        try:
            for line in range(1, round(given.minutes / given.every) + 1):
                cpu, before = sum(map(cpu_s, pids)), done.copy()
                time.sleep(max(0, began + line * given.every * 60 - time.monotonic()))
                cluster.check()
                files = sum(len(names) for _folder, _folders, names in os.walk(cluster.directory))
                print(
                    f"{line * given.every:5.0f} min: {sum(map(cpu_s, pids)) - cpu:5.1f} s of processor,",
                    f"{[cluster.rss_bytes(name) >> 20 for name in cluster.names]} MB, {list(map(descriptors, pids))} "
                    "descriptors,",
                    f"{files} files, {dict(done.copy() - before)}",
                    flush=True,
                )
        finally:
            over.set()
            for thread in threads:
                thread.join()


if __name__ == "__main__":
    main()
