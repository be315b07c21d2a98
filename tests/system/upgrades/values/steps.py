"""The programs and requests with which a release fills a data directory, with the ports of the manual.

For a new kind of stored data, add a step, and set its `since` to the level in development.
"""

import json
import shlex
from typing import Any, NamedTuple

from nebula.levels import Level


class Step(NamedTuple):
    """A line for a shell, or a Python program."""

    text: str
    name: str = ""
    """The name of a Python program. A shell line is its own name."""
    since: Level = 1
    """The level of the first release that supports the step. Earlier releases do not run it."""

    @property
    def title(self) -> str:
        return self.name or self.text


def program(name: str, text: str, **more: Any) -> Step:
    """A program that has a `client`."""
    body = "".join(f"    {line}\n" for line in text.strip().splitlines())
    return Step(
        f"from nebula.client import NebulaClient\nwith NebulaClient.at('127.0.0.1:7001') as client:\n{body}",
        name,
        **more,
    )


def get(path: str, **more: Any) -> Step:
    return Step(f"curl -s 127.0.0.1:8001{path.replace('&', chr(92) + '&')}", **more)


def send(method: str, path: str, body: Any, media_type: str = "application/json", **more: Any) -> Step:
    text = body if isinstance(body, str) else json.dumps(body)
    options = f"-X {method} -H content-type:{media_type} --data-binary {shlex.quote(text)}"
    return get(path, **more)._replace(text=get(path).text.replace("-s", f"-s {options}", 1))


def register(subject: str, schema: Any, kind: str = "AVRO") -> Step:
    text = schema if isinstance(schema, str) else json.dumps(schema)
    return send("POST", f"/subjects/{subject}/versions", {"schema": text, "schemaType": kind})


def record(name: str, **fields: Any) -> dict[str, Any]:
    """An Avro record."""
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


PAYMENT = record(
    "Payment",
    cents="long",
    note=["null", "string"],
    at={"type": "long", "logicalType": "timestamp-millis"},
    sum={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
    tags={"type": "array", "items": "string"},
)
PET = record("Pet", animal=[record("Cat", lives="int"), record("Dog", tricks="int")])
EVENT = """syntax = "proto3"; import "google/protobuf/struct.proto"; import "google/protobuf/timestamp.proto";
message Event { int64 id = 1; google.protobuf.Struct s = 2; google.protobuf.Timestamp at = 3; }"""
POINT = 'syntax = "proto3"; message Point { int32 x = 1; string name = 2; repeated double path = 3; }'
USER = {"type": "object", "properties": {"name": {"type": "string"}}}
CELERY = """
import datetime, celery, nebula.celery
app = celery.Celery(broker="nebula://127.0.0.1:7001/shop")
"""

FILLING = [
    program("fill the topics", r"""
def fill(topic, values, partitions=1):
    client.create_topic(topic, partitions)
    for number, value in enumerate(values):
        headers = {"trace": b"\xff\x00", "by": "é"} if number == 1 else {}
        client.publish(topic, f"k{number}", value, headers=headers, timestamp_ms=1700000000000 + 1000 * number)
fill("orders", ['{"id": 1, "sum": 1.5, "to": {"city": "Köln"}, "tags": ["a"]}', '{"id":2,"sum":2}', '{"id": 3, "paid": true}', None])
fill("bills", [f"bill {number}" for number in range(12)], 3)
fill("mixed", ["text", b"\xff\xfe", "", None, "base64:AA==", "two\nlines"])
fill("phones", ['{"phone": "+49 30 1234", "change": "-5%", "n": -5}', '{"phone": "@ada", "change": "=1+1", "n": 1}'])
fill("shares", ['{"share": 0.3333333333333333333333333333}', '{"share": 1}'])
fill("ids", ['{"id": 12345678901234567891}', '{"id": 1}'])
payment = b"\0\0\0\0\1\x54\x02\x02x\x80\xa0\xab\xfe\xf9\x62\x04\x07\xc6\x02\x02a\x00"
for topic in ("payments-in", "retry-payments-in", "staging_payments"):
    fill(topic, [payment])
fill("pets", [b"\0\0\0\0\2\x00\x12", b"\0\0\0\0\2\x02\x06"])
fill("events", [b"\0\0\0\0\3\0\x08\x07\x12\x10\x0a\x0e\x0a\x01a\x12\x09\x11\0\0\0\0\0\0\xf8\x3f\x1a\x02\x08\x01"])
fill("points", [b"\0\0\0\0\4\0\x08\x07\x12\x01p"])
fill("users", [b'\0\0\0\0\5{"name": "Ada"}'])
fill("longs", [(1 << 25 | 0x12).to_bytes(8)])
client.create_topic("state", 2, configs={"cleanup.policy": "compact", "retention.ms": "-1"})
with client.consume("orders", group="auditors") as records:
    next(records)
    records.commit()
"""),  # noqa: E501
    program("set a quota", 'client.alter_quota({"client-id": "a"}, {"producer_byte_rate": 1e6})'),
    program("finish a job", """
with client.consume("orders", group="workers", protocol="share", timeout=60) as jobs:
    next(jobs)
    jobs.commit()
"""),
    register("payments-in-value", PAYMENT),
    register("pets-value", PET),
    register("events-value", EVENT, "PROTOBUF"),
    register("points-value", POINT, "PROTOBUF"),
    register("users-value", USER, "JSON"),
    register(":.dc1:pets-value", PET),
    send("PUT", "/config", {"compatibility": "FULL"}),
    send("PUT", "/config/users-value", {"compatibility": "NONE"}),
    program("schedule records", """
for topic in ("later", "cancelled", "due"):
    client.create_topic(topic, 2)
client.publish("later", "k", "first", at=4000000000, schedule_id="replaced")
client.publish("later", "k", "second", at=4000000001.5, schedule_id="replaced", headers={"h": "v"}, partition=1)
client.publish("later", None, None, at=4000000002, schedule_id="tombstone")
client.publish("later", "k", "never", at=4000000003, schedule_id="cancelled")
client.cancel_schedule("later", "cancelled")
for name in "abc":
    client.publish("cancelled", "k", "v", at=4000000000, schedule_id=name)
client.publish("due", "k", "v", at=1700000000, schedule_id="delivered", headers={"h": "v"})
next(client.consume("due", timeout=60))
""", since=6),
    program("stop a worker behind finished records", """
import threading
client.create_topic("chores", 1)
client.publish_many("chores", [(key, "v") for key in "abcd"])
started = threading.Barrier(4, timeout=60)
def handle(record):
    started.wait()
    1 / (record.offset % 2)
try:
    client.run(handle, "chores", group="cleaners", concurrency=4, errors=())
except ZeroDivisionError:
    pass
""", since=6),
    program("send Celery tasks", CELERY + """
app.send_task("add", (1, 2), {"unit": "é"}, task_id="now")
app.send_task("add", (3, 4), task_id="later", eta=datetime.datetime(2096, 1, 2, tzinfo=datetime.UTC))
""", since=6),
]  # fmt: skip
