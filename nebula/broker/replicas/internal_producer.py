"""InternalProducer: lets a writer without a Kafka connection wait for the commit budget.

Mirrors, HTTP requests and `NebulaNode.publish` are such writers. A batch for another node's partition waits and counts
on the node that forwards it, because it occupies a link from then on. It does not wait again at the leader, or two
nodes could wait for each other.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

from twisted.internet.defer import Deferred

from nebula.broker.replicas.commit_budget import BudgetAccount, CommitBudget
from nebula.model import GroupID


class InternalProducer:
    """A writer with the share of one connection. Its batches are admitted in the order of their arrival."""

    def __init__(self, budget: CommitBudget, client: str) -> None:
        """:param client: names the writer for operators."""
        self._budget = budget
        self._client = client
        self._account = BudgetAccount()
        self._waiting: deque[tuple[int, Deferred[None]]] = deque()

    async def wait_for_budget(self, size: int, groups: Iterable[GroupID]) -> None:
        """Return when batches for these partitions may be appended or forwarded.
        The caller must count them before it waits again."""
        for group in groups:
            self._budget.assign(self._account, group)
        if not self._waiting:
            if self._budget.admits(self._account, size):
                return
            self._budget.wait(self._account, size, self._client, self._admit_waiting)
        self._waiting.append((size, Deferred()))
        await self._waiting[-1][1]

    def _admit_waiting(self) -> None:
        while self._waiting:
            size, admitted = self._waiting[0]
            if not self._budget.admits(self._account, size):
                return self._budget.wait(self._account, size, self._client, self._admit_waiting)
            admitted.callback(None)  # it stays first meanwhile, so that a batch which this call adds must queue
            self._waiting.popleft()

    def reserve(self, size: int, group: GroupID | None = None) -> Callable[[], None]:
        """Count a batch as uncommitted until the returned function is called.

        :param group: its partition, if this node leads that.
        """
        return partial(self._budget.release, self._budget.reserve(self._account, size), group)

    @contextmanager
    def reserving(self, size: int, group: GroupID | None = None) -> Iterator[None]:
        """Count a batch as uncommitted until the block ends."""
        release = self.reserve(size, group)
        try:
            yield
        finally:
            release()
