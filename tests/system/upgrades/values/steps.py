"""The commands, requests and programs that the gate runs, with the ports of the manual.

A step is compared with each release under which it ends with its `status`. The latest release must support it, so set
`since` to the level in development for a new feature. Give a step that writes its own topic, so that other steps do not
depend on its support.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from nebula.levels import EIGHTH, FIFTH, FIRST, FOURTH, NINTH, SECOND, SEVENTH, SIXTH, Level
from tests.support import ROOT
from tests.system.manual.manual import blocks, commands
from tests.system.upgrades.releases import Release


class Step(NamedTuple):
    """A line for a shell, or a Python program."""

    text: str
    name: str = ""
    """The name of a Python program. A shell line is its own name."""
    status: int = 0
    """The exit status or, for a refused request, the HTTP status."""
    older: str = ""
    """The text to append for the behavior of 0.2.0, where 0.3.0 has another default."""
    older_consume: dict[str, Any] | None = None
    """The arguments of `consume` with the same purpose."""
    since: Level = FIRST
    """The level of the first release that supports the step. Earlier releases do not run it."""

    @property
    def title(self) -> str:
        return self.name or self.text


def lines(text: str, **more: Any) -> list[Step]:
    """A step for each line."""
    return [Step(line, **more) for line in text.strip().splitlines()]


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
COMMITS = {"commit_on_close": True}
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
""", since=SIXTH),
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
""", since=SIXTH),
    program("send Celery tasks", CELERY + """
app.send_task("add", (1, 2), {"unit": "é"}, task_id="now")
app.send_task("add", (3, 4), task_id="later", eta=datetime.datetime(2096, 1, 2, tzinfo=datetime.UTC))
""", since=SIXTH),
]  # fmt: skip

READING_COMMANDS = [
    *lines(r"""
nebula topic list -o json
nebula topic describe bills -o json
nebula topic describe state -o json
nebula group list -o json
nebula group describe auditors -o json
nebula group lag auditors -o json
nebula members -o json
nebula leader -o json
nebula raft -o json
nebula doctor -o json
nebula explain orders-0
nebula quota list -o json
nebula txn list -o json
nebula errors -o json
nebula errors NEB-1107 -o json
nebula config topic -o json
nebula config topic retention.ms -o json
nebula config node -o json
nebula config node port -o json
nebula upgrade
nebula topic consume mixed -e
nebula topic consume mixed -e -J
nebula topic consume bills -p 0 -e -f '%t %p %o %T %k %K %s %S\n'
nebula topic consume orders -e -s 1 -n 2 -f '%h %s\n'
nebula topic consume orders -e -s -2 -J
nebula topic consume orders -s @1700000001000 -u @1700000003000
nebula topic consume orders -e --grep paid --key k2
nebula topic consume payments-in -e
nebula topic consume payments-in -e -J --decode
nebula topic consume payments-in -e --no-decode
nebula topic consume retry-payments-in -e
nebula topic consume staging_payments -e
nebula topic consume points -e
nebula topic consume users -e
nebula topic consume longs -e
nebula schema list -o json
nebula schema show pets-value
nebula sql 'select * from orders' -o json
nebula sql 'select * from orders' -o csv
nebula sql 'select * from mixed' -o ndjson
nebula sql 'select _partition, count(*) as n from bills group by 1 order by 1' -o json
nebula sql 'select sum(id) as total from orders' -o ndjson
nebula sql 'select id from ids' -o json
nebula sql 'select * from "payments-in"' -o json
nebula sql 'select cents from staging_payments' -o json
nebula sql 'select * from points' -o json
"""),
    *lines("""
nebula topic consume pets -e
nebula topic consume events -e
nebula sql 'select animal from pets' -o json
nebula sql 'select s from events' -o json
""", older=" --as-declared"),
    Step("nebula sql 'select phone, change, n from phones' -o csv", older=" --no-escape-formulas"),
    Step("nebula sql 'select share from shares' -o json", older=" --round-fractions"),
    *lines("""
nebula topic create orders
nebula topic alter orders -c nothing=1
nebula topic describe nothing
nebula group describe nobody
""", status=1),
    *lines("nebula topic nothing\nnebula topic list --nothing", status=2),
    Step("nebula topic list -b 127.0.0.1:1", status=3),
]  # fmt: skip

READING_REQUESTS = [
    *map(get, """
