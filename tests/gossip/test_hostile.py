"""Datagrams from anybody: nothing raises, nothing grows, nothing is believed, nobody is flooded (scenario 78)."""

import random
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip import MAX_DATAGRAM, GossipCluster, Member, Status, cluster
from nebula.gossip.member import MAX_NUMBER, Claim, Scalar, check_member, encode_meta
from nebula.gossip.messages import PADDED_PING_BYTES, Datagram, DatagramKind, decode, encode
from nebula.model import DecodeError
from nebula.ports import HostPort
from tests.support.strategies import CHARACTERS
from tests.support.tiers import in_tier

TIER = "quick"

STRANGER = ("203.0.113.9", 53)
PEER = ("10.0.0.1", 2)

words = st.text(st.characters(codec="ascii", categories=("L", "N", "P")), min_size=1, max_size=30)
scalars: st.SearchStrategy[Scalar] = st.one_of(
    st.none(), st.booleans(), st.integers(-999, 999), st.text(CHARACTERS, max_size=4)
)
members = st.builds(
    Member, words, words, st.sampled_from(["10.0.0.1", "0.0.0.0", "", "host.example"]), st.integers(1, 65535), words,
    st.dictionaries(st.text(CHARACTERS, max_size=4), scalars, max_size=3),
)  # fmt: skip
claims = st.builds(Claim, members, st.sampled_from(list(Status)), st.integers(0, MAX_NUMBER), words)
numbers = st.integers(0, 2**64 - 1)
messages = st.builds(
    Datagram,
    kind=st.sampled_from(list(DatagramKind)),
    cluster=st.sampled_from(["", "c", "other"]),
    sender=st.sampled_from(["n1", "n2", "n3", "x"]),
    echo=numbers,
    cookie=numbers,
    nonce=numbers,
    target=st.sampled_from(["", "n1", "n2", "x"]),
    proved=st.booleans(),
    claims=st.lists(claims, max_size=4).map(tuple),
)


def make_node() -> GossipCluster:
    return GossipCluster(Member("n1", "i1", "10.0.0.1", 1, "1"), "c", [PEER], random.Random(1), 0.0, generation=10)


def acquaint(node: GossipCluster, address: HostPort, name: str) -> Datagram:
    """Ping `node` as `name`, and return its response. The response has the cookie that proves `address` from now on."""
    node.outgoing()
    ping = encode(Datagram(kind=DatagramKind.PING, cluster="c", sender=name, cookie=7)).ljust(PADDED_PING_BYTES, b"\0")
    node.receive(ping, address, 0.0)
    ((answer, to),) = node.outgoing()
    assert to == address
    return decode(answer)


class Codec(SynchronousTestCase):
    """Datagrams as bytes."""

    @in_tier("gate")
    @given(messages)
    def test_round_trip(self, message: Datagram) -> None:
        """If this fails, a message is not what it was after the wire."""
        self.assertEqual(decode(encode(message)), message)

    @in_tier("gate")
    @given(st.binary(max_size=MAX_DATAGRAM + 9), messages, st.integers(0, 400), st.integers(1, 255))
    def test_decode_raises_one_thing(self, junk: bytes, message: Datagram, at: int, change: int) -> None:
        """If this fails, bytes from outside raise something that nobody catches."""
        data = bytearray(encode(message))
        data[at % len(data)] ^= change
        for hostile in (junk, b"NBG\x01" + junk, bytes(data), bytes(data[:at])):
            try:
                decode(hostile)
            except DecodeError:
                pass

    def test_largest_fit(self) -> None:
        """If this fails, a ping with the longest claims about both sides does not fit a datagram and is never sent."""
        big = Member("n" * 64, "i" * 64, "h" * 128, 65535, "v" * 32, {"m": "x" * 192})
        check_member(big)
        self.assertEqual(len(encode_meta(big.meta)), 200)
        claim = Claim(big, Status.SUSPECT, MAX_NUMBER, "b" * 64)
        message = Datagram(
            kind=DatagramKind.PING, cluster="c" * 64, sender="s" * 64, target="t" * 64, claims=(claim, claim)
        )
        self.assertLessEqual(len(encode(message)), MAX_DATAGRAM)

    def test_longest_answer_without_claims(self) -> None:
        """If this fails, a stranger's padded ping is shorter than the shortest answer to it: it can never join."""
        answer = Datagram(kind=DatagramKind.ACK, cluster="c" * 64, sender="s" * 64)
        self.assertLessEqual(len(encode(answer)), PADDED_PING_BYTES)

    def test_refused_members(self) -> None:
        """If this fails, names that break logs, or ports that break sockets, get into the table."""
        good = Member("n", "i", "h", 1)
        bad = [replace(good, name=name) for name in ("", "a\nb", "x" * 65)]
        bad += [replace(good, port=port) for port in (0, 65536)]
        for member in (*bad, replace(good, host="a b")):
            self.assertRaises(ValueError, check_member, member)


