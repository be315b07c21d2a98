"""A comparison: one seed's faults are played with and without handovers.
A handover is also the return to a preferred leader.

1. Where writes continue without handovers, they continue with them.
   This holds for each partition, and for the controller.
2. A flapping link moves no leadership twice, and no node becomes ready again while it flaps.
3. After a single fault, all writes continue. With a full disk or a blocked client port, that takes a handover.

No handover can allow for a later fault.
So if one fault follows the other, the two runs are equal until the second can be noticed.
"""

import hashlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count, pairwise, product
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

from nebula.broker.health.fitness import client_ports
from nebula.broker.health.fitness.handover import Handover
from nebula.broker.health.monitoring.partition_health import CONTROLLER_NAME
from nebula.broker.replicas.environment import CONTROLLER
from nebula.errors.client import ClientError
from tests.support.simulator.cluster import cluster
from tests.support.simulator.cluster.member import NEVER, Member
from tests.support.simulator.cluster.partial import PROGRESS_S
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import User
from tests.support.simulator.invariants import SimulationFailed

WATCHED_S = 28.0
"""How long writes are observed after the last fault has begun."""
NOTICED_S = 3.0
"""A fault shows in a peer's status within this time:
a probe or a sync is overdue after a round, and the status takes another."""
ELECTION_S = 4.0
"""By how much a handover may lengthen a pause, if the result exceeds `PROGRESS_S`."""
MAX_SINGLE_PAUSE_S = 20.0
"""Long enough for a client that tries a blocked port first."""
FLAP_UP_S = 3.5
TOPIC = "probes"


class Fault(NamedTuple):
    """One fault of a plan."""

    kind: str
    """The name of a method of `HandoverScene`."""
    node: str
    peer: str = ""
    """The other end of a link."""
    seconds: float = 0.0
    """The duration of a slow sync, of a hang that ends early, or of a flapping link's outage."""
    after_s: float = 0.0
    """The time since the previous fault."""


DISK_FAULTS = "slow_disk", "hung_disk", "full_disk"
LINK_FAULTS = "cut_link", "one_way_link", "flapping_link"
KINDS = (*DISK_FAULTS, *LINK_FAULTS, "stopped_node", "restarted_node", "blocked_port")
PLANS = [(kind,) for kind in KINDS] + list(product(KINDS, KINDS))
"""Each fault alone, and each ordered pair. Seeds take them in turn."""


def draw_faults(seed: int, size: int) -> list[Fault]:
    rng = random.Random(f"{seed} faults")
    faults: list[Fault] = []
    for kind in PLANS[seed % len(PLANS)]:
        node, peer = rng.sample([f"n{number}" for number in range(1, size + 1)], 2)
        seconds = {"slow_disk": rng.uniform(0.6, 4.8), "flapping_link": rng.uniform(3.5, 6.0)}.get(kind, 0.0)
        after_s = rng.choice([0.0, rng.uniform(0.0, 12.0)]) if faults else 0.0
        faults.append(Fault(kind, node, peer if kind in LINK_FAULTS else "", round(seconds, 1), round(after_s, 1)))
    return faults


class SteadyWriter(User):
    """Repeats one kind of write, and records when it succeeds."""

    def __init__(self, scene: HandoverScene, name: str, write: Callable[[User], Awaitable[object]], pause_s: float):
        super().__init__(scene, name, request_timeout=4.0)
        self.times: list[float] = []
        self.begin(self._repeat(write, pause_s))

    async def _repeat(self, write: Callable[[User], Awaitable[object]], pause_s: float) -> None:
        while self.cluster.clock.now < self.cluster.end:
            try:
                await write(self)
                self.times.append(self.cluster.clock.now)
            except ClientError as error:
                self.cluster.note(f"{self.name}: {error}")
            await self.pause(pause_s)

    def longest_pause_s(self, since: float) -> float:
        times = [since, *(each for each in self.times if each > since), self.cluster.clock.now]
        return max(later - earlier for earlier, later in pairwise(times))


