"""Commands on the first topic of a Celery queue that has priorities."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.cli.running import nebula

TIER = "quick"


class PriorityTopicTests(SynchronousTestCase):
    def test_commands_name_the_other_topics(self):
        """If this failed, an operator would see no backlog and no dead letters, although some priorities have them."""
        broker = self.enterContext(Broker())
        for name in ("celery.mail", "celery._priority6.mail", "celery._priority6.other", "celery.alone"):
            broker.client().create_topic(name, 1)
        note = "left out: Celery's tasks with other priorities, in celery._priority6.mail\n"
        for command in (["explain"], ["topic", "resend"], ["schedule", "list"]):
            self.assertIn(note, nebula(*command, "celery.mail", "-b", broker.bootstrap).err)
            self.assertNotIn("left out", nebula(*command, "celery.alone", "-b", broker.bootstrap).err)
