"""A queue's retries follow its lag, its resets and its deletion. Real workers and a real node, in simulated time."""

import contextlib
from datetime import timedelta
from functools import partial
from unittest.mock import patch

from nebula.client import Retry
from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.connections.apis import HIGHEST
from nebula.client.core.jobs.policy import WaitingPlace
from nebula.client.core.jobs.queue import source as queue_source
from nebula.client.core.jobs.queue.retry_topic import RetryTopic
from nebula.cluster.shares import tenants
from nebula.errors import TopicExists
from nebula.records.letters import COPY_TOPIC_CONFIGS, LETTERS_ALLOWED, origin_of, spare_letter_topic
from nebula.records.resends import job_of_letter
from nebula.records.retries import GROUP_CONFIG, TOPICS_CONFIG, RetryState, RetryTopicStatus
from nebula.wire.queue_restrictions import MAX_RUNNING_PER_KEY
from tests.support.apis import Api
from tests.system.simulation.test_job_retries import MAILS, REPORTS, RETRIES, Program, SceneCase

TIER = "quick"
ALSO_TESTS = ("broker/coordinators", "client")


class RetryCase(SceneCase):
    def postpone(self, *pauses, topic=MAILS):
        """Let a worker postpone a new job by each of these times, and stop."""

        def handle(job):
            self.note(job)
            raise Retry(float(job.value), count=False)

        self.do(self.admin.publish_many(topic, [(None, str(pause)) for pause in pauses]))
        worker = Program(self.cluster, handle, topic)
        self.wait_for(len(pauses))
        self.cluster.run_for(1.0)
        worker.deploy()
        self.cluster.run_for(0.5)
        self.seen.clear()

    def remaining(self, topics=MAILS):
        """The offsets of the jobs that a new worker gets until the lag is 0."""
        Program(self.cluster, self.note, topics)
        self.cluster.run_for(1.0)
        self.cluster.drain((MAILS,))
        return sorted(job.offset for job in self.seen)

    def lag(self):
        return sum(row.lag for row in self.do(self.admin.group_lag(MAILS)))

    def owner(self):
        configs = self.do(self.admin.topic_configs(RETRIES))
        return configs[GROUP_CONFIG].value, configs[TOPICS_CONFIG].value

    def as_released_workers(self):
        """Let workers create the topic themselves, and use any topic of its name, as those of 0.6.0 do."""

        async def create(retry_topic, deadline):
            with contextlib.suppress(TopicExists):
                await TopicCalls(retry_topic._cluster).create(RETRIES, deadline, 1, configs=COPY_TOPIC_CONFIGS)

        async def status(retry_topic, *_arguments):
            return RetryTopicStatus.READY if await retry_topic._is_readable() else RetryTopicStatus.MISSING

        patches = self.enterContext(contextlib.ExitStack())
        patches.enter_context(patch.multiple(RetryTopic, _create=create, _status=status))
        return patches


class LagTests(RetryCase):
    def test_waiting_retries_are_lag(self):
        """If this failed, a script that waits for a lag of 0 would continue too early, or an alert would fire."""
        self.postpone(4, 4, 4)
        rows = self.do(self.admin.group_lag(MAILS, seconds=True))
        self.assertEqual([(row.topic, row.lag, row.seconds) for row in rows], [(MAILS, 0, 0), (RETRIES, 3, 0)])
        (row,) = self.do(self.admin.report("groups"))["rows"]
        self.assertEqual(row["lag"], 3)
        self.assertEqual((self.remaining(), self.lag()), ([0, 1, 2], 0))