/ /healthz /readyz /metrics /api/cluster /api/me /api/nodes /api/stop?node=n1 /api/topics /api/topics/orders /api/groups
/api/groups/auditors /api/raft /api/raft?topic=orders&partition=0 /api/map /api/rights /api/users
/api/may?user=a&name=orders
/api/history?at=-5 /api/records?topic=orders
/topics/mixed/records /topics/bills/records?partition=1&from=1&limit=2 /topics/orders/records?from=-2
/topics/payments-in/records?decode=true /topics/staging_payments/records?decode=true
/topics/orders/records?format=ndjson
/subjects /subjects/pets-value/versions /subjects/payments-in-value/versions/1 /subjects/points-value/versions/latest
/schemas/ids/5 /schemas/ids/1/versions /schemas/types /contexts /config /config/users-value /mode
/config/pets-value?defaultToGlobal=true /config/:.dc1:pets-value?defaultToGlobal=true
""".split()),  # noqa: SIM905  # noqa: E501
    get("/topics/pets/records?decode=true", older=r"\&as_declared=true"),
    get("/topics/phones/records?format=csv", older=r"\&escape_formulas=false"),
    get("/topics/orders/records?format=events&from=earliest&limit=2", older=r"\&topic_tag=false"),
    send("POST", "/subjects/pets-value", {"schema": json.dumps(PET)}),
    send("POST", "/compatibility/subjects/pets-value/versions/latest", {"schema": '"int"'}),
    send("POST", "/subjects/pets-value/versions", {"schema": '"int"'}, status=409),
    send("POST", "/subjects/other-value/versions", {"schema": "{"}, status=422),
    *(get(path, status=404, since=SECOND) for path in ("/api/topics/nothing", "/api/nothing")),
    *(get(path, status=404, since=FOURTH) for path in ("/topics/nothing/records", "/subjects/nothing/versions")),
    get("/topics/orders/records?limit=x", status=400),
]  # fmt: skip

JSON_LINES = (
    '{"key":{"id":1,"region":"é"},"value":{"n":[1,2.50]},"headers":{"h":{"a":1}}}\n{"key":{"id":1e3},"value":null}\n'
)
LOG_LINES = '{"level": "info", "text": "a"}\n{"level": "warn", "text": "b"}\n'

WRITING = [
    *lines(r"""
nebula topic create more -p 2
nebula topic alter more -c retention.ms=1000000
nebula topic describe more -o json
nebula topic delete more --yes
nebula topic create keyed -p 7
printf 'a=1\nb=2\nünï=3\nlonger key=4\n=5\n' | nebula topic produce keyed -K =
printf 'a=\n' | nebula topic produce state -K = -Z
nebula topic produce plain -m hello -k k -H a=b
printf 'one\r\n\n\xff\n' | nebula topic produce plain -z gzip
nebula topic consume mixed -e -J | nebula topic produce copy -J
printf 'key,value\nk,"a,b"\nl,\n' | nebula topic produce cells --csv
nebula topic create json-keys -p 7
nebula topic create posted-keys -p 7
nebula topic consume orders -g printer -n 2
nebula topic consume orders -g printer -n 1
nebula group reset printer -t orders --to 1 --yes
echo '{"type": "string"}' | nebula schema register names-value -
"""),
    *lines(r"""
nebula group reset waiting -t orders --to 1 --queue
nebula topic resend orders --to json-keys
nebula tier grace
nebula tier purge
""", since=SEVENTH),
    *lines("""
