"""Counts lost and duplicated records while the user breaks the nodes of `nebula demo --keep`.

A publisher numbers the records, and a consumer checks their order. The console's chaos page reads the totals from a
topic.
"""

import threading
import time
from contextlib import suppress

from nebula.client import NebulaClient
from nebula.errors import ClientError

RECORDS_TOPIC, TOTALS_TOPIC = "chaos.counted", "chaos.count"
"""The topics of the numbered records and of the totals. The console reads the second."""
PUBLISH_INTERVAL_S = 0.05
PAUSE_DECAY = 0.998
"""The factor by which the longest pause fades with each record."""


class Count:
    """Counts the outcomes of numbered records that one publisher sends in order to one partition."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0
        self._skipped: set[int] = set()
        """Lower numbers that have not arrived. Unacknowledged ones may arrive late."""
        self._awaited: set[int] = set()
        """Acknowledged, and not yet read."""
        self.acknowledged = self.lost = self.doubled = 0

    def acknowledge(self, number: int) -> None:
        """Count a record that the cluster has acknowledged."""
        with self._lock:
            self.acknowledged += 1
            if number > self._last:
                self._awaited.add(number)

    def read(self, number: int) -> None:
        """Count a consumed record. An earlier one that was acknowledged and has not been consumed is lost."""
        with self._lock:
            self.doubled += number <= self._last and number not in self._skipped
            self._skipped.discard(number)
            self._skipped.update(range(self._last + 1, number))
            self._last = max(self._last, number)
            passed = {each for each in self._awaited if each <= number}
            self.lost += len(passed - {number})
            self._awaited -= passed


class Counter:
    """Publishes the records, consumes them and publishes the totals, on daemon threads."""

    def __init__(self, brokers: str) -> None:
        self.count = Count()
        self._brokers = brokers
        self._longest_pause_s = 0.0
        """The longest time between two acknowledgements in the last half minute or so."""

    def start(self) -> None:
        """Create the topics, and start the threads."""
        with NebulaClient(self._brokers) as client:
            for topic in (RECORDS_TOPIC, TOTALS_TOPIC):
                client.create_topic(topic, 1)
        for work in (self._publish, self._read, self._publish_totals):
            threading.Thread(target=work, daemon=True).start()

    def _publish(self) -> None:
        with NebulaClient(self._brokers, client_id="chaos-publisher") as client:
            number, last = 0, time.monotonic()
            while True:
                number += 1
                with suppress(ClientError):
                    client.publish(RECORDS_TOPIC, None, str(number))
                    self.count.acknowledge(number)
                    now = time.monotonic()
                    self._longest_pause_s = max(self._longest_pause_s * PAUSE_DECAY, now - last)
                    last = now
                time.sleep(PUBLISH_INTERVAL_S)

    def _read(self) -> None:
        offset = 0
        while True:
            with suppress(ClientError), NebulaClient(self._brokers, client_id="chaos-reader") as client:
                for record in client.consume(RECORDS_TOPIC, 0, offset):
                    offset = record.offset + 1
                    self.count.read(int(record.value or 0))
            time.sleep(0.5)

    def _publish_totals(self) -> None:
        with NebulaClient(self._brokers, client_id="chaos-count") as client:
            while True:
                count = self.count
                totals = {"acknowledged": count.acknowledged, "lost": count.lost, "doubled": count.doubled}
                with suppress(ClientError):
                    client.publish(
                        TOTALS_TOPIC, None, {**totals, "silence_ms": round(self._longest_pause_s * 1000)}, timeout=5
                    )
                time.sleep(1.0)
