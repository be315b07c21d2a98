"""The order in which a rotation stores credentials and changes the cluster."""

from nebula.broker.security.trust.secret import Secret
from nebula.operations.errors import OperationFailed
from nebula.operations.secret_rotation import rotate_secret
from tests.operations.procedure_case import ProcedureCase

TIER = "quick"
ALSO_TESTS = ("broker/security/cluster_secret",)

OLD = Secret(b"4-" + b"0123456789abcdef" * 4)


class MemoryStore:
    def __init__(self, steps):
        self.steps, self.pending = steps, None

    def load_pending(self):
        return self.pending

    def save_pending(self, secret):
        self.pending = secret
        self.steps.append("save")

    def add_next_password(self, secret):
        self.steps.append("add password")

    def finish(self, secret):
        self.pending = None
        self.steps.append("finish")


class RotationTests(ProcedureCase):
    def setUp(self):
        super().setUp()
        self.steps, self.secret, self.waits = [], OLD, {}
        self.store = MemoryStore(self.steps)
        self.responses["order"] = self._order
        self.reports["security"] = lambda _node: {
            "secret": self.secret.name,
            "number": self.secret.number,
            "accepts": [],
            "waits": self.waits,
            "first_login": True,
        }

    def _order(self, _node, _name, text):
        self.secret = Secret(text.encode())
        self.steps.append(f"order {self.secret.number}")

    def test_credentials_are_stored_before_the_order(self):
        """If this failed, an interruption could leave the cluster with a secret that the administrator lacks."""
        rotate_secret(lambda: self.client, self.store)
        self.assertEqual(self.steps, ["save", "add password", "order 5", "finish"])

    def test_an_unfinished_rotation_is_continued(self):
        """If this failed, a second run would begin another rotation, or the first would delete a valid password."""
        self.waits["n3"] = "it is down"
        self.assertRaises(OperationFailed, rotate_secret, lambda: self.client, self.store)
        self.waits.clear()
        rotate_secret(lambda: self.client, self.store)
        self.assertEqual(self.steps, ["save", "add password", "order 5", "save", "order 5", "finish"])
