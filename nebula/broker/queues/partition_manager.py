"""LedSharePartitions: the partitions that this node leads, as share groups read them."""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import islice
from typing import NamedTuple

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import allocate_queue_limits, allocate_tenant_tickets, request_queue_demand
from nebula.broker.coordinators.share_states import DEAD_LETTERS, REPLACED, ShareStates
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.process.turns import SlicedQueue, Turns
from nebula.broker.queues.allocators import ShareAllocators
from nebula.broker.queues.excerpts import ShareExcerpts
from nebula.broker.queues.fair_queue import FairQueue
from nebula.broker.queues.key_reader import KeyReader
from nebula.broker.queues.led_partition import RESET_OR_DELETED, LedSharePartition, WriteDeadLetters
from nebula.broker.queues.limiter import ShareLimiter
from nebula.broker.queues.waiting import ShareQueue
from nebula.broker.replicas.replica import Replica
from nebula.cluster.group_configs import RESET, in_effect, share_settings
from nebula.cluster.shares import ShareSettings
from nebula.cluster.shares.acknowledgements import ShareOutcome
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.volatile import VolatileState
from nebula.levels import ELEVENTH
from nebula.wire import errors
from nebula.wire.queue_restrictions import IS_LIMITED, IS_PAUSED, LACKS_SLOTS, QueueRestrictions

LOCK_CHECK_INTERVAL_S = 0.25
"""Seconds between checks for expired acquisition locks and pauses, and between the reports of limiters."""
STALL_S = 1.0
"""Seconds between two ticks from which this node has stood still."""
MAX_IDLE_COUNTS = 10_000
"""The pairs of an idle group and a topic whose counts of jobs given up are kept."""
MAX_REPORTED_LIMITS = 10
"""The partitions of one group for which a reached limit is described."""
LASTING_LIMIT_S = 60.0
"""Seconds after which a reached bound of a fair queue is a health problem."""
UNWRITABLE_AFTER_S = 15.0
"""Seconds for which all writes of a state must have failed before that is reported. An election takes less."""
UNWRITABLE_REPORTED_S = 60.0
"""Seconds for which a failed write is remembered if no other write follows it."""


class FailedWrites(NamedTuple):
    """The writes of a partition's state since the last successful one."""

    replica: Replica
    first_at: float
    last_at: float
    code: int
    """The error code of the last failed write."""


class GroupTopic(NamedTuple):
    """A share group, and a topic that it reads."""

    group: str
    topic_id: str


class CachedSettings(NamedTuple):
    """A group's settings, and the configs that they were parsed from.
    The cluster's state replaces configs, and never changes them."""

    own: Mapping[str, str] | None
    cluster: Mapping[str, str]
    settings: ShareSettings
    circumstances: tuple[bool, bool]
    """The result of `LedSharePartitions._circumstances`, on which the settings depend too."""


