"""The detection of hanging transactions, and the result of an operator's abort."""

from nebula.client.core.administration import open_transactions
from nebula.client.core.administration.open_transactions import COORDINATORS, HANGING, OpenTransaction
from nebula.client.core.connections import apis
from nebula.errors import InvalidArgument, NotAuthorised, TimedOut
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, one_partition, one_row

TIER = "quick"

FIRST_OFFSETS = {TopicPartition("stars", 0): 0}
ONGOING = OpenTransaction("t", "Ongoing", 7, 0, 1, 0, FIRST_OFFSETS)
HANGS = OpenTransaction("", HANGING, 7, 3, 1, -1, FIRST_OFFSETS, 0)
PRODUCER = {"producer_id": 7, "producer_epoch": 3, "last_timestamp": 1, "current_txn_start_offset": 0}
DENIED = errors.CLUSTER_AUTHORIZATION_FAILED


def described(state, since_ms=1, producer_id=7):
    fields = {"transaction_state": state, "transaction_start_time_ms": since_ms, "producer_id": producer_id}
    return one_row(transactional_id="t", topics=[{"topic": "stars", "partitions": [0]}], **fields)


class OpenTransactionTests(ScriptedCase):
    """The partition has old records of an open transaction."""

    def setUp(self):
        self.begin(nodes=2, timeout=0.3)
        self.world.topic(COORDINATORS)
        self.always(apis.DESCRIBE_PRODUCERS, one_partition(active_producers=[PRODUCER | {"coordinator_epoch": -1}]))
        self.always(apis.LIST_TRANSACTIONS, {})
        self.always(apis.DESCRIBE_TRANSACTIONS, {})

    def test_hangs_only_if_no_coordinator_has_it_open(self):
        """If this failed, a healthy transaction would be offered for an abort, or a hanging one would be hidden."""
        for response, expected in (
            (described("Ongoing"), ONGOING),
            (described("PrepareCommit"), ONGOING._replace(state="PrepareCommit")),
            (described("CompleteCommit"), HANGS),
            (described("Ongoing", producer_id=8), HANGS),
            (one_row(errors.TRANSACTIONAL_ID_NOT_FOUND), HANGS),
        ):
            self.always(apis.DESCRIBE_TRANSACTIONS, response)
            self.assertEqual(self.result(self.client.open_transactions("stars")), [expected])

    def test_coordinator_that_cannot_tell(self):
        """If this failed, the transactions of an unavailable coordinator would seem to hang."""
        code = errors.COORDINATOR_LOAD_IN_PROGRESS
        for fault in (
            lambda: self.always(apis.LIST_TRANSACTIONS, {"error_code": code}),
            lambda: self.always(apis.DESCRIBE_TRANSACTIONS, one_row(code)),
            lambda: setattr(self.world.logs[COORDINATORS, 0], "leader", -1),
        ):
            self.setUp()
            fault()
            self.fails(TimedOut, self.client.open_transactions("stars"))

    def test_coordinator_that_moves_is_asked_again(self):
        """If this failed, the empty list of a former coordinator would count."""
        self.respond(apis.DESCRIBE_TRANSACTIONS, lambda _body: self.world.elect(1) or {}, described("Ongoing"))
        self.assertEqual(self.result(self.client.open_transactions("stars")), [ONGOING])

    def test_response_that_is_too_large(self):
        """If this failed, a partition with many producers would be left out."""
        self.world.scripts[apis.DESCRIBE_PRODUCERS].appendleft(one_partition(errors.INVALID_REQUEST))
        self.assertEqual(self.result(self.client.open_transactions()), [HANGS])

    def test_marker_that_is_not_written(self):
        """If this failed, a transaction would be reported as aborted or ended while it still hangs."""
        for code, kind in ((errors.INVALID_TXN_STATE, InvalidArgument), (DENIED, NotAuthorised)):
            self.respond(apis.WRITE_TXN_MARKERS, {"markers": [one_partition(code)]})
            self.fails(kind, self.client.abort_transaction(HANGS))
        self.world.logs["stars", 0].leader = -1
        self.fails(TimedOut, self.client.abort_transaction(HANGS))

    def test_abort_needs_the_coordinators_confirmation(self):
        """If this failed, a later transaction would be aborted, or a committed one would be reported as aborted."""
        busy = {"error_code": errors.CONCURRENT_TRANSACTIONS}
        for states, takeovers, kind in (
            ([described("Ongoing"), described("PrepareAbort")], [busy, busy, {}], None),
            ([described("Ongoing"), described("PrepareCommit")], [busy], InvalidArgument),
            ([described("Ongoing")], [{}], InvalidArgument),
            ([described("Ongoing", since_ms=2)], [], InvalidArgument),
            ([one_row(DENIED)], [], NotAuthorised),
        ):
            self.setUp()
            self.respond(apis.DESCRIBE_TRANSACTIONS, *states)
            self.respond(apis.INIT_PRODUCER_ID, *takeovers)
            aborted = self.client.abort_transaction(ONGOING)
            self.fails(kind, aborted) if kind else self.result(aborted)
            self.assertEqual(len(self.sent(apis.INIT_PRODUCER_ID)), len(takeovers))