nebula topic create orders --if-not-exists
nebula topic resend orders --group billing
nebula members balance --replicas 1
nebula doctor --bundle -o json
echo '[topics.orders]' | nebula apply - --check -o json
""", since=EIGHTH),
    Step("nebula doctor --allow-fenced", since=NINTH),
    Step("nebula group pause workers --for 1m", since=NINTH),
    Step("nebula group resume workers", since=NINTH),
    Step(r"printf 'city,n\nKöln,1\n' | nebula topic produce rows --csv", older=" --normalize-json"),
    Step(f"printf %s {shlex.quote(JSON_LINES)} | nebula topic produce json-keys -J", older=" --normalize-json"),
    send("POST", "/topics/posted-keys/records?header=by=curl", JSON_LINES, "application/x-ndjson",
         older=r"\&normalize_json=true"),
    send("POST", "/topics/posted/records?key=a%20b&header=h=v", '{"n":1}'),
    send("POST", "/topics/posted/records", '{"key": "k", "value": "base64:/w==", "timestamp": 1700000000000}',
         "application/x-ndjson"),
    send("POST", "/topics/logs/records", LOG_LINES, "application/jsonl"),
    send("POST", "/topics/readings-in/records?key=k", '{"value": 21}\n', "application/jsonl", older=r"\&lines=false"),
    send("POST", "/topics/refused/records", LOG_LINES, "application/x-ndjson", status=400),
    register("more-value", record("More", n="int")),
    send("DELETE", "/subjects/more-value", ""),
    program("publish text and bytes", """
client.create_topic("scalars", 5)
for key, value in enumerate(["é", b"\\xff", None]):
    print(client.publish("scalars", f"key {key}", value, headers={"h": "v"}))
"""),
    program("publish a dict", 'client.publish("dicts", "k", {"a": [1, 2.5, "é"]})'),
    program("publish a dataclass", """
import dataclasses, datetime, decimal
Order = dataclasses.make_dataclass("Order", ["sum", "due"])
client.publish("classes", "k", Order(decimal.Decimal("1.10"), datetime.date(2026, 1, 2)))
"""),
    program("publish many", """
client.create_topic("many", 5)
print(client.publish_many("many", [(f"k{number}", "v") for number in range(20)]))
print(client.offsets("many"))
"""),
    program("read a record", """
for each in client.consume("mixed", until_end=True):
    print(each.topic, each.partition, each.offset, each.timestamp, each.key, each.value, list(each.headers))
"""),
    program("poll and close", """
for _ in range(2):
    with client.consume("mixed", group="batches") as records:
        print([each.offset for each in records.poll(timeout=60, max_records=2)])
""", older_consume=COMMITS),
    program("leave a loop", """
with client.consume("mixed", group="leavers") as records:
    for each in records:
        if each.offset == 2:
            break
""", older_consume=COMMITS),
    program("fail in a loop", """
try:
    with client.consume("mixed", group="failing") as records:
        for each in records:
            1 / (each.offset - 2)
except ZeroDivisionError:
    pass
""", older_consume=COMMITS),
    program("send a dead letter", """
class Counting(NebulaClient):
    def publish(self, topic, *record, **more):
        print(topic)
        return super().publish(topic, *record, **more)
[first, *_] = client.consume("mixed", until_end=True)
with Counting.at("127.0.0.1:7001") as counting, counting.dead_letters(first):
    first.json()
"""),
    program("encode values in a subclass", """
class Encoding(NebulaClient):
    def publish(self, topic, key, value, **more):
        return super().publish(topic, key, value.hex(), **more)
[first, *_] = client.consume("mixed", until_end=True)
with Encoding("127.0.0.1:7001") as encoding, encoding.dead_letters(first, "encoded-dead"):
    first.json()
print([each.value for each in client.consume("encoded-dead", until_end=True)])
client.delete_topic("encoded-dead")
""", since=FIFTH),
    program("redirect a dead letter in a subclass", """
class Redirecting(NebulaClient):
    def publish(self, topic, key, value, **more):
        return super().publish("all-letters" if topic.endswith("-dead") else topic, key, value, **more)
[first, *_] = client.consume("mixed", until_end=True)
with Redirecting("127.0.0.1:7001") as redirecting, redirecting.dead_letters(first):
    first.json()
print([each.value for each in client.consume("all-letters", until_end=True)])
client.delete_topic("all-letters")
""", since=SIXTH),
    program("override each method", """
def logged(name):
    return lambda self, *given, **more: (print(name), getattr(NebulaClient, name)(self, *given, **more))[1]
names = "publish publish_many publish_later flush consume create_topic describe_topic delete_topic offsets decode close".split()
with type("Logging", (NebulaClient,), {name: logged(name) for name in names})("127.0.0.1:7001") as logging:
    logging.create_topic("overridden", 1)
    logging.publish("overridden", "k", {"n": 1})
    logging.publish_many("overridden", [("k", {"n": 2})])
    logging.publish_later("overridden", "k", {"n": 3})
    logging.flush()
    print([logging.decode(each) for each in logging.consume("overridden", until_end=True)], logging.offsets("overridden"))
    logging.delete_topic("overridden")
