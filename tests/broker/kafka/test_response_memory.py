"""Responses shrink, and then wait, as the node's memory for them runs out."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.response_memory import SMALL_BYTES, STUCK_S, ResponseMemory
from nebula.records.record import build_batch
from tests.broker.kafka.api_case import ApiTestCase, values
from tests.broker.kafka.test_client_sockets import SocketCase
from tests.support.apis import Api

TIER = "quick"

MIB = 1 << 20


def fetch_body(offset):
    partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": MIB}]
    return {
        "replica_id": -1,
        "min_bytes": 1,
        "max_bytes": 50 * MIB,
        "topics": [{"topic": "t", "partitions": partitions}],
    }


class ResponseMemoryTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.memory = ResponseMemory(self.clock, 8 * MIB)

    def client(self, in_process, in_socket):
        client = Mock(**{"undelivered_bytes.return_value": (in_process, in_socket)})
        self.memory.hold(client, in_process + in_socket)
        return client

    def pass_time(self, seconds):
        for _ in range(int(seconds)):
            self.clock.advance(1)
            self.memory.tick()

    def test_responses_shrink(self):
        """If this failed, fifty consumers that replay a topic would take gigabytes."""
        for limit in MIB, MIB // 2, SMALL_BYTES:
            self.assertEqual(self.memory.max_response_bytes, limit)
            self.client(4 * MIB, 0)

    def test_fetches_wait_in_order(self):
        """If this failed, a consumer could starve, or all would build their responses at once."""
        client = self.client(0, 8 * MIB)
        first, second = self.memory.wait().addCallback(lambda _: self.memory.reserve(8 * MIB)), self.memory.wait()
        self.pass_time(2)
        self.assertNoResult(first)
        client.undelivered_bytes.return_value = 0, 0
        self.memory.refresh(client)
        self.assertEqual((self.memory.used, self.memory.available), (0, 0))
        self.clock.advance(0)
        self.successResultOf(first)
        self.assertNoResult(second)
        self.memory.release(8 * MIB)
        self.clock.advance(0)
        self.successResultOf(second)

    def test_clients_that_do_not_read(self):
        """If this failed, clients that do not read would block all other consumers,
        or a slow or busy one would be disconnected."""
        stuck, slow, busy = self.client(4 * MIB, 0), self.client(4 * MIB, 0), self.client(0, MIB)
        slow.undelivered_bytes.side_effect = lambda: (4 * MIB - int(self.clock.seconds()), 0)
        self.pass_time(STUCK_S + 2)
        stuck.give_up.assert_not_called()
        waiting = self.memory.wait()
        self.pass_time(2)
        self.successResultOf(waiting)
        self.assertEqual([connection.give_up.call_count for connection in (stuck, slow, busy)], [1, 0, 0])


class FetchTests(ApiTestCase):
    def test_only_consumers_with_a_backlog_wait(self):
        """If this failed, replays would exceed the node's memory, or delay the consumers of new records."""
        for size in 200_000, 100:
            self.assert_ok(self.wait(self.send_batch(build_batch([(None, bytes(size), (), 1000)]))))
        memory = self.node.server.response_memory
        memory.reserve(memory.limit)
        replay = self.send("Fetch", 11, **fetch_body(0))
        self.assertGreater(len(values(self.ask("Fetch", 11, **fetch_body(1)), "records")[0]), 100)
        self.assertNoResult(replay)
        memory.release(memory.limit)
        self.assertGreater(len(values(self.wait(replay), "records")[0]), 200_000)
        self.assertEqual(memory.used, 0)

    def test_a_consumer_that_asks_for_more_than_the_limit(self):
        """If this failed, `max_memory` would stop a consumer at a large batch, or slow one with a high minimum."""
        for _ in range(2):
            self.assert_ok(self.wait(self.send_batch(build_batch([(None, bytes(100_000), (), 1000)]))))
        self.node.server.response_memory.limit = 2 * SMALL_BYTES
        request = fetch_body(0) | {"min_bytes": 50 * MIB, "max_wait_ms": 60_000}
        before = self.node.clock.seconds()
        (records,) = values(self.ask("Fetch", 11, **request), "records")
        self.assertEqual(len(records) // 100_000, 1)
        self.assertLess(self.node.clock.seconds() - before, 1)


class SocketTests(SocketCase):
    def fetch(self, client, offset):
        client.socket.send(b"".join(wire.encode_request(Api.Fetch, 11, 1, "c", fetch_body(offset))))
        for _ in range(2):
            self.turn()
            self.leader.run()

    def test_a_consumer_on_the_fast_path(self):
        """If this failed, the fast path would ignore the limit, or a closed connection would keep its memory."""
        (client,) = self.connect(1)
        memory, start = self.leader.server.response_memory, self.leader.replica.end.offset
        self.leader.publish(build_batch([(None, bytes(200_000), (), 1000)]))
        self.commit()
        for _ in range(4):
            self.fetch(client, start + 1)
        self.assertTrue(client.come() and self.fast_path.fetches)
        memory.reserve(memory.limit)
        self.fetch(client, start)
        self.assertEqual((client.come(), memory.waiting), (b"", 1))
        memory.release(memory.limit)
        self.leader.clock.advance(0)
        self.leader.run()
        self.assertGreater(memory.used, 200_000)
        self.leader.server.close_all()
        self.turn()
        self.assertEqual(memory.used, 0)
