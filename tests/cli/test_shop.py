"""The made-up shop of `nebula demo --keep`."""

import json

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.demo_shop import READERS, TOPICS, Shop

TIER = "quick"


class ShopTests(SynchronousTestCase):
    """What it publishes."""

    def test_a_round(self) -> None:
        """Broken: the demo's console has nothing to show, or a group reads a topic that gets no records."""
        shop = Shop("127.0.0.1:1")
        first, second = shop.round(), shop.round()
        self.assertEqual(first.keys(), TOPICS.keys())
        self.assertLessEqual({topic for topic, _pause in READERS.values()}, first.keys())
        orders = [json.loads(rows["orders"][0][1])["order"] for rows in (first, second)]
        self.assertEqual(orders[1], orders[0] + 1)
