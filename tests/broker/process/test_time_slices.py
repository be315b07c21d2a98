"""Hot path rule 6: whatever arrives at once, a turn is bounded by time, and nothing is lost or reordered."""

import math
import socket
import time
from functools import partial
from select import EPOLLIN
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.connection_limits import close_connections
from nebula.broker.kafka.server import NodeServer
from nebula.broker.lifecycle.components.replicas import ReplicaService
from nebula.broker.network import transport
from nebula.broker.network.peer_frames import MessageEncoder
from nebula.broker.network.peers import PeerProtocol
from nebula.broker.network.transport import ACCEPTS_PER_EVENT, FramedProtocol, listen_tcp
from nebula.broker.process.epoll import TurnReactor
from nebula.broker.process.reactor import close_reactor
from nebula.broker.process.repeated import Repeated
from nebula.broker.process.turns import BACKLOG_S, SHORT_SLICE_S, TIME_SLICE_S, SlicedQueue, SliceLength, SocketClass
from nebula.model import START, Voter
from nebula.platforms import backlog_length
from nebula.raft.messages import Heartbeat
from tests.support.apis import Api

TIER = "quick"


class WorkClock(Clock):
    """Time passes only by `work`, of which four fill a time slice."""

    def __init__(self):
        super().__init__()
        self.hooks, self.began, self.done = [], 0.0, []

    def at_turn_end(self, call):
        self.hooks.append(call)

    def turn_seconds(self):
        return self.rightNow - self.began

    def work(self, item):
        self.rightNow += TIME_SLICE_S / 3.5
        self.done.append(item)

    def end_turn(self):
        """Return the work of the turn, and begin the next."""
        while self.hooks:
            self.hooks.pop(0)()
        done, self.done, self.began = self.done, [], self.rightNow
        self.advance(0)
        return done

    def turns(self):
        return list(iter(self.end_turn, []))


class QueueTests(SynchronousTestCase):
    def setUp(self):
        self.clock = WorkClock()

    def test_a_burst_delays_no_other_queue(self):
        """If this failed, thousands of woken fetches would delay a peer's heartbeats."""
        burst, other = SlicedQueue(self.clock), SlicedQueue(self.clock)
        for number in range(9):
            burst.add(lambda number=number: self.clock.work(number))
        other.add(lambda: self.clock.work("other"))
        self.assertEqual(self.clock.turns(), [[0, 1, 2, 3, "other"], [4, 5, 6, 7], [8]])

    def test_a_visit(self):
        """If this failed, a scan of all connections would stall the node, or skip some."""
        SlicedQueue(self.clock).visit(range(10), self.clock.work, lambda: self.clock.work("end"))
        self.assertEqual(self.clock.turns(), [list(range(8)), [8, 9, "end"]])

    def test_a_scan_has_shorter_slices(self):
        """If this failed, the scans of each second would set the tail latency of a node with many connections."""
        SlicedQueue(self.clock, SHORT_SLICE_S).visit(range(7), self.clock.work)
        self.assertEqual(self.clock.turns(), [[0, 1, 2, 3], [4, 5], [6]])

    def test_a_stop_closes_connections_in_slices(self):
        """If this failed, a node that stops would not acknowledge appends while it closes thousands of connections."""
        self.close_connections(10)
        self.assertEqual(self.clock.turns(), [list(range(8)), [8, 9]])

    def test_a_busy_node_stops(self):
        """If this failed, a node whose turns are all full would close one connection in each, and take minutes."""
        self.clock.turn_seconds = lambda: 2 * TIME_SLICE_S
        self.close_connections(10)
        self.assertEqual(self.clock.turns(), [[0, 1, 2, 3], [4, 5, 6, 7], [8, 9]])

    def close_connections(self, count):
        connections = [Mock(finish=lambda _serves, each=each: bool(self.clock.work(each))) for each in range(count)]
        Deferred.fromCoroutine(close_connections(connections, self.clock))

    def test_slices_are_long_only_during_a_backlog(self):
        """If this failed, a short burst would delay the fast path for long, or an overloaded node would waste time."""
        length = self.clock.slice_length = SliceLength()
        length.end_turn(self.clock.seconds())
        queue, sizes = SlicedQueue(self.clock), []
        for number in range(158):
            queue.add(partial(self.clock.work, number))
        while queue:
            sizes.append(len(self.clock.end_turn()))
            length.end_turn(self.clock.seconds())
        short_turns = math.ceil(BACKLOG_S / (2 * TIME_SLICE_S / 3.5))
        self.assertEqual((sizes, length.seconds), ([2] * short_turns + [4] * 10, SHORT_SLICE_S))


