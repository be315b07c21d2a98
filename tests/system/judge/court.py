"""Runs many programs concurrently against both brokers, and repeats and shrinks those whose results differ."""

import ast
import asyncio
import hashlib
import json
import os
import shutil
import sqlite3
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from nebula.ports import HostPort
from nebula.testing.processes import ProcessCluster
from tests.system.interop.kafka_broker import KafkaBroker
from tests.system.judge.clients import Drivers
from tests.system.judge.programs import Program, alone, parsed, restarts, simpler, written
from tests.system.judge.stage import Stage, Stuck
from tests.system.judge.verdicts import Finding, Tally, first_difference

HERE = Path(__file__).parent
KEPT = HERE / "kept"
ROUNDS = 3
"""A difference counts if so many careful plays show it again."""
SHRINK_S = 120.0
KAFKA = {
    # Nebula's bounds, so that both take the same configs.
    **{
        f"group.{kind}.{name}": value
        for kind in ("consumer", "share", "streams")
        for name, value in {
            "min.session.timeout.ms": 1000, "max.session.timeout.ms": 3_600_000, "min.heartbeat.interval.ms": 100,
            "max.heartbeat.interval.ms": 600_000, "assignment.interval.ms": 0, "assignor.offload.enable": "false",
        }.items()
    },
    "group.share.min.record.lock.duration.ms": 1000, "group.share.max.record.lock.duration.ms": 3_600_000,
    "group.share.max.delivery.count.limit": 25, "group.share.max.partition.max.record.locks": 10_000,
    # Nothing happens by the clock, but for transactions that time out.
    "log.initial.task.delay.ms": 1 << 40, "log.cleaner.backoff.ms": 1 << 40,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
    # It costs less so.
    "num.network.threads": 1, "num.io.threads": 2, "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1,
    "group.coordinator.threads": 1, "log.cleaner.dedupe.buffer.size": 1 << 21, "log.index.size.max.bytes": 1 << 16,
    "log.segment.delete.delay.ms": 1000, "metric.reporters": "", "group.coordinator.append.linger.ms": 0,
    "share.coordinator.append.linger.ms": 0,
}  # fmt: skip
NEBULA = {"GROUP_INITIAL_DELAY": "0", "OFFSETS_PARTITIONS": "1", "RETENTION_CHECK": "86400", "AUDIT_LOG": "off"}
OPENING = parsed(
    "find_coordinator(); find_coordinator(kind=1); create(); publish(who='x1');"
    "configure(kind='group', name='q', configs={'share.auto.offset.reset': 'earliest'}); take(then='release'); take()"
)
"""A broker makes its internal topics when they are first used, which takes longer than steps wait."""


class Broker(NamedTuple):
    """The interface of a broker under comparison."""

    name: str
    address: HostPort
    restart: Callable[[], None]
    """Kills it, starts it, and returns when it answers."""


def one_node(cluster: ProcessCluster) -> Broker:
    def restart() -> None:
        cluster.kill("n1")
        cluster.restart("n1")

    return Broker("Nebula", cluster.client_address("n1"), restart)


def _code(path: Path) -> str:
    """A module without its comments and docstrings."""
    tree = ast.parse(path.read_text())
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.dump(tree)


class Memory:
    """A file that caches programs' results with Kafka.
    It is valid while the steps and Kafka's version are unchanged."""

    def __init__(self, path: Path | str) -> None:
        self._file = sqlite3.connect(path, isolation_level=None)
        self._file.executescript(
            "PRAGMA synchronous=OFF; CREATE TABLE IF NOT EXISTS plays (program BLOB PRIMARY KEY, seen TEXT)"
        )
        steps = [_code(HERE / f"{name}.py") for name in ("stage", "topics", "records", "groups", "queues", "clients")]
        version = (HERE.parent / "interop" / "java" / "pom.xml").read_text()
        self._steps = hashlib.sha256(repr([steps, version, KAFKA]).encode()).digest()

    def _key(self, program: Program) -> bytes:
        return hashlib.sha256(self._steps + written(program).encode()).digest()

    def recall(self, program: Program) -> Any:
        row = self._file.execute("SELECT seen FROM plays WHERE program = ?", [self._key(program)]).fetchone()
        return row and json.loads(row[0])

    def keep(self, program: Program, seen: Any) -> None:
        self._file.execute("REPLACE INTO plays VALUES (?, ?)", [self._key(program), json.dumps(seen)])

    def close(self) -> None:
        self._file.close()


