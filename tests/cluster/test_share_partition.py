"""Share partitions: the records that members acquire, and the effects of acknowledgements."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares import AcknowledgeType, RecordState, SharePartition, ShareRefused, ShareSettings, StoredSpan
from nebula.cluster.shares import partition as partition_module
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch
from nebula.wire import errors
from tests.support.tiers import in_tier

TIER = "quick"

SETTINGS = ShareSettings(delivery_count_limit=3, max_record_locks=20)
LETTERS = SETTINGS._replace(dead_letter_topic="dlq.orders")


def answer(partition: SharePartition, member: str, kind: int, first: int, last: int, now: float = 0.0) -> None:
    partition.acknowledge(member, [AcknowledgementBatch(first, last, [kind])], now, SETTINGS)


class WorkerTests(SynchronousTestCase):
    """Members for which only a record's own failures count."""

    def setUp(self) -> None:
        self.settings = ShareSettings(max_record_locks=20, dead_letter_topic="dlq.orders", extra_worker_locks=30)
        self.partition = SharePartition(0)

    def take(self, member: str, end: int, skips: bool = False) -> list[int]:
        partition, portion = self.partition, self.partition.next_delivery(self.settings, skips, only_crashed=True)
        limit = partition.end - portion.first + partition.acquirable_count(end, self.settings)
        rows = partition.acquire(member, portion.first, min(portion.end, end), limit, 0, self.settings)
        partition.note_worker(member, portion.last_attempt)
        return [offset for row in rows for offset in range(row.first, row.end)]

    def test_crashes(self) -> None:
        """If this failed, a crash would count against the records beside the poison,
        or the poison would come indefinitely."""
        deliveries = []
        while not self.partition.pending_dead_letters():
            deliveries.append(self.take("a", 3))
            self.partition.release("a", self.settings)
        self.assertEqual(deliveries, [[0, 1, 2]] * 3 + [[0]] * 2)
        self.assertEqual([span[:2] + span[3:4] for span in self.partition.spans], [(0, 1, 5), (1, 3, 0)])
        self.assertEqual(self.take("b", 5, skips=True), [3, 4])

    def test_last_attempt_is_alone_only_after_a_crash(self) -> None:
        """If this failed, ordinary failures would make workers run one job at a time, or a crash during a last attempt
        would give up the jobs beside it."""
        for _ in range(4):
            self.assertEqual(self.take("a", 3), [0, 1, 2])
            self.partition.acknowledge("a", [AcknowledgementBatch(0, 2, [AcknowledgeType.RELEASE])], 0, self.settings)
        self.assertTrue(self.partition.next_delivery(self.settings).last_attempt, "for other clients")
        for expected in ([0, 1, 2, 3], [0]):
            self.assertEqual(self.take("a", 4), expected)
            self.partition.release("a", self.settings)
        self.assertEqual([span[:2] for span in self.partition.pending_dead_letters()], [(0, 1)])

    def test_locks(self) -> None:
        """If this failed, one worker's locks would stop the others, or the state of a partition could grow without
        limit.
        """
        self.assertEqual(
            [len(self.take(member, end)) for member, end in (("a", 20), ("b", 40), ("c", 50))], [20, 20, 10]
        )
        self.assertIsNone(self.partition.next_delivery(self.settings))

    def test_late_acceptance(self) -> None:
        """If this failed, a record that has finished after its lock was lost would run again, or fail another member's
        request.
        """
        self.take("worker", 2)
        self.partition.acquire("java", 2, 3, 1, 0, self.settings)
        self.partition.acknowledge("late", [AcknowledgementBatch(1, 4, [1], lock_lost=True)], 0, self.settings)
        answer(self.partition, "worker", AcknowledgeType.ACCEPT, 0, 1)
        self.assertEqual([span[:3] for span in self.partition.spans], [(2, 3, 1), (3, 5, 2)])


