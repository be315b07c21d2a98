"""The acknowledgements of a loop or a poll in a share group, and the refusals that reach the program."""

from contextlib import nullcontext

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue.acknowledgements import JobPosition
from nebula.client.core.jobs.queue.session import ACCEPT, REJECT, RELEASE
from nebula.client.core.records.building import counted_deliveries
from nebula.errors import ClientClosed, CommitFailed, InvalidArgument, NotAuthorised
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.client.scripted import DISCONNECT, ScriptedCase
from tests.client.scripted_queue import QueueCase
from tests.client.sharing_leaders import SETTINGS, SharingLeaders

TIER = "quick"


class AcquiredRecordTests(SynchronousTestCase):
    """The member has acquired the offsets 1, 2, 4 and 5."""

    def read(self, batches):
        return JobPosition(TopicPartition("stars", 0), (b"id", 0), nullcontext()).read_acquired(
            {
                "acquired_records": [{"first_offset": n, "last_offset": n + 1, "delivery_count": 1} for n in (1, 4)],
                "records": memoryview(batches),
                "earlier_end": 2,
                "uncounted": [{"offset": 5, "deliveries": 2}],
            }
        )

    def test_delivery_counts(self):
        """If this failed, a job that may have run would look new, or an interruption would use an attempt."""
        observed = [
            (record.offset, record.deliveries, counted_deliveries(record), record.redelivered)
            for record in self.read(build_batch([(None, b"", (), 0)] * 7))
        ]
        self.assertEqual(observed, [(1, 1, 1, True), (2, 1, 1, False), (4, 1, 1, False), (5, 3, 1, True)])

    def test_corrupt_second_batch(self):
        """If this failed, the jobs of that batch would be accepted without running, as if they were compacted."""
        batch = bytes(build_batch([(None, b"job", (), 0)] * 3))
        self.assertRaises(InvalidBatch, self.read, batch + batch[:-2] + b"!!")


class AcknowledgementTests(QueueCase):
    def begin(self, **settings):
        super().begin(**settings)
        self.records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.offer(0)
        (self.job,) = self.result(self.records.poll())

    def calls(self):
        return (
            (lambda: self.records.commit(), ACCEPT, {}),
            (lambda: self.records.reject(self.job), REJECT, {}),
            (lambda: self.records.release(self.job, 60), RELEASE, {"delay_ms": 60_000}),
            (lambda: self.records.release(self.job, 0.0001), RELEASE, {"delay_ms": 1}),
        )

    def test_each_call_sends_its_type_once(self):
        """If this failed, a released job would be dropped, or a rejected one would come back."""
        for call, *expected in self.calls():
            self.begin()
            self.result(call())
            self.fails(CommitFailed, self.records.release(self.job))
            self.result(self.records.close())
            self.fails(ClientClosed, call())
            self.assertEqual(self.acknowledged(), [(0, *expected)])

    def test_closing_warns_only_of_unacknowledged_jobs(self):
        """If this failed, a program that has released or rejected its last job would be told to commit it."""
        for call, kind, _fields in self.calls():
            for other_jobs in 0, 1:
                self.begin()
                self.leaders.offered += [(offset, 1) for offset in range(1, 2 + other_jobs)]
                self.job, *others = self.result(self.records.poll(1.0))
                self.assertEqual(len(others), other_jobs)
                self.result(call())
                self.result(self.records.close())
                is_unfinished = other_jobs and kind != ACCEPT
                self.assertEqual(self.warnings("not committed before closing"), is_unfinished)

    def test_refusals_are_raised(self):
        """If this failed, a call would report an acknowledgement that the leader has not applied."""
        for call, *_expected in self.calls()[:3]:
            for responses in ([], [DISCONNECT], [{"error_code": errors.SHARE_SESSION_NOT_FOUND}]):
                self.begin()
                link, self.leaders.refusals = self.leaders.link, [errors.INVALID_RECORD_STATE]
                self.respond(apis.SHARE_ACKNOWLEDGE, *responses)
                self.fails(CommitFailed, call())
                self.assertEqual(link.open, not responses)

    def elect_another_leader(self, **fields):
        self.begin(nodes=2)
        self.leaders.fields |= fields
        self.world.elect(1)
        self.result(self.client.topics())

    def test_new_leader_applies_the_call(self):
        """If this failed, a change of leader would repeat a loop's job, or undo its release or rejection."""
        for call, kind, fields in self.calls()[:3]:
            self.elect_another_leader(reclaims=True)
            self.world.run(1.0)
            self.assertEqual(self.leaders.reclaimed[-1], [0])
            self.result(call())
            self.assertEqual(self.acknowledged(), [(0, kind, fields)])

    def test_call_while_the_lock_is_in_doubt(self):
        """If this failed, a call would fail, or report success, before a leader has said who has the job."""
        for call, kind, _fields in self.calls()[:3]:
            self.begin()
            self.leaders.fields["reclaims"] = True
            self.leaders.link.end()
            self.world.run(0.01)
            self.result(call())
            self.assertEqual([each[:2] for each in self.acknowledged(0)], [(0, kind)])

    def test_new_leader_of_kafka_has_no_lock(self):
        """If this failed, a call that has sent nothing would report success."""
        for call, *_expected in self.calls()[:3]:
            self.elect_another_leader(accepts_late=False)
            self.world.run(1.0)
            self.fails(CommitFailed, call())
            self.assertEqual(self.acknowledged(), [])

    def test_job_that_another_member_has(self):
        """If this failed, a program would not learn that its job runs twice, or it would be accepted unfinished."""
        for call, *_expected in self.calls()[:3]:
            self.elect_another_leader(reclaims=True)
            self.leaders.elsewhere = {0}
            self.world.run(1.0)
            self.assertTrue(self.job.lock_lost)
            self.fails(CommitFailed, call())
            self.assertEqual(self.acknowledged(), [])

    def test_unconfirmed_commit_ends_at_its_timeout(self):
        """If this failed, a commit would report success in an outage, or never return."""
        self.always(apis.SHARE_ACKNOWLEDGE, DISCONNECT)
        self.fails(CommitFailed, self.records.commit(timeout=2))

    def test_invalid_calls_and_close_accept_nothing(self):
        """If this failed, an unfinished job would be lost."""
        self.fails(InvalidArgument, self.records.commit({("stars", 0): 1}))
        self.fails(InvalidArgument, self.records.release(self.job, 60.1))
        self.fails(InvalidArgument, self.records.reject(0))
        self.result(self.records.close())
        self.assertEqual(self.acknowledged(), [])

    def test_denied_fetch_is_raised(self):
        """If this failed, a member without the permission would treat its queue as empty."""
        row = {"error_code": errors.TOPIC_AUTHORIZATION_FAILED, "current_leader": {}, "records": b""}
        self.respond(
            apis.SHARE_FETCH, {"responses": [{"topic_id": self.leaders.topic_id("stars"), "partitions": [row]}]}
        )
        self.fails(NotAuthorised, self.records.poll())
        self.assertTrue(self.sent(apis.SHARE_FETCH)[0]["read_committed"])

    def test_the_start_of_a_new_group(self):
        """If this failed, a new queue would skip its backlog, or get one that the program has declined."""
        self.result(self.client.consume("stars", offset="latest", group="late", protocol="share"))
        self.world.run(0.1)
        from_start = {body["group_id"]: body.get("from_start", False) for body in self.sent(apis.SHARE_HEARTBEAT)}
        self.assertEqual(from_start, {"g": True, "late": False})

    def test_poll_interval_applies_only_if_it_is_set(self):
        """If this failed, a long job would be taken from its worker, or a stuck worker would keep it."""
        for settings, leaves in (({}, False), ({"max_poll_interval": 300}, True)):
            self.begin(**settings)
            self.core.group_members()[0].polled_at -= 301
            self.assertEqual(self.acknowledged(1.2), [])
            self.assertEqual(self.records.assignment(), [] if leaves else [("stars", 0)])