class Court:
    """Judges programs. Make it in the loop that uses it."""

    def __init__(self, kafka: Broker, nebula: Broker, memory: Memory, abreast: int) -> None:
        self.drivers = Drivers()
        self.counts = Counter[str]()
        self.tally = Tally()
        self.differing = Counter[str]()
        self.differing_programs: list[tuple[str, Program]] = []
        self.unsteady: list[str] = []
        """Each program whose difference did not repeat: its name, the kind, and both values."""
        self.stuck: list[str] = []
        """Each program that did not come to its end: its name, the broker and the step."""
        self._kafka, self._nebula, self._memory, self._abreast = kafka, nebula, memory, abreast
        self._seats, self._door = asyncio.Semaphore(abreast), asyncio.Lock()
        self._gathering: list[tuple[Broker, Stage, Program]] = []
        """The plays that will go through the next restart together."""
        self._sitting: asyncio.Task[dict[Stage, asyncio.Task[Any]]] | None = None

    @asynccontextmanager
    async def _seat(self, whole: bool) -> AsyncIterator[None]:
        """Take a seat, or all seats for a program that changes the `whole` broker."""
        taken = 0
        try:
            async with self._door:
                for _ in range(self._abreast if whole else 1):
                    await self._seats.acquire()
                    taken += 1
            yield
        finally:
            for _ in range(taken):
                self._seats.release()

    async def _play(self, broker: Broker, stage: Stage, program: Program) -> Any:
        try:
            return await stage.play(program)
        except Stuck as stuck:
            raise Stuck(f"with {broker.name} at {stuck}") from None

    async def _sit_through_restarts(self) -> dict[Stage, asyncio.Task[Any]]:
        """Play all that have gathered. A broker is restarted whenever all of its plays wait for that."""

        async def restart(broker: Broker) -> None:
            own = [stage for each, stage, _ in gathered if each is broker]
            while True:
                await asyncio.gather(*(stage.halted.wait() for stage in own))
                if not (own := [stage for stage in own if not plays[stage].done()]):
                    return
                await asyncio.to_thread(broker.restart)
                await Stage(broker.address, self.drivers, True).play(OPENING)
                self.counts[f"restarts of {broker.name}"] += 1
                for stage in own:
                    stage.halted.clear()
                    stage.restarted.set()

        async with self._seat(whole=True):
            gathered, self._gathering = self._gathering, []
            plays = {each[1]: asyncio.create_task(self._play(*each)) for each in gathered}
            await asyncio.gather(restart(self._kafka), restart(self._nebula))
        return plays

    async def plays(self, program: Program, careful: bool) -> tuple[Any, Any]:
        """What it sees with Kafka, and with Nebula. Only a careful play asks Kafka again for what is remembered.

        :raises Stuck: one of them did not come to its end.
        """
        clients = {step.get("client") for step in program} - {None}
        for client in clients:
            await self.drivers.process(client)
        # Our client may have changed since. That is not worth a restart of Kafka.
        ours_on_kafka = "nebula" in clients and not restarts(program)
        remembered = None if careful or ours_on_kafka else self._memory.recall(program)
        sides = [self._nebula] if remembered else [self._kafka, self._nebula]
        if restarts(program):
            stages = [Stage(side.address, self.drivers, careful) for side in sides]
            if not self._gathering or not self._sitting:
                self._sitting = asyncio.create_task(self._sit_through_restarts())
            self._gathering += [(each, stage, program) for each, stage in zip(sides, stages, strict=True)]
            played = await self._sitting
            result = await asyncio.gather(*(played[stage] for stage in stages))
        else:
            async with self._seat(alone(program)):
                result = await asyncio.gather(
                    *(self._play(side, Stage(side.address, self.drivers, careful), program) for side in sides)
                )
        if remembered:
            self.counts["plays of Kafka remembered"] += 1
        else:
            self._memory.keep(program, result[0])
        return remembered or result[0], result[-1]

    async def repeated(self, program: Program) -> Finding | None:
        """A difference at one step, between each careful play with Kafka and each with Nebula."""
        plays, findings = [], []
        for count in [ROUNDS] if restarts(program) else [1] * ROUNDS:  # they share a restart
            plays += await asyncio.gather(*(self.plays(program, True) for _ in range(count)))
            findings = [first_difference(program, kafka, nebula) for kafka, _ in plays for _, nebula in plays]
            if not all(findings):
                return None
        return findings[0] if len({finding.at for finding in findings if finding}) == 1 else None

    async def judge(self, name: str, program: Program) -> Finding | None:
        """The first difference that repeats, and that no row explains. One of a known kind is not repeated."""
        kafka, nebula = await self.plays(program, False)
        self.counts.update(programs=1, steps=len(program))
        first = first_difference(program, kafka, nebula, self.tally)
        if first is None or first.kind in self.differing:
            return first
        if (finding := await self.repeated(program)) is None:
            self.unsteady.append(
                f"{name}, {first.kind} (step {first.at + 1}: {first.kafka!s:.200} / {first.nebula!s:.200})"
            )
        return finding

    async def shrunk(
        self, program: Program, finding: Finding, deadline: float, careful: bool = False
    ) -> tuple[Program, Finding]:
        """A program with the same kind of difference, from which no step and no argument can be taken;
        or the shortest by the deadline."""
        original = program = program[: finding.at + 1]

        async def cut(smaller: Program) -> Program | None:
            """Return the program up to the difference, if it shows that difference."""
            if time.monotonic() > deadline:
                return None
            found = (
                await self.repeated(smaller)
                if careful
                else first_difference(smaller, *await self.plays(smaller, False))
            )
            return smaller[: found.at + 1] if found and found.kind == finding.kind else None

        def without(gone: list[int]) -> Program:
            return [step for index, step in enumerate(program) if index not in gone]

        while restarts(program):  # many tries share a restart: which steps can go alone, and how many of those together
            singly = await asyncio.gather(*(cut(without([index])) for index in range(len(program) - 1)))
            if not (spare := [index for index, each in enumerate(singly) if each]):
                break
            together = await asyncio.gather(*(cut(without(spare[:count])) for count in range(2, len(spare) + 1)))
            program = min(filter(None, singly + together), key=len)
        for size in () if restarts(program) else (64, 8, 3, 1, 1):
            for end in range(len(program) - 1, 0, -size):
                if end < len(program):
                    program = await cut(program[: max(size > 1, end - size)] + program[end:]) or program
        passed = 0
        while not restarts(program) and (smaller := next(islice(simpler(program), passed, None), None)):
            shorter = await cut(smaller)
            program, passed = shorter or program, passed + (not shorter)
        if program != original and (again := await self.repeated(program)):
            return program, again
        if careful or program == original:
            return original, finding
        return await self.shrunk(original, finding, deadline, True)  # chance has misled it

    async def judge_all(
        self,
        programs: Iterable[tuple[str, Program]],
        found: Callable[[str, Program | None, Finding], None],
        shrink_s: float = SHRINK_S,
    ) -> None:
        """Judge programs with names, and tell `found` the first of each kind of difference:
        at once, and shrunk for at most `shrink_s`."""
        kinds, left = self.differing, _in_company(programs)

        async def judge(name: str, program: Program) -> None:
            try:
                if finding := await self.judge(name, program):
                    self.differing_programs.append((name, program))
                    kinds[finding.kind] += 1
                    if kinds[finding.kind] == 1:
                        found(name, None, finding)
                        found(name, *await self.shrunk(program, finding, time.monotonic() + shrink_s))
            except Stuck as stuck:
                self.stuck.append(f"{name} is stuck {stuck}")

        async def work() -> None:
            for company in left:
                await asyncio.gather(*(judge(*each) for each in company))

        async with asyncio.TaskGroup() as workers:
            for _ in range(self._abreast):
                workers.create_task(work())


