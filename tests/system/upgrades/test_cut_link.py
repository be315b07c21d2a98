"""A rolling upgrade from 0.4.0 on four nodes.
At each stage, the link between a transaction coordinator and a leader fails for 5 s.

The link is cut just before a transaction ends, so its marker waits in a TCP buffer. The next transaction has the
opposite outcome, and is still open when TCP delivers that marker. With 0.4.0 at both ends of the link, this tears the
transaction, so that stage is left out.

The scenario runs as a program of its own, because a storm's namespaces need a process without threads.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path
from threading import Barrier, Event
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.transactions.records import TOPIC as TRANSACTION_LOG
from nebula.levels import NEWEST, SIXTH
from nebula.model import TopicPartition
from nebula.testing.history.transactions import RecordedTransactions, TransactionOutcome
from nebula.testing.processes import eventually
from nebula.testing.storm.machines import Machines
from nebula.testing.storm.operations import ELECT_LEADERS
from nebula.testing.storm.shelter import Privileges, sheltered
from nebula.testing.storm.transactors import TOPIC, Hold, LibrdkafkaTransactor, NebulaTransactor, StormTransactor
from tests.support import ROOT
from tests.support.apis import Api
from tests.support.tools import need, need_root
from tests.system.upgrades.releases import RELEASES

TIER = "full"
NEEDS = ("ip", "nft", "nsenter", "root")

RELEASE = next(release for release in RELEASES if release.level == SIXTH)
NODES = "n1", "n2", "n3", "n4"
COORDINATOR, LEADER = "n1", "n4"
REPLICAS = {
    TopicPartition(TRANSACTION_LOG, 0): [1, 2, 3],
    TopicPartition(TOPIC, 0): [4, 2, 3],
    TopicPartition(TOPIC, 1): [2, 3, 4],
}
"""Neither end of the link has a replica of the other's partition, so the cut moves no leadership."""
STAGES = {
    "new coordinator": {COORDINATOR},
    "new leader": {LEADER},
    "both ends new": {COORDINATOR, LEADER},
    "all new": set(NODES),
}
"""The nodes that run the checkout at each stage. The upgrade is never finalized."""
PRODUCERS = tuple(product((LibrdkafkaTransactor, NebulaTransactor), (False, True)))
"""Each producer's library, and whether it commits the first transaction of a stage.
librdkafka has the older protocol."""
SETTINGS = {"OFFSETS_PARTITIONS": "1", "ELECTION_TIMEOUT": "3", "HEARTBEAT": "0.3"}
CUT_S, OPEN_S = 5.0, 3.0
"""The duration of a cut, and for how long after it the second transaction stays open.
TCP retransmits about 6.5 s after the cut began."""
LONG_S = 120


