"""The rules for queues: each task is done in the end, none comes again after that, and no worker keeps one forever."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from nebula.testing.history.judge import Violation

SHOWN = 5


class RecordedTasks:
    """The tasks of one queue, by name, and what its writers and workers know of them. Threads may share it."""

    def __init__(self) -> None:
        self.tries = Counter[bytes]()
        """How often each was given to a worker."""
        self._sent: set[bytes] = set()
        """Tasks whose writers are waiting for an acknowledgement."""
        self._stored: set[bytes] = set()
        self._done: set[bytes] = set()
        self._doubtful: set[bytes] = set()
        self._again: set[bytes] = set()

    # ── what writers know ───────────────────────────────────────────────────────────────────────────────────────────

    def sent(self, tasks: Iterable[bytes]) -> None:
        """Record that a writer is sending these tasks. Call `stored` or `given_up` with the outcome."""
        self._sent.update(tasks)

    def stored(self, tasks: Iterable[bytes]) -> None:
        """Record that these tasks were acknowledged to their writer."""
        self._stored.update(tasks)
        self._sent.difference_update(tasks)

    def given_up(self, tasks: Iterable[bytes]) -> None:
        """Record that it is unknown whether these tasks are in the queue."""
        self._sent.difference_update(tasks)

    # ── what workers know ───────────────────────────────────────────────────────────────────────────────────────────

    def given(self, tasks: Sequence[bytes], last: bool = False) -> None:
        """A worker got these. `last`: all other workers have ended, so it must get nothing that was accepted before."""
        self.tries.update(tasks)
        if last:
            self._again.update(self._done.intersection(tasks))

    def accepted(self, tasks: Iterable[bytes]) -> None:
        """Record that a worker's acceptance of these tasks was confirmed."""
        self._done.update(tasks)

    def unanswered(self, tasks: Iterable[bytes]) -> None:
        """A worker wanted to accept these, and nobody knows whether that counts. They may come again."""
        self._doubtful.update(tasks)

    @property
    def open(self) -> bool:
        """Whether any tasks remain, or may remain once pending writes are acknowledged."""
        return bool(self._sent or self._left())

    def _left(self) -> set[bytes]:
        return self._stored - self._done - self._doubtful

    # ── the rules ───────────────────────────────────────────────────────────────────────────────────────────────────

    def judge(self, lags: Mapping[int, int]) -> list[Violation]:
        """Return the violations, after a final worker has drained the queue. `lags` has the number of unsettled records
        per partition.
        """
        left, again = sorted(self._left()), sorted(self._again)
        found = [
            Violation(
                "held for ever", "queue", f"partition {number} has a lag of {lag}, and no worker gets these records"
            )
            for number, lag in lags.items()
            if lag
        ]
        if left:
            found.append(Violation("left undone", "queue", f"{_some(left)} were stored, and nobody accepted them"))
        if again:
            found.append(Violation("done again", "queue", f"{_some(again)} were accepted, and come again"))
        return found


def _some(tasks: Sequence[bytes]) -> str:
    return f"{len(tasks)} tasks ({list_first_keys(tasks)})"


def list_first_keys(keys: Sequence[bytes]) -> str:
    """The first few record keys as text, with an ellipsis if there are more."""
    return ", ".join(key.decode(errors="replace") for key in keys[:SHOWN]) + " …" * (len(keys) > SHOWN)