class ResetTests(RetryCase):
    def reset(self, to, **options):
        return self.do(self.admin.reset_group(MAILS, MAILS, to, **options)).discarded_retries

    def test_a_replay_keeps_earlier_retries(self):
        """If this failed, a repeated job would run twice, or an earlier one or another topic's would be lost.
        Half of the retries are due at the reset."""
        self.postpone(5, 12, topic=REPORTS)
        self.postpone(2, 12, 4, 12)
        self.cluster.run_for(3.5)
        lag = self.lag()
        self.assertEqual((self.reset("latest", dry_run=True), self.lag()), (4, lag))
        self.assertEqual([self.reset(2), self.reset(2)], [0, 0])
        self.assertEqual(self.remaining([MAILS, REPORTS]), [0, 0, 1, 1, 2, 3])
        self.assertEqual({job.offset for job in self.seen if not job.redelivered}, {2, 3})

    def test_a_replay_of_no_records(self):
        """If this failed, a replay by time would lose the retries of each partition that has no recent record."""
        self.postpone(4, 4)
        self.assertEqual((self.reset(2), self.remaining()), (0, [0, 1]))

    def test_a_reset_to_latest(self):
        """If this failed, a skipped job would run, or another topic's would be lost. One retry is due at the reset."""
        self.postpone(9, topic=REPORTS)
        self.postpone(2, 8)
        self.cluster.run_for(1.5)
        self.assertEqual([self.reset("latest"), self.reset("latest")], [2, 0])
        self.assertEqual((self.remaining([MAILS, REPORTS]), self.seen[0].topic), ([0], REPORTS))

    def test_a_forward_reset(self):
        """If this failed, a job would run although its group was reset past it."""
        self.postpone(4, 4)
        self.cluster.send(MAILS, ["healthy"] * 2)
        self.cluster.run_for(0.5)
        self.assertEqual((self.reset(3), self.remaining()), (2, [3]))

    def test_retries_behind_a_position(self):
        """If this failed, a key at its limit would hold back the retries of others, or a reset would lose its retries,
        or take finished ones for waiting."""

        def handle(job):
            if not job.redelivered:
                raise Retry(3, count=False)
            self.note(job)
            return worker.pause(8) if job.key == b"a" else None

        self.patch(tenants, "MAX_RUNS", 10)
        self.do(self.admin.alter_group_configs(MAILS, {MAX_RUNNING_PER_KEY: 1}))
        self.do(self.admin.publish_many(MAILS, [(key, "job") for key in "ab" * 20]))
        worker = Program(self.cluster, handle, concurrency=2)
        self.wait_for(21)
        self.assertEqual([job.offset for job in self.seen if job.key == b"a"], [0])
        worker.deploy()
        self.cluster.run_for(9.0)
        self.seen.clear()
        self.assertEqual(self.reset("latest", dry_run=True), 19)
        self.assertEqual((self.reset(30), self.remaining()), (0, [*range(2, 30, 2), *range(30, 40)]))

    def test_a_skip_keeps_later_retries(self):
        """If this failed, skipping one stuck job would delete the later jobs that wait for a retry."""

        def handle(job):
            self.note(job)
            raise Retry(4, count=job.offset in (0, 2))

        def choose_wait(attempt, _queue):
            return WaitingPlace.PARTITION if attempt.history.attempts else WaitingPlace.RETRY_TOPIC

        self.patch(queue_source, "choose_wait", choose_wait)  # as if only some workers could use the retry topic
        self.cluster.send(MAILS, ["healthy"] * 4)
        worker = Program(self.cluster, handle)
        self.wait_for(4)
        self.cluster.run_for(1.0)
        worker.deploy()
        self.cluster.run_for(0.5)
        self.seen.clear()
        self.assertEqual((self.reset(1), self.remaining()), (0, [1, 2, 3]))

    def test_deleting_the_offsets_of_one_topic(self):
        """If this failed, the topic's jobs would run both afresh and as retries, or another topic's would be lost."""
        self.postpone(3, 9, topic=REPORTS)
        self.postpone(2, 8)
        self.cluster.run_for(1.5)
        api, body = Api.DeleteShareGroupOffsets, {"group_id": MAILS, "topics": [{"topic_name": MAILS}]}
        self.enterContext(patch.dict(HIGHEST, {api: 0}))  # only Kafka's clients have this call
        self.do(self.admin._ask(partial(self.admin._core.groups._ask, MAILS, api, body, lambda it: it), None))
        self.assertEqual((self.cluster.waiting(MAILS), self.lag()), (1, 2))
        self.assertEqual(self.remaining([MAILS, REPORTS]), [0, 0, 1, 1])
        self.assertEqual({(job.topic, job.redelivered) for job in self.seen}, {(MAILS, False), (REPORTS, True)})

    def test_deleting_the_group(self):
        """If this failed, a later group of that name would get old retries, whether they were due or not,
        or a script that then deletes the retry topic would fail."""
        self.postpone(2, 6)
        self.cluster.run_for(1.5)
        self.do(self.admin.delete_group(MAILS))
        self.assertEqual((self.cluster.waiting(MAILS), len(self.do(self.read(RETRIES)))), (0, 1))
        self.assertEqual(self.remaining(), [0, 1])


