"""Worlds of consumer groups: members and onlookers over a simulated cluster, through the calls of the production APIs.

Every node runs the production `Coordinators` over its replica of one partition; members join, sync, commit,
leave and fall silent; they ask any node that believes it coordinates, deposed ones too. What is checked:

- an OffsetFetch that begins after a commit was answered finds that commit or a newer one, whoever answers it;
- of one generation, no two members are ever told the same partition to read, by one coordinator or by two;
- in the log, a partition's commits are of growing generations, and grow within one;
- at the end every replica, loaded from its own log, holds the same groups,
  and the offsets that the coordinator has live.
"""

from collections.abc import Callable, Iterable
from typing import Any, cast

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShard, GroupShards
from nebula.broker.kafka.api_table import bound
from nebula.broker.kafka.apis.group_offsets import OffsetApi
from nebula.broker.kafka.apis.groups import GroupApi
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica import Replica
from nebula.cluster.commands import CreateTopic, RegisterNode, encode
from nebula.cluster.groups import GroupSettings
from nebula.cluster.groups import records as formats
from nebula.cluster.groups.assigned.member import AssignedMember
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.state import ClusterState
from nebula.model import TopicPartition
from nebula.records.batch import walk
from nebula.records.record import read_records
from nebula.wire import errors
from tests.support.simulator.clock import BootClock, SimulatedClock
from tests.support.simulator.invariants import batches_from
from tests.support.simulator.partition.node import GROUP, TICK, SimulatedNode
from tests.support.simulator.partition.sleeping import Sleeping
from tests.support.simulator.partition.world import World

SETTINGS = GroupSettings(session_min_ms=100, initial_delay_s=0.1)
SESSION_MS, REBALANCE_MS = 1_500, 2_000
GROUPS, MEMBERS, PARTITIONS, TOPIC = ("g1", "g2"), 3, 3, "t"
PATIENCE_S = 3.0
"""After which a client gives a request up and closes its connection."""
Place = tuple[str, int]
"""Group, and partition of TOPIC."""


class KnownTopics(ClusterView):
    """The view of a cluster whose topics never change; nothing else is asked of it here."""

    def __init__(self) -> None:
        self.caught_up = True
        self._state = ClusterState()
        for command in (
            RegisterNode("n1", "i", "h", 1),
            CreateTopic(OFFSETS, "01" * 16, ((GROUP, ("n1",)),), {}),
            CreateTopic(TOPIC, "07" * 16, ((0, ("n1",)),) * PARTITIONS, {}),
        ):
            self._state.apply(encode(command))

    @property
    def state(self) -> ClusterState:
        return self._state


class CoordinatingNode:
    """The coordinators of one boot of a simulated node, and as much around them as the calls of groups look at."""

    def __init__(self, world: GroupWorld, node: SimulatedNode) -> None:
        self.node, self.boot = node, node.boot
        clock = BootClock(world.clock, node.later)
        self.cluster = KnownTopics()
        shards = GroupShards(SETTINGS, clock, lambda: f"{world.rng.getrandbits(64):x}")
        self.groups = Coordinators(shards, self.cluster, node.host.replicas)
        me: Any = self  # the rights; it also stands for the parts that no call here uses
        offsets = OffsetApi(self.cluster, me, me, self.groups, me, clock.wall_ms, Turns(clock))
        self._owners = GroupApi(me, self.groups, Turns(clock)), offsets

    def call(self, method: Any, body: dict[str, Any], version: int, caller: Caller) -> Any:
        return bound(method, self._owners)(body, version, caller)

    @property
    def up(self) -> bool:
        return self.node.up and self.node.boot == self.boot

    def may(self, *_what: object) -> bool:
        """In an open cluster everybody has every right."""
        return True


