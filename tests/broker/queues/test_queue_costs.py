"""The wake-ups, reads, commits and peer calls that a queue's job costs, and the rules that keep the savings safe."""

from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.calls.errors import PeerGone
from nebula.broker.coordinators import share_states
from nebula.broker.coordinators.share_states import MAX_DELAY_S, ShareStateShard
from nebula.broker.kafka.shares.sessions import MemberKey
from nebula.broker.kafka.shares.share_fetch import ShareApi, ShareFetchAttempts
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.partition_manager import LOCK_CHECK_INTERVAL_S
from nebula.broker.queues.waiting import ATTEMPTS_AT_ONCE
from nebula.cluster.shares import ShareRefused
from nebula.cluster.shares.records import ShareKey
from nebula.wire import errors
from tests.broker.queues.share_group_case import ShareGroupTestCase
from tests.support.tiers import in_tier
from tests.support.work import calls_made, lines_run

TIER = "quick"

ACCEPT, RELEASE = 1, 2


class QueueTestCase(ShareGroupTestCase):
    """Members that read all partitions, and take one job at a time."""

    partitions = 8

    def setUp(self) -> None:
        super().setUp()
        self.beat("first", 0, ["t"])
        self.epochs = Counter[str]()
        self.counts = Counter[str]()
        self.successResultOf(self.take("first", max_wait_ms=0))
        for _ in range(3):
            self.node.step_on()
        self.count(ShareFetchAttempts, "_attempt")
        self.count(ShareApi, "led_partition")
        self.count(ShareStateShard, "write")

    def count(self, owner: type, name: str) -> None:
        real = getattr(owner, name)
        self.patch(owner, name, lambda *given: self.counts.update([name]) or real(*given))

    def body(self, member: str, answers: dict[int, int], **more: Any) -> dict[str, Any]:
        """A request with the acknowledgement type of the first record of some partitions."""
        epoch = self.epochs[member]
        self.epochs[member] += 1
        rows = [
            {
                "partition_index": index,
                "acknowledgement_batches": [
                    {"first_offset": 0, "last_offset": 0, "acknowledge_types": [answers[index]]}
                ]
                if answers
                else [],
            }
            for index in (answers if epoch else more.pop("reads", range(self.partitions)))
        ]
        limits = {"max_records": 1, "share_acquire_mode": 1, "max_wait_ms": 30_000, **more}
        return self.request(member, epoch, **limits, topics=[{"topic_id": self.topic_id, "partitions": rows}])

    def take(self, member: str, **more: Any) -> Deferred[Any]:
        return self.begin("ShareFetch", 2, self.body(member, {}, **more))

    def values(self, fetch: Deferred[Any]) -> list[str]:
        return [value for value, _deliveries in self.got(self.successResultOf(fetch))]

    def key(self, partition: int = 0) -> ShareKey:
        return ShareKey("g", self.topic_id.hex(), partition)


