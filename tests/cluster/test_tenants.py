"""The turns of tenants in a fair queue, and the allocator of their limit."""

import random
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares import AcknowledgeType, SharePartition, ShareSettings, tenants
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch
from nebula.cluster.shares.allocation import GRACE_S
from nebula.cluster.shares.offset_runs import OffsetRuns
from nebula.cluster.shares.spans import OffsetRange
from nebula.cluster.shares.tenant_allocation import HANDOVER_S, TenantAllocator, TenantDemand
from nebula.cluster.shares.tenants import FairPartition, TenantRun, TenantTurns
from nebula.wire.queue_restrictions import QueueRestrictions

TIER = "quick"

SETTINGS = ShareSettings(restrictions=QueueRestrictions(is_fair=True), delivery_count_limit=25)
NO_JOB = "-"


class Queue:
    """A partition whose log is a string: each letter is a job of that tenant."""

    def __init__(self, log="", turns=None, settings=SETTINGS, may_position=False):
        self.log, self.turns, self.settings, self.may_position = "", turns or TenantTurns(), settings, may_position
        self.machine = SharePartition(0)
        self.lines = FairPartition(self.machine, self.turns, may_position)
        self.publish(log)

    def publish(self, log):
        self.log += log
        self.read(len(self.log))

    def runs(self, first, count):
        offsets = range(first, min(len(self.log), first + count))
        return [TenantRun(None if self.log[at] == NO_JOB else ord(self.log[at]), at, at + 1) for at in offsets]

    def read(self, count):
        for run in self.runs(self.lines.next_unread(), count):
            if self.lines.describe_bound():
                break
            self.lines.add([run])
        self.lines.sync(self.settings)

    def refill(self):
        while self.lines.wanting:
            self.lines.refill(self.runs(self.lines.next_dropped(), 7))

    def take(self):
        self.refill()
        line = self.lines.next_line()
        return None if line is None else self.lines.acquire(line, "m", 0.0, self.settings)[0].first

    def start(self, count):
        """The tenants of the next jobs, which keep running."""
        return "".join(self.log[at] for _ in range(count) if (at := self.take()) is not None)

    def finish(self, offset, kind=AcknowledgeType.ACCEPT, delay_ms=0):
        self.machine.acknowledge("m", [AcknowledgementBatch(offset, offset, [kind], delay_ms)], 0.0, self.settings)
        self.lines.sync(self.settings)

    def work(self, count):
        """The tenants of the next jobs of one handler."""
        found = ""
        while len(found) < count and (at := self.take()) is not None:
            found += self.log[at]
            self.finish(at)
        return found

    def fail_over(self, reads=True):
        self.lines.close()
        self.machine, self.turns = SharePartition(self.machine.start, self.machine.stored_spans()), TenantTurns()
        self.lines = FairPartition(self.machine, self.turns, self.may_position)
        self.read(len(self.log) if reads else 0)


class OffsetRunsTests(SynchronousTestCase):
    def test_equals_a_set(self):
        """If this failed, a line would lose jobs, or invent some."""
        rng, runs, model = random.Random(1), OffsetRuns(), set()
        for _ in range(3000):
            first = runs.first if runs and rng.random() < 0.3 else rng.randrange(40)
            end = first + rng.randint(1, 4)
            if rng.random() < 0.5:
                runs.add(first, end)
                model.update(range(first, end))
            else:
                runs.remove(first, end)
                model.difference_update(range(first, end))
            self.assertEqual({at for at in range(50) if runs.run_end(at) > at}, model)
            self.assertEqual(len(runs), sum(at - 1 not in model for at in model))