class CoordinatorClient:
    """Asks one thing at a time, and gives up after a while."""

    def __init__(self, world: GroupWorld, group: str, name: str) -> None:
        self.world, self.group, self.name = world, group, name
        self._caller = Caller(cast(KafkaConnection, None), name, f"/{name}")
        self._serial = 0

    def ask(self, call: Any, version: int, body: dict[str, Any], told: Callable[[dict[str, Any]], None]) -> None:
        """Send a request to somebody who believes to coordinate; `told` hears the answer, or {} when there is none."""
        self._serial += 1
        serial, world = self._serial, self.world
        if world.clock.now > world.seconds:
            return
        coordinators = world.who_coordinates()
        world.clock.later(PATIENCE_S, lambda: self._told(serial, told, {}))
        if not coordinators:
            world.clock.later(0.1, lambda: self._told(serial, told, {}))
            return
        chosen = world.rng.choice(coordinators)

        def deliver() -> None:
            if chosen.up and serial == self._serial:
                self.delivered(body)
                outcome = chosen.call(call, {"group_id": self.group, **body}, version, self._caller)
                if isinstance(outcome, Deferred):
                    outcome.addCallback(answered)
                else:
                    answered(outcome)

        def answered(answer: dict[str, Any]) -> None:
            self.answered(body, answer)
            world.clock.later(world.network_delay(), lambda: self._told(serial, told, answer) if chosen.up else None)

        world.clock.later(world.network_delay(), deliver)

    def _told(self, serial: int, told: Callable[[dict[str, Any]], None], answer: dict[str, Any]) -> None:
        if serial == self._serial:
            self._serial += 1
            told(answer)

    def delivered(self, body: dict[str, Any]) -> None:
        """The request is at the coordinator now."""

    def answered(self, body: dict[str, Any], answer: dict[str, Any]) -> None:
        """The coordinator answers now, whether or not that ever arrives."""


class Onlooker(CoordinatorClient):
    """Reads offsets and compares them with what was answered before it asked."""

    def start(self) -> None:
        self.before: dict[Place, int] = {}
        topics = [{"name": TOPIC, "partition_indexes": list(range(PARTITIONS))}]
        self.ask(OffsetApi.offset_fetch, 7, {"topics": topics}, self._again)

    def _again(self, _answer: dict[str, Any]) -> None:
        self.world.clock.later(self.world.rng.expovariate(20.0), self.start)

    def delivered(self, body: dict[str, Any]) -> None:
        self.before = dict(self.world.promised)

    def answered(self, body: dict[str, Any], answer: dict[str, Any]) -> None:
        if answer["error_code"]:
            return
        self.world.fetches += 1
        for row in answer["topics"][0]["partitions"]:
            place = (self.group, row["partition_index"])
            if row["committed_offset"] < self.before.get(place, -1):
                self.world.blame(
                    f"OffsetFetch of {place}: {row['committed_offset']} after {self.before[place]} was answered"
                )
            if row["committed_offset"] >= 0:  # what was read once is committed, whoever was told so
                self.world.promise(place, row["committed_offset"])


