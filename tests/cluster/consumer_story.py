"""One group of the consumer protocol with its log, and time as a number. The tests of such groups share it."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import ConsumedTopic, MembershipResult
from nebula.cluster.groups.consumer import (
    CONSUMER_RECORDS,
    ConsumerGroup,
    ConsumerGroupSettings,
    ConsumerHeartbeat,
    PartitionAssignment,
    TargetAssignment,
    TopicIdPartition,
)
from nebula.cluster.groups.group_error import OnSaved
from tests.cluster.outcomes import asked

Batch = Sequence[tuple[bytes, bytes | None]]


def places(topic: str, *numbers: int) -> tuple[TopicIdPartition, ...]:
    """Partitions of a topic of a story."""
    return tuple(TopicIdPartition(topic.encode().ljust(16), number) for number in numbers)


class Coordinator:
    """The `ConsumerGroupHost` of a group. It outlives the group: another one can be read from its log."""

    def __init__(self) -> None:
        self.time = 100.0
        self.topics = {"t": 4}
        self.version = 1
        self.batches: list[Batch] = []
        """What is committed."""
        self.at_once = True
        self.in_flight: list[tuple[Batch, Callable[[int], None]]] = []
        """Batches that are not committed yet, if they are not `at_once`."""
        self.beside: list[tuple[PartitionAssignment, Callable[[TargetAssignment], None]]] | None = None
        """Assignments that are computed beside the reactor; None: they are computed at once."""
        self.refuses = 0
        """An error code for the next batches."""
        self.nbytes = 0

    def now(self) -> float:
        return self.time

    def wall_ms(self) -> int:
        return int(self.time * 1000)

    def topic(self, name: str) -> ConsumedTopic | None:
        return ConsumedTopic(name.encode().ljust(16), self.topics[name]) if name in self.topics else None

    def topics_version(self) -> int:
        return self.version

    def set_topic(self, name: str, partitions: int) -> None:
        self.topics[name] = partitions
        self.version += 1

    def configured(self, group: str, settings: ConsumerGroupSettings) -> ConsumerGroupSettings:
        return settings

    def assign(self, task: PartitionAssignment, then: Callable[[TargetAssignment], None]) -> None:
        if self.beside is None:
            then(task.run())
        else:
            self.beside.append((task, then))

    def visit(self, items: Iterable[Any], call: Callable[[Any], object]) -> None:
        for item in items:
            call(item)

    def save(self, group: ConsumerGroup, rows: Batch, then: OnSaved) -> None:
        if self.refuses:
            then(GroupError(self.refuses))
        elif self.at_once:
            self.batches.append(rows)
            then(None)
        else:
            self.in_flight.append((rows, then))

    def commit(self) -> None:
        """Commit the oldest batch that is in flight."""
        rows, callback = self.in_flight.pop(0)
        self.batches.append(rows)
        callback(None)

    def downgrade(self, group: ConsumerGroup) -> None:
        """No story has classic members."""

    def alarm(self, group: ConsumerGroup, at: float) -> None:
        """Stories tick their group themselves."""

    def account_memory(self, group: ConsumerGroup, nbytes: int, client_host: str = "") -> None:
        self.nbytes += nbytes

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        return True

    def records(self) -> dict[bytes, bytes]:
        """The newest value of each key in the log."""
        newest: dict[bytes, bytes] = {}
        for key, value in (row for rows in self.batches for row in rows):
            if value is None:
                newest.pop(key, None)
            else:
                newest[key] = value
        return newest

    def load(self, settings: ConsumerGroupSettings) -> ConsumerGroup:
        """The group as the next coordinator finds it."""
        group = ConsumerGroup("g", settings, self)
        for key, value in self.records().items():
            decoded = CONSUMER_RECORDS.decode_key(key)
            assert decoded is not None
            group.take_record(decoded[1], CONSUMER_RECORDS.decode_value(decoded[1].kind, value), self.time)
        return group


class ConsumerStory(SynchronousTestCase):
    """A group, and the responses to its members."""

    def setUp(self) -> None:
        self.host = Coordinator()
        self.settings = ConsumerGroupSettings()
        self.group = ConsumerGroup("g", self.settings, self.host)

    def ask(self, member_id: str, epoch: int, **options: Any) -> list[MembershipResult]:
        """The responses to a heartbeat; none while it waits."""
        answers: list[MembershipResult] = []
        asked(self.group.heartbeat, ConsumerHeartbeat(member_id, epoch, **options), self.host.time, answers.append)
        return answers

    def beat(self, member_id: str, epoch: int, **options: Any) -> MembershipResult:
        (answer,) = self.ask(member_id, epoch, **options)
        return answer

    def join(self, member_id: str, *topics: str, **overrides: Any) -> MembershipResult:
        options = {"topics": frozenset(topics or ("t",)), "owned": frozenset(), "rebalance_ms": 60_000, **overrides}
        return self.beat(member_id, 0, **options)

    def later(self, seconds: float) -> None:
        self.host.time += seconds
        self.group.tick(self.host.time)

    def restart(self) -> None:
        """Crash the coordinator, and start the next one from the committed records."""
        self.host.in_flight = []
        self.group = self.host.load(self.settings)
