"""The requests that wait when their connection closes: for each cause of waiting, with and without TLS."""

import contextlib
import socket
import ssl
from datetime import datetime
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from OpenSSL import crypto
from twisted.internet.ssl import CertificateOptions

from nebula.broker.network.tls import TLSFactory
from nebula.broker.network.transport import listen_tcp
from nebula.cluster.access.quotas import PRODUCED, AlterQuotas
from nebula.records.record import read_records
from tests.broker.kafka.test_client_sockets import Client, SocketCase
from tests.broker.replicas.test_hotpath import batch

TIER = "quick"


@cache
def server_options() -> CertificateOptions:
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=node")

    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime(2020, 1, 1), datetime(2100, 1, 1))
    certificate = crypto.X509.from_cryptography(builder.sign(key, hashes.SHA256()))
    return CertificateOptions(crypto.PKey.from_cryptography_key(key), certificate)


class PlainTests(SocketCase):
    """One producer, whose connection begins on the fast path."""

    def setUp(self):
        super().setUp()
        self.server = self.leader.server
        self.client = self.open_client()
        self.clients.append(self.client)
        self.sent = 0
        for _ in range(3):
            self.send(1, 10)
            self.commit()
        (self.connection,) = self.server.connections
        self.assertEqual(len(self.fast_path.clients), not self.fast_path.stopped)

    def open_client(self):
        client = Client(self.port.getHost().port, 0)
        self.turn()
        return client

    def write(self, data, close=False):
        self.client.socket.sendall(data)
        if close:
            self.client.socket.close()

    def send(self, count, size, close=False, acks=0):
        """Send numbered records. A close arrives together with them."""
        batches = [bytes(batch(b"%06d" % (self.sent + number) + bytes(size))) for number in range(count)]
        self.sent += count
        self.write(b"".join(self.client.request(records=batch, acks=acks) for batch in batches), close)
        self.turn(4)

    def stored(self):
        for _ in range(8):
            self.leader.clock.advance(0)
            self.commit()
            self.turn(2)
        replica = self.leader.replica
        records = [read_records(replica.read(offset, 1)[0])[0] for offset in range(replica.high_watermark)]
        return [int(bytes(record.value)[:6]) for record in records]

    def assert_stored(self, count):
        """The first records are stored in order, and the closed connection holds nothing."""
        self.assertEqual(self.stored(), list(range(count)))
        held = len(self.server.connections), self.server.budget.waiting, self.server.request_memory.bytes
        self.assertEqual(held, (0, 0, 0))

    def wait_for_budget(self, **options):
        """Fill the budget, and close the client behind further requests."""
        for _ in range(10):
            self.send(1, 12_000)
        self.send(3, 12_000, close=True, **options)
        self.assertEqual((self.leader.replica.end.offset, self.server.budget.waiting), (13, 1))

    def test_behind_the_budget(self):
        """If this failed, a producer with acks=0 would lose its last records when it closes."""
        self.wait_for_budget()
        self.assert_stored(self.sent)

    def test_requests_whose_responses_nobody_reads(self):
        """If this failed, sending a response to a closed client would end its later requests."""
        self.wait_for_budget(acks=-1)
        self.assert_stored(self.sent)

    def test_behind_a_quota(self):
        """If this failed, a throttled producer would lose its last records, or escape its quota by closing."""
        self.leader.submit(AlterQuotas((("client-id", "c"),), ((PRODUCED, 100.0),)))
        self.leader.broker.quotas.tick()
        self.turn()
        self.send(3, 2000, close=True)
        self.assertEqual(self.stored(), [0, 1, 2, 3])
        for _ in range(3):
            self.leader.clock.advance(60)
            self.commit()
        self.assert_stored(self.sent)

    def test_behind_memory(self):
        """If this failed, a producer would lose its last records while others use the memory for requests."""
        self.fast_path.stop()
        memory, other = self.server.request_memory, self.server.buildProtocol(None)
        memory.admit(other, memory.limit)
        self.send(1, 40_000, close=True)
        self.turn(4)
        memory.release(other)
        self.assert_stored(self.sent)

    def test_behind_another_request(self):
        """If this failed, a cause of waiting that the connection does not know would lose requests."""
        self.connection.pause_requests(list)
        self.send(3, 10, close=True)
        self.assertEqual(self.stored(), [0, 1, 2])
        self.connection.resume_requests(list)
        self.assert_stored(self.sent)

    def test_the_node_closes_the_connection(self):
        """If this failed, the waiting requests of a revoked user would be stored, or would delay a stop."""
        self.wait_for_budget()
        self.connection.end()
        self.assert_stored(13)

    def test_a_stop_does_not_wait_for_an_idle_client(self):
        """If this failed, a client that does not read its socket would delay a node's stop by two seconds."""
        self.client.come()
        self.connection.finish(keep_serving=True)
        self.turn(4)
        self.assertEqual(len(self.server.connections), 0)

    def test_the_node_aborts_the_connection(self):
        """If this failed, a node that refuses clients would keep the requests of one that has left."""
        self.wait_for_budget()
        self.server.close_all()
        self.assert_stored(13)


class TlsTests(PlainTests):
    """The close_notify is read together with the last requests."""

    def open_client(self):
        factory = TLSFactory(server_options(), False, self.server, self.reactor)
        port = listen_tcp(self.reactor, "127.0.0.1", 0, factory)
        self.addCleanup(port.connectionLost, None)
        client, context = Client(port.getHost().port, 0), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing)
        for _ in range(3):
            with contextlib.suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            client.socket.sendall(self.outgoing.read())
            self.turn(2)
            self.incoming.write(client.come())
        return client

    def write(self, data, close=False):
        self.tls.write(data)
        if close:
            with contextlib.suppress(ssl.SSLWantReadError):
                self.tls.unwrap()
        super().write(self.outgoing.read(), close)

    def test_a_reset_behind_the_close(self):
        """If this failed, records would be lost whenever the node's own close_notify cannot be sent."""
        self.client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        self.wait_for_budget()
        self.assert_stored(self.sent)

    def test_a_second_request_gets_the_memory_that_the_first_awaited(self):
        """If this failed, a connection whose requests arrive in one read would stay paused forever."""
        self.fast_path.stop()
        memory, other = self.server.request_memory, self.server.buildProtocol(None)
        memory.admit(other, memory.limit - 25_000)
        first, second = (bytes(batch(b"%06d" % number + bytes(size))) for number, size in ((3, 30_000), (4, 20_000)))
        self.write(b"".join(self.client.request(records=records, acks=0) for records in (first, second)), close=True)
        self.turn(4)
        memory.release(other)
        self.assert_stored(5)


class TlsInPythonTests(TlsTests):
    """A node without the fast path."""

    def open_client(self):
        self.fast_path.stop()
        return super().open_client()
