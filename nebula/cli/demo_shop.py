"""A simulated shop for `nebula demo --keep`, whose traffic and groups give the console something to show."""

import json
import random
import threading
import time
from collections.abc import Callable
from functools import partial

from nebula.client import NebulaClient
from nebula.errors import ClientError

TOPICS = {"clicks": 9, "orders": 6, "payments": 6}
"""The partition count of each topic."""
ROUND_S = 0.2
"""Seconds between two rounds of records."""
READERS = {"billing": ("orders", 0.0), "search-index": ("clicks", 0.045)}
"""The topic of each group, and its seconds per record. The slow group falls behind."""
STATES = ("paid", "paid", "paid", "sent", "sent", "failed")


class Shop:
    """Publishes and consumes on daemon threads, which retry after a node's failure."""

    def __init__(self, brokers: str) -> None:
        self._brokers = brokers
        self._order = 1000

    def open(self) -> None:
        """Create the topics, and start the threads."""
        with NebulaClient(self._brokers) as client:
            for name, partitions in TOPICS.items():
                client.create_topic(name, partitions)
        self._start_thread(self._publish)
        for group in READERS:
            self._start_thread(partial(self._consume, group))

    def _start_thread(self, work: Callable[[], None]) -> None:
        def run_with_retries() -> None:
            while True:
                try:
                    work()
                except ClientError:
                    time.sleep(1.0)

        threading.Thread(target=run_with_retries, daemon=True).start()

    def _publish(self) -> None:
        with NebulaClient(self._brokers, client_id="shop-till") as client:
            while True:
                for topic, rows in self.round().items():
                    client.publish_many(topic, rows)
                time.sleep(ROUND_S)

    def round(self) -> dict[str, list[tuple[str, str]]]:
        """Generate one round of sample traffic: keys and values by topic."""
        self._order += 1
        order, customer = self._order, f"c{random.randrange(500)}"
        total = round(random.uniform(5, 200), 2)
        sale = {"order": order, "customer": customer, "total": total, "status": random.choice(STATES)}
        clicks = [
            (f"c{random.randrange(500)}", json.dumps({"page": f"/item/{random.randrange(90)}"})) for _ in range(5)
        ]
        return {
            "clicks": clicks,
            "orders": [(customer, json.dumps(sale))],
            "payments": [(str(order), json.dumps({"order": order, "total": total}))],
        }

    def _consume(self, group: str) -> None:
        topic, pause = READERS[group]
        with NebulaClient(self._brokers, client_id=f"shop-{group}") as client:
            for _record in client.consume(topic, group=group):
                time.sleep(pause)
