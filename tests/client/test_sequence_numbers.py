"""The conditions under which a batch keeps its producer ID and sequence number."""

from nebula.client.core.connections import apis
from nebula.errors import DeliveryTimeout, DeliveryUnknown, NotAuthorised
from nebula.records.batch import read_header
from nebula.wire import errors
from tests.client.scripted import SILENCE, USUAL, ScriptedCase, produced
from tests.client.transactor import Transactor

TIER = "quick"

DENIED, RETRIABLE = produced(errors.TOPIC_AUTHORIZATION_FAILED), produced(errors.NOT_ENOUGH_REPLICAS)


class SequenceTests(ScriptedCase):
    def setUp(self):
        self.begin(batch_bytes=1, request_timeout=0.5)

    def publish(self, values, topic="stars"):
        return [self.client.publish(topic, None, value) for value in values]

    def numbers(self):
        """The producer ID and sequence number of each attempt."""
        batches = (body["topic_data"][0]["partition_data"][0]["records"] for body in self.sent(apis.PRODUCE))
        return [(header.producer_id, header.base_sequence) for header in map(read_header, batches)]

    def test_retries_keep_their_numbers(self):
        """If this failed, a broker could not recognize a repeated batch."""
        self.respond(apis.PRODUCE, RETRIABLE)
        self.assertEqual([self.result(pending)["offset"] for pending in self.publish("ab")], [0, 1])
        self.assertEqual(self.numbers(), [(1, 0), (1, 1)] * 2)

    def test_new_id_only_after_all_old_batches_are_resolved(self):
        """If this failed, a record would overtake one whose outcome is unknown."""
        self.respond(apis.PRODUCE, DENIED, SILENCE)
        self.fails(NotAuthorised, self.publish("ab")[0])
        self.result(*self.publish("c"))
        self.assertEqual((self.values(), self.numbers()), ([b"b", b"c"], [(1, 0), (1, 1), (1, 1), (2, 0), (2, 1)]))

    def test_expired_batch_ends_its_id_and_is_not_sent_again(self):
        """If this failed, a record could be stored after its failure was reported."""
        for response, kind in ((RETRIABLE, DeliveryTimeout), (SILENCE, DeliveryUnknown)):
            self.begin(delivery_timeout=0.1, request_timeout=0.5)
            self.always(apis.PRODUCE, response)
            self.fails(kind, *self.publish("a"))
            self.respond(apis.PRODUCE)
            self.world.requests.clear()
            self.world.run(2)
            self.result(*self.publish("b"))
            self.assertEqual((self.numbers(), self.core.producer.held), ([(2, 0)], 0))

    def test_refused_id_spares_batches_that_have_one(self):
        """If this failed, a batch that may be stored would be reported as refused."""
        self.begin(batch_bytes=1, retry_first=1)
        self.world.topic("other")
        self.respond(apis.INIT_PRODUCER_ID, USUAL, {"error_code": errors.CLUSTER_AUTHORIZATION_FAILED})
        other = produced(errors.TOPIC_AUTHORIZATION_FAILED, "other")
        self.respond(apis.PRODUCE, DENIED, produced(errors.REQUEST_TIMED_OUT), other)
        refused, unclear = self.publish("ab")
        self.fails(NotAuthorised, refused)
        for value in "cd":
            self.fails(NotAuthorised, *self.publish(value, "other"))
        self.assertEqual(self.result(unclear)["offset"], 0)

    def test_batches_are_in_flight_at_one_leader(self):
        """If this failed, a record could reach the new leader before an earlier one."""
        self.begin(nodes=2)
        self.respond(apis.PRODUCE, SILENCE)
        self.publish("a")
        self.world.run(0.1)
        self.world.elect(1)
        self.result(self.client.topics())
        self.result(*self.publish("b"))
        self.assertEqual(self.numbers(), [(1, 0), (1, 0), (1, 1)])

    def test_transaction_has_one_batch_in_flight(self):
        """If this failed, a retried batch would leave a gap that aborts its transaction."""

        async def program():
            async with self.client.transaction():
                self.publish("ab")

        self.begin(batch_bytes=1, transactional_id="t")
        Transactor(self.world)
        self.respond(apis.PRODUCE, RETRIABLE)
        self.result(program())
        self.assertEqual([sequence for _id, sequence in self.numbers()], [0, 0, 1])
