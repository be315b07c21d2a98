"""A node's real mirror service on a `ManualBroker`, with a source that is a few lists in memory."""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from types import SimpleNamespace

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.lifecycle.operations import OrderRequest, ReportRequest
from nebula.broker.mirrors import group_copy, source_logs, sources
from nebula.broker.mirrors.service import Mirrors
from nebula.broker.mirrors.tail_comparison import read_committed
from nebula.broker.process.clock import pause
from nebula.client.core.administration.admin import TOPIC_SOURCE, Config
from nebula.client.core.administration.groups import GroupRow
from nebula.client.core.connections.cluster import Metadata
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST
from nebula.cluster.configs import FENCED
from nebula.errors.client import from_kafka
from nebula.model import TopicPartition
from nebula.records.batch import read_header, stamp
from nebula.records.record import build_batch, read_records
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

START_MS = 1_800_000_000_000
STEP_S = 0.5
ORDERS = TopicPartition("orders", 0)


def batch_of(*records, time_ms=START_MS, headers=(), **fields):
    """A batch of records that are written as "key=value", or as "key" for a tombstone."""
    parts = (record.encode().partition(b"=") for record in records)
    return build_batch([(key, value or None, headers, time_ms) for key, _, value in parts], **fields)


@dataclass
class SourcePartition:
    batches: dict = field(default_factory=dict)
    """By base offset. Deleting an entry is compaction."""
    start: int = 0
    end: int = 0
    open_from: int | None = None
    """The first offset of an open transaction."""
    aborted: list = field(default_factory=list)
    leader: int = 1
    epoch: int = 3
    fetch_error: int = 0
    epoch_end: tuple | None = None
    """Replaces the result of OffsetForLeaderEpoch."""

    @property
    def stable_end(self):
        return self.end if self.open_from is None else self.open_from

    def append(self, batch):
        stamp(batch, self.end, self.epoch)
        self.batches[self.end] = batch
        self.end = read_header(batch).end_offset

    def publish(self, *records, **fields):
        for record in records:
            self.append(batch_of(record, **fields))

    def truncate(self, end):
        self.batches, self.end = {base: batch for base, batch in self.batches.items() if base < end}, end

    def read(self, offset):
        candidates = (
            batch for batch in self.batches.values() if offset < read_header(batch).end_offset <= self.stable_end
        )
        return memoryview(b"".join(candidates))

    def offset(self, when, isolation=0):
        return self.start if when == EARLIEST else self.stable_end if isolation == COMMITTED else self.end

    def respond(self, api, partition_row):
        """This partition's row in a response."""
        if partition_row["current_leader_epoch"] != self.epoch:
            return {"error_code": errors.FENCED_LEADER_EPOCH, "records": None}
        if api == wire.NUMBERS["ListOffsets"]:
            return {"error_code": 0, "offset": self.offset(partition_row["timestamp"])}
        if api == wire.NUMBERS["OffsetForLeaderEpoch"]:
            epoch, end = self.epoch_end or (partition_row["leader_epoch"], self.end)
            return {"error_code": 0, "leader_epoch": epoch, "end_offset": end}
        is_outside = not self.start <= partition_row["fetch_offset"] <= self.end
        return {
            "error_code": errors.OFFSET_OUT_OF_RANGE if is_outside else self.fetch_error,
            "records": self.read(partition_row["fetch_offset"]),
            "high_watermark": self.end,
            "last_stable_offset": self.stable_end,
            "log_start_offset": self.start,
            "aborted_transactions": self.aborted,
        }


@dataclass
class SourceTopic:
    id: bytes
    partitions: list
    configs: dict
    error: int = 0


class Source:
    """The state of the source cluster."""

    def __init__(self):
        self.cluster_id = "the-source"
        self.topics, self.groups, self.share_defaults, self.quotas = {}, {}, {}, {}
        self.has_fences = True
        self.offsets, self.queues, self.group_configs = defaultdict(dict), defaultdict(dict), {}
        self.acls, self.credentials, self.hidden = [], [], set()
        self.failures = {}
        """The error of each method of `SourceCore` that fails."""
        self.open_clients = 0

    def create(self, name, *records, **configs):
        """Create a topic, and return its partition. In the names of configs "_" stands for "."."""
        configs_by_name = {key.replace("_", "."): value for key, value in configs.items()}
        self.topics[name] = SourceTopic(bytes([len(self.topics) + 1]) * 16, [log := SourcePartition()], configs_by_name)
        log.publish(*records)
        return log

    def commit(self, group, offset, tp=ORDERS, state="Empty", **row):
        self.groups[group] = GroupRow(group, state, "consumer")
        self.offsets[group][tp] = {"committed_offset": offset, "metadata": "", **row}