class WakeTests(QueueTestCase):
    """Which members are woken, and which partitions they visit."""

    partitions = 4

    def test_one_job_wakes_one_member(self) -> None:
        """If this failed, each job would cost a look at every partition for every member."""
        waiting = [self.take(f"m{number}") for number in range(10)]
        self.counts.clear()
        self.publish("a", partition=3)
        self.assertEqual((self.values(waiting[0]), self.counts), (["a"], {"_attempt": 1, "led_partition": 1}))
        self.counts.clear()
        self.successResultOf(self.begin("ShareAcknowledge", 2, self.body("m0", {3: ACCEPT})))
        self.assertNoResult(self.take("m0"))
        self.assertEqual(self.counts, {"led_partition": 1, "write": 1})
        self.assertFalse(any(each.called for each in waiting[1:]))

    @in_tier("gate")
    def test_many_jobs_at_once(self) -> None:
        """If this failed, jobs would lie in the partition while members wait."""
        jobs = [str(number) for number in range(4 * ATTEMPTS_AT_ONCE)]
        waiting = [self.take(f"m{number}") for number in range(len(jobs) + 3)]
        self.counts.clear()
        self.publish(*jobs)
        self.assertEqual([self.values(each) for each in waiting[: len(jobs)]], [[job] for job in jobs])
        self.assertEqual(self.counts["_attempt"], len(jobs))

    def test_a_member_that_takes_nothing(self) -> None:
        """If this failed, a member that waits for more bytes, or for other partitions,
        would keep a job from the next one."""
        others = [self.take(f"m{number}", min_bytes=10_000, max_records=9) for number in range(5)]
        others.append(self.take("b", reads=[1]))
        ready = self.take("c")
        self.publish("a")
        self.assertEqual((any(each.called for each in others), self.values(ready)), (False, ["a"]))

    def test_room_after_the_limit_of_locks(self) -> None:
        """If this failed, a queue that has reached its limit of locks would pause after each acknowledgement."""
        self.config("share.partition.max.record.locks", "100")
        self.publish("first")
        self.assertEqual(self.values(self.take("a")), ["first"])
        self.publish(*map(str, range(99)))
        self.publish("last")
        self.assertEqual(len(self.values(self.take("b", max_records=99))), 99)
        waiting = self.take("c")
        self.assertNoResult(waiting)
        self.begin("ShareAcknowledge", 2, self.body("a", {0: ACCEPT}))
        self.assertEqual(self.values(waiting), ["last"])

    def test_a_released_job(self) -> None:
        """If this failed, a job that was given back would wait for the next record."""
        first, second = self.take("a"), self.take("b")
        self.publish("a")
        self.begin("ShareAcknowledge", 2, self.body("a", {0: RELEASE}))
        self.assertEqual((self.values(first), self.values(second)), (["a"], ["a"]))

    def acknowledge_slowly(self) -> tuple[Deferred[Any], Deferred[int]]:
        """Member "a" acknowledges a job in a fetch, while a second job is available.
        Return the fetch and the pending write."""
        self.publish("1", "2")
        self.assertEqual(self.values(self.take("a")), ["1"])
        stored: Deferred[int] = Deferred()
        writes = [Deferred(), stored]
        self.patch(self.node.shares.queue("g").write_batcher(False), "_write", lambda _states: writes.pop())
        return self.begin("ShareFetch", 2, self.body("a", {0: ACCEPT})), stored

    def test_a_job_does_not_wait_for_an_acknowledgement(self) -> None:
        """If this failed, each job would wait for the commit of its member's previous one,
        while other members are idle."""
        fetch, stored = self.acknowledge_slowly()
        self.assertEqual(self.values(self.take("b")), ["2"])
        self.publish("3")
        stored.callback([0])
        self.assertEqual(self.values(fetch), ["3"])

    def test_a_session_that_ends_meanwhile_gets_nothing(self) -> None:
        """If this failed, a member that has left would hold a job until its lock expires."""
        fetch, stored = self.acknowledge_slowly()
        self.node.broker.share_sessions.end(MemberKey("g", "a"))
        stored.callback([0])
        self.assertEqual((self.values(fetch), self.values(self.take("b"))), ([], ["2"]))

    def test_a_session_that_ends_while_its_fetch_waits_gets_nothing(self) -> None:
        """If this failed, the jobs of a member that has left would return to it, until their locks expire."""
        self.publish("1")
        self.assertEqual(self.values(self.take("a")), ["1"])
        fetch = self.begin("ShareFetch", 2, {**self.body("a", {}), "min_bytes": 2})
        self.node.broker.share_sessions.end(MemberKey("g", "a"))
        self.node.run()
        self.assertEqual((self.values(fetch), self.values(self.take("b"))), ([], ["1"]))

    def test_a_stop_ends_waiting_fetches(self) -> None:
        """If this failed, a stopping node would wait for its idle members, and give them jobs."""
        waiting = self.take("a")
        self.node.broker.share_sessions.stop_delivering()
        self.publish("1")
        self.assertEqual((self.values(waiting), self.values(self.take("b"))), ([], []))

    def test_a_stop_confirms_an_acknowledgement_once_it_is_stored(self) -> None:
        """If this failed, a job that ends during a stop could run again."""
        fetch, stored = self.acknowledge_slowly()
        self.node.broker.share_sessions.stop_delivering()
        self.node.run()
        self.assertNoResult(fetch)
        stored.callback([0])
        response = self.successResultOf(fetch)
        self.assertEqual(self.got(response), [])
        [row] = response["responses"][0]["partitions"]
        self.assertEqual((row["partition_index"], row["acknowledge_error_code"]), (0, errors.NONE))

    def test_after_a_time_without_members(self) -> None:
        """If this failed, commits would leave the fast path for nobody, or a member would miss the next job."""
        self.publish("a")
        self.assertEqual(self.node.replicas.by_name["t", 0].commit_watchers, {})
        self.assertEqual(self.values(self.take("first")), ["a"])
        waiting = self.take("first")
        self.publish("b")
        self.assertEqual(self.values(waiting), ["b"])

    def test_a_partition_that_ends(self) -> None:
        """If this failed, members would not read a partition again after its state was replaced."""
        waiting = self.take("first")
        self.node.shares.known(self.key()).end(errors.NOT_LEADER_OR_FOLLOWER)
        self.node.step_on()
        self.publish("a")
        self.node.step_on()
        self.assertEqual(self.values(waiting), ["a"])

    def test_leadership_is_lost(self) -> None:
        """If this failed, some members would wait at a node that no longer leads their partition."""
        waiting = [self.take(member) for member in "abc"]
        self.node.replicas.by_name["t", 2].step_down()
        self.node.run()
        for each in waiting:
            rows = self.successResultOf(each)["responses"][0]["partitions"]
            self.assertEqual(rows[2]["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_an_error_is_repeated(self) -> None:
        """If this failed, a member that missed one response would never learn that its partition is not here."""
        for more in ({"reads": [0, 99]}, {}):
            rows = self.successResultOf(self.take("a", **more))["responses"][0]["partitions"]
            self.assertEqual(rows[-1]["error_code"], errors.UNKNOWN_TOPIC_OR_PARTITION)


class ReadTests(QueueTestCase):
    """How much of the log a job costs."""

    partitions = 1

    def test_a_backlog(self) -> None:
        """If this failed, each job would cost a read of the log, or a read of the whole backlog."""
        for _ in range(30):
            self.publish(*["x" * 500] * 4)
        replica, sizes = self.node.replicas.by_name["t", 0], []
        read = replica.batches_at
        self.patch(replica, "batches_at", lambda *given: sizes.append((found := read(*given)).size) or found)
        self.assertEqual([len(self.values(self.take("first"))) for _ in range(8)], [1] * 8)
        self.assertEqual(sizes, [7 * read(0, 1, 4).size])

    def test_growing_records(self) -> None:
        """If this failed, a member would get fewer records than it asks for whenever they are larger than
        the earlier ones."""
        for size in (1, *[2000] * 40):
            self.publish("x" * size)
        self.assertEqual([len(self.values(self.take("first", max_records=count))) for count in (1, 40)], [1, 40])


class BacklogTests(QueueTestCase):
    """The calls for a request that accepts its member's jobs, and takes the next ones."""

    partitions = 1

    def calls(self, jobs: int) -> Counter[str]:
        for _ in range(3 * jobs):
            self.publish("job")

        def fetch(epoch: int) -> None:
            accepted = [((epoch - 2) * jobs, (epoch - 1) * jobs - 1, [ACCEPT])] if epoch > 1 else []
            self.response = self.fetch("first", epoch, *accepted, max_records=jobs, share_acquire_mode=1)

        fetch(1)
        fetch(2)
        calls = calls_made(lambda: fetch(3), "nebula", "twisted.internet.defer")
        self.assertEqual(len(self.got(self.response)), jobs)
        return calls

    def test_one_job(self) -> None:
        """If this failed, a worker with one handler would wait longer between two jobs."""
        calls = self.calls(1)
        self.assertEqual((calls["RaftNode.propose"], calls["Deferred.fromCoroutine"]), (1, 0))
        self.assertLess(calls.total(), 420, calls)

    def test_many_jobs(self) -> None:
        """If this failed, each prefetched job would cost calls, or a chunk of the response."""
        one = self.calls(1).total()
        self.setUp()
        self.assertLess(self.calls(30).total(), one + 10)
        self.assertEqual(len(self.response["responses"][0]["partitions"][0]["records"]), 1)


class StateTests(QueueTestCase):
    """How acknowledgements are stored."""

    partitions = 3

    def acquire(self) -> None:
        """Each partition gets two jobs, and each job a member of its own, named after its partition and offset."""
        for index in range(self.partitions):
            self.publish("a", "b", partition=index)
            for offset in (0, 1):
                self.successResultOf(self.take(f"{index}.{offset}", reads=[index]))
        self.counts.clear()

    def accept(self, index: int, offset: int = 0) -> Deferred[Any]:
        """Acknowledge a job, without ending the reactor turn."""
        body = self.body(f"{index}.{offset}", {index: ACCEPT})
        body["topics"][0]["partitions"][0]["acknowledgement_batches"][0].update(first_offset=offset, last_offset=offset)
        return self.node.ask("ShareAcknowledge", 2, body)

    def code(self, acknowledged: Deferred[Any]) -> int:
        return self.successResultOf(acknowledged)["responses"][0]["partitions"][0]["error_code"]

    def test_one_commit_for_a_turn(self) -> None:
        """If this failed, each job would cost a commit of its own."""
        self.acquire()
        asked = [self.accept(index, offset) for index in range(self.partitions) for offset in (0, 1)]
        self.node.run()
        self.assertEqual(([self.code(each) for each in asked], self.counts["write"]), ([0] * len(asked), 1))

    def test_a_write_is_put_off_while_other_members_wait(self) -> None:
        """If this failed, each job would cost a replicated write, although its member then waits for records anyway."""
        waiting = [self.take(f"m{number}") for number in range(8)]
        fetches = []
        for index in range(3):
            self.publish("a", partition=index)
            self.counts.clear()
            self.successResultOf(waiting[index])
            fetches.append(self.begin("ShareFetch", 2, self.body(f"m{index}", {index: ACCEPT}, max_wait_ms=100)))
            self.assertEqual(self.counts["write"], 0)
        self.node.step_on(MAX_DELAY_S)
        self.assertEqual(self.counts["write"], 1)
        self.node.step_on(0.1)
        self.assertEqual([self.code(each) for each in fetches], [0] * 3)

    def test_a_write_is_not_put_off_for_the_last_members(self) -> None:
        """If this failed, jobs would wait for a timer while all members wait for their confirmations."""
        waiting = [self.take(f"m{number}") for number in range(4)]
        self.publish("a")
        self.successResultOf(waiting[0])
        self.counts.clear()
        self.begin("ShareFetch", 2, self.body("m0", {0: ACCEPT}))
        self.assertEqual(self.counts["write"], 0)
        self.publish("b", partition=1)
        self.assertEqual(self.counts["write"], 1)

    def test_one_call_for_a_turn(self) -> None:
        """If this failed, each partition would cost a peer call of its own, or a lost call would confirm its jobs."""
        self.acquire()
        calls: list[tuple[Any, Deferred[Any]]] = []

        def call(_node: str, method: str, params: Any) -> Deferred[Any]:
            self.assertEqual(method, "share_states")
            calls.append((params, Deferred()))
            return calls[-1][1]

        self.patch(self.node, "call", call)
        self.patch(self.node.shares.states, "_owner", lambda _row: ("n2", 1))
        asked = [self.accept(index) for index in range(self.partitions)]
        self.node.run()
        calls[0][1].errback(PeerGone("n2 died"))
        self.node.step_on()
        self.assertEqual([len(rows) for (_what, rows), _done in calls], [self.partitions] * 2)
        self.assertFalse(any(each.called for each in asked))
        self.node.shares.states.serve_locally(*calls[1][0]).chainDeferred(calls[1][1])
        self.node.run()
        self.assertEqual([self.code(each) for each in asked], [0] * self.partitions)

    def test_durable_before_confirmed(self) -> None:
        """If this failed, a job whose acknowledgement was confirmed could be delivered again after a failure."""
        self.acquire()
        commits: list[Any] = []
        replica = self.node.shares.states.shard_with(self.key()).replica
        self.patch(replica, "append_then", lambda _batch, _header, done: commits.append(done))
        asked = self.accept(0)
        self.node.step_on()
        self.assertNoResult(asked)
        commits[0](0, None)
        self.assertEqual(self.code(asked), 0)

    def test_a_change_during_a_write_needs_the_next(self) -> None:
        """If this failed, an acknowledgement would be confirmed by a write that does not have it."""
        self.acquire()
        commits: list[Any] = []
        replica = self.node.shares.states.shard_with(self.key()).replica
        self.patch(replica, "append_then", lambda _batch, _header, done: commits.append(done))
        asked = []
        for offset in (0, 1):
            asked.append(self.accept(0, offset))
            self.node.run()
        for number, acknowledged in enumerate(asked):
            self.assertNoResult(acknowledged)
            commits[number](0, None)
            self.node.run()
            self.assertEqual(self.code(acknowledged), 0)

    def test_a_refused_batch(self) -> None:
        """If this failed, a retry would be confirmed from a state that is in no log."""
        shard = self.node.shares.states.shard_with(self.key())
        before = shard.states[self.key()]
        self.patch(shard, "write", lambda _rows, then: then(errors.COORDINATOR_NOT_AVAILABLE))
        asked = [shard.replace(self.key(), before._replace(serial=before.serial + step)) for step in (1, 2)]
        self.node.run()
        for each in asked:
            self.failureResultOf(each, ShareRefused)
        self.assertEqual(shard.states[self.key()], before)

    def test_results_in_the_order_of_the_states(self) -> None:
        """If this failed, a refused state would be confirmed with the result of another one."""
        states = self.node.shares.states
        state = states.shard_with(self.key()).states[self.key()]
        written = states.write([(self.key(index), state._replace(serial=state.serial + 1)) for index in (0, 99)])
        self.assertNoResult(written)
        self.node.run()
        self.assertEqual(self.successResultOf(written), [0, errors.GROUP_ID_NOT_FOUND])

    def test_an_unexpected_error(self) -> None:
        """If this failed, a bug in a write would confirm acknowledgements, or leave them without a response."""
        self.acquire()
        self.patch(ShareStateShard, "replace", lambda *_given: 1 / 0)
        asked = [self.accept(index) for index in range(2)]
        self.node.run()
        self.assertEqual([self.code(each) for each in asked], [errors.UNKNOWN_SERVER_ERROR] * 2)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_a_large_turn(self) -> None:
        """If this failed, many large states together would exceed the maximum batch size, and never be stored."""
        self.patch(share_states, "BATCH_BYTES", 1)
        self.acquire()
        asked = [self.accept(index) for index in range(3)]
        self.node.run()
        self.assertEqual(([self.code(each) for each in asked], self.counts["write"]), ([0] * 3, 3))


class ManyPartitionsTests(QueueTestCase):
    """The work for all partitions that a node leads."""

    def test_a_session_ends_beside_other_groups(self) -> None:
        """If this failed, the end of each session would examine the partitions of all groups."""
        shares = self.node.shares
        replica = shares.known(self.key()).replica

        def end_session() -> None:
            shares.release("g", "first")
            shares.forget("g")

        alone = lines_run(end_session)
        for number in range(50):
            shares.get(self.key()._replace(group=f"other{number}"), replica)
        self.assertLessEqual(lines_run(end_session), alone)

    def test_locks_are_checked_in_time_slices(self) -> None:
        """If this failed, thousands of partitions of queues would stall their leader four times a second."""
        shares, slices = self.node.shares, []
        self.count(LedSharePartition, "tick")
        self.patch(shares._checks, "must_wait", lambda: True)
        self.patch(shares._checks, "add", slices.append)
        self.node.step_on(LOCK_CHECK_INTERVAL_S)
        checked = []
        while slices:
            checked.append(self.counts["tick"])
            slices.pop()()
        self.assertEqual(checked, list(range(self.partitions + 1)))
