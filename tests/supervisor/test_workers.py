"""Machines with workers: started by one command each,
hit by the death of a worker and by the stop of a whole machine."""

import json
import os
import signal
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.processes import START_S, ProcessCluster, eventually, free_base
from tests.support.process_world import Load

TIER = "full"

TOPIC, PARTITIONS = "orders", 4
NODES = {"n1", "n1.w2", "n2", "n2.w2"}


class TwoMachines(ProcessCluster):
    """Machines n1 and n2, each with an address of its own and two workers. Their processes here are the supervisors."""

    def __init__(self) -> None:
        super().__init__(2, free_base(4), forked=False)
        self.flags = {name: ["--workers", "2", "--host", self.address(name)] for name in self.names}

    def address(self, name: str) -> str:
        return f"127.0.0.{name[1:]}"

    def port(self, name: str) -> int:
        return self.base + 2 * self.names.index(name)

    def wait_ready(self, name: str, seconds: float = START_S) -> None:
        """Wait until both workers of a machine have served since its first start."""

        def ready() -> bool:
            assert self.processes[name].poll() is None, self.log(name)[-3000:]
            return "is ready with 2 workers" in self.log(name)

        eventually(f"{name} ready", ready, seconds)

    def stop(self, name: str) -> int:
        self.processes[name].send_signal(signal.SIGTERM)
        return self.processes[name].wait(START_S)

    def workers(self, name: str) -> dict[str, int]:
        """The processes of a machine's workers, by the number of the worker."""
        pid = self.processes[name].pid
        children = {}
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            words = Path(f"/proc/{child}/cmdline").read_text().split("\0")
            children[words[words.index("--worker") + 1]] = int(child)
        return children


class WorkerTests(SynchronousTestCase):
    """Two machines with two workers each."""

    def setUp(self) -> None:
        self.cluster = TwoMachines()
        self.addCleanup(self.cluster.close)
        self.addCleanup(lambda: [self.cluster.stop(name) for name in self.cluster.processes])
        self.cluster.start()

    def test_a_dead_worker_and_a_stopped_machine(self) -> None:
        """If this failed, a machine with workers would lose acknowledged records, or not come back as a whole."""
        cluster = self.cluster
        with NebulaClient(cluster.bootstrap) as client:
            eventually("all workers are nodes", lambda: len(client.nodes()) == len(NODES), START_S)
            client.create_topic(TOPIC, partitions=PARTITIONS, replicas=2)
            hosts = {node.id: node.host for node in client.nodes()}
            rows = client.describe_topic(TOPIC, offsets=False).partitions
        self.assertEqual([{hosts[node] for node in row.replicas} for row in rows], [{*hosts.values()}] * PARTITIONS)
        self.assertEqual({row.replicas[0] for row in rows}, {*hosts}, "each worker is to lead one")

        load = Load(cluster, TOPIC, PARTITIONS)
        self.addCleanup(load.abandon)
        load.send(50)
        load.finish(START_S)
        before = cluster.workers("n1")
        os.kill(before["2"], signal.SIGKILL)
        load.send(50)
        load.finish(START_S)  # two of the partitions need the worker that was killed
        after = cluster.workers("n1")
        self.assertEqual((after["1"], after["2"] != before["2"]), (before["1"], True))

        load.send(50)
        self.assertEqual(cluster.stop("n2"), 0)
        load.send(50)
        cluster.spawn("n2")
        load.finish(START_S)
        with NebulaClient(cluster.bootstrap) as client:
            read = [{} for _ in range(PARTITIONS)]
            for record in client.consume(TOPIC, until_end=True, timeout=START_S):
                read[record.partition][record.offset] = record.value
        self.assertEqual(read, load.acked)
        self.assertEqual([len(part) for part in read], [200] * PARTITIONS)

        lines = [json.loads(line) for name in cluster.names for line in cluster.log(name).splitlines()]
        self.assertLessEqual(NODES, {line["node"] for line in lines})
