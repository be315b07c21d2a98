"""The offsets of consumer groups and the positions of share groups that a mirror copies."""

from twisted.internet.defer import fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.mirrors import group_copy
from nebula.broker.mirrors.calls import apply_mirrored_offsets, apply_mirrored_queues
from nebula.broker.mirrors.group_offsets import SourceOffset, next_offset
from nebula.broker.mirrors.queue_positions import SourcePosition
from nebula.broker.replicas.environment import CONTROLLER
from nebula.client.core.administration.groups import GroupRow
from nebula.cluster.groups.records import Committed, OffsetWriter
from nebula.cluster.mirrors import PROMOTED
from nebula.cluster.schedules import CONFIGS as SCHEDULE_CONFIGS
from nebula.cluster.shares import RecordState, StoredSpan
from nebula.cluster.shares.records import ShareKey, pack_spans
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.model import NotLeading, TopicPartition
from nebula.records.retries import RetryOwner
from nebula.wire import errors
from tests.broker.mirrors.manual_mirror import ORDERS, ManualMirrorCase

TIER = "quick"

CLIENT, MIRROR, UNKNOWN = OffsetWriter.CLIENT, OffsetWriter.MIRROR, OffsetWriter.UNKNOWN


class RuleTests(SynchronousTestCase):
    """Each stored offset is written as (offset, the source's offset at that time, writer)."""

    def outcome(self, old, source, end=100, is_read=False, is_outdated=False):
        stored = old and Committed(old[0], -1, "", 0, source_offset=old[1], writer=old[2])
        copy = Committed(min(source, end), -1, "", 0, source_offset=source, writer=MIRROR)
        new, outcome = next_offset(stored, copy, is_read, is_outdated)
        return new and (new.offset, new.source_offset, new.writer), outcome

    def test_a_copy_follows_in_both_directions(self):
        """If this failed, a rewind at the source would be missed."""
        for old in (None, (30, 30, MIRROR), (50, 50, MIRROR), (50, 40, MIRROR)):
            self.assertEqual(self.outcome(old, 40), ((40, 40, MIRROR), "equal"))
            self.assertEqual(self.outcome(old, 40, end=35), ((35, 40, MIRROR), "capped"))

    def test_a_commit_here_moves_back_only_for_a_change(self):
        """If this failed, a consumer that has moved here would read its records again."""
        self.assertEqual(self.outcome((50, 40, CLIENT), 40), ((50, 40, CLIENT), "moved"))
        self.assertEqual(self.outcome((40, 40, CLIENT), 40), ((40, 40, CLIENT), "equal"))
        self.assertEqual(self.outcome((39, 40, CLIENT), 40), ((40, 40, MIRROR), "equal"))
        self.assertEqual(self.outcome((35, 40, CLIENT), 40, end=35), ((35, 40, CLIENT), "capped"))
        for source in (20, 45):
            self.assertEqual(self.outcome((50, 40, CLIENT), source), ((source, source, MIRROR), "equal"))

    def test_an_offset_of_unknown_origin(self):
        """If this failed, a group that is ahead for no known reason would skip records after the promotion."""
        for old in ((50, -1, CLIENT), (50, 40, UNKNOWN)):
            self.assertEqual(self.outcome(old, 40), ((50, 40, UNKNOWN), "unknown"))
        self.assertEqual(self.outcome((40, 40, UNKNOWN), 40), ((40, 40, CLIENT), "equal"))
        self.assertEqual(self.outcome((40, -1, CLIENT), 40), ((40, 40, MIRROR), "equal"))
        self.assertEqual(self.outcome((50, -1, CLIENT), 40, is_outdated=True), ((40, 40, MIRROR), "equal"))
        self.assertEqual(self.outcome((50, 0, CLIENT), 0), ((50, 0, CLIENT), "moved"))

    def test_members_keep_their_offsets(self):
        """If this failed, an offset would change under a running consumer."""
        for old in (None, (30, 30, MIRROR), (50, 45, CLIENT)):
            self.assertEqual(self.outcome(old, 40, is_read=True), (old, "members"))
        self.assertEqual(self.outcome((50, 30, CLIENT), 40, is_read=True), ((50, 40, CLIENT), "moved"))
        self.assertEqual(self.outcome((40, 30, CLIENT), 40, is_read=True), ((40, 40, CLIENT), "equal"))
        self.assertEqual(self.outcome((40, 40, MIRROR), 40, is_read=True), ((40, 40, MIRROR), "equal"))


