"""Our own client reads, transforms and writes with exactly-once, while nodes are killed:
the ten lines of the manual."""

import signal
from collections import Counter
from contextlib import ExitStack
from threading import Event, Thread

from nebula.client import NebulaClient
from nebula.errors.client import TransactionAborted, TransactionUnknown
from nebula.testing.processes import START_S, eventually
from tests.support.process_world import ThreeNodes

TIER = "full"

RECORDS, WORKERS, KILLS = 900, 2, 3
PATIENT: dict[str, float] = {"session_timeout": 6.0, "timeout": START_S, "delivery_timeout": START_S}
"""A worker whose node is away is to wait for it, on a busy machine too."""
RECORDS_PER_TRANSACTION = 10
"""Records in one transaction."""


class Worker(Thread):
    """A worker that reads orders and writes a bill for each. Aborted records are redelivered automatically."""

    def __init__(self, bootstrap: str, number: int) -> None:
        super().__init__(daemon=True)
        self._servers, self._number = bootstrap, number
        self.stopping = Event()
        self.repeated = 0
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            self._work()
        except BaseException as error:
            self.error = error

    def _work(self) -> None:
        with NebulaClient(self._servers, transactional_id=f"worker-{self._number}", **PATIENT) as client:
            records = client.consume("orders", group="workers")
            while not self.stopping.is_set():
                batch = records.poll(timeout=0.3, max_records=RECORDS_PER_TRANSACTION)
                try:
                    with client.transaction(records):
                        for record in batch:
                            client.publish_later("bills", record.key, record.value)
                except TransactionAborted, TransactionUnknown:
                    self.repeated += 1


class ClientTransactionTests(ThreeNodes):
    """Three nodes, of which one after the other is killed."""

    def test_each_result_once(self) -> None:
        """If this failed, a program with our client would lose results, have them twice,
        or end with an error when a node dies."""
        self.create("orders", 3)
        self.create("bills", 3)
        with ExitStack() as stack:
            judge = stack.enter_context(NebulaClient(self.cluster.bootstrap))
            workers = [Worker(self.cluster.bootstrap, number) for number in range(WORKERS)]
            for worker in workers:
                worker.start()
                self.addCleanup(worker.join, START_S)
                self.addCleanup(worker.stopping.set)
            counts, reader = Counter[bytes | None](), judge.consume("bills")

            def read(wanted: int) -> bool:
                counts.update(record.value for record in reader.poll(timeout=0.5))
                self.assertEqual([worker.error for worker in workers], [None] * WORKERS)
                return len(counts) >= wanted

            for turn in range(KILLS):
                first, end = RECORDS * turn // KILLS, RECORDS * (turn + 1) // KILLS
                judge.publish_many("orders", [(f"k{n}", str(n)) for n in range(first, end)])
                target = first + 1  # so the node dies while there is work
                eventually(f"{target} results", lambda wanted=target: read(wanted), START_S)
                victim = self.cluster.names[turn % 3]
                self.cluster.kill(victim, signal.SIGKILL)
                self.cluster.restart(victim)
            eventually("all results", lambda: read(RECORDS), 2 * START_S)
            for worker in workers:
                worker.stopping.set()
                worker.join(START_S)
            read(RECORDS + 1)
        self.assertEqual(counts, Counter(str(n).encode() for n in range(RECORDS)))
