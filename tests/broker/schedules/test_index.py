"""The index of pending schedules."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.schedules import index as index_module
from nebula.broker.schedules.index import ScheduleIndex, due_of, offset_of
from nebula.records.schedules import CANCELLED, INVALID

TIER = "quick"


def rows(entries):
    return [(due_of(entry), offset_of(entry)) for entry in entries]


class IndexTests(SynchronousTestCase):
    def test_the_last_committed_record_counts(self):
        """If this failed, a replaced, cancelled or uncommitted schedule would be delivered, or a pending one lost."""
        self.patch(index_module, "ENTRIES_PER_SLICE", 3)
        rng, index, latest, uncommitted = random.Random(1), ScheduleIndex(0), {}, {1: [], 2: []}
        for now in range(600):  # also the next offset
            producer, committed = rng.choice([None, 1, 2]), []
            if producer and rng.random() < 0.4:
                commits = rng.random() < 0.6
                list(index.end_transaction(producer, commits))
                committed, uncommitted[producer] = uncommitted[producer] * commits, []
            else:
                row = now, b"%d" % rng.randrange(8), rng.choice([CANCELLED, now // 2, now, now + 3, now + 200])
                index.add([row], producer)
                uncommitted.get(producer, committed).append(row)
            for row in committed:
                latest[row[1]] = max(row, latest.get(row[1], row))
            while index.advance(now):
                pass
            list(index.drop_stale())
            pending = sorted((due, offset) for offset, _name, due in latest.values() if due != CANCELLED)
            due = [entry for entry in pending if entry[0] <= now]
            held = {
                old[0]
                for old in latest.values()
                for new in uncommitted[1] + uncommitted[2]
                if new[1] == old[1] and new > old
            }
            self.assertEqual((index.pending, index.due), (len(pending), len(due)))
            self.assertEqual((rows(index.first(4)), rows(index.first(99, now))), (pending[:4], due))
            taken = index.take(now, 99)
            self.assertEqual(rows(taken), [entry for entry in due if entry[1] not in held])
            index.put_back(taken)

    def test_a_clock_that_is_set_back(self):
        """If this failed, a record would be delivered early, a delivery be too large, or an invalid one vanish."""
        index = ScheduleIndex(100)
        index.add([(0, b"a", 50), (1, b"b", 50), (2, b"c", INVALID)])
        self.assertEqual([len(index.take(*arguments)) for arguments in ((49, 9), (50, 1), (100, 9))], [0, 1, 2])

    def test_rewrites_before_a_tombstone(self):
        """If this failed, a tombstone would delete a newer version, or each delivery would abort itself."""
        for producer in (None, 7):
            index = ScheduleIndex(100)
            index.add([(0, b"a", 50)])
            (entry,) = index.take(100, 1)
            self.assertFalse(index.is_rewritten_before(entry, 9))
            index.add([(5, b"a", 500)], producer)
            self.assertEqual([index.is_rewritten_before(entry, offset) for offset in (5, 6)], [False, True])
            index.add([(7, b"b", CANCELLED)], 8)
            self.assertEqual([index.has_tombstones_open_before(offset) for offset in (7, 8)], [False, True])
            index.forget(entry)
            list(index.end_transaction(7, True))
            self.assertEqual(rows(index.first(9)), [(500, 5)])

    def test_a_rewrite_in_one_of_several_transactions(self):
        """If this failed, the delivery's own open transaction would hide a client's earlier rewrite."""
        index = ScheduleIndex(100)
        index.add([(0, b"a", 50), (1, b"b", 50)])
        entries = index.take(100, 2)
        index.add([(2, b"b", 500)], 7)
        index.add([(3, b"a", CANCELLED), (4, b"b", CANCELLED)], 8)
        self.assertEqual([index.is_rewritten_before(entry, 3) for entry in entries], [False, True])