class LedSharePartitions:
    """Loads share partitions on demand, evicts idle ones, and reports on them. Kafka calls this SharePartitionManager.

    `tick` must be called every few tens of milliseconds.
    """

    def __init__(
        self,
        states: ShareStates,
        cluster: ClusterView,
        clock: DatedClock,
        turns: Turns,
        write_dead_letters: WriteDeadLetters,
        memory: MemoryLimits,
        calls: PeerCalls,
    ) -> None:
        self._calls = calls
        self._allocators = ShareAllocators(states, cluster, calls, self.now)
        self._memory = memory
        self._key_reader = KeyReader(clock, memory.job_keys)
        self.states = states
        self._write_dead_letters = write_dead_letters
        self._cluster = cluster
        self._clock = clock
        self._turns = turns
        self._queues: dict[str, ShareQueue] = {}
        self._settings: dict[str, CachedSettings] = {}
        """The settings of the groups that have a queue. Each request needs them several times."""
        self._led: dict[ShareKey, LedSharePartition] = {}
        self._by_group: dict[str, dict[ShareKey, LedSharePartition]] = {}
        """The partitions of `_led`, by their groups."""
        self._checks = SlicedQueue(clock)
        self._has_evicted = False
        """Whether the check in progress has dropped a partition."""
        self._outcomes: dict[GroupTopic, Counter[ShareOutcome]] = {}
        """Counts of record outcomes per group and topic, since this node began to lead their partitions."""
        self._given_up_earlier: dict[GroupTopic, int] = {}
        """The jobs given up by groups whose outcomes were dropped when they became idle, the oldest first."""
        self._failed_writes: dict[ShareKey, FailedWrites] = {}
        """The failed writes of each partition's state. They outlast its `LedSharePartition`, which some errors end."""
        self.is_stopping = False
        """Whether the node is closing its connections. That is no fault of their members, which keep their locks."""
        self._next_check_at = self._ticked_at = 0.0
        states.on_notice = self._handle_notice

    def serve_peers(self) -> None:
        self.states.serve_peers()
        self._allocators.serve_peers()
        request_queue_demand.serve(self._calls, self._report_demand)

    def now(self) -> float:
        """Seconds on a monotonic clock."""
        return self._clock.seconds()

    def settings(self, group: str) -> ShareSettings:
        """A group's current settings."""
        state, cached = self._cluster.state, self._settings.get(group)
        own = state.group_configs.get(group)
        if cached is None or cached.own is not own or cached.cluster is not state.cluster_configs:
            settings = share_settings(group, self._configs(group), self._clock.wall_ms())
            has_level, needs_keys = circumstances = self._circumstances(group)
            settings = settings._replace(may_position=has_level and settings.restrictions.is_fair)
            if needs_keys:  # the keys take turns until their positions are gone
                settings = settings._replace(
                    restrictions=settings.restrictions._replace(is_fair=True), is_restricted=True
                )
            cached = CachedSettings(own, state.cluster_configs, settings, circumstances)
            if group in self._queues:
                self._settings[group] = cached
                self._restrict(group, cached.settings)
        return cached.settings

    def _circumstances(self, group: str) -> tuple[bool, bool]:
        """Whether the cluster's level allows positions, and whether a partition of the group depends on them."""
        machines = (led.machine for led in self._partitions_of(group) if not led.end_code)
        return self._cluster.finalized(ELEVENTH), any(each is not None and each.keys.is_in_use for each in machines)

    def _review_settings(self, group: str) -> ShareSettings:
        if group in self._settings and self._settings[group].circumstances != self._circumstances(group):
            del self._settings[group]
        return self.settings(group)

    def _restrict(self, group: str, settings: ShareSettings) -> None:
        """Create, update or remove the objects that limit a group's queue, and let its keys take turns."""
        queue, limits = self._queues[group], QueueRestrictions() if self.is_stopping else settings.restrictions
        if queue.fair is not None and not (limits.is_fair and queue.fair.suits(settings)):
            queue.fair.close()
            queue.fair = None
        if limits.is_fair:
            queue.fair = queue.fair or FairQueue(queue.waiting, self._key_reader, self._turns, settings)
            ask_for_tickets = partial(self._allocators.ask, allocate_tenant_tickets, group)
            queue.fair.set_limit(limits.max_running_jobs_per_key, ask_for_tickets)
        if limits.has_total_limit:
            if queue.limiter is None:
                partitions = [led for led in self._partitions_of(group) if not led.end_code]
                ask = partial(self._allocators.ask, allocate_queue_limits, group)
                queue.limiter = ShareLimiter(queue, partitions, ask, self._turns)
            queue.limiter.limits = limits
        elif queue.limiter is not None:
            queue.limiter.close()
            queue.limiter = None

    def _partitions_of(self, group: str) -> list[LedSharePartition]:
        return list(self._by_group.get(group, {}).values())

    def limiter(self, group: str) -> ShareLimiter | None:
        """The limiter of a group's queue; None if it has no limits."""
        return self._queues[group].limiter if group in self._queues else None

    def _report_demand(self, group: str) -> None:
        if (limiter := self.limiter(group)) is not None:
            limiter.report_now()
        if group in self._queues and (fair := self._queues[group].fair) is not None and fair.limiter is not None:
            fair.limiter.report_now()

    def restriction_flags(self, group: str) -> int:
        """The field `restrictions` of a response to one of the group's members."""
        restrictions, limiter = self.settings(group).restrictions, self.limiter(group)
        lacks_slots = bool(restrictions.max_running_jobs_per_key) or (limiter is not None and limiter.grant.lacks_slots)
        return IS_PAUSED * restrictions.paused | IS_LIMITED * restrictions.is_limited | LACKS_SLOTS * lacks_slots

    def queue(self, group: str) -> ShareQueue:
        """A group's partitions with records, and its waiting members.
        It is dropped when it has neither partitions nor members."""
        if group not in self._queues:
            self._queues[group] = ShareQueue(self._turns.soon, self.states.write, self._clock)
            self._queues[group].review_settings = partial(self._review_settings, group)
        return self._queues[group]

    def has_start(self, group: str) -> bool:
        """Whether the group's start offset is configured."""
        return RESET.name in self._configs(group)

    def _configs(self, group: str) -> Mapping[str, str]:
        return in_effect(self._cluster.state.group_configs.get(group, {}), self._cluster.state.cluster_configs)

    def get(self, key: ShareKey, replica: Replica) -> LedSharePartition:
        """The partition for a group that reads it. `replica` leads it here."""
        led = self._led.get(key)
        if led is None or not led.alive or led.replica is not replica or (led.used_at < 0 and led.is_quiescent):
            if led is not None:
                led.end(errors.NOT_LEADER_OR_FOLLOWER)
            outcomes = self._outcomes.setdefault(GroupTopic(key.group, key.topic_id), Counter())
            is_same_leader = led is not None and led.replica is replica and led.term == replica.first_led_term
            earlier = led if is_same_leader else None
            led = LedSharePartition(
                key,
                replica,
                self.states,
                self._clock,
                partial(self.settings, key.group),
                self._write_dead_letters,
                outcomes,
                partial(self._cluster.wait_for_controller, patient=True),
                self.queue(key.group),
                VolatileState() if earlier is None else earlier.volatile,
                partial(self._note_write, key, replica),
                ShareExcerpts(self._memory.indexed_batches),
            )
            self._led[key] = self._by_group.setdefault(key.group, {})[key] = led
        led.used_at = led.volatile.last_used_at = self._clock.seconds()
        return led

    def _note_write(self, key: ShareKey, replica: Replica, code: int) -> None:
        earlier = self._failed_writes.pop(key, None)
        if code and code not in RESET_OR_DELETED:
            now = self._clock.seconds()
            self._failed_writes[key] = FailedWrites(replica, earlier.first_at if earlier else now, now, code)

    def _handle_notice(self, kind: str, key: ShareKey, replica: Replica) -> None:
        """Act on a notice from the coordinator of a partition's state."""
        led = self._led.get(key)
        if led is not None and led.alive:
            if kind == REPLACED:
                led.probe_state_epoch()
        elif kind == DEAD_LETTERS and self.settings(key.group).dead_letter_topic:
            self.get(key, replica)

    def known(self, key: ShareKey) -> LedSharePartition | None:
        """The partition, if some member has asked for it here."""
        return self._led.get(key)

    def keep_locks(self) -> None:
        """Keep the members' locks from now on, because the node is about to close their connections."""
        self.is_stopping = True
        for group in self._queues:
            self._restrict(group, ShareSettings())

    def release(self, group: str, member: str) -> None:
        """Release the records of a member whose session has ended."""
        if not self.is_stopping:
            for led in self._partitions_of(group):
                led.release(member)

    def disown(self, group: str, member: str) -> None:
        """Let a worker that has opened a new session keep only the jobs that it reclaims."""
        for led in self._partitions_of(group):
            led.disown(member)

    def forget(self, group: str) -> None:
        """Mark the group's partitions as unused, so that changes made meanwhile apply to its next member."""
        for led in self._partitions_of(group):
            led.used_at = float("-inf")

    def tick(self) -> None:
        """Run the timers, and drop partitions that this node no longer leads."""
        self.states.tick()
        now = self._clock.seconds()
        if now - self._ticked_at >= STALL_S:
            for led in self._led.values():
                led.resume_after_stall(now, now - self._ticked_at)
        self._ticked_at = now
        if now >= self._next_check_at and not self._checks:
            self._next_check_at = now + LOCK_CHECK_INTERVAL_S
            self._checks.visit(list(self._led), self._check_partition, self._finish_check)

    def _check_partition(self, key: ShareKey) -> None:
        led, now = self._led[key], self._clock.seconds()
        if led.alive and not (led.is_idle(now) and led.is_quiescent):
            led.tick(now)
            return
        led.end(errors.NOT_LEADER_OR_FOLLOWER)
        del self._led[key], self._by_group[key.group][key]
        if not self._by_group[key.group]:
            del self._by_group[key.group]
        self._has_evicted = True

    def _finish_check(self) -> None:
        now = self._clock.seconds()
        self._failed_writes = {
            key: failed
            for key, failed in self._failed_writes.items()
            if failed.replica.leads and now - failed.last_at < UNWRITABLE_REPORTED_S
        }
        self._tick_queues()
        if self._has_evicted:
            self._has_evicted = False
            self._drop_unused_outcomes()

    def _tick_queues(self) -> None:
        """Drop the unused queues, end the pauses that are over, and renew the grants of limited queues."""
        for group, queue in list(self._queues.items()):
            if group not in self._by_group and not queue.waiting and not (queue.fair and queue.fair.turns.running):
                self._restrict(group, ShareSettings())
                self._settings.pop(group, None)
                del self._queues[group]
                continue
            until_ms = self._review_settings(group).restrictions.paused_until_ms
            if until_ms is not None and until_ms <= self._clock.wall_ms():
                del self._settings[group]
            queue.offer_withheld()
            if queue.limiter is not None:
                queue.limiter.tick()
            if queue.fair is not None:
                queue.fair.tick(self._clock.seconds())
        self._allocators.drop_unused()

    def _drop_unused_outcomes(self) -> None:
        """Drop the counters of groups that no longer read a topic here, except for their jobs given up."""
        in_use = {GroupTopic(key.group, key.topic_id) for key in self._led}
        for each in self._outcomes.keys() - in_use:
            if count := self.given_up(*each):
                self._given_up_earlier[each] = count
            del self._outcomes[each]
        while len(self._given_up_earlier) > MAX_IDLE_COUNTS:
            del self._given_up_earlier[next(iter(self._given_up_earlier))]

    def given_up(self, group: str, topic_id: str) -> int:
        """The jobs that a group has given up in partitions that this node has led since it started."""
        key = GroupTopic(group, topic_id)
        return self._given_up_earlier.get(key, 0) + self._outcomes.get(key, Counter())[ShareOutcome.GIVEN_UP]

    def reached_limits(self, group: str) -> list[str]:
        """Describe the limits that hold back a group's jobs."""
        found = (led.reached_limit() for led in self._partitions_of(group) if led.alive)
        return list(islice(filter(None, found), MAX_REPORTED_LIMITS))

    def lasting_limits(self) -> list[tuple[str, str]]:
        """Each group in which a bound has kept keys from their turns for long, with a description of the first."""
        before = self._clock.seconds() - LASTING_LIMIT_S
        found = {group: queue.fair.lasting_limits(before) for group, queue in self._queues.items() if queue.fair}
        return [(group, texts[0]) for group, texts in found.items() if texts]

    def blocked_dead_letters(self) -> list[LedSharePartition]:
        """The partitions whose next dead letter cannot be written."""
        return [led for led in self._led.values() if led.dead_letter_error and led.alive]

    def unwritable_states(self) -> list[tuple[str, FailedWrites]]:
        """The group and the failed writes of each partition whose state cannot be written."""
        return [
            (key.group, failed)
            for key, failed in self._failed_writes.items()
            if failed.last_at - failed.first_at >= UNWRITABLE_AFTER_S
        ]

    def refused_states(self) -> list[tuple[str, str]]:
        """Each group that this node refuses new states for lack of memory, with a description."""
        shards = self.states.shards()
        return [(group, shard.describe_refusal(group)) for shard in shards for group in shard.refused_groups()]

    def samples(self) -> Iterator[Sample]:
        """The metrics about share groups."""
        acquired = Counter[GroupTopic]()
        for key, led in self._led.items():
            acquired[GroupTopic(key.group, key.topic_id)] += (
                led.machine.acquired_count if led.machine is not None else 0
            )
        for each, counts in list(self._outcomes.items()):
            topic = self._cluster.topic(None, bytes.fromhex(each.topic_id))
            if topic is not None:
                yield "nebula_group_records_out", (each.group, topic.name), acquired[each]
                for outcome in ShareOutcome:
                    yield "nebula_group_records", (each.group, topic.name, outcome.value), counts[outcome]