class GroupCase(ManualMirrorCase):
    def settle(self):
        """Copy a change, and let the source stand still."""
        self.next_round()
        self.next_round()

    def group(self, name):
        return self.node.groups.shard(name).any_group(name)

    def offset(self, name="billing", tp=ORDERS):
        row = self.group(name).offsets.get(tp)
        return row and row.offset

    def commit_here(self, offset, name="billing"):
        topics = [
            {
                "name": "orders",
                "partitions": [
                    {
                        "partition_index": 0,
                        "committed_offset": offset,
                        "committed_metadata": "",
                        "committed_leader_epoch": -1,
                    }
                ],
            }
        ]
        body = {"group_id": name, "generation_id_or_member_epoch": -1, "member_id": "", "topics": topics}
        self.result(self.node.ask("OffsetCommit", 6, body))
        self.assertEqual(self.offset(name), offset)

    def join_here(self):
        protocols = [{"name": "range", "metadata": b""}]
        timeouts = {"session_timeout_ms": 100_000, "rebalance_timeout_ms": 100_000}
        self.result(
            self.node.ask(
                "JoinGroup",
                3,
                {
                    "group_id": "billing",
                    "member_id": "",
                    "protocol_type": "consumer",
                    "protocols": protocols,
                    **timeouts,
                },
            )
        )


