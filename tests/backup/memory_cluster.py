"""A cluster in memory, as backups see it. It can show states that a real one reaches only by failures and races."""

import json
import time
from collections import defaultdict
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import uuid4

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.checking import verify_backup
from nebula.backup.cluster_access import (
    UNCOMMITTED,
    ClusterAccess,
    ShareProgress,
)
from nebula.backup.making import BackupWriter
from nebula.backup.places import BackupBucket
from nebula.backup.procedures import Restore, RestoreOptions
from nebula.backup.restoring import TopicToRestore
from nebula.client import GroupRow, Node
from nebula.client.core.administration.admin import GROUP_SOURCE, NODE_SOURCE, TOPIC, TOPIC_SOURCE, Config
from nebula.client.core.consuming.offsets import COMMITTED, Fetched
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import DEFINITIONS, RESTORING
from nebula.errors.client import NoSuchTopic, OffsetOutOfRange, OutOfOrderSequence, RecordRefused
from nebula.levels import NEWEST
from nebula.model import TopicPartition
from nebula.old_formats.backups import names_retry_owners
from nebula.records.batch import TRANSACTIONAL, read_header, stamp, walk
from nebula.records.compaction import filler_batch
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch
from nebula.records.schedules import target_of
from tests.buckets.memory import MemoryBucket

NOW_MS = int(time.time() * 1000)
T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)
COMPACTED = {"cleanup.policy": "compact"}
DEFAULT_SOURCE = 5


def described(configs, source):
    return {name: Config(name, value, False, False, source) for name, value in configs.items()}


def before(owner, method, action, when=lambda *_arguments: True, times=1000):
    """Raise or call `action` before those calls of a method whose arguments match. Deleting the attribute ends it."""
    original, left = getattr(owner, method), iter(range(times))

    def call(*arguments, **options):
        if when(*arguments) and next(left, None) is not None:
            if isinstance(action, Exception):
                raise action
            action()
        return original(*arguments, **options)

    setattr(owner, method, call)


class MemoryLog:
    def __init__(self):
        self.batches, self.start, self.end, self.epoch = {}, 0, 0, 1
        self.open, self.aborted = {}, []

    @property
    def stable(self):
        return min([self.end, *self.open.values()])

    def append(self, batch):
        stamp(batch, self.end, self.epoch)
        self.batches[self.end], self.end = batch, read_header(batch).end_offset

    def write(self, letters, producer=None, time_ms=NOW_MS, headers=()):
        """Append a batch for each letter, which is its record's key and value. A producer uses a transaction."""
        options = {"producer_id": producer, "attributes": TRANSACTIONAL} if producer else {}
        if producer:
            self.open.setdefault(producer, self.end)
        for letter in letters:
            self.append(build_batch([(letter.encode(), letter.encode(), headers, time_ms)], **options))

    def finish(self, producer, committed=True, epoch=0):
        first = self.open.pop(producer)
        if not committed:
            self.aborted.append((self.end, {"producer_id": producer, "first_offset": first}))
        self.append(end_batch(producer, epoch, TransactionEnd(committed, 0), NOW_MS))

    def compact(self, offset):
        self.batches[offset] = filler_batch(offset, offset + 1, self.epoch)

    def truncate(self, end):
        self.batches, self.end = {base: batch for base, batch in self.batches.items() if base < end}, end


