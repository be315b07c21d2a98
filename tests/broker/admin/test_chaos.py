"""Nodes of a demo that are broken on purpose: orders go through a real socket, to processes that are made up."""

import shutil
import tempfile
import time
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.chaos import MAX_FAULT_S, Chaos
from nebula.broker.admin.injected_faults import (
    SLOW_S,
    InjectedFault,
    InjectedFaults,
    active_faults,
    write_faults,
)
from nebula.broker.admin.tables import BadRequest
from nebula.testing.breaking import Breaker
from nebula.testing.processes import ProcessCluster

TIER = "quick"


class ChaosTests(SynchronousTestCase):
    """One node, n1, that runs."""

    def setUp(self) -> None:
        self.directory = tempfile.mkdtemp(prefix="nebula-")
        self.addCleanup(shutil.rmtree, self.directory)
        self.signals: list[Any] = []
        self.settings: dict[str, str] = {}
        self.code: int | None = None
        process = SimpleNamespace(poll=lambda: self.code, pid=7, send_signal=lambda how: self.signals.append(how.name))
        cluster = SimpleNamespace(
            directory=self.directory,
            processes={"n1": process},
            spawn=self.signals.append,
            add_settings=self.settings.update,
        )
        breaker = Breaker(cast(ProcessCluster, cluster))
        breaker.__enter__()
        self.addCleanup(breaker.__exit__, None, None, None)
        self.path = self.settings["CHAOS"]
        self.chaos = Chaos(lambda: self.path, lambda call, *args: succeed(call(*args)))

    def act(self, do: str, node: str = "n1", **overrides: Any) -> Deferred[Any]:
        body = {"node": node, "do": do, **overrides}
        return Deferred.fromCoroutine(self.chaos.act(body, ["n1", "n2"], "preview" not in overrides))

    def test_deeds(self) -> None:
        """If this fails, the demo's nodes cannot be killed and brought back from the console."""
        self.successResultOf(self.act("kill", preview=True))
        self.assertEqual(self.signals, [])
        result = self.successResultOf(self.act("freeze"))
        self.assertEqual((result.text, result.command), ("n1 is frozen.", "kill -STOP 7"))
        for action in ("thaw", "freeze", "start", "kill"):
            result = self.successResultOf(self.act(action))
        self.code = -9
        self.successResultOf(self.act("start"))
        self.assertEqual(self.signals, ["SIGSTOP", "SIGCONT", "SIGSTOP", "SIGCONT", "SIGKILL", "n1"])

    def test_faults_that_expire(self) -> None:
        """If this fails, a link that was cut for a minute stays cut indefinitely,
        or the button that heals everything forgets something."""
        for action, extra in (
            ("cut", {"other": "n2"}),
            ("slow", {}),
            ("slow", {"seconds": 5}),
            ("fill", {"preview": True}),
        ):
            self.successResultOf(self.act(action, **extra))
        status = self.chaos.status()
        self.assertEqual([row["text"].partition(" ")[0] for row in status["mishaps"]], ["n1", "each"])
        self.assertLess(status["mishaps"][1]["until"], time.time() + 6)
        write_faults(self.path, [fault._replace(until=time.time() - 1) for fault in active_faults(self.path)])
        self.assertEqual(self.chaos.status()["mishaps"], [])
        self.successResultOf(self.act("cut"))
        self.code = -9
        self.successResultOf(self.act("heal"))
        self.assertEqual((self.chaos.status()["mishaps"], self.signals), ([], ["n1"]))

    def test_a_node_applies_only_its_own_faults(self) -> None:
        """If this failed, a fault would hit another node, end with a preview of healing, or outlast the healing."""
        node = Mock(breaker=self.path, identity=Mock(node="n1"), peers=Mock(addresses=["n2"], apart=frozenset()))
        node.peers.part = lambda apart: setattr(node.peers, "apart", apart)
        node.gossip.cluster.members = lambda: {"n2": Mock(member=Mock(host="127.0.0.1", port=2))}
        node.data.space.full = False
        faults = InjectedFaults(node)
        for action, extra, expected in (
            ("fill", {"node": "n2"}, (set(), 0, False)),
            ("slow", {"seconds": MAX_FAULT_S}, (set(), SLOW_S, False)),
            ("cut", {"node": "n2"}, ({"n2"}, SLOW_S, False)),
            ("heal", {"preview": True}, ({"n2"}, SLOW_S, False)),
            ("reconnect", {"node": "n2"}, (set(), SLOW_S, False)),
            ("cut", {"node": "n2"}, ({"n2"}, SLOW_S, False)),
            ("fill", {}, ({"n2"}, SLOW_S, True)),
            ("heal", {}, (set(), 0, False)),
        ):
            self.successResultOf(self.act(action, **extra))
            faults.apply_faults()
            self.assertEqual((node.peers.apart, node.data.log_syncs.slower_s, node.data.space.shut), expected, action)
        node.data.space.ran_out.assert_called_once()
        self.failureResultOf(self.act("slow", seconds=MAX_FAULT_S + 1), BadRequest)
        self.failureResultOf(self.act("cut", other="n9"), BadRequest)
        self.path = ""
        self.assertEqual(self.failureResultOf(self.act("heal"), BadRequest).value.status, 403)

    def test_links_are_cut_in_both_directions(self) -> None:
        """If this failed, only one direction of a link would be cut."""
        link, around = InjectedFault("cut", "n1", "n2", 0), InjectedFault("cut", "n1", "", 0)
        self.assertEqual(
            [link.unreachable_from(node_name, ["n1", "n2", "n3"]) for node_name in ("n2", "n3")], [{"n1"}, set()]
        )
        self.assertEqual(
            [around.unreachable_from(node_name, ["n2", "n3"]) for node_name in ("n1", "n3")], [{"n2", "n3"}, {"n1"}]
        )

    def test_refused(self) -> None:
        """If this fails, a second click kills what is dead, or a node that is no demo's can be broken."""
        for action, node in (("start", "n1"), ("kill", "n9"), ("burn", "n1"), ("cut", "n9")):
            self.failureResultOf(self.act(action, node), BadRequest)
        self.failureResultOf(self.act("slow", seconds=0), BadRequest)
        self.path += "x"
        self.failureResultOf(self.act("kill"), BadRequest)
        self.path = ""
        self.failureResultOf(self.act("kill"), BadRequest)
        self.assertEqual(self.signals, [])