class TurnTests(SynchronousTestCase):
    def test_equal_tenants_take_turns(self):
        """If this failed, a flood would keep later tenants waiting, or a lone tenant would not get all handlers."""
        self.assertEqual(Queue("aaaaaabbbc").work(10), "abcababaaa")
        self.assertEqual(Queue("aaaa").start(5), "aaaa")

    def test_the_fewest_running_go_first(self):
        """If this failed, a tenant with long jobs would come to fill all handlers."""
        queue = Queue("aaaaaa")
        queue.start(3)
        queue.publish("bbbbb")
        self.assertEqual(queue.work(2) + queue.start(5), "bb" + "bbbaa")

    def test_a_tenants_lines_take_turns(self):
        """If this failed, a retry would wait until its tenant's backlog in another partition is gone."""
        turns = TenantTurns()
        queues, served = [Queue("aaaa", turns), Queue("aaaa", turns)], []
        for _ in range(6):
            queue = min(queues, key=lambda each: each.lines.next_line().turn)
            served.append(queues.index(queue))
            queue.work(1)
        self.assertEqual(served, [0, 1] * 3)

    def test_a_passed_flood_is_one_range(self):
        """If this failed, the stored state would grow with the jobs behind a flood, or the limit of locks stop them."""
        queue = Queue("a" * 5000 + "b-" * 300)
        self.assertEqual(Counter(queue.work(600)), {"a": 300, "b": 300})
        self.assertEqual(queue.machine.stored_spans(), [(5000, 5600, 2, 0, 0)])

    def test_a_returned_job_is_its_tenants_next(self):
        """If this failed, a released job would wait behind its tenant's backlog, or a delayed one would be lost."""
        queue = Queue("aaaa")
        queue.start(2)
        queue.finish(0, AcknowledgeType.RELEASE, delay_ms=1000)
        queue.finish(1, AcknowledgeType.RELEASE)
        self.assertEqual([queue.take(), queue.take()], [1, 2])
        queue.machine.expire(1.0, SETTINGS)
        queue.lines.tick()
        self.assertEqual([queue.take(), queue.take()], [0, 3])

    def test_a_limit_needs_tickets(self):
        """If this failed, a tenant would exceed its limit, or hold back the others."""
        queue = Queue("aaaabbc")
        queue.turns.limit = 2
        self.assertEqual((queue.turns.plan_starts(12, 0), queue.start(1)), (dict.fromkeys(b"abc", 2), ""))
        queue.turns.tickets = {ord("a"): 3, ord("c"): 1}
        self.assertEqual(queue.start(7), "aca")

    def test_reclaimed_jobs_count(self):
        """If this failed, a new leader would start a tenant's jobs beside those that are still running."""
        queue = Queue("aaab")
        queue.turns.limit, queue.turns.tickets = 2, dict.fromkeys(b"ab", 2)
        queue.machine.reclaim("m", [OffsetRange(0, 2)], 0.0, SETTINGS)
        queue.lines.sync(SETTINGS)
        self.assertEqual((queue.lines.unknown, queue.start(1)), ({0, 1}, ""))
        queue.lines.identify([TenantRun(ord("a"), 0, 3)])
        self.assertEqual(queue.start(2), "b")

    def test_locks_count_only_delivered_jobs(self):
        """If this failed, members could hold any number of jobs."""
        self.assertEqual(Queue("a" * 9 + "b" * 9, settings=SETTINGS._replace(max_record_locks=4)).start(9), "abab")