""", since=FIFTH),  # noqa: E501
    program("set each setting", """
import dataclasses, time
from nebula.client import Settings
def outcome(act, **settings):
    try:
        with NebulaClient("127.0.0.1:7001", **settings) as chosen:
            return act(chosen)
    except Exception as error:
        return type(error).__name__
client.create_topic("settings", 1)
defaults = {each.name: getattr(Settings(), each.name) for each in dataclasses.fields(Settings)}
for settings in (defaults, {"acks": 1, "idempotence": False}, {"compression": "gzip"}, {"max_request_bytes": 1000, "batch_bytes": 500}):
    print(outcome(lambda chosen: chosen.publish("settings", "k", "v" * 2000)["offset"], **settings))
with NebulaClient("127.0.0.1:7001", transactional_id="settings") as writer, writer.transaction():
    writer.publish("settings", "k", "not committed")
    for isolation in ("read_committed", "read_uncommitted"):
        print(outcome(lambda chosen: len(list(chosen.consume("settings", until_end=True))), isolation=isolation))
def hang(chosen):
    records = chosen.consume("settings", group="hanging", auto_commit=False)
    records.poll(timeout=60)
    print([member.client_id for member in client.describe_group("hanging").members])
    while client.describe_group("hanging").members:
        time.sleep(0.1)
    time.sleep(1)
    records.poll(timeout=5)
print(outcome(hang, max_poll_interval=3, heartbeat_interval=0.2, client_id="chosen"))
print(outcome(lambda chosen: list(chosen.consume("absent", until_end=True)), topic_wait=0))
client.delete_topic("settings")
""", since=FIFTH),  # noqa: E501
    program("resend dead letters", """
for topic in ("returned", "returned-dead"):
    client.create_topic(topic, 1)
client.publish_many("returned-dead", [("k", "v", {"h": "1", "dead.topic": "returned"}), ("k", "no letter")])
print([tuple(client.resend_dead_letters("returned-dead", dry_run=dry)) for dry in (True, False, False)])
print([(each.key, each.value, each.headers) for each in client.consume("returned", until_end=True)])
for topic in ("returned", "returned-dead"):
    client.delete_topic(topic)
""", since=FIFTH),
    program("abort a transaction", """
with NebulaClient("127.0.0.1:7001", transactional_id="t") as writer:
    for value in ("aborted", "committed"):
        try:
            with writer.transaction():
                writer.publish("exactly", "k", value)
                assert value == "committed"
        except AssertionError:
            pass
print(next(client.consume("exactly")).value)
"""),
    program("read a table", """
table = client.table("orders")
print(table.schema.names, table.schema.types, table.to_pylist())
"""),
    program("name errors", """
from nebula.errors import ClientError
for call in (lambda: client.create_topic("orders", 1), lambda: client.offsets("nothing"), lambda: client.publish("a b", "k", "v")):
    try:
        call()
    except ClientError as error:
        print(error.code, error.retriable)
"""),  # noqa: E501
    Step("python examples/consume.py --topic mixed --group once -n 1", older_consume=COMMITS),
]  # fmt: skip

JOBS = [
    *lines("""
nebula schedule status -o json
nebula schedule status later -o json
nebula schedule list later -o json
nebula schedule list later --limit 1 -o json
nebula topic consume __schedules.later -e -J
nebula topic describe __schedules.later -o json
nebula schedule reconcile later
nebula schedule cancel cancelled a c
nebula topic consume __schedules.cancelled -e -J
nebula schedule list shop.celery -o json
nebula topic describe shop.celery -o json
""", since=SIXTH),
    Step("nebula schedule list nothing", status=1, since=SIXTH),
    *(get(path, since=SIXTH) for path in ("/topics/later/schedules", "/api/schedules?q=later", "/api/schedules/later")),
    get("/api/failures", since=EIGHTH),
    send("POST", "/topics/cancelled/schedules?at=@4000000000&id=d&key=k&header=h=v", "posted", "text/plain",
         since=SIXTH),
    send("DELETE", "/topics/cancelled/schedules?id=b", "", since=SIXTH),
    send("POST", "/topics/cancelled/schedules", "no time", "text/plain", status=400, since=SIXTH),
    Step("nebula topic consume __schedules.cancelled -e -s -2 -J", since=SIXTH),
    Step("nebula topic create recurring -p 1", since=EIGHTH),
    *lines("""