class Strangers(SynchronousTestCase):
    """Senders that have not proved their address."""

    def test_short_question_no_answer(self) -> None:
        """If this fails, a question shorter than its response is answered."""
        node = make_node()
        question = encode(Datagram(kind=DatagramKind.PING, cluster="", sender="x"))
        node.receive(question, STRANGER, 0.0)
        self.assertEqual(node.outgoing(), [])
        node.receive(question.ljust(PADDED_PING_BYTES, b"\0"), STRANGER, 0.0)
        self.assertEqual(len(node.outgoing()), 1)

    def test_an_unknown_sender_does_not_learn_the_cluster(self) -> None:
        """If this failed, one datagram would get the name that all others must carry,
        also from behind a false address."""
        node = make_node()
        question = Datagram(kind=DatagramKind.PING, cluster="", sender="x", cookie=7)
        node.receive(encode(question).ljust(PADDED_PING_BYTES, b"\0"), STRANGER, 0.0)
        ((first, _),) = node.outgoing()
        self.assertEqual((decode(first).cluster, decode(first).proved), ("", False))
        node.receive(
            encode(replace(question, echo=decode(first).cookie)).ljust(PADDED_PING_BYTES, b"\0"), STRANGER, 0.0
        )
        self.assertEqual(decode(node.outgoing()[0][0]).cluster, "c")

    def test_cookie_is_of_one_address(self) -> None:
        """If this fails, a cookie got at one address proves another: a spoofed source is believed after all."""
        node = make_node()
        answer = acquaint(node, PEER, "n2")
        claim = Claim(Member("n2", "i2", *PEER), Status.ALIVE, 1)
        message = Datagram(kind=DatagramKind.GOSSIP, cluster="c", sender="n2", echo=answer.cookie, claims=(claim,))
        node.receive(encode(message), STRANGER, 0.0)
        self.assertEqual(set(node.members()), {"n1"})
        node.receive(encode(message), PEER, 0.0)
        self.assertEqual(set(node.members()), {"n1", "n2"})

    def test_an_unsolicited_response(self) -> None:
        """If this fails, a response to no question counts, if its nonce is guessed."""
        node = make_node()
        node.tick(0.1)
        claim = Claim(Member("n2", "i2", *PEER), Status.ALIVE, 1)
        node.receive(
            encode(Datagram(kind=DatagramKind.ACK, cluster="c", sender="n2", nonce=1, claims=(claim,))), PEER, 0.1
        )
        self.assertEqual(set(node.members()), {"n1"})