class GroupClient(CoordinatorClient):
    """A consumer: joins, syncs, commits growing offsets, leaves, sleeps.
    A static one is restarted instead of leaving."""

    instance: str | None = None

    def start(self) -> None:
        self.member_id, self.generation = "", -1
        self.owned: list[int] = []
        self._join()

    def _soon(self, call: Callable[[], None]) -> None:
        self.world.clock.later(self.world.rng.expovariate(20.0), call)

    def _join(self) -> None:
        self.generation, self.owned = -1, []
        body = {
            "member_id": self.member_id,
            "group_instance_id": self.instance,
            "session_timeout_ms": SESSION_MS,
            "rebalance_timeout_ms": REBALANCE_MS,
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": b""}],
        }
        self.ask(GroupApi.join_group, 5, body, self._joined)

    def _joined(self, answer: dict[str, Any]) -> None:
        code = answer.get("error_code", -1)
        if code == errors.MEMBER_ID_REQUIRED or not code:
            self.member_id = answer["member_id"]
        if code:
            self._refused(code)
            return
        self.generation = answer["generation_id"]
        ids = sorted(row["member_id"] for row in answer["members"])
        rows = [
            {"member_id": name, "assignment": bytes(p for p in range(PARTITIONS) if ids[p % len(ids)] == name)}
            for name in ids
        ]
        body = {**self._own(), "assignments": rows}
        self.ask(GroupApi.sync_group, 3, body, self._synced)

    def _refused(self, code: int) -> None:
        if code in (errors.UNKNOWN_MEMBER_ID, errors.FENCED_INSTANCE_ID):
            self.member_id = ""
        self._soon(self._join)

    def _synced(self, answer: dict[str, Any]) -> None:
        if answer.get("error_code", -1):
            self._refused(answer.get("error_code", -1))
            return
        self.owned = list(answer["assignment"])
        self.world.told_to_read(self.group, self.generation, self.name, self.owned)
        self._soon(self._live)

    def _live(self) -> None:
        dice = self.world.rng.random()
        if dice < 0.02 and self.instance is not None:
            self._soon(self.start)
        elif dice < 0.02:
            self.ask(GroupApi.leave_group, 1, {"member_id": self.member_id}, lambda _answer: self._soon(self.start))
        elif dice < 0.04:
            self.world.clock.later(self.world.rng.uniform(0.5, 4.0), self._live)
        elif dice < 0.5 and self.owned:
            self._commit(self.world.rng.choice(self.owned))
        else:
            self.ask(GroupApi.heartbeat, 3, self._own(), lambda answer: self._heard(answer.get("error_code", -1)))

    def _own(self) -> dict[str, Any]:
        return {"member_id": self.member_id, "group_instance_id": self.instance, "generation_id": self.generation}

    def _commit(self, replica: int) -> None:
        self.world.serial += 1
        row = {
            "partition_index": replica,
            "committed_offset": self.world.serial,
            "committed_metadata": f"{self.generation}",
        }
        body = {
            "member_id": self.member_id,
            "group_instance_id": self.instance,
            "generation_id_or_member_epoch": self.generation,
            "topics": [{"name": TOPIC, "partitions": [row]}],
        }
        self.ask(OffsetApi.offset_commit, 7, body, lambda answer: self._heard(_code_of(answer)))

    def _heard(self, code: int) -> None:
        again = (-1, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR)
        if code == 0 or code in again:
            self._soon(self._live)
        else:
            self._refused(code)

    def answered(self, body: dict[str, Any], answer: dict[str, Any]) -> None:
        if "topics" in body and not _code_of(answer):
            row = body["topics"][0]["partitions"][0]
            place = (self.group, row["partition_index"])
            self.world.promise(place, row["committed_offset"])
            self.world.commits += 1


def _code_of(answer: dict[str, Any]) -> int:
    return int(answer["topics"][0]["partitions"][0]["error_code"]) if answer else -1


