"""The periodic work of `NodeSecurity`."""

from typing import Any
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.cluster_secret.node_security import NodeSecurity

TIER = "quick"


class SecurityReportTests(SynchronousTestCase):
    """A node with a secret and `client_tls = "off"`, which presents no certificate to clients."""

    def test_the_first_login_is_looked_after(self) -> None:
        """If this failed, the password of `admin` could stay the one of the old secret after a rotation."""
        security: Any = NodeSecurity.__new__(NodeSecurity)
        security._listeners, security._rotation, security._distrust, security._first_credentials = (
            Mock() for _ in range(4)
        )
        security._rekeying = security._changeover = security._previous_certificate = None
        security.tick()
        security._first_credentials.tick.assert_called_once_with()
