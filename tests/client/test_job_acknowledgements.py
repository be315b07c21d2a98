"""The acknowledgements of a queue's worker, and its handling of lost locks and acknowledgements."""

from threading import Event

from nebula.client import Consume, Retry
from nebula.client.core.connections import apis
from nebula.client.core.jobs.job import JobOutcome
from nebula.client.core.jobs.queue.scheduler import JobSlots
from nebula.client.core.jobs.queue.session import ACCEPT, ALONE, REJECT, RELEASE, RENEW
from nebula.client.core.jobs.source import SourceOptions
from nebula.errors import ConnectionRefused, CorruptRecords, NotAuthorised
from nebula.wire import errors
from tests.client.scripted import DISCONNECT, ScriptedCase, produced
from tests.client.scripted_queue import LOCK_S, ManualHandler, QueueCase
from tests.client.sharing_leaders import SharingLeaders

TIER = "quick"

LATE, UNSTARTED = {"lock_lost": True}, {"not_started": True}


class HandlerOutcomeTests(QueueCase):
    def work(self, deliveries=1, **options):
        """Start a worker, whose handler gets job 0."""
        self.handler, self.stop = ManualHandler(), Event()
        running = self.client.run(self.handler, "stars", group="g", protocol="share", stop=self.stop, **options)
        self.offer(0, deliveries=deliveries)
        self.assertEqual(self.handler.started, [0])
        return running

    def test_only_finished_jobs_are_accepted(self):
        """If this failed, a running job between two finished ones would be accepted."""
        self.work(concurrency=4)
        self.offer(1, 2, 3)
        for offset in (3, 0, 2):
            self.handler.finish(offset)
        self.assertEqual(self.acknowledged(), [(offset, ACCEPT, {}) for offset in (0, 2, 3)])
        self.handler.finish(1)
        self.assertEqual(self.acknowledged(), [(1, ACCEPT, {})])

    def test_failed_job_is_released_with_its_pause(self):
        """If this failed, a failed job would be accepted, or come back too early."""
        for deliveries, error, delay_ms in ((1, OSError(), 500), (4, OSError(), 4000), (1, Retry(0.0101), 11)):
            self.begin()
            self.patch(self.core.cluster.environment, "random", lambda: 0.0)
            self.work(deliveries)
            self.handler.fail(0, error)
            self.assertEqual(self.acknowledged(), [(0, RELEASE, {"delay_ms": delay_ms})])
            self.assertEqual(self.values("stars-dead"), [])

    def test_last_attempt_becomes_a_dead_letter(self):
        """If this failed, earlier deliveries would not count."""
        for deliveries, tries in ((2, 2), (5, 5)):
            self.begin()
            self.work(deliveries, tries=tries)
            self.handler.fail(0, OSError())
            self.assertEqual((self.acknowledged(), self.values("stars-dead")), ([(0, ACCEPT, {})], [b"0"]))

    def test_refused_dead_letter_releases_the_job(self):
        """If this failed, a job would be accepted without its dead letter."""
        running = self.work(tries=1)
        self.respond(apis.PRODUCE, produced(errors.TOPIC_AUTHORIZATION_FAILED, "stars-dead"))
        self.handler.fail(0, ValueError())
        self.fails(NotAuthorised, running)
        self.assertEqual([acknowledgement[:2] for acknowledgement in self.acknowledged()], [(0, RELEASE)])

    def test_retries_within_the_worker(self):
        """If this failed, an outage would use a delivery, or a broker without delays would be asked for one."""
        for error, fields in ((ConnectionRefused(), {}), (OSError(), {"delay_max_ms": 0})):
            self.begin()
            self.leaders.fields |= fields
            self.work(deliveries=5, tries=2)
            self.handler.fail(0, error)
            self.assertEqual((self.acknowledged(0.7), self.handler.started), ([], [0, 0]))

    def test_error_that_stops_the_worker_counts_as_a_delivery(self):
        """If this failed, one job could end workers indefinitely."""
        for kind in (OSError, SystemExit):
            self.begin()
            running = self.work(errors=KeyError)
            self.handler.fail(0, kind())
            self.fails(kind, running)
            self.assertEqual(self.acknowledged(), [(0, RELEASE, {})])

    def test_interrupted_job_does_not_count(self):
        """If this failed, a deployment would accept a running job, or use one of its attempts."""
        for is_raised in (False, True):
            self.begin()
            running = self.work(stop_timeout=1)
            self.stop.set()
            self.assertEqual(self.acknowledged(), [])
            if is_raised:
                self.handler.fail(0, KeyboardInterrupt())
                self.fails(KeyboardInterrupt, running)
            else:
                self.result(running)
            self.assertEqual(self.acknowledged(), [(0, RELEASE, UNSTARTED | {"interrupted": True})])

    def test_job_with_a_lost_lock_is_not_retried(self):
        """If this failed, two workers would run one job at the same time."""
        self.work()
        self.handler.fail(0, ConnectionRefused())
        self.leaders.link.end()
        self.assertEqual((self.acknowledged(1.5), self.handler.started), ([], [0]))


