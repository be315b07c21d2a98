"""Calls between nodes that arrive late or twice, as from the buffer of a cut link or from a relay that was paused.

A late call goes to the process that runs on the receiver's machine by then. Its response is lost.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from functools import partial
from importlib import import_module
from types import NoneType, SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

from twisted.internet.defer import maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.calls.declaration import CONNECTION_ORDER, READ_ONLY, PeerCall
from nebula.broker.calls.errors import PeerGone
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.calls.transport_calls import call_in_term, relay_call
from nebula.broker.network.call_order import NUMBERED_CALL
from nebula.broker.network.calls import exchange_statuses
from nebula.broker.network.peers import PeerProtocol, Peers
from nebula.model import GroupID, Voter
from tests.support import ROOT
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.member import Member

RECEIVE = Peers.call_received
DELAYS_S = 0.003, 0.03, 0.3, 3.0
"""A late call is delayed by about one of these: within its transaction, into the next one, or beyond an election."""
CHOSEN_DELAY_CHANCE = 0.25


def declared_calls() -> list[PeerCall[Any, Any]]:
    """All calls between nodes."""
    broker = ROOT / "nebula" / "broker"
    paths = [broker / "calls" / "transport_calls.py", *broker.rglob("calls.py")]
    modules = [import_module(".".join(path.relative_to(ROOT).with_suffix("").parts)) for path in paths]
    return [each for module in modules for each in vars(module).values() if isinstance(each, PeerCall)]


def never_late(counts: Mapping[str, int]) -> list[str]:
    """The calls that change state and can arrive late, but are not among those that `counts` has."""
    calls = declared_calls()
    can_be_late = {call.name for call in calls if call.checks not in (READ_ONLY, CONNECTION_ORDER) and call.is_relayed}
    return sorted({*can_be_late, relay_call.name, exchange_statuses.name} - counts.keys())


class ReceivedCall(NamedTuple):
    """A call as it has arrived at a node."""

    receiver: Member
    connection: PeerProtocol
    frame: dict[str, Any]

    @property
    def method(self) -> str:
        return self.layers[-1][0]

    @property
    def params(self) -> Any:
        return self.layers[-1][1]

    @property
    def layers(self) -> list[tuple[str, Any]]:
        """The name and the parameters of the call that has arrived, and of each one inside it."""
        layers = [(self.frame["method"], self.frame["params"])]
        while layers[-1][0] in (NUMBERED_CALL, call_in_term.name):
            layers.append(tuple(layers[-1][1][-2:]))
        return layers

    def deliver(self) -> None:
        """Hand a copy to the receiver, if it runs."""
        node, process = self.receiver.node, self.receiver.machine.process
        if node is not None and process is not None:
            closed = SimpleNamespace(
                open=False,
                remote=self.connection.remote,
                warnings=self.connection.warnings,
                _peer=lambda: "a late call",
            )
            process.later(0.0, lambda: RECEIVE(node.peers, closed, deepcopy(self.frame)))

    def fail(self) -> None:
        """Tell the caller that the call has failed, as a relay does whose connection is lost."""
        self.connection.send_json(b"A", {"id": self.frame["id"], "error": "the connection was lost"})


@contextmanager
def intercepting(cluster: SimulatedCluster, withholds: Callable[[ReceivedCall], bool]) -> Iterator[None]:
    """Show each call to `withholds` before its receiver gets it.
    If that returns True, the receiver does not get it now."""

    def receive(peers: Peers, connection: PeerProtocol, frame: dict[str, Any]) -> None:
        receiver = next((each for each in cluster.members.values() if each.node and each.node.peers is peers), None)
        is_probe = frame["id"] < 0
        if receiver is None or is_probe or not withholds(ReceivedCall(receiver, connection, deepcopy(frame))):
            RECEIVE(peers, connection, frame)

    with mock.patch.object(Peers, "call_received", receive):
        yield


@contextmanager
def checking_declarations(cluster: SimulatedCluster) -> Iterator[None]:
    """Fail the cluster if a handler returns or raises something that its call does not declare."""
    register = PeerCalls.register

    def register_checked(calls: PeerCalls, call: PeerCall, handler: Callable) -> None:
        def check(outcome):
            if not isinstance(outcome, Failure):
                if call.types["return"] is not NoneType and not call.is_result(outcome):
                    cluster.fail(f"the call {call.name} has returned {outcome!r}, which is not declared")
            elif call not in (call_in_term, relay_call) and not outcome.check(PeerGone, *call.raises):
                cluster.fail(f"the call {call.name} has raised {outcome.value!r}, which is not declared")
            return outcome

        register(calls, call, lambda *arguments: maybeDeferred(handler, *arguments).addBoth(check))

    with mock.patch.object(PeerCalls, "register", register_checked):
        yield


class LateCalls:
    """Delays and repeats the calls of a cluster."""

    def __init__(self, cluster: SimulatedCluster, is_on: Callable[[], bool], chosen: Iterable[PeerCall] = ()) -> None:
        """:param chosen: the calls that are delayed the first time, and often afterwards, whatever `delay_chance`."""
        self._cluster, self._is_on = cluster, is_on
        self._chosen_chances = {call.name: 1.0 for call in chosen}
        self._dice = random.Random(f"{cluster.seed} late calls")
        self.repeat_chance = self._dice.choice([0.05, 0.5])
        self.delay_chance = self._dice.choice([0.0, 0.01, 0.05])
        self._held: dict[Member, list[ReceivedCall]] = {}
        """The receivers whose calls wait on their way, with those calls."""
        self.counts: Counter[str] = Counter()
        """How many calls of each name were delivered late."""

    @contextmanager
    def running(self) -> Iterator[None]:
        with intercepting(self._cluster, self._withholds), checking_declarations(self._cluster):
            yield

    def cut_link(self, victim: Member) -> bool:
        """Cut one link for long enough that calls are relayed. What it holds arrives afterwards."""
        cluster = self._cluster
        other = self._dice.choice([each for each in cluster.members.values() if each is not victim])
        here, there = victim.machine.address, other.machine.address
        cuts = {(here, there), (there, here)}
        cluster.network.cuts |= cuts
        cluster.clock.later(self._dice.uniform(3.0, 6.0), lambda: cluster.network.cuts.difference_update(cuts))
        return True

    def hold_calls(self, victim: Member) -> bool:
        """Hold all numbered calls to a node, as paused relays do, while its leaderships move away and return.

        The calls then arrive in their order, so their numbers do not stop them.
        """
        if self._held:
            return False
        clock, self._held[victim] = self._cluster.clock, []
        led = [replica.group for replica in victim.node.replicas.groups.values() if replica.leads]
        clock.later(0.4, lambda: self._transfer(led, lambda voter: voter.node != victim.name))
        clock.later(1.5, lambda: self._transfer(led, lambda voter: voter.node == victim.name))
        clock.later(1.8, lambda: [self._deliver(call) for call in self._held.pop(victim)])
        return True

    def _transfer(self, groups: list[GroupID], is_heir: Callable[[Voter], bool]) -> None:
        def transfer(replicas) -> None:
            for replica in filter(None, map(replicas.groups.get, groups)):
                heir = next(filter(is_heir, replica.members.voters), replicas.me)
                if replica.leads and heir != replicas.me:
                    replica.members.transfer(heir)

        for member in self._cluster.members.values():
            if member.runs and self._is_on():
                member.machine.process.later(0.0, partial(transfer, member.node.replicas))

    def _withholds(self, call: ReceivedCall) -> bool:
        if call.receiver in self._held and call.frame["method"] == NUMBERED_CALL:
            self._held[call.receiver].append(call)
            call.fail()
            return True
        if not self._is_on():
            return False
        is_delayed = self._dice.random() < self._chosen_chances.get(call.method, self.delay_chance)
        if call.method in self._chosen_chances:
            self._chosen_chances[call.method] = CHOSEN_DELAY_CHANCE
        if is_delayed and self._dice.random() < 0.7:  # otherwise the caller waits for its timeout
            call.fail()
        if is_delayed or self._dice.random() < self.repeat_chance:
            delay_s = self._dice.expovariate(1 / self._dice.choice(DELAYS_S))
            self._cluster.clock.later(delay_s, partial(self._deliver, call))
        return is_delayed

    def _deliver(self, call: ReceivedCall) -> None:
        self.counts.update(name for name, _params in call.layers)
        call.deliver()


class WithChosenLateCalls:
    """A mixin for worlds of jobs. The calls in `CHOSEN` are often delayed, and all others are only repeated."""

    CHOSEN: tuple[PeerCall, ...]

    def run(self) -> str:
        self.late = LateCalls(self, lambda: True, self.CHOSEN)
        self.late.delay_chance = 0.0
        with self.late.running():
            return super().run()
