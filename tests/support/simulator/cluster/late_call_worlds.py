"""Worlds in which calls between nodes arrive late or twice. Together they make every call that changes state."""

import random
from itertools import count, product

from nebula.broker.admin.calls import transfer_leaderships
from nebula.broker.kafka.calls import elect_preferred_leaders, globalize_schema_settings
from nebula.broker.replicas.environment import CONTROLLER
from nebula.client.core.connections.apis import ALTER_SHARE_OFFSETS
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.schemas.api import RegistryRequest
from nebula.schemas.store import GLOBAL, SCHEMAS_TOPIC
from nebula.storage import CorruptLog
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.late_calls import LateCalls
from tests.support.simulator.cluster.member import NEVER, Member
from tests.support.simulator.cluster.mirrors import MirrorScene, MirrorWorld
from tests.support.simulator.cluster.operator import Operator
from tests.support.simulator.cluster.overwriters import CALLER, Overwriters
from tests.support.simulator.cluster.settled import unsettled
from tests.support.simulator.cluster.tiers import TieredWorld
from tests.support.simulator.cluster.users import User
from tests.support.simulator.cluster.world import WholeWorld

JOBS, JOB_COUNT = "jobs", 3


class QueueStarter(User):
    """Starts one share group after another, and reuses the names of deleted ones.
    Each must get every job once, and stay done."""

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


class WithLateCalls:
    """A mixin for worlds. Single links fail, nodes pause, and calls are late or repeated.

    Half of the seeds have the other faults too, and a third have several workers.
    """

    def __init__(self, seed: int, *arguments, **kinds) -> None:
        dice = random.Random(f"{seed} late call worlds")
        self.machines = dice.choice([0, 0, 3])
        super().__init__(seed, *arguments, **kinds)
        self.late = LateCalls(self, lambda: self.faults.on)
        others = dice.choice([(), self.faults.kinds])
        self.faults.kinds = [self.late.cut_link, self.late.hold_calls, self.faults.freeze, *others]

    def run(self) -> str:
        with self.late.running():
            return super().run()


class LateCallWorld(WithLateCalls, WholeWorld):
    """Transactions and queues on three to five nodes."""

    def __init__(self, seed: int, seconds: float = 6.0) -> None:
        super().__init__(seed, seconds, transacting=True, queueing=True)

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


class LateWriteWorld(WithLateCalls, WholeWorld):
    """The writes that nodes make themselves: for the controller, schedules, the HTTP API,
    the registry and the console."""

    def __init__(self, seed: int, seconds: float = 8.0) -> None:
        super().__init__(seed, seconds)
        self.faults.kinds += [self.late.hold_calls, self.ask_for_handover]

    def _begin_users(self) -> None:
        operator, self.writers = Operator(self, "operator"), Overwriters(self)
        operator.begin(operator.prepare())
        self.writers.begin(self.writers.prepare())
        self.wait("there are topics", lambda: not self._busy())
        self.end = self.clock.now + self._seconds
        self.writers.begin(self.writers.work())
        operator.begin(self.writers.schedule())
        follower = User(self, "follower", rack=self.racks[-1])
        follower.begin(self.writers.follow(follower))

    def ask_for_handover(self, victim: Member) -> bool:
        """As the console does before it removes a node, or as ElectLeaders does."""
        other = self.rng.choice([name for name in self.members if name != victim.name])
        calls, groups = victim.node.calls, list(victim.node.replicas.groups)
        request = self.rng.choice([(transfer_leaderships,), (elect_preferred_leaders, groups)])
        victim.machine.process.later(0.0, lambda: calls.ask(other, *request).addErrback(str))
        return True

    def judge(self) -> None:
        super().judge()
        self.writers.begin(self.writers.inspect())
        self.wait("the keys are inspected", lambda: not self.writers.works, every=10)


class LateMirrorWorld(WithLateCalls, MirrorWorld):
    async def _prepare(self) -> None:
        """The source also has a queue, whose position each round sends to its coordinator."""
        await super()._prepare()
        client, rows = (
            self.old.client,
            [{"topic_name": "events", "partitions": [{"partition_index": 0, "start_offset": 0}]}],
        )
        body = {"group_id": "mailers", "topics": rows}
        await client._ask(
            lambda until: client._core.groups._ask("mailers", ALTER_SHARE_OFFSETS, body, dict, until), None
        )


class LateTieredWorld(WithLateCalls, TieredWorld):
    pass


