"""The records that a consumer commits, and the normal end of a loop, on simulated time."""

from types import SimpleNamespace

from crc32c import crc32c

from nebula import errors as raised
from nebula.client.core.connections import apis
from nebula.client.core.consuming.offsets import LATEST, list_offsets
from nebula.client.core.membership.commits import LEAVING_S
from nebula.client.core.membership.group import REST_S
from nebula.client.core.settings import CODECS
from nebula.model import TopicPartition
from nebula.records.batch import CRC_FROM
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.coordinator import Coordinator
from tests.client.scripted import DISCONNECT, SILENCE, ScriptedCase, one_partition

TIER = "quick"

LEAVES = ("classic", apis.LEAVE_GROUP), ("consumer", apis.GROUP_HEARTBEAT)
"""Each protocol, and the API with which its members leave."""


class CommitTests(ScriptedCase):
    def read(self, **options):
        """A new member has finished record 0, and works on record 1."""
        self.begin(heartbeat_interval=0.2, session_timeout=2, retry_max=0.2)
        self.server = Coordinator(self.world)
        self.append(b"0", b"1", b"2")
        self.records = self.result(self.client.consume("stars", group="g", **options))
        self.record = [self.result(anext(self.records)) for _ in range(2)][-1]

    def committed(self):
        return self.server.offsets.get(("g", "stars", 0), 0)

    def test_normal_close(self):
        """If this failed, the current record would be committed without the program's consent."""
        for options, offset, warnings in (
            ({}, 1, 1),
            ({"commit_on_close": False}, 1, 0),
            ({"commit_on_close": True}, 2, 0),
            ({"auto_commit": False}, 0, 0),
        ):
            for closed in ("records", "client"):
                self.read(**options)
                self.result(getattr(self, closed).close())
                self.assertEqual((self.committed(), self.warnings("batch again")), (offset, warnings))
                self.assertEqual(len(self.sent(apis.LEAVE_GROUP)), 1)

    def test_close_after_an_exception(self):
        """If this failed, commit_on_close would commit the record with which the program has failed."""

        async def in_block(closed):
            async with closed:
                raise KeyError

        async def in_finally(closed):
            try:
                raise KeyError
            finally:
                await closed.close()

        for program in (in_block, in_finally):
            for closed in ("records", "client"):
                self.read(commit_on_close=True)
                self.fails(KeyError, program(getattr(self, closed)))
                self.assertEqual(self.committed(), 1)

    def test_close_while_the_record_may_be_unfinished(self):
        """If this failed, the record of an abandoned loop or of a running thread would be committed."""
        for name, value, offset in (
            ("dropped", True, 1),
            ("reader", SimpleNamespace(is_alive=lambda: True), 1),
            ("reader", SimpleNamespace(is_alive=lambda: False), 2),
        ):
            self.read(commit_on_close=True)
            setattr(self.core.group_members()[0], name, value)
            self.result(self.client.close())
            self.assertEqual(self.committed(), offset)

    def test_record_that_waits_for_a_retry(self):
        """If this failed, a commit would include a record whose attempt has failed."""

        async def attempt():
            async with self.client.dead_letters(self.record, tries=2):
                raise OSError

        self.read()
        self.world.topic("stars-dead")
        for expected in ((1, 1, []), (2, 2, [b"1"]), (2, 2, [b"1"])):
            self.result(attempt())
            self.result(self.records.commit())
            self.record = self.result(anext(self.records))
            self.assertEqual((self.committed(), self.record.offset, self.values("stars-dead")), expected)

    def test_refused_commit(self):
        """If this failed, a refused commit would count, or a removed member would keep its partitions."""
        for code in (errors.UNKNOWN_MEMBER_ID, errors.ILLEGAL_GENERATION, errors.FENCED_INSTANCE_ID):
            self.read()
            self.respond(apis.OFFSET_COMMIT, one_partition(code))
            self.fails(raised.CommitFailed, self.records.commit())
            self.assertEqual(self.records.assignment(), [])
        self.read()
        for code, kind in (
            (errors.TOPIC_AUTHORIZATION_FAILED, raised.NotAuthorised),
            (errors.OFFSET_METADATA_TOO_LARGE, raised.OffsetMetadataTooLarge),
        ):
            self.respond(apis.OFFSET_COMMIT, one_partition(code))
            self.fails(kind, self.records.commit())
        self.result(self.records.commit())
        self.assertEqual(self.committed(), 2)

    def test_commits_that_cannot_count(self):
        """If this failed, a commit would undo a seek, or report success without a group or a partition."""
        self.read()
        self.fails(raised.NotAssigned, self.records.commit({("stars", 1): 1}))
        self.fails(raised.CommitFailed, self.result(self.client.consume("stars")).commit())
        self.respond(apis.OFFSET_COMMIT, one_partition(errors.NOT_COORDINATOR))
        committing = self.records.commit()
        self.world.run(0.003)
        self.records.seek("stars", 0, 0)
        self.fails(raised.CommitFailed, committing)
        self.assertEqual(self.result(anext(self.records)).offset, 0)
        self.result(self.records.close())
        self.fails(raised.ClientClosed, self.records.commit())
        self.assertEqual(self.committed(), 0)

    def test_commit_of_offset_zero_counts(self):
        """If this failed, a group that was reset to the beginning would skip to the end."""
        self.read()
        self.result(self.records.commit({("stars", 0): (0, "note")}))
        self.result(self.records.close())
        self.assertEqual(list(self.server.offset_metadata.values()), ["note"])
        records = self.result(self.client.consume("stars", offset="latest", group="g"))
        self.assertEqual(len(self.result(records.poll(timeout=1))), 3)

    def test_partitions_are_given_up_with_the_session(self):
        """If this failed, a member that is cut off would read beside its successor, or stop too early."""
        self.read()
        self.always(apis.HEARTBEAT, {"error_code": errors.COORDINATOR_NOT_AVAILABLE})
        self.always(apis.JOIN_GROUP, {"error_code": errors.COORDINATOR_NOT_AVAILABLE})
        for expected in ([("stars", 0)], []):
            self.world.run(1.5)
            self.assertEqual(self.records.assignment(), expected)

    def test_member_leaves_after_its_loop_only_if_it_loses_nothing(self):
        """If this failed, an ended loop would hold its partitions, or a later one would repeat or miss records."""
        for options, leaves in (({}, 1), ({"auto_commit": False}, 0), ({"instance": "one"}, 0)):
            self.read(**options)
            self.records._timeout = 0.6  # as in the blocking and asyncio clients
            self.result(anext(self.records))
            self.fails(StopAsyncIteration, anext(self.records))
            self.world.run(REST_S + 0.5)
            self.assertEqual((len(self.sent(apis.LEAVE_GROUP)), len(self.records.assignment())), (leaves, 1 - leaves))
            self.append(b"3")
            self.assertEqual(self.result(anext(self.records)).offset, 3)

    def test_a_fetch_fails_after_its_partition_was_lost(self):
        """If this failed, each later loop with a timeout would raise that error, instead of ending."""
        self.read()
        (member,) = self.core.group_members()
        self.respond(apis.FETCH, SILENCE)
        self.run_until(lambda: not self.world.scripts[apis.FETCH])
        member.assign({})
        self.world.run(60)
        self.assertIsNone(member.outage.error)

    def test_offsets_include_a_loop_that_has_just_ended(self):
        """If this failed, a program would see its group behind, or occupied, right after its loop."""
        self.read()
        self.result(self.records.poll())
        self.result(self.records.poll(timeout=0))
        self.core.group_members()[0].dropped = True
        self.respond(apis.OFFSET_FETCH, lambda _body: one_partition(committed_offset=self.committed()))
        self.assertEqual(self.result(self.client.group_offsets("g")), {("stars", 0): 3})

    def test_fenced_member_gets_the_error(self):
        """If this failed, two programs with one instance ID would displace each other in silence."""
        self.read(instance="one")
        self.respond(apis.HEARTBEAT, {"error_code": errors.FENCED_INSTANCE_ID})
        self.world.run(0.5)
        self.fails(raised.FencedMember, anext(self.records))


