"""The rules for queues: each task is eventually accepted, none is delivered after that, and no worker holds one
forever.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from nebula.testing.history.judge import Violation

MAX_LISTED_KEYS = 5


class RecordedTasks:
    """The tasks of one queue, by name, and what its writers and workers know of them. Threads may share it."""

    def __init__(self) -> None:
        self.tries = Counter[bytes]()
        """The number of deliveries of each task."""
        self._sent: set[bytes] = set()
        """Tasks whose writers are waiting for an acknowledgement."""
        self._stored: set[bytes] = set()
        self._done: set[bytes] = set()
        self._unconfirmed: set[bytes] = set()
        self._redelivered: set[bytes] = set()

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
        """Record a delivery. With `last`, all other workers have ended, so no accepted task may be among these."""
        self.tries.update(tasks)
        if last:
            self._redelivered.update(self._done.intersection(tasks))

    def accepted(self, tasks: Iterable[bytes]) -> None:
        """Record that a worker's acceptance of these tasks was confirmed."""
        self._done.update(tasks)

    def unanswered(self, tasks: Iterable[bytes]) -> None:
        """Record that the acceptance of these tasks was not confirmed. They may be delivered again."""
        self._unconfirmed.update(tasks)

    @property
    def open(self) -> bool:
        """Whether any tasks remain, or may remain once pending writes are acknowledged."""
        return bool(self._sent or self._unfinished())

    def _unfinished(self) -> set[bytes]:
        return self._stored - self._done - self._unconfirmed

    # ── the rules ───────────────────────────────────────────────────────────────────────────────────────────────────

    def judge(self, lags: Mapping[int, int]) -> list[Violation]:
        """Return the violations, after a final worker has drained the queue. `lags` has the number of unsettled records
        per partition.
        """
        unfinished, redelivered = sorted(self._unfinished()), sorted(self._redelivered)
        violations = [
            Violation(
                "held for ever", "queue", f"partition {number} has a lag of {lag}, and no worker gets these records"
            )
            for number, lag in lags.items()
            if lag
        ]
        if unfinished:
            violations.append(
                Violation(
                    "left undone", "queue", f"{_describe_tasks(unfinished)} were stored, and nobody accepted them"
                )
            )
        if redelivered:
            violations.append(
                Violation("done again", "queue", f"{_describe_tasks(redelivered)} were accepted, and come again")
            )
        return violations


def _describe_tasks(tasks: Sequence[bytes]) -> str:
    return f"{len(tasks)} tasks ({list_first_keys(tasks)})"


def list_first_keys(keys: Sequence[bytes]) -> str:
    """The first few record keys as text, with an ellipsis if there are more."""
    return ", ".join(key.decode(errors="replace") for key in keys[:MAX_LISTED_KEYS]) + " …" * (
        len(keys) > MAX_LISTED_KEYS
    )