class TestSharePartition(SynchronousTestCase):
    """One partition, step by step."""

    def test_out_to_one(self) -> None:
        """Two members would work on the same record, or one would be skipped."""
        partition = SharePartition(10)
        self.assertEqual(partition.acquire("a", 10, 15, 3, 0, SETTINGS), [(10, 13, 1)])
        self.assertEqual(partition.next_offset(SETTINGS), 13)
        self.assertEqual(partition.acquire("b", 10, 15, 9, 0, SETTINGS), [(13, 15, 1)])
        self.assertEqual(partition.next_offset(SETTINGS), 15)

    def test_start_follows_settled(self) -> None:
        """The start would pass a record that nobody has handled."""
        partition = SharePartition(0)
        partition.acquire("a", 0, 4, 9, 0, SETTINGS)
        answer(partition, "a", AcknowledgeType.ACCEPT, 1, 2)
        self.assertEqual((partition.start, partition.delivery_complete_count), (0, 2))
        answer(partition, "a", AcknowledgeType.REJECT, 0, 0)
        self.assertEqual((partition.start, partition.delivery_complete_count), (3, 0))

    def test_lock_ends(self) -> None:
        """If this failed, a dead member's records would stay locked, or a failing record would be delivered forever."""
        partition = SharePartition(0)
        for count in (1, 2, 3):
            self.assertEqual(partition.acquire("a", 0, 2, 9, 0, SETTINGS), [(0, 2, count)])
            self.assertEqual(partition.next_lock_expiry, 30)
            self.assertFalse(partition.expire(29, SETTINGS))
            self.assertTrue(partition.expire(30, SETTINGS))
        self.assertEqual((partition.start, partition.next_offset(SETTINGS)), (2, 2))

    def test_renewed(self) -> None:
        """Long work would be done twice, though its member asks for more time."""
        partition = SharePartition(0)
        partition.acquire("a", 0, 2, 9, 0, SETTINGS)
        answer(partition, "a", AcknowledgeType.RENEW, 1, 1, now=20)
        partition.expire(30, SETTINGS)
        self.assertEqual(partition.acquire("b", 0, 2, 9, 30, SETTINGS), [(0, 1, 2)])
        self.assertEqual(partition.next_lock_expiry, 50)

    def test_long_job_is_passed(self) -> None:
        """One job that runs for hours would stop its partition, or would be forgotten once others have passed it."""
        partition = SharePartition(0)
        partition.acquire("slow", 0, 1, 1, 0, SETTINGS)
        partition.acquire("a", 1, 20, 19, 0, SETTINGS)
        answer(partition, "a", AcknowledgeType.ACCEPT, 1, 19)
        self.assertIsNone(partition.next_offset(SETTINGS))
        answer(partition, "slow", AcknowledgeType.RENEW, 0, 0)
        for index in range(20, 200):
            self.assertEqual(partition.next_offset(SETTINGS), index)
            partition.acquire("a", index, index + 1, 1, 0, SETTINGS)
            answer(partition, "a", AcknowledgeType.ACCEPT, index, index)
        self.assertEqual((partition.start, len(partition.spans), partition.in_flight_count), (0, 2, 1))
        successor = SharePartition(0, partition.stored_spans())
        self.assertEqual(successor.acquire("b", 0, 201, 9, 0, SETTINGS), [(0, 1, 1), (200, 201, 1)])

    def test_refused(self) -> None:
        """A wrong answer would settle what another member works on, or half of a request would count."""
        partition = SharePartition(5)
        partition.acquire("a", 5, 8, 9, 0, SETTINGS)
        answer(partition, "b", AcknowledgeType.ACCEPT, 0, 4)  # settled long ago
        for member, row, code in (
            ("b", AcknowledgementBatch(5, 5, [1]), errors.INVALID_RECORD_STATE),
            ("a", AcknowledgementBatch(7, 8, [1]), errors.INVALID_REQUEST),
            ("a", AcknowledgementBatch(5, 7, [1, 1]), errors.INVALID_REQUEST),
            ("a", AcknowledgementBatch(6, 5, []), errors.INVALID_REQUEST),
            ("a", AcknowledgementBatch(5, 5, [9]), errors.INVALID_REQUEST),
            ("a", AcknowledgementBatch(5, 5, [1]), errors.INVALID_RECORD_STATE),
        ):
            refused = self.assertRaises(
                ShareRefused,
                partition.acknowledge,
                member,
                [AcknowledgementBatch(5, 5, [1]), row][member == "b" :],
                0,
                SETTINGS,
            )
            self.assertEqual(refused.kafka_code, code, row)
        self.assertEqual(partition.start, 5)
        answer(partition, "a", AcknowledgeType.ACCEPT, 5, 7)
        self.assertEqual(partition.start, 8)

    def test_counted(self) -> None:
        """Metrics would count answers that were refused, or hide that records are given up."""
        partition = SharePartition(0)
        partition.acquire("a", 0, 4, 9, 0, SETTINGS)
        with self.assertRaises(ShareRefused):
            partition.acknowledge("a", [AcknowledgementBatch(0, 1, [3]), AcknowledgementBatch(9, 9, [1])], 0, SETTINGS)
        self.assertEqual(partition.outcomes, {"acquired": 4})
        partition.acknowledge("a", [AcknowledgementBatch(0, 3, [1, 3, 0, 4])], 0, SETTINGS)
        partition.release("a", SETTINGS)
        for _ in range(2):
            partition.acquire("a", 3, 4, 9, 0, SETTINGS)
            partition.expire(30, SETTINGS)
        counts = {"acquired": 6, "accepted": 1, "rejected": 1, "renewed": 1, "released": 1, "expired": 2, "given_up": 2}
        self.assertEqual(partition.outcomes, counts)
        self.assertEqual(partition.start, 4)

    def test_next_leader(self) -> None:
        """A fail-over would lose what was out, or give the same record up too early."""
        before = SharePartition(0)
        before.acquire("a", 0, 9, 9, 0, SETTINGS)
        answer(before, "a", AcknowledgeType.ACCEPT, 2, 3)
        answer(before, "a", AcknowledgeType.RELEASE, 5, 5)
        after = SharePartition(before.start, before.stored_spans())
        self.assertEqual(after.stored_spans(), [StoredSpan(2, 4, 2, 0 + 1), StoredSpan(5, 6, 0, 1)])
        acquired = after.acquire("b", 0, 9, 99, 0, SETTINGS)
        self.assertEqual(acquired, [(0, 2, 1), (4, 5, 1), (5, 6, 2), (6, 9, 1)])

    def test_retention(self) -> None:
        """Members would wait for records that retention has deleted."""
        partition = SharePartition(0)
        partition.acquire("a", 0, 9, 9, 0, SETTINGS)
        partition.trim(4)
        answer(partition, "a", AcknowledgeType.ACCEPT, 0, 8)
        self.assertEqual(partition.start, 9)
        partition.trim(100)
        self.assertEqual((partition.start, partition.next_offset(SETTINGS)), (100, 100))

    def test_enough_out(self) -> None:
        """One slow member would let the state grow without bound; or holes in the log would count as records."""
        partition = SharePartition(0)
        partition.skip(5, 1000)
        partition.acquire("a", 0, 1014, 99, 0, SETTINGS)
        self.assertEqual(partition.next_offset(SETTINGS), 1014)
        partition.acquire("a", 1014, 1016, 99, 0, SETTINGS)
        self.assertEqual((partition.in_flight_count, partition.next_offset(SETTINGS)), (21, None))
        answer(partition, "a", AcknowledgeType.RELEASE, 1003, 1003)
        self.assertEqual(partition.next_offset(SETTINGS), 1003)

    def test_dead_letters(self) -> None:
        """A record that was given up would go before its letter is written."""
        partition = SharePartition(0)
        partition.acquire("a", 0, 3, 9, 0, LETTERS)
        partition.acknowledge("a", [AcknowledgementBatch(0, 2, [3, 1, 0])], 0, LETTERS)
        self.assertEqual(partition.start, 0)
        again = SharePartition(0, partition.stored_spans())
        [letter] = again.pending_dead_letters()
        self.assertEqual((letter.first, letter.end, letter.state), (0, 1, RecordState.ARCHIVING))
        again.mark_dead_lettered(letter)
        self.assertEqual(again.start, 3)


