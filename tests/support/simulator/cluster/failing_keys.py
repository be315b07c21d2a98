"""A world in which keys fail in the workers of a consumer group. It checks the promises of docs/workers.md."""

from collections import defaultdict
from typing import Any, ClassVar

from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.jobs import QUEUES, JobFailed, JobWorker
from tests.support.simulator.cluster.long_jobs import FAULTS, LongJobCluster

KEYS = ("a", "b", "c", "d", "e")
SESSION_S = 6.0
FREE_S = 2 * SESSION_S + 10.0
"""Seconds in which the records that could run must finish. The group may first have to wait for a killed worker."""


class KeyedWorker(JobWorker):
    """A worker with a small buffer, in which the world's `failing` keys fail."""

    cluster: FailingKeyWorld
    settings: ClassVar[dict[str, Any]] = {"session_timeout": SESSION_S}

    async def work(self) -> None:
        options = {"concurrency": self.concurrency, "buffer": 12, "max_pause": 2.0}
        await self.client.run(self.handle, list(self.queues), group="keyed", stop=self, **options)

    async def handle(self, record: Any) -> None:
        if (key := record.key.decode()) in self.cluster.failing:
            raise JobFailed(key)
        await self.pause(0.01)
        self.cluster.handled[key].append(int(record.value))


class FailingKeyWorld(LongJobCluster):
    """The records of failing keys alternate with others, while workers are replaced and killed, and leaders change.

    Every other seed has two topics.
    """

    partitions = (2,)

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._topics = QUEUES[: 1 + seed % 2]
        self.failing: set[str] = set()
        self.handled = defaultdict[str, list[int]](list)
        self._published = dict.fromkeys(KEYS, 0)
        """The number of each key's records, which have their numbers as values."""

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a promise was broken."""
        with self.running():
            for _ in range(2):
                KeyedWorker(self, 2, self._topics)
            for fault in self.rng.choices(FAULTS, k=3):
                self.failing = set(self.rng.sample(KEYS, 2))
                self._publish_interleaved()
                self.rng.choice([KeyedWorker.deploy, KeyedWorker.kill])(self.rng.choice(self.workers))
                self.note(f"fault: {fault.__name__}")
                fault(self)
                self.settle()
                self._publish_interleaved()
                self._check_free_handlers()
            heal(self)
            self.failing = set()
            self._check_free_handlers()
        return self.trace.hexdigest()

    def _publish_interleaved(self) -> None:
        for topic in self._topics * 2:
            records = []
            for key in self.rng.choices(KEYS, k=40):
                records.append((key, str(self._published[key])))
                self._published[key] += 1
            self.do(self.admin.publish_many(topic, records))
            self.run_for(0.5)  # records that are published at once to two topics can change places

    def _check_free_handlers(self) -> None:
        """Wait until the healthy keys have finished. A crash may repeat a record, but none may pass an earlier one."""
        deadline = self.clock.now + FREE_S
        while waiting := [key for key in KEYS if key not in self.failing and not self._has_finished(key)]:
            if self.clock.now > deadline:
                self.fail(f"handlers are free, but the keys {waiting} wait behind {sorted(self.failing)}")
            self.run_for(0.5)

    def _has_finished(self, key: str) -> bool:
        numbers = list(dict.fromkeys(self.handled[key]))
        if numbers != list(range(len(numbers))):
            self.fail(f"the key {key} has lost its order, or a record: {self.handled[key]}")
        return len(numbers) == self._published[key]
