"""The delivery of scheduled records on a single node, whose time the test controls."""

import random
from base64 import b64encode
from unittest.mock import Mock

from twisted.internet.defer import fail, succeed
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import AdminAcl, ReportRequest
from nebula.broker.schedules import scheduler
from nebula.broker.schedules.calls import append_scheduled
from nebula.broker.schedules.index import ScheduleIndex
from nebula.broker.schedules.log_reader import ScheduleReader
from nebula.broker.schedules.service import FAILING_S, LATE_S, Schedules
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.client.core.records.committed_batches import committed_between
from nebula.cluster.access.acls import Operation
from nebula.cluster.configs import FENCED, PROMOTION, RESTORING, UNFINISHED, UNRECONCILED
from nebula.cluster.transactions import TransactionRefused
from nebula.model import InvalidBatch, NebulaError, NotLeading
from nebula.records.batch import TRANSACTIONAL
from nebula.records.compression import GZIP
from nebula.records.partitioner import partition_of
from nebula.records.record import build_batch
from nebula.records.schedules import DELIVERED, DELIVERY_ID, Receipt, Schedule, delivery_id
from nebula.wire import errors
from tests.broker.replicas.test_transactions import finish, write
from tests.broker.upkeep.node import START_MS, DatedNode, records_in

TIER = "quick"

OWN = "__schedules.t"
IN_TRANSACTION = {"producer_id": 70_000, "producer_epoch": 0, "base_sequence": 0, "attributes": TRANSACTIONAL}


def schedule(name, due_ms=0, value=None, partition=0, key=b"k", **options):
    """The batch of one schedule. Its value is its name by default, and its time is relative to `START_MS`."""
    stored = Schedule(START_MS + due_ms, key, value or name, (), partition).stored()
    return build_batch([(name, *stored, START_MS)], **options)


def cancellation(name, **options):
    return build_batch([(name, None, (), START_MS)], **options)


class ScheduleCase(SynchronousTestCase):
    def setUp(self):
        self.node = node = DatedNode()
        broker = node.broker
        self.calls = TransactionCalls(
            cluster=node.cluster,
            clock=node.clock,
            replicas=node.replicas,
            topics=broker.topics,
            transactions=broker.transactions,
            schemas=broker.schemas,
            memory=broker.decoded,
        )
        self.service = Schedules(self.calls, node.replicas, broker.authorizer, node.peer_calls, broker.turns)
        self.service.serve_peers()
        self.addCleanup(self.service.stopping)
        node.create("__transaction_state", cleanup_policy="compact")
        node.create("t", 2)
        node.create(OWN, cleanup_policy="compact")
        self.own = node.replica(OWN)

    @property
    def scheduler(self):
        return self.service.schedulers[OWN]

    def add(self, *batches):
        for batch in batches:
            write(self.own, batch)
        self.node.run()

    def wait(self, seconds=3):
        for _ in range(2 * seconds):
            self.node.step_on(0.5)
            self.node.settle()

    def committed(self, topic="t", partition=0):
        replica = self.node.replica(topic, partition)
        end = replica.producers.last_stable(replica.high_watermark)
        batches = replica.batches_at(0, 1 << 20, end)
        aborted = [{"producer_id": row[0], "first_offset": row[1]} for row in batches.aborted.between(0, end)]
        return records_in(row[1] for row in committed_between(memoryview(b"".join(batches.chunks)), aborted, 0, end))

    def delivered(self, partition=0):
        self.wait()
        return [record.value for record in self.committed("t", partition)]

    def status(self, *keys):
        status = self.node.result(self.service.status, "t", 10, Caller(self.node.client, "c", "/127.0.0.1"))
        return tuple(status[key] for key in keys)

    def at_the_tombstones(self, batch, is_before):
        """Let a client's batch arrive just before or after the tombstones of the next delivery."""

        def append(*arguments):
            patch.restore()
            if is_before:
                write(self.own, batch)
            done = self.own.append(*arguments)
            if not is_before:
                write(self.own, batch)
            return done

        patch = self.patch(self.own, "append", append)


