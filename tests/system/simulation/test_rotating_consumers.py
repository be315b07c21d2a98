"""Limits of a queue on three nodes, with a share consumer that fetches from one node at a time, as librdkafka does."""

from collections import Counter
from itertools import cycle

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.connections.apis import SHARE_ACKNOWLEDGE, SHARE_FETCH
from nebula.cluster.shares import AcknowledgeType
from nebula.model import TopicPartition
from nebula.wire.queue_restrictions import MAX_RATE, MAX_RUNNING
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, LoopWorker
from tests.support.simulator.cluster.users import User

TIER = "gate"
ALSO_TESTS = ("broker/queues",)

MAILS = QUEUES[0]


class RawConsumer(User):
    """Takes one job at a time from the leaders of these partitions, in turn."""

    def __init__(self, cluster, partitions, wait_ms, job_s):
        super().__init__(cluster, f"consumer{len(cluster.users)}")
        self.jobs = []
        """The partition of each job."""
        self.is_stopped = False
        self._partitions, self._wait_ms, self._job_s = partitions, wait_ms, job_s
        self._core, self._epochs = self.client._host.core, Counter()
        self.begin(self._work())

    async def _work(self):
        await self.client._host.run(self._consume, 600.0)

    async def _consume(self, deadline):
        await self._core.cluster.topic(MAILS, deadline)
        limits = {"max_wait_ms": self._wait_ms, "min_bytes": 1, "max_bytes": 1 << 20, "max_records": 1, "batch_size": 1}
        for partition in cycle(self._partitions):
            if self.is_stopped:
                return
            for row in await self._call(SHARE_FETCH, partition, [], **limits, forgotten_topics_data=[]):
                for job in row["acquired_records"]:
                    self.jobs.append(partition)
                    await self._core.loop.sleep(self._job_s)
                    offsets = {name: job[name] for name in ("first_offset", "last_offset")}
                    accept = offsets | {"acknowledge_types": [AcknowledgeType.ACCEPT]}
                    await self._call(SHARE_ACKNOWLEDGE, partition, [accept])

    async def _call(self, api, partition, batches, **fields):
        cluster = self._core.cluster
        leader = cluster.metadata.leader(TopicPartition(MAILS, partition))
        rows = [{"partition_index": partition, "acknowledgement_batches": batches}]
        body = {"group_id": MAILS, "member_id": self.name, "share_session_epoch": self._epochs[leader], **fields}
        body["topics"] = [{"topic_id": cluster.metadata.topic_id(MAILS), "partitions": rows}]
        self._epochs[leader] += 1
        response = (await cluster.node(leader).call(api, body, 10.0)).body
        assert not response["error_code"], response
        return [row for topic in response["responses"] for row in topic["partitions"]]


class RotatingConsumerTests(SynchronousTestCase):
    def jobs(self, configs, seconds, *, routes=((0, 1, 2),), wait_ms=500, job_s=0.05):
        """The jobs of each partition that one consumer for each route starts in this time."""
        cluster = JobCluster()
        cluster.partitions = (3,)
        with cluster.running():
            cluster.do(cluster.admin.alter_group_configs(MAILS, {"share.auto.offset.reset": "earliest", **configs}))
            founder = LoopWorker(cluster, 1)  # these consumers send no heartbeats, which would create the group
            cluster.run_for(1.0)
            founder.exit()
            cluster.do(cluster.admin.publish_many(MAILS, [(str(number), "") for number in range(600)]))
            consumers = [RawConsumer(cluster, route, wait_ms, job_s) for route in routes]
            cluster.run_for(3.0)
            metadata = consumers[0].client._host.core.cluster.metadata
            self.assertEqual(len({metadata.leader(TopicPartition(MAILS, each)) for each in range(3)}), 3)
            for consumer in consumers:
                consumer.jobs.clear()
            cluster.run_for(seconds)
            jobs = Counter(partition for consumer in consumers for partition in consumer.jobs)
            for consumer in consumers:
                consumer.is_stopped = True
            cluster.wait("the consumers have stopped", lambda: not any(each.works for each in consumers))
        return jobs

    def test_low_rate(self):
        """If this failed, each token would go to the node that the consumer has just left."""
        self.assertIn(self.jobs({MAX_RATE: 1}, 10.0).total(), range(8, 11))

    def test_one_running_job(self):
        """If this failed, the node that the consumer has just left would keep the only slot."""
        self.assertGreater(self.jobs({MAX_RUNNING: 1}, 3.0).total(), 40)

    def test_both_limits(self):
        """If this failed, the slot and the token would never be where the consumer is."""
        self.assertIn(self.jobs({MAX_RATE: 1, MAX_RUNNING: 1}, 10.0).total(), range(8, 11))

    def test_fetches_that_do_not_wait(self):
        """If this failed, no node would ask for a token for a consumer that polls."""
        self.assertIn(self.jobs({MAX_RATE: 2}, 3.0, wait_ms=0).total(), range(5, 7))

    def test_nodes_take_turns(self):
        """If this failed, a node would lose its turn between two empty fetches, and its partition would starve."""
        jobs = self.jobs({MAX_RATE: 1}, 10.0, routes=((0,), (1,), (2,)))
        self.assertGreaterEqual(min(jobs[partition] for partition in range(3)), 3)