class GroupWorld(World):
    """A cluster whose one partition holds groups, and their clients."""

    place = TopicPartition(OFFSETS, 0)

    def __init__(self, seed: int, **more: Any) -> None:
        super().__init__(seed, **more)
        self.promised: dict[Place, int] = {}
        """The highest offset that somebody was told, as committed now or before."""
        self.serial = 0
        """What a member commits next: nobody commits the same twice."""
        self.commits = self.fetches = 0
        self._readers: dict[tuple[str, int, int], str] = {}
        """(group, generation, partition) → who was told to read it."""
        self.coordinators: dict[str, CoordinatingNode] = {}
        self.clock.later(0.0, self._coordinate)
        Sleeping(self, self.rng.choice([0.0, 1.5, 3.0]), self.rng)

    def promise(self, place: Place, offset: int) -> None:
        """Somebody was told this offset. From now on nobody may be told a lower one."""
        self.promised[place] = max(self.promised.get(place, -1), offset)

    def who_coordinates(self) -> list[CoordinatingNode]:
        """Nodes that believe to, deposed ones too."""
        return [c for c in self.coordinators.values() if c.up and c.groups.shards()]

    def network_delay(self) -> float:
        """Between a client and a node."""
        return self.rng.expovariate(1 / self.delay)

    def told_to_read(self, group: str, generation: int, name: str, partitions: list[int]) -> None:
        """A client believes that it reads these now. A static member is the same one after its restart."""
        for replica in partitions:
            reader = self._readers.setdefault((group, generation, replica), name)
            if reader != name:
                self.blame(f"{group}, generation {generation}: {reader} and {name} both read {replica}")

    def _publish(self) -> None:
        """In place of records: everybody begins."""
        for group in GROUPS:
            for number in range(MEMBERS):
                member = GroupClient(self, group, f"c{number}")
                member.instance = "i" if number == 0 else None
                member.start()
            Onlooker(self, group, "onlooker").start()

    def _coordinate(self) -> None:
        self.clock.later(TICK, self._coordinate)
        for name, node in self.nodes.items():
            if not node.up or node.replica is None:
                continue
            known = self.coordinators.get(name)
            if known is None or known.boot != node.boot:
                known = self.coordinators[name] = CoordinatingNode(self, node)
            known.groups.tick()

    # ── the end ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _check_end(self) -> None:
        super()._check_end()
        self._check_commits()
        partitions = {name: node.replica for name, node in self.nodes.items() if node.replica is not None}
        live = [shard for c in self.coordinators.values() if c.up for shard in c.groups.shards()]
        wrong = disagreement(partitions, live)
        if wrong:
            self._fail(wrong)

    def _check_commits(self) -> None:
        """Of each place: generations never fall, and offsets grow within one; nothing that was answered is missing."""
        newest: dict[Place, tuple[int, int]] = {}
        chunk = batches_from(next(iter(self.nodes.values())).replica.log, 0)
        for at, header in walk(chunk):
            for record in [] if header.is_control else read_records(chunk, at):
                key = formats.read_key(bytes(record.key or b""))
                if isinstance(key, formats.OffsetKey) and record.value is not None:
                    row = formats.read_offset(bytes(record.value))
                    place, this = (key.group, key.partition), (int(row.metadata), row.offset)
                    if this <= newest.get(place, (-1, -1)):
                        self._fail(f"{place}: commit {this} (generation, offset) behind {newest[place]}")
                    newest[place] = this
        for place, offset in self.promised.items():
            if newest.get(place, (-1, -1))[1] < offset:
                self._fail(f"{place}: {offset} was answered, the log ends with {newest.get(place)}")


def disagreement(partitions: dict[str, Replica], live: Iterable[GroupShard]) -> str:
    """What replicas (by their nodes' names) and a live coordinator of the same groups do not agree
    upon, if anything."""
    images = {name: image(loaded(replica)) for name, replica in partitions.items()}
    first = next(iter(images.values()))
    for name, found in images.items():
        if found != first:
            return f"{name} loads other groups than the others do: {found} and {first}"
    for shard in live:
        now = {name: group.offsets for name, group in shard.groups.items() if not group.offsets.in_flight}
        told = {name: first[name][0] for name in now if name in first}
        if {name: offsets for name, offsets in now.items() if offsets} != {n: o for n, o in told.items() if o}:
            return f"the coordinator has {now}, its log says {told}"
    return ""


def loaded(replica: Replica) -> GroupShard:
    """A replica's groups out of its own log."""
    shard = GroupShard(
        GroupShards(SETTINGS, BootClock(SimulatedClock(), lambda _delay, _call: None), lambda: ""), 0, replica
    )
    while not shard.loaded:
        shard.load(1 << 20)
    return shard


def image(shard: GroupShard) -> dict[str, Any]:
    """What must be the same in every replica of it."""
    return {
        name: (group.offsets, group.generation, [(m.member_id, _assigned(m)) for m in group.roster])
        for name, group in shard.groups.items()
    }


def _assigned(member: Any) -> Any:
    """What a member reads, and since when if its coordinator assigns."""
    return (member.epoch, member.assigned) if isinstance(member, AssignedMember) else member.assignment


def run(seed: int, seconds: float = 8.0, **more: Any) -> GroupWorld:
    """Run a seed. :raises SimulationFailed: an invariant broke."""
    world = GroupWorld(seed, seconds=seconds, **more)
    world.run()
    return world
