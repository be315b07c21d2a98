"""LedSharePartitions: the partitions that this node leads, as share groups read them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.led_share_partition import LedSharePartition, WriteLetters
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.replica import Replica
from nebula.cluster.group_configs import RESET, in_effect, share_settings
from nebula.cluster.shares import ShareSettings
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.spans import ShareOutcome
from nebula.wire import errors

LOOK_S = 0.25
"""Seconds between two looks at what members have had for too long."""
IDLE_S = 300.0
"""Seconds after which a partition is forgotten that no member asks for. Its state can be read again."""


class GroupTopic(NamedTuple):
    """A share group, and a topic that it reads."""

    group: str
    topic_id: str


class LedSharePartitions:
    """`tick` must be called every few tens of milliseconds."""

    def __init__(
        self, states: ShareStates, cluster: ClusterView, clock: DatedClock, write_letters: WriteLetters
    ) -> None:
        self.states = states
        self._write_letters = write_letters
        self._cluster = cluster
        self._clock = clock
        self._led: dict[ShareKey, LedSharePartition] = {}
        self._outcomes: dict[GroupTopic, Counter[ShareOutcome]] = {}
        """What happened to records since this node began to lead partitions of the topic for the group."""
        self._look_at = 0.0

    def now(self) -> float:
        """Seconds of a clock that only goes on."""
        return self._clock.seconds()

    def settings(self, group: str) -> ShareSettings:
        """A group's, as they are configured now."""
        return share_settings(self._configs(group))

    def has_start(self, group: str) -> bool:
        """Has somebody configured where the group begins?"""
        return RESET.name in self._configs(group)

    def _configs(self, group: str) -> Mapping[str, str]:
        return in_effect(self._cluster.state.group_configs.get(group, {}), self._cluster.state.cluster_configs)

    def get(self, key: ShareKey, replica: Replica) -> LedSharePartition:
        """The partition for a group that reads it. `replica` leads it here."""
        led = self._led.get(key)
        if led is None or not led.alive or led.replica is not replica or (led.used_at < 0 and led.quiet):
            if led is not None:
                led.end(errors.NOT_LEADER_OR_FOLLOWER)
            outcomes = self._outcomes.setdefault(GroupTopic(key.group, key.topic_id), Counter())
            led = LedSharePartition(
                key, replica, self.states, self._clock, lambda: self.settings(key.group), self._write_letters, outcomes
            )
            self._led[key] = led
        led.used_at = self._clock.seconds()
        return led

    def known(self, key: ShareKey) -> LedSharePartition | None:
        """The partition, if some member has asked for it here."""
        return self._led.get(key)

    def release(self, group: str, member: str) -> None:
        """The member's session is over: others may have what was out to it."""
        for led in [led for key, led in self._led.items() if key.group == group]:
            led.release(member)

    def forget(self, group: str) -> None:
        """No member of the group reads here any more: what somebody changes meanwhile counts for the next one."""
        for key in [key for key in self._led if key.group == group]:
            self._led[key].used_at = float("-inf")

    def tick(self) -> None:
        """Let time pass, and let go of what is led elsewhere now."""
        self.states.tick()
        now = self._clock.seconds()
        if now < self._look_at:
            return
        self._look_at, before = now + LOOK_S, len(self._led)
        for key, led in list(self._led.items()):
            if not led.alive or (now - led.used_at > IDLE_S and led.quiet):
                led.end(errors.NOT_LEADER_OR_FOLLOWER)
                del self._led[key]
            else:
                led.tick(now)
        if len(self._led) < before:
            left = {GroupTopic(key.group, key.topic_id) for key in self._led}
            self._outcomes = {each: counts for each, counts in self._outcomes.items() if each in left}

    def samples(self) -> Iterator[Sample]:
        """The metrics about share groups."""
        out = Counter[GroupTopic]()
        for key, led in self._led.items():
            out[GroupTopic(key.group, key.topic_id)] += led.machine.out if led.machine is not None else 0
        for each, counts in self._outcomes.items():
            topic = self._cluster.topic(None, bytes.fromhex(each.topic_id))
            if topic is not None:
                yield "nebula_group_records_out", (each.group, topic.name), out[each]
                for outcome in ShareOutcome:
                    yield "nebula_group_records", (each.group, topic.name, outcome.value), counts[outcome]