class SourceCase(QueueCase):
    def acquire(self, *offsets, slots=None, concurrency=None):
        """Start a source without handlers, and take these jobs from it."""
        options = SourceOptions(concurrency or len(offsets), None, 100, 1.0, slots=slots)
        consume_options = Consume(group="g", protocol="share")
        self.source = self.world.call(
            self.core.job_source(["stars"], self.core.deadline(None), consume_options, options)
        )
        self.offer(*offsets)
        return list(iter(self.source.take, None))

    def may_start(self, item):
        return self.source.start(item, self.world.loop.now)


class ConfirmationTests(SourceCase):
    def test_adjacent_jobs_keep_their_own_outcomes(self):
        """If this failed, a job would get the acknowledgement of its neighbour."""
        jobs, outcomes = self.acquire(0, 1, 2, 3), ("FINISHED", "REJECTED", "RELEASED", "RETURNED")
        jobs[2].delay = 2.0
        for job, outcome in zip(jobs, outcomes, strict=True):
            self.source.settle(job, JobOutcome[outcome])
        expected = [(0, ACCEPT, {}), (1, REJECT, {}), (2, RELEASE, {"delay_ms": 2000}), (3, RELEASE, UNSTARTED)]
        self.assertEqual(self.acknowledged(), expected)

    def test_acceptance_is_repeated_until_it_is_confirmed(self):
        """If this failed, a finished job would run again, or be accepted without end."""
        for refusals, repeats in (
            ([], 0),
            ([errors.INVALID_RECORD_STATE], 1),
            ([errors.INVALID_REQUEST], 1),
            ([errors.INVALID_RECORD_STATE, errors.REQUEST_TIMED_OUT], 2),
            ([errors.INVALID_RECORD_STATE, errors.INVALID_REQUEST], 1),
        ):
            self.begin()
            self.leaders.refusals = refusals
            self.finish(*self.acquire(0))
            self.assertEqual(self.acknowledged(1.5), [(0, ACCEPT, {})] + [(0, ACCEPT, LATE)] * repeats)
            self.assertEqual(self.warnings("may run again"), 0)

    def finish(self, item):
        self.source.settle(item, JobOutcome.FINISHED)

    def test_lost_session_accepts_only_finished_jobs(self):
        """If this failed, a failed job would be accepted after a reconnection, or a finished one would not."""
        finished, failed = self.acquire(0, 1)
        self.leaders.link.end()
        self.respond(apis.SHARE_ACKNOWLEDGE, {"error_code": errors.SHARE_SESSION_NOT_FOUND})
        self.finish(finished)
        self.source.settle(failed, JobOutcome.RETURNED)
        self.assertEqual(self.acknowledged(2), [(0, ACCEPT, LATE)])

    def test_leader_without_late_acceptance(self):
        """If this failed, Apache Kafka would get acknowledgements without locks, or a repetition would be silent."""
        self.leaders.fields["accepts_late"] = False
        self.leaders.refusals = [errors.INVALID_RECORD_STATE]
        self.finish(*self.acquire(0))
        self.assertEqual((self.acknowledged(1), self.warnings("1 finished job of")), ([(0, ACCEPT, {})], 1))

    def test_stop_waits_for_the_confirmation(self):
        """If this failed, a stop would drop an acceptance in silence, or never end."""
        for refusals, warnings in ((2, 0), (100, 1)):
            self.begin(request_timeout=1.0)
            self.leaders.refusals = [errors.REQUEST_TIMED_OUT] * refusals
            self.finish(*self.acquire(0))
            self.source.stop()
            self.world.call(self.source.ended(), 2)
            self.assertEqual(self.warnings("may run again"), warnings)
            self.assertIn(len(self.acknowledged()), range(3, 13))

    def test_a_job_of_a_deleted_topic(self):
        """If this failed, a worker would warn that a job may run again whose topic is gone."""
        self.begin(request_timeout=1.0)
        self.leaders.refusals = [errors.UNKNOWN_TOPIC_ID] * 100
        (job,) = self.acquire(0)
        self.patch(self.leaders, "topic_id", lambda _name: b"another topic id")
        self.finish(job)
        self.source.stop()
        self.world.call(self.source.ended(), 2)
        self.assertEqual(self.warnings("may run again"), 0)

    def test_finished_job_is_not_started_again(self):
        """If this failed, a worker would repeat a job whose acceptance is still unconfirmed."""
        (item,) = self.acquire(0)
        self.leaders.refusals = [errors.INVALID_RECORD_STATE]
        self.finish(item)
        self.offer(0, deliveries=2)
        self.assertEqual((self.acknowledged(), self.source.take()), ([(0, ACCEPT, {})] * 2, None))

    def test_offset_without_a_record_is_accepted(self):
        """If this failed, a compacted job would block its partition."""
        self.assertEqual([item.record.offset for item in self.acquire(4, 5)], [4])
        self.assertEqual(self.acknowledged(), [(5, ACCEPT, {})])

    def test_corrupt_jobs_are_not_accepted(self):
        """If this failed, corrupt jobs would be dropped as if compaction had removed them."""
        self.world.logs["stars", 0].batches[0][-1] ^= 1
        self.assertEqual((self.acquire(0, 1), self.acknowledged()), ([], []))
        self.assertIsInstance(self.source.error, CorruptRecords)

    def test_jobs_that_arrive_during_a_stop_are_released(self):
        """If this failed, jobs that arrive during a stop would wait for their locks to expire, and lose an attempt."""
        self.acquire(concurrency=1)
        self.leaders.offered = [(0, 1)]
        self.run_until(lambda: not self.leaders.offered)
        self.source.stop()
        self.assertEqual(self.acknowledged(), [(0, RELEASE, UNSTARTED)])

    def test_whole_range_is_accepted_and_confirmed(self):
        """If this failed, a job between finished ones would be accepted, or a confirmed one be accepted again."""
        items = self.acquire(0, 1, 2, 3, 4)
        for offset in (0, 1, 2, 4):
            self.finish(items[offset])
        self.assertEqual(self.acknowledged(), [(offset, ACCEPT, {}) for offset in (0, 1, 2, 4)])

    def test_adjacent_releases_keep_their_own_delays(self):
        """If this failed, a job would get the delay of its neighbor."""
        for item in self.acquire(0, 1):
            item.delay = item.record.offset + 1
            self.source.settle(item, JobOutcome.RELEASED)
        self.assertEqual(self.acknowledged(), [(0, RELEASE, {"delay_ms": 1000}), (1, RELEASE, {"delay_ms": 2000})])