class Proved(SynchronousTestCase):
    """Members that misbehave: they may change hints, and nothing else."""

    def test_false_death_is_refuted(self) -> None:
        """If this fails, a claim that this node is dead stands."""
        for status in (Status.SUSPECT, Status.DEAD, Status.LEFT):
            node = make_node()
            cookie = acquaint(node, PEER, "n2").cookie
            own_member = node.members()["n1"]
            claim = Claim(own_member.member, status, own_member.number + 3)
            ping = Datagram(kind=DatagramKind.PING, cluster="c", sender="n2", echo=cookie, cookie=7, claims=(claim,))
            node.receive(encode(ping), PEER, 0.0)
            (answer, _), *_ = node.outgoing()
            said = next(c for c in decode(answer).claims if c.member.name == "n1")
            self.assertEqual((said.status, said.number), (Status.ALIVE, own_member.number + 4))

    def test_replay_changes_nothing(self) -> None:
        """If this fails, an old claim, sent again, overrides the newer one."""
        node = make_node()
        cookie = acquaint(node, PEER, "n2").cookie
        history = [(Status.ALIVE, 5), (Status.LEFT, 5), (Status.ALIVE, 6), (Status.LEFT, 5), (Status.DEAD, 5)]
        for status, number in history:
            claim = Claim(Member("n2", "i2", *PEER), status, number)
            message = Datagram(kind=DatagramKind.GOSSIP, cluster="c", sender="n2", echo=cookie, claims=(claim,))
            node.receive(encode(message), PEER, 0.0)
        self.assertEqual(node.members()["n2"].status, Status.ALIVE)
        self.assertEqual(node.events(), [("n2", "alive"), ("n2", "left"), ("n2", "alive")])

    def test_pulls_are_rationed(self) -> None:
        """If this fails, a member that asks for the full state in a loop gets it as often."""
        node = make_node()
        cookie = acquaint(node, PEER, "n2").cookie
        pull = encode(Datagram(kind=DatagramKind.PULL, cluster="c", sender="n2", echo=cookie, cookie=7))
        for _ in range(100):
            node.receive(pull, PEER, 0.0)
        self.assertEqual(len(node.outgoing()), node.settings.pulls_per_second)

    def test_undrained_is_bounded(self) -> None:
        """If this fails, a caller that does not fetch lets the queue grow with every datagram."""
        node = make_node()
        ping = encode(Datagram(kind=DatagramKind.PING, cluster="c", sender="n2")).ljust(PADDED_PING_BYTES, b"\0")
        self.patch(cluster, "MAX_OUTGOING", 40)
        for _ in range(50):
            node.receive(ping, STRANGER, 0.0)
        self.assertEqual(len(node.outgoing()), 40)

    def deliver(self, node, kind, *claims, **changes):
        """Deliver a datagram of n2, which has proved its address, and return the members' statuses."""
        message = Datagram(kind=kind, cluster="c", sender="n2", echo=acquaint(node, PEER, "n2").cookie, claims=claims)
        node.receive(encode(replace(message, **changes)), PEER, 0.0)
        return {name: member.status for name, member in node.members().items()}

    def test_whose_claims_are_believed(self):
        """If this failed, a node outside the cluster could change the list of members."""
        both = [Claim(Member(name, "i", *PEER), Status.ALIVE, 1) for name in ("n2", "n3")]
        for changes, expected in (
            ({}, "n1 n2 n3"),
            ({"cluster": ""}, "n1 n2"),
            ({"cluster": "cc"}, "n1"),
            ({"echo": 2}, "n1"),
            ({"sender": "n1"}, "n1"),
            ({"target": "n9"}, "n1"),
        ):
            self.assertEqual(
                " ".join(self.deliver(make_node(), DatagramKind.PING, *both, **changes)), expected, changes
            )

    def test_a_new_node_listens_to_one_cluster(self):
        """If this failed, a node without a cluster would merge the members of two."""
        node = GossipCluster(Member("n1", "i1", "127.0.0.1", 1), "", [], random.Random(1), 0.0)
        for name in ("c", "other"):
            self.deliver(node, DatagramKind.GOSSIP, Claim(Member(name, "i", *PEER), Status.ALIVE, 1), cluster=name)
        self.assertEqual(list(node.members()), ["n1", "c"])
        node.set_cluster("other")
        self.assertEqual(list(node.members()), ["n1"])

    def test_a_death_in_a_pulled_state_is_a_suspicion(self):
        """If this failed, the end of a network partition would declare running members dead."""
        alive = Claim(Member("n3", "i", *PEER), Status.ALIVE, 1)
        dead = replace(alive, status=Status.DEAD)
        self.assertNotIn("n3", self.deliver(make_node(), DatagramKind.STATE, dead))
        for kind, expected in ((DatagramKind.STATE, "suspect"), (DatagramKind.GOSSIP, "dead")):
            self.assertEqual(self.deliver(make_node(), kind, alive, dead)["n3"], expected)

    def test_which_claims_are_refuted(self):
        """If this failed, a wrong claim about this node would stand, or a correct one would be refuted indefinitely."""
        for status, number, port, expected in (
            (Status.ALIVE, 10, 1, 10),
            (Status.ALIVE, 10, 2, 11),
            (Status.SUSPECT, 10, 1, 11),
            (Status.DEAD, 9, 1, 10),
            (Status.DEAD, MAX_NUMBER, 1, 10),
        ):
            node = make_node()
            self.deliver(
                node, DatagramKind.GOSSIP, Claim(replace(node.members()["n1"].member, port=port), status, number)
            )
            self.assertEqual(node.members()["n1"].number, expected)

    def test_only_the_probed_member_acknowledges(self):
        """If this failed, a dead member would stay alive when another node takes its address."""
        for sender, moves, expected in (("n2", False, "alive"), ("n9", False, "suspect"), ("n9", True, "alive")):
            node, member = make_node(), Member("n2", "i", *PEER)
            self.deliver(node, DatagramKind.GOSSIP, Claim(member, Status.ALIVE, 1))
            node.tick(0.0)
            (ping,) = [
                datagram for data, _to in node.outgoing() if (datagram := decode(data)).kind is DatagramKind.PING
            ]
            self.deliver(node, DatagramKind.ACK, nonce=ping.nonce, sender=sender, proved=True)
            if moves:
                self.deliver(node, DatagramKind.GOSSIP, Claim(replace(member, port=3), Status.ALIVE, 2))
            node.tick(0.5)
            self.assertEqual(node.members()["n2"].status, expected)
