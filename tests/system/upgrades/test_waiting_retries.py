"""The retries that a node and a worker of 0.6.0 have stored belong to their group after the upgrade."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.client import Acl
from nebula.records.retries import GROUP_CONFIG
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.system.upgrades.releases import MixedCluster, of_level, run

TIER = "full"
ALSO_TESTS = ("broker/retries",)

RELEASE = of_level(8)
CREATE = """
import sys
from nebula.client import NebulaClient

with NebulaClient(sys.argv[1]) as client:
    client.create_topic("mails", 1)
"""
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
PASSWORD = "a long password for a test"
REPLAY = """
import sys
from nebula import NebulaClient

with NebulaClient(sys.argv[1]) as client:
    client.reset_group("mailers", "mails", 8)
"""
FAIL_ONCE = """
import sys
from nebula.client import NebulaClient, Retry

def send(job):
    if job.deliveries == 1:
        raise Retry(0.1)
    client.publish("done", None, job.value)

with NebulaClient(sys.argv[1], user="mailer", password=sys.argv[2]) as client:
    client.run(send, "mails", group="mails", protocol="share", retry_for=3600)
"""


class WaitingRetryTests(SynchronousTestCase):
    def test_upgrade(self) -> None:
        """If this failed, old retries would be no lag or survive a reset, or old workers would fail on a new node."""
        cluster = self.enterContext(MixedCluster(RELEASE, 1))
        address = cluster.bootstrap
        run(RELEASE, CREATE, address)
        self.assertEqual(run(RELEASE, POSTPONE, address), "0 3 True\n")
        cluster.change(cluster.names[0], None)
        cluster.wait_ready(cluster.names[0])
        client = self.enterContext(NebulaClient(address))
        self.assertEqual(run(None, POSTPONE, address), "6 6 True\n")
        eventually("the group owns the topic", lambda: client.topic_configs("retry.mailers")[GROUP_CONFIG].value)
        self.assertEqual(run(RELEASE, POSTPONE, address), "9 9 True\n")
        self.assertIn("would give up 9 jobs", nebula("group", "delete", "mailers", "-b", address).err)
        self.assertEqual(run(RELEASE, REPLAY, address), "")
        self.assertEqual([row.lag for row in client.group_lag("mailers")], [1, 8])
        skip = "group", "reset", "mailers", "--to", "latest", "--yes", "-b", address
        self.assertIn("gives up 8 jobs", nebula(*skip).err)
        self.assertEqual([row.lag for row in client.group_lag("mailers")], [0, 0])


class LostPermissionTests(SynchronousTestCase):
    """A worker of 0.6.0 without an ACL for its retry topic has the permissions that follow from its group."""

    def setUp(self) -> None:
        password = Path(self.mktemp()).absolute()
        password.write_text(PASSWORD)
        password.chmod(0o600)
        self.broker = self.enterContext(Broker(auth="on", admin_password_file=str(password)))
        self.admin = self.broker.client(user="admin", password=PASSWORD)
        self.admin.set_password("mailer", PASSWORD)
        self.admin.add_acls([Acl("User:mailer", "read", kind, "mails") for kind in ("topic", "group")])
        for name in ("mails", "done"):
            self.admin.create_topic(name, 1)
        self.admin.add_acls([Acl("User:mailer", "write", "topic", "done")])
        self.admin.run_jobs(len, "mails", group="mails", timeout=1)  # this creates the retry topic
        command = [sys.executable, "-c", FAIL_ONCE, self.broker.bootstrap, PASSWORD]
        self.worker = self.enterContext(subprocess.Popen(command, env=RELEASE.environ(), stderr=subprocess.PIPE))
        self.addCleanup(self.worker.kill)
        self.finish("first")
        self.assertEqual(self.retries(), [b"first"])

    def finish(self, job: str) -> None:
        def is_done() -> bool:
            if self.worker.poll() is not None:
                self.fail(self.worker.communicate()[1].decode())
            return job in [each.text() for each in self.admin.consume("done", until_end=True)]

        self.admin.publish("mails", None, job)
        eventually(f"the job {job} has finished", is_done)

    def retries(self) -> list[bytes | None]:
        return [each.value for each in self.admin.consume("retry.mails", until_end=True)]

    def wait_for_assignment(self, *topics: str) -> None:
        eventually(
            f"the worker reads {topics}",
            lambda: (
                self.worker.poll() is not None
                or [{tp.topic for tp in each.assignment} for each in self.admin.describe_group("mails").members]
                == [{*topics}]
            ),
        )

    def test_the_retry_topic_is_deleted(self) -> None:
        """If this failed, the worker would stop, because its permissions end with the topic."""
        self.admin.delete_topic("retry.mails")
        self.wait_for_assignment("mails")
        self.finish("second")