class OffsetTests(GroupCase):
    def setUp(self):
        super().setUp()
        self.source.commit("billing", 2)

    def test_dormant_groups_are_read_in_turns(self):
        """If this failed, each round would ask the source about all its abandoned groups, or would miss a change."""
        self.patch(group_copy, "DORMANT_PER_ROUND", 2)
        self.patch(group_copy, "DORMANT_AFTER_S", 8)
        names, read, fetch = [f"old{number}" for number in range(9)], [], group_copy.fetch_offset_rows
        self.patch(group_copy, "fetch_offset_rows", lambda at, *rest: read.append(at.group) or fetch(at, *rest))
        for name in names:
            self.source.commit(name, 1)
        self.follow(groups=".*")
        self.run_for(20)

        def one_round():
            read.clear()
            while not read:
                self.run_for(0.5)
            return set(read)

        self.assertEqual(sorted(name for _ in range(5) for name in one_round()), ["billing", *names])
        self.assert_obstacles()
        self.source.commit("billing", 1, state="Stable")
        self.source.commit("old4", 2)
        for _ in range(5):
            self.assertIn("billing", one_round())
        self.assertEqual([self.offset(name) for name in ("billing", "old3", "old4")], [1, 1, 2])
        read.clear()
        self.verify()
        self.assertEqual(set(read), {"billing", *names})

    def test_offsets_follow_the_source(self):
        """If this failed, a consumer would continue at another offset, or a mirror would set groups and topics that it
        must not."""
        self.node.create("local")
        self.source.commit("billing", 1, TopicPartition("local", 0))
        self.source.commit("billing2", 1)
        self.follow(groups="billing")
        self.assertEqual((self.offset(), self.offset("billing2"), self.offset(tp=("local", 0))), (2, None, None))
        self.assertIn("missing or outdated: billing2", self.notes())
        self.assert_obstacles()
        for metadata in ("", "checkpoint"):
            self.source.commit("billing", 0, metadata=metadata)
            self.next_round()
            self.assertEqual((self.offset(), self.group("billing").offsets[ORDERS].metadata), (0, metadata))
            self.assert_obstacles(r"billing \[commits\]")

    def test_no_offset_is_beyond_the_end(self):
        """If this failed, a consumer would skip the first records after the promotion."""
        self.log.open_from = 1
        self.source.commit("beyond", 4)
        self.source.commit("last", 3)
        self.follow(groups=".*")
        self.assertEqual((self.offset(), self.offset("beyond")), (1, 1))
        self.assert_obstacles(
            "transactions are open",
            "behind",
            r"wait for records.*: billing and last \[lag\]",
            r"source: beyond \(orders-0: 4\) \[offsets\]",
        )

    def test_a_partition_that_is_not_copied_keeps_its_offsets(self):
        """If this failed, a group would get offsets of another history."""
        self.follow(groups=".*")
        self.log.truncate(1)
        self.run_for(1)
        self.source.commit("billing", 1)
        self.next_round()
        self.assertEqual(self.offset(), 2)

    def test_members_are_obstacles(self):
        """If this failed, a mirror would be promoted while consumers run at the source, or have the wrong offsets
        here."""
        self.follow(groups=".*")
        self.join_here()
        self.source.commit("billing", 3, state="Stable")
        self.settle()
        self.assertEqual(self.offset(), 2)
        self.assert_obstacles(
            r"members at the source: billing \[members\]", r"members here.*2 here, 3 at the source\) \[offsets\]"
        )

    def test_commits_in_the_target_cluster(self):
        """If this failed, a consumer that has moved would be set back, or an offset of unknown origin would be
        trusted."""
        self.follow(groups=".*")
        self.commit_here(3)
        self.commit_here(3, "both")
        self.source.commit("both", 1)
        self.settle()
        self.assertEqual((self.offset(), self.offset("both")), (3, 3))
        self.assertIn("keep their offsets: billing", self.notes())
        self.assert_obstacles(r"unknown origin: both .*\[offsets\]")

    def follow_after_a_commit(self, promoted_from):
        self.source.topics["orders"].configs[PROMOTED] = promoted_from
        self.create_here("orders", "a=1", "b=2", "c=3")
        self.start_coordinator()
        self.commit_here(3)
        self.run_for(0.5)
        self.follow(groups=".*")

    def test_a_switch_back_replaces_older_offsets(self):
        """If this failed, offsets from before a failover would survive the switch back, or newer ones would not."""
        self.follow_after_a_commit(self.mirrors.cluster_id)
        self.commit_here(3, "newer")
        self.source.commit("newer", 1)
        self.next_round()
        self.assertEqual((self.offset(), self.offset("newer")), (2, 3))

    def test_older_offsets_stay_without_a_switch_back(self):
        """If this failed, the adoption of a topic would rewind its groups."""
        self.follow_after_a_commit("a third cluster")
        self.assertEqual(self.offset(), 3)

    def test_unreadable_and_deleted_groups(self):
        """If this failed, a mirror would be promoted with offsets that may not be the source's."""
        self.follow(groups=".*")
        self.source.failures = {"offset_rows": NotAuthorised()}
        self.next_round()
        self.assert_obstacles(r"not up to date: billing .*\[offsets\]")
        self.source.groups.clear()
        self.next_round()
        self.assert_obstacles(r"no longer has: billing \(orders-0\) \[offsets\]")
        self.assertEqual(self.offset(), 2)

    def test_a_promotion_waits_for_transactional_offsets(self):
        """If this failed, a promotion would miss the offsets of an open transaction."""
        self.source.failures = {"stable_offset_rows": TimedOut()}
        self.follow(groups=".*")
        self.assert_obstacles()
        self.assertFalse(self.promote())

    def test_a_coordinator_that_is_loading(self):
        """If this failed, offsets that were not stored would count as copied."""
        self.follow(groups=".*")
        self.node.groups.shards = list
        self.assertFalse(self.promote())
        self.assert_obstacles("still loading")

    def test_a_commit_that_fails(self):
        """If this failed, offsets that were not stored would count as copied."""
        self.follow(groups=".*")

        async def refuse(*_commit):
            raise NotLeading("no quorum")

        self.node.groups.shard("billing").commit = refuse
        self.source.commit("billing", 3)
        self.settle()
        self.assert_obstacles(r"billing \(no quorum\) \[offsets\]")

    def test_a_broker_that_is_down_may_hide_groups(self):
        """If this failed, a mirror would be promoted without the groups of a broker that is down."""
        self.source.create("__consumer_offsets").leader = 2
        self.source.topics["__consumer_offsets"].error = errors.TOPIC_AUTHORIZATION_FAILED
        self.follow(groups=".*")
        self.assert_obstacles(r"groups may be missing.*\[offsets\]")

    def test_late_calls_are_refused(self):
        """If this failed, a former controller, or a mirror that has ended, could rewind a group."""
        self.follow(groups=".*")
        term = self.node.cluster.leader(CONTROLLER)[1]

        def send(term, offset):
            groups = [("billing", [SourceOffset(*ORDERS, offset, "", 3, False)])]
            return self.result(self.node.peer_calls.ask("n1", apply_mirrored_offsets, term, "old", groups, []))

        self.assertRaises(NotLeading, send, term - 1, 0)
        self.assertEqual(send(term + 1, 3), [])
        self.assertRaises(NotLeading, send, term, 0)
        self.order("promote", now=True)
        self.assertRaises(NotLeading, send, term + 1, 0)
        self.assertEqual(self.offset(), 3)

    def test_a_reset_leaves_the_kind_of_group_open(self):
        """If this failed, a position that was set for a queue would block its workers, or a worker could delete a
        consumer's offsets."""
        self.source.commit("jobs", 1, writer=OffsetWriter.FIRST_RESET)
        self.follow(groups=".*")
        self.assertEqual(
            [self.group(name).offsets[ORDERS].writer for name in ("billing", "jobs")],
            [MIRROR, OffsetWriter.MIRRORED_RESET],
        )

    def test_groups_with_several_partitions(self):
        """If this failed, one partition would decide for a whole group, or groups of a later call would be left out."""
        self.patch(group_copy, "OFFSETS_PER_CALL", 3)
        self.add_partition("a=1")
        second = ORDERS._replace(partition=1)
        self.source.commit("billing", 2, second, writer=OffsetWriter.FIRST_RESET)
        self.source.commit("later", 1)
        self.follow(groups=".*")
        self.assertEqual((self.offset(), self.offset(tp=second), self.offset("later")), (2, 1, 1))
        self.assertEqual(self.group("billing").offsets[ORDERS].writer, MIRROR)
        self.assert_obstacles(r"beyond the end.*billing \(orders-1: 2\)")
        self.commit_here(3)
        del self.source.groups["billing"]
        self.next_round()
        self.assert_obstacles(r"no longer has: billing \(orders-1\)")

    def test_a_commit_in_progress_is_not_overwritten(self):
        """If this failed, a copied offset would replace a client's commit that is not applied yet."""
        self.follow(groups=".*")
        self.patch(type(self.group("billing").offsets), "in_use", lambda _self, tp: tp == ORDERS)
        self.source.commit("billing", 1)
        self.next_round()
        self.assertEqual(self.offset(), 2)
        self.assert_obstacles("committed offsets at the source", "committing offsets here")


