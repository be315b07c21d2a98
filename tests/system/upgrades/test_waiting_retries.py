"""The retries that a node and a worker of 0.6.0 have stored belong to their group after the upgrade."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.levels import EIGHTH
from nebula.records.retries import GROUP_CONFIG
from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.system.upgrades.releases import RELEASES, MixedCluster, run

TIER = "full"
ALSO_TESTS = ("broker/retries",)

(RELEASE,) = (each for each in RELEASES if each.level == EIGHTH)
POSTPONE = """
import sys
from nebula.client import NebulaClient, Retry

def send(job):
    raise Retry(3600)

with NebulaClient(sys.argv[1]) as client:
    client.publish_many("mails", [(None, each) for each in "abc"])
    client.run(send, "mails", group="mailers", protocol="share", timeout=2)
    lag = sum(row.lag for row in client.group_lag("mailers", seconds=True))
    print(lag, client.schedules("retry.mailers")[0].pending, "retry.mailers" in client.topics())
"""


class WaitingRetryTests(SynchronousTestCase):
    def test_upgrade(self) -> None:
        """If this failed, old retries would be no lag or survive a reset, or old workers would fail on a new node."""
        cluster = self.enterContext(MixedCluster(RELEASE, 1))
        address = cluster.bootstrap
        client = self.enterContext(NebulaClient(address))
        client.create_topic("mails", 1)
        self.assertEqual(run(RELEASE, POSTPONE, address), "0 3 True\n")
        cluster.change(cluster.names[0], None)
        cluster.wait_ready(cluster.names[0])
        self.assertEqual(run(None, POSTPONE, address), "6 6 True\n")
        self.assertEqual(nebula("upgrade", "--yes", "-b", address).code, 0)
        eventually("the group owns the topic", lambda: client.topic_configs("retry.mailers")[GROUP_CONFIG].value)
        self.assertEqual(run(RELEASE, POSTPONE, address), "9 9 True\n")
        self.assertIn("would discard 9 jobs", nebula("group", "delete", "mailers", "-b", address).err)
        self.assertIn("discards 8 jobs", nebula("group", "reset", "mailers", "--to", "8", "--yes", "-b", address).err)
        self.assertEqual([row.lag for row in client.group_lag("mailers")], [1, 0])