class LetterTests(RetryCase):
    def letters(self):
        return sorted(job_of_letter(each.headers, MAILS).offset for each in self.do(self.read(f"dlq.{MAILS}")))

    def postpone_two(self):
        """One retry is due afterwards, and one is still scheduled."""
        self.postpone(2, 60)
        self.cluster.run_for(1.5)

    def test_skipped_retries_become_letters(self):
        """If this failed, a reset to the end would drop failed jobs without a trace, or they could not be resent."""
        self.postpone_two()
        for _ in range(2):
            self.do(self.admin.reset_group(MAILS, MAILS, "latest"))
        self.assertEqual((self.letters(), self.lag()), ([0, 1], 0))
        self.do(self.admin.resend_jobs(MAILS, all=True))
        self.assertEqual((self.remaining(), sorted(job.value for job in self.seen)), ([0, 1], [b"2", b"60"]))

    def test_the_retries_of_a_deleted_group_become_letters(self):
        """If this failed, deleting a group would drop failed jobs without a trace."""
        self.postpone_two()
        self.do(self.admin.delete_group(MAILS))
        self.assertEqual(self.letters(), [0, 1])

    def test_a_forged_retry_names_no_record(self):
        """If this failed, a worker could have a resend copy any record of a topic that it may not read."""
        self.postpone_two()
        self.do(self.admin.alter_group_configs(MAILS, {"errors.deadletterqueue.copy.record.enable": "false"}))
        forged = RetryState("salaries", 0, 7, 0, 1, 1, 0, 0, "").headers([])
        self.do(self.admin.publish(RETRIES, None, "v", headers=forged))
        self.do(self.admin.delete_group(MAILS))
        origins = [origin_of(each.key, each.value, each.headers) for each in self.do(self.read(f"dlq.{MAILS}"))]
        self.assertEqual(len(origins), 3)
        self.assertNotIn(("salaries", 7), [each and (each.topic, each.offset) for each in origins])

    def test_repeated_jobs_get_no_letters(self):
        """If this failed, a job would run after a replay, and again when its letter is resent."""
        self.postpone_two()
        self.do(self.admin.reset_group(MAILS, MAILS, "earliest"))
        self.assertEqual(self.letters(), [])

    def test_retries_stay_if_their_letters_cannot_be_written(self):
        """If this failed, a reset would drop the retries although they have no letters."""
        self.postpone_two()
        self.do(self.admin.alter_topic_configs(f"dlq.{MAILS}", {LETTERS_ALLOWED: "false"}))
        self.do(self.admin.create_topic(spare_letter_topic(MAILS), configs={LETTERS_ALLOWED: "false"}))
        lag = self.lag()
        refusal = self.do(self.admin.reset_group(MAILS, MAILS, "latest").addErrback(lambda failure: failure.value))
        self.assertIn("cannot become dead letters", str(refusal))
        self.assertEqual((self.lag(), self.cluster.waiting(MAILS)), (lag, 1))

    def test_a_group_without_letters(self):
        """If this failed, a group that has switched its letters off could not be reset."""
        self.postpone_two()
        self.do(self.admin.alter_group_configs(MAILS, {"errors.deadletterqueue.topic.name": ""}))
        self.do(self.admin.reset_group(MAILS, MAILS, "latest"))
        self.assertEqual((self.letters(), self.lag()), ([], 0))