class HandoverScene(Scene):
    """One run of a comparison."""

    def __init__(self, seed: int, size: int = 3, faults: Sequence[Fault] = (), has_handovers: bool = True) -> None:
        super().__init__(seed, size)
        self._faults = faults
        self._has_handovers = has_handovers
        self._is_healed = False
        self._blocked: set[str] = set()
        self.pauses: dict[str, float] = {}
        """The longest time without a successful write, by the name of the group."""
        self.elections: Counter[str] = Counter()
        """The terms that each group has begun while it was watched."""
        self.recovered: set[str] = set()
        """The nodes that have failed a fitness check, and then passed all again."""

    def __enter__(self) -> HandoverScene:
        patch = self._running.enter_context
        patch(mock.patch.object(client_ports, "port_prober", lambda _reactor: self._probe_port))
        patch(mock.patch.object(cluster, "SNAPSHOT_BYTES", 1 << 20))  # the event loop waits for a snapshot's syncs
        super().__enter__()
        return self

    def inject(self, *faults: Fault) -> None:
        for fault in faults:
            self.run_for(fault.after_s)
            self.note(f"fault: {fault}")
            getattr(self, fault.kind)(self.members[fault.node], fault)

    def run(self) -> None:
        with self:
            writers = self._begin_writers()
            self.run_for(self.rng.uniform(4.0, 5.0))
            self.inject(*self._faults)
            began = self.clock.now
            self.run_for(NOTICED_S if self._faults[-1].after_s else 0.0)
            if self._has_handovers:
                self._watch(began + WATCHED_S)
            else:
                with mock.patch.multiple(Handover, tick=lambda _self: False, may_take_over=lambda *_all: False):
                    self._watch(began + WATCHED_S)
            self.pauses = {each.name: round(each.longest_pause_s(began), 1) for each in writers}

    def _begin_writers(self) -> list[SteadyWriter]:
        """Each node leads a partition. With five nodes, some worlds have five replicas."""
        size, retention_ms = len(self.members), count(10**9)
        self.do(self.admin.create_topic(TOPIC, size, self.rng.choice([3, size])))

        def publish(partition: int, user: User) -> Awaitable[object]:
            return user.client.publish(TOPIC, None, b"record", partition=partition)

        def configure(user: User) -> Awaitable[object]:
            return user.client.alter_topic_configs(TOPIC, {"retention.ms": next(retention_ms)})

        writers = [SteadyWriter(self, f"{TOPIC}-{each}", partial(publish, each), 0.5) for each in range(size)]
        return [*writers, SteadyWriter(self, CONTROLLER_NAME, configure, 1.0)]

    def _watch(self, until: float) -> None:
        before, unfit = self.terms(), set()
        while self.clock.now < until:
            self.run_for(0.5)
            now = {name for name, each in self.members.items() if each.node is not None and each.node.fitness.failed}
            self.recovered |= unfit - now
            unfit = now
        self.elections = self.terms() - before

    def terms(self) -> Counter[str]:
        terms: Counter[str] = Counter()
        for node in filter(None, (member.node for member in self.members.values())):
            for group, replica in node.replicas.groups.items():
                name = CONTROLLER_NAME if group == CONTROLLER else replica.name
                terms[name] = max(terms[name], replica.term)
        return terms

    def heal(self) -> None:
        self._is_healed = True
        self._blocked.clear()
        for member in self.members.values():
            member.machine.files.latency_s = 0.0
            member.start()
        super().heal()

    # ── the faults ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _sync_on_thread(self, member: Member) -> None:
        """After one long sync, the next ones run on a thread, so the node keeps sending heartbeats."""
        if member.node is not None:
            for syncs in (member.node.data.log_syncs, member.node.data.ballot_syncs):
                syncs.synced_in_place([(0.45, 1)], None)

    def slow_disk(self, member: Member, fault: Fault) -> None:
        self._sync_on_thread(member)
        member.machine.files.latency_s = fault.seconds

    def hung_disk(self, member: Member, fault: Fault) -> None:
        self._sync_on_thread(member)
        member.machine.hang_syncs(fault.seconds or WATCHED_S + 1.0 + sum(each.after_s for each in self._faults))

    def full_disk(self, member: Member, _fault: Fault) -> None:
        member.machine.files.capacity = member.machine.files.used()
        if member.node is not None:
            member.node.space.ran_out()

    def _link(self, fault: Fault) -> tuple[str, str]:
        return self.members[fault.node].machine.address, self.members[fault.peer].machine.address

    def cut_link(self, _member: Member, fault: Fault) -> None:
        self.network.cuts |= {self._link(fault), self._link(fault)[::-1]}

    def one_way_link(self, _member: Member, fault: Fault) -> None:
        self.network.no_dialling.add(self._link(fault))

    def flapping_link(self, member: Member, fault: Fault) -> None:
        if not self._is_healed:
            paths = {self._link(fault), self._link(fault)[::-1]} - self.network.cuts
            self.network.cuts |= paths
            self.clock.later(fault.seconds, lambda: self.network.cuts.difference_update(paths))
            self.clock.later(fault.seconds + FLAP_UP_S, lambda: self.flapping_link(member, fault))

    def blocked_port(self, member: Member, _fault: Fault) -> None:
        here = member.machine.address
        self._blocked.add(here)
        self.network.no_dialling |= {(user.process.machine.address, here) for user in self.users}

    def _probe_port(self, address: tuple[str, int]) -> Any:
        is_open = address in self.network.ports and address[0] not in self._blocked
        return SimpleNamespace(finish=lambda: is_open)

    def stopped_node(self, member: Member, _fault: Fault) -> None:
        member.away_s = NEVER
        member.kill()

    def restarted_node(self, member: Member, _fault: Fault) -> None:
        if member.node is not None:
            member.away_s = 2.0, 4.0
            member.kill()


