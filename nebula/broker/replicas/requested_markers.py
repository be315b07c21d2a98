"""Transaction markers that the fast path checks, appends and waits for (`native/src/transactions.c`).

Such a marker does not touch its replica in Python, so a transaction's markers cost no refreshes.
"""

from collections.abc import Callable, Iterable
from itertools import count

from nebula.broker.replicas.appends import CommitCallback
from nebula.broker.replicas.replica import Replica
from nebula.model import GroupID, Position
from nebula.native.boundary import AwaitedMarker, MarkerRequest, MarkerResult


class RequestedMarkers:
    """The callbacks of the markers that are not committed yet."""

    def __init__(self) -> None:
        self.queued: list[MarkerRequest] = []
        """The requests for the next wait."""
        self._callbacks: dict[int, tuple[CommitCallback, Callable[[], None]]] = {}
        self._numbers = count()

    def request(self, group: GroupID, batch: bytes, done: CommitCallback, declined: Callable[[], None]) -> None:
        """Call `done`, without an offset, when the marker is committed or its leader is deposed.
        Call `declined` if it is not appended."""
        number = next(self._numbers)
        self._callbacks[number] = done, declined
        self.queued.append(MarkerRequest(number, group, batch))

    def take(self) -> list[MarkerRequest]:
        queued, self.queued = self.queued, []
        return queued

    def take_over(self, replica: Replica, awaited: Iterable[AwaitedMarker]) -> None:
        """Wait in Python for the commits of a refreshed replica's markers. Runs no callbacks."""
        for number, end_offset in awaited:
            replica.appends.wait(Position(replica.term, end_offset), self._callbacks.pop(number)[0])

    def settle(self, result: MarkerResult) -> None:
        number, is_committed = result
        done, declined = self._callbacks.pop(number)
        if is_committed:
            done(-1, None)
        else:
            declined()