def _in_company(programs: Iterable[tuple[str, Program]]) -> Iterator[list[tuple[str, Program]]]:
    """Batch the programs that need all seats, so that the seats are emptied once and one restart serves many."""
    lonely: list[tuple[str, Program]] = []
    restarting: list[tuple[str, Program]] = []
    for program in programs:
        if restarts(program[1]):
            restarting.append(program)
        elif alone(program[1]):
            lonely.append(program)
        else:
            yield [program]
        if len(lonely) == 20:
            yield lonely
            lonely = []
        if len(restarting) == 50:
            yield restarting
            restarting = []
    yield from (lonely, restarting)


class Brokers:
    """An Apache Kafka and a Nebula of one node each, with their data in memory where the machine has
    a place for that."""

    def __init__(self, stack: ExitStack, source: Path | None, data: Path | None = None) -> None:
        """`source` is a folder with another Nebula than this one, and `data` another place for the data."""
        directory = tempfile.mkdtemp(prefix="judge-", dir=data or ("/dev/shm" if _roomy("/dev/shm") else None))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        self.nebula = ProcessCluster(1, directory=directory, settings=NEBULA, forked=False)
        self.nebula.wrapper = ["env", f"PYTHONPATH={source.absolute()}"] if source else []
        stack.callback(self.nebula.close, judge=False)
        self.nebula.spawn("n1")
        self.kafka = stack.enter_context(closing(KafkaBroker(more=KAFKA, place=directory)))
        self.nebula.wait_ready("n1")
        self.sides = Broker("Kafka", self.kafka.address, self.kafka.kill_and_start), one_node(self.nebula)


