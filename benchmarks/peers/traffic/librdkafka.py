"""The traffic generator with librdkafka, through confluent-kafka. `generators` describes its input and output."""

import itertools
import json
import os
import sys
import threading
import time
from functools import partial
from typing import Any

from confluent_kafka import Consumer, Producer


def now_us() -> int:
    return time.monotonic_ns() // 1000


def sleep_until(moment_us: int) -> None:
    time.sleep(max(0, moment_us - now_us()) / 1e6)


class Generator:
    """One thread for each producer and each consumer."""

    def __init__(self, plan: dict[str, Any]) -> None:
        self.plan = plan
        self.measured = range(0)
        self.assigned = threading.Semaphore(0)
        self.sent: list[int] = []
        self.failures: list[Any] = []
        self.ack_times: list[int] = []
        self.delivery_times: list[int] = []
        self.ack_us: list[int] = []
        self.end_to_end_us: list[int] = []

    def consume(self, group: int) -> None:
        config = {"group.id": f"group-{group}", "auto.commit.interval.ms": 1000, "heartbeat.interval.ms": 500}
        consumer = Consumer(config | {"bootstrap.servers": self.plan["brokers"], "auto.offset.reset": "earliest"})
        consumer.subscribe([self.plan["topic"]], on_assign=lambda *_: self.assigned.release())
        while True:
            message = consumer.poll(1.0)
            value = message.value() if message is not None and not message.error() else None
            if value:
                self.delivery_times.append(now_us())
            if value and (due := int.from_bytes(value[:8])) in self.measured:
                self.end_to_end_us.append(now_us() - due)

    def produce(self, start: int) -> None:
        producer = Producer({"bootstrap.servers": self.plan["brokers"], "linger.ms": 1, "enable.idempotence": True})
        threading.Thread(target=self.poll_deliveries, args=(producer,), daemon=True).start()
        rate = self.plan["rate"]
        filler = os.urandom(self.plan["size"] - 8)
        for number in itertools.count():
            due = start + number * self.plan["producers"] * 1_000_000 // rate if rate else now_us()
            if due >= self.measured.stop:
                break
            sleep_until(due)
            while len(producer) > 10_000:
                time.sleep(0.001)
            if due in self.measured:
                self.sent.append(due)
            value = due.to_bytes(8) + filler
            producer.produce(self.plan["topic"], value, os.urandom(8), on_delivery=partial(self.delivered, due))
        producer.flush(30)

    def poll_deliveries(self, producer: Producer) -> None:
        while True:
            producer.poll(1.0)

    def delivered(self, due: int, error: Any, _message: Any) -> None:
        if error is not None:
            self.failures.append(error)
            return
        self.ack_times.append(now_us())
        if due in self.measured:
            self.ack_us.append(now_us() - due)

    def run(self) -> dict[str, Any]:
        plan = self.plan
        groups = [group for group in range(plan["groups"]) for _ in range(plan["members"])]
        for group in groups:
            threading.Thread(target=self.consume, args=(group,), daemon=True).start()
        for _ in groups:
            self.assigned.acquire()
        start = now_us()
        begin = start + int(1e6 * plan["warm_up_s"])
        self.measured = range(begin, begin + int(1e6 * plan["seconds"]))
        producers = [threading.Thread(target=self.produce, args=(start,)) for _ in range(plan["producers"])]
        for thread in producers:
            thread.start()
        for moment, word in ((self.measured.start, "begin"), (self.measured.stop, "end")):
            sleep_until(moment)
            print(word, flush=True)
        for thread in producers:
            thread.join()
        deadline = time.monotonic() + 20
        while len(self.end_to_end_us) < len(self.sent) * plan["groups"] and time.monotonic() < deadline:
            time.sleep(0.05)
        return {
            "sent": len(self.sent),
            "failed": len(self.failures),
            "acked_in_time": sum(moment in self.measured for moment in self.ack_times),
            "consumed_in_time": sum(moment in self.measured for moment in self.delivery_times),
            "ack_us": self.ack_us,
            "end_to_end_us": self.end_to_end_us,
        }


if __name__ == "__main__":
    print(json.dumps(Generator(json.load(sys.stdin)).run()), flush=True)
    os._exit(0)  # the consumers' threads are still inside librdkafka
