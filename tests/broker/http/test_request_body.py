"""The bodies of HTTP requests count in the node's memory for requests."""

from twisted.internet.defer import Deferred

from nebula.broker.admin.source import json_reply
from nebula.broker.http.request_body import MEMORY_PER_BODY_BYTE
from nebula.broker.http.server import HttpServer
from nebula.broker.kafka.request_memory import RequestMemory
from tests.broker.http.test_server import SiteCase

TIER = "quick"

SIZE = 200_000


class RequestBodyTests(SiteCase):
    """A node with the memory for one large body."""

    def setUp(self):
        super().setUp()
        self.memory, self.sizes, self.replies = RequestMemory(self.clock, MEMORY_PER_BODY_BYTE * SIZE), [], []
        self.server = HttpServer(self.node, None, self.clock, rest=self.handle, request_memory=lambda: self.memory)
        self.addCleanup(self.server.stopService)

    def handle(self, call):
        self.sizes.append(len(call.body))
        self.replies.append(Deferred())
        return self.replies[-1]

    def post(self, size, headers=""):
        protocol, transport = self.connect()
        head = f"POST /topics/t/records HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {size}\r\n\r\n"
        protocol.dataReceived(head.encode() + bytes(size))
        return transport

    def finish(self):
        while self.replies:
            self.replies.pop(0).callback(json_reply(200, {}))
            self.clock.advance(0)
        self.assertEqual((self.memory.bytes, self.memory.waiting), (0, 0))

    def test_only_large_bodies_wait(self):
        """If this failed, 256 uploads of 4 MiB would exceed max_memory, or a small one would wait for them."""
        clients = [self.post(SIZE), self.post(SIZE), self.post(9000, "Content-Encoding: gzip\r\n"), self.post(100)]
        self.clock.pump([1] * 100)
        self.assertEqual(self.sizes, [SIZE, 100])
        self.finish()
        self.assertEqual(self.sizes[2:], [9000, SIZE])
        self.assertEqual({client.value().split()[1] for client in clients}, {b"200"})

    def test_a_client_leaves_while_it_waits(self):
        """If this failed, the records of a client that has left would be stored in addition to its retry,
        or would keep their memory."""
        self.post(SIZE)
        self.post(SIZE).loseConnection()
        self.finish()
        self.assertEqual(self.sizes, [SIZE])
