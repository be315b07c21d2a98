"""A world in which one node or link is half alive. These are checked while the fault lasts:

1. Clients write, read, commit offsets, run transactions and change configs within `PROGRESS_S`.
2. After `DIAGNOSIS_S`, the verdict of `doctor` and the console, /readyz and the alerts' metrics name the fault's node.
   A fault that the cluster tolerates, such as a delay, causes no report and no handover.
3. A node that is called safe to stop is stopped, and clients continue.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.admin.console_users import http_caller
from nebula.broker.kafka.connection import ANONYMOUS
from nebula.errors.client import ClientError
from tests.support.simulator.cluster.files import SYNC_S
from tests.support.simulator.cluster.member import NEVER, Member
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import User, Writer

PROGRESS_S, DIAGNOSIS_S = 10.0, 15.0
FAULT_S = 30.0
"""A hung disk recovers after this time, when all checks are over."""
TOPIC, PARTITIONS = "probes", 3
LARGE = bytes(5000)


class Fault(NamedTuple):
    """What is expected of a fault's diagnosis."""

    named: tuple[str, ...] = ()
    """The nodes that the verdict has to name; none if the fault is tolerated."""
    is_silent: bool = False
    """Whether the node may be out of its peers' reach, so that it cannot report the fault itself."""


class Prober(User):
    """An application that uses every partition and every kind of coordinator."""

    def __init__(self, world: PartialFailureWorld) -> None:
        super().__init__(world, "prober", request_timeout=3.0, transactional_id="prober")
        self.plain = User(world, "plain prober", request_timeout=3.0, isolation="read_uncommitted")
        self.rounds = 0

    async def round(self) -> None:
        self.rounds += 1
        work = [self._transact(), self._configure(), *map(self._write_and_read, range(PARTITIONS))]
        await gatherResults([Deferred.fromCoroutine(each) for each in work], consumeErrors=True)

    async def _write_and_read(self, partition: int) -> None:
        client = self.plain.client
        stored = await client.publish(TOPIC, None, LARGE, partition=partition)
        records = await client.consume(TOPIC, partition, stored["offset"])
        while not await records.poll(timeout=0.5):
            pass
        await records.close()

    async def _configure(self) -> None:
        await self.plain.client.reset_group("probers", TOPIC, "earliest")
        await self.plain.client.alter_topic_configs(TOPIC, {"retention.ms": 10**9 + self.rounds})

    async def _transact(self) -> None:
        while True:
            try:
                async with self.client.transaction():
                    for partition in range(PARTITIONS):
                        await self.client.publish(TOPIC, None, LARGE, partition=partition)
                return
            except ClientError as error:
                self.cluster.note(f"{self.name} repeats its transaction: {error}")