class DeliveryTests(ScheduleCase):
    def test_due_times(self):
        """If this failed, a record would be delivered early, out of order, twice or never."""
        self.add(schedule(b"c", 11), schedule(b"b", 10), schedule(b"a", 9))
        self.node.now_ms, self.node.doubt_ms = START_MS + 11, 1
        self.assertEqual(self.delivered(), [b"a", b"b"])
        self.assertEqual(self.status("state", "pending", "due", "next_due_ms"), ("running", 1, 0, START_MS + 11))
        self.node.doubt_ms = 0
        self.assertEqual(self.delivered(), [b"a", b"b", b"c"])
        self.assertIn(("nebula_schedules_delivered", ("t",), 3), list(self.service.samples()))

    def test_the_traces_of_a_delivery(self):
        """If this failed, backups and mirrors could not tell which records were delivered."""
        self.add(schedule(b"a", partition=1), schedule(b"b", partition=1))
        self.wait()
        *_, tombstone, receipt = self.committed(OWN)
        ids = [self.node.cluster.topic(name).topic_id for name in ("t", OWN)]
        self.assertEqual(tombstone[2:], (b"b", None, ((DELIVERED, b"1"),)))
        self.assertEqual(Receipt.of(dict(receipt.headers)), Receipt(*ids, 2, 2, {1: 2}))
        self.assertEqual(self.committed("t", 1)[1].headers, ((DELIVERY_ID, delivery_id("t", b"b", 1, START_MS)),))
        rows = [{"tombstones": [2, 5], "records": [[1, 0, 2]]}]
        self.assertEqual(
            self.scheduler.deliveries(0), {"term": self.own.term, "serial": 1, "settled": True, "rows": rows}
        )
        self.assertEqual([self.scheduler.deliveries(after)["rows"] for after in (-1, 1, 99)], [None, [], []])

    def test_partitions(self):
        """If this failed, scheduled records would go to other partitions than those of their keys."""
        keys = [b"%d" % number for number in range(6)]
        self.add(*(schedule(key, key=key, partition=None) for key in keys))
        self.add(*(schedule(name, key=None, partition=None) for name in (b"x", b"y")))
        self.assertEqual(self.delivered(1), [*(key for key in keys if partition_of(key, 2)), b"y"])

    def test_deliveries_of_limited_size(self):
        """If this failed, the records that do not fit into a delivery would be lost."""
        self.patch(scheduler, "MAX_BYTES", 1)
        self.add(schedule(b"a"), schedule(b"b"))
        self.assertEqual((self.delivered(), self.scheduler.deliveries(0)["serial"]), ([b"a", b"b"], 2))

    def test_transactions_of_clients(self):
        """If this failed, an open or aborted transaction would schedule, or an open one could not cancel."""
        for epoch, committed, expected in (0, False, [b"old"]), (1, True, [b"old", b"new"]):
            self.add(
                schedule(b"a", value=b"old"), schedule(b"a", value=b"new", **IN_TRANSACTION | {"producer_epoch": epoch})
            )
            self.assertEqual(self.delivered(), expected[:-1])
            finish(self.own, IN_TRANSACTION["producer_id"], committed=committed, epoch=epoch)
            self.assertEqual(self.delivered(), expected)

    def test_a_schedule_is_replaced_during_its_delivery(self):
        """If this failed, the delivery's tombstone would delete the new version, or the old one would be delivered."""
        for count, is_before in enumerate((True, False), 1):
            self.add(schedule(b"%d" % count), schedule(b"other"))
            self.at_the_tombstones(schedule(b"%d" % count, 1000), is_before)
            self.assertEqual((self.delivered(), self.status("pending")), ([b"other"] * count, (count,)))

    def test_a_schedule_is_cancelled_during_its_delivery(self):
        """If this failed, a record would be delivered although its cancellation came first."""
        self.add(schedule(b"a"))
        self.at_the_tombstones(cancellation(b"a"), True)
        self.assertEqual((self.delivered(), self.scheduler.delivered), ([], 0))

    def test_a_trimmed_schedule(self):
        """If this failed, a schedule without a record would stay pending, or deliver its neighbor."""
        self.add(schedule(b"a", 1), schedule(b"b", 2))
        self.wait()
        self.own.follow_start(1)
        self.node.now_ms += 1
        self.assertEqual((self.delivered(), self.status("pending")), ([], (1,)))

    def test_a_new_term(self):
        """If this failed, a new leader would repeat deliveries, or let a backup divide an open one."""
        self.add(schedule(b"a"), schedule(b"b", 1), cancellation(b"b", **IN_TRANSACTION))
        self.wait()
        self.node.result(self.own.step_down)
        self.assertEqual((self.service.schedulers, self.status("state", "pending")), ({}, ("unavailable", None)))
        self.own.touch()
        self.node.now_ms += 1
        self.assertEqual((self.delivered(), self.scheduler.deliveries(0)["settled"]), ([b"a"], False))
        finish(self.own, IN_TRANSACTION["producer_id"], committed=False)
        self.assertEqual((self.delivered(), self.scheduler.deliveries(0)["settled"]), ([b"a", b"b"], True))

    def test_a_large_batch_with_scattered_times(self):
        """If this failed, reading ahead would deliver records early, mix them up, or ignore a cancellation."""
        names = [b"%02d" % number for number in range(20)]
        self.add(
            build_batch([(name, *Schedule(START_MS + int(name) % 2, None, name, (), 0).stored(), 0) for name in names])
        )
        self.assertEqual(self.delivered(), names[::2])
        self.add(cancellation(names[1]))
        self.node.now_ms += 1
        self.assertEqual(self.delivered(), names[::2] + names[3::2])

    def test_a_long_log_is_indexed_in_slices(self):
        """If this failed, a new leader of many schedules would delay its clients by 10 ms or more in every turn."""
        stored = Schedule(START_MS + 1000, None, b"v", (), 0).stored()
        self.add(build_batch([(b"%d" % number, *stored, 0) for number in range(1200)]))
        index, counts = ScheduleIndex(START_MS), []
        turns = Mock(next=lambda: succeed(counts.append(index.pending)))
        self.node.result(ScheduleReader(self.own, index, turns, self.calls.memory).catch_up)
        self.assertEqual((counts, index.pending), ([500, 1000], 1200))

    def test_a_leader_that_has_not_read_its_log(self):
        """If this failed, it would report that nothing is pending, and that a backup divides no delivery."""
        fresh = scheduler.Scheduler(
            OWN, self.own, self.node.cluster, self.calls, self.node.clock, self.node.broker.turns
        )
        observed = [
            (instance.status()["state"], instance.deliveries(0)["settled"], instance.is_done_until(0))
            for instance in (fresh, self.scheduler)
        ]
        self.assertEqual(observed, [("loading", False, False), ("running", True, True)])
        self.add(schedule(b"a", 5))
        self.assertFalse(self.scheduler.is_done_until(0))
        self.wait()
        self.assertEqual([self.scheduler.is_done_until(START_MS + offset_ms) for offset_ms in (4, 5)], [True, False])

    def test_progress_while_schedules_keep_arriving(self):
        """If this failed, a test's `advance` would never return beside a busy worker, or before the deliveries."""
        self.add(schedule(b"a", -5))
        self.assertEqual(self.delivered(), [b"a"])
        self.add(schedule(b"b", -3))
        self.assertEqual((self.scheduler.done_before_ms, self.scheduler.is_done_until(0)), (START_MS, False))
        self.patch(self.scheduler, "_pause_reason", lambda: "paused")
        self.wait()
        self.assertEqual(self.scheduler.done_before_ms, START_MS - 3)

    def test_a_delivery_of_several_batches(self):
        """If this failed, a backup or a promotion would take the first batch of a delivery for all of it."""
        self.node.configure(max_message_bytes="400")
        self.add(*(schedule(b"%d" % number, value=bytes(100)) for number in range(4)), schedule(b"x", partition=1))
        self.wait(1)
        self.assertEqual(Receipt.of(dict(self.committed(OWN)[-1].headers)).ends, {0: 4, 1: 1})
        self.assertEqual(self.scheduler.deliveries(0)["rows"][0]["records"], [[0, 0, 4], [1, 0, 1]])


