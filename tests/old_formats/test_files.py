"""Small files in the formats of old releases, read by the code that owns each file."""

import json

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.catalog import Catalog
from nebula.broker.control.identity import Identity
from nebula.levels import OLDEST
from nebula.model import DecodeError, Position
from nebula.storage.small_files import Quarantine
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


class OldFileTests(SynchronousTestCase):
    def test_an_identity(self):
        """If this failed, a secured node of 0.1.0 would admit everyone, or would skip the check of its peers."""
        disk = SimulatedDisk()
        stored = {"node": "n1", "incarnation": "i", "cluster": "c", "voters": [["n1", "i"]], "secured": True}
        disk.replace_file("/d/identity.json", json.dumps(stored).encode())
        identity = Identity.read(disk, "/d", "n1")
        self.assertEqual((identity.secured, identity.auth_required, identity.level), (True, True, 1))
        identity.reach(OLDEST)
        self.assertNotEqual(json.loads(disk.read_file("/d/identity.json"))["node"], "n1", "0.1.0 must refuse it")
        self.assertEqual(Identity.read(disk, "/d", "n1").level, OLDEST)

    def test_a_quarantine_file(self):
        """If this failed, a replica of 0.3.0 would forget how far it had reached, or a damaged file be believed."""
        self.assertEqual(Quarantine.decode(b"[1, 5]"), Quarantine(Position(1, 5)))
        self.assertEqual(Quarantine.decode(b'[1, 5, "note"]'), Quarantine(Position(1, 5), "note"))
        for data in b"[1]", b'[1, 5, "", true]', b'[1, 5, "", true, 0]':
            self.assertRaises(DecodeError, Quarantine.decode, data)

    def test_a_catalog(self):
        """If this failed, a backup of 0.2.0 could not be restored, or its restore would not name what it lacks."""
        topic = {"id": "ab", "replicas": 1, "configs": {}, "partitions": [[0, 3]]}
        stored = {"form": 1, "made": "m", "cluster": "c", "topics": {"t": topic}, "groups": {}}
        catalog = Catalog.decode(json.dumps(stored).encode())
        self.assertEqual((catalog.is_before_0_3, catalog.records, catalog.topics["t"].sealed_from), (True, 3, {}))
        self.assertFalse(Catalog.decode(catalog.encode()).is_before_0_3)
