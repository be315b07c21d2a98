"""The schema registry of a cluster that 0.2.0 founded, before and after its upgrade is finalized."""

from __future__ import annotations

import json
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.identity import Identity
from nebula.levels import FOURTH, NEWEST
from nebula.schemas.store import GLOBAL, SCHEMAS_TOPIC, SchemaStore
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"


def ask(broker: Broker, path: str, change: Any = None) -> Any:
    """The JSON of a response, or the status of an error."""
    data = change and json.dumps(change).encode()
    request = Request(
        broker.registry_url + path, data, {"content-type": "application/json"}, method="PUT" if change else "GET"
    )
    try:
        with urlopen(request, timeout=60) as response:
            return json.load(response)
    except HTTPError as refused:
        with refused:
            return refused.status


class RegistryUpgradeTests(SynchronousTestCase):
    def founded_by_fourth_release(self, **settings: Any) -> Broker:
        adopt = Identity.adopt
        founding = self.patch(
            Identity, "adopt", lambda identity, cluster, voters, _level=0: adopt(identity, cluster, voters, FOURTH)
        )
        broker = Broker(**settings).start()
        self.addCleanup(broker.stop)
        founding.restore()
        return broker

    @in_tier("gate")
    def test_settings_keep_their_reach(self) -> None:
        """If this failed, subjects in other contexts would lose their compatibility level or their read-only
        mode in the upgrade."""
        broker = self.founded_by_fourth_release(nodes=2)
        ask(broker, "/config", {"compatibility": "FULL"})
        ask(broker, "/mode", {"mode": "READONLY"})

        def in_other_context() -> tuple[str, str]:
            config, mode = (ask(broker, f"/{kind}/:.dc1:a-value?defaultToGlobal=true") for kind in ("config", "mode"))
            return config["compatibilityLevel"], mode["mode"]

        self.assertEqual(in_other_context(), ("FULL", "READONLY"))
        client = broker.client()
        follower = next(node.id for node in client.nodes() if node.id != client.leader(SCHEMAS_TOPIC, 0).id)
        client.order(follower, "finalize", str(NEWEST))
        eventually("the new level", lambda: broker.cluster.node.view.finalized(NEWEST))
        self.assertEqual(in_other_context(), ("FULL", "READONLY"))
        ask(broker, "/mode", {"mode": "READWRITE"})
        self.assertEqual(in_other_context(), ("FULL", "READONLY"), "a new request applies only to the default context")

    def test_the_copied_records(self) -> None:
        """If this failed, a second attempt would write again,
        or a copy of READONLY_OVERRIDE would outlast its removal."""
        store = SchemaStore()
        store.apply(*store.record("MODE", "", {"mode": "READONLY_OVERRIDE"}))
        store.apply(*store.record("CONFIG", "", {"compatibilityLevel": "FULL"}))
        [record] = store.globalizing_records()
        store.apply(*record)
        self.assertEqual(store.settings["CONFIG", GLOBAL]["compatibilityLevel"], "FULL")
        self.assertEqual(store.globalizing_records(), [])

    @in_tier("gate")
    def test_insecure_node_keeps_its_registry(self) -> None:
        """If this failed, serializers would lose the registry of an open cluster,
        or a port would be opened that never had one."""
        events: list[Any] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        settings = {"insecure": True, "console_values": False}
        for has_registry in (True, False):
            directory = self.mktemp()
            broker = self.founded_by_fourth_release(directory=directory, http_data="on", **settings)
            base = broker.cluster.base
            if has_registry:
                ask(broker, "/config", {"compatibility": "FULL"})
            broker.stop()
            for _start in ("at level 4", "after the upgrade"):
                events.clear()
                with Broker(directory=directory, base=base, **settings) as broker:
                    self.assertEqual(ask(broker, "/subjects"), [] if has_registry else 403)
                    eventually("a warning", lambda: any("--http-data on" in formatEvent(event) for event in events))
                    self.assertEqual(nebula("upgrade", "--yes", "-b", broker.bootstrap).code, 0)
