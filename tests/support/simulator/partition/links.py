"""Connections between the nodes of a world with one group:
node heartbeats and calls, which let that group become steady.

Without them a world only delivers Raft's messages, and its group is always awake. With them Raft's messages are still
lost, repeated and reordered. Calls behave as on TCP: they keep their order, wait while their direction is cut, and fail
when their connection is reset.
"""

import json
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import permutations
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail

from nebula.broker.calls.declaration import CALL_S
from nebula.broker.calls.errors import PeerGone

if TYPE_CHECKING:
    from tests.support.simulator.partition.node import SimulatedNode
    from tests.support.simulator.partition.world import World

REDIAL_S = 0.05
"""Seconds between two attempts to connect, and to pass a cut."""


class Connection:
    """The connection that one process has dialled to another."""

    def __init__(self, caller: SimulatedNode, callee: SimulatedNode) -> None:
        self.caller = caller
        self.callee = callee
        self.boots = caller.boot, callee.boot
        self.open = True
        self.calls: list[Deferred[Any]] = []
        self.in_flight: dict[SimulatedNode, deque[Callable[[], None]]] = {caller: deque(), callee: deque()}
        """Frames by their receiver, oldest first."""

    def runs(self, node: SimulatedNode) -> bool:
        """Return whether the process at this end still runs."""
        return node.up and node.boot == self.boots[node is self.callee]

    def fail(self, call: Deferred[Any]) -> None:
        if call in self.calls and self.runs(self.caller):
            self.calls.remove(call)
            call.errback(PeerGone("the connection is lost"))


class Links:
    """All connections of a world, and the faults that only matter to steady groups."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = random.Random(f"{world.seed} links")
        self._connections: dict[tuple[str, str], Connection] = {}
        self._disturb_every = self._rng.choice([0.5, 3.0, 100.0])
        world.clock.later(0.0, self._dial)
        world.clock.later(self._disturb_every, self._disturb)

    def connected(self, caller: SimulatedNode, name: str) -> bool:
        connection = self._connections.get((caller.voter.node, name))
        return connection is not None and connection.runs(caller)

    def beat(self, caller: SimulatedNode) -> None:
        for pair, connection in self._connections.items():
            if connection.caller is caller and connection.runs(caller) and pair not in self._world.cuts:
                self._send(connection, connection.callee, lambda: None)

    def call(self, caller: SimulatedNode, name: str, method: str, params: Any) -> Deferred[Any]:
        if not self.connected(caller, name):
            return fail(PeerGone(f"{name} is not connected"))
        connection = self._connections[caller.voter.node, name]
        call: Deferred[Any] = Deferred()
        connection.calls.append(call)
        request = json.dumps(params)

        def serve() -> None:
            served = connection.callee.peer_calls.answer(method, json.loads(request))
            served.addCallback(lambda result: self._send(connection, caller, partial(complete, json.dumps(result))))
            served.addErrback(lambda failure: self._world.blame(f"the call {method} failed: {failure.getTraceback()}"))

        def complete(response: str) -> None:
            if call in connection.calls:
                connection.calls.remove(call)
                call.callback(json.loads(response))

        self._send(connection, connection.callee, serve)
        self._world.clock.later(CALL_S, lambda: connection.fail(call))
        return call

    def _send(self, connection: Connection, to: SimulatedNode, frame: Callable[[], None]) -> None:
        connection.in_flight[to].append(frame)
        self._world.clock.later(self._rng.expovariate(1 / self._world.delay), lambda: self._deliver(connection, to))

    def _deliver(self, connection: Connection, to: SimulatedNode) -> None:
        sender = (connection.caller if to is connection.callee else connection.callee).voter.node
        if not connection.open or not connection.runs(to):
            return
        if (sender, to.voter.node) in self._world.cuts:
            self._world.clock.later(REDIAL_S, lambda: self._deliver(connection, to))
            return
        to.heard[sender] = self._world.clock.now
        to.guarded(connection.in_flight[to].popleft())()

    def _dial(self) -> None:
        """Close the connections of processes that have ended, and open those that are missing."""
        world = self._world
        world.clock.later(REDIAL_S, self._dial)
        for caller, callee in permutations(world.nodes.values(), 2):
            pair = caller.voter.node, callee.voter.node
            if pair in world.cuts or pair[::-1] in world.cuts:
                continue
            connection = self._connections.get(pair)
            if connection is None:
                if caller.up and callee.up:
                    self._connections[pair] = Connection(caller, callee)
                    for node, other in ((caller, callee), (callee, caller)):
                        node.heard[other.voter.node] = world.clock.now
                        node.host.dormancy.met(other.voter)
            elif not connection.runs(caller) or callee.boot != connection.boots[1]:
                self._close(pair)
            elif not callee.up and (world.seed + callee.boot) % 2:  # a killed process; a power cut is silent
                self._close(pair)
                caller.host.died(callee.voter.node)

    def _close(self, pair: tuple[str, str]) -> None:
        connection = self._connections.pop(pair)
        connection.open = False
        for call in list(connection.calls):
            connection.fail(call)

    def _disturb(self) -> None:
        """Reset a connection, wake one replica alone, or make a leader step down."""
        world = self._world
        if not world.faults_on:
            return
        world.clock.later(self._rng.expovariate(1 / self._disturb_every), self._disturb)
        node = self._rng.choice(list(world.nodes.values()))
        dice = self._rng.random()
        if dice < 0.4 and self._connections:
            self._close(self._rng.choice(list(self._connections)))
        elif node.up and node.replica is not None:
            node.replica.wake()
            if dice > 0.8 and node.replica.leads:
                node.replica.step_down()


def steady(world: World) -> World:
    """Give a world that has not run yet connections, so that its group becomes steady."""
    world.links = Links(world)
    return world
