"""Members of share groups (KIP-932), against the server's own state of acquired records."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.jobs.dead_letters import LetterRoute
from nebula.client.core.jobs.policy import RetryRules
from nebula.client.core.jobs.queue.loop import QueueLoop
from nebula.client.core.records.building import Message
from nebula.client.workers.letters import end_failed_block
from nebula.errors.client import CommitFailed, InvalidArgument, NotLeader, UnsupportedByBroker
from nebula.records.record import build_batch
from tests.client import sharing_leaders
from tests.client.sharing_leaders import SharingLeaders
from tests.client.world import World
from tests.support.tiers import in_tier

TIER = "quick"


class LateReceiver:
    """Forwards a connection's received data after a short delay."""

    def __init__(self, world, receiver):
        self.received = lambda data: world.loop.at(world.loop.now + 0.01, receiver.received, data)
        self.lost = receiver.lost


class ShareGroupTests(SynchronousTestCase):
    """A queue with three partitions, at three leaders."""

    def setUp(self) -> None:
        self.world = World(session_timeout=6.0)
        self.world.topic("stars", 3)
        for log in self.world.logs.values():
            for n in range(10):
                log.append(build_batch([(None, str(n).encode(), (), 0)]))
        self.server = SharingLeaders(self.world)
        self.loops: dict[QueueLoop, Iterator[Message]] = {}
        """What each program has still to go through."""
        self.addCleanup(lambda: self.assertEqual(self.world.bugs, []))

    def member(self, **options: Any) -> QueueLoop:
        core = self.world.core
        consumer = self.world.call(
            core.consumer(["stars"], core.deadline(None), Consume(group="g", protocol="share", **options))
        )
        assert isinstance(consumer, QueueLoop)
        return consumer

    def work(self, member: QueueLoop, seconds: float = 0.01, most: int = 1000) -> list[tuple[int, int]]:
        """Work so long on each record, until none comes any more. Returns (partition, offset) of each."""
        done: list[tuple[int, int]] = []
        while len(done) < most:
            record = next(self.loops.get(member, iter(())), None)
            if record is None:
                records = self.world.call(member.records(1000, 1.0, mark=False))
                if not records:
                    break
                self.loops[member] = member.one_by_one() if isinstance(member, QueueLoop) else iter(records)
            else:
                self.world.run(seconds)
                done.append((record.partition, record.offset))
        return done

    @property
    def left(self) -> int:
        """Records that nobody has accepted."""
        return sum(log.end - self.server.shares[tp].start for tp, log in self.world.logs.items())

    def test_a_topic_that_is_created_later(self) -> None:
        """If this failed, a worker would wait two heartbeat intervals for a new topic, or keep asking for it."""
        beat = self.server._beat
        self.patch(self.server, "_beat", lambda body: beat(body) | {"heartbeat_interval_ms": 5000})
        core = self.world.core
        self.world.call(core.consumer(["moons", "stars"], core.deadline(None), Consume(group="g", protocol="share")))

        def subscriptions_after(seconds: float) -> int:
            self.world.run(seconds)
            return sum(bool(body.get("subscribed_topic_names")) for _api, body in self.server.calls)

        self.assertEqual(subscriptions_after(2), 1)
        self.world.topic("moons", 1)
        self.assertEqual([subscriptions_after(0.6), subscriptions_after(10)], [2, 2])

    def test_a_topic_that_is_created_again(self) -> None:
        """If this failed, a running worker would wait two heartbeat intervals for a topic that was replaced."""
        beat = self.server._beat
        self.patch(self.server, "_beat", lambda body: beat(body) | {"heartbeat_interval_ms": 5000})
        self.member()
        self.world.run(2)
        self.server.calls.clear()
        self.patch(self.server, "topic_id", lambda _name: b"another topic id")
        self.server.epoch += 1
        self.world.result(self.world.core.cluster.refresh(["stars"]))
        self.world.run(10)
        self.assertEqual(sum(bool(body.get("subscribed_topic_names")) for _api, body in self.server.calls), 1)

    def test_a_timeout_that_proves_nothing(self) -> None:
        """If this failed, a loop would end quietly while records wait, or warn although it has read them all."""
        core, warnings = self.world.core, self.world.log
        for consume_options in (Consume(), Consume(group="g", protocol="share")):
            hasty, patient = (
                self.world.call(core.consumer(["stars"], core.deadline(None), consume_options)) for _ in "12"
            )
            before = len(warnings)
            self.assertEqual(self.world.call(hasty.records(1000, 0.0, mark=False)), [])
            hasty.close()
            self.assertEqual(len(self.work(patient)), 30)
            self.assertEqual(sum("before the cluster has reported" in warning for warning in warnings[before:]), 1)

    def leaving_member(self) -> QueueLoop:
        """A member whose loop has ended, and which has just asked to leave the group."""
        member, loop = self.member(), self.world.loop
        self.assertEqual(len(self.work(member)), 30)
        leave = member.membership.leave
        has_asked = loop.promise()

        async def slow_leave(retry_until: float) -> None:
            has_asked.resolve(None)
            await loop.sleep(0.1)
            await leave(retry_until)

        self.patch(member.membership, "leave", slow_leave)
        self.world.result(has_asked)
        return member

    def test_a_loop_resumes_while_its_member_leaves(self) -> None:
        """If this failed, the loop would raise the error of a fetch that the member itself has ended."""
        member = self.leaving_member()
        self.assertEqual(self.world.call(member.records(4, 0.15, mark=False)), [])
        self.assertEqual((member.outage.error, len(member.positions)), (None, 3))

    def test_a_job_arrives_while_its_member_leaves(self) -> None:
        """If this failed, a loop that resumes just then would get the job twice."""
        member = self.leaving_member()
        self.world.logs["stars", 0].append(build_batch([(None, b"job", (), 0)]))
        self.assertEqual(self.work(member, 0.5), [(0, 10)])
        self.world.run(1.0)
        self.assertEqual(self.left, 0)

    def test_jobs_that_were_not_begun_when_the_member_leaves(self) -> None:
        """If this failed, jobs would lose a delivery because their member has left for being idle."""
        first = self.member()
        done = self.work(first, 0.0, most=12)
        self.world.loop.background(first._leave_until_polled())
        self.world.run(0.5)
        second, deliveries = self.member(), []
        while records := self.world.call(second.records(1000, 1.0)):
            deliveries += [each.deliveries for each in records if (each.partition, each.offset) not in done]
        self.assertEqual(deliveries, [1] * 18)

    def test_each_record_once(self) -> None:
        """If this failed, two workers would do the same, or a record would be left out."""
        first, second = self.member(), self.member()
        done: list[tuple[int, int]] = []
        while jobs := self.work(first, most=3) + self.work(second, most=3):
            done += jobs
        self.assertEqual(sorted(done), [(partition, n) for partition in range(3) for n in range(10)])
        self.world.run(1.0)
        self.assertEqual(self.left, 0)

    def test_the_session_epoch_wraps_to_1(self):
        """If this failed, a worker would stop at its 2^31st request to a leader."""
        member = self.member()
        self.work(member)
        skipped = 2**31 - 1 - max(self.server.epochs.values())
        for session in member.fetcher.sessions:
            session.epoch += skipped
        self.server.epochs = {key: epoch + skipped for key, epoch in self.server.epochs.items()}
        links = dict(self.server.links)
        for log in self.world.logs.values():
            log.append(build_batch([(None, b"job", (), 0)]))
        self.assertEqual(sorted(self.work(member)), [(0, 10), (1, 10), (2, 10)])
        self.assertEqual((self.left, self.server.links), (0, links))
        self.assertLess(min(self.server.epochs.values()), 1000)

    def test_a_slow_worker_leaves_work_to_others(self) -> None:
        """If this failed, one worker would hold many records while the others have nothing to do."""
        self.work(self.member(), 2.0, most=4)
        held = [span for share in self.server.shares.values() for span in share.spans if span.member]
        self.assertLessEqual(sum(span.end - span.first for span in held), 6)

    def test_a_blocked_thread(self) -> None:
        """If this failed, a request that a blocking job has delayed would time out, and so end the member's locks."""
        member = self.member()
        member.fetcher.may_block = True
        self.work(member)
        connections = [session.connection for session in member.fetcher.sessions]
        self.assertTrue(all(connection.in_flight for connection in connections))
        for link in self.world.links:  # the responses are read only after the client's timers have run
            self.patch(link, "receiver", LateReceiver(self.world, link.receiver))
        self.world.loop.run(self.world.loop.now + 40.0)
        self.world.run(1.0)
        self.assertEqual([connection.closed for connection in connections], [None] * 3)

    def test_long_work(self) -> None:
        """If this failed, a record would go to a second worker while the first one still works on it."""
        first, second = self.member(), self.member()
        (own_offset,) = self.work(first, 0.0, most=1)
        others = []
        for _ in range(4):
            others += self.work(second)
            self.world.run(3.0)  # in all, twice as long as a leader waits without being asked
        self.assertNotIn(own_offset, others)

    @in_tier("gate")
    def test_work_beyond_the_poll_interval(self) -> None:
        """If this failed, a job of more than five minutes would run on every worker in turn, and then be given up."""
        member = self.member()
        (own_offset,) = self.work(member, 0.0, most=1)
        self.world.run(self.world.core.settings.max_poll_interval + 20)
        self.assertNotIn(own_offset, self.work(self.member()))
        self.work(member)
        self.assertEqual(self.left, 0)

    def test_jobs_that_were_not_begun(self) -> None:
        """If this failed, quick jobs would wait behind a long one or lose a delivery,
        or the first worker would do them too."""
        for stop in (lambda _member: self.world.run(2.5), lambda member: self.world.call(member.leave(5.0))):
            self.setUp()
            first = self.member()
            done = self.work(first, 0.0, most=12)
            self.assertGreater(sum(share.acquired_count for share in self.server.shares.values()), 6)
            stop(first)
            second, rest = self.member(), []
            while records := self.world.call(second.records(1000, 1.0)):
                rest += [(record.partition, record.offset) for record in records if record.deliveries == 1]
            if first.closed is None:
                done += self.work(first)
            self.assertEqual(
                (sorted(done + rest), self.left), ([(partition, n) for partition in range(3) for n in range(10)], 0)
            )

    def test_a_broker_that_counts_each_release(self) -> None:
        """If this failed, slow workers on Apache Kafka would use up the deliveries of jobs that they never begin."""
        self.server.reports_limit = False
        self.assertEqual(len(set(self.work(self.member(), 2.5))), 30)

    def test_long_work_where_renewals_are_forbidden(self) -> None:
        """If this failed, finished jobs would be done again,
        because they were accepted together with a renewal that is refused."""
        self.patch(sharing_leaders, "SETTINGS", sharing_leaders.SETTINGS._replace(renew_enabled=False))
        member = self.member()
        done = self.work(member, 0.0, most=20)
        self.world.run(2.5)  # the last one takes so long that more time is asked for
        self.assertEqual(self.left, 30 - len(done[:-1]))

    def test_failed_work(self) -> None:
        """If this failed, a record whose worker failed would be lost,
        or what it had finished before would come again."""
        first = self.member()
        done = self.work(first, 0.0, most=5)
        self.world.call(first.leave(5.0))
        self.assertEqual(
            sorted(set(self.work(self.member()))),
            sorted({(partition, n) for partition in range(3) for n in range(10)} - set(done[:-1])),
        )

    def test_commit(self) -> None:
        """If this failed, a program could not make sure that its records are done."""
        member = self.member()
        records = self.world.call(member.records(4, 10.0))
        self.world.call(member.commit(self.world.core.deadline(None)))
        self.assertEqual(self.left, 30 - len(records))
        with self.assertRaisesRegex(InvalidArgument, "offsets"):
            self.world.call(member.commit(self.world.core.deadline(None), {}))

    def test_a_commit_after_the_records_were_lost(self) -> None:
        """If this failed, a program would learn that its records are done, although others get them, because a
        connection broke before."""
        member = self.member()
        self.assertTrue(self.world.call(member.records(4, 10.0)))
        for link in list(self.server.links.values()):
            link.end()
        self.world.run(5.0)  # meanwhile the member has asked for more time
        with self.assertRaisesRegex(CommitFailed, "other members"):
            self.world.call(member.commit(self.world.core.deadline(None)))
        self.assertTrue(self.world.call(member.records(4, 10.0)))
        self.world.call(member.commit(self.world.core.deadline(None)))

    def test_a_commit_after_the_leader_has_changed(self) -> None:
        """If this failed, a program would learn that its records are done,
        although the new leader knows nothing of it."""
        for log in self.world.logs.values():
            log.leader = 1
        member = self.member()
        self.assertTrue(self.world.call(member.records(4, 10.0)))
        self.world.elect(1)
        self.world.result(self.world.core.cluster.refresh(["stars"]))
        with self.assertRaisesRegex(CommitFailed, "other members"):
            self.world.call(member.commit(self.world.core.deadline(None)))
        self.assertEqual(self.left, 30)

    def test_a_partition_without_a_leader_is_an_outage(self) -> None:
        """If this failed, a loop with a timeout would end as if the queue were empty,
        although jobs wait in that partition."""
        log = self.world.logs["stars", 2]
        leader, log.leader = log.leader, -1
        member = self.member()
        self.assertEqual(len(self.work(member)), 20)
        self.assertIsInstance(member.outage.error, NotLeader)
        log.leader = leader
        self.assertEqual(len(self.work(member)), 10)
        self.assertIsNone(member.outage.error)

    def test_an_outage_ends_without_new_jobs(self) -> None:
        """If this failed, on an empty queue, a loop with a timeout would raise the error of an outage that is over."""
        member = self.member()
        self.assertEqual(len(self.work(member)), 30)
        self.world.loop.at(self.world.loop.now + 1.0, lambda: self.world.kill(3))
        self.assertEqual(self.world.call(member.records(4, 10.0)), [])
        self.assertIsNone(member.outage.error)

    def test_partitions_that_others_read_now(self) -> None:
        """If this failed, records that a member had when a partition was taken from it would lie still until its time
        is over, or come twice."""
        member = self.member()
        done = self.work(member, 0.0, most=1)
        self.server.assigned, self.server.epoch = 1, 2
        self.world.run(3.0)
        done += self.work(member)
        self.world.run(0.5)
        self.assertEqual(len(member.positions), 1)
        self.assertFalse([span for share in self.server.shares.values() for span in share.spans if span.member])
        self.assertEqual(self.left, 30 - len(done))

    def test_a_poll_before_the_loop(self) -> None:
        """If this failed, a loop that follows a poll would wait indefinitely for its first record."""
        member = self.member()
        polled = self.world.call(member.records(4, 10.0))
        self.assertEqual(len(self.work(member)), 30 - len(polled))

    def test_dead_letters(self) -> None:
        """If this failed, dead letters would not work with queues, as they do with other groups."""
        member, rules, tries = self.member(), RetryRules(tries=3, pause=0.1), []
        self.world.call(member.records(1, 10.0, mark=False))
        for record in islice(member.one_by_one(), 3):
            tries.append(end_failed_block(self.world.core, rules, LetterRoute(None), record, OSError("away")))
        self.assertEqual([type(error) for error in tries], [float, float, dict])

    def test_a_deadly_record(self) -> None:
        """If this failed, records of other leaders would be given up with one that kills its workers."""
        done: set[tuple[int, int]] = set()
        deaths = 0
        while self.left:
            member = self.member()
            while records := self.world.call(member.records(1000, 1.0)):
                if (1, 0) in (positions := {(record.partition, record.offset) for record in records}):
                    deaths += 1
                    break
                done |= positions
                self.world.run(0.01)
            self.world.run(0.5)  # what other leaders have for it arrives
            member.close()
            self.world.run(0.5)
        self.assertEqual((len(done), deaths), (29, 5))

    @in_tier("gate")
    def test_given_back_for_later(self) -> None:
        """If this failed, a job would come back too early or not at all, would hold up the others,
        or would not say how often it came."""
        member, seen = self.member(), []
        while self.world.call(member.records(1000, 70.0, mark=False), 80.0):
            for record in member.one_by_one():
                seen.append((record.partition, record.offset, record.deliveries, self.world.loop.now))
                if seen[-1][:3] == (0, 3, 1):
                    self.world.call(member.release(record, 60, self.world.core.deadline(None)))
                    with self.assertRaisesRegex(CommitFailed, "it was acknowledged"):
                        self.world.call(member.release(record, 60, self.world.core.deadline(None)))
                elif seen[-1][:2] == (1, 3):
                    self.world.call(member.reject(record, self.world.core.deadline(None)))
        (first, again) = [row for row in seen if row[:2] == (0, 3)]
        self.assertEqual((len(seen), seen[-1], again[2], self.left), (31, again, 2, 0))
        self.assertTrue(60 <= again[3] - first[3] < 61)

    def test_a_delay_that_cannot_be(self) -> None:
        """If this failed, a broker that knows no delays would give the job out again at once,
        and the program would not learn of it."""
        member = self.member()
        (record, *_rest) = self.world.call(member.records(1, 10.0))
        with self.assertRaisesRegex(InvalidArgument, "from 0 to 86400"):
            self.world.call(member.release(record, 1e6, self.world.core.deadline(None)))
        self.world.call(member.leave(5.0))
        self.server.delay_max_ms, member = 0, self.member()
        (record, *_rest) = self.world.call(member.records(1, 10.0))
        with self.assertRaisesRegex(UnsupportedByBroker, "do not support delays"):
            self.world.call(member.release(record, 1, self.world.core.deadline(None)))
        self.world.call(member.release(record, 0, self.world.core.deadline(None)))

    def test_records_that_the_program_did_not_get(self) -> None:
        """If this failed, jobs would count as done that came just as the program stopped waiting,
        or that a seek has dropped."""
        member = self.member()
        member.give_back(self.world.call(member.records(4, 10.0)))
        with self.assertRaisesRegex(InvalidArgument, "share group"):
            member.seek(next(iter(member.positions)), 0)
        self.assertEqual(len(set(self.work(member))), 30)

    def test_arguments(self) -> None:
        """If this failed, an argument that a queue does not support would be ignored silently."""
        for options in ({"auto_commit": False}, {"instance": "one"}, {"start": 5}, {"assignors": ["range"]}):
            with self.assertRaisesRegex(InvalidArgument, "protocol='share'"):
                self.member(**options)
