"""Group commit of a simulated node: syncs happen in rounds, one round at a time, which take simulated time.

The files are synced in the middle of a round, and the node hears of it at the end. So what is written in the second
half is not on disk yet. A file may be closed once its sync was requested. Requesting the sync of a closed file is an
error, as it is in `nebula.broker.disk.commit`.
"""

import random
from collections.abc import Callable, Iterable
from typing import Any

from nebula.storage.background import ErrorCallback
from tests.support.simulator.disk import SimulatedFile

ROUND_S = 0.003
"""How many seconds a round takes on average."""


def _kept(file: Any) -> Any:
    """A copy of the file's descriptor for the round, because the file may be closed by then. Directories need none."""
    return file.duplicate() if isinstance(file, SimulatedFile) else file


class SimulatedSyncer:
    """A `nebula.broker.replicas.environment.Syncer`."""

    def __init__(self, rng: random.Random, later: Callable[[float, Callable[[], None]], object]) -> None:
        """`later(seconds, call)` makes a call after that time, unless the node has crashed by then."""
        self._rng = rng
        self._later = later
        self._queue: list[tuple[list[Any], ErrorCallback]] = []
        self._busy = False

    def request(self, files: Iterable[Any], nbytes: int, done: ErrorCallback) -> None:
        self._queue.append(([_kept(file) for file in files], done))
        if not self._busy:
            self._begin()

    def _begin(self) -> None:
        self._busy = True
        round_, self._queue = self._queue, []
        half = self._rng.expovariate(1 / ROUND_S) / 2
        self._later(half, lambda: self._sync(round_, half))

    def _sync(self, round_: list[tuple[list[Any], ErrorCallback]], rest: float) -> None:
        for files, _ in round_:
            for file in files:
                file.sync()
        self._later(rest, lambda: self._end(round_))

    def _end(self, round_: list[tuple[list[Any], ErrorCallback]]) -> None:
        for _, done in round_:
            done(None)
        self._busy = False
        if self._queue:
            self._begin()
