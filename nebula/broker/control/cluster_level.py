"""Reports the levels that the cluster's nodes support, and finalizes one (see `nebula.levels`).

Only connected nodes are known. An unreachable node could run any release, so nothing is finalized without it.
The exception is a cluster below `OLDEST`, which is raised to it without an operator (see `nebula.old_formats`).
"""

from collections.abc import Awaitable, Callable
from typing import TypedDict

from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from nebula.broker.control.change_refusals import ClusterChangeRefused, OlderNodes, result_or_raise
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import AdminAcl, admin_order, admin_report
from nebula.cluster.commands import FinalizeLevel
from nebula.cluster.results import Result
from nebula.levels import NEWEST, OLDEST, Level, level_of
from nebula.model import NebulaError, NodeName


class LevelsReport(TypedDict):
    """How far an upgrade has come."""

    id: int
    """The id of the node that was asked."""
    finalized: Level
    newest: Level
    """The highest level that the reporting node supports."""
    nodes: dict[NodeName, Level | None]
    """The highest level that each node supports; None if it is unreachable."""


class ClusterLevel:
    """The level of the cluster that this node belongs to."""

    log = Logger()

    def __init__(
        self,
        view: ClusterView,
        links: Links,
        convert_registry: Callable[[], Awaitable[None]],
        wall_ms: Callable[[], int],
    ) -> None:
        self._wall_ms = wall_ms
        """:param convert_registry: converts the schema registry's stored settings, during a migration."""
        self._convert_registry = convert_registry
        self._view = view
        self._links = links
        self._is_migrating = False
        self._obstacle = ""
        """Why the latest attempt to migrate has failed."""

    def tick(self) -> None:
        """Migrate the cluster if necessary. Every node tries, so any quorum of the controller suffices."""
        state = self._view.state
        if state.nodes and not state.is_migrated and not self._is_migrating:
            Deferred.fromCoroutine(self._migrate())

    async def _migrate(self) -> None:
        self._is_migrating = True
        try:
            if await self._view.confirm_state() and not self._view.state.is_migrated:
                before = self._view.state.level
                await self._convert_registry()
                result_or_raise(await self._view.submit(FinalizeLevel(OLDEST)))
                self.log.info("migrated the cluster from level {before} to {after}", before=before, after=OLDEST)
        except NebulaError as error:
            if str(error) != self._obstacle:
                self._obstacle = str(error)
                self.log.warn("the cluster cannot be migrated yet: {why}. Start all of its nodes", why=self._obstacle)
        finally:
            self._is_migrating = False

    @property
    def known(self) -> dict[NodeName, Level | None]:
        """The highest level that each registered node knows; None if it cannot be reached."""
        hellos = self._links.hellos()
        own_name = self._view.me.node
        return {
            name: NEWEST if name == own_name else level_of(hellos[name]) if name in hellos else None
            for name in sorted(self._view.state.nodes)
        }

    @admin_order("finalize", AdminAcl.ALTER_CLUSTER, "Finalize level")
    async def _finalize_text(self, level: str) -> None:
        await self.finalize(int(level) if level.isdecimal() and len(level) < 10 else 0)

    @admin_report("levels", AdminAcl.DESCRIBE_CLUSTER_CONFIGS)
    def report(self) -> LevelsReport:
        """The report that `nebula upgrade` and `nebula doctor` use."""
        me = self._view.state.nodes.get(self._view.me.node)
        return {
            "id": me.node_id if me is not None else 0,
            "finalized": self._view.state.level,
            "newest": NEWEST,
            "nodes": self.known,
        }

    def finalize(self, level: Level) -> Deferred[Result]:
        """Let the whole cluster use what belongs to `level`. Older releases cannot read its data from then on.

        :raises OlderNodes: (as failure) a node does not know it, or cannot be reached.
        :raises ClusterChangeRefused: there is no such level, or the cluster would go back.
        """
        now, known = self._view.state.level, self.known
        if not now <= level <= NEWEST:
            return fail(
                ClusterChangeRefused(f"the cluster is at level {now} and can be raised to {NEWEST}, not to {level}")
            )
        down = [name for name, knows in known.items() if knows is None]
        behind = [name for name, knows in known.items() if knows is not None and knows < level]
        if behind:
            return fail(OlderNodes(f"{', '.join(behind)} still run an older release of Nebula: upgrade them first"))
        if down:
            return fail(
                OlderNodes(
                    f"{', '.join(down)} cannot be reached, and may run an older release: start them, or remove them"
                )
            )
        return self._view.submit(FinalizeLevel(level, self._wall_ms())).addCallback(result_or_raise)