class TestDelays(SynchronousTestCase):
    """Records that are given back for later."""

    def setUp(self) -> None:
        self.partition = SharePartition(0)
        self.partition.acquire("a", 0, 1, 9, 0, SETTINGS)
        self.partition.acknowledge("a", [AcknowledgementBatch(0, 0, [AcknowledgeType.RELEASE], 60_000)], 10, SETTINGS)

    def test_not_before_its_time(self) -> None:
        """If this failed, a job would come back at once, or never."""
        partition = self.partition
        self.assertEqual((partition.expire(69, SETTINGS), partition.next_offset(SETTINGS)), (False, 1))
        self.assertEqual(partition.acquire("b", 0, 2, 9, 69, SETTINGS), [(1, 2, 1)])
        self.assertEqual((partition.expire(70, SETTINGS), partition.next_offset(SETTINGS)), (True, 0))
        self.assertEqual(partition.acquire("b", 0, 2, 9, 70, SETTINGS), [(0, 1, 2)])

    def test_others_pass(self) -> None:
        """If this failed, one delayed job would stop its partition,
        or the state would grow with each job that passes it."""
        partition = self.partition
        for index in range(1, 10 * SETTINGS.max_record_locks):
            self.assertEqual(partition.next_offset(SETTINGS), index)
            partition.acquire("a", index, index + 1, 1, 20, SETTINGS)
            answer(partition, "a", (AcknowledgeType.ACCEPT, AcknowledgeType.REJECT)[index % 2], index, index)
        self.assertEqual((partition.start, len(partition.stored_spans()), partition.in_flight_count), (0, 2, 1))

    def test_next_leader(self) -> None:
        """If this failed, a fail-over would end a delay, or a wrong clock would make it endless."""
        stored = self.partition.stored_spans(20, 1_000_000)
        for wall_ms, left in ((1_010_000, 40), (1_060_000, 0), (-(10**12), 24 * 3600)):
            after = SharePartition(0, stored, now=500, wall_ms=wall_ms)
            self.assertEqual(after.spans[0].until, left and 500 + left)

    @in_tier("gate")
    def test_at_random(self) -> None:
        """If this failed, among delays and fail-overs a job would come early, come after it was accepted,
        or never be done."""
        for seed in range(30):
            rng, partition, now = random.Random(seed), SharePartition(0), 1.0
            due, delays = dict.fromkeys(range(100), 0.0), dict.fromkeys(range(100), 0)
            for _ in range(2000):
                portion = partition.next_delivery(SETTINGS)
                end = min(100, portion.end, portion.first + 7) if portion else 0
                for row in partition.acquire("a", portion.first, end, 7, now, SETTINGS) if portion else ():
                    for index in range(row.first, row.end):
                        self.assertLessEqual(due.pop(index), now)
                        self.assertEqual(row.delivery_count, delays[index] + 1)
                        wait = rng.choice((0, 0, 3, 20)) if delays[index] < 2 else 0
                        kind = AcknowledgeType.RELEASE if wait else AcknowledgeType.ACCEPT
                        partition.acknowledge(
                            "a", [AcknowledgementBatch(index, index, [kind], wait * 1000)], now, SETTINGS
                        )
                        if wait:
                            due[index], delays[index] = now + wait, delays[index] + 1
                if not due:
                    break
                now += 1
                partition.expire(now, SETTINGS)
                if rng.random() < 0.1:
                    now_pair = now, int(now * 1000)
                    partition = SharePartition(partition.start, partition.stored_spans(*now_pair), None, *now_pair)
            self.assertEqual((due, partition.start), ({}, 100), seed)

    def test_bounds(self) -> None:
        """If this failed, a wrong number would hide a job for weeks."""
        self.partition.acquire("a", 1, 2, 9, 0, SETTINGS)
        for delay_ms in (-1, 24 * 3_600_000 + 1):
            with self.assertRaisesRegex(ShareRefused, "delay"):
                self.partition.acknowledge(
                    "a", [AcknowledgementBatch(1, 1, [AcknowledgeType.RELEASE], delay_ms)], 0, SETTINGS
                )


