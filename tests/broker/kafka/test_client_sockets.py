"""Producers on the fast path, over real sockets: their responses, and the requests that Python still handles."""

import gc
import math
import os
import socket
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from termios import FIONREAD
from types import SimpleNamespace
from typing import Any, cast

from twisted.trial.unittest import SynchronousTestCase

from nebula import native, wire
from nebula.broker.coordinators.transaction_coordinators import ENTER_TIMEOUT_S
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.kafka import client_sockets
from nebula.broker.kafka.client_sockets import ClientSockets
from nebula.broker.kafka.server import queued
from nebula.broker.network import transport
from nebula.broker.network.transport import GatherTransport, listen_tcp
from nebula.broker.process.epoll import TurnReactor
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.access.quotas import PRODUCED, TIME, AlterQuotas
from nebula.cluster.commands import SetConfigs
from nebula.model import Position, TopicPartition
from nebula.raft.messages import Vote
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import TOPIC, VOTERS, Leader, batch
from tests.native.test_functions import compiled_extension
from tests.support.apis import Api
from tests.support.tiers import in_tier

TIER = "quick"

VERSIONS = b"\0\0\0\x0a\0\x12\0\x63\0\0\0\1\xff\xff"
"""A request that is answered at once, with its length."""


class Client:
    """A client's end of a connection, and the serial numbers of its requests."""

    def __init__(self, port: int, number: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.settimeout(0)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.number = 1000 + number * 1000
        self.asked: list[int] = []
        self.offsets: list[int] = []
        self.codes: list[int] = []

    def request(
        self,
        size: int = 10,
        topics: Sequence[str] = (TOPIC,),
        records: bytes = b"",
        transaction: str | None = None,
        acks: int = -1,
    ) -> bytes:
        """A publish, with its length."""
        self.number += 1
        self.asked.append(self.number)
        parts = [{"index": 0, "records": records or bytes(batch(bytes(size)))}]
        data = [{"name": topic, "partition_data": parts} for topic in topics]
        body = {"transactional_id": transaction, "acks": acks, "timeout_ms": 30_000, "topic_data": data}
        return b"".join(map(bytes, wire.encode_request(Api.Produce, 9, self.number, "c", body)))

    def answers(self, received: bytes = b"") -> list[int]:
        """The serial numbers of the responses that have come."""
        data, serials = memoryview(received + self.come()), []
        while data:
            size = 4 + int.from_bytes(data[:4], "big")
            serial, body = wire.decode_response(Api.Produce, 9, data[4:size])
            rows: list[dict[str, Any]] = [response["partition_responses"][0] for response in body["responses"]]
            serials.append(serial)
            self.offsets.append(rows[0]["base_offset"])
            self.codes += [row["error_code"] for row in rows]
            data = data[size:]
        return serials

    def come(self) -> bytes:
        """All bytes that have come."""
        data = b""
        try:
            while more := self.socket.recv(1 << 20):
                data += more
        except BlockingIOError:
            pass
        return data


class SocketCase(SynchronousTestCase):
    """A leader with real sockets. The test ends its turns, and says when followers have everything."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.leader = Leader(folder.name)
        self.leader.server.connections.max_per_address = 1000
        self.reactor = TurnReactor()
        # One turn reads all that has come, however slow the machine is.
        self.reactor.slice_length = SimpleNamespace(seconds=math.inf, end_turn=lambda _now: None)
        self.patch(transport, "ACCEPTS_PER_EVENT", 1000)
        self.addCleanup(self.close)
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(Replicas, "paused_after", 1e12)  # the node's clock is the test's, and that of C is the machine's
        vars(self.leader)["outbound"] = lambda _to, _bulk: None  # Python feeds the followers
        syncs, server, links = GroupCommit(self.reactor), self.leader.server, cast(Any, self.leader)
        self.addCleanup(syncs.stop)
        clock = SimpleNamespace(seconds=self.leader.clock.seconds, at_turn_end=self.reactor.at_turn_end)
        self.fast_path = self.reactor.fast_path = FastPath(
            self.leader.replicas, self.leader.drain, links, syncs, clock, self.leader.wall_ms
        )
        server.share_with(self.fast_path)
        server.sockets = ClientSockets(
            self.leader.clock, server.produce_grants, self.leader.broker.fetches, self.fast_path, server.budget
        )
        self.port = listen_tcp(self.reactor, "127.0.0.1", 0, self.leader.server)
        self.clients: list[Client] = []

    def close(self) -> None:
        for client in self.clients:
            client.socket.close()
        self.port.connectionLost(None)
        for connection in self.leader.server.connections:
            connection.transport.abortConnection()
        self.reactor.runUntilCurrent()
        for reader in list(self.reactor._internalReaders):
            reader.connectionLost(None)

    def turn(self, times: int = 1) -> None:
        """Read the available bytes."""
        for _ in range(times):
            self.reactor.runUntilCurrent()
            self.reactor.doPoll(0)

    def connect(self, count: int, **options: Any) -> list[Client]:
        """New clients, whose next produce request of this kind the fast path handles."""
        new = [Client(self.port.getHost().port, len(self.clients) + number) for number in range(count)]
        self.clients += new
        self.turn()
        for _ in range(2):
            for client in new:
                client.socket.send(client.request(**options))
            self.turn()
            self.commit()
        for client in new:
            self.assertEqual(client.answers(), client.asked)
            client.asked, client.offsets, client.codes = [], [], []
        self.assertGreaterEqual(len(self.fast_path.clients), count)
        self.leader.generic = 0
        return new

    def publish(self, client: Client, **options: Any) -> tuple[int, bool]:
        """The error code of one publish, and whether the fast path has answered it."""
        before = self.fast_path.produces
        client.socket.send(client.request(**options))
        self.turn()
        self.commit()
        self.assertEqual(client.answers(), client.asked[-1:])
        return client.codes[-1], self.fast_path.produces > before

    def commit(self) -> None:
        """Write everything that was read, and replicate it to the followers."""
        if self.fast_path.partitions.submitted:
            self.turn()
        self.leader.run()
        self.leader.acknowledge()
        self.turn()


class ClientSocketsTests(SocketCase):
    """Producers."""

    def publish_alone(self, client: Client, size: int) -> bool:
        """Publish to the topic "alone", which has one replica. Return whether the fast path has responded."""
        before = self.fast_path.produces
        client.socket.send(client.request(size, ["alone"]))
        for _ in range(4):
            self.turn()
            self.leader.run()
        self.assertEqual((client.answers(), client.codes[-1]), (client.asked[-1:], 0))
        return self.fast_path.produces > before

    def test_a_roll_returns_no_connection(self) -> None:
        """If this failed, each new segment would send a producer and all its partitions to Python, or be too large."""
        self.leader.create("alone")
        replica = self.leader.replicas.by_name[TopicPartition("alone", 0)]
        replica.log.segment_bytes = 1000
        (client,) = self.connect(1, topics=["alone"])
        self.assertEqual([self.publish_alone(client, 300) for _ in range(8)], [True] * 8)
        rows = replica.log.rows()
        self.assertTrue(len(rows) >= 4 and max(row.size for row in rows) <= 1000, rows)
        self.assertTrue(replica.log.chain.is_handed_out)
        self.assertEqual(client.offsets, list(range(2, 10)))
        self.assertFalse(self.publish_alone(client, 2000), "no segment has room for this batch")

    def test_a_detached_partition_returns_no_connection(self) -> None:
        """If this failed, a producer would go to Python when more partitions wait to be attached than a turn takes."""
        self.leader.create("alone")
        (client,) = self.connect(1, topics=["alone"])
        partitions = self.fast_path.partitions
        partitions.detach(self.leader.replicas.by_name[TopicPartition("alone", 0)])
        partitions._detached.clear()
        self.assertTrue(self.publish_alone(client, 10))

    def test_each_client_gets_its_own_response(self) -> None:
        """If this failed, a producer would take another one's response for its own."""
        clients = self.connect(30)
        for turn in range(4):
            for number, client in enumerate(clients):
                client.socket.send(b"".join(client.request() for _ in range(1 + number % (turn + 1))))
            self.turn()
            self.assertEqual(self.leader.generic, 0)
            self.leader.run()
            self.assertEqual([client.come() for client in clients], [b""] * 30, "nothing is committed")
            self.commit()
            for client in clients:
                self.assertEqual(client.answers(), client.asked)
                client.asked.clear()
        offsets = [offset for client in clients for offset in client.offsets]
        self.assertEqual(sorted(offsets), list(range(min(offsets), min(offsets) + len(offsets))))
        self.assertEqual(
            (self.fast_path.produces, sum(self.leader.server.timings[0].counts)), (len(offsets), len(offsets) + 60)
        )

    @in_tier("gate")
    def test_the_next_client_with_its_descriptor(self) -> None:
        """If this failed, a response to a client that has left would reach the next one that connects."""
        gc.collect()  # what earlier tests have left open must not be closed in between
        leaving, staying = self.connect(2)
        own, number = leaving.socket.fileno(), self.reactor_side(leaving).fileno()
        for _ in range(2):
            self.commit()
            for client in (leaving, staying):
                client.socket.send(client.request())
            self.turn()
        self.leader.run()
        self.reactor_side(leaving).abortConnection()
        leaving.socket.close()
        self.turn(3)
        self.leave_free(own, number)
        (coming,) = self.connect(1)
        self.assertEqual(self.reactor_side(coming).fileno(), number)
        self.commit()
        self.assertEqual((coming.come(), staying.answers()), (b"", staying.asked))
        coming.socket.send(coming.request())
        self.turn()
        self.commit()
        self.assertEqual(coming.answers(), coming.asked)

    def leave_free(self, *numbers: int) -> None:
        """Have the next sockets get these descriptors, by using all lower ones."""
        held = [os.open(os.devnull, os.O_RDONLY)]
        while held[-1] < max(numbers):
            held.append(os.open(os.devnull, os.O_RDONLY))
        for number in held:
            if number in numbers:
                os.close(number)
            else:
                self.addCleanup(os.close, number)

    def reactor_side(self, client: Client) -> GatherTransport:
        """The node's end of a connection."""
        name = client.socket.getsockname()[1]
        (found,) = (
            connection.transport
            for connection in self.leader.server.connections
            if connection.transport.getPeer().port == name
        )
        return found

    def test_unusual_requests_keep_their_order(self) -> None:
        """If this failed, answers would leave in another order than the requests came,
        or half a request would get lost."""
        clients = self.connect(3)
        first = clients[0].request() + VERSIONS + clients[0].request()
        cut, large = clients[1].request() + clients[1].request(), clients[2].request(100_000)
        clients[0].socket.send(first)
        clients[1].socket.send(cut[:-9])
        clients[2].socket.send(large)
        self.turn(4)
        clients[1].socket.send(cut[-9:])
        self.turn()
        self.assertEqual(clients[0].come(), b"", "the publish before it is not committed")
        self.commit()
        received = clients[0].come()
        positions = [
            received.index(serial.to_bytes(4, "big")) for serial in (clients[0].asked[0], 1, clients[0].asked[1])
        ]
        self.assertEqual(positions, sorted(positions))
        self.assertEqual([client.answers() for client in clients[1:]], [client.asked for client in clients[1:]])

    def test_many_requests_return_to_python_at_once(self) -> None:
        """If this failed, publishes that the fast path has read and not taken would overtake each other,
        or count as memory indefinitely."""
        (client,) = self.connect(1)
        (connection,) = self.leader.server.connections
        connection.detach()
        connection.returned(b"".join(client.request(17_000) for _ in range(10)))
        for _ in range(2):  # they exceed the commit budget
            self.commit()
        self.assertEqual((client.answers(), client.offsets), (client.asked, sorted(client.offsets)))
        self.assertEqual(self.leader.server.request_memory.bytes, 0)

    def test_a_request_behind_a_publish_that_waits(self) -> None:
        """If this failed, a user who asks for something while a publish waits would get the responses in the wrong
        order."""
        clients = self.connect(2)
        for client in clients:
            client.socket.send(client.request())
        self.turn()
        clients[0].socket.send(VERSIONS)
        self.turn()
        self.leader.run()
        self.assertEqual(clients[0].come(), b"")
        self.commit()
        received = clients[0].come()
        self.assertLess(received.index(clients[0].asked[0].to_bytes(4, "big")), received.index(b"\0\0\0\1"))
        self.assertEqual(clients[1].answers(), clients[1].asked)

    def test_requests_for_two_partitions(self) -> None:
        """If this failed, clients would be told of records that are not committed in the second of their partitions."""
        self.leader.create("alone")  # it is committed as soon as it is on the leader's disk
        clients = self.connect(3, topics=(TOPIC, "alone"))
        for lost in (False, True):
            for client in clients:
                client.socket.send(client.request(topics=(TOPIC, "alone")))
            self.turn()
            next(iter(self.leader.server.connections)).detach()  # Python owes this one its answer
            self.leader.run()
            self.assertEqual([client.come() for client in clients], [b""] * 3)
            if lost:
                self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
            self.commit()
            for client in clients:
                self.assertEqual(client.answers(), client.asked[lost:])
                self.assertEqual(client.codes[2 * lost :], [errors.NOT_LEADER_OR_FOLLOWER * lost, 0])

    def test_leadership_is_lost(self) -> None:
        """If this failed, clients would wait needlessly, or believe in records that the next leader does not have."""
        clients = self.connect(3)
        for client in clients:
            client.socket.send(client.request())
        self.turn()
        self.leader.run()
        clients[0].socket.close()
        self.turn(3)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        for client in clients[1:]:
            self.assertEqual((client.answers(), client.codes), (client.asked, [errors.NOT_LEADER_OR_FOLLOWER]))

    def test_what_comes_behind_a_lost_batch(self) -> None:
        """If this failed, a producer whose batch the fast path had accepted would hear of a gap after the
        next election, and send a second time what may be stored."""
        (client,) = self.connect(1)
        batches = [bytes(batch(producer_id=5, producer_epoch=0, base_sequence=sequence)) for sequence in range(3)]
        self.assertEqual(self.publish(client, records=batches[0])[0], 0)
        self.leader.generic = 0
        client.socket.send(client.request(records=batches[1]))
        self.turn()
        self.assertEqual(self.leader.generic, 0)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.assertEqual((client.answers(), client.codes[1:]), (client.asked[1:], [errors.NOT_LEADER_OR_FOLLOWER]))
        refused = self.reactor_side(client).protocol.refused
        self.assertEqual(refused.behind((TOPIC, 0), read_header(batches[2])), errors.NOT_LEADER_OR_FOLLOWER)

    @in_tier("gate")
    def test_a_client_that_does_not_read(self) -> None:
        """If this failed, the end of a response that a socket did not take would get lost,
        or be overtaken by the next one."""
        (client,) = self.connect(1)
        for end, option in ((self.reactor_side(client).socket, socket.SO_SNDBUF), (client.socket, socket.SO_RCVBUF)):
            end.setsockopt(socket.SOL_SOCKET, option, 4096)
        while self.reactor_side(client).is_writable:
            client.socket.send(b"".join(client.request() for _ in range(100)))
            self.turn(3)
            self.commit()
        received, size = b"", 60 * len(client.asked)
        self.assertFalse(self.fast_path.clients)
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline and (not received or len(received) < size):
            received += client.come()
            size = (4 + received[3]) * len(client.asked)
            self.turn()
            self.commit()
        self.assertEqual(client.answers(received), client.asked)

    def test_behind_an_answer_of_python(self) -> None:
        """If this failed, a response of the fast path would overtake an earlier one that Python owes."""
        self.leader.create("alone")
        (client,) = self.connect(1, topics=("alone",))
        for topic in (TOPIC, "alone"):  # Python takes the first, for which there was no grant
            client.socket.send(client.request(topics=(topic,)))
            self.turn(2)
            self.leader.run()
        self.turn()
        self.assertEqual((client.come(), self.fast_path.request_count(*self.fast_path.clients)), (b"", 1))
        self.commit()
        self.assertEqual(client.answers(), client.asked)

    def test_large_publishes(self) -> None:
        """If this failed, a request would be damaged that the fast path and Python have each read a part of."""
        (client,) = self.connect(1)
        (connection,) = self.leader.server.connections
        for taken_back in (False, True):
            request, before = client.request(300_000), self.fast_path.produces
            for index in range(0, len(request), 20_000):
                client.socket.sendall(request[index : index + 20_000])
                self.turn(4)
                if taken_back:
                    connection.detach()
                    self.assertEqual(self.leader.server.request_memory.bytes > 0, index + 20_000 < len(request))
                    self.leader.server.sockets.offer(connection)
                    connection.writable.skipped = 0
            self.commit()
            self.assertEqual((client.answers(), client.codes[-1]), (client.asked[-1:], 0))
            self.assertTrue(taken_back or self.fast_path.produces > before)
        self.assertEqual(self.leader.server.request_memory.bytes, 0)

    def test_rights_and_quotas(self) -> None:
        """If this failed, a client would keep publishing after its right or its login has ended,
        or beyond a new quota."""
        (client,) = self.connect(1)
        (connection,) = self.leader.server.connections
        self.leader.create("other")
        self.leader.submit(AlterQuotas((("client-id", "not c"),), ((PRODUCED, 1.0),)))
        self.leader.broker.quotas.tick()
        self.assertEqual([self.publish(client) for _ in range(5)][-1], (0, True), "the quota is another client's")
        self.leader.submit(AlterQuotas((("client-id", "c"),), ((TIME, 1e9),)))
        (other,) = self.fast_path.clients
        self.turn()
        self.assertNotIn(other, self.fast_path.clients)
        self.assertEqual({self.publish(client) for _ in range(5)}, {(0, False)})
        self.leader.submit(AlterQuotas((("client-id", "c"),), ((TIME, None),)))
        self.assertEqual([self.publish(client) for _ in range(70)][-1], (0, True))
        connection.gate = cast(Any, object())
        self.turn()
        self.assertFalse(self.fast_path.clients)
        connection.gate = None
        self.patch(type(self.leader.broker.authorizer), "enabled", True)
        self.assertEqual({self.publish(client) for _ in range(5)}, {(errors.TOPIC_AUTHORIZATION_FAILED, False)})

    def test_bytes_count_for_a_quota(self) -> None:
        """If this failed, the fast path would let a client publish more than its quota,
        or hold one up that stays below it."""
        self.leader.submit(AlterQuotas((("client-id", "c"),), ((PRODUCED, 1000.0),)))
        self.leader.broker.quotas.tick()
        (client,) = self.connect(1)
        (connection,) = self.leader.server.connections
        published = 2
        while not connection.paused and published < 1000:
            self.publish(client)
            published += 1
        self.assertEqual(published, 10_000 // len(batch(bytes(10))) + 1)
        self.assertGreater(self.fast_path.produces, published // 4)

    def test_configs(self) -> None:
        """If this failed, the fast path would take what its topic refuses,
        or compacted topics would go the slow way."""
        (client,) = self.connect(1)
        self.leader.submit(SetConfigs(TOPIC, {"cleanup.policy": "compact", "max.message.bytes": "200"}))
        self.turn()
        keyed, keyless, late = (b"k", b"v", (), 1000), (None, b"v", (), 1000), (b"k", b"v", (), 1 << 33)
        for records, code in (
            ([keyed, keyless], errors.INVALID_RECORD),
            ([keyed] * 50, errors.MESSAGE_TOO_LARGE),
            ([keyed, late], errors.INVALID_TIMESTAMP),
        ):
            self.assertEqual([self.publish(client, records=build_batch([keyed] * 2)) for _ in range(5)][-1], (0, True))
            self.assertEqual(self.publish(client, records=build_batch(records)), (code, False))
            client.socket.close()
            self.clients.remove(client)
            (client,) = self.connect(1, records=build_batch([keyed]))

    def test_transactions(self) -> None:
        """If this failed, a batch could begin a transaction that its coordinator does not know,
        or all of them would go the slow way."""
        (client,) = self.connect(1)
        batches = [
            batch(producer_id=5, producer_epoch=0, base_sequence=number, attributes=TRANSACTIONAL)
            for number in range(6)
        ]
        self.leader.replica.append_then(batches[0], read_header(batches[0]), lambda _offset, _error: None)
        self.commit()
        self.assertEqual(
            [self.publish(client, records=batch, transaction="x") for batch in batches[1:5]][-1], (0, True)
        )
        self.assertTrue(self.leader.replica.producers.state.in_transaction(5, 0))
        outside = batch(producer_id=5, producer_epoch=0, base_sequence=5)
        self.assertEqual(self.publish(client, records=outside, transaction="x"), (errors.INVALID_TXN_STATE, False))
        (client,) = self.connect(1, transaction="x")
        first, end = (
            batch(producer_id=6, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL),
            self.leader.replica.end,
        )
        client.socket.send(client.request(records=first, transaction="x"))
        self.turn()
        self.assertEqual((self.leader.generic, self.leader.replica.end), (0, end))  # it waits for a permit
        self.leader.run()
        self.leader.clock.pump([0, ENTER_TIMEOUT_S, 0])
        self.turn(2)
        self.assertEqual((self.leader.generic, self.leader.replica.end), (1, end))

    def test_a_client_that_falls_silent(self) -> None:
        """If this failed, half a request would keep memory and a connection indefinitely,
        or a busy client would count as idle."""
        busy, stuck = self.connect(2)
        stuck.socket.send(stuck.request()[:-1])
        self.assertEqual(self.publish(busy), (0, True))
        for _ in range(client_sockets.MAX_SILENT_TICKS + 1):
            self.leader.server.sockets.tick()
            self.assertEqual(self.publish(busy), (0, True))
        self.assertEqual(
            [
                (connection.take_back is None, connection.task() is not None)
                for connection in self.leader.server.connections
            ],
            [(False, False), (True, True)],
        )

    def test_a_fast_path_that_fails(self) -> None:
        """If this failed, a node whose fast path has met a bug would neither work nor end."""
        (client,) = self.connect(1)
        client.socket.sendall(client.request(30_000))  # from then on the fast path reads so much at once
        self.turn(4)
        ended: list[BaseException] = []
        self.patch(self.leader.drain, "_failed", ended.append)
        self.patch(self.fast_path, "_take_report", lambda *_: 1 / 0)
        client.socket.sendall(client.request(17_000, transaction="x") + client.request())
        self.turn()
        self.assertEqual(([type(error) for error in ended], self.fast_path.clients), ([ZeroDivisionError], {}))
        self.flushLoggedErrors(ZeroDivisionError, ValueError)

    @in_tier("gate")
    def test_no_client_starves(self) -> None:
        """If this failed, clients that fill every turn with their bytes would keep the same others from
        ever being read."""
        self.leader.replica.log.segment_bytes = 1 << 30
        clients = self.connect(42)
        request = clients[0].request(56_000)  # a socket takes it at once, and 38 of them fill a turn
        for client in clients:  # from then on the fast path reads so much at once
            client.socket.sendall(request)
            self.turn(4)
            self.commit()
        ends, sent = {client: self.reactor_side(client) for client in clients}, Counter[Client]()
        for _ in range(6):
            for client, end in ends.items():
                if not queued(end, FIONREAD):
                    client.socket.sendall(request)
                    sent[client] += 1
            self.turn()
        self.assertIn(min(sent.values()), range(2, 6))

    def test_too_many_in_flight(self) -> None:
        """If this failed, a client could have more answers waiting than it may."""
        (client,) = self.connect(1)
        client.socket.send(b"".join(client.request() for _ in range(300)))
        self.turn(30)
        (connection,) = self.leader.server.connections
        self.assertEqual((len(connection.row), connection.paused), (256, True))
        self.commit()
        self.commit()
        self.assertEqual(client.answers(), client.asked)

    def test_ends(self) -> None:
        """If this failed, connections that have ended would stay, and take the places of others."""
        clients = self.connect(4)
        clients[0].socket.shutdown(socket.SHUT_WR)
        clients[1].socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")  # a reset
        clients[1].socket.close()
        clients[2].socket.send(clients[2].request())
        clients[2].socket.close()
        clients[3].socket.send(clients[3].request())
        self.turn(3)
        self.assertEqual(len(self.leader.server.connections), 1)
        self.commit()
        self.assertEqual(clients[3].answers(), clients[3].asked)
