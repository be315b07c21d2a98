"""Three real nodes in this process, and commands that speak to them from another thread."""

import json
from collections.abc import Callable
from time import monotonic
from typing import Any

from twisted.internet.defer import maybeDeferred
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from nebula.testing.embedded import EmbeddedCluster
from nebula.testing.processes import PATIENT_S
from tests.cli.running import Ran, nebula


class Live(TestCase):
    """A cluster for each test."""

    timeout = 600
    size = 3
    settings: dict[str, Any] = {}

    async def setUp(self) -> None:  # type: ignore[override]
        from twisted.internet import reactor

        self.cluster = EmbeddedCluster(reactor, self.size, **self.settings)
        self.addCleanup(self.cluster.stop)
        await maybeDeferred(self.begun)

    def begun(self) -> object:
        """Start the nodes."""
        return self.cluster.start()

    async def ran(self, *arguments: str, text: str = "") -> Ran:
        """How a command ends."""
        words = [*arguments, "-b", self.cluster.bootstrap]
        ran: Ran = await deferToThread(nebula, *words, text=text)
        return ran

    async def good(self, *arguments: str, text: str = "") -> Ran:
        """How a command ends that must succeed."""
        ran = await self.ran(*arguments, text=text)
        self.assertEqual(ran.code, 0, ran)
        return ran

    async def until(self, said: str, *arguments: str) -> Ran:
        """How a command ends that soon says this: a node applies a moment later what another one has answered."""
        end = monotonic() + PATIENT_S
        while said not in (ran := await self.ran(*arguments)).out + ran.err:
            self.assertLess(monotonic(), end, f"{arguments} never said {said!r}: {ran}")
        return ran

    async def rows(self, *arguments: str) -> Any:
        """What a command says as JSON."""
        return json.loads((await self.ran(*arguments, "-o", "json")).out)

    async def settled(self, right: Callable[[Any], bool], *arguments: str) -> Any:
        """What a command says as JSON, once it is `right`: after a change, nodes need a moment."""
        end = monotonic() + PATIENT_S
        while not right(rows := await self.rows(*arguments)):
            self.assertLess(monotonic(), end, f"{arguments}: {rows}")
        return rows
