"""Calls between nodes that arrive late or twice, as from the buffer of a cut link or from a relay that was paused.

A late call goes to the process that runs on the receiver's machine by then. Its response is lost.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from itertools import count
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

from nebula.broker.network.call_order import NUMBERED_CALL
from nebula.broker.network.peers import PeerProtocol, Peers
from nebula.errors.client import ClientError
from tests.simulator.cluster.cluster import SimulatedCluster
from tests.simulator.cluster.member import Member
from tests.simulator.cluster.operator import Operator
from tests.simulator.cluster.users import User
from tests.simulator.cluster.world import WholeWorld

RECEIVE = Peers.call_received
DELAYS_S = 0.003, 0.03, 0.3, 3.0
"""A late call is delayed by about one of these: within its transaction, into the next one, or beyond an election."""
JOBS, JOB_COUNT = "jobs", 3


class ReceivedCall(NamedTuple):
    """A call as it has arrived at a node."""

    receiver: Member
    connection: PeerProtocol
    frame: dict[str, Any]

    @property
    def method(self) -> str:
        return self._request[0]

    @property
    def params(self) -> Any:
        return self._request[1]

    @property
    def _request(self) -> tuple[str, Any]:
        method, params = self.frame["method"], self.frame["params"]
        return (params[-2], params[-1]) if method == NUMBERED_CALL else (method, params)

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
    """Show each call to `withholds` before its receiver gets it. If that returns True, the receiver does not get it now."""

    def receive(peers: Peers, connection: PeerProtocol, frame: dict[str, Any]) -> None:
        receiver = next((each for each in cluster.members.values() if each.node and each.node.peers is peers), None)
        is_probe = frame["id"] < 0
        if receiver is None or is_probe or not withholds(ReceivedCall(receiver, connection, deepcopy(frame))):
            RECEIVE(peers, connection, frame)

    with mock.patch.object(Peers, "call_received", receive):
        yield


class QueueStarter(User):
    """Starts one share group after another, and reuses the names of deleted ones. Each must get every job once, and stay done."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster, "starter", session_timeout=6.0, heartbeat_interval=0.5)
        self._finished: set[str] = set()
        """The groups whose acknowledgements of all jobs were confirmed."""

    async def prepare(self) -> None:
        await self.client.create_topic(JOBS, 1, 3)
        await self.client.publish_many(JOBS, [(None, "job")] * JOB_COUNT)

    async def work(self) -> None:
        names = (f"group{number}" for number in count())
        name = next(names)
        while self.cluster.clock.now < self.cluster.end:
            try:
                await self.consume(name)
                if self.rng.random() < 0.4:
                    self._finished.remove(name)
                    await self.client.delete_group(name, timeout=3.0)
                    continue
            except ClientError as error:
                self.cluster.note(f"{self.name} gives up {name}: {type(error).__name__}")
            name = next(names)

    async def consume(self, name: str, seconds: float = 3.0) -> None:
        """Acknowledge all jobs as the only member of a group. :raises ClientError: that is not confirmed in time."""
        records = await self.client.consume(JOBS, group=name, protocol="share", timeout=seconds)
        async with records:
            offsets, until = set(), self.cluster.clock.now + seconds
            while len(offsets) < JOB_COUNT:
                if self.cluster.clock.now > until:
                    raise ClientError("the jobs do not arrive")
                offsets.update(record.offset for record in await records.poll(timeout=0.5))
                await records.commit()
        self._finished.add(name)

    async def inspect(self) -> None:
        for name in sorted(self._finished):
            lags = [row.lag for row in await self.client.group_lag(name)]
            if lags != [0]:
                self.cluster.fail(f"reset: {name} has acknowledged all jobs, but its lag is {lags}")


class LateCallWorld(WholeWorld):
    """Transactions and queues on three to five nodes. Single links fail, nodes pause, and calls are late or repeated.

    Half of the seeds have the other faults too.
    """

    def __init__(self, seed: int, seconds: float = 6.0) -> None:
        super().__init__(seed, seconds, transacting=True, queueing=True)
        self._dice = random.Random(f"{seed} late calls")
        self._repeat_chance = self._dice.choice([0.05, 0.5])
        self._delay_chance = self._dice.choice([0.0, 0.01, 0.05])
        self.late: Counter[str] = Counter()
        """How many calls of each name were delivered late."""
        self.faults.kinds = [self.cut_link, self.faults.freeze, *self._dice.choice([(), self.faults.kinds])]

    def run(self) -> str:
        with intercepting(self, self._withholds):
            return super().run()

    def _begin_transactors(self, operator: Operator) -> None:
        super()._begin_transactors(operator)
        self.starter = QueueStarter(self)
        self.starter.begin(self.starter.prepare())
        self.wait("there are jobs", lambda: not self.starter.works)

    def _begin_users(self) -> None:
        super()._begin_users()
        self.starter.begin(self.starter.work())

    def judge(self) -> None:
        super().judge()
        self.starter.begin(self.starter.inspect())
        self.wait("the groups are inspected", lambda: not self.starter.works, every=10)

    def cut_link(self, victim: Member) -> bool:
        """Cut one link for long enough that calls are relayed. What it holds arrives afterwards."""
        other = self.rng.choice([each for each in self.members.values() if each is not victim])
        here, there = victim.machine.address, other.machine.address
        cuts = {(here, there), (there, here)}
        self.network.cuts |= cuts
        self.clock.later(self.rng.uniform(3.0, 6.0), lambda: self.network.cuts.difference_update(cuts))
        return True

    def _withholds(self, call: ReceivedCall) -> bool:
        if not self.faults.on:
            return False
        is_delayed = self._dice.random() < self._delay_chance
        if is_delayed and self._dice.random() < 0.7:  # otherwise the caller waits for its timeout
            call.fail()
        if is_delayed or self._dice.random() < self._repeat_chance:
            self.late[call.method] += 1
            self.clock.later(self._dice.expovariate(1 / self._dice.choice(DELAYS_S)), call.deliver)
        return is_delayed
