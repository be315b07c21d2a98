"""A single node with tiered storage in a `MemoryBucket`."""

import random
from types import SimpleNamespace

from twisted.internet.defer import maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.lifecycle.operations import ReportRequest
from nebula.broker.tiers.service import PROBE_S, Tiers
from nebula.broker.tiers.store import TierStore
from nebula.cluster.config_edits import GRACE_PERIOD
from nebula.records.tier_metadata import PartitionDescription, description_path
from nebula.records.tier_objects import ObjectName, partition_prefix
from tests.broker.upkeep.node import START_MS, UpkeepNode
from tests.buckets.memory import MemoryBucket
from tests.support.simulator.calls import calls_through


def queued_store(bucket, queue, seconds):
    """A `TierStore` whose threads append their work to `queue`."""

    def new_thread(_name, work, done):
        return SimpleNamespace(give=lambda each: queue.append(lambda: (work(each), done(each))), stop=lambda: None)

    return TierStore(bucket, new_thread, seconds)


class TierCase(SynchronousTestCase):
    """The tiered topic "t" keeps all records, also locally. The grace period is 0, and no time has passed yet."""

    def setUp(self):
        self.node, self.bucket = UpkeepNode(), MemoryBucket()
        self.hellos, self.offsets, self.shares = {}, {}, {}
        self.peer_response = lambda *_call: ""
        self.set_grace(0)
        self.node.create("t", remote_storage_enable="true", retention_ms="-1")
        self.replica, self.topic_id = self.node.replica(), self.node.cluster.topic("t").topic_id
        self.cluster_id = self.node.broker.identity.cluster
        self.prefix = partition_prefix(self.cluster_id, self.topic_id, 0)
        self.start(self.bucket)

    def start(self, bucket):
        node = self.node
        self.calls = calls_through(lambda *call: maybeDeferred(self.peer_response, *call))
        self.tiers = Tiers(
            store=bucket and queued_store(bucket, node.turns, node.clock.seconds),
            cache_bytes=1 << 20,
            identity=node.broker.identity,
            view=node.cluster,
            replicas=node.replicas,
            links=SimpleNamespace(hellos=lambda: self.hellos, peer_calls=self.calls),
            clock=node.clock,
            rng=random.Random(node.clock.seconds()),
            clean=node.upkeep.clean,
            full_in_s=lambda _since: 7200,
            group_offsets=self.offsets.items,
            share_states=lambda: [self.shares],
        )
        self.tiers.serve_peers()

    def restart(self, bucket):
        """Replace the service with a new one without state, as on the next leader."""
        self.tiers.stopService()
        self.start(bucket)
        self.tiers.leader_changed(self.replica, (0, None))

    def tick(self, *pauses_s):
        """One tick after each pause; by default, two ticks."""
        for seconds in pauses_s or (1, 1):
            self.node.clock.advance(seconds)
            self.tiers.tick()
            self.node.settle()

    def probe(self):
        self.tick(PROBE_S + 1, 1)

    def set_grace(self, ms):
        self.node.configure("", **{GRACE_PERIOD.name: str(ms)})

    def upload(self, *times_ms):
        """Make an object of two records for each time; by default, of the offsets 0 to 5."""
        for time_ms in times_ms or (10, 20, 30):
            self.node.segments(time_ms)
            self.tick()

    def release(self, before=100):
        """Ask for the deletion of local files, and return where they begin afterwards."""
        self.replica.tier.release_local(before)
        self.node.result(self.node.upkeep.clean, self.replica)
        return self.replica.log.start().offset

    def trim(self, before):
        self.node.result(self.replica.delete_records, before)
        self.tick()

    def relist(self):
        self.node.result(self.replica.tier.list_now)

    def paths(self):
        return self.bucket.names(self.prefix)

    def stored(self):
        """The first offset and the end of each object."""
        return [(name.first, name.end) for path in self.paths() if (name := ObjectName.parse(path.rpartition("/")[2]))]

    def add_foreign(self, first, end):
        path = f"{self.prefix}/{ObjectName(end, first, START_MS, 7)}"
        self.bucket.put(path, b"of another log")
        self.relist()
        return path

    def description(self):
        return PartitionDescription.decode(self.bucket.objects[description_path(self.cluster_id, self.topic_id, 0)])

    def operation(self, name):
        return next(operation for operation in self.tiers.operations() if operation.name == name)

    def report(self, name, argument=""):
        return self.node.result(self.operation(name).run, ReportRequest(argument, None))

    def order(self, name, value=""):
        return self.node.result(self.operation(name).run, value)

    def problems(self):
        return "\n".join(f"{problem['status']}: {problem['text']}" for problem in self.tiers.problems())

    def metric(self, name):
        return next(
            value for sample_name, _labels, value in self.tiers.samples() if sample_name == f"nebula_tier_{name}"
        )