class OwnershipTests(RetryCase):
    def test_the_retries_of_released_workers(self):
        """If this failed, the retries that 0.6.0 has stored would match patterns, and survive a reset."""
        self.as_released_workers()
        self.postpone(60)
        self.cluster.run_for(1.0)
        self.assertEqual((self.owner(), self.lag()), ((MAILS, MAILS), 1))

    def test_a_users_own_topic(self):
        """If this failed, workers would write to a user's topic or run its records, or the group would delete it."""
        self.do(self.admin.create_topic(RETRIES, 1))
        self.do(self.admin.publish(RETRIES, None, "mine", at=timedelta(seconds=1)))
        self.postpone(60)
        self.assertEqual((self.owner(), self.cluster.waiting(MAILS)), (("", ""), 0))
        self.do(self.admin.delete_group(MAILS))
        self.assertEqual([record.value for record in self.do(self.read(RETRIES))], [b"mine"])

    def test_a_topic_that_was_created_in_advance(self):
        """If this failed, an operator who creates all topics, as was possible with 0.6.0, would have to change one."""
        self.do(self.admin.create_topic(RETRIES, 2))
        self.postpone(3)
        self.assertEqual((self.owner(), self.cluster.waiting(MAILS)), ((MAILS, MAILS), 1))
        self.assertEqual(self.remaining(), [0])

    def assert_not_used(self):
        self.postpone(60)
        self.assertEqual(self.owner(), ("", ""))
        self.assertEqual([row.topic for row in self.do(self.admin.group_lag(MAILS))], [MAILS])

    def test_a_users_topic_without_schedules(self):
        """If this failed, a topic would count as unused because its first partition is empty."""
        self.do(self.admin.create_topic(RETRIES, 2))
        self.do(self.admin.publish(RETRIES, None, "mine", partition=1))
        self.assert_not_used()

    def test_a_users_topic_with_only_a_schedule(self):
        """If this failed, workers would run a user's record when it is due."""
        self.do(self.admin.create_topic(RETRIES, 1))
        self.do(self.admin.publish(RETRIES, None, "mine", at=timedelta(hours=1)))
        self.assert_not_used()

    def test_an_empty_compacted_topic(self):
        """If this failed, compaction would delete the retries of jobs with equal keys."""
        self.do(self.admin.create_topic(RETRIES, 1, configs={"cleanup.policy": "compact"}))
        self.assert_not_used()

    def test_an_operator_hands_a_topic_over(self):
        """If this failed, the advice of the worker's warning would not work."""
        self.do(self.admin.create_topic(RETRIES, 1, configs={GROUP_CONFIG: MAILS}))
        self.postpone(60)
        self.assertEqual((self.owner(), self.cluster.waiting(MAILS)), ((MAILS, MAILS), 1))

    def test_a_users_topic_that_released_workers_have_used(self):
        """If this failed, the topic would be taken over, its retries would never run, or new ones be refused."""
        released = self.as_released_workers()
        self.do(self.admin.create_topic(RETRIES, 1))
        self.do(self.admin.publish(RETRIES, None, "mine", at=timedelta(seconds=3600)))
        self.postpone(3)
        released.close()
        worker = Program(self.cluster, self.note)
        self.wait_for(1, 5.0)
        worker.deploy()
        self.cluster.run_for(1.0)
        self.seen.clear()
        self.postpone(60)
        self.assertEqual((self.owner(), self.cluster.waiting(MAILS)), (("", ""), 2))

    def test_workers_get_the_retries_of_their_own_topics(self):
        """If this failed, an idle worker would keep taking the retries of a busy one."""

        async def fail_once(job):
            self.note(job)
            await busy.pause(0.2)
            if job.attempt == 1:
                raise OSError

        Program(self.cluster, self.note, REPORTS, retry_for=60)
        self.cluster.run_for(1.0)
        self.cluster.send(MAILS, ["healthy"] * 6)
        busy = Program(self.cluster, fail_once, retry_for=60, pause=0.1)
        self.wait_for(12)
        self.assertEqual([record.partition for record in self.do(self.read(RETRIES))], [1] * 6)
