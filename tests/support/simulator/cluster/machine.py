"""Machines and processes: a machine keeps its disk, a process has all the rest, and ends with it."""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed

from nebula.broker.disk.system import FileCalls
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.reactor import SimulatedReactor
from tests.support.simulator.cluster.system import Ended, SimulatedJobs, SimulatedThread
from tests.support.simulator.file_system import PowerLost

if TYPE_CHECKING:
    from tests.support.simulator.clock import SimulatedClock
    from tests.support.simulator.cluster.network import SimulatedNetwork

EPOCH_S = 1_700_000_000.0
"""The date at which simulated worlds begin."""


class Process:
    """A process: a `nebula.broker.disk.system.System`, its reactor, and the time that it takes.

    Its reactor does one thing at a time. What takes long, as a sync in place does, delays all that is due meanwhile.
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.clock = machine.clock
        self.rng = random.Random(machine.rng.random())
        self.alive = True
        self.exists, self.isdir, self.rmtree = machine.files.exists, machine.files.isdir, machine.files.rmtree
        self.flock, self.syncfs, self.syncfs_from_now = (
            machine.files.flock,
            machine.files.syncfs,
            machine.files.syncfs_from_now,
        )
        self.files: FileCalls = machine.files
        self.start_writeback: Callable[..., None] = lambda _fd, _offset=0, _length=0: None
        self.drop_cached: Callable[..., None] = lambda _fd: None
        self.sync_existing: Callable[..., int] = lambda _paths: 0
        self.write_back_existing: Callable[..., int] = lambda _paths: 0
        self.is_cached: Callable[[int, int], bool] = lambda _fd, offset: offset % 4 != 1
        self.spent = 0.0
        """Seconds that the present event has taken until now."""
        self._busy_until = 0.0
        self._thread: object = None
        """The thread that runs now; None is the reactor's."""
        self._missed: list[tuple[object, Callable[[], object]]] | None = None
        """What was due since the process was stopped; None while it runs."""
        self.reactor = SimulatedReactor(self)
        self.stop: Callable[[], Deferred[Any]] = lambda: succeed(None)
        """Stops what runs in the process."""
        self.ended: Callable[[], None] = lambda: None
        """Called if the process ends by itself."""

    # ── events ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def some(self, mean: float) -> float:
        """A time that is `mean` on average."""
        return self.rng.expovariate(1 / mean)

    def later(self, delay: float, call: Callable[[], object]) -> None:
        """Call it on the reactor's thread, if the process still runs then."""
        self.clock.later(delay, lambda: self._run(None, call))

    def later_in_thread(self, mean: float, thread: object, call: Callable[[], object]) -> None:
        """Call it on another thread, after about so long."""
        self.clock.later(self.some(mean), lambda: self._run(thread, call))

    def _run(self, thread: object, call: Callable[[], object]) -> None:
        if not self.alive:
            return
        if self._missed is not None:
            self._missed.append((thread, call))
            return
        late = self._busy_until - self.clock.now
        if thread is None and late > 0:
            self.clock.later(late, lambda: self._run(thread, call))
            return
        before = self._thread, self.spent
        self._thread, self.spent = thread, 0.0
        try:
            call()
        except Ended, PowerLost:
            pass
        except OSError:
            if self.alive:
                raise  # otherwise the process ended in the middle of the event, and has no descriptors any more
        finally:
            if thread is None:
                self._busy_until = self.clock.now + self.spent
            self._thread, self.spent = before
        if self.machine.files.dark and self.alive:
            self.machine.went_dark()
        else:
            self.reactor.after_event()
            self.machine.after_event(self)

    def spend(self, seconds: float) -> None:
        """The present event takes longer."""
        self.spent += seconds

    def stand_still(self) -> None:
        """SIGSTOP."""
        if self._missed is None:
            self._missed = []

    def go_on(self) -> None:
        """SIGCONT. What was due meanwhile happens in its order."""
        missed, self._missed = self._missed or [], None
        for thread, call in missed:
            self.clock.later(0.0, lambda thread=thread, call=call: self._run(thread, call))  # type: ignore[misc]

    @property
    def is_blocked(self) -> bool:
        """Whether the reactor's thread is in an event that lasts for at least another second."""
        return self._busy_until > self.clock.now + 1.0

    @property
    def stands_still(self) -> bool:
        return self._missed is not None

    def end(self) -> None:
        """The process ends by itself, as its reactor does after `stop`."""
        if self.alive:
            self.machine.kill()
            self.ended()

    # ── nebula.broker.disk.system.System ────────────────────────────────────────────────────────────────────────────

    def max_ballast_bytes(self, path: str) -> int:
        return 4 << 20

    def is_in_memory(self, path: str) -> bool:
        return False

    def sync_in_parallel(self, sync, fds):
        began, ends = self.spent, []
        try:
            for fd in fds:
                self.spent = began
                sync(fd)
                ends.append(self.spent)
        finally:
            self.spent = max([self.spent, *ends])

    def allowed(self) -> int:
        return self.machine.files.most

    def monotonic(self) -> float:
        return self.clock.now + self.spent

    def time(self) -> float:
        return EPOCH_S + self.clock.skipped_s + self.clock.now + self.spent + self.machine.wrong_by

    def sleep(self, seconds: float) -> None:
        """Everybody else goes on. :raises Ended: the process ends meanwhile."""
        assert self._thread is not None, "the reactor's thread must not sleep"
        thread, spent, until = self._thread, self.spent, self.clock.now + seconds
        waiting = [True]
        self.clock.later(seconds, waiting.clear)
        while waiting and self.clock.step():
            pass
        assert self.clock.now >= until
        self._thread, self.spent = thread, spent
        if not self.alive:
            raise Ended

    def runnable_seconds(self) -> float:
        return 0.0

    def get_ident(self) -> int:
        return id(self._thread)

    def thread[W](
        self, _reactor: Any, _name: str, run: Callable[[W], object], over: Callable[[W], object]
    ) -> SimulatedThread[W]:
        return SimulatedThread(self, run, over)

    def jobs(self, _reactor: Any) -> SimulatedJobs:
        return SimulatedJobs(self)

    def bucket(self, url: str, _keys_file: str | None, _use_role: bool) -> Any:
        return self.machine.buckets[url].client(self)


