"""The checks before the cluster secret is rotated."""

import os
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.security.cluster_secret.rotation import EXPULSION_GRACE_S, Rotation, RotationOrder
from nebula.broker.security.trust.secret import Secret, generate_next_secret, read_secrets, write_secrets
from nebula.model import NebulaError
from tests.support.simulator.calls import calls_through

TIER = "quick"

OLD = Secret(b"0123456789abcdef" * 4)


class RotationOrderTests(SynchronousTestCase):
    """n1 of three nodes, which is given the order."""

    def setUp(self) -> None:
        self.directory = os.path.abspath(self.mktemp())
        os.mkdir(self.directory)
        self.path = os.path.join(self.directory, "secret")
        write_secrets(self.path, [OLD])
        self.obstacles = {"n2": "", "n3": ""}
        self.up = {"n2", "n3"}
        self.notified: list[tuple[str, str]] = []
        self.clock = Clock()
        self.calls = calls_through(self.ask, clock=self.clock)
        self.rotation = Rotation(
            "n1",
            self.path,
            self.directory,
            lambda: read_secrets(self.path),
            lambda: None,
            lambda: ["n2", "n3"],
            self.calls,
        )
        self.stops: list[float] = []
        self.replacing = RotationOrder(
            "n1",
            self.rotation,
            self.calls,
            self.up.__contains__,
            self.clock,
            lambda: self.stops.append(self.clock.seconds()),
        )

    def ask(self, node: str, call: str, _what: Any) -> Deferred[Any]:
        """Another node answers, if it is up."""
        self.notified.append((node, call))
        if node not in self.up:
            return fail(NebulaError(f"{node} is away"))
        return succeed(self.obstacles[node] if call == "secrets_writable" else 0)

    def order(self, *expelled: str) -> Deferred[None]:
        """A person orders it."""
        return Deferred.fromCoroutine(self.replacing.run(generate_next_secret([0]), ["n2", "n3"], expelled))

    def test_files_that_cannot_be_written(self) -> None:
        """If this failed, some nodes would have the new secret, and one whose file is read-only could never follow."""
        self.obstacles["n3"] = "n3 cannot write /etc/secret: Read-only file system"
        self.assertIn("n3 cannot write", str(self.failureResultOf(self.order(), ConfigRefused).value))
        self.obstacles["n3"] = ""
        os.mkdir(f"{self.path}.new")  # there its next version would be written
        self.assertIn("n1 cannot write", str(self.failureResultOf(self.order(), ConfigRefused).value))
        self.assertEqual(read_secrets(self.path), (OLD,))

    def test_the_node_itself_is_expelled(self) -> None:
        """If this failed, a node that is ordered twice to leave would fail during its shutdown,
        and hand nothing over."""
        self.replacing.serve_peers()
        for _ in range(2):
            self.calls.answer("expelled", None)
            self.clock.advance(1)
        self.assertEqual(len(self.stops), 1)

    def test_the_peers_that_are_notified(self) -> None:
        """If this failed, an expelled node could not hand over what it leads, or would hold the others up for long."""
        self.failureResultOf(self.order("n2", "n3"), ConfigRefused)  # n1 alone could decide nothing
        self.notified.clear()
        ordered = self.order("n3")
        self.assertEqual(self.notified, [("n2", "secrets_writable"), ("n3", "expelled")])
        self.assertNoResult(ordered)
        self.clock.pump([0.1] * round(EXPULSION_GRACE_S / 0.1 + 1))
        self.successResultOf(ordered)
        self.assertIn(("n2", "rotate"), self.notified)
        self.assertNotIn(("n3", "rotate"), self.notified)
        self.assertEqual(len(read_secrets(self.path)), 2)

    def test_ordered_again(self) -> None:
        """If this failed, an operator who orders a second secret during an expulsion would be locked out, because a
        third secret would count."""
        self.up.clear()
        self.successResultOf(self.order("n3"))
        second = generate_next_secret([1])
        self.successResultOf(Deferred.fromCoroutine(self.replacing.run(second, ["n2", "n3"], ())))
        self.assertEqual((self.rotation.new, self.rotation.expelled), (second, {"n3"}))
