"""A world of jobs whose operator pauses and limits a queue at random, while workers and nodes fail."""

import math
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from nebula.wire.queue_restrictions import MAX_RATE, MAX_RUNNING, PAUSED
from tests.support.simulator.cluster.jobs import QUEUES, JobWorker, JobWorld, Run
from tests.support.simulator.cluster.late_calls import LateCalls
from tests.support.simulator.cluster.settled import unsettled

PAUSE_S = 1.0
"""Seconds after which no job of a paused queue may start."""
FAILOVER_S = 4.0
"""Seconds after the cluster was last seen unsettled in which jobs without locks may still run. One may hang."""


def most_starts(runs: Sequence[Run], seconds: float) -> int:
    """The most runs that began within any period of this length."""
    starts = sorted(run.began for run in runs)
    return max((bisect_left(starts, began + seconds) - at for at, began in enumerate(starts)), default=0)


def most_running(runs: Sequence[Run]) -> int:
    """The most runs at any one time."""
    changes = sorted(change for run in runs for change in ((run.began, 1), (run.ended, -1)))
    return max(accumulate(step for _at, step in changes), default=0)


class LimitedWorld(JobWorld):
    """Checks the promises of docs/queue-limits.md beside the job guarantees."""

    partitions = 1, 3, 6

    def __init__(self, seed: int, kind: type[JobWorker]) -> None:
        super().__init__(seed, kind, seconds=20.0)
        self._queues = QUEUES[:1]
        self._rate, self._running = self.rng.choice([(4, None), (None, 1), (None, 3), (6, 2)])
        self._pauses: list[tuple[float, float]] = []
        self._failovers: list[float] = []
        """The times at which the cluster was seen unsettled."""
        self.late = LateCalls(self, lambda: bool(self.runs))
        self.late.delay_chance = 0.0  # calls are only repeated: a node that is not heard may exceed the limits

    def run(self) -> str:
        with self.late.running():
            return super().run()

    def _begin(self) -> None:
        super()._begin()
        self._configure({MAX_RATE: self._rate, MAX_RUNNING: self._running})
        self._watch()

    def _watch(self) -> None:
        if unsettled(self):
            self._failovers.append(self.clock.now)
        self.clock.later(0.1, self._watch)

    def _configure(self, changes: dict[str, object]) -> None:
        self.note(f"the queue gets {changes}")
        self.do(self.admin.alter_group_configs(QUEUES[0], changes))

    def _job_kinds(self) -> list[str]:
        return [*super()._job_kinds(), *["healthy"] * 40]

    def _fault(self) -> None:
        super()._fault()
        if (choice := self.rng.random()) < 0.25:
            self._configure({PAUSED: True})
            began = self.clock.now
            for _ in range(2):
                self.run_for(self.rng.uniform(0.5, 2.0))
                super()._fault()
            self._pauses.append((began + PAUSE_S, self.clock.now))
            self._configure({PAUSED: None})
        elif choice < 0.5:  # up to the limits that are checked
            limits = {MAX_RATE: self._rate, MAX_RUNNING: self._running}
            self._configure({name: self.rng.randint(math.ceil(n / 2), n) for name, n in limits.items() if n})

    def _check_contract(self, letters: dict[str, str]) -> None:
        super()._check_contract(letters)
        for run in self.runs:
            if any(began < run.began < ended for began, ended in self._pauses):
                self.fail(f"{run.job} has started at {run.began:.3f}, while its queue was paused")
        calm = [run for run in self.runs if not any(-0.1 < run.began - at < FAILOVER_S for at in self._failovers)]
        if self._running and (most_running(calm) > self._running or most_running(self.runs) > 2 * self._running):
            self.fail(f"{most_running(self.runs)} jobs have run at once, with a limit of {self._running}")
        if self._rate and most_starts(self.runs, 10.0) > 10 * self._rate + 1:
            self.fail(f"{most_starts(self.runs, 10.0)} jobs have started in 10 s, with a limit of {self._rate}/s")