class MemoryCluster(ClusterAccess):
    """Replaces the requests of `ClusterAccess`, and keeps its other methods. It is also its own client."""

    def __init__(self, cluster_id):
        self.client, self.id, self.paused_s = self, cluster_id, 0.0
        self.plan_fetches(())
        self.known, self.members = {}, [Node(1, "127.0.0.1", 1)]
        self.cluster_configs, self.of_nodes, self.of_groups = {}, defaultdict(dict), defaultdict(dict)
        self.committed, self.shares = {}, {}
        self.states = {}
        """By producer, the state of its transaction if that is not Ongoing; None if it is not listed."""
        self.credentials, self.rules, self.limits, self.orders = [], [], [], []
        self.reports = {"levels": {"finalized": NEWEST}, "credentials": self.credentials}

    def topic(self, name="t"):
        if name not in self.known:
            raise NoSuchTopic(name)
        return self.known[name]

    def log(self, name="t", partition=0):
        return self.topic(name).logs[partition]

    def text(self, name="t", partition=0):
        """The committed values of a partition, with a dot for each offset that has none."""
        found = {each.offset: each.value.decode() for each in self.consume(name, partition) if each.value}
        return "".join(found.get(offset, ".") for offset in range(self.log(name, partition).end))

    # The requests of `ClusterAccess`

    def forget_other_addresses(self):
        pass

    def pause(self, seconds):
        self.paused_s += seconds

    def offsets(self, partitions, timeout=None):
        if isinstance(partitions, str):  # the client's method
            return {number: (log.start, log.end) for number, log in enumerate(self.topic(partitions).logs)}
        return {tp: (self.log(*tp).start, self.log(*tp).stable) for tp in partitions}

    def high_watermarks(self, partitions):
        return {tp: self.log(*tp).end for tp in partitions}

    def transaction_states(self, producers):
        return {each: {self.states.get(each, "Ongoing")} for each in producers if self.states.get(each, True)}

    def offsets_at(self, topic, _time_ms):
        return {number: log.start for number, log in enumerate(self.topic(topic).logs)}

    def topic_report(self, _topic, path):
        return self.report(path)

    def _fetch(self, tp, offset, size, timeout=None, isolation=COMMITTED):
        """A response has at most two batches."""
        log = self.log(*tp)
        if not log.start <= offset <= log.end:
            raise OffsetOutOfRange(f"{tp} has no offset {offset}")
        end = log.end if isolation == UNCOMMITTED else log.stable
        found = [batch for batch in log.batches.values() if offset < read_header(batch).end_offset <= end]
        return Fetched(memoryview(b"".join(found[:2])), [row for marker, row in log.aborted if marker >= offset])

    def restore_batches(self, tp, batches):
        if RESTORING not in self.topic(tp.topic).configs:
            raise RecordRefused("the topic is not being restored")
        log = self.log(*tp)
        for at, header in walk(batches):
            if ~header.base_offset < log.end:
                raise OutOfOrderSequence("the offset is taken")
            log.end = ~header.base_offset
            log.append(bytearray(batches[at : at + header.size]))

    def all_groups(self):
        return self.groups()

    def stored_offsets(self, group):
        return dict(self.committed.get(group, {}))

    commits = stored_offsets

    def commit(self, group, offsets):
        self.committed.setdefault(group, {}).update(offsets)

    def share_positions(self, group):
        return dict(self.shares.get(group, {}))

    def has_retry_owners(self):
        return names_retry_owners(self.level())

    def set_share_offsets(self, group, starts, spans):
        self.shares.setdefault(group, {}).update(
            {tp: ShareProgress(at, spans.get(tp, [])) for tp, at in starts.items()}
        )

    def defaults(self):
        return dict(self.cluster_configs)

    def changed_configs(self, kind, names):
        return {name: (self.topic_configs if kind == TOPIC else self.group_configs)(name) for name in names}

    def set_configs(self, topic, changes):
        configs = self.topic(topic).configs if topic else self.cluster_configs
        configs.update(changes)
        for name in [name for name, value in changes.items() if value is None]:
            del configs[name]

    def set_node_configs(self, node, changes):
        self.of_nodes[node].update(changes)

    def hides_topics(self, denied):
        return bool(list(denied))

    def configured_groups(self):
        return list(self.of_groups)

    # The client

    alter_topic_configs = set_configs

    def cluster_id(self):
        return self.id

    def nodes(self):
        return self.members

    def report(self, path, **_options):
        return self.reports.get(path)

    def order(self, node, name, value):
        self.orders.append((node, name, value))
        if name == "credentials":
            self.credentials.append(json.loads(value))

    def topics(self, internal=False):
        return sorted(name for name in self.known if internal or not target_of(name))

    def create_topic(self, name, partitions=1, replicas=1, configs=()):
        assert name not in self.known
        logs = [MemoryLog() for _ in range(partitions)]
        self.known[name] = SimpleNamespace(id=uuid4().bytes, replicas=replicas, configs=dict(configs), logs=logs)
        return logs[0]

    def add_partitions(self, name, count):
        self.topic(name).logs += [MemoryLog() for _ in range(count - self.partition_count(name))]

    def describe_topic(self, name, offsets):
        topic = self.topic(name)
        return SimpleNamespace(
            id=topic.id, partitions=[SimpleNamespace(leader=1, replicas=range(topic.replicas)) for _ in topic.logs]
        )

    def topic_configs(self, name):
        inherited = {key: each.default for key, each in DEFINITIONS.items()} | topic_defaults(self.cluster_configs)
        return described(inherited, DEFAULT_SOURCE) | described(self.topic(name).configs, TOPIC_SOURCE)

    def delete_records(self, name, partition, offset):
        self.log(name, partition).start = offset

    def consume(self, name, partition=0, offset=0, until=None, until_end=True):
        log = self.log(name, partition)
        return list(
            self.committed_records(TopicPartition(name, partition), max(offset, log.start), until or log.stable)
        )

    def publish_later(self, name, key, value, partition=0, headers=(), timestamp_ms=NOW_MS):
        log = self.log(name, partition)
        log.append(build_batch([(key, value, headers, timestamp_ms)]))
        return SimpleNamespace(result={"offset": log.end - 1}.copy)

    def publish_many(self, name, rows):
        for row in rows:
            self.publish_later(name, *row)

    def groups(self):
        return [
            GroupRow(name, "Empty", "share" if name in self.shares else "consumer")
            for name in (*self.committed, *self.shares)
        ]

    def group_configs(self, group):
        return described(self.of_groups.get(group, {}), GROUP_SOURCE)

    def alter_group_configs(self, group, changes):
        self.of_groups[group].update(changes)

    def node_configs(self, node, timeout=None):
        return described({"nebula.tier": ""}, DEFAULT_SOURCE) | described(self.of_nodes.get(node, {}), NODE_SOURCE)

    def users(self):
        return [SimpleNamespace(name=row[0]) for row in self.credentials]

    def acls(self):
        return self.rules

    def add_acls(self, acls):
        self.rules += acls

    def quotas(self):
        return self.limits

    def alter_quota(self, entity, values):
        self.limits.append(SimpleNamespace(entity=entity, values=values))


