"""The layout of NextJobs. `tests.system.fuzz` also mutates its frames."""

import contextlib

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import DecodeError
from nebula.wire.next_jobs import MAX_RANGES, decode_request, decode_response, encode_request, encode_response

TIER = "quick"

TOPIC = b"T" * 16
REQUEST = encode_request(7, True, 2, [(TOPIC, 1, 5, 6)])
RESPONSE = encode_response(7, [((TOPIC, 1), 8, 10, 9, b"batch")])
EDITS = st.lists(st.tuples(st.integers(0, 60), st.integers(0, 2), st.binary(max_size=2)), max_size=3)


def edited(frame, edits):
    data = bytearray(frame[4:])
    for position, size, replacement in edits:
        data[position : position + size] = replacement
    return memoryview(data)


class LayoutTests(SynchronousTestCase):
    def test_the_bytes(self):
        """If this failed, workers and nodes of different releases would not understand each other."""
        request = f"00000031 2710 0000 00000007 ffff 01 0002 {TOPIC.hex()} 00000001 {5:016x} {6:016x}"
        response = f"00000039 00000007 {TOPIC.hex()} 00000001 {8:016x} {10:016x} {9:016x} 00000005 {b'batch'.hex()}"
        self.assertEqual((REQUEST, RESPONSE), (bytes.fromhex(request), bytes.fromhex(response)))
        self.assertEqual(encode_request(*decode_request(edited(REQUEST, []))), REQUEST)
        self.assertEqual(encode_response(7, decode_response(edited(RESPONSE, []))), RESPONSE)

    @settings(max_examples=200, deadline=None)
    @given(EDITS)
    def test_edited_frames(self, edits):
        """If this failed, a malformed frame would raise another error, or some of its bytes would be ignored."""
        request, response = edited(REQUEST, edits), edited(RESPONSE, edits)
        with contextlib.suppress(DecodeError):
            self.assertEqual(encode_request(*decode_request(request))[4:], request)
        with contextlib.suppress(DecodeError):
            self.assertEqual(encode_response(0, decode_response(response))[8:], response[4:])

    def test_bounds(self):
        """If this failed, a small frame could keep a node or a worker busy."""
        request = encode_request(1, False, 1, [(TOPIC, 0, 0, 0)] * (MAX_RANGES + 1))
        self.assertRaises(DecodeError, decode_request, edited(request, []))
        self.assertRaises(
            DecodeError, decode_response, edited(encode_response(1, [((TOPIC, 0), 0, 1 << 40, 0, b"")]), [])
        )