class CompletenessTests(ScriptedCase):
    async def read(self, loop_timeout=None, **options):
        records = await self.client.consume("stars", **options)
        records._timeout = loop_timeout  # as in the blocking and asyncio clients
        return [record.offset async for record in records]

    def test_unreadable_partition_does_not_end_a_loop(self):
        """If this failed, a program would take an outage for the end of its records."""
        self.begin(timeout=0.5)
        self.append(b"0")
        self.assertEqual(self.result(self.read(0.3)), [0])
        for response in (one_partition(errors.NOT_LEADER_OR_FOLLOWER), {"error_code": errors.NOT_LEADER_OR_FOLLOWER}):
            self.always(apis.FETCH, response)
            for options in ({"loop_timeout": 0.3}, {"until_end": True}, {"give_up": 0.2}):
                self.fails(raised.NotLeader, self.read(**options))
        self.begin()
        self.respond(apis.FETCH, one_partition(errors.CORRUPT_MESSAGE))
        self.fails(raised.CorruptRecords, self.read())

    def test_reactor_shutdown_ends_only_an_endless_loop(self):
        """If this failed, an interrupted export would seem complete."""
        self.append(b"0")
        endless, bounded = (
            self.result(self.client.consume("stars", until_end=until_end)) for until_end in (False, True)
        )
        self.result(self.client._host._reactor_stops())
        self.fails(StopAsyncIteration, anext(endless))
        self.fails(raised.ClientClosed, anext(bounded))

    def test_start_at_and_behind_the_end(self):
        """If this failed, a wrong offset would look like an empty range."""
        self.append(b"0")
        self.assertEqual(self.result(self.read(offset=1, until_end=True)), [])
        self.fails(raised.OffsetOutOfRange, self.read(offset=2, until_end=True))

    def test_an_empty_range_needs_the_permission_to_read(self):
        """If this failed, a user who may only describe a topic would seem able to read it, until it has records."""
        for records, options in (
            (0, {"until_end": True}),
            (0, {"until_end": True, "offset": -10}),
            (1, {"until_end": True, "offset": 1}),
            (1, {"until_end": True, "offset": "latest"}),
            (1, {"until": 0}),
        ):
            self.begin()
            for _ in range(records):
                self.append(b"0")
            self.assertEqual(self.result(self.read(**options)), [])
            self.always(apis.FETCH, one_partition(errors.TOPIC_AUTHORIZATION_FAILED))
            self.fails(raised.NotAuthorised, self.read(**options))

    def test_spurious_range_error_does_not_reset(self):
        """If this failed, a new leader that is briefly behind would make a consumer skip records."""
        self.append(b"0", b"1")
        self.respond(apis.FETCH, one_partition(errors.OFFSET_OUT_OF_RANGE))
        self.assertEqual(self.result(self.read(0.3, reset="latest")), [0, 1])

    def test_isolation_and_topic_creation(self):
        """If this failed, a consumer would see open transactions, or create a mistyped topic."""
        for settings, level in (({}, 1), ({"isolation": "read_uncommitted"}, 0)):
            self.begin(**settings)
            self.append(b"0")
            self.result(self.read(until_end=True))
            requests = self.sent(apis.FETCH) + self.sent(apis.LIST_OFFSETS)[1:]  # the first looks past transactions
            self.assertEqual({body["isolation_level"] for body in requests}, {level})
            self.assertEqual({body["allow_auto_topic_creation"] for body in self.sent(apis.METADATA)}, {False})

    def test_unreadable_offsets_are_not_taken_for_none(self):
        """If this failed, a member would start over, or wait in silence."""
        for protocol in ("classic", "consumer"):
            self.begin()
            AssigningCoordinator(self.world)
            self.always(apis.OFFSET_FETCH, one_partition(errors.GROUP_AUTHORIZATION_FAILED))
            self.fails(raised.NotAuthorised, self.read(group="g", protocol=protocol))

    def test_a_member_leaves_at_a_coordinator_that_has_moved(self):
        """If this failed, a closed member would keep its partitions, and prevent resets, for its session timeout."""
        for protocol, api in LEAVES:
            records = self.member(protocol)
            before = len(self.sent(api))
            self.respond(api, {"error_code": errors.NOT_COORDINATOR}, {"error_code": errors.NOT_COORDINATOR})
            self.result(records.close())
            self.assertEqual(len(self.sent(api)) - before, 3, protocol)

    def member(self, protocol, **settings):
        """A consumer that has joined its group in a new cluster."""
        self.begin(**settings)
        AssigningCoordinator(self.world)
        self.append(b"0")
        records = self.result(self.client.consume("stars", group="g", protocol=protocol))
        self.result(records.poll())
        return records

    def test_a_member_leaves_after_its_connection_has_failed(self):
        """If this failed, one lost connection would make the group wait for the session timeout."""
        for protocol, api in LEAVES:
            records = self.member(protocol)
            before = len(self.sent(api))
            self.respond(api, DISCONNECT, {"error_code": errors.COORDINATOR_LOAD_IN_PROGRESS}, DISCONNECT)
            self.result(records.close())
            self.assertEqual(len(self.sent(api)) - before, 4, protocol)

    def test_leaving_is_bounded(self):
        """If this failed, closing would wait for a coordinator that fails, or repeat a request that is refused."""
        refusal = {"error_code": errors.GROUP_AUTHORIZATION_FAILED}
        for protocol, api in LEAVES:
            for response, timeout, max_s in (
                (DISCONNECT, None, LEAVING_S),
                (DISCONNECT, 0.5, 0.5),
                (SILENCE, None, LEAVING_S),
                (refusal, None, 0),
            ):
                records = self.member(protocol)
                self.always(api, response)
                began = self.world.loop.now
                self.result(records.close(timeout))
                self.assertLess(self.world.loop.now - began, max_s + 0.1, protocol)

    def test_leaving_when_the_coordinator_is_down(self):
        """If this failed, a member would miss the next coordinator, or wait for a cluster that is down."""
        for protocol, api in LEAVES:
            for nodes in 1, 2:
                records = self.member(protocol, nodes=nodes)
                before, began = len(self.sent(api)), self.world.loop.now
                self.world.kill(1)
                if nodes == 2:
                    self.respond(
                        apis.FIND_COORDINATOR, *({"node_id": n, **self.world.nodes[n]._asdict()} for n in (1, 2))
                    )
                self.result(records.close())
                self.assertEqual(len(self.sent(api)) - before, nodes - 1, protocol)
                self.assertLess(self.world.loop.now - began, 0.5, protocol)

    def test_start_over_with_the_consumer_protocol(self):
        """If this failed, the input of a transaction with an unknown outcome would be skipped."""
        AssigningCoordinator(self.world)
        self.append(b"0")
        records = self.result(self.client.consume("stars", group="g", protocol="consumer", auto_commit=False))
        first = self.result(records.poll())
        self.core.group_members()[0].start_over()
        self.assertEqual(self.result(records.poll(timeout=1)), first)

    def test_options_that_a_group_would_ignore(self):
        """If this failed, a member would read or commit other records than the program has asked for."""
        for options in (
            {"until_end": True},
            {"partition": 0},
            {"offset": "0:1"},
            {"reset": "0:1"},
            {"auto_commit": False, "commit_on_close": True},
            {"protocol": "share", "auto_commit": False},
            {"protocol": "share", "offset": 3},
        ):
            self.fails(raised.InvalidArgument, self.client.consume("stars", group="g", **options))

    def test_offsets_of_a_missing_topic(self):
        """If this failed, a tool would wait for a deleted topic, or get no offset and no error."""

        def ends(topic):
            requested = {TopicPartition(topic, 0): LATEST}
            return self.world.call(
                list_offsets(self.core.cluster, requested, self.core.deadline(9), await_topics=False), 1
            )

        self.assertEqual(ends("stars")["stars", 0][0], 0)
        self.assertRaises(raised.NoSuchTopic, ends, "missing")

    def test_undecodable_batch_is_not_passed(self):
        """If this failed, a batch with a valid checksum and unreadable records would be skipped and committed."""
        server = Coordinator(self.world)
        self.append(b"0")
        (batch,) = self.world.logs["stars", 0].batches
        batch[CRC_FROM + 1] |= CODECS["gzip"]  # the attributes follow the checksum
        batch[CRC_FROM - 4 : CRC_FROM] = crc32c(batch[CRC_FROM:]).to_bytes(4)
        records = self.result(self.client.consume("stars", group="g"))
        for _ in range(2):
            self.fails(raised.CorruptRecords, records.poll(timeout=1), "before offset 1")
        self.result(records.close())
        self.assertEqual(server.offsets, {("g", "stars", 0): 0})


