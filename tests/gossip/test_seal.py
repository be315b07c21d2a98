"""Sealed datagrams: forged, repeated, late, and sealed with a new key."""

from __future__ import annotations

import random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip.seal import SILENCE, WINDOW, HeardSender, Seal

TIER = "quick"

OLD, NEW = b"o" * 32, b"n" * 32


def seal(name: str, *keys: bytes, began: int = 100) -> Seal:
    return Seal(keys or (OLD,), name, began, random.Random(name))


class SealTests(SynchronousTestCase):
    """What one node sends, and another takes."""

    def test_what_is_changed_does_not_open(self) -> None:
        """Broken: whoever reaches the port of gossip can say that a node is dead, or lives elsewhere."""
        mine, theirs = seal("n1"), seal("n2")
        sealed = mine.close(b"n3 is dead")
        self.assertNotIn(b"n3", sealed)
        for at in range(len(sealed)):
            forged = sealed[:at] + bytes((sealed[at] ^ 1,)) + sealed[at + 1 :]
            self.assertIsNone(theirs.open(forged, 0.0), at)
            self.assertIsNone(theirs.open(sealed[:at], 0.0), at)
        self.assertIsNone(seal("n2", NEW).open(sealed, 0.0))
        self.assertEqual(theirs.open(sealed, 0.0), b"n3 is dead")

    @given(st.binary(max_size=200))
    def test_anything(self, data: bytes) -> None:
        """Broken: a datagram of a stranger ends the receiver with an exception."""
        for head in (b"", seal("n1").close(b"")[:8]):
            self.assertIsNone(seal("n2").open(head + data, 0.0))

    @given(st.lists(st.integers(0, 3 * WINDOW), max_size=200))
    def test_each_opens_once(self, order: list[int]) -> None:
        """Broken: a recorded datagram is believed again, or one that was overtaken by a few others is lost."""
        mine, theirs = seal("n1"), seal("n2")
        sealed = [mine.close(b"%d" % number) for number in range(3 * WINDOW + 1)]
        came: set[int] = set()
        for number in order:
            new = number not in came and number > max(came, default=0) - WINDOW
            self.assertEqual(theirs.open(sealed[number], 0.0), b"%d" % number if new else None)
            came |= {number} if new else set()

    def test_a_very_old_number_is_refused_in_constant_memory(self):
        """If this failed, a repeated datagram would allocate a bit for each one that its sender has sent since."""
        self.assertFalse(HeardSender(100, 2**64 - 1, 1, 0.0).take(1))

    def test_restarts(self) -> None:
        """Broken: what a node said before its restart is believed again,
        or a node whose clock was set back is ignored for ever."""
        theirs = seal("n2")
        before, after = seal("n1", began=100), seal("n1", began=200)
        self.assertEqual(theirs.open(before.close(b"1"), 0.0), b"1")
        late = before.close(b"2")
        self.assertEqual(theirs.open(after.close(b"3"), 1.0), b"3")
        self.assertIsNone(theirs.open(late, 2.0))
        set_back = seal("n1", began=50)
        self.assertIsNone(theirs.open(set_back.close(b"4"), SILENCE))
        self.assertEqual(theirs.open(set_back.close(b"5"), SILENCE + 1.1), b"5")

    def test_a_new_key(self) -> None:
        """Broken: members lose each other while the key is replaced."""
        first, second = seal("n1"), seal("n2")
        for mine, theirs in (((OLD,), (OLD, NEW)), ((OLD, NEW), (NEW, OLD)), ((NEW, OLD), (NEW,))):
            first.use(mine)
            second.use(theirs)
            self.assertEqual(second.open(first.close(b"x"), 0.0), b"x")
            self.assertEqual(first.open(second.close(b"y"), 0.0), b"y")
