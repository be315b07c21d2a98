"""Python finishes a produce request that the fast path has begun."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.divided_requests import DividedRequest
from tests.support.apis import Api

TIER = "quick"


def request(acks=-1):
    data = [{"name": name, "partition_data": [{"index": 0}, {"index": 1}]} for name in "abc"]
    return wire.Request(Api.Produce, 9, 1, "c", {"acks": acks, "topic_data": data})


def response(**indexes):
    rows = {name: [{"index": index, "base_offset": 7} for index in each] for name, each in indexes.items()}
    return {"responses": [{"name": name, "partition_responses": each} for name, each in rows.items()]}


def indexes(topics, field):
    return [(topic["name"], [row["index"] for row in topic[field]]) for topic in topics]


class DividedRequestTests(SynchronousTestCase):
    def test_only_the_other_batches_are_handled(self):
        """If this failed, a batch would be stored twice, or not at all."""
        for taken, rest in (2, [("b", [0, 1]), ("c", [0, 1])]), (3, [("b", [1]), ("c", [0, 1])]), (5, [("c", [1])]):
            left = DividedRequest(taken).finish(request(acks=0), None, lambda each, _caller: each.body["topic_data"])
            self.assertEqual(indexes(left, "partition_data"), rest)

    def test_one_response_follows_both_parts(self):
        """If this failed, uncommitted batches would be acknowledged, or a client would get a topic twice."""
        divided, rest = DividedRequest(3), Deferred()
        joined = divided.finish(request(), None, lambda *_: rest)
        rest.callback(response(c=[0, 1], b=[1]) | {"throttle_time_ms": 5})
        self.assertNoResult(joined)
        divided.first_response.callback(b"".join(wire.encode_response(Api.Produce, 9, 1, response(a=[0, 1], b=[0]))))
        body = self.successResultOf(joined)
        self.assertEqual(indexes(body["responses"], "partition_responses"), [(name, [0, 1]) for name in "abc"])
        self.assertEqual(body["throttle_time_ms"], 5)