class RaftTimerTests(SynchronousTestCase):
    def test_a_tick_waits_for_unread_messages(self):
        """If this failed, an overloaded cluster would repeat its elections without end, or send no heartbeats."""
        clock, ticks = WorkClock(), []
        service = SimpleNamespace(_waiting_peers=SlicedQueue(clock), _max_wait_s=0.4)
        Repeated(clock, ticks.append, lambda: 0.1, partial(ReplicaService._has_unread_messages, service)).start()
        clock.callLater = lambda delay, *call: Clock.callLater(clock, max(delay, 0.001), *call)
        service._waiting_peers.add(lambda: None)
        clock.pump([0.125] * 3)
        self.assertEqual(ticks, [])
        clock.pump([0.125] * 3)
        clock.end_turn()
        clock.advance(0.125)
        self.assertEqual([round(late, 3) for late in ticks], [0.4, 0.275])


class ConnectionTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.transport = WorkClock(), StringTransport()

    def test_pipelined_requests(self):
        """If this failed, one read with hundreds of requests would stall the node."""
        server = NodeServer(self.clock, lambda request, _caller: self.clock.work(request.correlation_id) or {})
        connection = server.buildProtocol(None)
        connection.makeConnection(self.transport)
        self.assertEqual(self.transport.socket_class, SocketClass.LOGINS)
        requests = [wire.encode_request(Api.ApiVersions, 0, number, "c", {}) for number in range(14)]
        connection.dataReceived(b"".join(chunk for request in requests for chunk in request))
        self.assertEqual(self.transport.producerState, "paused")
        self.assertEqual(self.clock.turns(), [list(range(8)), [8, 9, 10, 11], [12, 13]])
        self.assertEqual(
            (self.transport.producerState, self.transport.socket_class), ("producing", SocketClass.CLIENTS)
        )

    def test_a_granted_request_does_not_wait(self):
        """If this failed, a full turn would let the commit budget admit all waiting producers at once."""
        server = NodeServer(self.clock, lambda request, _caller: self.clock.work(request.correlation_id) or {})
        connection = server.buildProtocol(None)
        connection.makeConnection(self.transport)
        connection._hold()
        connection.dataReceived(b"".join(wire.encode_request(Api.ApiVersions, 0, 7, "c", {})))
        self.clock.rightNow += 2 * TIME_SLICE_S
        connection.account.credit = 100
        connection._budget_granted()
        self.assertEqual(self.clock.done, [7])

    def peer(self, link=None):
        peers = Mock(reactor=self.clock, waiting_connections=SlicedQueue(self.clock), heard={})
        connection = PeerProtocol(peers, link, lambda _sender, group, _message: self.clock.work(group))
        connection._greet = lambda: None
        connection.makeConnection(self.transport)
        connection._sender = Voter("n2", "i")
        return connection

    def frame(self, groups):
        messages = [MessageEncoder().encode(group, Heartbeat(1, START, 0))[0] for group in groups]
        return memoryview(b"R" + b"".join(chunk for chunks in messages for chunk in chunks))

    def test_a_peers_backlog(self):
        """If this failed, a node would stall after a pause, or the fast path would overtake waiting messages."""
        connection = self.peer()
        for groups in (range(10), range(10, 14)):
            connection.frame_received(self.frame(groups))
        self.assertFalse(connection.is_attachable)
        self.assertEqual(self.clock.turns(), [list(range(8)), [8, 9, 10, 11], [12, 13]])
        self.assertTrue(connection.is_attachable)
        connection.peers.fast_path.offer.assert_called_once()

    def test_a_closed_connection_drops_its_backlog(self):
        """If this failed, messages of a node that has lost its trust would still be handled."""
        connection = self.peer()
        connection.frame_received(self.frame(range(10)))
        connection.connectionLost()
        self.assertEqual(self.clock.turns(), [[0, 1, 2, 3]])