class QueueTests(GroupCase):
    def set_at_source(self, start, *spans, state="Empty"):
        self.source.groups["jobs"] = GroupRow("jobs", state, "share")
        self.source.queues["jobs"][ORDERS] = start, pack_spans(spans)

    def position(self):
        key = ShareKey("jobs", self.node.cluster.topic("orders").topic_id, 0)
        (state,) = self.result(self.node.shares.states.describe([(key, 0)], with_spans=True))
        return state.start, *state.spans

    def test_positions_follow_the_source(self):
        """If this failed, finished jobs would run again, a rewind would be missed, or a dead letter would be lost."""
        done, given_up = StoredSpan(2, 3, RecordState.ACKNOWLEDGED, 1), StoredSpan(1, 2, RecordState.ARCHIVING, 5)
        self.set_at_source(1)
        self.follow(groups=".*")
        self.assert_obstacles()
        for position in ((1, done), (3,), (0,)):
            self.set_at_source(*position)
            self.next_round()
            self.assertEqual(self.position(), position)
            self.assert_obstacles(r"jobs \[commits\]")
        self.set_at_source(0, given_up)
        self.next_round()
        self.assertEqual(self.position(), (0, given_up._replace(state=RecordState.AVAILABLE)))
        self.assertIn("will run again here: jobs", self.notes())

    def begin_retries(self):
        """Let the queue read "retry.jobs", and mirror only "orders"."""
        self.set_at_source(0)
        self.source.create("retry.jobs", "a=1")
        self.source.queues["jobs"][TopicPartition("retry.jobs", 0)] = 0, b""
        self.follow(groups=".*", topics="orders")
        self.next_round()
        self.next_round()

    def test_positions_wait_for_their_retries(self):
        """If this failed, `promote --now` would lose a job that is finished here while its retry is not copied,
        or a queue whose jobs keep failing would never advance here."""
        schedules = self.source.create("__schedules.retry.jobs", **SCHEDULE_CONFIGS)
        self.begin_retries()
        self.assert_obstacles()
        self.assertEqual(self.records("retry.jobs"), {0: "a=1"})
        for start in (1, 2, 3):
            schedules.open_from = schedules.end  # the mirror gets only the earlier retries
            schedules.publish(f"job{start}=x")
            self.set_at_source(start)
            self.next_round()
            self.next_round()
            self.assertEqual(self.position(), (start - 1,))
        self.assertIn("queues wait for retries that are not copied yet: jobs", str(self.status()["obstacles"]))

    def test_readoption_includes_the_retries(self):
        """If this failed, a queue would get no positions after a drill, unless --topics named its retry topic."""
        schedules = self.source.create("__schedules.retry.jobs", **SCHEDULE_CONFIGS)
        self.begin_retries()
        self.source.topics["retry.jobs"].configs |= RetryOwner("jobs", ("orders",)).configs()
        self.next_round()
        self.assertTrue(self.promote())
        schedules.publish("job=x")
        self.set_at_source(1)
        self.follow(groups=".*", topics="orders", readopt=True)
        self.next_round()
        self.next_round()
        self.assert_obstacles()
        self.assertEqual((self.records("__schedules.retry.jobs"), self.position()), ({0: "job=x"}, (1,)))

    def test_waiting_retries_that_cannot_be_mirrored(self):
        """If this failed, a promotion would report success, and the jobs that wait for a retry would never run."""
        self.source.create("__schedules.retry.jobs", **SCHEDULE_CONFIGS)
        self.create_here("retry.jobs", "other=record")
        self.begin_retries()
        self.assertRegex(str(self.status()["obstacles"]), r"retry topics are not mirrored: retry\.jobs \[topics\]")
        self.assertNotIn("jobs", self.node.groups.shard("jobs").groups)

    def test_a_users_topic_with_the_name_of_the_retry_topic(self):
        """If this failed, a mirror would copy a topic that was not selected, or wait for it."""
        self.begin_retries()
        self.assert_obstacles()
        self.assertEqual((self.position(), self.node.cluster.topic("retry.jobs")), ((0,), None))

    def test_jobs_that_were_finished_here_stay_finished(self):
        """If this failed, a mirror would repeat the jobs of workers that have moved here."""
        self.set_at_source(1)
        self.follow(groups=".*")
        topics = [{"topic_name": "orders", "partitions": [{"partition_index": 0, "start_offset": 2}]}]
        self.result(self.node.ask("AlterShareGroupOffsets", 0, {"group_id": "jobs", "topics": topics}))
        self.next_round()
        self.assertEqual(self.position(), (2,))
        self.assert_obstacles(r"ahead of the source: jobs .*\[offsets\]")

    def test_workers_are_obstacles(self):
        """If this failed, a position would change under running workers."""
        self.set_at_source(1)
        self.follow(groups=".*")
        self.result(
            self.node.ask(
                "ShareGroupHeartbeat",
                1,
                {
                    "group_id": "jobs",
                    "member_id": "worker",
                    "member_epoch": 0,
                    "rack_id": None,
                    "subscribed_topic_names": ["orders"],
                },
            )
        )
        self.set_at_source(2, state="Stable")
        self.settle()
        self.assertEqual(self.position(), (1,))
        self.assert_obstacles(r"jobs \[members\]", r"members here.*\[offsets\]")

    def test_inexact_positions_are_obstacles(self):
        """If this failed, a promotion would skip or repeat jobs silently."""
        self.set_at_source(4)
        self.follow(groups=".*")
        self.assertEqual(self.position(), (3,))
        self.assert_obstacles(r"wait for records.*jobs \[lag\]")
        self.source.queues["jobs"][ORDERS] = 1, None
        self.settle()
        self.assert_obstacles(r"would repeat the finished jobs.*\[offsets\]")
        self.source.failures["share_states"] = NotAuthorised()
        self.next_round()
        self.assert_obstacles(r"not up to date: jobs.*\[offsets\]")

    def test_a_group_of_the_other_kind(self):
        """If this failed, a consumer group's offsets would count as copied into a share group."""
        self.set_at_source(1)
        self.follow(groups=".*")
        self.source.commit("jobs", 2)
        self.settle()
        self.assert_obstacles(r"it is a share group here\) \[offsets\]")

    def test_a_late_call_is_refused(self):
        """If this failed, a former controller could rewind a queue."""
        self.set_at_source(2)
        self.follow(groups=".*")
        late = self.node.peer_calls.ask(
            "n1", apply_mirrored_queues, 0, "old", "jobs", [SourcePosition(*ORDERS, 0, (), 3)]
        )
        self.assertRaises(NotLeading, self.result, late)
        self.assertEqual(self.position(), (2,))

    def test_finished_jobs_that_are_not_copied_yet(self):
        """If this failed, a promotion would not wait for finished jobs, or a stopped partition be reset."""
        copied, beyond = (StoredSpan(first, first + 1, RecordState.ACKNOWLEDGED, 1) for first in (2, 4))
        self.set_at_source(1, copied, beyond)
        self.follow(groups=".*")
        self.assert_obstacles(r"wait for records.*jobs \[lag\]")
        self.log.truncate(1)
        self.settle()
        self.assertEqual(self.position(), (1, copied))

    def test_a_position_that_cannot_be_stored(self):
        """If this failed, a promotion would succeed although one partition of a share group has an old position."""
        self.add_partition("a=1")
        self.follow(groups=".*")
        self.set_at_source(1)
        self.source.queues["jobs"][ORDERS._replace(partition=1)] = 1, pack_spans(())
        states = self.node.groups.shard("jobs").states
        for begin in (
            lambda *_: succeed([errors.NONE, errors.COORDINATOR_NOT_AVAILABLE]),
            lambda *_: fail(NotLeading()),
        ):
            self.patch(type(states), "initialize", begin)
            self.settle()
            self.assert_obstacles(r"not up to date: jobs.*\[offsets\]")
