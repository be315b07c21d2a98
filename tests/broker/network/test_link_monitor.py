"""Three nodes whose `Peers` are connected in memory: cut links, relays, and the admission of messages."""

import json
from itertools import permutations
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.broker.calls.transport_calls import get_applied_offset, relay_call
from nebula.broker.network.call_order import ProcessStamp
from nebula.broker.network.calls import NodeStatus, exchange_statuses
from nebula.broker.network.link_monitor import BULK_PROOFS, CONTROL_PROOFS, MAX_STATUS_AGE, LinkMonitor
from nebula.broker.network.peer_frames import LENGTH
from nebula.broker.network.peers import PeerProtocol, Peers, RaftServer
from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.security.trust.stage import SecurityStage
from nebula.levels import NEWEST
from nebula.model import Voter
from nebula.raft import messages as m
from tests.broker.network.test_peers import ManyTimersReactor
from tests.broker.network.test_secured_links import hello

TIER = "quick"

NAMES = "n1", "n2", "n3"


class Node:
    def __init__(self, name, clock):
        self.name, self.steps, self.hello = name, [], {**hello(name), "run": name, "level": NEWEST}
        self.peers = Peers(
            clock,
            lambda: self.hello,
            name,
            lambda *_: None,
            seconds=clock.seconds,
            is_member=lambda _name: True,
            on_met=lambda _hello: None,
            on_dead=lambda _name: None,
        )
        self.monitor = LinkMonitor(
            self.peers, lambda: NodeStatus(name, [], 0, True, self.monitor.unanswered, [], [], "", False)
        )
        self.monitor.serve_peers()
        get_applied_offset.serve(self.peers.peer_calls, lambda: int(name[1]))


class LinkTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.wires = ManyTimersReactor(), []
        self.nodes = self.n1, self.n2, self.n3 = [Node(name, self.clock) for name in NAMES]
        self.loses = lambda _ends, _data: False
        for caller, other in permutations(self.nodes, 2):
            caller.peers.know(other.name, "127.0.0.1", 1)
            server = RaftServer(other.peers, lambda *step, steps=other.steps: steps.append(step))
            for link in caller.peers.channels(other.name):
                pair = link.buildProtocol(None), server.buildProtocol(None)
                for source, target in permutations(pair):
                    source.makeConnection(StringTransport())
                    self.wires.append(({caller.name, other.name, link.channel}, source.transport, target))
        self.deliver()
        self.rounds(1)

    def deliver(self):
        while busy := [wire for wire in self.wires if wire[1].value()]:
            for ends, transport, target in busy:
                data = transport.value()
                transport.clear()
                if not self.loses(ends, data):
                    target.dataReceived(data)

    def rounds(self, count):
        for _ in range(count):
            self.clock.advance(1)
            for node in self.nodes:
                node.monitor.tick(name for name in NAMES if name != node.name)
            self.deliver()
        return self.n1.monitor.cut

    def cut(self, *words):
        self.loses = lambda ends, _data: ends >= set(words)

    def ask(self, *call):
        response = self.n1.peers.peer_calls.ask("n2", *call)
        self.deliver()
        return response

    def test_calls_go_around_a_cut_link(self):
        """If this failed, one cut link would stop all calls between two running nodes."""
        self.cut("n1", "n2")
        lost = self.ask(get_applied_offset)
        self.assertEqual((self.rounds(1 + CONTROL_PROOFS), self.n1.monitor.overdue), ([], ["n2"]))
        self.assertEqual(self.rounds(1), ["n2"])
        self.failureResultOf(lost, PeerGone)
        self.assertEqual(
            (self.successResultOf(self.ask(get_applied_offset)), self.n1.monitor.can_call("n2")), (2, True)
        )
        self.assertFalse(self.n1.monitor.passes_small_packets("n2"))
        self.cut("nothing")
        self.assertEqual((self.rounds(2), self.n1.peers.relays, self.n1.monitor.overdue), ([], {}, []))

    def test_a_node_that_is_down_cuts_no_link(self):
        """If this failed, a dead node would count as running, with its last status."""
        self.cut("n2")
        for age in range(1, 6):
            self.assertEqual((self.rounds(1), "n2" in self.n1.monitor.statuses), ([], age <= MAX_STATUS_AGE))
        self.assertEqual([self.n1.monitor.can_call(name) for name in ("n2", "n3")], [False, True])

    def test_a_cut_link_must_pass_a_large_probe(self):
        """If this failed, a link with a wrong MTU would seem repaired."""
        self.cut("n1", "n2", "bulk")
        self.assertEqual([self.rounds(1 + BULK_PROOFS), self.rounds(1)], [[], ["n2"]])
        self.loses = lambda _ends, data: len(data) > 9000
        self.assertEqual((self.rounds(2), self.n1.monitor.loses_large_packets("n1", "n2")), (["n2"], True))

    def test_a_blocked_link_is_redialled_once(self):
        """If this failed, a wrong MTU would be named only after TCP's timeout, or a busy link would lose its queue."""
        control, bulk = (link.protocol_now.transport for link in self.n1.peers.channels("n2"))
        control.abortConnection, bulk.abortConnection = Mock(), Mock()
        for words, aborts in (("n2",), 0), (("n1", "n2", "bulk"), 0), (("n1", "n2"), 1), (("n1", "n2"), 2):
            self.cut(*words)
            self.rounds(3 + BULK_PROOFS)
            self.assertEqual((control.abortConnection.call_count, bulk.abortConnection.call_count), (0, aborts), words)
            self.cut("nothing")
            self.assertEqual(self.rounds(2), [])

    def test_a_call_without_a_number_is_not_relayed(self):
        """If this failed, a relayed call could be executed after its retry."""
        self.assertIn(
            "no number", str(self.failureResultOf(self.ask(relay_call, "n3", get_applied_offset.name, None)).value)
        )

    def test_a_late_status_is_ignored(self):
        """If this failed, a node that has recovered would seem unfit again."""
        late = self.n2.monitor.statuses["n1"]._replace(unfit=["disk"])
        for run, unfit in (("n1", []), ("another process", ["disk"])):
            self.successResultOf(self.ask(exchange_statuses, late, ProcessStamp(run, 1)))
            self.assertEqual(self.n2.monitor.statuses["n1"].unfit, unfit)

    def test_messages_reach_only_their_voter(self):
        """If this failed, a node with a new disk would count as the voter that it has replaced."""
        peers = self.n1.peers
        for group, disk in enumerate(("i", "old", "i")):
            voter = Voter("n2", disk)
            self.assertEqual([peers.connected(voter), peers.outbound(voter, True) is not None], [disk == "i"] * 2)
            peers.send(voter, group, m.TimeoutNow(1))
        peers.flush()
        self.deliver()
        self.assertEqual(self.n2.steps, [(Voter("n1", "i"), group, m.TimeoutNow(1)) for group in (0, 2)])

    def test_heartbeats_count_and_responses_do_not(self):
        """If this failed, a node that can only respond would keep its leaderships."""
        self.clock.advance(2)
        self.successResultOf(self.ask(get_applied_offset))
        self.n3.peers.beat()
        self.deliver()
        self.assertEqual([self.n1.peers.silence(name) for name in ("n2", "n3", "n4")], [2, 0, None])

    def test_which_peers_are_accepted(self):
        """If this failed, a node of another cluster, or of a release that is too old, would take part."""
        self.n1.hello["finalized"] = NEWEST
        for changes, expected in (
            ({}, True),
            ({"cluster": ""}, True),
            ({"cluster": "other"}, False),
            ({"level": NEWEST - 1}, False),
            ({"finalized": NEWEST + 1}, False),
        ):
            self.assertEqual(self.n1.peers.accepts({**self.n2.hello, **changes}, None), expected, changes)

    def test_a_state_that_only_a_response_has_carried(self):
        """If this failed, a peer would for ever believe that a disk is full which was full for a moment."""
        self.n1.hello["opening"] = True
        for is_full, sender in ((False, self.n2), (True, self.n1), (False, self.n2)):
            self.n2.hello["full"] = is_full
            sender.peers.greet_again()
            self.deliver()
            self.assertEqual(self.n1.peers.hellos()["n2"]["full"], is_full)

    def test_plaintext_proves_no_secret(self):
        """If this failed, a cluster would be reported as secured, or stay open, without TLS."""
        self.n2.hello["secured"] = SecurityStage.CLOSED
        self.n2.peers.greet_again()
        self.deliver()
        peers = self.n1.peers
        self.assertEqual(
            (peers.hellos()["n2"]["secured"], peers.stage_of("n2")), (SecurityStage.CLOSED, SecurityStage.OPEN)
        )
        for stage in SecurityStage:
            peers.trust = SimpleNamespace(stage=stage)
            peers.recheck_trust()
            self.assertEqual({each.transport.disconnecting for each in peers.accepted}, {stage is SecurityStage.CLOSED})

    def test_nothing_is_served_before_the_hello(self):
        """If this failed, an unknown peer could make calls, or get the secret in plaintext."""
        self.patch(PeerProtocol, "warnings", LimitedWarnings())
        for frame in (
            b"Q" + json.dumps({"id": 1, "method": get_applied_offset.name, "params": None}).encode(),
            b'J{"id": "", "secret": "", "node": "n4"}',
            b"R",
        ):
            protocol = RaftServer(self.n1.peers, Mock()).buildProtocol(None)
            protocol.makeConnection(StringTransport())
            protocol.dataReceived(LENGTH.pack(len(frame)) + frame)
            self.assertEqual((protocol.transport.value(), protocol.transport.disconnecting), (b"", True))

    def test_a_lost_connection_fails_its_calls(self):
        """If this failed, callers would wait for a timeout after a node has exited."""
        response = self.n1.peers.peer_calls.ask("n2", get_applied_offset)
        self.n1.peers.channels("n2")[0].protocol_now.connectionLost()
        self.failureResultOf(response, PeerGone)
        self.assertEqual(list(self.n1.peers.hellos()), ["n3"])

    def test_one_silent_channel_is_overdue(self):
        """If this failed, a node would be safe to stop while records cannot pass between the others."""
        self.cut("n1", "n2", "bulk")
        self.rounds(2)
        self.assertEqual((self.n1.monitor.overdue, self.n1.monitor.unanswered), (["n2"], ["n2"]))

    def test_a_node_that_dies_behind_a_cut_link(self):
        """If this failed, a dead node would count as running."""
        self.cut("n1", "n2")
        self.assertEqual(self.rounds(2 + CONTROL_PROOFS), ["n2"])
        self.cut("n2")
        self.assertEqual((self.rounds(1 + MAX_STATUS_AGE), self.n1.peers.relays), ([], {}))
