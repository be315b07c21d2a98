"""CPU time to encode and decode an Avro record of 20 fields, beside confluent-kafka: the best of several rounds, in µs.

    python benchmarks/serializers.py [--rounds 7]

A node in this process is the schema registry. Neither client asks it anything while it is timed.
"""

import argparse
import json
import time
import timeit
from collections.abc import Callable
from dataclasses import make_dataclass
from datetime import UTC, datetime
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from nebula.client import Message
from nebula.testing import Broker

CALLS = 2000
FIELDS: list[tuple[Any, Any]] = [
    *[("string", "customer-4711@example.com")] * 6,
    *[("long", 1_234_567)] * 5,
    *[("double", 19.9)] * 3,
    *[("boolean", True)] * 2,
    (["null", "string"], "gift"),
    (["null", "long"], None),
    ({"type": "long", "logicalType": "timestamp-millis"}, datetime(2026, 1, 2, tzinfo=UTC)),
    ({"type": "array", "items": "string"}, ["new", "paid"]),
]
"""The type and value of each field."""


def best_us(call: Callable[[], object], rounds: int) -> float:
    return min(timeit.repeat(call, timer=time.thread_time, number=CALLS, repeat=rounds)) / CALLS * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    rounds = parser.parse_args().rounds
    fields = [{"name": f"f{at}", "type": kind} for at, (kind, _value) in enumerate(FIELDS)]
    schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
    value = {f"f{at}": each for at, (_kind, each) in enumerate(FIELDS)}
    instance = make_dataclass("Order", list(value))(**value)
    context = SerializationContext("orders", MessageField.VALUE)
    with Broker() as broker, SchemaRegistryClient({"url": broker.registry_url}) as registry:
        client = broker.client()
        encode = client.serializer("orders-value", schema)
        their_encode, their_decode = AvroSerializer(registry, schema), AvroDeserializer(registry)
        data = encode(value)
        record = Message("orders", 0, 0, 0, None, data, ())
        if data != their_encode(value, context) or client.decode(record) != their_decode(data, context):
            raise SystemExit("the two clients disagree")
        print(f"{'':20}{'nebula':>8}{'confluent-kafka':>17}{'ratio':>7}")
        for name, ours, theirs in (
            ("encode a dict", lambda: encode(value), lambda: their_encode(value, context)),
            ("encode a dataclass", lambda: encode(instance), lambda: their_encode(vars(instance), context)),
            ("decode to a dict", lambda: client.decode(record), lambda: their_decode(data, context)),
        ):
            ours_us, theirs_us = best_us(ours, rounds), best_us(theirs, rounds)
            print(f"{name:20}{ours_us:8.1f}{theirs_us:17.1f}{ours_us / theirs_us:7.2f}")


if __name__ == "__main__":
    main()
