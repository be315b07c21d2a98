"""The decisions about a failed record: its next pause, where it waits, and when it is accepted."""

import contextlib
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from traceback import extract_tb
from uuid import UUID

from twisted.logger import LogLevel, capturedLogs, eventAsText
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Retry
from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue.retry_topic import RetryTopic
from nebula.client.core.jobs.queue.session import ACCEPT, RELEASE
from nebula.errors import InvalidArgument, InvalidGroup, NotAuthorised
from nebula.records.retries import RetryState, job_headers, retry_id, retry_topic
from nebula.wire import errors
from tests.client.scripted import produced
from tests.client.scripted_queue import ManualHandler, QueueCase

TIER = "quick"

STATE = RetryState("mails", 2, 70, 1_700_000_000_000, 3, 4, 5000, 1_700_000_009_000, "OSError: é")


class FormatTests(SynchronousTestCase):
    def test_headers(self):
        """If this failed, a job's own headers would change, or be taken for those of its retry or schedule."""
        own = (("a", None), ("retry.attempts", b"9"), ("nebula.id", b"x"), ("retry.header.b", b""), ("a", b"1"))
        stored = [*STATE.headers(own), ("nebula.id", b"of the delivery")]
        self.assertEqual((RetryState.of(stored), job_headers(stored)), (STATE, own))

    def test_invalid_headers(self):
        """If this failed, a record that someone has published to the retry topic could stop its workers."""
        for wrong in (("retry.offset", b"x"), ("retry.due", None), ("retry.attempts", b"-1")):
            self.assertIsNone(RetryState.of([*STATE.headers(()), wrong]))
        self.assertIsNone(RetryState.of([]))

    def test_names(self):
        """If this failed, one job's retry would replace another's, or two groups would share their retries."""
        same = retry_id(STATE._replace(attempts=4, due_ms=0), b"k", b"v")
        others = [retry_id(STATE._replace(**{name: 1}), b"k", b"v") for name in ("partition", "offset", "timestamp")]
        others += [retry_id(STATE, b"k", b"w"), retry_id(STATE, None, b"v"), same]
        self.assertEqual((retry_id(STATE, b"k", b"v"), len(set(others))), (same, 6))
        self.assertEqual(retry_topic("mailers"), "retry.mailers")
        self.assertNotEqual(retry_topic("a b"), retry_topic("a/b"))


class WaitingPlaceTests(QueueCase):
    """The test decides whether a schedule is stored."""

    def fail_job(self, error, deliveries=1, **options):
        self.begin()
        self.handler, self.stored, self.states = ManualHandler(), self.world.loop.promise(), []
        self.patch(RetryTopic, "schedule", lambda _topic, _job, state, _due: self.states.append(state) or self.stored)
        self.client.run(self.handler, "stars", group="g", protocol="share", **options)
        self.offer(0, deliveries=deliveries)
        self.handler.fail(0, error)
        self.assertEqual(self.acknowledged(), [])

    def test_a_job_is_accepted_after_its_schedule(self):
        """If this failed, a crash could lose a failed job, or its handler would wait for the cluster."""
        for error, deliveries, options, attempts in (
            (OSError(), 1, {"retry_for": 60}, 1),
            (OSError(), 5, {"tries": 6}, 5),
            (Retry(11), 2, {}, 2),
            (Retry(0, count=False), 2, {}, 1),
        ):
            self.fail_job(error, deliveries, **options)
            self.offer(1)
            self.assertEqual((self.handler.started, [state.attempts for state in self.states]), ([0, 1], [attempts]))
            self.stored.resolve(None)
            self.assertEqual(self.acknowledged(), [(0, ACCEPT, {})])

    def test_a_refused_schedule(self):
        """If this failed, a job without a schedule would be accepted, or the broker would give it up."""
        self.fail_job(Retry(20))
        self.stored.reject(NotAuthorised("no ACL"))
        self.assertEqual([acknowledgement[:2] for acknowledgement in self.acknowledged()], [(0, RELEASE)])
        self.assertEqual(self.warnings("no ACL"), 1)
        for error, deliveries in ((Retry(1.2), 5), (Retry(1.2, count=False), 1)):
            self.fail_job(error, deliveries, tries=6)
            self.stored.reject(NotAuthorised("no ACL"))
            self.assertEqual((self.acknowledged(1.0), self.handler.started), ([], [0, 0]))