class GapTests(SynchronousTestCase):
    """A queue that may not have positions."""

    def setUp(self):
        self.patch(tenants, "MAX_RUNS", 6)
        self.patch(tenants, "MAX_CHECKS", 8)

    def test_random_histories(self):
        """If this failed, some order of events would lose or repeat a job, miscount a tenant, or exceed the gaps."""
        for seed in range(30):
            rng, queue, running, ended = random.Random(seed), Queue(), [], Counter()
            for _ in range(300):
                self.step(rng, queue, running, ended)
                counts = Counter(ord(queue.log[at]) for at in running)
                self.assertEqual(queue.turns.running, counts, seed)
                self.assertLessEqual(sum(not span.delivery_count for span in queue.machine.spans), 2 * (6 + 4) + 12)
            for at in running:
                queue.finish(at)
            ended.update(running)
            for _ in range(len(queue.log)):
                self.tick(queue)
                while (at := queue.take()) is not None:
                    queue.finish(at)
                    ended[at] += 1
            self.assertEqual(ended, {at: 1 for at, letter in enumerate(queue.log) if letter != NO_JOB}, seed)
            self.assertEqual((queue.machine.start, queue.lines.nbytes), (len(queue.log), 0), seed)

    def tick(self, queue):
        queue.machine.expire(1.0, SETTINGS)
        queue.lines.tick()
        queue.publish("")

    def step(self, rng, queue, running, ended):
        choice = rng.random()
        if choice < 0.1:
            queue.publish("".join(rng.choices("aaaaaabbbcdefgh--", k=12)))
        elif choice < 0.55 and len(running) < 4:
            running += [at for at in [queue.take()] if at is not None]
        elif choice < 0.85 and running:
            queue.finish(at := running.pop(rng.randrange(len(running))))
            ended[at] += 1
        elif choice < 0.9 and running:
            queue.finish(running.pop(), AcknowledgeType.RELEASE, rng.choice([0, 500]))
        elif choice < 0.98:
            self.tick(queue)
        elif choice < 0.99:  # an operator discards a job
            at = rng.randrange(len(queue.log) + 1)
            if queue.log[at : at + 1] not in ("", NO_JOB) and at not in ended and at not in running:
                queue.machine.skip(at, at + 1)
                ended[at] += 1
        else:
            queue.fail_over()
            running.clear()


class AllocatorTests(SynchronousTestCase):
    def setUp(self):
        self.allocator, self.now = TenantAllocator(-GRACE_S, -HANDOVER_S), 0.0

    def report(self, node, held, wanted, has_members=True):
        """The tickets of one tenant with a limit of 2, and the nodes that are asked to report."""
        demand = TenantDemand([(7, held)] * bool(held), [(7, wanted)] * bool(wanted), has_members)
        granted, woken = self.allocator.allocate(node, demand, 2, self.now)
        return dict(granted).get(7, 0), woken

    def test_nodes_take_turns(self):
        """If this failed, a tenant would exceed its limit, or its backlog on one node starve its retry on another."""
        self.assertEqual([self.report("a", 0, 2), self.report("b", 0, 2)], [(2, []), (0, [])])
        self.assertEqual([self.report("a", 1, 1), self.report("b", 0, 2)], [(0, ["b"]), (1, [])])
        self.assertEqual([self.report("b", 0, 2), self.report("a", 1, 1)], [(0, ["a"]), (1, [])])

    def test_a_node_without_members_gives_way(self):
        """If this failed, a consumer that fetches from one node at a time would find the tickets at the others."""
        self.assertEqual([self.report("a", 0, 2, False), self.report("b", 0, 1)], [(2, []), (0, [])])
        self.assertEqual(self.report("a", 1, 1, False), (0, ["b"]))

    def test_a_silent_nodes_jobs_count_until_they_are_reclaimed(self):
        """If this failed, a crash would let a tenant exceed its limit, or stop it for good."""
        self.report("a", 2, 0)
        found = []
        for self.now in (HANDOVER_S - 0.1, HANDOVER_S + 0.1, HANDOVER_S + 0.2 + GRACE_S):
            found.append(self.report("b", 0, 2)[0])
        self.assertEqual(found, [0, 0, 2])

    def test_a_successor_waits_for_the_running_jobs(self):
        """If this failed, losing the allocator together with a partition would let a tenant exceed its limit."""
        self.allocator, self.now = TenantAllocator(0.0, 0.0), HANDOVER_S - 0.1
        self.assertEqual([self.report("a", 0, 2), self.report("b", 1, 0)], [(0, []), (0, [])])
        self.now += 0.2
        self.assertEqual(self.report("a", 0, 2), (1, []))