nebula schedule create recurring nightly -m v -k k -H h=v --cron '0 3 * * *' --zone Europe/Berlin --at @4000000000
nebula schedule create recurring hourly -m v --every 1h --at @4000000000
""", since=EIGHTH),
    send("POST", "/topics/recurring/schedules?at=@4000000001&id=weekly&every=1w", "v", "text/plain", since=EIGHTH),
    Step("nebula schedule list recurring --recurring -o json", since=NINTH),
    program("list recurring schedules", """
print([(each.id, each.at, each.cron, each.zone, each.every) for each in client.schedules("recurring")[0].next])
""", since=EIGHTH),
    program("list schedules", """
(status,) = client.schedules("later")
print(status.topic, status.state, status.pending, status.due, status.late_s, status.next_at, status.error)
print([(each.id, each.at, each.offset) for each in status.next])
""", since=SIXTH),
    program("reuse the ID of a delivered schedule", """
client.publish("due", "k", "again", at=1700000000, schedule_id="delivered")
records = client.consume("due", timeout=60)
print([next(records).value for _ in range(2)])
""", since=SIXTH),
    program("delete a topic with a schedule", """
client.create_topic("closed", 1)
client.publish("closed", "k", "for the deleted topic", at=4000000000)
client.delete_topic("closed")
client.create_topic("closed", 1)
print(len([each for each in client.topics(internal=True) if each == "__schedules.closed"]))
client.publish("closed", "k", "v", at=4000000000)
print(client.delete_topic("closed"), client.delete_topic("__schedules.closed"))
""", since=SIXTH),
    program("resume a worker", """
import threading
stop = threading.Event()
def handle(record):
    print(record.offset)
    if record.key == b"last":
        stop.set()
client.publish("chores", "last", "v")
client.run(handle, "chores", group="cleaners", order="partition", stop=stop)
""", since=SIXTH),
    program("retry in a worker", """
import threading
stop = threading.Event()
def handle(record):
    print(record.value)
    if record.value == b"last":
        return stop.set()
    raise {b"invalid": ValueError, b"failing": OSError}[record.value]
client.publish_many("attempts", [("k", "invalid"), ("k", "failing"), ("k", "last")])
client.run(handle, "attempts", group="triers", pause=0.01, stop=stop)
""", since=SIXTH),
    program("retry a job for hours", """
import contextlib, threading
from nebula.client import Retry
stop = threading.Event()
def handle(job):
    print(job.topic, job.offset, job.value, job.deliveries)
    if job.deliveries < 7:
        raise Retry(0, count=job.deliveries > 1)
    stop.set()
client.publish("webhooks", "k", "call")
client.run(handle, ["webhooks"], group="callers", protocol="share", retry_for=3600, max_pause=1, topic_order="strict",
           around_attempt=contextlib.nullcontext, stop=stop)
""", since=EIGHTH),
    *lines("""
nebula job list callers --state dead --error Timeout --limit 5 --cursor 0~webhooks~0~0 -o json
nebula job retry callers --all --yes
nebula job retry callers --error Timeout
nebula job discard callers --all --yes
nebula job discard callers --error Timeout
nebula job resend callers --all --yes
nebula job resend callers --error Timeout
""", since=NINTH),
    Step("nebula job describe callers webhooks-0@9 -o json", status=1, since=NINTH),
    *(get(path, since=NINTH) for path in ("/api/jobs/callers?state=dead", "/api/queues?q=nobody")),
    program("receive a Celery task", CELERY + """
with app.connection() as connection, connection.SimpleQueue(app.amqp.queues["celery"]) as queue:
    task = queue.get(timeout=60)
    print(task.headers["task"], task.headers["id"], task.payload, task.content_type, task.delivery_info)
""", since=SIXTH),
]  # fmt: skip

APPLICATION_TESTS = """
import pytest
def stored(nebula, **settings):
    client = nebula.client(**settings)
    client.publish("orders", "k", "v")
    return len(list(client.consume("orders", until_end=True)))