class LastAttemptTests(ScriptedCase):
    def test_finished_jobs_are_accepted_first(self):
        """If this failed, a job that crashes the program would make a finished job of another leader run again."""
        self.begin(nodes=2, partitions=2)
        leaders = SharingLeaders(self.world)
        self.append(b"healthy")
        self.append(b"crashes", partition=1)
        for _ in range(SETTINGS.delivery_count_limit - 1):
            leaders.shares["stars", 1].acquire("crashed", 0, 1, 1, self.world.loop.now, SETTINGS)
            leaders.shares["stars", 1].release("crashed", SETTINGS)
        records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.assertEqual([self.result(anext(records)).value for _ in range(2)], [b"healthy", b"crashes"])
        self.assertEqual(leaders.shares["stars", 0].start, 1)


class SeveralLeaderTests(ScriptedCase):
    def setUp(self):
        self.begin(nodes=2, partitions=2)
        self.leaders = SharingLeaders(self.world)
        for number in range(2):
            self.append(b"job", partition=number)
        self.records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.world.run(0.1)
        self.assertEqual(len(self.result(self.records.poll())), 2)

    def accepted(self):
        return [share.start for share in self.leaders.shares.values()]

    def test_commit_fails_if_the_first_leader_refuses(self):
        """If this failed, the second leader's confirmation would hide the refusal, or would not be requested."""
        rows = [{"partition_index": 0, "error_code": errors.INVALID_RECORD_STATE, "current_leader": {}}]
        topic = {"topic_id": self.leaders.topic_id("stars"), "partitions": rows}
        self.respond(apis.SHARE_ACKNOWLEDGE, {"responses": [topic]})
        self.fails(CommitFailed, self.records.commit())
        self.assertEqual(self.accepted(), [0, 1])

    def test_commit_fails_if_one_partition_has_no_leader(self):
        """If this failed, a commit would report success for a job that it has not acknowledged."""
        self.world.logs["stars", 1].leader = -1
        self.leaders.links[self.core.group_members()[0].membership.member, 2].end()
        self.fails(CommitFailed, self.records.commit(timeout=2))
        self.assertEqual(self.accepted(), [1, 0])

    def test_lost_session_spares_the_other_leader(self):
        """If this failed, finished jobs of a healthy leader would run again."""
        self.respond(apis.SHARE_ACKNOWLEDGE, DISCONNECT)
        self.fails(CommitFailed, self.records.commit())
        self.assertEqual(self.accepted(), [0, 1])