class Machine:
    """A machine with an address and a disk. At most one process runs on it."""

    def __init__(self, network: SimulatedNetwork, address: str, rng: random.Random) -> None:
        self.network = network
        self.clock: SimulatedClock = network.clock
        self.address = address
        self.rng = rng
        self.wrong_by = 0.0
        """Seconds by which the wall clock is wrong."""
        self.has_power = True
        self.buckets: dict[str, Any] = {}
        """The `SimulatedBucket`s that it can reach, by URL."""
        self.process: Process | None = None
        network.machines[address] = self
        self.after_event: Callable[[Process], None] = lambda _process: None
        self.went_dark: Callable[[], None] = self.cut_power
        """Called if the power went in the middle of an event."""
        self.new_disk()

    def new_disk(self) -> None:
        """Put an empty disk in."""
        self.files = SimulatedFiles(random.Random(self.rng.random()), self._spend)
        self.files.now_ms = lambda: int((EPOCH_S + self.clock.skipped_s + self.clock.now + self.wrong_by) * 1000)

    def _spend(self, seconds: float) -> None:
        if self.process is not None:
            self.process.spend(seconds)

    def hang_syncs(self, seconds: float) -> None:
        """Let no sync return for so long. An event with several syncs waits only once."""
        end = self.clock.now + seconds
        self.files.hung_for_s = lambda: max(0.0, end - self.clock.now - (self.process.spent if self.process else 0.0))

    def boot(self) -> Process:
        """A new process."""
        assert self.process is None
        self.has_power = True
        self.process = Process(self)
        return self.process

    def kill(self) -> None:
        """SIGKILL. The system closes the connections, and keeps what was written."""
        process, self.process = self.process, None
        if process is not None:
            process.alive = False
            self.files.end_process()
            self.network.forget(process, quietly=False)

    def cut_power(self) -> None:
        """Nobody is told, and a part of what was not synced is lost."""
        self.has_power = False
        process, self.process = self.process, None
        if process is not None:
            process.alive = False
            self.network.forget(process, quietly=True)
        self.files.cut_power()