class AttemptTests(QueueCase):
    def work(self, handler, **options):
        running = self.client.run(handler, "stars", group="g", protocol="share", **options)
        self.offer(0, 1)
        return running

    def test_context_and_hook(self):
        """If this failed, a job would begin with its predecessor's variables, or run outside the hook."""
        tenant, events = ContextVar("tenant"), []
        self.addCleanup(tenant.reset, tenant.set("of the program"))

        @contextmanager
        def hook(job):
            events.append(tenant.get())
            tenant.set(job.offset)
            try:
                yield
            except OSError:
                events.append("failed")
                raise

        @asynccontextmanager
        async def async_hook(job):
            with hook(job):
                yield

        async def handle(job):
            await self.client._host.sleep(0.01)
            events.append(tenant.get())
            if job.offset:
                raise OSError

        for each in (hook, async_hook):
            self.begin()
            events.clear()
            self.work(handle, around_attempt=each)
            self.assertEqual(events, ["of the program", 0, "of the program", 1, "failed"])
            self.assertEqual(
                [acknowledgement[:2] for acknowledgement in self.acknowledged()], [(0, ACCEPT), (1, RELEASE)]
            )

    def test_mistakes(self):
        """If this failed, a wrong argument would make a dead letter of each record, or let it pass as finished."""
        for handler, options in (
            (print, {"around_attempt": 5}),
            (print, {"around_attempt": lambda _job: (yield)}),
            (lambda _job: (each for each in "a"), {"around_attempt": lambda _job: contextlib.suppress(Exception)}),
            (print, {"retry_for": 0}),
            (print, {"retry_for": 60, "pause": 0}),
            (print, {"max_pause": "1m"}),
            (print, {"topic_order": "first"}),
        ):
            self.begin()
            self.fails(InvalidArgument, self.work(handler, **options))
            self.assertNotIn(ACCEPT, [acknowledgement[1] for acknowledgement in self.acknowledged()])

    def test_a_time_limit_is_logged_with_its_place(self):
        """If this failed, an error tracker would not learn of a dead letter, or not where its handler has hung."""

        async def hang(_job):
            await self.client._host.sleep(100)

        with capturedLogs() as events:
            self.work(hang, time_limit=1, tries=1)
            self.world.run(1.0)
        (failure,) = (event["log_failure"] for event in events if event["log_level"] is LogLevel.error)
        self.assertEqual((failure.type, extract_tb(failure.value.__traceback__)[-1].name), (TimeoutError, "hang"))
        self.assertIn(b"in hang", dict(self.stored("stars-dead")[0].headers)["dead.traceback"])

    def test_a_traceback_has_no_control_characters(self):
        """If this failed, a record that an error quotes could steer the terminal which shows the worker's log."""
        error = OSError("a\nno file \x1b[2J\u202e")

        def fail(_job):
            raise error

        with capturedLogs() as events:
            self.work(fail, tries=1)
            self.world.run(1.0)
        event = next(event for event in events if event["log_level"] is LogLevel.error)
        self.assertEqual(eventAsText(event).splitlines()[-1], r"    | no file \x1b[2J\u202e")
        self.assertIs(event["log_failure"].value, error)

    def test_a_time_limit_in_an_outage(self):
        """If this failed, handlers that wait in `publish` would use up their attempts."""
        self.always(apis.PRODUCE, produced(errors.NOT_ENOUGH_REPLICAS))
        self.work(lambda _job: self.client.publish("stars", None, "bill"), time_limit=1, tries=1)
        self.world.run(2.5)
        self.assertEqual(self.warnings("while publishing was stalled"), 2)
        self.assertEqual({acknowledgement[1] for acknowledgement in self.acknowledged(0)} & {ACCEPT, RELEASE}, set())

    def test_a_group_of_another_kind(self):
        """If this failed, a worker would wait indefinitely for a group that it can never join."""
        refusal = {"error_code": errors.GROUP_ID_NOT_FOUND, "error_message": "in any words"}
        self.always(apis.SHARE_HEARTBEAT, refusal)
        self.fails(InvalidGroup, self.work(print), "nebula group delete g")

    def test_a_uuid_as_key(self):
        """If this failed, a UUID and its text would be different keys."""
        self.result(self.client.publish("stars", UUID(int=7), "v", headers={"order": UUID(int=7)}))
        text = b"00000000-0000-0000-0000-000000000007"
        self.assertEqual((self.stored()[-1].key, *self.stored()[-1].headers), (text, ("order", text)))
