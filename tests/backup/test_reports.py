"""Reports that a node refuses to a backup."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.errors.client import InvalidRequest

TIER = "quick"


def refusing(code: str) -> ClusterAccess:
    client = mock.Mock(**{"report.return_value": {"error": {"code": code, "text": "refused"}}})
    client.describe_topic.return_value.partitions = [mock.Mock(leader=2)]
    return ClusterAccess(client)


class RefusalTests(SynchronousTestCase):
    def test_level(self) -> None:
        """If this failed, a refusal would count as level 0, or a release without levels could not be backed up."""
        self.assertRaises(InvalidRequest, refusing("NEB-3103").level)
        self.assertEqual(refusing("NEB-2401").level(), 0)

    def test_tier_status(self) -> None:
        """If this failed, a backup would silently refer to objects that their leader may know to be lost."""
        notes: list[str] = []
        self.assertEqual(refusing("NEB-3103").tier_status("clicks", notes), {})
        self.assertRegex("".join(notes), r"^not verified: .*node 2 .* of clicks \(refused\)$")

    def test_every_leader_is_asked_for_lost_objects(self):
        """If this failed, a backup would miss the holes in partitions of other nodes."""
        cluster = refusing("")
        cluster.client.describe_topic.return_value.partitions = [mock.Mock(leader=node) for node in (1, 2, -1)]
        row = {"stored_bytes": 1, "uploaded": 0, "local_start": 4, "holes": [[0, 2, "missing"], [2, 4, "unreadable"]]}
        cluster.client.report.side_effect = [{"partitions": [row | {"partition": number}]} for number in (0, 1)]
        found = [(each.is_foreign, each.is_compared, each.lost) for each in cluster.tier_status("t", []).values()]
        self.assertEqual(found, [(False, True, [(0, 2, "missing")])] * 2)
