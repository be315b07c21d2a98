"""Programs in the words of the first release's client, which every later one understands.
Each is given the cluster's addresses."""

CONFIGS = """
import json
from nebula.cluster.config_edits import BROKER, CLUSTER
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.group_configs import GROUPS

scopes = {"topic": DEFINITIONS, "broker": BROKER, "cluster": CLUSTER, "group": GROUPS}
print(json.dumps({scope: sorted(names) for scope, names in scopes.items()}))
"""
"""The configs that a release knows, by what they can be set for."""

WRITE = """
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120, delivery_timeout=120) as client:
    client.create_topic("plain", 2, 3, {"retention.ms": 3600000, "compression.type": "zstd"})
    client.create_topic("users", 1, 3, {"cleanup.policy": "compact", "segment.ms": 1000})
    client.create_topic("readings", 1, 3)
    client.create_topic("gone", 1, 3)
    client.publish("gone", "k", "v")
    client.delete_topic("gone")
    client.publish_many("plain", [("k%d" % n, "v%d" % n) for n in range(500)])
    for number in range(30):
        client.publish("users", "u%d" % (number % 3), None if number % 5 == 4 else "x" * number)
    with client.consume("plain", group="billing", timeout=30) as records:
        for count, record in enumerate(records, 1):
            if count == 100:
                records.commit()
                break
"""
"""Topics, records of several kinds, a deleted topic, and a group that has read a part.
A program of the manual reads partition 0 of "readings", and would wait for ever if its records went to another one."""

READ = """
import json, sys
from nebula.client import NebulaClient

def known(thing):
    return thing.decode() if isinstance(thing, bytes) else thing

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    told = {}
    for name in ("plain", "users"):
        rows = [(r.partition, r.offset, known(r.key), known(r.value), r.timestamp) for r in client.consume(name, until_end=True)]
        last = {key: row for row in sorted(rows) for key in [row[2]]}
        told[name] = sorted(rows if name == "plain" else last.values())
        configs = client.topic_configs(name)
        told[name + " configs"] = {each: str(configs[each].value) for each in ("retention.ms", "compression.type", "cleanup.policy")}
    told["topics"] = sorted(set(client.topics()) - {"load"})
    told["billing"] = sorted((str(place), offset) for place, offset in client.group_offsets("billing").items())
print(json.dumps(told, sort_keys=True))
"""  # noqa: E501
"""All of that, as JSON. Of a compacted topic only the last record of each key counts."""

RECORDS = """
import sys
from nebula.client import NebulaClient

with NebulaClient.at(sys.argv[1], timeout=120) as client:
    rows = client.consume(sys.argv[2], until_end=True)
    print({(each.partition, each.offset): (each.key, each.value, tuple(each.headers), each.timestamp) for each in rows})
"""
"""The records of a topic by partition and offset, as a Python literal."""

ACCESS = """
import ssl, sys
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl

brokers, user, password, trusted = sys.argv[1:]
context = ssl.create_default_context(cafile=trusted)
with NebulaClient.at(brokers, user=user, password=password, ssl_context=context, timeout=120) as client:
    for name in ("alice", "eve"):
        client.set_password(name, name + " has a password")
    client.add_acls([
        Acl("User:alice", "all", "topic", "load"),
        Acl("User:alice", "all", "group", "readers"),
        Acl("User:*", "read", "topic", "news.", prefix=True),
        Acl("User:eve", "all", "topic", "load", allow=False),
    ])
    client.alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6, "consumer_byte_rate": 5e6})
    client.alter_quota({"user": None}, {"request_percentage": 80})
"""
"""Users, rights and quotas, made by the administrator."""

SCHEDULE = """
import sys
from nebula.client import NebulaClient

brokers, topic = sys.argv[1:]
with NebulaClient(brokers, timeout=120, delivery_timeout=120) as client:
    client.create_topic(topic, 2, 3)
    client.publish(topic, "k", "-1", at=3e9, schedule_id="distant")
    client.publish(topic, "k", "-2", at=4e9, schedule_id="distant")
    client.publish(topic, "k", "-3", at=4e9, schedule_id="cancelled")
    client.cancel_schedule(topic, "cancelled")
"""
"""A topic with a replaced schedule that stays pending, and a cancelled one. It needs the client of 0.4.0 or later."""

LOAD = """
import json, ssl, sys, threading
from nebula.client import NebulaClient

stopping, read, login = threading.Event(), set(), {}
if sys.argv[2:]:
    login = {"user": sys.argv[2], "password": sys.argv[3], "ssl_context": ssl.create_default_context(cafile=sys.argv[4])}

def listen():
    with NebulaClient.at(sys.argv[1], timeout=120, **login) as client:
        while True:
            try:
                with client.consume("load", None, "earliest", group="readers") as records:
                    for record in records:
                        read.add(int(record.value))
                        if stopping.is_set() and len(read) >= sent[0]:
                            return
            except Exception as error:
                if "TLS handshake" not in str(error):
                    raise

def told():
    sys.stdin.readline()
    stopping.set()

sent = [float("inf")]
client = NebulaClient.at(sys.argv[1], timeout=120, delivery_timeout=120, **login)
client.create_topic("load", 24, 3)
reader = threading.Thread(target=listen, daemon=True)
reader.start()
threading.Thread(target=told, daemon=True).start()
placed, number = [], 0
while not stopping.wait(0.01):
    where = client.publish("load", None, str(number), partition=number % 24)
    placed.append((where["partition"], where["offset"], number))
    number += 1
    if number == 10:
        print("runs", flush=True)
sent[0] = number + 1
client.publish("load", None, str(number), partition=0)  # so that the reader looks once more
reader.join(120)
client.close()
print(json.dumps({"placed": placed, "unread": sorted(set(range(number)) - read)}))
"""  # noqa: E501
"""Publishes numbers to "load" one by one, and reads them as a group, until a line comes. Then it tells where they are,
and which it has not read. The second release's client takes a node that is stopped during a TLS handshake for one
without TLS, so the program begins again."""


def as_described_today(output: str) -> str:
    """The output of `READ`. Releases up to 0.8.0 describe a topic without a limit as having one of seven days."""
    return output.replace('"retention.ms": "604800000"', '"retention.ms": "-1"')
