"""The short paths of share groups, compared with the general path on generated histories."""

import random
from collections import Counter
from contextlib import ExitStack
from itertools import count
from unittest import mock

from nebula.broker.kafka.shares import share_fetch
from nebula.broker.kafka.shares.steady_member import SteadyMember
from nebula.broker.queues import delivery as share_delivery
from nebula.broker.queues import waiting as share_queue
from nebula.cluster.shares import SharePartition
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS
from tests.broker.queues import test_share_logs
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "full"

ACCEPT, RELEASE, REJECT = 1, 2, 3


class Member:
    def __init__(self, name, rng):
        self.name, self.epoch, self.request = name, 0, None
        self.held = []
        """The partition and the first and last offset of what it has got."""
        self.options = {
            "max_records": rng.choice([1, 1, 3, 500]),
            "share_acquire_mode": rng.choice([0, 1]),
            "batch_size": rng.choice([2, 500, 500, 500]),
            **rng.choice([{}, {"last_tries": 1, "is_worker": True, "accepts_late": True}]),
            "may_block": name.endswith("1"),
        }


class History(ShareGroupTestCase):
    """Plays one seed on a node of its own, and records all that members and the state topic see."""

    transaction, end = test_share_logs.TransactionTests.transaction, test_share_logs.TransactionTests.end

    @mock.patch.object(share_queue, "SPARE_MEMBERS", 100)  # the paths may put off different writes
    @mock.patch.object(share_fetch, "CHECK_INTERVAL_S", 1000)  # a steady member loses its place in the queue then
    def play(self, seed, steps):
        self.setUp()
        self.node.create(TRANSACTIONS)
        self.rng, self.trace, self._values, self._open = random.Random(seed), [], count(), None
        self.config("share.partition.max.record.locks", self.rng.choice(["100", "2000"]))
        self.config("share.record.lock.duration.ms", "15000")
        self.config("share.isolation.level", "read_uncommitted") if self.rng.random() < 0.5 else None
        self.beat("m0", 0, ["t"])
        self.members = [Member(f"m{number}", self.rng) for number in range(self.rng.choice([1, 3, 6]))]
        rare = [each for each in (self.transact, self.trim, self.leave, self.wait_long) if self.rng.random() < 0.4]
        for _ in range(steps):
            self.rng.choice([self.take] * 24 + [self.add_jobs] * 8 + [self.wait] * 4 + rare)()
            self.collect()
        self.node.step_on(1.0)
        for partition in range(self.partitions):
            key = ShareKey("g", self.topic_id.hex(), partition)
            state = self.node.shares.states.shard_with(key).states[key]
            self.trace.append((partition, state.start, state.spans))
        return self.trace

    def add_jobs(self):
        jobs = [str(next(self._values)) for _ in range(self.rng.choice([1, 1, 2, 7, 60]))]
        self.publish(*jobs, partition=self.rng.randrange(self.partitions))

    def transact(self):
        if self._open is None:
            self._open = self.transaction("x", str(next(self._values)))
        else:
            self._open = self.end(self._open, self.rng.random() < 0.5)

    def trim(self):
        offset = self.rng.randint(0, self.node.replicas.by_name["t", 1].high_watermark)
        topics = [{"name": "t", "partitions": [{"partition_index": 1, "offset": offset}]}]
        self.ask("DeleteRecords", 2, {"topics": topics, "timeout_ms": 1000})

    def wait(self):
        self.node.step_on(self.rng.choice([0.003, 0.03, 0.61]))

    def wait_long(self):
        for _ in range(8):
            self.node.step_on(1.01)

    def leave(self):
        member = self.rng.choice(self.members)
        if member.epoch:
            self.begin("ShareAcknowledge", 2, self.request(member.name, -1))
            member.epoch, member.held = 0, []

    def take(self):
        member = self.rng.choice(self.members)
        if member.request is None:
            rows = {partition: [] for partition in range(self.partitions)} if not member.epoch else {}
            for partition, batch in self.acknowledgements(member) if member.epoch else ():
                rows.setdefault(partition, []).append(batch)
            partitions = [{"partition_index": each, "acknowledgement_batches": rows[each]} for each in rows]
            topics = [{"topic_id": self.topic_id, "partitions": partitions}] if rows else []
            wait_ms = self.rng.choice([0, 500, 500, 30_000])
            body = self.request(member.name, member.epoch, topics=topics, max_wait_ms=wait_ms, **member.options)
            member.epoch += 1
            member.request = self.begin("ShareFetch", 2, body)

    def acknowledgements(self, member):
        held, member.held = sorted(member.held), []
        for partition, first, last in held:
            mischief = self.rng.random()
            if mischief < 0.03:
                member.held.append((partition, first, last))
                continue
            if mischief < 0.06:
                last = max(first, last + self.rng.choice([-1, 1]))
            kind = ACCEPT if mischief < 0.93 else self.rng.choice([RELEASE, REJECT])
            yield partition, {"first_offset": first, "last_offset": last, "acknowledge_types": [kind]}

    def collect(self):
        for member in self.members:
            if member.request is not None and member.request.called:
                response, member.request = self.successResultOf(member.request), None
                jobs = self.got(response)
                for row in (row for topic in response["responses"] for row in topic["partitions"]):
                    ranges = ((each["first_offset"], each["last_offset"]) for each in row["acquired_records"])
                    member.held += [(row["partition_index"], *each) for each in ranges]
                    row["records"] = b"".join(row["records"] or ())
                self.trace.append((member.name, self.node.now, jobs, response))


def general_path_only():
    stack = ExitStack()
    stack.enter_context(mock.patch.object(SteadyMember, "accepts", lambda *_: False))
    stack.enter_context(mock.patch.object(share_delivery, "acquire_new_records", lambda *_: None))
    stack.enter_context(mock.patch.object(SharePartition, "_accept_span", lambda *_: False))
    stack.enter_context(mock.patch.object(SharePartition, "next_undelivered", lambda *_: None))
    return stack


class ComparisonTests(ShareGroupTestCase):
    seeds, steps = range(8), 150

    def test_the_short_paths_give_what_the_general_path_gives(self):
        """If this failed, a member would get other jobs, errors or states in steady state than at any other time."""
        uses = Counter()
        for owner, name in (
            (SteadyMember, "take"),
            (SteadyMember, "_hand_over"),
            (SharePartition, "acquire_undelivered"),
        ):
            real = getattr(owner, name)
            self.patch(owner, name, lambda *given, name=name, real=real: uses.update([name]) or real(*given))
        for seed in self.seeds:
            short = History().play(seed, self.steps)
            with general_path_only():
                general = History().play(seed, self.steps)
            for number, (found, expected) in enumerate(zip(short, general, strict=False)):
                self.assertEqual(found, expected, f"seed {seed}, response {number}:\n{found}\n{expected}")
            self.assertEqual(len(short), len(general))
        self.assertGreater(min(uses[name] for name in ("take", "_hand_over", "acquire_undelivered")), len(self.seeds))
