"""A readable log of the operations."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Lock

from nebula.testing.storm.topics import OperatedTopic


@dataclass(slots=True)
class TimedOperation:
    """The state of one operation or fault."""

    done: bool = False


class Timeline:
    """Writes lines with the seconds since the storm began."""

    def __init__(
        self,
        write: Callable[[float, str], object],
        calm_since: Callable[[float], bool],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """
        :param write: gets the time and the text of each line.
        :param calm_since: returns whether no node has had a fault since a time of `clock`. Only then must an
            operation succeed.
        """
        self.done: Counter[str] = Counter()
        """How many operations of each kind were done."""
        self.undecided: Counter[str] = Counter()
        """How many operations of each kind failed while a node had a fault.
        They may have been carried out all the same."""
        self.failed: list[str] = []
        """The operations that failed, and why."""
        self._write = write
        self._calm_since = calm_since
        self._clock = clock
        self._began = clock()
        self._lock = Lock()

    def now(self) -> float:
        """Seconds since the storm began."""
        return self._clock() - self._began

    def note(self, text: str) -> None:
        with self._lock:
            self._write(self.now(), text)

    @contextmanager
    def doing(self, kind: str, what: str, topic: OperatedTopic | None = None) -> Iterator[TimedOperation]:
        """Wraps one operation, and logs when it begins and how it ends. It may fail if `topic` is deleted meanwhile."""
        began = self._clock()
        operation = TimedOperation()
        self.note(f"{kind} {what}")
        try:
            yield operation
        except Exception as error:
            if topic is not None and topic.ended is not None:
                return self.note(f"   {kind} {what}: the topic has been deleted")
            text = f"{kind} {what}: {type(error).__name__}: {error}"
            if not self._calm_since(began):
                self.undecided[kind] += 1
                return self.note(f"   no response after {self._clock() - began:.1f} s, amid faults: {text}")
            self.failed.append(text)
            self.note(f"FAILED after {self._clock() - began:.1f} s: {text}")
        else:
            operation.done = True
            self.done[kind] += 1
            self.note(f"   done after {self._clock() - began:.1f} s: {kind} {what}")
