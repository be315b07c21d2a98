"""The description of a group whose coordinator does not respond."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import TimeoutError, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.groups import GroupHandlers
from nebula.broker.admin.tables import BadRequest
from nebula.broker.calls.errors import PeerGone

TIER = "quick"


class SilentCoordinatorTests(SynchronousTestCase):
    def test_an_unavailable_coordinator(self):
        """If this failed, a coordinator that hangs would cause a traceback, or its group would seem not to exist."""
        snapshots = {"n1": SimpleNamespace(groups={}), "n2": SimpleNamespace(groups={"billing": {"group": "billing"}})}
        snapshot = SimpleNamespace(reporting=set(snapshots), nodes=snapshots)
        for error in (TimeoutError(), PeerGone("n2 is not connected")):
            handlers = GroupHandlers(snapshot, lambda node, *_: fail(error) if node == "n2" else succeed(None), Mock())
            self.assertEqual(self.failureResultOf(handlers.one("billing"), BadRequest).value.status, 503)