class LockTests(SourceCase):
    def test_lock_lasts_only_if_its_renewal_succeeds(self):
        """If this failed, a job would start after the leader has given it to another worker."""
        for refusals, renewals in ((0, 4), (9, 2)):
            self.begin()
            self.leaders.refusals = [errors.INVALID_RECORD_STATE] * refusals
            (item,) = self.acquire(0)
            self.assertTrue(self.may_start(item))
            self.assertFalse(self.source.start(item, self.world.loop.now + LOCK_S))
            self.assertEqual(self.acknowledged(LOCK_S + 2.5), [(0, RENEW, {})] * renewals)
            self.assertEqual(self.may_start(item), not refusals)

    def test_errors_that_end_the_locks(self):
        """If this failed, jobs of a former leader would still start."""
        for code in (errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH, errors.UNKNOWN_TOPIC_ID):
            self.begin()
            first, second = self.acquire(0, 1)
            self.leaders.refusals = [code]
            self.source.settle(first, JobOutcome.FINISHED)
            self.world.run(0.5)
            self.assertFalse(self.may_start(second), code)

    def test_locks_end_with_the_connection(self):
        """If this failed, a new session would be taken to have the locks of the old one."""
        (item,) = self.acquire(0, concurrency=2)
        self.respond(apis.SHARE_FETCH, DISCONNECT)
        self.world.run(1.5)
        self.assertFalse(self.may_start(item))

    def test_locks_end_with_the_leader(self):
        """If this failed, a worker would not notice from the metadata that its locks are gone."""
        self.begin(nodes=2)
        (item,) = self.acquire(0, concurrency=2)
        self.world.elect(1)
        self.core.cluster.refresh(["stars"])
        self.world.run(0.5)
        self.assertFalse(self.may_start(item))

    def test_job_of_a_deleted_topic(self):
        """If this failed, its end would accept the job with the same offset in the new topic of that name."""
        (old,) = self.acquire(0, concurrency=2)
        self.leaders.serial += 1
        self.respond(apis.SHARE_HEARTBEAT, {"error_code": errors.UNKNOWN_MEMBER_ID, "assignment": None})
        self.world.run(1)
        self.offer(0)
        new = self.source.take()
        self.assertEqual((self.may_start(old), self.may_start(new)), (False, True))
        self.source.settle(old, JobOutcome.FINISHED)
        self.assertEqual(self.acknowledged(), [])

    def test_jobs_that_arrive_after_the_member_was_removed(self):
        """If this failed, a worker would take jobs of a partition that it no longer has."""
        self.acquire(concurrency=1)
        held, serve = [], self.world.on_request
        self.world.on_request = lambda link, request: (
            not held.append((link, request)) if request.api_key == apis.SHARE_FETCH else serve(link, request)
        )
        self.always(apis.SHARE_HEARTBEAT, {"error_code": errors.UNKNOWN_MEMBER_ID, "assignment": None})
        self.world.run(0.3)
        self.offer(0)
        serve(*held[0])
        self.world.run(0.1)
        self.assertEqual((self.leaders.offered, self.source.take()), ([], None))

    def test_job_that_is_delivered_again_while_it_is_here(self):
        """If this failed, a job would be in the worker twice, or start although another worker may have run it."""
        (item,) = self.acquire(0, concurrency=2)
        self.offer(0, deliveries=2)
        self.assertEqual((self.source.take(), self.may_start(item)), (None, False))

    def test_response_that_is_read_after_a_stall(self):
        """If this failed, a process that was suspended would start jobs whose locks have expired."""
        self.acquire(concurrency=1)
        self.leaders.offered = [(0, 1)]
        self.run_until(lambda: not self.leaders.offered)
        self.world.loop.run(self.world.loop.now + LOCK_S + 1)
        self.assertFalse(self.may_start(self.source.take()))

    def test_removed_member_keeps_its_jobs_only_if_it_may_block(self):
        """If this failed, a blocked worker would forget locks that it still has."""
        for may_block in (True, False):
            self.begin()
            slots = JobSlots(lambda: 1)
            slots.may_block = may_block
            (item,) = self.acquire(0, slots=slots)
            self.respond(apis.SHARE_HEARTBEAT, {"error_code": errors.UNKNOWN_MEMBER_ID, "assignment": None})
            self.world.run(1)
            self.assertEqual(self.may_start(item), may_block)
            self.assertEqual(self.sent(apis.SHARE_FETCH)[0].get("may_block", False), may_block)

    def test_prefetching_worker_checks_its_leader(self):
        """If this failed, a full worker would start prefetched jobs long after a change of leader."""
        for prefetches in (True, False):
            self.begin()
            slots = JobSlots(lambda: len(self.leaders.offered))
            slots.prefetches = prefetches
            self.acquire(0, slots=slots)
            self.world.run(0.9)
            self.assertEqual(len(self.sent(apis.SHARE_ACKNOWLEDGE)), 2 * prefetches)

    def test_nothing_is_fetched_beside_a_job_that_runs_alone(self):
        """If this failed, a job that crashes its worker would use the attempts of others."""
        self.acquire(concurrency=3)
        self.leaders.fields["last_try"] = True
        self.respond(apis.SHARE_FETCH, {"last_try": True})
        self.offer(0, 1)
        (item,) = iter(self.source.take, None)
        self.assertEqual(self.sent(apis.SHARE_FETCH)[-1]["last_tries"], ALONE)
        self.source.settle(item, JobOutcome.FINISHED)
        self.assertEqual((self.acknowledged(), self.source.take().record.offset), ([(0, ACCEPT, {})], 1))