class HandoverComparison:
    """The two runs of one seed. By default the seed selects the number of nodes and the faults."""

    def __init__(self, seed: int, size: int = 0, faults: Sequence[Fault] = ()) -> None:
        self.seed = seed
        self.size = size or random.Random(f"{seed} nodes").choice([3, 3, 4, 5])
        self.faults = list(faults) or draw_faults(seed, self.size)
        self.actual = HandoverScene(seed, self.size, self.faults)
        self.control = HandoverScene(seed, self.size, self.faults, has_handovers=False)
        self.clock, self.trace = self.actual.clock, hashlib.sha256()

    @property
    def events(self) -> int:
        return self.actual.events + self.control.events

    def run(self) -> str:
        """Run the seed, and return the hash of its traces. :raises SimulationFailed: something did not hold."""
        self.actual.run()
        pause_s = max(self.actual.pauses.values())
        if len(self.faults) == 1 and pause_s > MAX_SINGLE_PAUSE_S:
            self._fail(f"writes pause for {pause_s} s")
        if pause_s > PROGRESS_S:  # otherwise rule 1 holds whatever the control does
            self.control.run()
            self._compare()
        if [each.kind for each in self.faults] == ["flapping_link"]:
            self._check_flapping()
        self.trace.update(self.actual.trace.digest() + self.control.trace.digest())
        return self.trace.hexdigest()

    def _compare(self) -> None:
        for name, pause_s in self.actual.pauses.items():
            without_s = self.control.pauses[name]
            if pause_s > max(PROGRESS_S, without_s + ELECTION_S):
                self._fail(f"writes to {name} pause for {pause_s} s with handovers, and for {without_s} s without")

    def _check_flapping(self) -> None:
        if moved := [name for name, terms in self.actual.elections.items() if terms > 1]:
            self._fail(f"the leaderships of {moved} move back and forth")
        if self.actual.recovered:
            self._fail(f"the readiness of {sorted(self.actual.recovered)} flaps")

    def _fail(self, text: str) -> None:
        raise SimulationFailed(f"seed {self.seed}, {self.size} nodes, {self.faults}: {text}")
