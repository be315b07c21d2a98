"""Sealed datagrams: forged, repeated, late, and sealed with a new key."""

import random
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip.seal import NONCE, SILENCE, WINDOW, ReplayWindow, Seal
from tests.support.tiers import in_tier

TIER = "quick"

OLD, NEW = b"o" * 32, b"n" * 32


def seal(name: str, *keys: bytes, began: int = 100) -> Seal:
    return Seal(keys or (OLD,), name, began, random.Random(name))


class SealTests(SynchronousTestCase):
    """Sealing and opening datagrams."""

    def test_a_modified_datagram_does_not_open(self) -> None:
        """If this fails, a user who reaches the port of gossip can say that a node is dead, or lives elsewhere."""
        sender, receiver = seal("n1"), seal("n2")
        sealed = sender.close(b"n3 is dead")
        self.assertNotIn(b"n3", sealed)
        for index in range(len(sealed)):
            forged = sealed[:index] + bytes((sealed[index] ^ 1,)) + sealed[index + 1 :]
            self.assertIsNone(receiver.open(forged, 0.0), index)
            self.assertIsNone(receiver.open(sealed[:index], 0.0), index)
        self.assertIsNone(seal("n2", NEW).open(sealed, 0.0))
        self.assertEqual(receiver.open(sealed, 0.0), b"n3 is dead")

    @given(st.binary(max_size=200))
    @in_tier("gate")
    def test_anything(self, data: bytes) -> None:
        """If this fails, a datagram of a stranger ends the receiver with an exception."""
        for head in (b"", seal("n1").close(b"")[:8]):
            self.assertIsNone(seal("n2").open(head + data, 0.0))

    @given(st.lists(st.integers(0, 3 * WINDOW), max_size=200))
    @in_tier("gate")
    def test_each_opens_once(self, order: list[int]) -> None:
        """If this fails, a recorded datagram is believed again, or one that was overtaken by a few others is lost."""
        sender, receiver = seal("n1"), seal("n2")
        sealed = [sender.close(b"%d" % number) for number in range(3 * WINDOW + 1)]
        received: set[int] = set()
        for number in order:
            new = number not in received and number > max(received, default=0) - WINDOW
            self.assertEqual(receiver.open(sealed[number], 0.0), b"%d" % number if new else None)
            received |= {number} if new else set()

    def test_a_very_old_number_is_refused_in_constant_memory(self):
        """If this failed, a repeated datagram would allocate a bit for each one that its sender has sent since."""
        self.assertFalse(ReplayWindow(100, 2**64 - 1, 1, 0.0).take(1))

    def test_restarts(self) -> None:
        """If this failed, a datagram from before a node's restart would be accepted, or a node whose clock was set back
        would be ignored indefinitely."""
        receiver = seal("n2")
        before, after = seal("n1", began=100), seal("n1", began=200)
        self.assertEqual(receiver.open(before.close(b"1"), 0.0), b"1")
        late = before.close(b"2")
        self.assertEqual(receiver.open(after.close(b"3"), 1.0), b"3")
        self.assertIsNone(receiver.open(late, 2.0))
        set_back = seal("n1", began=50)
        self.assertIsNone(receiver.open(set_back.close(b"4"), SILENCE))
        self.assertEqual(receiver.open(set_back.close(b"5"), SILENCE + 1.1), b"5")

    def test_a_new_key(self) -> None:
        """If this fails, members lose each other while the key is replaced."""
        first, second = seal("n1"), seal("n2")
        for sender_secrets, receiver_secrets in (((OLD,), (OLD, NEW)), ((OLD, NEW), (NEW, OLD)), ((NEW, OLD), (NEW,))):
            first.use(sender_secrets)
            second.use(receiver_secrets)
            self.assertEqual(second.open(first.close(b"x"), 0.0), b"x")
            self.assertEqual(first.open(second.close(b"y"), 0.0), b"y")

    def test_silence_counts_from_the_last_accepted_datagram(self):
        """If this failed, an earlier process would be believed while its successor is still sending."""
        receiver, earlier, current = seal("n2"), seal("n1", began=100), seal("n1", began=200)
        for now in (0, 100):
            self.assertEqual(receiver.open(last := current.close(b"new"), now), b"new")
        for refused in (last, earlier.close(b"old")):
            self.assertIsNone(receiver.open(refused, 100 + SILENCE))
        self.assertEqual(receiver.open(earlier.close(b"old"), 101 + SILENCE), b"old")

    def test_the_edges_of_the_window(self):
        """If this failed, a datagram would be accepted twice, or a late one within the window would be lost."""
        sender, receiver = seal("n1"), seal("n2")
        sealed = [sender.close(b"x") for _ in range(WINDOW + 4)]
        order = [0, 0, 3, 0, 3, 1, 1, WINDOW + 2, 2, 3, WINDOW + 3, 4, 4]
        opened = [number for index, number in enumerate(order) if receiver.open(sealed[number], 2 * SILENCE * index)]
        self.assertEqual(opened, [0, 3, 1, WINDOW + 2, WINDOW + 3, 4])

    def test_an_earlier_process_with_a_higher_count(self):
        """If this failed, old datagrams would be accepted after their sender's restart."""
        receiver, earlier = seal("n2"), seal("n1", began=99)
        receiver.open(seal("n1").close(b"new"), 0)
        self.assertEqual([receiver.open(earlier.close(b"old"), 0) for _ in range(3)], [None] * 3)

    def test_the_longest_silent_sender_is_forgotten(self):
        """If this failed, datagrams of an active sender would be accepted twice when the table is full."""
        self.enterContext(mock.patch("nebula.gossip.seal.MAX_SENDERS", 2))
        receiver, senders, last = seal("n2"), {name: seal(name) for name in "abc"}, {}
        for name in "abac":
            last[name] = senders[name].close(b"x")
            self.assertEqual(receiver.open(last[name], 0), b"x")
        self.assertEqual([receiver.open(last[name], 0) for name in "acb"], [None, None, b"x"])

    def test_a_removed_key_opens_nothing(self):
        """If this failed, an expelled node could still gossip after a rotation."""
        receiver = seal("n2", NEW, OLD)
        receiver.use([NEW])
        self.assertIsNone(receiver.open(seal("n1", OLD, NEW).close(b"x"), 0))

    def test_nonces_differ(self):
        """If this failed, a nonce would be reused, which breaks AES-GCM."""
        sender = seal("n1")
        self.assertNotEqual(*(sender.close(b"x")[: 8 + NONCE] for _ in range(2)))
