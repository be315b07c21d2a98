"""Consumers on the fast path, over real sockets: its responses equal Python's,
and Python handles all other requests."""

import fcntl
import os
import random
import time
from typing import Any

from nebula import wire
from nebula.broker.control import controller
from nebula.broker.kafka.client_sockets import MAX_SKIPPED_REQUESTS, MAX_SKIPPED_S
from nebula.broker.kafka.server import ClientProtocol
from nebula.cluster.access.quotas import FETCHED, AlterQuotas
from nebula.cluster.commands import SetConfigs
from nebula.model import Position, TopicPartition
from nebula.raft.messages import Vote
from nebula.records.batch import TRANSACTIONAL, read_header, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.wire import errors
from tests.broker.kafka.test_client_sockets import VERSIONS, Client, SocketCase
from tests.broker.replicas.test_hotpath import TOPIC, VOTERS, batch
from tests.support.apis import Api
from tests.support.tiers import in_tier

TIER = "quick"

Place = tuple[str, int]
WIDE = [(name, index) for name in ("a", "b") for index in range(4)]
"""The partitions of two topics with one replica each."""


class Consumer:
    """A consumer's connection. With a session it sends only what has changed."""

    def __init__(self, case: SocketCase, version: int = 12, session: bool = False, **fields: Any) -> None:
        self.case, self.version, self.fields = case, version, fields
        self.client = Client(case.port.getHost().port, 0)
        case.clients.append(self.client)
        case.turn()
        self.connection: ClientProtocol = list(case.leader.server.connections)[-1]
        self.session_id, self.epoch = 0, 0 if session else -1
        self.known: dict[Place, int] = {}
        topics = case.leader.cluster.state.topics.topics
        self.ids = {name: bytes.fromhex(topic.topic_id) for name, topic in topics.items()}

    def send(self, offsets: dict[Place, int], limit: int = 1 << 20, epoch: int = -1, **fields: Any) -> None:
        def topics(partitions: list[Place], row: Any) -> list[dict[str, Any]]:
            names = dict.fromkeys(name for name, _index in partitions)
            rows = {name: [row(tp) for tp in partitions if tp[0] == name] for name in names}
            return [{"topic": name, "topic_id": self.ids[name], "partitions": rows[name]} for name in names]

        def partition_row(place: Place) -> dict[str, int]:
            fixed = {"partition_max_bytes": limit, "current_leader_epoch": epoch}
            return {"partition": place[1], "fetch_offset": offsets[place], **fixed}

        body = {
            "max_wait_ms": 0,
            "min_bytes": 1,
            "max_bytes": 1 << 20,
            "isolation_level": 0,
            "session_id": self.session_id,
            "session_epoch": self.epoch,
            "topics": topics([tp for tp, offset in offsets.items() if self.known.get(tp) != offset], partition_row),
            "forgotten_topics_data": topics([tp for tp in self.known if tp not in offsets], lambda at: at[1]),
        }
        if self.epoch >= 0:
            self.known, self.epoch = dict(offsets), self.epoch + 1
        request = wire.encode_request(Api.Fetch, self.version, 7, "c", body | self.fields | fields)
        self.client.socket.sendall(b"".join(map(bytes, request)))
        self.case.turn(2)

    def rows(self) -> dict[Place, dict[str, Any]] | None:
        """Return the rows of the response; None if there is none yet."""
        self.case.leader.run()
        self.case.turn()
        data = self.client.come()
        if not data:
            return None
        while len(data) < 4 + int.from_bytes(data[:4], "big"):
            self.case.turn()
            data += self.client.come()
        body = wire.decode_response(Api.Fetch, self.version, memoryview(data)[4:])[1]
        assert not body.get("error_code"), body
        self.session_id = body.get("session_id", 0)
        names = {topic_id: name for name, topic_id in self.ids.items()}
        return {
            (topic.get("topic") or names[topic["topic_id"]], row["partition_index"]): row
            | {"records": bytes(row["records"])}
            for topic in body["responses"]
            for row in topic["partitions"]
        }

    def fetch(self, offsets: dict[Place, int], **fields: Any) -> tuple[dict[Place, dict[str, Any]], bool]:
        """Return the rows of a response, and whether the fast path has sent it."""
        before = self.case.fast_path.fetches
        self.send(offsets, **fields)
        rows = self.rows()
        assert rows is not None
        return rows, self.case.fast_path.fetches > before


def ends(row: dict[str, Any]) -> list[int]:
    return [header.end_offset for _at, header in walk(row["records"])]