def test_fixture(nebula):
    assert stored(nebula) == 1 and nebula.bootstrap and nebula.registry_url
def test_fault_happens(nebula):
    nebula.lose_ack("orders")
    assert stored(nebula) == 1
def test_fault_never_happens(nebula):
    nebula.fail_commit("billing", nth=2)
@pytest.mark.nebula_replay('fail_commit("billing")')
def test_marker(nebula):
    assert_commit(nebula)
@pytest.mark.nebula_faults("fail_commit")
def test_search(nebula):
    assert_commit(nebula)
@pytest.mark.nebula_faults(False)
def test_no_search(nebula):
    assert_commit(nebula)
def assert_commit(nebula):
    stored(nebula)
    with nebula.client().consume("orders", group="billing", auto_commit=False) as orders:
        next(orders)
        orders.commit()
"""
PYTEST = f"""
import os, pathlib, re, subprocess, sys
pathlib.Path("test_application.py").write_text({APPLICATION_TESTS!r})
command = [sys.executable, "-m", "pytest", "-p", "nebula.testing.pytest_plugin", "-rA", "test_application.py", *options]
done = subprocess.run(command, env=os.environ | dict(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"), capture_output=True, text=True)
outcomes = sorted(re.findall(r"^(PASSED|FAILED|ERROR) test_application.py::([a-z_]+)", done.stdout, re.M))
assert outcomes, done
print(done.returncode, outcomes)
"""  # noqa: E501
TESTING = [
    *(Step(f"options = {shlex.split(options)}{PYTEST}", f"pytest {options}", since=SIXTH) for options in (
        "-k 'not search'",
        "-k search --nebula-faults=2 --nebula-seed=1",
        """-k test_search --nebula-replay 'lose_ack("orders")'""",
    )),
    Step("""
import subprocess, sys
application = (
    "import os, nebula; client = nebula.NebulaClient(os.environ['KAFKA_BOOTSTRAP_SERVERS']);"
    "client.publish('orders', 'k', 'v'); orders = client.consume('orders', group='billing', auto_commit=False);"
    "next(orders); orders.commit()"
)
nebula = [sys.executable, "-c", "from nebula.cli.main import main; main()", "test"]
for options in (["--faults", "1", "--kind", "lose_ack"], ["--replay", 'fail_commit("billing")']):
    print(subprocess.run([*nebula, *options, "--", sys.executable, "-c", application], capture_output=True).returncode)
""", "run nebula test", since=SEVENTH),
]  # fmt: skip

TWO_CLUSTERS = """
import pathlib, subprocess, sys
from nebula.testing import Broker
def mirror(*words):
    command = [sys.executable, "-c", "from nebula.cli.main import main; main()", "mirror", *words]
    print(words, subprocess.run([*command, "-b", standby.bootstrap], capture_output=True).returncode)
with Broker() as source:
    sources = pathlib.Path("sources.toml").absolute()
    sources.touch(0o600)
    sources.write_text(f'[old]\\nbrokers = "{source.bootstrap}"')
    with Broker(sources_file=str(sources)) as standby:
        old, new = source.client(), standby.client()
        old.create_topic("jobs", 1)
        old.publish("jobs", "k", "v")
        old.alter_group_configs("mailers", {"share.delivery.count.limit": 3})
        new.alter_group_configs("mailers", {"share.delivery.count.limit": 4})
        mirror("create", "old", %s)
        mirror("promote", "old", %s)
        print([each.value for each in new.consume("jobs", until_end=True)])
        print(new.group_configs("mailers")["share.delivery.count.limit"].value)
        fence = old.topic_configs("jobs").get("nebula.mirror.fenced")
        print(fence is not None and fence.value == "true")
"""
MIRRORS = [
    Step(TWO_CLUSTERS % ("'--access'", ""), "promote a mirror", since=SIXTH),
    Step(TWO_CLUSTERS % ("'--users'", "'--fence'"), "promote a mirror with a fence", since=SEVENTH),
]

OUTPUT_OF = """
import json, os, subprocess, sys
def output_of(*words):
    command = [sys.executable, "-c", "from nebula.cli.main import main; main()", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
"""
SEVERAL_CLUSTERS = [
    Step(OUTPUT_OF + """
import yaml
[job] = yaml.safe_load(output_of("generate", "prometheus", "127.0.0.1:8001", "--cluster", "east"))["scrape_configs"]
print(job["job_name"], job["static_configs"])
""", "label a cluster for Prometheus", since=SEVENTH),
    Step(OUTPUT_OF + """
from nebula.testing.processes import ProcessCluster
os.environ["XDG_CONFIG_HOME"] = os.path.abspath("contexts")
del os.environ["NEBULA_BROKERS"]
with ProcessCluster(1, secured=True) as east:
    output_of("login", os.path.join(east.directory, "secret"), "-b", east.bootstrap, "--context", "east")
    print(sorted(name for name in os.listdir("contexts/nebula") if name.startswith(("east.", "admin."))))
    print([json.loads(output_of("topic", "list", "-o", "json", *choice)) for choice in ((), ("-b", "east"))])
""", "log in with a context", since=SEVENTH),
    Step(OUTPUT_OF + """
from nebula.testing.processes import ProcessCluster
os.environ["XDG_CONFIG_HOME"] = os.path.abspath("drill")
output_of("context", "add", "live", os.environ["NEBULA_BROKERS"])
with ProcessCluster(1, secured=True) as new:
    output_of("login", os.path.join(new.directory, "secret"), "-b", new.bootstrap, "--context", "new", "--no-switch")
print([(row["name"], row["used"]) for row in json.loads(output_of("context", "list", "-o", "json"))])
""", "log in and keep the context", since=EIGHTH),
]  # fmt: skip

OBSERVING = [*READING_COMMANDS, *READING_REQUESTS, *WRITING, *JOBS, *TESTING, *MIRRORS, *SEVERAL_CLUSTERS]

RESERVED_NAME = re.compile(r'"(__[a-z][a-z_.-]*[a-z.-]|(?:nebula|dead)\.[a-z._-]+)"')
"""A string in Nebula's source that can be the name or the prefix of an internal topic, or the name of a header."""


def reserved_names(source: Path) -> set[str]:
    return {name for file in source.glob("nebula/**/*.py") for name in RESERVED_NAME.findall(file.read_text())}


def of_reserved_names(release: Release) -> tuple[list[Step], list[Step]]:
    """The filling and the observing steps of a program that uses the names which were reserved after a release."""
    if release.level < FIFTH:
        return [], []
    new = sorted(reserved_names(ROOT) - reserved_names(Path(release.path)))
    topics = ["reserved", *(f"{name}reserved" if name[-1] in ".-" else name for name in new if name.startswith("__"))]
    create = f"for topic in {topics}:\n    client.create_topic(topic, 1)"
    use = f"""
for topic in {topics}:
    client.publish(topic, "k", "v", headers=dict.fromkeys({new}, "1"))
    print(topic in client.topics(), [(each.value, each.headers) for each in client.consume(topic, until_end=True)])
"""
    return [program("store reserved names", create + use)], [program("use reserved names", use)]


ON_ONE_NODE = re.compile(
    r"(.* \| )?(nebula (topic|group|schedule|schema|sql|quota|explain|backup (create|list) kept)"
    r"|python examples/(publish|consume|leader|bench_publish)|curl .*:8001/topics)"
    r"|(echo|printf) [^|]* > \S+$"
)
"""The lines of a manual that need only one running node."""
STARTS_A_BROKER = re.compile(r"nebula\.testing|def test_")


def of_manual(release: Release) -> Iterator[Step]:
    """The programs and commands of a release's manual that need only one running node, in the order of its pages."""
    source = Path(release.path)
    for page in (source / "README.md", *sorted(source.glob("docs/**/*.md"))):
        for number, block in enumerate(blocks(page.read_text()), 1):
            if block.kind == "python" and not STARTS_A_BROKER.search(block.text):
                yield Step(block.text, f"block {number} of {page.relative_to(source)}", older_consume=COMMITS)
            elif block.kind in ("console", "sh"):
                typed = (
                    [line for line, _output in commands(block)] if block.kind == "console" else block.text.splitlines()
                )
                for line in filter(ON_ONE_NODE.match, typed):
                    yield Step(line, older_consume=COMMITS if "python" in line else None)
