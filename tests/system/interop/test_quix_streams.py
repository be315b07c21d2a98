"""Quix Streams with a window and a join, exactly once, and with its state recovered from changelog topics."""

import subprocess
import time
from pathlib import Path

from nebula.testing.processes import eventually
from tests.support.process_world import ThreeNodes
from tests.support.tools import quix_streams_python

TIER = "full"
NEEDS = ("quixstreams",)

CITIES = {"ada": "London", "bob": "Paris", "cy": "Rome"}
MINUTE_MS = 60_000


class QuixStreamsTests(ThreeNodes):
    settings = {"GROUP_INITIAL_DELAY": "0"}

    def setUp(self):
        self.python = quix_streams_python()
        super().setUp()
        self.client = self.enterContext(self.cluster.client())
        self.first_ms = (int(time.time() * 1000) // MINUTE_MS - 10) * MINUTE_MS

    def start_application(self):
        """Start an instance without local state."""
        (folder := Path(self.mktemp())).mkdir()
        self.log = folder / "log"
        command = [self.python, Path(__file__).with_name("quix_shop.py"), self.cluster.bootstrap, folder / "state"]
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        self.addCleanup(self.process.wait, 30)
        self.addCleanup(self.process.kill)

    def order(self, amount, after_ms):
        self.client.publish_many(
            "orders", [(name, {"amount": amount}, (), self.first_ms + after_ms) for name in CITIES]
        )

    def wait_for(self, topic, count):
        """The keys and values of a topic, once it has so many committed records."""

        def read():
            self.assertIsNone(self.process.poll(), self.log.read_text())
            rows = [(each.key.decode(), each.json()) for each in self.client.consume(topic, until_end=True)]
            return len(rows) >= count and sorted(rows, key=lambda row: row[0])

        return eventually(f"{topic} has {count} records", read, 120)

    def test_a_window_and_a_join(self):
        """If this failed, the library that the manual names for windows and joins would not work unchanged."""
        for topic in "orders", "customers", "deliveries", "totals":
            self.client.create_topic(topic, 2, 3)
        self.client.publish_many("customers", [(name, {"city": CITIES[name]}, (), self.first_ms) for name in CITIES])
        self.order(5, 1000)
        self.start_application()
        self.wait_for("deliveries", 3)
        self.process.terminate()
        self.assertEqual(self.process.wait(60), 0, self.log.read_text())

        self.order(7, 2000)
        self.order(1, MINUTE_MS)
        self.start_application()
        window = {"start": self.first_ms, "end": self.first_ms + MINUTE_MS, "total": 12}
        self.assertEqual(self.wait_for("totals", 3), [(name, window) for name in CITIES])
        deliveries = [(name, {"amount": amount, "city": CITIES[name]}) for name in CITIES for amount in (5, 7, 1)]
        self.assertEqual(self.wait_for("deliveries", 9), deliveries)
