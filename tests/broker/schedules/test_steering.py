"""Listing, running and discarding waiting retries on a single node, whose time the test controls."""

from twisted.internet.defer import Deferred

from nebula import native
from nebula.broker.schedules import retry_labels, steering
from nebula.cluster.admission import TopicNotWritable
from nebula.records.job_selection import ALL_JOBS, JobRange, JobSelection
from nebula.records.record import build_batch
from nebula.records.retries import RetryOwner, RetryState, retry_id
from nebula.records.schedules import Schedule
from tests.broker.replicas.test_transactions import finish
from tests.broker.schedules.test_delivery import IN_TRANSACTION, ScheduleCase, cancellation, schedule
from tests.broker.upkeep.node import START_MS

TIER = "quick"

RETRIES = "__schedules.retry.g"


def retry_row(offset, error="OSError: down", due_ms=60_000):
    state = RetryState("t", 0, offset, START_MS, 2, 2, 70_000, START_MS + due_ms, error)
    value = b"%d" % offset
    stored = Schedule(state.due_ms, b"k" if offset % 2 else None, value, state.headers([("own", b"1")])).stored()
    return retry_id(state, None, value).encode(), *stored, START_MS


def retries(*errors):
    return build_batch([retry_row(offset, error, 60_000 - offset) for offset, error in enumerate(errors)])


class SteeringCase(ScheduleCase):
    def setUp(self):
        super().setUp()
        self.node.create("retry.g", **RetryOwner("g", ("t",)).configs())
        self.node.create(RETRIES, cleanup_policy="compact")
        self.own = self.node.replica(RETRIES)

    def outcome(self, coroutine):
        running = Deferred.fromCoroutine(coroutine)
        for _ in range(200):
            if not running.called:
                self.node.step_on(0.03)
                self.node.settle()
        return running

    async def action(self, action, jobs=ALL_JOBS, step=None):
        count = 0
        while step is None or step.start < step.end:
            step = await steering.ask_for_step(self.node.cluster, "g", action, jobs, step)
            count += step.retries
        return count

    def steer(self, *arguments):
        return self.successResultOf(self.outcome(self.action(*arguments)))

    def counts(self):
        self.wait(1)
        rows = self.successResultOf(self.outcome(self.service.steering(RETRIES).counts()))
        return {row.pattern: row.retries for row in rows}

    def jobs_run(self):
        self.wait()
        return sorted(int(record.value) for record in self.committed("retry.g"))


class CountTests(SteeringCase):
    def test_sums_follow_the_log(self):
        """If this failed, the sums by error would keep retries that were replaced, cancelled or delivered."""
        self.add(retries("HTTP 503", "HTTP 404", "timeout\nat line 1", "refused"), schedule(b"other", 90_000))
        self.assertEqual(self.counts(), {"HTTP 503": 1, "HTTP 404": 1, "timeout": 1, "refused": 1, "": 1})
        self.add(build_batch([retry_row(0, "timeout"), retry_row(3, "late", 0)]), cancellation(retry_row(1)[0]))
        self.assertEqual(self.counts(), {"timeout": 2, "": 1})

    def test_without_the_extension(self):
        """If this failed, a node without the C extension would not know the errors."""
        self.patch(native, "columns", None)
        self.test_sums_follow_the_log()

    def test_too_many_errors(self):
        """If this failed, errors that quote their input would fill the memory, or escape a selection."""
        self.patch(retry_labels, "MAX_PATTERNS", 1)
        self.add(retries("KeyError: x", "KeyError: y", "KeyError: z"))
        self.assertEqual(self.counts(), {"KeyError: x": 1, "KeyError": 2})
        self.assertEqual([self.steer(action, JobSelection(error=": y")) for action in ("count", "run")], [1, 1])
        self.assertEqual(self.jobs_run(), [1])


