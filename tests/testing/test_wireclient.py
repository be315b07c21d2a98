"""The blocking client with which the demo and the storms verify a cluster, on a scripted socket."""

from io import BytesIO
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.records.control import term_marker
from nebula.records.record import build_batch
from nebula.testing import wireclient
from tests.support.apis import Api

TIER = "quick"


class WireClientTests(SynchronousTestCase):
    def connect(self, api, version, topic):
        """A client that receives the response to its first request twice, in small pieces."""
        frame = b"".join(wire.encode_response(api, version, 1, {"responses": [topic]}))
        received = BytesIO(frame * 2)
        self.socket = Mock(recv=lambda size: received.read(min(size, 3)))
        self.patch(wireclient, "socket", Mock(create_connection=lambda *_address: self.socket))
        return wireclient.WireClient(("unused", 0))

    def test_only_its_own_response_acknowledges_a_request(self):
        """If this failed, a record would count as stored by a quorum without such a response."""
        client = self.connect(Api.Produce, 9, {"name": "t", "partition_responses": [{"index": 0, "base_offset": 7}]})
        self.assertEqual(client.produce("t", 0, [(None, b"a")])["base_offset"], 7)
        self.assertEqual(wire.decode_request(memoryview(self.socket.sendall.call_args.args[0])[4:]).body["acks"], -1)
        for phrase in ("does not match", "closed the connection"):
            self.assertRaisesRegex(OSError, phrase, client.produce, "t", 0, [(None, b"b")])

    def test_a_fetch_omits_earlier_records_and_markers(self):
        """If this failed, a verification would count records twice, or miss the first one."""
        data = bytes(build_batch([(None, value, (), 0) for value in (b"a", b"b")])) + term_marker(1, 2, 0)
        client = self.connect(Api.Fetch, 11, {"topic": "t", "partitions": [{"partition_index": 0, "records": data}]})
        self.assertEqual(client.fetch("t", 0, 1)["values"], [(1, b"b")])