class LateUpgradeScene(MirrorScene):
    """Every call is repeated while a cluster takes back a removed node, converts the registry's settings as a migration
    does, and promotes a mirror."""

    def __init__(self, seed: int) -> None:
        super().__init__(size=4, seed=seed)
        self.late = LateCalls(self, lambda: True)
        self.late.repeat_chance, self.late.delay_chance = 1.0, 0.0

    def run(self) -> str:
        with self.late.running(), self:
            self._remove_node()
            self._transact()
            self._hand_over()
            self._break_dormant_replica()
            self._convert_settings()
            self._promote_mirror()
            self.run_for(10.0)
        return self.trace.hexdigest()

    def _transact(self) -> None:
        """Transactions write to more and more topics, so the nodes' permits lack some of their partitions."""
        topics = "ledger", "fees", "refunds"
        self.do(*(self.admin.create_topic(topic, 4, 3) for topic in topics))
        client = User(self, "bank", transactional_id="bank").client

        async def commit(number):
            async with client.transaction():
                for topic, partition in product(topics[: number + 1], range(4)):
                    await client.publish(topic, None, str(number), partition=partition)

        async def read(topic):
            async with await client.consume(topic, until_end=True) as records:
                return sorted([int(record.value) async for record in records])

        self.do(*map(commit, range(len(topics))))
        self.run_for(5.0)
        for first, numbers in enumerate(self.do(*map(read, topics))):
            if numbers != sorted([*range(first, len(topics))] * 4):
                self.fail(f"{topics[first]} has the records of the transactions {numbers}")

    def _hand_over(self) -> None:
        """A node is asked to give up its leaderships, and another to return them."""
        member = self.members["n1"]
        calls, groups = member.node.calls, list(member.node.replicas.groups)
        member.machine.process.later(0.0, lambda: calls.ask("n2", transfer_leaderships).addErrback(str))
        member.machine.process.later(1.0, lambda: calls.ask("n3", elect_preferred_leaders, groups).addErrback(str))
        self.run_for(2.0)
        self.wait("the leaders have settled", lambda: not unsettled(self), every=10)

    def _break_dormant_replica(self) -> None:
        topic = self.create("idle")
        self.publish(topic, 3)
        self.run_for(2.0)
        leader = self.leader_of(topic)
        replica = self.replica(leader.name, topic)
        leader.machine.process.later(0.0, lambda: replica.read_failed(CorruptLog("by this scene")))
        self.run_for(4.0)

    def _convert_settings(self) -> None:
        member = self.members["n1"]
        request = RegistryRequest("PUT", ["config"], {}, '{"compatibility": "FULL"}')
        member.machine.process.later(
            0.0, lambda: self.operator.begin(member.node.rest.registry.answer(request, CALLER))
        )
        self.wait("the registry has a setting", lambda: member.node.broker.schemas.offset and not self.operator.works)
        leader = self.leader(SCHEMAS_TOPIC).raft.me.node
        other = next(each for name, each in self.members.items() if name != leader and each.node is not None)
        view, group = other.node.view, member.node.broker.schemas.topic.partitions[0].group
        other.machine.process.later(0.0, lambda: view.ask_leader(group, globalize_schema_settings).addErrback(str))
        self.wait("the setting is global", lambda: ("CONFIG", GLOBAL) in member.node.broker.schemas.store.settings)

    def _promote_mirror(self) -> None:
        events, groups = TopicPartition("events", 0), ("a", "b", "c")
        self.do(self.old.client.create_topic("events", 1, 1), self.old.client.publish_many("events", [(None, "v")] * 5))
        self.do(self.new.order("create"))
        for offset in (4, 2):
            self.do(*(self.old.commit(group, events, offset) for group in groups))
            for _ in range(12):
                self._move_coordinator_from_controller()
                self.run_for(0.5)
        status = self.get(self.new.promote(30.0))
        self.run_for(5.0)
        offsets = self.do(*(self.new.client.group_offsets(group) for group in groups))
        if status["state"] != "promoted" or offsets != [{events: 2}] * len(groups):
            self.fail(f"the mirror is {status['state']} with the offsets {offsets}: {status['obstacles']}")

    def _move_coordinator_from_controller(self) -> None:
        """The controller's leader copies the offsets, and makes no call if it is their coordinator itself."""
        self.wait("the offsets topic has a leader", lambda: self.leader(OFFSETS_TOPIC))
        replica, (controller, _term) = self.leader(OFFSETS_TOPIC), self.members["n1"].node.view.leader(CONTROLLER)
        if replica.raft.me.node == controller:
            heir = next(voter for voter in replica.members.voters if voter.node != controller)
            self.members[controller].machine.process.later(0.0, lambda: replica.members.transfer(heir))

    def _remove_node(self) -> None:
        """A node returns after its removal, at first without a link to the controller's leader."""
        member = self.members["n4"]
        member.away_s = NEVER
        member.kill()
        self.run_for(5.0)
        self.do(self.admin.remove_node(4))
        self.run_for(2.0)
        controller, _term = self.members["n1"].node.view.leader(CONTROLLER)
        ends = member.machine.address, self.members[controller].machine.address
        self.network.cuts |= {ends, ends[::-1]}
        member.start()
        self.run_for(2.0)
        self.network.cuts.clear()
        self.wait("the node is registered again", lambda: not unsettled(self), every=10)
