"""The failures of workers on three nodes, as the commands report them."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("cli",)


def bill(job):
    return job.json()["amount"]


class ClusterTests(SynchronousTestCase):
    def test_dead_letters_from_the_failure_to_the_resend(self):
        """If this failed, letters that several nodes lead would be miscounted, or would make `doctor` fail."""
        broker = self.enterContext(Broker(3, offsets_partitions=3))
        client = broker.client()

        def command(*words):
            result = nebula(*words, "-b", broker.bootstrap)
            self.assertEqual(result.code, 0, result)
            return result.out

        client.create_topic("jobs", 3)
        client.publish_many("jobs", [(str(number), {"cents": 5}) for number in range(30)])
        client.run(bill, "jobs", group="billing", protocol="share", timeout=1, tries=1)
        client.publish("jobs", None, "unwanted")
        with client.consume("jobs", group="billing", protocol="share", timeout=30) as jobs:
            jobs.reject(next(jobs))
        expected = "It has 31 dead letters in dlq.billing and jobs-dead.\n  30  KeyError: 'amount'\n   1  rejected"
        eventually("the letters", lambda: expected in command("explain", "billing"))
        broker.move_leader("jobs-dead")
        eventually("the letters after the election", lambda: "billing has 31 dead letters" in command("doctor"))
        client.resend_dead_letters("jobs-dead")
        eventually("the resend", lambda: "It has 1 dead letter in dlq.billing." in command("explain", "billing"))
