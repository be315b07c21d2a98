"""The positions of keys in a fair queue's state."""

import cProfile
import random
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares import AcknowledgeType, SharePartition, positions, tenants
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch
from nebula.cluster.shares.positions import without_positions
from nebula.cluster.shares.records import (
    ShareKey,
    ShareState,
    change_records,
    pack_spans,
    read_record,
    read_value,
    spans_before,
    state_value,
    unpack_spans,
)
from nebula.cluster.shares.spans import PASSED, OffsetRange
from nebula.model import DecodeError
from nebula.records.group_resets import PASSED_STATE, jobs_to_deliver, plan_share_reset
from tests.cluster.test_tenants import NO_JOB, SETTINGS, Queue
from tests.support.tiers import in_tier

TIER = "quick"

KEY = ShareKey("g", "00" * 16, 0)


def unfinished(log, start, spans):
    """The jobs that a new leader would deliver."""
    machine = SharePartition(start, spans)
    states = {at: machine.span_at(at).state for at, letter in enumerate(log) if letter != NO_JOB}
    return {
        at
        for at, state in states.items()
        if not state.is_terminal and machine.keys.is_waiting(ord(log[at]), at, state is PASSED)
    }


def next_state(machine, earlier):
    """The stored state after a leader's next write."""
    pages = machine.keys.take_changed_pages()
    spans = tuple(machine.stored_spans(is_paged=bool(pages)))
    return ShareState(0, start=machine.start, spans=spans, pages=pages).with_pages_of(earlier)


def shuffled(keys, jobs):
    """A log in which each of so many keys has so many jobs."""
    return "".join(random.Random(keys).sample([chr(1000 + at) for at in range(keys)] * jobs, keys * jobs))


def work_beside(queue, limited):
    """Finish all jobs that may run while some tenants are at their limit, and return the largest state."""
    queue.turns.limit, largest = 1, 0
    while True:
        queue.turns.plan_starts(1, len(limited))
        queue.turns.tickets = dict.fromkeys(queue.lines.lines.keys() - set(map(ord, limited)), 1)
        if not queue.work(1):
            queue.lines.tick()
            if not queue.work(1):
                return largest
        largest = max(largest, len(queue.machine.stored_spans()))


class FloodTests(SynchronousTestCase):
    def setUp(self):
        self.patch(tenants, "CACHED_RUNS", 64)

    def passed_flood(self):
        queue = Queue("ab" * 200, may_position=True)
        work_beside(queue, "a")
        return queue.log, queue.machine.start, queue.machine.stored_spans()

    def test_a_key_at_its_limit(self):
        """If this failed, a key at its limit would stop the others, or the state and the memory grow with its jobs."""
        for log in "ab" * 300, "a-b-" * 300, "acb" * 300, "".join(f"a{chr(1000 + at)}" for at in range(300)):
            queue = Queue(log, may_position=True)
            self.assertLessEqual(work_beside(queue, "ac"), 12)
            waiting = {at for at, letter in enumerate(log) if letter in "ac"}
            self.assertEqual(unfinished(log, queue.machine.start, queue.machine.stored_spans()), waiting)
            self.assertEqual((queue.machine.start, queue.machine.delivery_complete_count), (0, len(log) - len(waiting)))
            self.assertLess(queue.lines.nbytes, 5000)
            queue.fail_over()
            taken = [at for at in iter(queue.take, None) if not queue.finish(at)]
            self.assertEqual(sorted(taken, key=log.__getitem__), sorted(sorted(waiting), key=log.__getitem__))
            self.assertEqual((queue.machine.start, queue.machine.stored_spans()), (len(log), []))

    def test_short_lines_beside_a_key_at_its_limit(self):
        """If this failed, keys with few jobs would wait for the one that is at its limit, or leave spans behind."""
        queue = Queue("".join(f"a{each}" for each in shuffled(150, 3)), may_position=True)
        work_beside(queue, "a")
        self.assertEqual(len(queue.machine.stored_spans()), 2)
        self.assertEqual(unfinished(queue.log, 0, queue.machine.stored_spans()), set(range(0, 900, 2)))

    def test_a_stalled_state_of_0_8_0(self):
        """If this failed, a queue that one key has stopped would stay so after an upgrade."""
        queue = Queue("ab" * 200, may_position=True)
        queue.machine = SharePartition(0, [(at, at + 1, 2, 0, 0) for at in range(1, 60, 2)])
        queue.fail_over()
        self.assertLessEqual(work_beside(queue, "a"), 3)
        self.assertEqual(unfinished(queue.log, 0, queue.machine.stored_spans()), set(range(0, 400, 2)))

    def test_stored_forms(self):
        """If this failed, a backup, a shorter mirror or a cluster of 0.8.0 would lose a waiting key's jobs."""
        log, start, spans = self.passed_flood()
        self.assertEqual(list(read_value(state_value(ShareState(0, start=start, spans=tuple(spans)))).spans), spans)
        for end in 0, 1, 77, 400:
            copied = unpack_spans(pack_spans(spans_before(spans, end)))
            self.assertEqual(unfinished(log, start, copied), {*range(0, end, 2), *range(end, 400)})
        self.assertEqual(unfinished(log, start, without_positions(spans)), set(range(400)))

    def test_resets(self):
        """If this failed, a reset would lose or repeat jobs, understate that, or drop the retries of finished jobs."""
        log, start, spans = self.passed_flood()
        self.assertEqual(PASSED_STATE, PASSED)
        for target, counts in (0, (0, 200)), (101, (101, 0)), (400, (200, 0)):
            plan = plan_share_reset(start, pack_spans(spans), target, True, False)
            expected = {at for at in range(target, 400) if not (target and at % 2)}
            self.assertEqual((unfinished(log, plan.offset, unpack_spans(plan.spans)), plan[1:3]), (expected, counts))
        self.assertEqual([each.first for each in jobs_to_deliver(("t", 0), start, spans)], [400])

    def test_retention(self):
        """If this failed, deleting some of a waiting key's jobs would lose the others, or stop the queue."""
        queue = Queue("ab" * 200, may_position=True)
        work_beside(queue, "a")
        queue.turns.limit = None
        queue.machine.trim(301)
        self.assertIsNone(queue.take())  # the line has only deleted jobs, and asks for more
        self.assertEqual([at for at in iter(queue.take, None) if not queue.finish(at)], list(range(302, 400, 2)))


