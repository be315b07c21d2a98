"""`run_jobs` and a worker's treatment of a handler's errors, on simulated time."""

import json
from contextlib import contextmanager
from contextvars import ContextVar

from twisted.internet.defer import Deferred

from nebula.client import GiveUp, Retry
from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue import retry_topic
from nebula.client.core.jobs.queue.retry_topic import RetryTopic
from nebula.client.core.jobs.queue.session import ACCEPT, RELEASE, RENEW
from nebula.errors import ConnectionRefused, InvalidArgument, NoSuchTopic, NotAuthorised
from nebula.records.retries import RetryState
from nebula.wire.errors import TOPIC_AUTHORIZATION_FAILED
from tests.client.scripted import one_row, produced
from tests.client.scripted_queue import ManualHandler, QueueCase
from tests.client.test_worker_outcomes import GroupCase, raising

TIER = "quick"


class RunJobsTests(QueueCase):
    def work(self, handler, deliveries=1, **options):
        """Have job 0 delivered. `retries` gets the state of each retry that is stored."""

        async def schedule(_topic, _job, state, _due):
            self.retries.append(state)

        self.begin()
        self.retries = []
        self.patch(RetryTopic, "schedule", schedule)
        running = self.client.run_jobs(handler, "stars", group="g", **options)
        self.offer(0, deliveries=deliveries)
        return running

    def test_which_errors_end_a_job(self):
        """If this failed, an error page or a bad deployment would make dead letters, or a hopeless job would stay."""
        for handler, options, letters in (
            (lambda _job: json.loads("<html>502</html>"), {}, 0),
            (lambda _job: b"\xff".decode(), {}, 0),
            (lambda job: job.missing, {}, 0),
            (lambda job: job._replace(offset=9, value=b"x").json(), {}, 0),
            (raising(GiveUp("no such user")), {}, 1),
            (lambda job: job.json(into=list), {}, 1),
            (len, {"into": list, "tries": 5}, 1),
            (raising(KeyError()), {"give_up_on": LookupError}, 1),
            (raising(OSError()), {"tries": 1}, 1),
        ):
            self.work(handler, **options)
            self.assertEqual((len(self.values("stars-dead")), len(self.retries)), (letters, 1 - letters), options)
            self.assertEqual(self.acknowledged(), [(0, ACCEPT, {})])

    def test_a_refused_letter_uses_a_delivery(self):
        """If this failed, a job whose letter may not be written would stop one worker after the other, without end."""
        running = self.work(handler := ManualHandler())
        self.always(apis.PRODUCE, produced(TOPIC_AUTHORIZATION_FAILED, "stars-dead"))
        handler.fail(0, GiveUp())
        self.fails(NotAuthorised, running)
        self.assertEqual(self.acknowledged(), [(0, RELEASE, {})])

    def test_the_handler_sees_its_attempt(self):
        """If this failed, a handler could not tell a first attempt from a later one."""
        for deliveries in (1, 3):
            self.work((seen := []).append, deliveries)
            self.assertEqual([(job.attempt, job.deliveries) for job in seen], [(deliveries, deliveries)])

    def test_a_job_that_waits_for_the_cluster_holds_no_handler(self):
        """If this failed, one unavailable partition would stop all jobs of a queue."""
        self.work(handler := ManualHandler(), pause=5)
        handler.fail(0, ConnectionRefused())
        self.offer(1)
        self.assertEqual((handler.started, self.retries, self.acknowledged()), ([0, 1], [], []))

    def test_a_retry_of_a_topic_that_the_worker_does_not_read(self):
        """If this failed, a handler would get another kind of job, or that job's retry would be lost or changed."""
        state, stored = RetryState("mails", 0, 7, 0, 2, 2, 500, 0, "OSError"), []

        async def refuse(*_arguments):
            raise NotAuthorised

        async def store(_topic, job, state, _due):
            stored.append((job.topic, state))

        self.patch(retry_topic, "retry_topic", lambda _group: "stars")  # the scripted leaders have only this topic
        for schedule, expected in ((store, ACCEPT), (refuse, RELEASE)):
            self.begin()
            self.always(apis.DESCRIBE_SHARE, one_row())
            self.patch(RetryTopic, "schedule", schedule)
            self.append(b"job", headers=state.headers(()))
            self.client.run_jobs((seen := []).append, "stars", group="g")
            self.offer(5)
            observed = [acknowledgement[:2] for acknowledgement in self.acknowledged(61) if acknowledgement[1] != RENEW]
            self.assertEqual((seen, observed), ([], [(5, expected)]))
        self.assertEqual(stored, [("mails", state)])

    def test_mistakes(self):
        """If this failed, a wrong argument would be ignored, or be noticed only when a job fails."""
        for options in (
            {"retry_for": None},
            {"tries": 0},
            {"pause": 0},
            {"give_up_on": "KeyError"},
            {"on_dead_letter": 5},
            {"on_dead_letter": lambda _record: None},
        ):
            self.fails(InvalidArgument, self.work(len, **options), next(iter(options)))
        for name, hint in (("protocol", "argument of run"), ("linger", "of the client"), ("trys", "tries")):
            self.fails(TypeError, self.work(len, **{name: 1}), hint)
        self.fails(InvalidArgument, self.client.run(len, "stars", group="g", context="thread"), "one thread")


