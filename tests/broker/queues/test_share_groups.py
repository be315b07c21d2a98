"""The calls of share groups (KIP-932): members that read a partition together."""

from random import Random
from typing import Any

from twisted.logger import capturedLogs, formatEvent

from nebula.broker.coordinators import share_states
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.queues import dead_letters
from nebula.broker.queues.led_partition import IDLE_S
from nebula.cluster.commands import DeleteTopic
from nebula.cluster.groups import share, share_assignment
from nebula.model import TopicPartition
from nebula.records.batch import read_header, walk
from nebula.records.compaction import filler_batch
from nebula.records.record import read_records
from nebula.wire import errors
from tests.broker.queues.share_group_case import ShareGroupTestCase
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

INCOMPRESSIBLE = Random(0).randbytes(2500).hex()


class CallsTests(ShareGroupTestCase):
    """Members come, work and go."""

    # ── members ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def test_members(self) -> None:
        """If this fails, members of a share group do not learn where to read, or only one of them does."""
        joined = self.beat("a", 0, ["t"])
        self.assertEqual((joined["error_code"], joined["heartbeat_interval_ms"]), (0, 5000), joined)
        self.assertEqual(joined["assignment"]["topic_partitions"], [{"topic_id": self.topic_id, "partitions": [0, 1]}])
        self.assertIsNone(self.beat("a", joined["member_epoch"])["assignment"])
        others = [self.beat(member, 0, ["t"])["error_code"] for member in "bc"]
        self.assertEqual(others, [0, 0])
        self.node.step_on(1.0)
        self.node.step_on()
        (group,) = self.ask("ShareGroupDescribe", 1, {"group_ids": ["g"], "include_authorized_operations": False})[
            "groups"
        ]
        self.assertEqual((group["group_state"], group["assignor_name"], len(group["members"])), ("Stable", "simple", 3))
        (row,) = self.ask("ListGroups", 5, {"states_filter": [], "types_filter": ["share"]})["groups"]
        self.assertEqual((row["group_id"], row["protocol_type"], row["group_type"]), ("g", "share", "share"))
        self.assertEqual(self.beat("a", -1)["member_epoch"], -1)

    def test_the_memory_limit_of_states_is_reported(self) -> None:
        """If this failed, members would get no partitions, and nobody would learn why."""
        limit = self.patch(share_states, "MAX_SHARD_BYTES", -1)
        with capturedLogs() as events:
            epoch = self.beat("a", 0, ["t"])["member_epoch"]
            self.beat("a", epoch)
        [(group, text), *_other_shards] = self.node.broker.shares.refused_states()
        self.assertEqual(group, "g")
        self.assertIn("memory limit", text)
        self.assertEqual(sum(text in formatEvent(event) for event in events), 1)
        limit.restore()
        self.assertEqual(self.node.broker.shares.refused_states(), [])
        self.beat("a", epoch)
        self.node.step_on()
        self.assertEqual(self.beat("a", epoch)["assignment"]["topic_partitions"][0]["partitions"], [0, 1])

    def test_one_epoch_for_a_new_topic(self) -> None:
        """If this fails, with an assignment interval, a new topic and its share state each take an epoch,
        unlike in Kafka."""
        self.config("share.assignment.interval.ms", "10000")
        epoch = self.beat("a", 0, ["later"])["member_epoch"]
        self.node.create("later")
        self.beat("a", epoch)
        self.node.step_on(1)
        self.beat("a", epoch)
        self.node.step_on(10)
        assigned = self.beat("a", epoch)
        self.assertEqual((assigned["member_epoch"], len(assigned["assignment"]["topic_partitions"])), (epoch + 1, 1))

    # ── records ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def test_queue(self) -> None:
        """If this fails, a record is given to two members, or to nobody after one has released it."""
        self.beat("a", 0, ["t"])
        self.publish("one", "two", "three")
        self.assertEqual(self.got(self.fetch("a", 0)), [("one", 1), ("two", 1), ("three", 1)])
        self.assertEqual(self.got(self.fetch("b", 0)), [])
        self.assertEqual(self.acknowledge("a", 1, (0, 2, [1, 2, 3])), [0])
        self.assertEqual(self.got(self.fetch("b", 1)), [("two", 2)])
        self.assertEqual(self.acknowledge("b", 2, (1, 1, [1])), [0])
        self.publish("four")
        self.assertEqual(self.got(self.fetch("a", 2)), [("four", 1)])

    def test_sessions(self) -> None:
        """If this fails, a request that comes twice counts twice, or what a member had is held after it has gone."""
        self.beat("a", 0, ["t"])
        self.publish("one", "two")
        self.assertEqual(self.fetch("a", 1)["error_code"], errors.SHARE_SESSION_NOT_FOUND)
        self.assertEqual(self.fetch("a", 0, (0, 0, [1]))["error_code"], errors.INVALID_REQUEST)
        self.assertEqual(self.acknowledge("a", 0, (0, 0, [1])), errors.INVALID_SHARE_SESSION_EPOCH)
        self.assertEqual(len(self.got(self.fetch("a", 0))), 2)
        self.assertEqual(self.acknowledge("a", 1, (0, 0, [1])), [0])
        self.assertEqual(self.acknowledge("a", 1, (1, 1, [1])), errors.INVALID_SHARE_SESSION_EPOCH)
        self.assertEqual(self.fetch("a", -1)["error_code"], 0)
        self.assertEqual(self.acknowledge("a", 2, (1, 1, [1])), errors.SHARE_SESSION_NOT_FOUND)
        self.assertEqual(self.got(self.fetch("b", 0)), [("two", 2)])
        for call in list(self.node.client.at_close):
            call()
        self.assertEqual(self.got(self.fetch("c", 0)), [("two", 3)])

    def test_waiting(self) -> None:
        """If this fails, a member learns of new, released or expired records only with its next request."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        self.assertEqual(self.got(self.fetch("a", 0)), [("one", 1)])
        waits = self.begin("ShareFetch", 2, self.request("b", 0, max_wait_ms=60_000))
        self.assertNoResult(waits)
        self.assertEqual(self.acknowledge("a", 1, (0, 0, [2])), [0])
        self.node.run()
        self.assertEqual(self.got(self.successResultOf(waits)), [("one", 2)])
        waits = self.begin("ShareFetch", 2, self.request("a", 2, max_wait_ms=60_000))
        self.node.step_on(29)
        self.assertNoResult(waits)
        self.node.step_on(1.5)
        self.node.step_on()
        self.assertEqual(self.got(self.successResultOf(waits)), [("one", 3)])
        waits = self.begin("ShareFetch", 2, self.request("b", 1, max_wait_ms=60_000))
        self.publish("two")
        self.assertEqual(self.got(self.successResultOf(waits)), [("two", 1)])

    def test_enough_bytes(self) -> None:
        """If this fails, a member that wants large answers gets many small ones, or nothing where less is there; or it
        keeps from others what it waits with."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        size = len(self.fetch("a", 0)["responses"][0]["partitions"][0]["records"][0])
        self.assertEqual(self.acknowledge("a", 1, (0, 0, [2])), [0])
        wants = {"min_bytes": 3 * size, "max_wait_ms": 10_000}
        waits = self.begin("ShareFetch", 2, self.request("a", 2, **wants))
        self.publish("two")
        self.node.run()
        self.assertNoResult(waits)
        self.assertEqual(self.got(self.fetch("b", 0, share_acquire_mode=1, max_records=1)), [("one", 2)])
        self.publish("three")
        self.assertNoResult(waits)
        self.publish("four")
        self.assertEqual(self.got(self.successResultOf(waits)), [("two", 1), ("three", 1), ("four", 1)])
        waits = self.begin("ShareFetch", 2, self.request("a", 3, **wants))
        self.publish("five")
        self.node.step_on(9)
        self.assertNoResult(waits)
        self.node.step_on(1.1)
        self.assertEqual(self.got(self.successResultOf(waits)), [("five", 1)])
        waits = self.begin("ShareFetch", 2, self.request("a", 4, **wants, max_records=2))
        self.publish("six", "seven")
        self.assertEqual(len(self.got(self.successResultOf(waits))), 2, "more would not fit")

    def test_before_the_group(self) -> None:
        """If this fails, records are given out before the group has a state, and its responses are lost."""
        self.publish("one")
        self.assertEqual(self.got(self.fetch("a", 0)), [])
        waits = self.begin("ShareFetch", 2, self.request("a", 1, max_wait_ms=10_000))
        self.assertNoResult(waits)
        self.beat("a", 0, ["t"])
        for _ in range(3):
            self.node.step_on()
        self.assertEqual(self.got(self.successResultOf(waits)), [("one", 1)])

    def test_records_and_time(self) -> None:
        """If this fails, a member that wants two records gets a whole batch, or cannot ask for more time."""
        self.beat("a", 0, ["t"])
        self.publish("one", "two", "three")
        response = self.fetch("a", 0, share_acquire_mode=1, max_records=2)
        self.assertEqual(self.got(response), [("one", 1), ("two", 1)])
        self.assertEqual(response["acquisition_lock_timeout_ms"], 30_000)
        nothing = dict.fromkeys(("max_wait_ms", "min_bytes", "max_bytes", "max_records"), 0)
        self.assertEqual(self.fetch("a", 1, (0, 0, [4]), is_renew_ack=True)["error_code"], errors.INVALID_REQUEST)
        self.assertEqual(self.acknowledge("a", 1, (0, 0, [4])), [errors.INVALID_REQUEST])
        self.node.step_on(20)
        answer = self.fetch("a", 2, (0, 0, [4]), is_renew_ack=True, **nothing)
        self.assertEqual(answer["responses"][0]["partitions"][0]["acknowledge_error_code"], 0, answer)
        self.node.step_on(20)
        self.assertEqual(self.got(self.fetch("b", 0)), [("two", 2), ("three", 1)])

    def test_retention(self) -> None:
        """If this fails, a group waits indefinitely for records that were deleted."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        self.publish("two")
        self.publish("three")
        self.assertEqual(self.got(self.fetch("a", 0, share_acquire_mode=1, max_records=1)), [("one", 1)])
        self.node.replicas.by_name[TopicPartition("t", 0)].follow_start(2)
        self.assertEqual(self.got(self.fetch("a", 1)), [("three", 1)])
        self.assertEqual(self.acknowledge("a", 2, (0, 2, [1])), [0])

    def letters(self) -> list[Any]:
        replica = self.node.replicas.by_name[TopicPartition("dlq.t", 0)]
        records = []
        for chunk in replica.read(0, 1 << 20):
            for position, _header in walk(chunk):
                records += read_records(chunk, position)
        return records

    def test_dead_letters(self) -> None:
        """If this failed, a record that a group gives up would vanish,
        or would stay because its dead letter cannot be written."""
        self.node.create("dlq.t", 1, errors_deadletterqueue_group_enable="true")
        self.config("errors.deadletterqueue.topic.name", "dlq.t")
        self.config("errors.deadletterqueue.copy.record.enable", "false")
        self.beat("a", 0, ["t"])
        self.publish("one", "two", "three")
        self.fetch("a", 0)
        self.assertEqual(self.acknowledge("a", 1, (0, 0, [3])), [0])
        self.config("errors.deadletterqueue.copy.record.enable", "true")
        self.assertEqual(self.acknowledge("a", 2, (1, 1, [3])), [0])
        for _ in range(5):
            self.node.step_on()
        first, second = self.letters()
        headers = {name.removeprefix("__dlq.errors."): bytes(value) for name, value in first.headers}
        self.assertEqual(
            headers,
            {
                "topic": b"t",
                "partition": b"0",
                "offset": b"0",
                "group": b"g",
                "delivery.count": b"1",
                "message": b"rejected by a member",
            },
        )
        self.assertEqual((first.value, bytes(second.value)), (None, b"two"))
        self.assertEqual(self.offsets("t"), [("t", 2, 1)])

    def reject_all(self, *values: str, **configs: str) -> None:
        """Reject jobs in a group that copies them to a dead letter topic with these configs."""
        self.node.create("dlq.t", 1, errors_deadletterqueue_group_enable="true", **configs)
        self.config("errors.deadletterqueue.topic.name", "dlq.t")
        self.config("errors.deadletterqueue.copy.record.enable", "true")
        self.beat("a", 0, ["t"])
        self.publish(*values)
        self.fetch("a", 0)
        self.assertEqual(self.acknowledge("a", 1, (0, len(values) - 1, [3])), [0])
        for _ in range(20):
            self.node.step_on()

    def test_copy_too_large(self) -> None:
        """If this failed, a job that is too large for the dead letter topic, and the jobs after it,
        would leave no letter."""
        self.reject_all("small", INCOMPRESSIBLE, "small too", max_message_bytes="2000")
        letters = self.letters()
        self.assertEqual([letter.value and bytes(letter.value) for letter in letters], [b"small", None, b"small too"])
        self.assertEqual(bytes(dict(letters[1].headers)["__dlq.errors.offset"]), b"1")
        self.assertIn(b"max.message.bytes", bytes(dict(letters[1].headers)["__dlq.errors.copy.error"]))

    def test_compacted_letter_topic(self) -> None:
        """If this failed, a compacted dead letter topic would refuse jobs without a key,
        or delete letters as tombstones."""
        self.reject_all("small", INCOMPRESSIBLE, cleanup_policy="compact", max_message_bytes="2000")
        letters = [(bytes(letter.key), bytes(letter.value)) for letter in self.letters()]
        self.assertEqual(letters, [(b"g:t:0:0", b"small"), (b"g:t:0:1", b"")])

    def test_refused_letters_wait(self) -> None:
        """If this failed, a topic that refuses every letter would lose them,
        or the operator could not choose to discard them."""
        self.reject_all("one", "two", max_message_bytes="70")
        self.assertEqual(self.offsets("t"), [("t", 0, 2)])
        (blocked,) = self.node.shares.blocked_dead_letters()
        self.assertIn("max.message.bytes", blocked.dead_letter_error)
        self.config("errors.deadletterqueue.topic.name", "")
        for _ in range(30):
            self.node.step_on(0.1)
        self.assertEqual((self.offsets("t"), self.node.shares.blocked_dead_letters()), ([("t", 2, 0)], []))

    def test_missing_letter_topic(self) -> None:
        """If this failed, jobs that are given up before their dead letter topic is created would leave no letter."""
        self.stop_creating_letter_topics()
        self.config("errors.deadletterqueue.topic.name", "dlq.t")
        self.beat("a", 0, ["t"])
        self.publish("one", "two")
        self.fetch("a", 0)
        self.assertEqual(self.acknowledge("a", 1, (0, 1, [3])), [0])
        for _ in range(40):  # until after an idle partition would have been evicted
            self.node.step_on(IDLE_S / 30)
        (blocked,) = self.node.shares.blocked_dead_letters()
        self.assertIn("dlq.t", blocked.dead_letter_error)
        self.node.create("dlq.t", 1, errors_deadletterqueue_group_enable="true")
        for _ in range(30):
            self.node.step_on(0.1)
        self.assertEqual(
            [bytes(dict(letter.headers)["__dlq.errors.offset"]) for letter in self.letters()], [b"0", b"1"]
        )
        self.assertEqual((self.offsets("t"), self.node.shares.blocked_dead_letters()), ([("t", 2, 0)], []))

    def test_letters_wait_for_their_topic(self) -> None:
        """If this failed, letters would be dropped while their topic is unavailable,
        or take the offsets of restored records."""
        self.reject_all("one", nebula_restoring="true")
        for _ in range(300):
            self.node.step_on(0.1)
        self.assertEqual((self.letters(), self.offsets("t")), ([], [("t", 0, 1)]))
        self.node.cluster.state.topics.set_configs("dlq.t", {"errors.deadletterqueue.group.enable": "true"})
        for _ in range(30):
            self.node.step_on(0.1)
        self.assertEqual([bytes(letter.value) for letter in self.letters()], [b"one"])
        self.assertEqual(self.offsets("t"), [("t", 1, 0)])

    # ── where the group is ────────────────────────────────────────────────────────────────────────────────────────────

    def test_offsets(self) -> None:
        """If this fails, nobody can say how far a share group is behind, or let it begin elsewhere."""
        self.assertEqual(self.offsets(), [])
        self.beat("a", 0, ["t"])
        self.publish("one", "two", "three")
        self.fetch("a", 0)
        self.acknowledge("a", 1, (0, 1, [1, 2]))
        self.assertEqual(self.offsets("t", "other"), [("t", 1, 2), ("other", -1, -1)])
        self.assertEqual(self.offsets()[0], ("t", 1, 2))
        part = {"partition_index": 0, "start_offset": 2}
        alter = {"group_id": "g", "topics": [{"topic_name": "t", "partitions": [part]}]}
        self.assertEqual(self.ask("AlterShareGroupOffsets", 0, alter)["error_code"], errors.NON_EMPTY_GROUP)
        self.fetch("a", -1)
        self.beat("a", -1)
        response = self.ask("AlterShareGroupOffsets", 0, alter)
        self.assertEqual(response["responses"][0]["partitions"][0]["error_code"], 0, response)
        self.assertEqual(self.offsets("t"), [("t", 2, 1)])
        self.beat("a", 0, ["t"])
        self.assertEqual(self.got(self.fetch("a", 0)), [("three", 1)])
        self.fetch("a", -1)
        self.beat("a", -1)
        forget = {"group_id": "g", "topics": [{"topic_name": "t"}, {"topic_name": "other"}]}
        codes = [row["error_code"] for row in self.ask("DeleteShareGroupOffsets", 0, forget)["responses"]]
        self.assertEqual(codes, [0, errors.UNKNOWN_TOPIC_OR_PARTITION])
        self.assertEqual(self.offsets("t"), [("t", -1, -1)])
        self.beat("a", 0, ["t"])
        self.assertEqual(len(self.got(self.fetch("a", 0))), 3)

    def test_an_unavailable_state_is_not_an_unread_partition(self) -> None:
        """If this fails, `group lag` omits some of a queue's partitions,
        and reports too small a backlog with status 0."""
        node, states = self.node, self.node.shares.states
        lag = LagWatch(node.groups, states, node.cluster, node.replicas, node, node.clock)
        self.beat("a", 0, ["t"])
        self.publish("one")
        self.fetch("a", 0)
        self.assertEqual(self.offsets("t"), [("t", 0, 1)])

        async def without_leader(_what: str, rows: Any, _patience_s: float) -> Any:
            return [(errors.COORDINATOR_NOT_AVAILABLE, None)] * len(rows)

        self.patch(states, "ask", without_leader)
        self.assertEqual([self.offsets("t"), self.offsets()], [errors.COORDINATOR_NOT_AVAILABLE] * 2)
        self.assertIsNone(self.successResultOf(lag.of_group(node.groups.shard("g").groups["g"], ())))

    def test_a_backlog_gets_all_members_of_a_large_group(self) -> None:
        """If this failed, workers would be idle while jobs wait in a partition that is assigned to another."""
        node, epochs = self.node, {}
        for module in share, share_assignment:
            self.patch(module, "MAX_PAIRS", 2)
        self.patch(node.clock, "wall_ms", lambda: 10**12)
        lag = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)

        def assignments() -> list[list[int]]:
            for _ in range(3):
                lag.tick()
                node.step_on(1.5)
                for member in "ab":
                    epochs[member] = self.beat(member, epochs.get(member, 0), ["t"])["member_epoch"]
            group = node.groups.shard("g").groups["g"]
            return [group.reads(member)["t"] for member in group.roster]

        self.assertEqual(assignments(), [[0], [1]])
        parts = [{"partition_index": index, "acknowledgement_batches": []} for index in (0, 1)]
        self.fetch("a", 0, topics=[{"topic_id": self.topic_id, "partitions": parts}])
        self.publish("1", "2", partition=1)
        self.assertEqual(assignments(), [[0, 1], [1]])
        self.publish("1", "2", "3")
        self.assertEqual(assignments(), [[0, 1], [1]], "a similar backlog must not move the partitions")
        self.publish("4", "5")
        self.assertEqual(assignments(), [[0], [0, 1]])

    def test_seen_by_people(self) -> None:
        """If this fails, nobody notices that a queue grows, that its members are too slow,
        or that they give records up."""
        node = self.node
        lag = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)
        self.beat("a", 0, ["t"])
        self.publish(*"123456")
        self.fetch("a", 0, share_acquire_mode=1, max_records=5)
        self.assertEqual(self.acknowledge("a", 1, (0, 3, [2, 1, 1, 3])), [0])
        counts = {labels[-1]: value for name, labels, value in node.shares.samples() if name == "nebula_group_records"}
        expected = {
            "acquired": 5,
            "released": 1,
            "accepted": 2,
            "rejected": 1,
            "given_up": 1,
            "renewed": 0,
            "expired": 0,
        }
        self.assertEqual(counts, expected)
        self.assertIn(("nebula_group_records_out", ("g", "t"), 1), [*node.shares.samples()])
        other = {"topic_id": self.topic_id, "partitions": [{"partition_index": 1, "acknowledgement_batches": []}]}
        self.fetch("b", 0, topics=[other])
        node.step_on(31)
        self.assertIn(("nebula_group_records", ("g", "t", "expired"), 1), [*node.shares.samples()])
        lag.rows()
        node.run()
        self.assertIn(("nebula_group_lag_records", ("g", "t", "0"), 3), [*lag.samples()])
        description = GroupReports(node.groups, lag, node.clock.wall_ms).describe("g")
        assert description is not None
        self.assertEqual((description["lag"], description["topics"]["t"]), (3, (3, 0.0)))
        parts = [(row["partition"], row["committed"], row["lag"], row["member"]) for row in description["partitions"]]
        self.assertEqual(parts, [(0, 0, 3, None), (1, 0, 0, None)])
        self.assertEqual([row["lag"] for row in description["members"]], [None], "the work is nobody's alone")

    def test_deleted(self) -> None:
        """If this fails, a group that was deleted and made again continues where the old one was,
        or an idle one loses its place."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        self.fetch("a", 0)
        self.acknowledge("a", 1, (0, 0, [1]))
        self.assertEqual(
            self.ask("DeleteGroups", 2, {"groups_names": ["g"]})["results"][0]["error_code"], errors.NON_EMPTY_GROUP
        )
        self.fetch("a", -1)
        self.beat("a", -1)
        self.node.step_on(700)
        self.node.step_on()
        self.assertEqual(self.offsets("t"), [("t", 1, 0)])
        self.assertEqual(self.ask("DeleteGroups", 2, {"groups_names": ["g"]})["results"][0]["error_code"], 0)
        self.assertEqual(self.offsets("t"), [("t", -1, -1)])
        self.beat("a", 0, ["t"])
        self.assertEqual(self.got(self.fetch("a", 0)), [("one", 1)])

    def test_deleted_topic(self) -> None:
        """If this fails, a group remembers topics indefinitely that were deleted,
        or continues in the middle of one that was made again."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        self.fetch("a", 0)
        self.acknowledge("a", 1, (0, 0, [1]))
        self.node.submit(DeleteTopic("t"))
        for _ in range(5):
            self.node.step_on()
        self.assertEqual(self.offsets(), [])
        self.assertEqual(self.node.shares.states.shards()[0].states, {})

    def test_one_epoch_for_a_deleted_topic(self) -> None:
        """If this fails, a member is assigned a deleted topic once more,
        until the coordinator removes its share state."""
        epoch = self.beat("a", 0, ["t"])["member_epoch"]
        self.node.submit(DeleteTopic("t"))
        first = self.beat("a", epoch)
        self.assertEqual((first["member_epoch"], first["assignment"]), (epoch + 1, {"topic_partitions": []}))
        for _ in range(5):
            self.node.step_on(1)
        self.assertEqual(self.beat("a", epoch + 1)["member_epoch"], epoch + 1)

    def test_other_groups(self) -> None:
        """If this fails, members of other protocols take a share group over, and its place is lost;
        or the other way round."""
        self.beat("a", 0, ["t"])
        self.beat("a", -1)
        joining = {
            "group_id": "g",
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 60_000,
            "member_id": "",
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": b""}],
        }
        self.assertEqual(self.ask("JoinGroup", 3, joining)["error_code"], errors.INCONSISTENT_GROUP_PROTOCOL)
        part = {"partition_index": 0, "committed_offset": 5, "committed_leader_epoch": -1, "committed_metadata": ""}
        commit = {"generation_id_or_member_epoch": -1, "member_id": "", "group_instance_id": None}
        topics = [{"name": "t", "partitions": [part]}]
        row = self.ask("OffsetCommit", 9, {"group_id": "g", **commit, "topics": topics})["topics"][0]["partitions"][0]
        self.assertEqual(row["error_code"], errors.GROUP_ID_NOT_FOUND)
        self.ask("OffsetCommit", 9, {"group_id": "plain", **commit, "topics": topics})
        self.assertEqual(self.beat("a", 0, ["t"], "plain")["error_code"], errors.GROUP_ID_NOT_FOUND)

    def test_lag_after_a_gap(self) -> None:
        """If this failed, offsets without a record that a fetch has passed would count as lag until the next tick."""
        self.beat("a", 0, ["t"])
        self.publish("one")
        gap = bytearray(filler_batch(1, 3, 0))
        self.node.replicas.by_name[TopicPartition("t", 0)].append_then(gap, read_header(gap), lambda *_outcome: None)
        self.publish("two")
        self.assertEqual(self.got(self.fetch("a", 0)), [("one", 1), ("two", 1)])
        self.assertEqual(self.offsets("t"), [("t", 0, 2)])

    def test_next_leader(self) -> None:
        """If this failed, a failover would lose acquired records, redeliver acknowledged ones,
        or forget the members."""
        self.beat("a", 0, ["t"])
        epoch = self.beat("b", 0, ["t"])["member_epoch"]
        self.publish("one", "two", "three")
        self.fetch("a", 0)
        self.acknowledge("a", 1, (1, 1, [1]))
        self.node = ManualBroker(self.node.disk)
        for _ in range(10):
            self.node.step_on()
        self.assertEqual(self.got(self.fetch("b", 0)), [("one", 1), ("three", 1)])
        beat = self.beat("b", epoch)
        self.assertEqual(beat["error_code"], 0, beat)
        self.assertEqual(self.acknowledge("b", 1, (0, 2, [1, 0, 1])), [errors.INVALID_RECORD_STATE])
        self.assertEqual(self.acknowledge("b", 2, (0, 0, [1]), (2, 2, [1])), [0])
        self.assertEqual(self.offsets("t"), [("t", 3, 0)])

    def test_each_rejected_batch_is_copied(self) -> None:
        """If this failed, dead letters beyond the first read would lack their records, or an accepted job get one."""
        self.patch(dead_letters, "READ", 1)
        self.publish("zero")
        self.reject_all("one", "two", "three")  # offsets 0 to 2
        self.assertEqual([letter.value for letter in self.letters()], [b"zero", b"one", b"two"])