class TestAtRandom(SynchronousTestCase):
    """Beside a model that has one row for each record."""

    def test_model_with_few_seeds(self) -> None:
        """Spans would be split or joined wrongly, and a record would be lost or given out twice."""
        self.test_model(8)

    @in_tier("gate")
    def test_model(self, seeds=30) -> None:
        """Spans would be split or joined wrongly, and a record would be lost or given out twice."""
        for seed in range(seeds):
            _RandomRun(random.Random(seed)).run_steps(120)

    def test_number_of_spans_is_bounded_with_few_seeds(self) -> None:
        """If this failed, the state would grow with each job or transaction marker that passes an unfinished job,
        or rejected jobs would stop the partition."""
        self.test_number_of_spans_is_bounded(3)

    @in_tier("gate")
    def test_number_of_spans_is_bounded(self, seeds=20) -> None:
        """If this failed, the state would grow with each job or transaction marker that passes an unfinished job,
        or rejected jobs would stop the partition."""
        settling = AcknowledgeType.ACCEPT, AcknowledgeType.REJECT, AcknowledgeType.GAP
        for seed in range(seeds):
            rng, partition, unfinished = random.Random(seed), SharePartition(0), 0
            settings = rng.choice((SETTINGS, LETTERS))
            for _ in range(200):
                partition.skip(partition.end, offset := partition.end + rng.randrange(2))
                self.assertEqual(partition.next_offset(settings), offset, seed)
                partition.acquire("a", offset, offset + 1, 1, 0, settings)
                partition.note_worker("a", False)
                row = AcknowledgementBatch(offset, offset, [rng.choice(settling)])
                if unfinished < 5 and rng.random() < 0.05:
                    unfinished += 1
                    kind = rng.choice((AcknowledgeType.RENEW, AcknowledgeType.RELEASE))
                    row = AcknowledgementBatch(offset, offset, [kind], delay_ms=60_000)
                partition.acknowledge("a", [row], 0, settings)
                for letter in partition.pending_dead_letters():
                    partition.mark_dead_lettered(letter)
                is_full = partition.end - partition.start >= settings.max_record_locks
                self.assertLessEqual(
                    len(partition.spans), 2 * unfinished + 1 if is_full else settings.max_record_locks, seed
                )


