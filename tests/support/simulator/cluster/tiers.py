"""Clusters with tiered storage, and the tier rules that are checked in them.

- When an object arrives: it is valid and committed, equals what other objects and the replicas have,
  and never replaces other content.
- When a replica deletes local files: the bucket has everything from the log start up to the local start.
- When an object is deleted: a majority of the logs durably begins after it, or its topic is deleted.

Clients read all records through the bucket, and the usual checker compares them with what was acknowledged.
"""

import random
from collections import Counter, defaultdict
from contextlib import contextmanager
from dataclasses import replace
from unittest import mock

from nebula.broker.tiers import lease
from nebula.client.core.administration.admin import BROKER
from nebula.cluster.config_edits import GRACE_PERIOD
from nebula.raft.leader import agreed
from nebula.records.batch import walk
from nebula.records.history import batch_fingerprint
from nebula.records.tier_objects import ObjectName, TierObject, contiguous
from nebula.testing.storm import operations
from tests.support.simulator.cluster.bucket import FAULTS, URL, SimulatedBucket
from tests.support.simulator.cluster.operator import Operator
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.world import WholeWorld

TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "0", "segment.bytes": "1024"}


class WithTiers:
    """A mixin for simulated clusters, whose nodes then share a bucket."""

    def add_bucket(self) -> None:
        self.bucket = SimulatedBucket(self.clock, random.Random(f"{self.seed} bucket"))
        self.bucket.on_put, self.bucket.on_delete = self._check_put, self._check_delete
        self.tier_rules = True
        """False while a test does to the bucket what no node would."""
        self.seen = Counter()
        """How often the run has met each situation that the rules are about."""
        self._groups = {}
        """The Raft group of each partition, by the folder of its objects."""
        self._starts = defaultdict(dict)
        """For each group, the durable log start of each voter."""
        self._agreed_starts = Counter()
        self._positions = {}
        self._batches = {}
        self._uploads = {}
        for member in self.members.values():
            member.settings = replace(member.settings, tier=URL, tier_keys_file="keys")
            member.machine.buckets[URL] = self.bucket

    @contextmanager
    def running(self):
        """A lease expires at once, so that restarts do not end the deletions of a short run."""
        with mock.patch.object(lease, "LEASE_S", 0.0), super().running():
            yield

    def _folders(self, node):
        state = node.view.state
        for topic_id in state.tiered & state.topics.by_id.keys():
            for index, placement in enumerate(state.topics.by_id[topic_id].partitions):
                folder = f"tiers/{node.identity.cluster}/{topic_id}/{index}"
                self._groups[folder] = placement.group
                if placement.group in node.replicas.groups:
                    yield folder, node.replicas.groups[placement.group]

    def _check(self, member, process) -> None:
        super()._check(member, process)
        node = member.node
        if node is None or not self.tier_rules:
            return
        if not node.view.caught_up:  # it replicates partitions that its metadata does not have yet
            for group in node.replicas.groups.keys() & self._groups.values():
                self._record_start(node, node.replicas.groups[group])
        for folder, replica in self._folders(node):
            self._record_start(node, replica)
            outline = replica._log.outline
            if outline.start.tiered and self._positions.get((member.name, folder)) != outline.start.position:
                self._positions[member.name, folder] = outline.start.position
                self._check_local_start(member, folder, replica)

    def _record_start(self, node, replica) -> None:
        outline, starts = replica._log.outline, self._starts[replica.group]  # without a refresh
        starts[node.identity.me] = outline.log_start
        if voters := outline.configs[-1][1]:
            start = agreed([starts.get(voter, 0) for voter in voters])
            self._agreed_starts[replica.group] = max(self._agreed_starts[replica.group], start)

    def _check_local_start(self, member, folder, replica) -> None:
        self.seen["local deletions"] += 1
        start = max(replica.log_start, *self._starts[replica.group].values())
        names = (ObjectName.parse(name.rpartition("/")[2]) for name in self.bucket.names(folder))
        covered = max((name.end for name in contiguous(names, start)), default=start)
        if covered < replica.log.start().offset and not self._invariants[replica.group].deleted:
            self.fail(f"tier rule 3: {member.name} has deleted offset {covered} of {replica.name}, which no object has")

    def _check_put(self, path: str) -> None:
        folder, _, text = path.rpartition("/")
        if not self.tier_rules or folder not in self._groups:
            return
        content = TierObject(ObjectName.parse(text), self.bucket.objects[path])
        group = self._groups[folder]
        self.seen["uploads"] += 1
        self.seen["aborted transactions"] += len(content.between(0, content.name.end))
        if self._uploads.setdefault(path, bytes(content.batches)) != content.batches:
            self.fail(f"tier rule 2: {path} was replaced by other batches")
        replicas = [m.node.replicas.groups.get(group) for m in self.members.values() if m.node is not None]
        if content.name.end > self._invariants[group]._committed.offset:
            self.fail(f"tier rule 1: {path} has records that are not committed")
        for _, header in walk(content.batches):
            self.seen["overlaps"] += (folder, header.base_offset) in self._batches
            known = self._batches.setdefault((folder, header.base_offset), header)
            if known != header and batch_fingerprint(known) and batch_fingerprint(header):
                self.fail(f"tier rule 2: {path} contradicts another object at offset {header.base_offset}")
            terms = {
                r._log.term_at(header.base_offset)
                for r in replicas
                if r and min(r._raft.commit, r._log.end()).offset >= header.end_offset
            }
            if terms - {header.leader_epoch}:
                self.fail(f"tier rule 1: {path} has a batch of another term at offset {header.base_offset}")

    def _is_unneeded(self, folder: str) -> bool:
        """Whether the topic is deleted, or is compacted since tiered storage was switched off."""
        states = (member.node.view.state for member in self.members.values() if member.node is not None)
        is_purged = any(folder.split("/")[2] in state.tier_purges for state in states)
        return is_purged or self._invariants[self._groups[folder]].deleted

    def _check_delete(self, path: str) -> None:
        folder, _, text = path.rpartition("/")
        if self.tier_rules and folder in self._groups:
            self.seen["deletions"] += 1
            group = self._groups[folder]
            if ObjectName.parse(text).end > self._agreed_starts[group] and not self._is_unneeded(folder):
                self.fail(f"tier rule 4: {path} is deleted, and the logs begin at {self._starts[group]}")

    def acknowledged(self, topic, partition, value) -> None:
        if any(value in data for data in self.bucket.objects.values()):
            self.acks += 1  # the replicas may have deleted it already
        else:
            super().acknowledged(topic, partition, value)