class FastFetchTests(SocketCase):
    """The topic `TOPIC` has three replicas; `a` and `b` have four partitions with one replica."""

    def setUp(self) -> None:
        super().setUp()
        for name in ("a", "b"):
            self.leader.create(name, 4)
        self.leader.run()
        self.tp = TOPIC, 0

    def append(self, place: Place, size: int = 10, commit: bool = True, **fields: Any) -> None:
        records = batch(bytes(size), **fields)
        replica = self.leader.replicas.by_name[TopicPartition(*place)]
        replica.append_then(records, read_header(records), lambda _offset, _error: None)
        self.leader.run()
        if commit:
            self.commit()

    def attached(self, offsets: dict[Place, int], **options: Any) -> Consumer:
        """Return a consumer whose next fetch the fast path serves."""
        consumer = Consumer(self, **options)
        self.assertEqual([consumer.fetch(offsets)[1] for _ in range(2)], [False, True])
        return consumer

    def test_a_long_fetch_waits_on_the_fast_path(self) -> None:
        """If this failed, Python would serve every fetch of an idle consumer that waits for 10 s, or a consumer that
        is stuck would never be closed."""
        consumer = self.attached({self.tp: 0})
        consumer.send({self.tp: 0}, max_wait_ms=30_000)
        for ticks, is_attached in ((11, True), (5, False)):
            for _ in range(ticks):
                self.leader.server.sockets.tick()
                self.turn()
            self.assertEqual(consumer.connection.take_back is not None, is_attached)
        self.assertIsNone(consumer.rows())
        self.append(self.tp)
        self.assertEqual(ends(consumer.rows()[self.tp]), [1])

    @in_tier("gate")
    def test_equal_responses(self) -> None:
        """If this failed, a consumer would get something else from the fast path than from Python,
        in some version or session."""
        rng, served = random.Random(1), 0
        for version in range(4, wire.SERVED[Api.Fetch][1] + 1):
            options = {"session": version >= 7 and version % 2 == 1, "isolation_level": int(version % 3 == 0)}
            fast, slow = Consumer(self, version, **options), Consumer(self, version, **options)
            offsets = {
                topic_partition: self.leader.replicas.by_name[TopicPartition(*topic_partition)].high_watermark // 2
                for topic_partition in WIDE
            }
            for step in range(12):
                for tp in rng.choices(WIDE, k=rng.randrange(4)):
                    self.append(tp, rng.choice((1, 50, 200)))
                requested = {
                    topic_partition: offset
                    for topic_partition, offset in offsets.items()
                    if not step or topic_partition == WIDE[0] or rng.random() < 0.8
                }
                slow.connection.writable.skip(9, self.leader.clock.seconds())
                if rng.random() < 0.2:
                    fast.connection.detach()
                (rows, was_fast), expected = fast.fetch(requested), slow.fetch(requested)
                self.assertEqual((rows, False), expected, (version, step))
                served += was_fast
                offsets |= {
                    topic_partition: ends(row)[-1]
                    for topic_partition, row in rows.items()
                    if row["records"] and rng.random() < 0.8
                }
        self.assertGreater(served, 100)

    @in_tier("gate")
    def test_every_offset_of_a_long_segment(self) -> None:
        """If this failed, a consumer that seeks would get other batches than those from its offset on."""
        consumer = self.attached({WIDE[0]: 0})
        for size in 20 * (1, 30_000, 200):
            self.append(WIDE[0], size)
        offsets = list(range(60))
        random.Random(1).shuffle(offsets)
        for offset in [*range(60), *offsets]:
            result = ends(consumer.fetch({WIDE[0]: offset}, limit=70_000)[0][WIDE[0]])
            self.assertEqual(result, list(range(offset + 1, offset + 1 + max(1, len(result)))))
        self.assertGreaterEqual(self.fast_path.fetches, 60)

    def test_a_commit_ends_the_wait(self) -> None:
        """If this failed, a consumer would get uncommitted records,
        or wait for its timeout although records are there."""
        for session in (False, True):
            offset = self.leader.replica.high_watermark
            consumer, before = self.attached({self.tp: offset}, session=session), self.fast_path.fetches
            consumer.send({self.tp: offset}, max_wait_ms=60_000, min_bytes=1000)
            self.append(self.tp, 600)
            self.append(self.tp, 600, commit=False)
            self.assertIsNone(consumer.rows())
            self.commit()
            row = (consumer.rows() or {})[self.tp]
            self.assertEqual((ends(row), self.fast_path.fetches), ([offset + 1, offset + 2], before + 1))
        self.assertEqual((self.leader.replica.fetched.requests, self.leader.replica.fetched.records), (2, 4))

    def test_the_timeout(self) -> None:
        """If this failed, an idle consumer would never get a response, and treat the node as dead."""
        consumer, started_at = self.attached({self.tp: 0}), time.monotonic()
        consumer.send({self.tp: 0}, max_wait_ms=50)
        while (rows := consumer.rows()) is None:
            self.reactor.doPoll(0.01)
        self.assertEqual((rows[self.tp]["records"], self.fast_path.fetches), (b"", 2))
        self.assertGreaterEqual(time.monotonic() - started_at, 0.05)

    def test_limits_and_fairness(self) -> None:
        """If this failed, a response would exceed its limits, a large batch would block its partition,
        or a partition would starve."""
        offsets = dict.fromkeys(WIDE, 0)
        consumer = self.attached(offsets, session=True)
        for tp in 3 * WIDE:
            self.append(tp, 5000 if tp == WIDE[2] else 500)
        for _ in range(24):
            rows, was_fast = consumer.fetch(offsets, limit=700, max_bytes=1300, min_bytes=1 << 20, max_wait_ms=0)
            sizes = [len(row["records"]) for row in rows.values() if row["records"]]
            self.assertTrue(was_fast and (sum(sizes) <= 1300 or len(sizes) == 1), sizes)
            offsets |= {topic_partition: ends(row)[-1] for topic_partition, row in rows.items() if row["records"]}
            self.assertLessEqual(max(offsets.values()) - min(offsets.values()), 2)
        self.assertEqual(offsets, dict.fromkeys(WIDE, 3))

    def test_a_backlog_is_pythons(self) -> None:
        """If this failed, producers would not wait for a consumer that falls behind in the active segment."""
        consumer = self.attached({self.tp: 0})
        for _ in range(4):
            self.append(self.tp, 70_000)
        fetches = [consumer.fetch({self.tp: offset}, limit=80_000)[1] for offset in range(5)]
        self.assertEqual(fetches, [True, False, False, False, True])

    def test_python_takes_over_a_waiting_fetch(self) -> None:
        """If this failed, a fetch would be lost, overtaken or applied twice when its connection returns to Python."""
        for offset, disturb in enumerate(
            (ClientProtocol.detach, lambda _connection: consumer.client.socket.send(VERSIONS))
        ):
            consumer = self.attached({self.tp: offset, WIDE[0]: 0}, session=True)
            consumer.send({self.tp: offset}, max_wait_ms=60_000)
            disturb(consumer.connection)
            self.turn(2)
            self.assertEqual((consumer.rows(), len(consumer.connection.row)), (None, 1 + offset))
            self.append(self.tp)
            self.leader.run()
            data = consumer.client.come()
            response = wire.decode_response(Api.Fetch, 12, memoryview(data)[4 : 4 + int.from_bytes(data[:4], "big")])[1]
            self.assertEqual(ends(response["responses"][0]["partitions"][0]), [offset + 1])
            self.assertEqual(self.leader.broker.fetches.sessions.size, 1 + offset)

    def test_errors_are_pythons(self) -> None:
        """If this failed, the fast path would serve an offset out of range, or a consumer of another epoch."""
        for offset, epoch, code in (
            (0, 0, errors.FENCED_LEADER_EPOCH),
            (0, 9, errors.UNKNOWN_LEADER_EPOCH),
            (5, -1, 1),
        ):
            rows, was_fast = self.attached({WIDE[0]: 0}).fetch({WIDE[0]: offset}, epoch=epoch)
            self.assertEqual((rows[WIDE[0]]["error_code"], was_fast), (code, False))

    def test_deleted_records(self) -> None:
        """If this failed, records would be served after their deletion."""
        self.append(WIDE[0])
        consumer = self.attached({WIDE[0]: 0})
        self.leader.replicas.by_name[TopicPartition(*WIDE[0])].follow_start(1)
        self.assertEqual(consumer.fetch({WIDE[0]: 0})[0][WIDE[0]]["error_code"], errors.OFFSET_OUT_OF_RANGE)

    def test_segments(self) -> None:
        """If this failed, a consumer would get the bytes of another segment, or stay in Python after a roll."""
        consumer = self.attached({self.tp: 0})
        self.append(self.tp)
        self.assertTrue(self.leader.replica.roll())
        self.append(self.tp, 33)
        observed = [consumer.fetch({self.tp: offset}) for offset in (0, 1, 1)]
        self.assertEqual(
            [(ends(rows[self.tp]), fast) for rows, fast in observed], [([1], False), ([2], True), ([2], True)]
        )

    def test_a_consumer_that_is_one_segment_behind(self) -> None:
        """If this failed, each roll would send the consumers to Python, or a closed descriptor would be read."""
        place, journal = WIDE[0], self.leader.drain.journal
        consumer, replica, sealed = self.attached({place: 0}), self.leader.replicas.by_name[TopicPartition(*place)], []
        self.patch(journal, "close_sealed", lambda _group, file: sealed.append(file))  # until the next checkpoint
        self.append(place), self.append(place)
        self.assertTrue(replica.roll())
        self.append(place, 33)
        observed = [
            consumer.fetch({place: offset}, min_bytes=100 * (offset < 2), max_wait_ms=9999) for offset in (1, 0, 2)
        ]
        self.assertEqual(
            [(ends(rows[place]), fast) for rows, fast in observed], [([2], True), ([1, 2], True), ([3], True)]
        )
        sealed.pop().close()
        rows, is_fast = consumer.fetch({place: 0})
        self.assertEqual((ends(rows[place]), is_fast), ([1, 2], False))

    def test_a_roll_after_the_wait_has_begun(self) -> None:
        """If this failed, a consumer would get the records of whichever file has the descriptor of a closed
        segment (invariant 6)."""
        consumer = self.attached({WIDE[0]: 0})
        replica, other = (self.leader.replicas.by_name[TopicPartition(*tp)] for tp in WIDE[:2])
        self.append(WIDE[0], 10)
        self.append(WIDE[1], 10, producer_id=5, producer_epoch=0, base_sequence=0)  # other bytes of the same size
        expected = consumer.fetch({WIDE[0]: 0})[0][WIDE[0]]["records"]
        segment: Any = replica.log.chain.active.file
        descriptor = segment.descriptor
        replica.log.segment_bytes = 1000
        records = batch(bytes(1000))
        replica.append_then(records, read_header(records), lambda _offset, _error: None)
        self.turn()  # a wait before the batch is written
        self.patch(self.leader, "request", lambda _files, _nbytes, _done: None)  # its sync takes long
        self.leader.run()
        self.assertEqual(segment.descriptor, -1)
        other_segment: Any = other.log.chain.active.file
        self.addCleanup(os.close, fcntl.fcntl(other_segment.descriptor, fcntl.F_DUPFD, descriptor))
        self.assertEqual(consumer.fetch({WIDE[0]: 0})[0][WIDE[0]]["records"], expected)

    def test_a_corrupt_batch(self) -> None:
        """If this failed, a corrupt batch would go to consumers, and nobody would repair its replica."""
        consumer = self.attached({self.tp: 0})
        self.append(self.tp)
        chain = self.leader.replica.log.chain
        chain.active.file.pwritev([b"rot"], chain.rows[-1].size - 5)
        self.assertEqual(consumer.fetch({self.tp: 0})[0][self.tp]["error_code"], errors.KAFKA_STORAGE_ERROR)
        self.assertTrue(self.leader.replica.stopped)

    def test_transactions(self) -> None:
        """If this failed, a read_committed consumer would get records of an open transaction,
        or not learn of an abort."""
        consumer = self.attached({self.tp: 0}, isolation_level=1)
        for offset, commits in ((0, True), (2, False)):
            self.append(self.tp, producer_id=5, producer_epoch=0, base_sequence=offset // 2, attributes=TRANSACTIONAL)
            rows, was_fast = consumer.fetch({self.tp: offset})
            row = rows[self.tp]
            self.assertEqual((was_fast, row["records"], row["last_stable_offset"]), (True, b"", offset))
            marker = end_batch(5, 0, TransactionEnd(commits, 0), 1000)
            self.leader.replica.appends.end_transaction(marker, lambda _offset, _error: None)
            self.commit()
            rows, was_fast = consumer.fetch({self.tp: offset})
            row = rows[self.tp]
            self.assertEqual((was_fast, ends(row)), (commits, [offset + 1, offset + 2]))
            self.assertEqual(row["aborted_transactions"], [] if commits else [{"producer_id": 5, "first_offset": 2}])

    def test_a_leader_in_doubt(self) -> None:
        """If this failed, a leader that may have been replaced would keep serving its consumers (durability rule 6)."""
        consumer = self.attached({self.tp: 0})
        self.leader.replica.doubted = True
        self.assertEqual(consumer.fetch({self.tp: 0})[0][self.tp]["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_leadership_is_lost(self) -> None:
        """If this failed, a waiting consumer would not learn that it has to ask the next leader."""
        consumer = self.attached({self.tp: 0})
        consumer.send({self.tp: 0}, max_wait_ms=60_000)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.turn()
        self.assertEqual((consumer.rows() or {})[self.tp]["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_lost_leadership_concerns_only_its_consumers(self) -> None:
        """If this failed, one election would send all consumers of a node to Python at once."""
        concerned, other = self.attached({self.tp: 0, WIDE[0]: 0}, session=True), self.attached({WIDE[0]: 0})
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.append(WIDE[0])
        self.assertEqual(list(self.fast_path.clients.values()), [other.connection])
        rows, _was_fast = concerned.fetch({self.tp: 0, WIDE[0]: 0})
        self.assertEqual((rows[self.tp]["error_code"], ends(rows[WIDE[0]])), (errors.NOT_LEADER_OR_FOLLOWER, [1]))

    def test_a_change_concerns_only_its_consumers(self) -> None:
        """If this failed, every command of the controller would send all consumers of a node to Python at once."""
        first, second = self.attached({WIDE[0]: 0}), self.attached({WIDE[4]: 0})
        self.leader.create("new")
        self.turn()
        self.assertEqual(list(self.fast_path.clients.values()), [first.connection, second.connection])
        self.leader.submit(SetConfigs("a", {"retention.ms": "1000000"}))
        self.turn()
        self.assertEqual(list(self.fast_path.clients.values()), [second.connection])
        self.assertEqual([first.fetch({WIDE[0]: 0})[1] for _ in range(2)], [False, True], "it does not back off")

    def test_a_withdrawn_consumer_gets_nothing_while_it_waits_for_python(self) -> None:
        """If this failed, a revoked permission would stay in force while many clients return to Python."""
        consumer = self.attached({WIDE[0]: 0})
        consumer.send({WIDE[0]: 0}, max_wait_ms=60_000)
        waiting: list[Any] = []
        self.patch(self.fast_path._returning, "add", waiting.append)
        self.patch(type(self.leader.broker.authorizer), "enabled", True)
        self.append(WIDE[0])
        self.assertEqual((consumer.rows(), len(waiting)), (None, 1))
        waiting[0]()
        self.assertEqual((consumer.rows() or {})[WIDE[0]]["error_code"], errors.TOPIC_AUTHORIZATION_FAILED)

    def test_a_slow_consumer_returns_to_the_fast_path(self) -> None:
        """If this failed, idle consumers would stay in Python for half a minute after an overload."""
        consumer = Consumer(self)
        consumer.connection.writable.skip(MAX_SKIPPED_REQUESTS, self.leader.clock.seconds())
        self.assertEqual([consumer.fetch({WIDE[0]: 0})[1] for _ in range(3)], [False] * 3)
        self.leader.clock.rightNow += MAX_SKIPPED_S
        self.assertEqual([consumer.fetch({WIDE[0]: 0})[1] for _ in range(2)], [False, True])

    def test_acls(self) -> None:
        """If this failed, a consumer would keep reading after it has lost the permission."""
        consumer = self.attached({self.tp: 0})
        self.patch(type(self.leader.broker.authorizer), "enabled", True)
        codes = {consumer.fetch({self.tp: 0})[0][self.tp]["error_code"] for _ in range(4)}
        self.assertEqual(codes, {errors.TOPIC_AUTHORIZATION_FAILED})

    def test_quotas(self) -> None:
        """If this failed, a consumer could evade its quota, or another client's quota would keep it in Python."""
        self.leader.submit(AlterQuotas((("client-id", "not c"),), ((FETCHED, 1.0),)))
        consumer = self.attached({self.tp: 0})
        self.leader.submit(AlterQuotas((("client-id", "c"),), ((FETCHED, 1e9),)))
        self.assertEqual({consumer.fetch({self.tp: 0})[1] for _ in range(4)}, {False})

    def test_a_change_among_many_commands(self) -> None:
        """If this failed, a change of quotas or ACLs would be acknowledged,
        and not enforced until all later commands are applied."""
        consumer = self.attached({self.tp: 0})
        self.patch(controller, "APPLY_BYTES", 1)
        self.patch(self.leader.cluster.controller, "_later", lambda _go_on: None)
        first, second = (
            self.leader.cluster.submit(AlterQuotas((("client-id", name),), ((FETCHED, 1e9),))) for name in ("c", "d")
        )
        self.leader.run()
        self.successResultOf(first)
        self.assertNoResult(second)
        self.assertFalse(consumer.fetch({self.tp: 0})[1])