class ManyKeysTests(SynchronousTestCase):
    def work_per_job(self, keys, jobs):
        """The calls of Python functions, the bytes written and the memory, for each job of so many keys."""
        queue, state, written = Queue(shuffled(keys, jobs), may_position=True), ShareState(0), 0
        memory = queue.lines.nbytes
        with cProfile.Profile() as profile:
            while queue.work(4):
                earlier, state = state, next_state(queue.machine, state)
                written += sum(len(key) + len(value or b"") for key, value in change_records(KEY, earlier, state))
        self.assertEqual((state.start, state.spans, state.pages), (len(queue.log), (), ()))
        calls = sum(each.callcount for each in profile.getstats())
        return calls / len(queue.log), written / len(queue.log), memory / len(queue.log)

    def assert_linear(self, keys, more_bytes):
        few, many = self.work_per_job(keys // 10, 3), self.work_per_job(keys, 3)
        for less, more, factor in zip(few, many, (1.2, more_bytes, 1.1), strict=True):
            self.assertLess(more, factor * less, (few, many))

    def test_the_work_is_linear(self):
        """If this failed, each job would cost more, the more keys wait."""
        self.assert_linear(700, 1.0)

    @in_tier("gate")
    def test_10_000_keys(self):
        """If this failed, 10,000 waiting keys would take a minute. A page then has 40 of them, instead of four."""
        self.assert_linear(10_000, 6.0)

    def test_the_bound_on_keys(self):
        """If this failed, further keys would make the state and the memory grow, or their jobs would never run."""
        self.patch(tenants, "MAX_LINES", 20)
        queue, taken = Queue(shuffled(100, 3), may_position=True), []
        self.assertEqual(queue.lines.describe_bound(), "the broker looks past at most 20 waiting keys")
        while (at := queue.take()) is not None:
            taken.append(at)
            queue.finish(at)
            queue.publish("")
            self.assertLessEqual(len(queue.machine.stored_spans()), 20 + 2 * tenants.FREE_GAPS)
        self.assertEqual(sorted(taken), list(range(300)))

    def paged(self):
        """The queue, the jobs that wait in it, and the records of its state."""
        queue = Queue(shuffled(100, 3), may_position=True)
        done = {at for _ in range(120) if not queue.finish(at := queue.take())}
        self.state = next_state(queue.machine, ShareState(0))
        return queue, set(range(300)) - done, change_records(KEY, None, self.state)

    def load(self, queue, records):
        states = {}
        for key, value in records:
            states.update([read_record(states, key, value)])
        return unfinished(queue.log, states[KEY].start, states[KEY].without_pages().spans)

    def test_pages_in_any_order(self):
        """If this failed, a coordinator would lose positions after their log was compacted, or never delete them."""
        queue, waiting, records = self.paged()
        self.assertEqual((self.load(queue, records), self.load(queue, records[::-1])), (waiting, waiting))
        self.assertEqual(change_records(KEY, self.state, None), [(key, None) for key, _value in records])

    def test_a_missing_page(self):
        """If this failed, a damaged record would make its keys' waiting jobs count as complete."""
        queue, waiting, (state, *pages) = self.paged()
        self.assertRaises(DecodeError, self.load, queue, [(pages[0][0], pages[0][1][:-1])])
        for kept in [], pages[1:]:
            self.assertGreater(self.load(queue, [state, *kept]), waiting)


class HistoryTests(SynchronousTestCase):
    def setUp(self):
        for name, value in (("MAX_LINES", 7), ("FREE_GAPS", 1), ("CACHED_RUNS", 4), ("MIN_CACHED_RUNS", 4)):
            self.patch(tenants, name, value)
        self.patch(tenants, "READ_THROUGH", 3)
        self.patch(positions, "MAX_UNPAGED", 3)
        self.patch(positions, "MIN_PAGED", 3)

    def test_a_few_histories(self):
        """If this failed, some order of events would store a state that loses or repeats a job, or stop a key."""
        self.check(range(3))

    @in_tier("gate")
    def test_many_histories(self):
        """If this failed, some rare order of events would lose or repeat a job, or stop a key."""
        self.check(range(3, 30))

    def check(self, seeds):
        for seed in seeds:
            rng, queue, running, ended = random.Random(seed), Queue(may_position=True), [], Counter()
            self.limited, has_passed, state = "a", False, ShareState(0)
            for _ in range(400):
                self.step(rng, queue, running, ended)
                jobs = {at for at, letter in enumerate(queue.log) if letter != NO_JOB}
                found = unfinished(queue.log, queue.machine.start, queue.machine.stored_spans())
                self.assertEqual(found, jobs - ended.keys(), seed)
                state = next_state(queue.machine, state)
                self.assertCountEqual(state.without_pages().spans, queue.machine.stored_spans(), seed)
                has_passed |= queue.machine.keys.is_in_use
            self.assertTrue(has_passed, seed)
            for at in running:
                queue.finish(at)
            ended.update(running)
            queue.turns.limit = None
            for _ in range(len(queue.log)):
                queue.publish("")
                self.tick(queue)
                ended.update(at for at in iter(queue.take, None) if not queue.finish(at))
            self.assertEqual(ended, dict.fromkeys(jobs, 1), seed)
            state = queue.machine.start, queue.machine.keys.is_in_use, queue.lines.nbytes
            self.assertEqual(state, (len(queue.log), False, 0), seed)

    def tick(self, queue):
        queue.machine.expire(1.0, SETTINGS)
        queue.lines.tick()
        queue.lines.sync(SETTINGS)

    def step(self, rng, queue, running, ended):
        choice = rng.random()
        if choice < 0.06:
            queue.log += "".join(rng.choices("aaaaabbbbccdefgh--", k=12))
        elif choice < 0.16:
            if queue.lines.unknown:
                queue.lines.identify(queue.runs(min(queue.lines.unknown), 5))
            queue.read(rng.randrange(40))
        elif choice < 0.56 and len(running) < 5:
            queue.turns.limit, queue.turns.window = 9, 99
            queue.turns.tickets = {ord(each): 1 for each in "abcdefgh" if each not in self.limited}
            running += [at for at in [queue.take()] if at is not None]
        elif choice < 0.86 and running:
            queue.finish(at := running.pop(rng.randrange(len(running))))
            ended[at] += 1
        elif choice < 0.9 and running:
            at, kind = running.pop(), [AcknowledgeType.RELEASE]
            batch = AcknowledgementBatch(at, at, kind, rng.choice([0, 500]))
            batch = rng.choice([batch, AcknowledgementBatch(at, at, kind, not_started=True)])
            queue.machine.acknowledge("m", [batch], 0.0, SETTINGS)
            queue.lines.sync(SETTINGS)
        elif choice < 0.96:
            self.tick(queue)
        elif choice < 0.97:
            self.limited = rng.choice(["", "a", "ab", "bc"])
        elif choice < 0.975 and queue.log:  # an operator discards a key's jobs
            letter, end = rng.choice("abc"), rng.randrange(len(queue.log))
            first = max([-1, *running]) + 1
            if first < end:
                queue.machine.keys.discard(ord(letter), first, end)
                ended.update({at for at in range(first, end) if queue.log[at] == letter} - ended.keys())
                self.fail_over(rng, queue, running, ended)
        elif choice < 0.99:
            self.fail_over(rng, queue, running, ended)

    def fail_over(self, rng, queue, running, ended):
        """Replace the leader. The old one has delivered a job since its last write, and workers have finished some."""
        stored = queue.machine.start, queue.machine.stored_spans()
        if not queue.machine.keys.discards:
            running += [at for at in [queue.take()] if at is not None]
        queue.machine = SharePartition(*stored)
        queue.fail_over(reads=rng.random() < 0.5)
        for at in list(running):
            if (choice := rng.random()) < 0.5:
                self.assertEqual(queue.machine.reclaim("m", [OffsetRange(at, at + 1)], 0.0, SETTINGS), [(at, at + 1)])
                continue
            running.remove(at)
            if choice < 0.8:
                batch = AcknowledgementBatch(at, at, [AcknowledgeType.ACCEPT], lock_lost=True)
                queue.machine.acknowledge("m", [batch], 0.0, SETTINGS)
                ended[at] += 1
        queue.lines.sync(SETTINGS)