class SeveralLeaderTests(ScriptedCase):
    """A worker holds one job of each of four partitions, on two leaders. All jobs have offset 0."""

    def setUp(self):
        self.begin(nodes=2, partitions=4)
        self.leaders = SharingLeaders(self.world)
        for number in range(4):
            self.append(b"job", partition=number)
        consume_options, options = Consume(group="g", protocol="share"), SourceOptions(4, None, 100, 1.0)
        self.source = self.world.call(
            self.core.job_source(["stars"], self.core.deadline(None), consume_options, options)
        )
        self.run_until(lambda: self.source.backlog.ready == 4)
        self.items = sorted(iter(self.source.take, None), key=lambda item: item.record.partition)

    def test_outcomes_stay_with_their_partitions(self):
        """If this failed, a job would be accepted because another one with the same offset has finished."""
        for item, finished in zip(self.items, (True, False, False, True), strict=True):
            self.source.settle(item, JobOutcome.FINISHED if finished else JobOutcome.RETURNED)
        self.source.stop()
        self.world.call(self.source.ended())
        states = [(share.start, share.acquired_count) for share in self.leaders.shares.values()]
        self.assertEqual((states, self.warnings("may run again")), ([(1, 0), (0, 0), (0, 0), (1, 0)], 0))

    def test_lost_session_spares_the_other_leader(self):
        """If this failed, jobs would start without their locks, or locked jobs would be skipped."""
        self.respond(apis.SHARE_ACKNOWLEDGE, DISCONNECT)
        self.source.settle(self.items[0], JobOutcome.RETURNED)
        self.world.run(0.3)
        started = [self.source.start(item, self.world.loop.now) for item in self.items[1:]]
        self.assertEqual(started, [True, False, True])

    def test_renewal_that_one_partition_refuses(self):
        """If this failed, a lock would count as renewed because that of another partition was."""
        rows = [
            {"partition_index": number, "error_code": code, "current_leader": {}}
            for number, code in ((0, errors.NONE), (2, errors.INVALID_RECORD_STATE))
        ]
        self.always(
            apis.SHARE_ACKNOWLEDGE, {"responses": [{"topic_id": self.leaders.topic_id("stars"), "partitions": rows}]}
        )
        expiry = self.world.loop.now + LOCK_S + 0.1
        self.run_until(lambda: self.sent(apis.SHARE_ACKNOWLEDGE))
        self.world.run(0.2)
        self.assertFalse(self.source.start(self.items[2], expiry))