class SourceCore:
    """Plays the parts of the Python client below `SourceClient`."""

    def __init__(self, source, clock=None):
        self.source, self._clock = source, clock
        self.core = self.cluster = self.admin = self.groups = self.acls = self
        self.metadata, self.loop, self.settings = Metadata(), SimpleNamespace(now=0), SimpleNamespace(request_timeout=1)
        source.open_clients += 1

    def _source(self, method):
        if method in self.source.failures:
            raise self.source.failures[method].with_traceback(None)
        return self.source

    def _partition(self, method, topic, number):
        if topic not in self._source(method).topics:
            raise from_kafka(errors.UNKNOWN_TOPIC_OR_PARTITION)
        return self.source.topics[topic].partitions[number]

    def run(self, begin, _timeout):
        return Deferred.fromCoroutine(begin(0.0))

    async def shut(self, _timeout):
        self.source.open_clients -= 1

    def node(self, *_which):
        return self

    def timeout(self, _deadline):
        return 1.0

    def retried(self, _what, ask, _deadline):
        return ask()

    def refusal(self, code, text, *_resource):
        return from_kafka(code, text)

    async def refresh(self, _topics):
        def describe(number, log):
            leader = {"leader_id": log.leader, "leader_epoch": log.epoch}
            return {"partition_index": number, **leader, "replica_nodes": [log.leader], "isr_nodes": []}

        if self._clock:  # a round never runs within the call that starts it
            await pause(self._clock)
        topics = [
            {"name": name, "topic_id": topic.id, "error_code": topic.error}
            | {"partitions": [describe(*pair) for pair in enumerate(topic.partitions)]}
            for name, topic in self._source("refresh").topics.items()
        ]
        self.metadata.topics.clear()
        brokers = [{"node_id": 1, "host": "127.0.0.1", "port": 1}]
        self.metadata.take({"brokers": brokers, "cluster_id": self.source.cluster_id, "topics": topics})

    async def call(self, api, body, _timeout, _version):
        def respond(topic, partition_row):
            name, number = (
                topic.get("topic") or topic["name"],
                partition_row.get("partition", partition_row.get("partition_index")),
            )
            row = self._partition("call", name, number).respond(api, partition_row)
            return {**topic, "partitions": [{"partition": number, "partition_index": number, **row}]}

        topics = [respond(topic, partition_row) for topic in body["topics"] for partition_row in topic["partitions"]]
        return SimpleNamespace(body={"topics": topics, "responses": topics})

    async def any_node(self, _api, _body, _deadline):
        """One body serves as the response to Metadata, DescribeGroups and DescribeClientQuotas."""
        codes = {"topics": errors.TOPIC_AUTHORIZATION_FAILED, "groups": errors.GROUP_AUTHORIZATION_FAILED}
        body = {kind: [{"error_code": code if kind in self.source.hidden else 0}] for kind, code in codes.items()}
        quotas = [
            {"entity": [{"entity_type": "user", "entity_name": user}]}
            | {"values": [{"key": key, "value": value} for key, value in values.items()]}
            for user, values in self.source.quotas.items()
        ]
        return SimpleNamespace(body={**body, "error_code": 0, "entries": quotas})

    async def list_offsets(self, wanted, _deadline, isolation, await_topics):
        return {tp: (self._partition("list_offsets", *tp).offset(when, isolation), 0) for tp, when in wanted.items()}

    async def fetch_batches(self, tp, offset, _size, _deadline):
        log = self._partition("fetch_batches", *tp)
        return SimpleNamespace(data=log.read(offset), aborted=log.aborted)

    async def offset_rows(self, group, stable):
        self._source("stable_offset_rows" if stable else "")
        return dict(self._source("offset_rows").offsets[group])

    async def configs(self, topic, _deadline, _kind=None):
        source = self._source("configs")
        if not topic:
            return _described(source.share_defaults)
        defaults = {FENCED: Config(FENCED, "false", True, False, 5)} if source.has_fences else {}
        return defaults | _described(source.topics[topic].configs)

    async def alter_configs(self, name, change, _deadline):
        topic = self._source("alter_configs").topics[name]
        topic.configs = {key: value for key, value in (topic.configs | change).items() if value is not None}

    async def of_all_coordinators(self, _deadline):
        return list(self.source.groups.values())

    async def share_states(self, group, _deadline):
        return dict(self._source("share_states").queues[group])

    async def with_configs(self, _deadline):
        return list(self._source("with_configs").group_configs)

    async def group_configs(self, group, _deadline):
        return _described(self._source("group_configs").group_configs[group])

    async def report(self, _name, _deadline):
        return self._source("report").credentials

    async def listed(self, _filter, _deadline):
        return self._source("listed").acls


def _described(configs):
    return {key: Config(key, value, False, False, TOPIC_SOURCE) for key, value in configs.items()}