class SeveralPartitionTests(ScriptedCase):
    """One producer has written to three partitions, and the second of two coordinators may know it."""

    def setUp(self):
        self.begin(nodes=2, partitions=3, timeout=0.3)
        self.patch(open_transactions, "PARTITIONS_PER_REQUEST", 1)
        self.world.topic(COORDINATORS, 2)
        self.producers = [dict(PRODUCER) for _ in range(3)]
        self.always(apis.DESCRIBE_PRODUCERS, self.describe_producers)
        self.always(apis.LIST_TRANSACTIONS, {})
        self.always(apis.DESCRIBE_TRANSACTIONS, {})
        self.always(apis.WRITE_TXN_MARKERS, {"markers": [one_partition()]})

    def describe_producers(self, body):
        (number,) = body["topics"][0]["partition_indexes"]
        return one_partition(partition_index=number, active_producers=[self.producers[number]])

    def listed(self):
        return self.result(self.client.open_transactions("stars"))

    def test_recent_write_to_one_partition(self):
        """If this failed, a transaction whose producer is still writing would be offered for an abort."""
        self.world.wall_ms = lambda: open_transactions.QUIET_MS + 5
        for last_ms, count in ((5, 1), (6, 0)):
            self.producers[1]["last_timestamp"] = last_ms
            self.assertEqual(len(self.listed()), count)

    def test_every_coordinator_is_asked(self):
        """If this failed, a healthy transaction of the second coordinator would be reported as hanging."""
        self.respond(apis.DESCRIBE_TRANSACTIONS, {}, described("PrepareAbort"), *[{}] * 20)
        self.assertEqual([group.state for group in self.listed()], ["PrepareAbort"])
        self.world.logs[COORDINATORS, 1].leader = -1
        self.assertRaises(TimedOut, self.listed)

    def test_markers_go_only_where_the_same_transaction_is_open(self):
        """If this failed, an abort would end the producer's next transaction, or leave a partition blocked."""
        self.producers[2] |= {"producer_epoch": 4, "coordinator_epoch": 2}
        (hanging,) = self.listed()
        self.producers[1]["current_txn_start_offset"] = 5
        self.result(self.client.abort_transaction(hanging))
        markers = [body["markers"][0] for body in self.sent(apis.WRITE_TXN_MARKERS)]
        self.assertCountEqual([marker["topics"][0]["partition_indexes"] for marker in markers], [[0], [2]])
        found = {
            (marker["transaction_result"], marker["producer_epoch"], marker["coordinator_epoch"]) for marker in markers
        }
        self.assertEqual(found, {(False, 4, 2)})

    def test_abort_needs_every_leader(self):
        """If this failed, an abort would report success although one partition stays blocked."""
        (hanging,) = self.listed()
        self.world.logs["stars", 1].leader = -1
        self.fails(TimedOut, self.client.abort_transaction(hanging))
