"""A world: a cluster of whole nodes, its users, its operators and its faults, all drawn from one seed.

When all faults are over, the cluster settles, every operation has succeeded, replicas are equal,
and `nebula.testing.history` finds nothing wrong in what clients saw.

The same seed gives the same run: `WholeWorld(7).run()`. If it fails, the error's text ends with what happened last.
"""

import random

from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.history.transactions import RecordedTransactions
from nebula.testing.storm.operations import create_kept
from nebula.testing.storm.queue_work import make_queue
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.faults import SCRUBBED_S, Faults
from tests.support.simulator.cluster.files import SYNC_S
from tests.support.simulator.cluster.operator import PATIENCE_S, Operator
from tests.support.simulator.cluster.queue_users import Inspector, TaskWriter, Worker
from tests.support.simulator.cluster.settled import awake, longer_corrupt_of_two, new_survivors_of_two, unsettled
from tests.support.simulator.cluster.transactors import Auditor, Transactor, make_ledger
from tests.support.simulator.cluster.users import GroupReader, PartitionReader, Writer
from tests.support.simulator.journal import tiny_journal

ASLEEP_S = 1.5
"""Seconds after which idle partitions sleep."""
STEADY_S = 10.0
"""Seconds within which the partitions of a cluster that is whole become steady."""
MOVED_S = 5.0
"""Every move that can end has ended after this time without faults."""
OFTEN = 100
"""Events between two looks at whether something is reached."""


