"""Background work keeps up, and no log waits for the long work of another."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep import compaction
from nebula.broker.upkeep.backlogs import MAX_COMPACTION_DELAY_S
from nebula.broker.upkeep.cleaner import MAX_MOVES
from nebula.broker.upkeep.compaction import SLOTS
from nebula.cluster.commands import DeleteTopic
from nebula.storage import rewriting
from tests.broker.upkeep.node import UpkeepNode
from tests.broker.upkeep.test_cleaner import Steps
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"


class SteppedCase(SynchronousTestCase):
    """A node whose jobs run when the test says so. Each batch is one step of a pass."""

    def setUp(self):
        self.patch(rewriting, "STEP_BYTES", 1)
        self.node = UpkeepNode()
        self.steps = self.node.upkeep.cleaner.jobs = Steps()

    def create(self, name, segments=2, **configs):
        self.node.create(name, **{"cleanup_policy": "compact", "min_cleanable_dirty_ratio": "0.01", **configs})
        self.node.segments(*[0] * segments, topic=name)
        return self.node.replica(name)

    def backlog(self, work):
        return {sample[:2]: sample[2] for sample in self.node.upkeep.samples()}["nebula_backlog", (work,)]

    def run_jobs(self, until=lambda: False):
        """Run the queued jobs in order, without any tick."""
        self.node.settle()
        while self.steps.jobs and not until():
            JobsAtOnce().run(*self.steps.jobs.pop(0))
            self.node.settle()


class CompactionTests(SteppedCase):
    def test_all_due_logs_are_compacted_without_a_pause(self):
        """If this failed, a node would compact one log for each log.cleaner.backoff.ms."""
        replicas = [self.create(f"t{number}") for number in range(10)]
        self.node.maintain()
        self.assertEqual((self.backlog("compaction"), len(self.steps.jobs)), (10, len(SLOTS)))
        self.run_jobs()
        self.assertEqual(
            ([each.log.compacted for each in replicas], self.node.upkeep.compaction.due_since), ([4] * 10, {})
        )

    def test_the_dirtiest_log_is_first_but_each_gets_its_turn(self):
        """If this failed, busy logs, whose dirty ratio is always high, would keep another waiting for ever."""
        self.patch(compaction, "SLOTS", SLOTS[:1])
        quiet = self.create("quiet")
        self.node.maintain()
        self.run_jobs()
        self.node.segments(0, topic="quiet")
        busy = [self.create(name) for name in ("a", "b")]
        self.node.maintain()
        self.run_jobs(lambda: busy[0].log.compacted)
        self.assertEqual(quiet.log.compacted, 4)
        self.node.segments(0, 0, 0, topic="a")
        self.node.maintain()
        self.run_jobs(lambda: quiet.log.compacted > 4)
        self.assertEqual([each.log.compacted for each in (*busy, quiet)], [4, 4, 6])

    def test_small_logs_do_not_wait_for_large_ones(self):
        """If this failed, all logs of a node would wait for a pass that takes minutes, or two would fill its memory."""
        large = [self.create(name, 40) for name in ("large", "huge")]
        self.patch(compaction, "SLOTS", (SLOTS[0], SLOTS[1]._replace(max_log_bytes=large[0].log.size_bytes - 1)))
        small = [self.create(f"t{number}") for number in range(3)]
        self.node.maintain()
        self.run_jobs(lambda: all(each.log.compacted for each in small))
        self.assertEqual(([each.log.compacted for each in large], len(self.steps.jobs)), ([0, 0], 1))
        self.run_jobs()
        self.assertEqual([each.log.compacted for each in large], [80, 80])

    def pause_a_large_pass(self):
        """Begin passes over a large and a small log, and let the first step of the large one take 0.1 s."""
        large = self.create("large", 40)
        self.patch(compaction, "SLOTS", (SLOTS[0], SLOTS[1]._replace(max_log_bytes=large.log.size_bytes - 1)))
        small = [self.create(f"t{number}") for number in range(3)]
        self.node.maintain()
        self.node.clock.advance(0.1)
        self.run_jobs()
        return large, small

    def test_small_logs_do_not_wait_for_long_steps(self):
        """If this failed, each job of a small log would wait for a large log's batch, and 1,000 would take minutes."""
        large, small = self.pause_a_large_pass()
        self.assertEqual([each.log.compacted for each in (large, *small)], [0, 4, 4, 4])
        self.node.clock.advance(0.11)
        self.run_jobs()
        self.assertEqual(large.log.compacted, 80)

    def test_a_log_is_deleted_while_its_pass_pauses(self):
        """If this failed, a job would read the files of a deleted log, or its slot would stay in use."""
        self.pause_a_large_pass()
        self.node.result(self.node.cluster.submit, DeleteTopic("large"))
        self.node.maintain()
        self.assertEqual((self.steps.jobs, self.backlog("compaction")), ([], 0))

    def test_delete_records_does_not_wait_for_a_pass(self):
        """If this failed, a client would wait for the compaction of its own log, or of another."""
        large, other = self.create("large", 40), self.create("other", cleanup_policy="delete")
        self.node.maintain()
        deletions = [replica.delete_records(3) for replica in (other, large)]
        for _ in range(10):
            self.node.settle()
            self.steps.finish()
        self.assertEqual(([*map(self.successResultOf, deletions)], large.log.compacted), ([3, 3], 0))

    def test_retention_interrupts_a_log_only_once(self):
        """If this failed, a log whose pass takes longer than retention's interval would never be compacted."""
        large = self.create("large", 40)
        for start, compacted in (2, 0), (4, 80):
            self.node.maintain()
            self.node.result(large.follow_start, start)
            self.run_jobs()
            self.assertEqual((large.log.log_start, large.log.compacted), (start, compacted))

    def test_a_long_wait_is_reported(self):
        """If this failed, an erasure would be late unnoticed, or a long pass alone would be reported."""
        self.patch(compaction, "SLOTS", SLOTS[:1])
        self.create("a")
        for _ in range(2):
            self.node.maintain(MAX_COMPACTION_DELAY_S)
        self.assertEqual([*self.node.upkeep.problems()], [])
        self.create("b")
        for _ in range(2):
            self.node.maintain(MAX_COMPACTION_DELAY_S)
        self.assertEqual(
            [each["text"] for each in self.node.upkeep.problems()],
            ["n1 has 2 logs to compact. One has waited for 60 minutes."],
        )
        self.run_jobs()
        self.assertEqual([*self.node.upkeep.problems()], [])

    def test_a_pass_that_is_given_up_leaves_no_file(self):
        """If this failed, records would stay in a rewritten file after their deletion."""
        large = self.create("large", 40)
        rewritten = lambda: [path for path in self.node.disk.by_path() if path.endswith(".cleaned")]  # noqa: E731
        self.node.maintain()
        self.run_jobs(rewritten)
        large.delete_records(3)
        self.run_jobs()
        self.assertEqual((large.log.log_start, large.log.compacted, rewritten()), (3, 0, []))

    def test_a_topic_is_deleted_during_its_pass(self):
        """If this failed, the logs behind it would never be compacted."""
        self.patch(compaction, "SLOTS", SLOTS[:1])
        last = [self.create(name) for name in "abc"][-1]
        self.node.maintain()
        for name in "ab":
            self.node.submit(DeleteTopic(name))
        self.run_jobs()
        self.assertEqual((last.log.compacted, self.node.upkeep.compaction.due_since), (4, {}))


class RetentionTests(SteppedCase):
    def test_delete_records_does_not_wait_for_retention(self):
        """If this failed, a client or a new topic would wait for the start records of thousands of logs."""
        expired = [self.create(f"t{n}", cleanup_policy="delete", retention_ms="1000") for n in range(3 * MAX_MOVES)]
        other = self.create("other", cleanup_policy="delete")
        self.node.now_ms += 2000
        self.node.maintain()
        self.assertEqual((len(self.steps.jobs), self.backlog("retention")), (MAX_MOVES, 2 * len(expired)))
        deleted = other.delete_records(2)
        self.run_jobs(lambda: deleted.called)
        self.assertLessEqual(sum(each.log.log_start > 0 for each in expired), 2 * MAX_MOVES)
        self.run_jobs()
        self.assertEqual(({each.log.log_start for each in expired}, self.backlog("retention")), ({4}, 0))
