"""A worker that subscribes by a pattern."""

from twisted.trial.unittest import SynchronousTestCase

from tests.client.test_contract import PATIENCE
from tests.client.test_worker import WithBroker

TIER = "full"


class PatternTests(WithBroker, SynchronousTestCase):
    def test_a_pattern_that_matches_the_dead_letters(self):
        """If this failed, a worker would handle its own dead letters, and create in-dead-dead,
        in-dead-dead-dead and so on."""
        self.other.publish("in", "k", "bad")
        seen = []

        def handle(record):
            seen.append(record.text())
            if record.topic == "in":
                raise ValueError
            self.stop.set()

        async def publish(letter):
            self.broker.client().publish_many(
                letter["topic"], [(letter["key"], letter["value"], letter["headers"]), ("k", "other")]
            )

        self.patch(self.other, "_publish_letter", publish)
        self.other.run(handle, "^in.*", group="g", protocol="consumer", stop=self.stop, timeout=PATIENCE, tries=1)
        self.assertEqual(seen, ["bad", "other"])