class TieredScene(WithTiers, Scene):
    def __init__(self, seed: int = 1, size: int = 3) -> None:
        super().__init__(seed, size)
        self.add_bucket()

    def heal(self) -> None:
        self.bucket.fault = ""
        super().heal()


async def set_grace(admin, seconds: float) -> None:
    """Set the cluster's grace period."""
    changes = {GRACE_PERIOD.name: str(round(seconds * 1000))}
    await admin._ask(lambda deadline: admin._core.admin.alter_configs("", changes, deadline, BROKER), None)


async def change_tiering(cluster, dice) -> None:
    """Change a topic's retention, or pause its uploads. Only the kept topic keeps all of its records."""
    topic = dice.choice(cluster.topics.live())
    usual = {"remote.storage.enable": "true", "remote.log.copy.disable": "false", "local.retention.bytes": "0"}
    changes = dice.choice([{}, {"nebula.tier.upload.ms": "300"}, {"segment.bytes": "5000"}])
    if dice.random() < 0.2:
        changes = {"remote.log.copy.disable": "true", "local.retention.bytes": "-2"}
    elif not topic.kept and dice.random() < 0.6:
        off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true", "retention.bytes": "-1"}
        changes = dice.choice([{"retention.bytes": "6000"}, {"retention.ms": "3000"}, off])
    if not topic.recorded.compacted:
        topic.configure(changes)
        with cluster.timeline.doing("configure", f"{topic.name} {changes}", topic):
            await cluster.admin.alter_topic_configs(topic.name, usual | changes)


class TierOperator(Operator):
    """Every topic that this operator creates is tiered, unless it is compacted."""

    operations = {
        change_tiering if kind is operations.configure else kind: weight
        for kind, weight in operations.OPERATIONS.items()
    }

    def __init__(self, cluster, name) -> None:
        super().__init__(cluster, name)
        create_topic = self.client.create_topic
        self._has_set_grace = False

        async def create_tiered(name, partitions, replicas, configs=None):
            if not self._has_set_grace:  # the default would outlast the world
                await set_grace(self.client, cluster.seed % 2)
                self._has_set_grace = True
            configs = configs or {}
            is_compacted = "compact" in configs.get("cleanup.policy", "")
            tiered = configs | TIERED | {"remote.log.copy.disable": "false"}
            return await create_topic(name, partitions, replicas, configs if is_compacted else tiered)

        self.client.create_topic = create_tiered


class TieredWorld(WithTiers, WholeWorld):
    """A whole world whose bucket fails too."""

    operator_kind = TierOperator

    def __init__(self, seed: int, seconds: float = 8.0, **kinds) -> None:
        super().__init__(seed, seconds, **kinds)
        self.add_bucket()

    def _begin_users(self) -> None:
        super()._begin_users()
        self._change_store()

    def _change_store(self) -> None:
        bucket, rng = self.bucket, self.bucket.rng
        bucket.fault = rng.choice(FAULTS[:-1]) if rng.random() < 0.5 and self.clock.now < self.end else ""
        bucket.share = rng.choice([0.3, 1.0])
        self.note(f"the store {bucket.fault or 'works'}")
        if self.clock.now < self.end:
            self.clock.later(min(rng.uniform(0.3, 3.0), self.end - self.clock.now + 0.01), self._change_store)

    def judge(self) -> None:
        self.run_for(4.0)  # so that nearly everything is read from the bucket
        for topic in filter(lambda each: each.recorded.retained, self.topics.live()):
            for partition in range(topic.widest):
                for group in topic.recorded.part(partition).groups:
                    # Records may expire before a group's first commit, and switching off spares nothing for groups.
                    group.over = True
        super().judge()