class HindranceTests(ScheduleCase):
    def test_copies_deliver_nothing(self):
        """If this failed, both a cluster and its copy would deliver a schedule."""
        hindrances = (
            (OWN, RESTORING, "paused"),
            (OWN, FENCED, "paused"),
            (OWN, UNRECONCILED, "failing"),
            ("t", RESTORING, "failing"),
        )
        for count, (topic, config, state) in enumerate(hindrances):
            self.add(schedule(b"a", self.node.now_ms - START_MS + 1))
            self.node.configure(topic, **{config: "true"})
            self.node.now_ms += 100_000
            end = self.own.high_watermark
            self.assertEqual((len(self.delivered()), self.status("state", "due")), (count, (state, 1)), config)
            self.assertEqual((self.own.high_watermark, len(list(self.service.problems()))), (end, state == "failing"))
            self.node.configure(topic, **{config: None})
            self.assertEqual(len(self.delivered()), count + 1)

    def test_a_node_that_is_not_fit(self):
        """If this failed, a node would deliver by outdated configs, or after its disk has failed."""
        self.node.cluster.caught_up = False
        self.add(schedule(b"a"))
        self.assertEqual(self.delivered(), [])
        self.node.cluster.caught_up = True
        self.service.disk_failed()
        self.service.topic_changed(OWN)
        self.assertEqual(self.delivered(), [])

    def test_refused_records(self):
        """If this failed, a refused record would be lost, block the others, or go unreported."""
        self.node.configure(max_message_bytes="300", cleanup_policy="compact")
        fitting = [bytes([number]) * 150 for number in range(2)]
        self.add(*(schedule(each[:1], value=each) for each in fitting))
        self.add(schedule(b"keyless", key=None), schedule(b"nowhere", partition=2))
        self.assertEqual((self.delivered(), self.status("state", "pending")), (fitting, ("failing", 2)))
        for late_ms, count in (FAILING_S * 1000 - 1, 0), (FAILING_S * 1000, 1):
            self.node.now_ms = START_MS + int(late_ms)
            self.assertEqual(len(list(self.service.problems())), count)
        self.add(cancellation(b"nowhere"))
        self.node.configure(max_message_bytes=None, cleanup_policy=None)
        self.assertEqual((self.delivered()[2:], self.status("state", "pending")), ([b"keyless"], ("running", 0)))

    def test_a_partition_that_fails(self):
        """If this failed, its records would count as delivered, or those of other partitions would be repeated."""
        patch = self.patch(self.node.replica("t", 1), "append", lambda *_: fail(NotLeading("no quorum")))
        self.add(schedule(b"a"), schedule(b"b", partition=1))
        self.wait()
        self.assertEqual((self.delivered(), self.scheduler.index.pending), ([b"a"], 1))
        self.assertEqual(self.scheduler.status()["error"], "t-1: no quorum")
        patch.restore()
        self.assertEqual((self.delivered(1), self.delivered()), ([b"b"], [b"a"]))

    def test_a_commit_that_is_refused(self):
        """If this failed, a failed transaction would count as a delivery, or stay open."""
        patch = self.patch(
            self.node.transactions, "end", lambda *_args, **_kwargs: fail(TransactionRefused(errors.PRODUCER_FENCED))
        )
        self.add(schedule(b"a"))
        self.wait(1)
        self.assertEqual((self.scheduler.delivered, self.scheduler.status()["state"]), (0, "failing"))
        patch.restore()
        self.assertEqual((self.delivered(), self.status("state")), ([b"a"], ("running",)))

    def test_bit_rot(self):
        """If this failed, a corrupt schedule would be delivered with a new, valid checksum."""
        self.add(schedule(b"a", 1, b"intact"))
        self.wait()
        read, reported = self.own.batches_at, []
        self.own.batches_at = lambda *args: read(*args)._replace(
            chunks=[b"".join(read(*args).chunks).replace(b"intact", b"rotten")]
        )
        self.own.read_failed = reported.append
        self.node.now_ms += 1
        self.assertEqual((self.delivered(), self.status("state"), bool(reported)), ([], ("unavailable",), True))

    def test_permissions_of_reports(self):
        """If this failed, a user could learn about the deliveries of any topic."""
        acls = {operation.name: operation.acls for operation in self.service.operations()}
        self.assertEqual({acls["scheduled/next/"], acls["scheduled/deliveries/"]}, {(AdminAcl.DESCRIBE_TOPIC,)})

    def test_a_transactional_id_that_is_stuck(self):
        """If this failed, one transaction that cannot end would stop all deliveries."""
        begin, busy = self.node.transactions.begin, TransactionRefused(errors.CONCURRENT_TRANSACTIONS)
        self.node.transactions.begin = lambda name, *rest: fail(busy) if name.endswith("/0") else begin(name, *rest)
        self.add(schedule(b"a"))
        self.wait(1)
        self.assertEqual((self.scheduler.status()["state"], self.scheduler.delivered), ("running", 0))
        for late_s, count in (LATE_S - 1, 0), (LATE_S, 1):
            self.node.now_ms = START_MS + int(late_s * 1000)
            self.assertEqual(len(list(self.service.problems())), count)
        self.assertEqual(self.delivered(), [b"a"])

    def test_a_batch_for_a_deleted_namesake(self):
        """If this failed, a late batch would reach a topic that was created again."""
        self.assertRaises(
            NotLeading, self.node.result, self.node.peer_calls.ask, "n1", append_scheduled, "f" * 32, 0, OWN, ""
        )

    def test_logs_and_metrics(self):
        """If this failed, waiting records would not be logged once, or paused ones would count as late."""
        self.node.configure(**{RESTORING: "true"})
        with capturedLogs() as events:
            self.add(schedule(b"a"))
            self.node.now_ms += 2000
            self.wait()
            self.assertEqual([value for *_, value in self.service.samples()], [1, 0, 1, 2.0])
            self.node.cluster.caught_up = False
            self.wait()
            self.assertEqual([value for *_, value in self.service.samples()], [1, 0])
        self.assertRegex("\n".join(map(formatEvent, events)), "^.* are waiting: .*\n.* no longer waiting$")

    def test_a_target_that_validates_schemas(self):
        """If this failed, a schedule would bypass the validation of its target."""
        self.node.configure(confluent_value_schema_validation="true")
        self.add(schedule(b"a"))
        self.assertEqual((self.delivered(), self.scheduler.index.pending), ([], 1))

    def test_an_internal_error(self):
        """If this failed, a bug would be swallowed, or would end all deliveries."""
        patch = self.patch(self.node.replica(), "append", lambda *_: 1 / 0)
        self.add(schedule(b"a"))
        self.wait(1)
        patch.restore()
        self.assertEqual((self.delivered(), len(self.flushLoggedErrors(ZeroDivisionError))), ([b"a"], 1))

    def test_size_does_not_hold_back_an_accepted_schedule(self):
        """If this failed, a compressed schedule, or one from before a lower limit, would stay pending forever."""
        large, noise = b"x" * 3_000_000, random.Random(1).randbytes(2000)
        self.node.configure(**{"max.message.bytes": "1000"})
        self.add(schedule(b"a", value=large, codec=GZIP), schedule(b"b", value=noise), schedule(b"c"))
        self.assertEqual(self.delivered(), [large, noise, b"c"])
        headers = self.node.replica().log.headers_from(0)
        self.assertEqual([each.codec for each in headers if not each.is_control], [GZIP, 0, 0])

    def test_the_leader_of_the_target_validates_again(self):
        """If this failed, a delivery would bypass a config that changed after its records were checked."""
        batch = b64encode(build_batch([(None, b"x" * 300, (), START_MS)], **IN_TRANSACTION)).decode()
        call = self.node.peer_calls.ask, "n1", append_scheduled, self.node.cluster.topic("t").topic_id, 0, OWN, batch
        for name, value in (
            ("confluent.value.schema.validation", "true"),
            ("cleanup.policy", "compact"),
        ):
            self.node.configure(**{name: value})
            self.assertRaises(InvalidBatch, self.node.result, *call)
            self.node.configure(**{name: None})
        self.assertRaises(TransactionRefused, self.node.result, *call)  # no transaction has this producer
        self.assertEqual(self.node.replica().end.offset, 0)

    def test_counts_need_describe_and_ids_need_read(self):
        """If this failed, a user would learn of schedules that ACLs hide, or need more ACLs than documented."""
        self.add(schedule(b"a", 1))
        self.wait(1)
        granted, caller = set(), Caller(self.node.client, "c", "/127.0.0.1")
        self.patch(
            type(self.node.broker.authorizer), "may", lambda _self, _who, what, _kind, name: (what, name) in granted
        )
        self.assertEqual(self.node.result(self.service.statuses, caller), [])
        for operation, ids in (Operation.DESCRIBE, []), (Operation.READ, ["a"]):
            granted.add((operation, "t"))
            self.assertEqual([row["id"] for row in self.status("next")[0]], ids)
            self.assertEqual(
                [(row["pending"], row["next"]) for row in self.node.result(self.service.statuses, caller)], [(1, [])]
            )

    def test_the_report_of_deliveries(self):
        """If this failed, a backup would not learn of the deliveries between its reads of two end offsets."""
        for name in (b"a", b"b"):
            self.add(schedule(name))
            self.wait(1)
        report = next(operation for operation in self.service.operations() if operation.name == "scheduled/deliveries/")
        result = self.node.result(report.run, ReportRequest("t/1", None))
        self.assertEqual((result["serial"], [row["records"] for row in result["rows"]]), (2, [[[0, 2, 3]]]))
        for argument in ("t", "t/-1", "unknown/0"):
            self.assertRaises(NebulaError, self.node.result, report.run, ReportRequest(argument, None))

    def test_an_unfinished_promotion(self):
        """If this failed, a promoted mirror would deliver schedules again that its source had delivered."""
        self.node.configure(OWN, **{PROMOTION: UNFINISHED})
        self.assertEqual(self.status("state"), ("failing",))
        self.add(schedule(b"a"))
        self.assertEqual(self.delivered(), [])
        self.node.configure(OWN, **{PROMOTION: None})
        self.assertEqual(self.delivered(), [b"a"])

    def test_a_partition_without_a_leader(self):
        """If this failed, a partition without a leader would hold up the others, or lose its schedules."""
        cluster, unled, live_leader = self.node.cluster, self.node.replica("t", 1).group, self.node.cluster.live_leader
        cluster.live_leader = lambda group: (None, 0) if group == unled else live_leader(group)
        cluster.unled_lately = lambda _group: False
        self.add(schedule(b"a"), schedule(b"b", partition=1))
        self.assertEqual((self.delivered(), self.status("pending", "error")), ([b"a"], (1, "t-1 has no leader")))
