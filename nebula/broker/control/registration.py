"""This node's registration with the controller."""

from collections.abc import Callable

from attrs import define

from nebula.broker.control.controller import Controller
from nebula.broker.control.identity import preferred_id
from nebula.broker.control.links import Addresses
from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import at_turn_end
from nebula.cluster.commands import Command, RegisterNode
from nebula.cluster.state import NodeInfo
from nebula.levels import Level
from nebula.model import NebulaError, Offset


@define(eq=False, repr=False, slots=False)
class Registration:
    """Registers this node and its addresses in the cluster state, then catches up until it is ready.

    It is checked regularly, because registration may be needed again: addresses change, and nodes are unregistered.
    """

    _view: ClusterView
    _addresses: Addresses
    _reactor: Clock
    _caught_up: Callable[[], None]
    """Called once, when all that was decided before this node's start is applied here, and the cluster is migrated."""
    _founded: Callable[[], Level]
    """The level at which this node founded the cluster with others; 0 if it joined."""
    _rack: str = ""

    def __attrs_post_init__(self) -> None:
        self._stopped = False
        self._forgotten = False
        """Whether a peer reports that this node was unregistered while it was down.
        The local log may not show that yet."""
        self._is_requesting = False
        """Whether a request to the controller is in flight."""
        self._read_point: Offset | None = None
        """The controller's commit offset, as its leader reported it after this node started."""

    def tick(self) -> None:
        """Register this node if its registration is missing or outdated. Otherwise continue catching up."""
        controller, wanted = self._view.controller, self._desired_registration()
        if controller is None or wanted is None or self._stopped:
            return
        known = controller.state.nodes.get(wanted.name)
        if known is not None and _matches(known, wanted) and not self._forgotten:
            if not self._view.caught_up:
                self._catch_up(controller)
        elif not self._is_requesting:
            self._is_requesting = True
            controller.submit(wanted).addCallback(self._on_registered).addBoth(self._on_response)

    def _desired_registration(self) -> RegisterNode | None:
        """The desired registration of this node; None until all its listeners are bound."""
        me, at = self._view.me, self._addresses
        if at.client_addresses is None:
            return None
        host, port = at.gossip
        preferred = preferred_id(me.node)
        return RegisterNode(
            me.node,
            me.incarnation,
            host,
            port,
            at.client_addresses,
            preferred,
            at.raft_address,
            self._founded(),
            self._rack,
        )

    def _on_registered(self, _outcome: object) -> None:
        self._forgotten = False

    def _on_response(self, _outcome: object) -> None:
        self._is_requesting = False

    def _catch_up(self, controller: Controller) -> None:
        """Ready once everything that was decided before this start is applied here: a client must not miss a topic."""
        if self._read_point is None and not self._is_requesting:
            self._is_requesting = True
            asked = controller.read_point().addCallback(self._on_read_point)
            asked.addErrback(lambda failure: failure.trap(NebulaError)).addBoth(self._on_response)
        if self._read_point is not None and controller.applied >= self._read_point and controller.state.is_migrated:
            self._caught_up()

    def _on_read_point(self, point: Offset) -> None:
        self._read_point = point
        self.advance_soon()

    def advance_soon(self) -> None:
        """Try the next startup step without waiting for a tick, after a leader,
        a response or this node's registration has appeared."""
        if not self._view.caught_up:
            at_turn_end(self._reactor, self._tick_until_caught_up)

    def _tick_until_caught_up(self) -> None:
        if not self._view.caught_up:
            self.tick()

    def applied(self, command: Command) -> None:
        """The cluster's state has changed."""
        if isinstance(command, RegisterNode) and command.name == self._view.me.node:
            self.advance_soon()

    def forgotten(self) -> None:
        """Register this node again, because a peer reports that it was unregistered."""
        self._forgotten = True

    def stop(self) -> None:
        self._stopped = True


def _matches(known: NodeInfo, wanted: RegisterNode) -> bool:
    """Whether the node's registration matches the desired one."""
    return (known.incarnation, known.host, known.port, known.client_addresses, known.raft, known.rack) == (
        wanted.incarnation,
        wanted.host,
        wanted.port,
        wanted.clients,
        wanted.raft,
        wanted.rack,
    )