class WholeWorld(SimulatedCluster):
    """One seed's world."""

    operator_kind = Operator

    def __init__(self, seed: int, seconds: float = 10.0, transacting: bool = False, queueing: bool = False) -> None:
        """`transacting`: programs write in transactions, too. `queueing`: some share a queue."""
        dice = random.Random(f"{seed} nodes")
        size = dice.choice([3, 3, 4, 5])
        super().__init__(seed, size, late=f"n{size}" if size > 3 and dice.random() < 0.5 else "")
        self._seconds = seconds
        self._transacting = transacting
        self.transactors: list[Transactor] = []
        self.transactions = RecordedTransactions()
        self.queue = RecordedTasks() if queueing else None
        self.network.delay = self.rng.choice([0.0003, 0.003, 0.02])
        self.network.loss = self.rng.choice([0.0, 0.0, 0.1])
        self.journal = tiny_journal(random.Random(f"{seed} journal"))
        self.faults = Faults(self)
        self.copies = dice.choice([(3,), (2, 3)] if self.faults.lose_records else [(3,), (1, 2, 3)])

    def is_blamed(self, since: float) -> bool:
        began, ended = self.faults.began, self.faults.ended
        calm = began is None or (ended is not None and since > ended)
        return calm or (ended is not None and self.clock.now - ended > PATIENCE_S / 2)

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: something did not hold."""
        with self.running():
            for member in self.members.values():
                if member.wanted:
                    member.start()
                else:
                    self.clock.later(self.rng.uniform(1.0, 5.0), member.join)
            self.wait("the cluster is born", lambda: not unsettled(self), every=OFTEN)
            self._begin_users()
            self.faults.begin()
            self.run_for(self.end - self.clock.now)
            self.faults.heal()
            if min(self.copies) < 3:
                self._give_up_awaited_moves()
            self.wait("all that clients asked for is answered", lambda: not self._busy(), every=OFTEN)
            if min(self.copies) < 3:
                self._give_up_moves()
            self.wait("the cluster settles", lambda: not unsettled(self), every=OFTEN)
            self.wait("all partitions are steady", lambda: not awake(self), STEADY_S, every=OFTEN)
            if self.rng.random() < 0.5:
                self.run_for(ASLEEP_S)
                self.faults.rot_at_rest()
                self.run_for(SCRUBBED_S)
            self.judge()
        return self.trace.hexdigest()

    def _begin_users(self) -> None:
        operators = [self.operator_kind(self, f"o{number}") for number in range(self.rng.choice([1, 2]))]
        operators[0].begin(operators[0].prepare())
        self.wait("there are topics", lambda: not operators[0].works)
        if self._transacting:
            self._begin_transactors(operators[0])
        if self.queue is not None:
            operators[0].begin(make_queue(operators[0]))
            self.wait("there is a queue", lambda: not operators[0].works)
        self.end = self.clock.now + self._seconds
        for transactor in self.transactors:
            transactor.begin(transactor.write())
        for operator in operators:
            operator.begin(operator.work())
        for number in range(3):
            writer = Writer(self, f"w{number}", once=number != 1)
            writer.begin(writer.write())
        for number in range(2):
            reader, member = PartitionReader(self, f"r{number}"), GroupReader(self, f"g{number}")
            reader.begin(reader.read())
            member.begin(member.read())

        if self.queue is not None:
            author = TaskWriter(self, "author", self.queue)
            author.begin(author.write())
            for number in range(4):
                worker = Worker(self, f"worker{number}", self.queue)
                worker.begin(worker.work())

    def _begin_transactors(self, operator: Operator) -> None:
        """Their topic is no operator's, so that all of its records stay."""
        operator.begin(make_ledger(operator.client))
        self.wait("the transactors' topic is there", lambda: not operator.works)
        self.transactors = [Transactor(self, f"t{number}", number % 2 == 1, self.transactions) for number in range(2)]

    def judge(self) -> None:
        super().judge()
        if self._transacting:
            auditor = Auditor(self, self.transactors, self.transactions)
            auditor.begin(auditor.audit())
            self.wait("the transactions are audited", lambda: not auditor.works, every=10)
        if self.queue is not None:
            inspector = Inspector(self, self.queue)
            inspector.begin(inspector.inspect())
            self.wait("the queue is inspected", lambda: not inspector.works, every=10)

    def _give_up_moves(self) -> None:
        """A partition of two replicas needs both while it moves.
        If one of them has lost its disk, somebody has to decide."""
        self.run_for(MOVED_S)
        if member := longer_corrupt_of_two(self):  # docs/recovery.md, "No replica can be elected"
            self.note(f"the operator empties the disk of {member.name}")
            member.wipe(quietly=False)
            self.run_for(MOVED_S)
        last = Operator(self, "last operator")
        if goals := new_survivors_of_two(self):  # docs/recovery.md, "One of two replicas lost its disk"
            self.note(f"the operator moves partitions to their remaining replicas: {goals}")
            last.begin(last.reassign(goals))
            self.wait("the moves have begun", lambda: not last.works)
            self.run_for(MOVED_S)
        last.begin(last.give_up_moves())
        self.wait("moves are given up", lambda: not last.works)

    def _give_up_awaited_moves(self) -> None:
        """An operation on a partition that waits for `_give_up_moves` would otherwise time out before it."""
        until = self.clock.now + PATIENCE_S / 4
        self.wait("clients have had their time", lambda: not self._busy() or self.clock.now > until, every=OFTEN)
        if self._busy():
            self._give_up_moves()

    def _busy(self) -> str:
        waiting = sum(getattr(user, "waiting", 0) for user in self.users)
        busy = [user.name for user in self.users if user.works]
        return f"{waiting} records and {busy}" if waiting or busy else ""

    def explain(self) -> str:
        return f"{self._busy()} {super().explain()} {awake(self)}"


class BusyWorld(WholeWorld):
    """Writers publish without a break, and nobody changes topics:
    most records go by the fast path, and faults meet them there."""

    def __init__(self, seed: int, seconds: float = 2.0, sync_s: float = SYNC_S, latency_s: float = 0.0) -> None:
        """While the writers run, each sync takes `latency_s` and a random time around `sync_s`."""
        super().__init__(seed, seconds)
        self.faults.every /= 4
        self._sync_s, self._latency_s = sync_s, latency_s

    def _begin_users(self) -> None:
        operator = Operator(self, "operator")
        operator.begin(self._prepare(operator))
        self.wait("there is a topic", lambda: not operator.works)
        self.end = self.clock.now + self._seconds
        for member in self.members.values():
            member.machine.files.sync_s, member.machine.files.latency_s = self._sync_s, self._latency_s
        for number in range(3):
            writer = Writer(self, f"w{number}", once=number != 1, pause_s=0.015)
            writer.begin(writer.write())
        reader = PartitionReader(self, "reader")
        reader.begin(reader.read())

    async def _prepare(self, operator: Operator) -> None:
        await create_kept(operator, self.rng)
        await operator.admin.alter_topic_configs(self.topics.live()[0].name, {"segment.bytes": "100000"})