class TextCase(SynchronousTestCase):
    def assert_texts(self, texts, *patterns):
        """Assert that there is one text for each pattern, in the same order, and no other."""
        texts = [str(each) for each in texts]
        self.assertEqual(len(texts), len(patterns), texts)
        for text, pattern in zip(texts, patterns, strict=True):
            self.assertRegex(text, pattern)


class MemoryCase(TextCase):
    """The cluster `old` has the topic "t" with the records a to d, and `new` is empty."""

    def setUp(self):
        self.old, self.new, self.bucket = MemoryCluster("old"), MemoryCluster("new"), MemoryBucket()
        self.place, self.now = BackupBucket(self.bucket), datetime(2026, 1, 1, tzinfo=UTC)
        self.log = self.old.create_topic("t")
        self.log.write("abcd")

    def back_up(self, topics=None, after_s=1, incomplete=(), notes=(), **options):
        """Make a backup, and assert what it reports."""
        self.now += timedelta(seconds=after_s)
        writer = BackupWriter(self.old, self.place, self.now, **options)
        writer.read_metadata(topics)
        writer.read(int)
        self.assert_texts(writer.catalog.incomplete, *incomplete)
        self.assert_texts(writer.notes, *notes)
        return writer

    def restore(self, *topics, configs=None, missing=(), notes=(), **more):
        """Restore all topics, or those given as NAME or NAME=NEW_NAME, and assert what that reports.
        With `notes=None`, the notes are not compared."""
        named = [TopicToRestore.parse(each) for each in topics]
        options = RestoreOptions(topics=named, configs=configs or {}, **more)
        reported, progress = [], []
        restore = Restore(self.place, options, self.new.cluster_id)
        result = restore.run(self.new, reported.append, lambda _total: nullcontext(progress.append))
        self.assert_texts(result.missing, *missing)
        if notes is not None:
            self.assert_texts(reported, *notes)
        return result.offsets, sum(progress)

    def restored(self, partition=0, **expected):
        """The `text` of "t" after a restore into an empty cluster."""
        self.new = MemoryCluster("new")
        self.restore(**expected)
        return self.new.text("t", partition)

    def chunks(self):
        return self.bucket.names("backup/topics")

    def verify(self):
        return verify_backup(self.place, int)
