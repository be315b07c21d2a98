"""The jobs that count as redelivered after a change of leader."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker

TIER = "gate"


class RedeliveredTests(SynchronousTestCase):
    def test_only_if_a_worker_has_fetched(self) -> None:
        """If this failed, a program that skips redelivered jobs would skip those that waited for their first worker, or
        would repeat one that an earlier leader has delivered."""
        broker = self.enterContext(Broker(group_initial_delay=0.0))
        client = broker.client()
        client.create_topic("jobs", 1)
        client.publish("jobs", "k", "v")

        def is_redelivered(group: str) -> bool:
            with client.consume("jobs", group=group, protocol="share", timeout=60, commit_on_close=False) as jobs:
                job = next(jobs)
                jobs.release(job)
                return job.redelivered

        self.assertFalse(is_redelivered("early"))
        broker.move_leader("jobs")
        self.assertEqual([is_redelivered("early"), is_redelivered("late")], [True, False])
