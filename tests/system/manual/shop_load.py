"""The applications of a shop, which run while an operator works, and check what they get.

| Application | Client | Work |
|---|---|---|
| `shop` | librdkafka | Publishes numbered records to `orders` and `mails` |
| `billing` | Python | Reads `orders` in a consumer group |
| `ledger` | Python | Copies `orders` to `bills` in transactions |
| `mailers` | Python | Takes the jobs of `mails` from a queue |

Each has the user of its name. Any exception counts as a failure, except those after which the manual says to continue.
"""

import ssl
import threading
import time
import traceback
from collections import Counter
from contextlib import suppress
from itertools import count

from confluent_kafka import Producer

from nebula import NebulaClient
from nebula.errors import TransactionAborted, TransactionUnknown
from nebula.testing.processes import START_S, eventually

PASSWORD = "the first password"
PAUSE_S = 0.2


class Application:
    """A thread that runs `work(is_stopping)`."""

    def __init__(self, work, failures):
        self._stopping = threading.Event()

        def run():
            try:
                work(self._stopping.is_set)
            except Exception:
                failures.append(traceback.format_exc())

        self._thread = threading.Thread(target=run, daemon=True)
        self._thread.start()

    def stop(self):
        self._stopping.set()
        self._thread.join(START_S)
        assert not self._thread.is_alive(), "an application does not stop"


class ShopLoad:
    def __init__(self, bootstrap, ca):
        self.bootstrap, self.ca = bootstrap, ca
        self.failures = []
        self.published = {"orders": [], "mails": []}
        self.billed, self.copied, self.mailed = [], [], []
        self.applications = {}

    def client(self, user, password=PASSWORD, **settings):
        trust = ssl.create_default_context(cafile=self.ca)
        return NebulaClient(self.bootstrap, user=user, password=password, ssl_context=trust, **settings)

    def producer(self, user, password=PASSWORD):
        sasl = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": password}
        tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": self.ca}
        return Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "log_level": 0} | sasl | tls)

    def start(self):
        for name in ("shop", "billing", "ledger", "mailers"):
            self.run(name, getattr(self, name))

    def run(self, name, work):
        self.applications[name] = Application(work, self.failures)

    def stop(self, *names):
        for name in names or list(self.applications):
            self.applications.pop(name).stop()

    def shop(self, is_stopping):
        def delivered(error, record):
            if error is not None:
                self.failures.append(f"a record of {record.topic()} has failed: {error}")
            else:
                self.published[record.topic()].append(int(record.value()))

        producer = self.producer("shop")
        for number in count():
            if is_stopping():
                break
            for topic in self.published:
                producer.produce(topic, str(number), str(number), on_delivery=delivered)
            time.sleep(PAUSE_S)
            producer.poll(0)
        assert producer.flush(START_S) == 0

    def billing(self, is_stopping, user="billing", password=PASSWORD):
        with (
            self.client(user, password) as client,
            client.consume("orders", group="billing", commit_on_close=True) as records,
        ):
            while not is_stopping():
                self.billed += [int(record.value) for record in records.poll(timeout=PAUSE_S)]

    def ledger(self, is_stopping):
        with self.client("ledger", transactional_id="ledger") as client:
            records = client.consume("orders", group="ledger")
            while not is_stopping():
                time.sleep(PAUSE_S)
                if batch := records.poll(timeout=PAUSE_S):
                    with suppress(TransactionAborted, TransactionUnknown):
                        with client.transaction(records):
                            for record in batch:
                                client.publish_later("bills", record.key, record.value)
                        self.copied += [int(stored_record.value) for stored_record in batch]

    def mailers(self, is_stopping):
        with self.client("mailers") as client, client.consume("mails", group="mailers", protocol="share") as jobs:
            while not is_stopping():
                self.mailed += [int(record.value) for record in jobs.poll(timeout=PAUSE_S)]

    def assert_progress(self, step):
        """Wait until each application has handled a record that was published after this call began."""
        newest = max(self.published["orders"], default=0) + 5

        def has_advanced():
            assert not self.failures, f"{step}:\n" + "\n".join(self.failures[:3])
            return all(max(each, default=0) > newest for each in (self.billed, self.copied, self.mailed))

        eventually(f"the load continues after {step}", has_advanced, START_S)

    def finish(self):
        """Stop the load. Check that no record is lost, and that none is stored or billed twice."""
        self.stop("shop")
        orders, mails = (Counter(self.published[topic]) for topic in ("orders", "mails"))
        with self.client("ledger", isolation="read_committed") as client:

            def stored(topic):
                return Counter(int(record.value) for record in client.consume(topic, until_end=True, timeout=START_S))

            eventually("the consumer has each order", lambda: set(self.billed) == set(orders), START_S)
            eventually("each job has run", lambda: set(self.mailed) == set(mails), START_S)
            eventually("each order has a bill", lambda: stored("bills").keys() == orders.keys(), START_S)
            self.stop()
            assert stored("orders") == stored("bills") == orders == Counter(range(len(orders)))
        assert not self.failures, "\n".join(self.failures[:3])
