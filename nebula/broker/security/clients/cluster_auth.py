"""Makes a node require authentication whenever its cluster does, whatever the node's own setting.

Each node reports its mode to the controller (`nebula/cluster/access/auth_modes.py`). Once the cluster requires
authentication, every node without `--auth off` demands it too. So it ends only when all nodes have that flag.
"""

from collections.abc import Callable

from twisted.logger import Logger

from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.auth_modes import AuthMode, SetAuthMode, requires_auth
from nebula.model import NebulaError


class ClusterAuth(ClusterListener):
    """Follows the cluster's requirement, and reports this node's mode."""

    log = Logger()

    def __init__(
        self, view: ClusterView, identity: Identity, setting: str, authorizer: Authorizer, close: Callable[[], None]
    ) -> None:
        """:param setting: the value of `auth`. :param close: disconnects the clients that have not authenticated."""
        self._view, self._identity, self._setting = view, identity, setting
        self._authorizer, self._close = authorizer, close
        self._is_current = False
        """Whether the node has caught up. Before, it may be applying a requirement that has since ended."""
        self._is_reporting = False
        view.listen(self)

    def start(self) -> None:
        """Called when the node has caught up, before it handles the requests that have waited for that."""
        self._is_current = True
        self.tick()

    def tick(self) -> None:
        """Called about once a second."""
        self._follow()
        self._report()

    def credentials_changed(self) -> None:
        self._follow()

    def restored(self) -> None:
        self._follow()

    def _follow(self) -> None:
        if not self._is_current:
            return
        identity, state, was_enabled = self._identity, self._view.state, self._authorizer.enabled
        if not requires_auth(state.access.auth_modes, state.nodes):
            if self._setting == "off":
                identity.follow_cluster_auth(False)
            return
        identity.follow_cluster_auth(True)
        if not was_enabled:
            if identity.secured and self._setting == "auto":
                identity.require_auth()  # the last step of securing a cluster, which also ends plaintext
            self.log.warn("clients must authenticate, because another node of this cluster requires that")
            self._close()

    def _report(self) -> None:
        if not self._is_current or self._is_reporting:
            return
        me, mode = self._identity.node, self._mode()
        if self._view.state.access.auth_modes.get(me, AuthMode.OPEN) is not mode:
            self._is_reporting = True
            reported = self._view.submit(SetAuthMode(me, mode))
            reported.addErrback(lambda failure: failure.trap(NebulaError)).addBoth(self._reported)

    def _reported(self, outcome: object) -> object:
        self._is_reporting = False
        return outcome

    def _mode(self) -> AuthMode:
        identity = self._identity
        if self._setting == "off":
            return AuthMode.OPEN
        is_founder = bool(identity.voters)
        if self._setting == "on" or identity.cluster_requires_auth or (identity.auth_required and is_founder):
            return AuthMode.DEMANDED
        return AuthMode.LOCAL if identity.auth_required else AuthMode.OPEN
