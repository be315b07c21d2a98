"""The fast path accepts a large produce request in pieces."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.native import boundary
from nebula.native.boundary import CommitSample, PendingAck, TopicGrant
from nebula.records.record import build_batch
from tests.native import test_functions
from tests.native.harness import ANY_BATCH, Harness
from tests.native.publishes import NOW
from tests.support.apis import Api

TIER = "quick"

CLIENT, GROUPS = 50, {"a": (0, 1, 2), "b": (3, 4, 5)}
BATCH = build_batch([(None, bytes(1000), (), NOW)])


def request(acks=-1, batch=BATCH, last=None):
    """One batch for each of the six partitions."""
    data = [{"name": name, "partition_data": [{"index": i, "records": batch} for i in range(3)]} for name in GROUPS]
    data[-1]["partition_data"][-1]["records"] = last or batch
    body = {"transactional_id": None, "acks": acks, "topic_data": data}
    return b"".join(map(bytes, wire.encode_request(Api.Produce, 9, 1, "c", body)))


def offsets(response):
    body = wire.decode_response(Api.Produce, 9, memoryview(response)[4:])[1]
    return {topic["name"]: [row["base_offset"] for row in topic["partition_responses"]] for topic in body["responses"]}


def connected():
    harness = Harness(test_functions.compiled_extension())
    for group in range(6):
        harness.attach(group, 1, 10 * group, ANY_BATCH)
    grants = {name.encode(): TopicGrant(name.encode(), groups) for name, groups in GROUPS.items()}
    harness.connect(CLIENT, grants=grants, identity=request()[12:17])
    return harness


def run(harness, data=b"", batches=2, **limits):
    return harness.run([{CLIENT: data}], max_request_bytes=0, piece_bytes=batches * len(BATCH), **limits)


class PiecesTests(SynchronousTestCase):
    def test_pieces_give_the_result_of_the_whole(self):
        """If this failed, a large request would be stored or answered in another way than a small one."""
        for seed in range(30):
            rng, whole, divided = random.Random(seed), connected(), connected()
            data, batches = b"".join(request(rng.choice((-1, -1, 0))) for _ in range(3)), rng.randint(0, 7)
            whole.run([{CLIENT: data}])
            report = run(divided, data, batches)
            while report.has_resumed:
                self.assertEqual(report.leftovers, [])
                report = run(divided, b"", batches)
            self.assertEqual((divided.files, divided.sent), (whole.files, whole.sent))
            self.assertEqual((report.uncommitted, divided.release(CLIENT).produces), (0, 3))

    def test_each_piece_waits_for_the_budget(self):
        """If this failed, one request could fill the queue in front of the disk, or be answered before its end."""
        harness, size = connected(), 2 * len(BATCH)
        report = run(harness, request(), max_uncommitted=0)
        for written in 0, 2, 4:
            self.assertEqual(report.leftovers, [(boundary.LEFTOVER_BUDGET, CLIENT, size)])
            self.assertEqual((sum(map(bool, harness.files.values())), harness.sent), (written, {}))
            harness.extension.grant_credit(harness.handle, CLIENT, size, False)
            report = run(harness, max_uncommitted=0)
        self.assertEqual(offsets(harness.sent[CLIENT]), {"a": [0, 10, 20], "b": [30, 40, 50]})

    def test_python_gets_the_response_for_the_accepted_batches(self):
        """If this failed, Python would append the first batches again, or not report them."""
        harness = connected()
        report = run(harness, request(last=BATCH[:-1] + b"?"))
        self.assertEqual([row[0] for row in report.leftovers], [boundary.LEFTOVER_CONNECTION])
        released = harness.release(CLIENT)
        responses = [PendingAck._make(each).response for each in released.pending_acks]
        self.assertEqual((released.taken_batches, any(responses[:3]), harness.sent), (4, False, {}))
        self.assertEqual(offsets(responses[3]), {"a": [0, 10, 20], "b": [30]})
        self.assertEqual(len(released.received), len(request()))

    def test_a_sample_names_a_batch(self):
        """If this failed, a slow follower would not be found, or its samples would move clients to Python."""
        harness, samples = connected(), []
        for _ in range(2):
            harness.run([{CLIENT: request()}], max_uncommitted=0)
            harness.extension.grant_credit(harness.handle, CLIENT, len(request()), True)
            ((kind, _fd, sample),) = harness.run([{}], max_uncommitted=0).leftovers
            samples.append((kind, CommitSample._make(sample)))
        self.assertEqual(samples, [(boundary.LEFTOVER_SAMPLE, (0, 1, 1)), (boundary.LEFTOVER_SAMPLE, (1, 1, 12))])

    def test_memory_decides_where_a_large_request_is_received(self):
        """If this failed, a request above 4 MiB would go to Python, or the receive buffers would exceed their limit."""
        large = request(batch=build_batch([(None, bytes(1_000_000), (), NOW)]))
        for memory, kinds in (16 << 20, []), (8 << 20, [boundary.LEFTOVER_CONNECTION]):
            harness = connected()
            report = harness.run([{CLIENT: large[:100]}, {CLIENT: large[100:]}], max_receive_memory=memory)
            self.assertEqual(([row[0] for row in report.leftovers], bool(harness.sent)), (kinds, not kinds))
