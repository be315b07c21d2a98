"""Generated gossip messages from unknown senders and from members that have proved their addresses."""

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip import MAX_DATAGRAM, Status
from nebula.gossip.messages import Datagram, encode
from tests.gossip.test_hostile import PEER, STRANGER, acquaint, make_node, messages

TIER = "full"


class Strangers(SynchronousTestCase):
    """Senders that have not proved their address."""

    @settings(max_examples=300, deadline=None)
    @given(st.lists(st.one_of(messages.map(encode), st.binary(max_size=200)), max_size=12))
    def test_nothing_is_believed_or_amplified(self, datagrams: list[bytes]) -> None:
        """If this fails, spoofed datagrams change the table, or turn this node into an amplifier."""
        node = make_node()
        node.tick(0.1)
        node.outgoing()
        for data in datagrams:
            node.receive(data, STRANGER, 0.1)
            out = node.outgoing()
            self.assertLessEqual(sum(len(answer) for answer, _ in out), len(data))
            self.assertTrue(all(to == STRANGER for _, to in out))
        self.assertEqual(set(node.members()), {"n1"})
        self.assertEqual(node.events(), [])


class Proved(SynchronousTestCase):
    """Members that misbehave: they may change hints, and nothing else."""

    @settings(max_examples=200, deadline=None)
    @given(st.lists(messages, max_size=12))
    def test_bounded_and_silent(self, hostile: list[Datagram]) -> None:
        """If this fails, a member's datagrams raise, or make this node believe itself dead or send without end."""
        node = make_node()
        cookie = acquaint(node, PEER, "n2").cookie
        for i, message in enumerate(hostile):
            node.receive(encode(replace(message, echo=cookie, cluster="c")), PEER, i * 0.1)
            node.tick(i * 0.1)
            out = node.outgoing()
            self.assertLessEqual(max((len(data) for data, _ in out), default=0), MAX_DATAGRAM)
            self.assertLess(len(out), 60)
            self.assertEqual(node.members()["n1"].status, Status.ALIVE)