class SocketTests(SynchronousTestCase):
    def setUp(self):
        self.reactor, self.clock = TurnReactor(), WorkClock()
        self.addCleanup(close_reactor, self.reactor)

    def test_sockets_take_turns_within_their_class(self):
        """If this failed, a storm of logins would delay other clients, or busy sockets would starve the rest."""
        self.reactor.seconds = self.clock.seconds
        for fd in range(1000, 1011):
            socket_class = SocketClass.LOGINS if fd < 1010 else SocketClass.CLIENTS
            reader = SimpleNamespace(doRead=lambda fd=fd: self.clock.work(fd - 1000), socket_class=socket_class)
            self.reactor._selectables[fd] = reader
        self.reactor._poll = lambda _timeout: [(fd, EPOLLIN) for fd in range(1000, 1011)]
        for expected in ([0, 1, 2, 3, 10], [4, 5, 6, 7, 10], [8, 9, 0, 1, 10], [2, 3, 4, 5, 10]):
            self.reactor.doPoll(0)
            self.assertEqual(self.clock.end_turn(), expected)

    def test_slices_of_sockets_are_long_only_during_a_backlog(self):
        """If this failed, each client on the fast path would wait for three slices, or a storm would take longer."""
        self.reactor.seconds, self.reactor.fast_path = self.clock.seconds, SimpleNamespace(woke_at=0.0)
        for fd in range(1000, 1010):
            self.reactor._selectables[fd] = SimpleNamespace(doRead=partial(self.clock.work, fd))
        self.reactor._poll = lambda _timeout: [(fd, EPOLLIN) for fd in range(1000, 1010)]
        sizes = []
        while self.clock.seconds() < 2 * BACKLOG_S:
            self.reactor.doPoll(0)
            sizes.append(len(self.clock.end_turn()))
        self.assertEqual((sizes[0], sizes[-1]), (2, 4))

    def test_connections_are_accepted_a_few_at_a_time(self):
        """If this failed, a reconnection storm would set up hundreds of TLS connections in one turn."""
        server = NodeServer(self.clock, Mock())
        port = listen_tcp(self.reactor, "127.0.0.1", 0, server)
        self.addCleanup(port.connectionLost, None)
        for _ in range(3 * ACCEPTS_PER_EVENT):
            self.addCleanup(socket.create_connection(("127.0.0.1", port.getHost().port)).close)
        for turn in (1, 2, 3):
            self.reactor.doPoll(0)
            self.assertEqual(len(server.connections), turn * ACCEPTS_PER_EVENT)
        server.close_all()
        self.reactor.runUntilCurrent()

    def test_a_long_backlog_loses_its_oldest_connections(self):
        """If this failed, a storm of logins would never end, because each client leaves before its turn."""
        self.patch(transport, "MAX_BACKLOG_S", 0.2)
        self.patch(transport, "LONG_BACKLOG", 4)
        self.patch(FramedProtocol, "warnings", Mock())
        server = NodeServer(self.clock, Mock())
        port = listen_tcp(self.reactor, "127.0.0.1", 0, server)
        self.addCleanup(port.connectionLost, None)
        for waiting, served in ((ACCEPTS_PER_EVENT + 3, ACCEPTS_PER_EVENT + 3), (20, ACCEPTS_PER_EVENT), (1, 1)):
            for _ in range(waiting):
                self.addCleanup(socket.create_connection(("127.0.0.1", port.getHost().port)).close)
            time.sleep(0.25)
            for _ in range(3):
                self.reactor.doPoll(0)
            self.assertEqual((len(server.connections), backlog_length(port.socket)), (served, 0))
            server.close_all()
            self.reactor.runUntilCurrent()