class ManualMirrorCase(SynchronousTestCase):
    """`node` knows `source` as "old". `log` is the source's partition of the topic "orders", with three records."""

    def setUp(self):
        self.source = Source()
        self.log = self.source.create("orders", "a=1", "b=2", "c=3")
        self.patch(sources, "ReactorHost", lambda clock, *_settings: SourceCore(self.source, clock))
        self.patch(sources, "list_offsets", SourceCore.list_offsets)
        self.patch(source_logs, "fetch_batches", SourceCore.fetch_batches)
        self.patch(group_copy, "fetch_offset_rows", lambda at, *rest: at.cluster.offset_rows(at.group, rest[-1]))
        path = Path(self.mktemp())
        path.write_text('[old]\nbrokers = "127.0.0.1:1"\n')
        self.node = node = ManualBroker(offsets_partitions=1, group_initial_delay=0)
        readings = count(0, 1e-9)  # a verification tells two rounds apart by their times
        node.clock.seconds = lambda: node.clock.rightNow + next(readings)
        node.clock.wall_ms = lambda: START_MS + int(node.clock.seconds() * 1000)
        self.state, self.authorizer = node.cluster.state, SimpleNamespace(enabled=True)
        self.mirrors = Mirrors(
            sources_file=str(path),
            identity=node.broker.identity,
            cluster=node.cluster,
            replicas=node.replicas,
            topics=node.broker.topics,
            groups=node.groups,
            share_states=node.shares.states,
            authorizer=self.authorizer,
            calls=node.peer_calls,
            clock=node.clock,
            reactor=node.clock,
            turns=node.broker.turns,
            budget=node.broker.budget,
        )
        self.mirrors.serve_peers()
        self.operations = {operation.name: operation for operation in self.mirrors.operations()}
        self.addCleanup(lambda: self.result(self.mirrors.stopping()))

    def run_for(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.node.step_on(STEP_S)
            self.mirrors.tick()

    def next_round(self, after_s=5.0):
        """Skip to the next periodic round, and let its effects settle."""
        self.node.step_on(after_s)
        self.run_for(1.5)

    def result(self, awaitable):
        """Let time pass until there is a result, or an exception."""
        outcomes = []
        ensureDeferred(awaitable).addBoth(outcomes.append)
        self.node.clock.advance(0)
        self.node.run()
        for _ in range(100):
            if outcomes:
                return outcomes[0].raiseException() if hasattr(outcomes[0], "raiseException") else outcomes[0]
            self.run_for(STEP_S)
        self.fail("there is no result")

    def order(self, verb, **fields):
        order = self.operations[f"mirror-{verb}"]
        return self.result(order.run(order.parse(OrderRequest("", json.dumps({"name": "old", **fields}), None))))

    def follow(self, groups="", **fields):
        """Create the mirror, and let it copy and compare everything."""
        if groups:
            self.start_coordinator()
        self.order("create", groups=groups, **fields)
        self.run_for(2)
        self.next_round()

    def start_coordinator(self):
        self.result(self.node.broker.topics.ensure("__consumer_offsets"))
        self.run_for(1)

    def restart(self):
        """Make the service forget all that is not in the logs or in the cluster's state."""
        self.node.cluster.caught_up = False
        self.mirrors.tick()
        self.node.cluster.caught_up = True

    def promote(self, *accept, **fields):
        """Request a promotion, and return whether it has happened after a few rounds."""
        later = self.order("promote", accept=accept, **fields)
        if later and later.outcome:
            later.outcome.close()
        self.run_for(1.5)
        return self.status()["state"] == "promoted"

    def verify(self, *accept, records=True):
        request = ReportRequest(json.dumps({"name": "old", "job": 1, "accept": accept, "records": records}), None)
        for _ in range(30):
            if verification := self.result(self.operations["mirror/verify/"].run(request))["verification"]:
                return verification
        self.fail("the verification does not end")

    def status(self):
        return self.result(self.mirrors.status())[0]

    def partition(self, topic="orders"):
        return next(row for row in self.status()["partitions"] if row["topic"] == topic)

    def notes(self):
        return "\n".join(self.status()["notes"])

    def problems(self):
        return "\n".join(problem["text"] for problem in self.mirrors.problems())

    def assert_obstacles(self, *patterns):
        """The status has one obstacle for each regular expression, and no other."""
        lines = self.status()["obstacles"]
        self.assertEqual(len(lines), len(patterns), lines)
        for line, pattern in zip(lines, patterns, strict=True):
            self.assertRegex(line, pattern)

    def configs(self, topic="orders"):
        return self.node.cluster.topic(topic).own

    def replica(self, topic="orders"):
        return self.node.replicas.by_name[TopicPartition(topic, 0)]

    def create_here(self, topic, *records, time_ms=START_MS, **configs):
        self.node.create(topic, **configs)
        for record in records:
            self.append_here(topic, batch_of(record, time_ms=time_ms))

    def append_here(self, topic, batch):
        self.result(self.replica(topic).append(batch, read_header(batch)))

    def records(self, topic="orders"):
        """The records here by offset, written as for `batch_of`."""
        replica, found = self.replica(topic), []
        if replica.log_start < replica.high_watermark:
            found, _offsets = self.result(read_committed(replica, replica.log_start, replica.high_watermark))
        records = (record for _header, batch in found for record in read_records(batch))
        return {record.offset: b"=".join(filter(None, (record.key, record.value))).decode() for record in records}

    def add_partition(self, *records):
        """Add a partition to the source's topic `orders`, and return it."""
        self.source.topics["orders"].partitions.append(added := SourcePartition())
        added.publish(*records)
        return added