class ActionTests(SteeringCase):
    def test_selections(self):
        """If this failed, a preview would be wrong, or an action would change jobs that were not selected."""
        self.add(retries("HTTP 503", "HTTP 404", "HTTP 404 again", "refused", "refused"))
        for error, count in {"HTTP": 3, "404": 2, "HTTP #": 3, "=HTTP #": 0, "=HTTP 404": 1, "http": 0}.items():
            self.assertEqual(self.steer("count", JobSelection(error=error)), count, error)
        self.assertEqual(self.steer("discard", JobSelection([])), 0)
        self.assertEqual(self.steer("discard", JobSelection.parse(["t-0@3", "t-1@4", "u-0@4", "t-0@65536"], None)), 1)
        self.assertEqual(self.steer("discard", JobSelection([JobRange("t", 0, 0, 2)], "404")), 1)
        self.assertEqual((self.steer("run"), self.jobs_run()), (3, [0, 2, 4]))

    def test_the_skipped_pause(self):
        """If this failed, running a retry early would use up its retry time, or change its job."""
        self.add(build_batch([retry_row(1)]))
        self.steer("run")
        self.wait()
        (record,) = self.committed("retry.g")
        self.assertEqual((record.key, record.value, record.headers[0]), (b"k", b"1", ("own", b"1")))
        self.assertEqual(RetryState.of(record.headers)[4:8], (2, 2, 10_000, START_MS))

    def test_other_schedules_stay(self):
        """If this failed, a discard would delete the schedules of a user's own topic."""
        self.add(retries("a"), schedule(b"other", 90_000))
        self.assertEqual((self.steer("count"), self.steer("discard"), self.counts()), (1, 1, {"": 1}))

    def test_many_steps(self):
        """If this failed, an action would miss retries at the end of a step or a batch."""
        for name, value in {"STEP_RETRIES": 7, "BATCH_RETRIES": 3, "ENTRIES_PER_SLICE": 4}.items():
            self.patch(steering, name, value)
        self.add(retries(*"x" * 30), *(build_batch([retry_row(offset)]) for offset in range(30, 40)))
        self.assertEqual((self.steer("run"), self.jobs_run()), (40, list(range(40))))

    def test_a_repeated_step(self):
        """If this failed, a step whose response was lost would run a job again that has failed meanwhile."""
        self.add(retries("a"))
        first = self.successResultOf(self.outcome(steering.ask_for_step(self.node.cluster, "g", "run", ALL_JOBS, None)))
        self.assertEqual((self.steer("run", ALL_JOBS, first), self.jobs_run()), (1, [0]))
        self.add(retries("a"))
        self.assertEqual((self.steer("run", ALL_JOBS, first), self.jobs_run()), (0, [0]))

    def test_concurrent_actions(self):
        """If this failed, a job would run although its discard was confirmed."""
        self.add(retries("a"))
        self.wait()
        discard = Deferred.fromCoroutine(self.action("discard"))
        self.assertEqual((self.steer("run"), self.successResultOf(discard), self.jobs_run()), (0, 1, []))

    def test_during_a_delivery(self):
        """If this failed, a job that becomes due would be reported as discarded, and run."""
        self.add(retries("a"))
        self.wait()
        proceed, admit = Deferred(), self.node.broker.transactions.admit

        async def admit_later(*arguments, **options):
            patch.restore()
            await proceed
            await admit(*arguments, **options)

        patch = self.patch(self.node.broker.transactions, "admit", admit_later)
        self.node.now_ms += 60_000
        self.wait()
        discard = Deferred.fromCoroutine(self.action("discard"))
        self.wait(1)
        self.assertNoResult(discard)
        proceed.callback(None)
        self.assertEqual((self.jobs_run(), self.successResultOf(discard)), ([0], 0))

    def run_after_open_delivery(self, is_committed):
        self.add(retries("a"), cancellation(retry_row(0)[0], **IN_TRANSACTION))
        running = Deferred.fromCoroutine(self.action("run"))
        self.wait(1)
        finish(self.own, 70_000, committed=is_committed)
        return self.jobs_run(), self.successResultOf(running)

    def test_an_earlier_leader_commits(self):
        """If this failed, a job that an earlier leader has delivered would run twice."""
        self.assertEqual(self.run_after_open_delivery(True), ([], 0))

    def test_an_earlier_leader_aborts(self):
        """If this failed, an action would miss a job whose delivery fails."""
        self.assertEqual(self.run_after_open_delivery(False), ([0], 1))

    def test_a_copy(self):
        """If this failed, an action would write to a mirror, whose offsets are its source's."""
        self.add(retries("a"))
        self.wait()
        self.patch(self.service.schedulers[RETRIES], "write_refusal", lambda: "it is a mirror")
        self.failureResultOf(self.outcome(self.action("discard")), TopicNotWritable)
        self.assertEqual(self.counts(), {"a": 1})