class CutLinkTests(SynchronousTestCase):
    def test_transactions_stay_whole(self) -> None:
        """If this failed, one link that fails during an upgrade from 0.4.0 could tear a transaction,
        or make an aborted one visible."""
        need_root("network namespaces")
        for program in ("ip", "nft", "nsenter"):
            need(program)
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        done = subprocess.run(
            [sys.executable, "-m", __name__, directory, RELEASE.path],
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        result = json.loads((directory / "result.json").read_text())
        self.assertFalse(result["violations"], "\n".join([*result["violations"], done.stdout]))
        self.assertEqual(result["committed"], len(STAGES) * len(PRODUCERS), done.stdout)
        self.assertEqual(result["tracebacks"], [])
        for stage, new in STAGES.items():
            self.assertEqual(result["levels"][stage], [NEWEST if name in new else SIXTH for name in NODES], stage)


class Upgrade:
    """The cluster, and producers that keep their sessions through all stages."""

    def __init__(self, cluster: Machines) -> None:
        self._cluster = cluster
        self._client = cluster.client(timeout=float(LONG_S))
        self._recorded = RecordedTransactions()
        self._client.create_topic(TOPIC, 2, 3)
        self._producers: list[StormTransactor] = [
            make(cluster.bootstrap, f"producer-{number}", LONG_S) for number, (make, _commits) in enumerate(PRODUCERS)
        ]

    def run(self) -> dict[str, Any]:
        """Play all stages, and return what the test asserts."""
        self._client.move_replicas(REPLICAS)
        eventually("the replicas are reassigned", lambda: not self._client.moving(), LONG_S)
        levels = {}
        for stage, new in STAGES.items():
            self._install(new)
            eventually("the preferred replicas lead", self._elect_preferred, LONG_S)
            levels[stage] = [self._level(name) for name in NODES]
            self._transact_across_cut(stage)
        eventually("all transactions have ended", lambda: not self._client.open_transactions(TOPIC), LONG_S)
        with self._client.consume(TOPIC, until_end=True, timeout=LONG_S) as records:
            found = [(record.key or b"", record.partition) for record in records]
        return {
            "violations": [each.what for each in self._recorded.judge(found)],
            "committed": sum(outcome is TransactionOutcome.COMMITTED for outcome in self._recorded.outcomes.values()),
            "tracebacks": [line for line in self._cluster.surprises() if RELEASE.path not in line],
            "levels": levels,
        }

    def _install(self, new: set[str]) -> None:
        """Upgrade or roll back one node at a time, until exactly these run the checkout."""
        cluster = self._cluster
        self._wait_until_ready()
        for name in NODES:
            if (name in new) == (name in cluster.old):
                cluster.stop(name)
                cluster.old ^= {name}
                cluster.spawn(name)
                self._wait_until_ready()

    def _wait_until_ready(self) -> None:
        for name in NODES:
            eventually(f"{name} is ready", partial(self._cluster.fetch_page, name, "readyz"), LONG_S)

    def _elect_preferred(self) -> bool:
        """Whether every node names the preferred leaders. If not, request their election."""
        for name in NODES:
            with self._cluster.client(name) as node:
                topics = node.metadata([TRANSACTION_LOG, TOPIC])["topics"]
                leaders = {(t["name"], p["partition_index"]): p["leader_id"] for t in topics for p in t["partitions"]}
                if leaders != {tp: replicas[0] for tp, replicas in REPLICAS.items()}:
                    rows = [{"topic": topic, "partitions": [partition]} for topic, partition in REPLICAS]
                    node.call(ELECT_LEADERS, 2, {"election_type": 0, "topic_partitions": rows, "timeout_ms": 2000})
                    return False
        return True

    def _level(self, name: str) -> int:
        """The highest level that a node supports."""
        with self._cluster.client(name) as node:
            features = node.call(Api.ApiVersions, 3, {"client_software_name": "test", "client_software_version": "1"})
        return int(next(row["max_version"] for row in features["supported_features"] if row["name"] == "nebula.level"))

    def _transact_across_cut(self, stage: str) -> None:
        """Each producer ends one transaction when the link has just been cut, and the next one after it is back."""
        written, cut, may_end = Barrier(len(PRODUCERS) + 1, timeout=LONG_S), Event(), Event()

        def until_cut() -> None:
            written.wait()
            cut.wait(LONG_S)

        def produce(number: int) -> None:
            commits_first = PRODUCERS[number][1]
            self._write(number, f"{stage}, first", commits_first, until_cut)
            self._write(number, f"{stage}, second", not commits_first, partial(may_end.wait, LONG_S))

        with ThreadPoolExecutor(len(PRODUCERS)) as pool:
            results = pool.map(produce, range(len(PRODUCERS)))
            written.wait()
            dropped = self._cluster.cut([(COORDINATOR, LEADER), (LEADER, COORDINATOR)])
            cut.set()
            time.sleep(CUT_S)
            self._cluster.restore_links(dropped)
            time.sleep(OPEN_S)
            may_end.set()
            list(results)

    def _write(self, number: int, title: str, commit: bool, hold: Hold) -> None:
        """Run one transaction with a record in each partition."""
        producer, began = self._producers[number], time.monotonic()
        name = f"{title} transaction of {type(producer).__name__} {number}"

        def report_and_hold() -> None:
            print(f"{name}: written after {time.monotonic() - began:.1f} s", flush=True)
            hold()

        self._recorded.begins(name.encode(), (0, 1))
        self._recorded.ended(name.encode(), producer.write(name.encode(), (0, 1), commit, report_and_hold))


def play(directory: str, release: str, privileges: Privileges) -> int:
    """Run the scenario in a storm's namespaces, and write `result.json`."""
    if not privileges.network:
        raise RuntimeError("no network namespace could be created")
    with Machines(len(NODES), directory, SETTINGS, privileges, images=False, earlier_version=release) as cluster:
        result = Upgrade(cluster).run()
    with open(os.path.join(directory, "result.json"), "w") as file:
        json.dump(result, file)
    return 0


if __name__ == "__main__":
    sys.exit(sheltered(partial(play, *sys.argv[1:])))