class FailureTests(GroupCase):
    def test_errors_of_run(self):
        """If this failed, `run` would give up before its time, or misjudge an error that says what it wants."""
        for error, options, attempts in (
            (ValueError(), {"give_up_on": ValueError}, 1),
            (ValueError(), {"tries": 6}, 6),
            (GiveUp(), {"tries": 3, "errors": KeyError}, 1),
            (ExceptionGroup("tasks", [Retry(0), GiveUp()]), {}, 1),
            (NoSuchTopic(), {"tries": 2}, 2),
        ):
            self.begin()
            self.result(self.work(handler := raising(*[error] * 9), **options))
            self.assertEqual((9 - len(handler.left), self.outcome()), (attempts, (1, 1)), error)

    def test_run_holds_back_a_key_for_a_day(self):
        """If this failed, one error page, or a long outage, would let a record overtake an earlier one of its key."""
        for options, hours, outcome in (({}, 23.9, (0, 0)), ({}, 24.1, (2, 1)), ({"retry_for": None}, 48, (0, 0))):
            self.begin()
            self.append(b"1", key=b"k")

            def handle(record):
                if record.offset == 0:
                    self.client._host.now = lambda: self.world.loop.now + ahead_s
                    raise ValueError("not JSON")

            ahead_s = 0
            self.work(handle, max_pause=0.5, **options)
            ahead_s = hours * 3600
            self.world.run(3)
            self.assertEqual(self.outcome(), outcome, (options, hours))

    def test_a_missing_topic_is_no_outage(self):
        """If this failed, a job that publishes to a wrong topic would be retried indefinitely, and block its key."""
        for publishing, options in (({}, {}), ({"timeout": 0.3}, {}), ({}, {"time_limit": 0.3})):
            self.begin(topic_wait=1)
            running = self.work(
                lambda _job, more=publishing: self.client.publish("no", None, "", **more), tries=1, **options
            )
            self.result(running)
            self.assertEqual(self.outcome(), (1, 1))

    def test_only_failures_count_as_attempts(self):
        """If this failed, `attempt` would disagree with `tries`."""
        fail, seen = raising(OSError(), Retry(0, count=False), ConnectionRefused(), OSError()), []
        self.result(self.work(lambda record: seen.append(record) or fail(record)))
        self.assertEqual([(job.attempt, job.deliveries) for job in seen], [(n, None) for n in (1, 2, 2, 2, 3)])

    def test_the_hook_runs_between_the_letter_and_the_commit(self):
        """If this failed, a program would not learn of a final failure, or learn of one that was not stored."""
        calls, done, error = [], Deferred(), OSError()
        running = self.work(raising(OSError(), error), tries=2, on_dead_letter=lambda *args: calls.append(args) or done)
        self.world.run(2)
        self.assertEqual(([(record.attempt, last) for record, last in calls], self.outcome()), ([(2, error)], (0, 1)))
        done.callback(None)
        self.result(running)
        self.assertEqual(self.outcome(), (1, 1))

    def test_a_failing_hook_is_logged(self):
        """If this failed, a bug in the hook would stop the worker, repeat the letter, or go unnoticed."""
        logged = []
        self.client._host.log_failure = lambda _text, error: logged.append(type(error))
        self.result(self.work(raising(GiveUp()), on_dead_letter=lambda _record, _error: 1 / 0))
        self.assertEqual((logged, self.outcome()), ([GiveUp, ZeroDivisionError], (1, 1)))

    def test_a_failure_is_logged_in_the_context_of_its_hook(self):
        """If this failed, an error tracker's event would lack the user of its job."""
        scope = ContextVar("scope", default=None)

        @contextmanager
        def hook(_record):
            token = scope.set("of the hook")
            try:
                yield
            finally:
                scope.reset(token)

        def fail(_record):
            scope.set("of the handler")
            raise GiveUp

        for handler, expected in ((fail, "of the handler"), (lambda _record: Deferred(), "of the hook")):
            self.begin()
            logged = []
            self.client._host.log_failure = lambda _text, _error, logged=logged: logged.append(scope.get())
            self.result(self.work(handler, around_attempt=hook, time_limit=1, tries=1))
            self.assertEqual(logged, [expected])