def _roomy(folder: str) -> bool:
    return os.access(folder, os.W_OK) and shutil.disk_usage(folder).free > 2 << 30


@contextmanager
def brokers(source: Path | None, data: Path | None) -> Iterator[Brokers]:
    with ExitStack() as stack:
        yield Brokers(stack, source, data)


@asynccontextmanager
async def court(
    kafka: Broker, nebula: Broker, memory: Path | str = ":memory:", abreast: int = 24
) -> AsyncIterator[Court]:
    with closing(Memory(memory)) as remembered:
        court = Court(kafka, nebula, remembered, abreast)
        try:
            await court.plays(OPENING, True)
            yield court
        finally:
            await court.drivers.close()


def processor_seconds(both: Brokers, judging: Court) -> Counter[str]:
    """Return the CPU time that each part has used so far."""

    def used(pid: int) -> float:
        with suppress(OSError):  # Ctrl-C has ended it too
            return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / os.sysconf(
                "SC_CLK_TCK"
            )
        return 0.0

    clients = sum(used(process.pid) for process in judging.drivers.processes.values())
    killed = sum(os.times()[2:4])
    return Counter(
        brokers=used(both.kafka.pid) + used(both.nebula.processes["n1"].pid) + killed,
        player=time.process_time(),
        clients=clients,
    )


def kept() -> list[tuple[str, Program]]:
    """The programs that once showed a fault."""
    return [(path.stem, parsed(path.read_text())) for path in sorted(KEPT.glob("*.txt"))]
