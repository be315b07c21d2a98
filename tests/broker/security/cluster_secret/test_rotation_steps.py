"""The steps of one node in a secret rotation, given what the others report."""

from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.security.cluster_secret.calls import rotate_secret
from nebula.broker.security.cluster_secret.rotation import ROTATION, Rotation, RotationOrder, RotationStep
from nebula.broker.security.trust.secret import Secret, read_secrets, write_secrets
from nebula.model import NebulaError
from tests.support.simulator.calls import calls_through

TIER = "quick"

OLD, NEW, NEWER = (Secret(b"%d-" % number + b"0123456789abcdef" * 4) for number in (8, 9, 10))
NONE, ACCEPTS, USES, DONE = RotationStep


class RotationStepTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.path, self.others, self.sent = str(self.folder / "secret"), ["n2", "n3"], []
        write_secrets(self.path, [OLD])
        self.start()

    def start(self):
        self.reload()
        self.calls = calls_through(self.send)
        self.rotation = Rotation(
            "n1", self.path, str(self.folder), lambda: self.secrets, self.reload, lambda: self.others, self.calls
        )
        self.rotation.serve_peers()

    def reload(self):
        self.secrets = read_secrets(self.path)

    def send(self, name, _call, params):
        self.sent.append((name, params, response := Deferred()))
        return response

    def receive_step(self, name, step, secret=NEW, expelled=()):
        return self.successResultOf(self.calls.answer(rotate_secret.name, [name, secret.reveal(), expelled, step]))

    def test_each_step_waits_for_all_nodes(self):
        """If this failed, a node would use a secret that a peer lacks, or forget one that a peer still uses."""
        for name, step, own, secrets, waits in (
            ("n2", ACCEPTS, ACCEPTS, (OLD, NEW), "n1 n2 n3"),
            ("n3", USES, USES, (NEW, OLD), "n1 n2 n3"),
            ("n3", ACCEPTS, USES, (NEW, OLD), "n1 n2 n3"),
            ("n2", DONE, DONE, (NEW,), "n3"),
            ("n3", DONE, DONE, (NEW,), ""),
        ):
            self.assertEqual(
                (self.receive_step(name, step), self.secrets, sorted(self.rotation.waits())),
                (own, secrets, waits.split()),
            )
            self.assertEqual((self.folder / ROTATION).exists(), bool(waits))

    def test_responses_count_as_steps(self):
        """If this failed, a failed call would count as progress, or a rotation would not continue by itself."""
        self.others = ["n2"]
        self.rotation.begin(NEW)
        for _ in range(2):
            self.rotation.tick()
        self.sent.pop()[2].errback(NebulaError("n2 is down"))
        self.assertEqual((self.sent, self.rotation.waits()["n2"], self.secrets), ([], "n2 is down", (OLD, NEW)))
        self.rotation.tick()
        for step in (ACCEPTS, USES, DONE):
            _name, params, response = self.sent.pop()
            self.assertEqual(params, ("n1", NEW.reveal(), [], step))
            response.callback(step)
        self.assertEqual((self.secrets, self.rotation.new), ((NEW,), None))

    def test_unknown_members_block(self):
        """If this failed, a node that has just started would finish the rotation alone."""
        self.others = None
        self.assertEqual(self.receive_step("n2", DONE), ACCEPTS)

    def test_an_expelled_node_after_a_restart(self):
        """If this failed, a restarted node would send the secret to an expelled one, or wait for it."""
        self.rotation.begin(NEW, ["n3"])
        self.start()
        self.rotation.tick()
        self.assertEqual([(name, params[2]) for name, params, _response in self.sent], [("n2", ["n3"])])
        self.assertEqual(self.receive_step("n2", USES, expelled=["n3"]), DONE)

    def test_an_expulsion_needs_a_new_secret(self):
        """If this failed, an expelled node would already have the cluster's next secret, or be sent it."""
        self.rotation.begin(NEW)
        self.rotation.tick()
        self.rotation.begin(NEW, ["n3"])
        self.assertEqual(self.rotation.new.number, NEW.number + 1)
        self.sent.pop()[2].callback(ACCEPTS)
        self.assertEqual([name for name, *_rest in self.sent], ["n2"])
        self.rotation.begin(NEW)
        self.assertEqual(self.rotation.expelled, {"n3"})

    def test_the_newest_secret_wins(self):
        """If this failed, progress with one secret would count for another, and nodes would lose each other."""
        self.receive_step("n2", USES)
        self.assertEqual(self.receive_step("n3", ACCEPTS, NEWER), ACCEPTS)
        self.receive_step("n2", USES)
        self.assertEqual((self.rotation.new, self.secrets[0]), (NEWER, OLD))

    def test_a_late_message_starts_nothing(self):
        """If this failed, a replaced secret would open the cluster again."""
        write_secrets(self.path, [NEW])
        self.start()
        self.assertEqual((self.receive_step("n2", USES, OLD), self.receive_step("n2", USES)), (NONE, DONE))
        self.assertEqual((self.secrets, self.rotation.new), ((NEW,), None))

    def test_manual_changes_stay(self):
        """If this failed, a node would undo what an operator writes into the file."""
        self.others = []
        self.rotation.begin(NEW)
        write_secrets(self.path, [OLD, NEWER])
        for notice in (self.reload, self.start):
            notice()
            self.rotation.tick()
            self.assertEqual((self.secrets, self.rotation.new), ((OLD, NEWER), None))

    def test_a_file_that_cannot_be_written(self):
        """If this failed, a node would report a step that a restart undoes."""
        self.receive_step("n2", ACCEPTS)
        Path(f"{self.path}.new").mkdir()
        self.assertEqual(self.receive_step("n3", ACCEPTS), ACCEPTS)
        self.assertIn("cannot write", self.rotation.waits()["n1"])
        self.assertRaises(NebulaError, self.rotation.begin, NEWER)

    def test_half_of_the_nodes_cannot_be_expelled(self):
        """If this failed, an expulsion would leave a cluster without a quorum."""
        order = RotationOrder("n1", self.rotation, self.calls, set().__contains__, Clock(), self.fail)
        self.failureResultOf(order.run(NEW, ["n2"], ["n2"]), ConfigRefused)
        self.assertEqual(self.secrets, (OLD,))

    def test_concurrent_expulsions_add_up(self):
        """If this failed, a node that one of two orders expels would get the new secret, or know it already."""
        self.rotation.begin(NEW, ["n3"])
        self.receive_step("n2", ACCEPTS, NEWER, ["n4"])
        self.assertEqual((self.rotation.expelled, self.rotation.new.number), ({"n3", "n4"}, NEWER.number + 1))

    def test_earlier_expulsions_count_against_the_quorum(self):
        """If this failed, two orders together would expel the majority."""
        self.rotation.begin(NEW, ["n3"])
        order = RotationOrder("n1", self.rotation, self.calls, set().__contains__, Clock(), self.fail)
        self.failureResultOf(order.run(NEWER, self.others, ["n2"]), ConfigRefused)

    def test_an_expulsion_ends_with_its_rotation(self):
        """If this failed, a node that has joined again would be left out of the next rotation."""
        self.receive_step("n2", DONE, expelled=["n3"])
        self.assertEqual(self.receive_step("n2", DONE, NEWER), ACCEPTS)
        self.assertIn("n3", self.rotation.waits())

    def test_a_second_rotation_keeps_all_accepted_secrets(self):
        """If this failed, a peer that already uses the first new secret would be locked out."""
        self.rotation.begin(NEW)
        self.rotation.begin(NEWER)
        self.assertEqual(self.rotation.obstacle(), "")
        self.assertEqual(read_secrets(self.path), (OLD, NEW, NEWER))
        for name in self.others:
            self.receive_step(name, ACCEPTS, NEWER)
        self.assertEqual(self.secrets, (NEWER, OLD, NEW))
