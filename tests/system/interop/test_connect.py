"""Kafka Connect with `exactly.once.source.support=enabled`,
while its worker and the node that coordinates its transactions are killed."""

import os
import signal

from nebula.testing.processes import ClusterFailed, eventually
from tests.cli.running import nebula
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes
from tests.system.interop.committed import CommittedRecords, committed
from tests.system.interop.connect_worker import GROUP, SOURCE, ConnectWorker

TIER = "full"
NEEDS = ("java",)

LINES, PARTITIONS = 1_200, 3
CONNECTOR = "lines"
DEATHS = ((True, False), (False, True), (True, True))
"""Who dies in each turn: the worker, the node."""


class ConnectTests(ThreeNodes):
    """A source of lines in one worker, on three nodes."""

    settings = {"GROUP_INITIAL_DELAY": "0"}

    def setUp(self) -> None:
        super().setUp()
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        self.file = os.path.join(folder, "lines")
        with open(self.file, "w") as file:
            file.writelines(f"line {number}\n" for number in range(LINES))
        self.create("lines", PARTITIONS)
        self.worker = ConnectWorker(self.cluster.bootstrap, folder)
        self.addCleanup(self.worker.end)

    def begin(self) -> None:
        """Start the worker, and order the connector."""
        self.worker.start()
        order = {"connector.class": SOURCE, "file": self.file, "topic": "lines", "partitions": str(PARTITIONS)}
        path = f"/connectors/{CONNECTOR}/config"
        eventually(
            "a connector", lambda: self.worker.ask("PUT", path, {**order, "exactly.once.support": "required"}), 120
        )

    def coordinator(self) -> str:
        """The node that coordinates the task's transactions."""

        def coordinator_name() -> str | None:
            with self.cluster.any_client() as client:
                response = client.call(Api.FindCoordinator, 3, {"key": f"{GROUP}-{CONNECTOR}-0", "key_type": 1})
            return self.cluster.node_of(response["node_id"]) if not response["error_code"] else None

        return str(eventually("the transactions have a coordinator", coordinator_name))

    def wait_for(self, records: CommittedRecords, number: int) -> None:
        """Wait until `number` lines can be read."""
        try:
            eventually(f"{number} lines", lambda: records.read() >= number, 240)
        except ClusterFailed as late:
            try:
                state = self.worker.ask("GET", f"/connectors/{CONNECTOR}/status")
            except OSError as error:
                state = f"the worker says {error}"
            transactions = nebula("txn", "list", "-o", "json", "-b", self.cluster.bootstrap)
            logs = "\n".join(self.cluster.log(name)[-4000:] for name in self.cluster.names)
            raise AssertionError(f"{late}\n{state}\n{transactions}\n{logs}") from late

    def test_each_line_is_there_once(self) -> None:
        """If this failed, a source that asks for exactly-once would lose records or write them twice
        when a process dies."""
        self.begin()
        records = CommittedRecords(self.cluster.bootstrap, "lines", PARTITIONS)
        self.addCleanup(records.close)
        for turn, (worker, node) in enumerate(DEATHS):
            self.wait_for(records, LINES * turn // (len(DEATHS) + 1) + 1)
            victim = self.coordinator() if node else ""
            if worker:
                self.worker.end()
            if node:
                self.cluster.kill(victim)
            if worker:
                self.worker.start()
            if node:
                self.cluster.restart(victim)
        self.wait_for(records, LINES)
        self.worker.end(signal.SIGTERM)
        expected = {
            partition: [f"line {number}" for number in range(partition, LINES, PARTITIONS)]
            for partition in range(PARTITIONS)
        }
        self.assertEqual(committed(self.cluster.bootstrap, "lines", PARTITIONS), expected)
