"""Share groups that begin to read while a link is cut, so that the initialization of their state is repeated."""

import logging
import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from threading import Thread

from nebula.client import NebulaClient
from nebula.errors.client import ClientError
from nebula.testing.history.judge import Violation
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.storm.awaited import AwaitedClient, finished
from nebula.testing.storm.queue_users import FINISH_S, PAUSE_S
from nebula.testing.storm.queue_work import accept
from nebula.testing.storm.transactors import coordinated_name
from nebula.testing.storm.world import OPERATION_TIMEOUT_S, StormContext

TOPIC, GROUP_LOG = "backlog", "__consumer_offsets"
TASKS_PER_PARTITION = 3
LINGER_S = 5.0
"""The seconds for which a group keeps reading after its outage.
TCP retransmits the first copy of a call within this time."""
log = logging.getLogger(__name__)


class SoleMember(Thread):
    """The only member of a new share group. It accepts each task, and must never get an accepted one again."""

    def __init__(self, name: str, bootstrap: str, backlog: Sequence[bytes]) -> None:
        super().__init__(name=name, daemon=True)
        self.tasks = RecordedTasks()
        self.tasks.stored(backlog)
        self._brokers = bootstrap
        self._until = math.inf

    def leave_after(self, seconds: float) -> None:
        """Read for this long, and then until no task is left."""
        self._until = time.monotonic() + seconds

    def run(self) -> None:
        with NebulaClient.at(self._brokers) as client:
            while self._should_continue():
                try:
                    self._work(client)
                except ClientError as error:
                    log.warning("the member of %s joins again: %s", self.name, error)
                    time.sleep(PAUSE_S)

    def _work(self, client: NebulaClient) -> None:
        with client.consume(TOPIC, group=self.name, protocol="share") as records:
            while self._should_continue():
                tasks = [record.key or b"" for record in records.poll(0.5)]
                self.tasks.given(tasks, last=True)
                finished(accept(AwaitedClient(records), self.tasks, tasks))

    def _should_continue(self) -> bool:
        return time.monotonic() < self._until + (FINISH_S if self.tasks.open else 0.0)


class NewQueues:
    """A topic with a fixed backlog, and the groups that read it. Each end of a cut link coordinates one new group."""

    def __init__(self) -> None:
        self._backlog: list[bytes] = []
        self._groups: list[SoleMember] = []

    def begin(self, world: StormContext) -> None:
        """Write the backlog, and start a first group, which creates the internal topics.

        The topic has a partition for each node, so that the states of each group are spread over all nodes.
        """
        partitions = len(world.cluster.names)
        world.client.create_topic(TOPIC, partitions, 3, world.topics.tier_configs, timeout=OPERATION_TIMEOUT_S)
        self._backlog = [b"task %d" % number for number in range(partitions * TASKS_PER_PARTITION)]
        for number, task in enumerate(self._backlog):
            world.client.publish(TOPIC, task, b"", partition=number % partitions, timeout=OPERATION_TIMEOUT_S)
        self._start(world, "queue-0").leave_after(0.0)
        world.during_outage.append(partial(self._during_outage, world))

    def _start(self, world: StormContext, name: str) -> SoleMember:
        group = SoleMember(name, world.cluster.bootstrap, self._backlog)
        self._groups.append(group)
        group.start()
        return group

    @contextmanager
    def _during_outage(self, world: StormContext, ends: Sequence[str]) -> Iterator[None]:
        leaders = [each.leader for each in world.placements().get(GROUP_LOG, ())]
        groups = [
            self._start(world, coordinated_name(f"queue-{len(self._groups)}", leaders.index(end), len(leaders)))
            for end in ends
            if end in leaders
        ]
        world.timeline.note(f"   share groups that begin to read: {', '.join(each.name for each in groups) or 'none'}")
        try:
            yield
        finally:
            for group in groups:
                group.leave_after(LINGER_S)

    def rest(self) -> list[Violation]:
        """Wait for the groups to finish. Returns those that did not."""
        until = time.monotonic() + LINGER_S + FINISH_S + OPERATION_TIMEOUT_S
        for group in self._groups:
            group.join(max(0.0, until - time.monotonic()))
        return [Violation("program hangs", each.name, "it did not end") for each in self._groups if each.is_alive()]

    def judge(self, world: StormContext) -> list[Violation]:
        """Check that each group has accepted all tasks, and got none of them afterwards."""
        world.timeline.note(f"{len(self._groups)} new share groups are checked")
        return [each._replace(where=f"group {group.name}") for group in self._groups for each in group.tasks.judge({})]