class SeveralPartitionTests(ScriptedCase):
    """Two partitions with two records each, of which only one partition has the condition under test."""

    def setUp(self):
        self.begin(partitions=2, heartbeat_interval=0.2)
        self.server = Coordinator(self.world)
        for number in range(2):
            self.append(b"0", b"1", partition=number)

    def poll(self, group="g", **options):
        self.records = self.result(self.client.consume("stars", group=group, **options))
        self.assertEqual(len(self.result(self.records.poll())), 4)
        return self.core.group_members()[-1]

    def committed(self, group="g"):
        return [self.server.offsets.get((group, "stars", number), 0) for number in range(2)]

    def test_commit_names_one_partition_or_none(self):
        """If this failed, a commit of given offsets would also commit unfinished records of other partitions."""
        self.poll()
        self.result(self.records.commit({}))
        self.result(self.records.commit({("stars", 1): 1}))
        self.result(self.records.close())
        self.assertEqual(self.committed(), [0, 1])

    def test_seek_in_one_partition_fails_a_retried_commit(self):
        """If this failed, a late commit would skip the records to which the program has gone back."""
        self.poll()
        self.respond(apis.OFFSET_COMMIT, one_partition(errors.NOT_COORDINATOR))
        committing = self.records.commit()
        self.run_until(lambda: self.sent(apis.OFFSET_COMMIT))
        self.records.seek("stars", 1, 0)
        self.fails(raised.CommitFailed, committing)

    def test_commit_can_move_backward(self):
        """If this failed, a commit after a seek would report success and leave the higher offset."""
        self.poll()
        self.result(self.records.commit())
        self.records.seek("stars", 1, 0)
        self.result(self.records.commit())
        self.assertEqual(self.committed(), [2, 0])

    def test_offset_of_a_recreated_topic_is_left_out(self):
        """If this failed, the old topic's offset would skip records of the new one."""
        self.poll().positions["stars", 0].is_recreated = True
        self.fails(raised.CommitFailed, self.records.commit({("stars", 0): 2, ("stars", 1): 2}))
        self.result(self.records.commit())
        self.assertEqual(self.committed(), [0, 2])

    def test_close_commits_every_partition_of_every_group(self):
        """If this failed, commit_on_close would cover only a part of the last batches."""
        kept = []
        for group in "gh":
            self.poll(group, commit_on_close=True)
            kept.append(self.records)
        self.result(self.client.close())
        self.assertEqual((self.committed("g"), self.committed("h")), ([2, 2], [2, 2]))

    def test_close_does_not_commit_a_record_that_awaits_its_retry(self):
        """If this failed, commit_on_close would commit a record whose only attempt has failed."""

        async def program():
            records = await self.client.consume("stars", group="g", commit_on_close=True)
            async with records, self.client.dead_letters(await anext(records), pause=0.01):
                raise OSError

        self.result(program())
        self.assertEqual(self.committed(), [0, 0])

    def test_cancelled_poll_returns_all_its_records(self):
        """If this failed, records that the program never got would be committed."""
        member = self.poll()
        member.give_back(member.batch)
        self.assertEqual(len(self.result(self.records.poll(timeout=1))), 4)

    def test_seek_within_a_loop_is_not_undone(self):
        """If this failed, the record after which a loop seeks back would be committed."""
        records = self.result(self.client.consume("stars", group="g"))
        first = self.result(anext(records))
        records.seek("stars", first.partition, 0)
        self.assertNotEqual(self.result(anext(records)).partition, first.partition)
        self.result(records.close())
        self.assertEqual(self.committed(), [0, 0])

    def test_one_unreadable_partition_is_an_outage(self):
        """If this failed, the responses for a healthy partition would let a loop end as if it had read everything."""
        member = self.poll()
        for tp in member.positions:
            member.outage.failed(tp, raised.NotLeader())
        for tp, is_over in zip(member.positions, (False, True), strict=True):
            member.outage.answers(tp)
            self.assertEqual(member.outage.error is None, is_over)

    def test_drained_only_if_every_partition_is(self):
        """If this failed, a loop would end by its timeout without a warning although records may wait."""
        member = self.poll()
        self.assertTrue(member.is_drained)
        self.records.seek("stars", 1, 0)
        self.assertFalse(member.is_drained)