class PartialFailureWorld(Scene):
    """One seed's world. `fault` is the name of a method below; by default the seed selects it."""

    def __init__(self, seed: int, fault: str = "") -> None:
        super().__init__(seed, size=5 if seed % 5 == 4 else 3)
        self.fault = fault or FAULTS[seed % len(FAULTS)].__name__
        self.paused_s = 0.0
        """How long the round took that began with the fault."""

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: something did not hold."""
        with self:
            self.create("orders", 3)
            self.do(self.admin.create_topic(TOPIC, PARTITIONS, 3))
            self.prober = Prober(self)
            self._probe("before the fault")
            self.writer = Writer(self, "background", pause_s=1.0)
            if self.rng.random() < 0.7:
                self.writer.begin(self.writer.write())
            self.run_for(self.rng.uniform(3.0, 5.0))
            terms = self._terms()
            victim, other, *_rest = self.rng.sample(list(self.members.values()), len(self.members))
            began = self.clock.now
            self.note(f"fault: {self.fault} of {victim.name}, with {other.name}")
            expected = getattr(self, self.fault)(victim, other)
            self.paused_s = self._probe("when the fault begins")
            self.run_for(began + DIAGNOSIS_S - self.clock.now)
            report = self._check_diagnosis(expected, victim)
            if not expected.named and self._terms() != terms:
                self.fail("a leadership has moved without need")
            self._probe("while the fault lasts")
            self._stop_one(report, expected)
        return self.trace.hexdigest()

    def _terms(self) -> dict[int, int]:
        return {
            group: each.term for member in self.members.values() for group, each in member.node.replicas.groups.items()
        }

    def _probe(self, when: str) -> float:
        began = self.clock.now
        self.prober.begin(self.prober.round())
        self.wait(f"clients make progress {when}", lambda: not self.prober.works, PROGRESS_S)
        return self.clock.now - began

    def ask(self, member: Member, path: str) -> Any:
        """A node's report, as `doctor` and the console get it."""
        found: list[Any] = []

        def ask() -> None:
            Deferred.fromCoroutine(member.node.broker.operations.report(path, http_caller(ANONYMOUS, ""))).addBoth(
                found.append
            )

        member.machine.process.later(0.0, ask)
        self.wait(f"{member.name} reports on {path}", lambda: found, 15.0)
        return found[0]

    def _check_diagnosis(self, expected: Fault, victim: Member) -> Any:
        witness = self.rng.choice([each for each in self.members.values() if each is not victim])
        report = self.ask(witness, "cluster")
        verdict = report["verdict"]
        self.note(f"{witness.name} says: {verdict['text']} {verdict['todo']}")
        if not expected.named:
            if verdict["status"] != "ok":
                self.fail("a false alarm")
        elif verdict["status"] == "ok" or not all(name in verdict["text"] for name in expected.named):
            self.fail(f"the verdict does not name {expected.named}")
        elif not expected.is_silent and not victim.machine.process.is_blocked:  # by a sync of its ballots, say
            alerts = [labels for name, labels, _value in victim.node.observer.samples() if name == "nebula_trouble"]
            if "Everything works" in verdict["text"] or ("fitness", victim.name) not in alerts:
                self.fail(f"{victim.name} is not reported as unfit: {alerts}")
            if not any(victim.name in each for each in self.ask(victim, "ready")["missing"]):
                self.fail(f"/readyz of {victim.name} does not name the fault")
        return report

    def _stop_one(self, report: Any, expected: Fault) -> None:
        safe = [self.members[row["node"]] for row in report["nodes"] if row["may_stop"]]
        if expected.named and len(self.members) == 3 and any(each.name not in expected.named for each in safe):
            self.fail(f"one of {[each.name for each in safe]} is called safe to stop, although the others need it")
        if safe:
            member = self.rng.choice(safe)
            self.note(f"{member.name} is stopped, because it is called safe to stop")
            member.away_s = NEVER
            member.kill()
            self._probe(f"without {member.name}")
            member.start()

    def _paths(self, victim: Member) -> set[tuple[str, str]]:
        return {(victim.machine.address, each.machine.address) for each in self.members.values() if each is not victim}

    # ── the faults ──────────────────────────────────────────────────────────────────────────────────────────────────

    def cut_link(self, victim: Member, other: Member) -> Fault:
        here, there = victim.machine.address, other.machine.address
        self.network.cuts |= {(here, there), (there, here)}
        return Fault((victim.name, other.name))

    def one_way_link(self, victim: Member, other: Member) -> Fault:
        self.network.no_dialling.add((victim.machine.address, other.machine.address))
        return Fault((victim.name, other.name))

    def cannot_dial(self, victim: Member, _other: Member) -> Fault:
        self.network.no_dialling |= self._paths(victim)
        return Fault((victim.name,), is_silent=True)

    def cannot_be_dialled(self, victim: Member, _other: Member) -> Fault:
        self.network.no_dialling |= {path[::-1] for path in self._paths(victim)}
        return Fault((victim.name,), is_silent=True)

    def isolation(self, victim: Member, _other: Member) -> Fault:
        self.network.cuts |= self._paths(victim) | {path[::-1] for path in self._paths(victim)}
        return Fault((victim.name,), is_silent=True)

    def lost_large_packets(self, victim: Member, _other: Member) -> Fault:
        self.network.small_packets |= self._paths(victim) | {path[::-1] for path in self._paths(victim)}
        return Fault((victim.name,))

    def hung_syncs(self, victim: Member, _other: Member) -> Fault:
        """After a slow sync, the next ones run on a thread, so the node keeps sending heartbeats."""
        victim.node.data.log_syncs.synced_in_place([(0.6, 1)], None)
        self._hang(victim)
        return Fault((victim.name,))

    def hung_syncs_in_place(self, victim: Member, _other: Member) -> Fault:
        self._hang(victim)
        return Fault((victim.name,), is_silent=True)

    def _hang(self, victim: Member) -> None:
        victim.machine.hang_syncs(FAULT_S)

    def slow_disk(self, victim: Member, _other: Member) -> Fault:
        """The node may be reported as not responding, because its event loop waits for the syncs of a truncation."""
        victim.machine.files.latency_s = self.rng.uniform(0.6, 3.0)
        return Fault((victim.name,), is_silent=True)

    def delay(self, victim: Member, _other: Member) -> Fault:
        self.network.extra_delay[victim.machine.address] = 0.05
        return Fault()

    def slow_syncs(self, _victim: Member, _other: Member) -> Fault:
        for member in self.members.values():
            member.machine.files.sync_s = SYNC_S + 0.02
        return Fault()

    def late_requests(self, _victim: Member, _other: Member) -> Fault:
        for user in (self.prober, self.writer):
            self.network.late_senders[user.process.machine.address] = 0.1
        return Fault()


FAULTS: tuple[Callable[..., Fault], ...] = (
    PartialFailureWorld.cut_link,
    PartialFailureWorld.one_way_link,
    PartialFailureWorld.cannot_dial,
    PartialFailureWorld.cannot_be_dialled,
    PartialFailureWorld.isolation,
    PartialFailureWorld.lost_large_packets,
    PartialFailureWorld.hung_syncs,
    PartialFailureWorld.hung_syncs_in_place,
    PartialFailureWorld.delay,
    PartialFailureWorld.slow_syncs,
    PartialFailureWorld.late_requests,
    PartialFailureWorld.slow_disk,
)
