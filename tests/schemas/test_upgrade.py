"""The schema registry of a cluster that 0.2.0 founded, and the conversion of its settings."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas.store import GLOBAL, SchemaStore

TIER = "quick"


class RegistryUpgradeTests(SynchronousTestCase):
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
