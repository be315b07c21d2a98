"""The client side of a connection: version negotiation, and matching responses to requests."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.model import DecodeError, NebulaError
from nebula.wire import client, errors

TIER = "quick"

VERSIONS, PRODUCE = wire.NUMBERS["ApiVersions"], wire.NUMBERS["Produce"]


def frame(api, version, correlation_id, **body):
    return memoryview(b"".join(wire.encode_response(api, version, correlation_id, body)))[4:]


class ClientConnectionTests(SynchronousTestCase):
    def setUp(self):
        self.connection = client.ClientConnection("c", "software", "1")
        self.connection.hello()

    def agree(self, low=0, high=7):
        self.connection.receive(
            frame(VERSIONS, 3, 1, api_keys=[{"api_key": PRODUCE, "min_version": low, "max_version": high}])
        )

    def test_the_highest_common_version_is_used(self):
        """If this failed, the client would send a version that one of the sides does not know."""
        for broker, highest, lowest in (((0, 7), 7, 3), ((5, 99), wire.SERVED[PRODUCE][1], 5)):
            self.setUp()
            self.agree(*broker)
            self.assertEqual([self.connection.version(PRODUCE, version) for version in (99, lowest)], [highest, lowest])
            self.assertRaises(client.NotServed, self.connection.version, PRODUCE, lowest - 1)

    def test_negotiation_falls_back_once(self):
        """If this failed, old brokers could not be used, or a refused connection would count as ready."""
        retry = self.connection.receive(frame(VERSIONS, 0, 1, error_code=errors.UNSUPPORTED_VERSION))
        self.assertEqual(wire.decode_request(memoryview(b"".join(retry))[4:]).version, 0)
        self.assertRaises(
            DecodeError, self.connection.receive, frame(VERSIONS, 0, 2, error_code=errors.UNSUPPORTED_VERSION)
        )
        self.assertFalse(self.connection.ready)

    def test_a_response_belongs_to_the_oldest_request(self):
        """If this failed, one batch's acknowledgement would be taken for another's."""
        self.patch(client, "MAX_WAITING", 2)
        self.agree()
        for token in ("acks=0", "first", "second"):
            self.connection.send(PRODUCE, 7, {}, token, answered=token != "acks=0")
        self.assertRaises(NebulaError, self.connection.send, PRODUCE, 7, {}, "too many")
        self.assertEqual(self.connection.receive(frame(PRODUCE, 7, 3))[0], "first")
        for correlation_id in (3, 5):
            self.assertRaises(DecodeError, self.connection.receive, frame(PRODUCE, 7, correlation_id))