class _RandomRun:
    """`rows` is the model: state, deliveries, member and end of the lock of each record."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.now = rng, 0.0
        self.partition = SharePartition(0)
        self.rows: list[tuple[int, int, str, float]] = [(0, 0, "", 0.0)] * 200
        self.gone = 0

    def run_steps(self, steps: int) -> None:
        for _ in range(steps):
            first = self.rng.randrange(self.partition.start, min(199, self.partition.end + 3) + 1)
            end = min(200, first + self.rng.randrange(1, 12))
            self.rng.choice((self.take, self.take, self.answer, self.answer, self.leave, self.wait, self.fail_over))(
                first, end
            )
            self.check()

    def take(self, first: int, end: int) -> None:
        member, max_records = self.rng.choice("abc"), self.rng.randrange(1, 9)
        acquired = self.partition.acquire(member, first, end, max_records, self.now, SETTINGS)
        wanted = []
        for index in range(max(first, self.gone), end):
            state, count = self.rows[index][:2]
            if state == 0 and len(wanted) < max_records:
                wanted.append((index, count + 1))
                self.rows[index] = (1, count + 1, member, self.now + 30)
        assert [(position, row.delivery_count) for row in acquired for position in range(row.first, row.end)] == wanted

    def answer(self, first: int, end: int) -> None:
        member, kind = self.rng.choice("abc"), self.rng.choice((1, 1, 2, 3, 4))
        is_held = all(
            self.rows[index][0] == 1 and self.rows[index][2] == member for index in range(max(first, self.gone), end)
        )
        try:
            self.partition.acknowledge(
                member, [AcknowledgementBatch(first, end - 1, [kind] * (end - first))], self.now, SETTINGS
            )
        except ShareRefused:
            assert not is_held or end > self.partition.end
            return
        assert is_held
        for position in range(max(first, self.gone), end):
            count = self.rows[position][1]
            renewed = (1, count, member, self.now + 30)
            self.rows[position] = {1: (2, count, "", 0.0), 2: self.released(count), 3: (4, count, "", 0.0), 4: renewed}[
                kind
            ]

    def released(self, count: int) -> tuple[int, int, str, float]:
        return (4 if count >= SETTINGS.delivery_count_limit else 0, count, "", 0.0)

    def leave(self, _first: int, _end: int) -> None:
        member = self.rng.choice("abc")
        self.partition.release(member, SETTINGS)
        self.rows = [self.released(row[1]) if row[0] == 1 and row[2] == member else row for row in self.rows]

    def wait(self, _first: int, _end: int) -> None:
        self.now += self.rng.choice((1, 10, 31))
        self.partition.expire(self.now, SETTINGS)
        self.rows = [self.released(row[1]) if row[0] == 1 and row[3] <= self.now else row for row in self.rows]

    def fail_over(self, _first: int, _end: int) -> None:
        self.partition = SharePartition(self.partition.start, self.partition.stored_spans())
        self.rows = [(0, row[1] - 1, "", 0.0) if row[0] == 1 else row for row in self.rows]

    def check(self) -> None:
        while self.gone < 200 and self.rows[self.gone][0] in (2, 4):
            self.gone += 1
        partition, offset = self.partition, self.partition.start
        assert partition.start == self.gone
        for span in partition.spans:
            assert span.first == offset < span.end
            is_passed = span[2:4] == (RecordState.ACKNOWLEDGED, 0)  # behind a long job, all settled records are alike
            rows = self.rows[span.first : span.end]
            assert all(row[0] in (2, 4) if is_passed else row == span[2:] for row in rows), (span, self.rows)
            offset = span.end
        assert offset == partition.end
        assert all(row[0] == row[1] == 0 for row in self.rows[offset:])


class ManySpansTests(SynchronousTestCase):
    def test_the_short_search_finds_the_same_delivery(self) -> None:
        """If this failed, a partition with many spans would deliver a suspect record with others, or none at all."""
        for rng in map(random.Random, range(300)):
            states = rng.choices((RecordState.AVAILABLE, RecordState.ARCHIVED), k=8)
            stored = [StoredSpan(at, at + 1, state, rng.choice((0, 0, 0, 1, 2, 3))) for at, state in enumerate(states)]
            settings = SETTINGS._replace(delivery_count_limit=rng.choice((1, 3, 4)))
            partition, flags, found = SharePartition(0, stored), rng.choices((False, True), k=2), []
            for count in 0, 100:
                self.patch(partition_module, "MANY_SPANS", count)
                found.append(partition.next_delivery(settings, *flags))
            self.assertEqual(*found)
