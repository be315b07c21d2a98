"""One datagram, truncated and changed at each of its bytes."""

import contextlib
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip.member import Claim, Member, Status, check_member
from nebula.gossip.messages import Datagram, DatagramKind, decode, encode, encode_claim
from nebula.model import DecodeError

TIER = "quick"

CLAIM = Claim(Member("n2", "disk", "127.0.0.1", 5001, "1", {"raft": 6001}), Status.SUSPECT, 7, "n3")
HEAD = encode(Datagram(kind=DatagramKind.GOSSIP, cluster="c", sender="n1"))
DATAGRAM = HEAD[:-1] + b"\1" + encode_claim(CLAIM)


class DamageTests(SynchronousTestCase):
    def test_only_the_whole_datagram_is_decoded(self):
        """If this failed, a part of a claim would be believed."""
        self.assertEqual(list(decode(DATAGRAM).claims), [CLAIM])
        for size in range(len(DATAGRAM)):
            self.assertRaises(DecodeError, decode, DATAGRAM[:size])

    def test_changed_bytes_are_refused_or_valid(self):
        """If this failed, a damaged datagram would raise another error, or add a member that cannot be passed on."""
        for position, byte in product(range(len(DATAGRAM)), (b"\0", b"\n", b"[", b"\xff")):
            with contextlib.suppress(DecodeError):
                for claim in decode(DATAGRAM[:position] + byte + DATAGRAM[position + 1 :]).claims:
                    check_member(claim.member)
                    self.assertIsInstance(claim.status, Status)
