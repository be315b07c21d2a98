"""A worker reclaims its running jobs: at a new leader, in a new session, and after its leader has stood still."""

from nebula.broker.kafka.shares.share_fetch import WITH_OTHERS
from nebula.broker.queues.led_partition import LATE_ACCEPT_S
from nebula.cluster.shares.records import ShareKey
from nebula.wire import errors
from tests.broker.queues.share_group_case import ShareGroupTestCase
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

ACCEPT = 1
WORKER = {"is_worker": True, "accepts_late": True, "reclaims": True, "last_tries": WITH_OTHERS, "max_wait_ms": 0}


class ReclaimingTests(ShareGroupTestCase):
    """The worker "m" has acquired the jobs a, b and c."""

    def setUp(self):
        super().setUp()
        self.epochs = {}
        self.beat("m", 0, ["t"])
        self.publish("a", "b", "c")
        self.assertEqual(self.take("m", max_wait_ms=500), [("a", 1), ("b", 1), ("c", 1)])

    def next_epoch(self, member):
        self.epochs[member] = self.epochs.get(member, -1) + 1
        return self.epochs[member]

    def take(self, member, **options):
        self.response = self.fetch(member, self.next_epoch(member), **WORKER | options)
        return self.got(self.response)

    def reclaim(self, member, *ranges):
        """Return the offsets that the member holds, or the error code."""
        running = [{"first_offset": first, "last_offset": last} for first, last in ranges]
        part = {"partition_index": 0, "acknowledgement_batches": [], "running": running}
        body = self.request(member, self.next_epoch(member), topics=[{"topic_id": self.topic_id, "partitions": [part]}])
        (row,) = self.ask("ShareAcknowledge", 2, body)["responses"][0]["partitions"]
        held = row.get("held") or ()
        return row["error_code"] or [at for each in held for at in range(each["first_offset"], each["last_offset"] + 1)]

    def run_for(self, seconds):
        for _ in range(round(seconds * 2)):
            self.node.step_on(0.5)

    def restart(self):
        """Restart the node, and open the session of "m" again."""
        self.node, self.epochs = ManualBroker(self.node.disk), {}
        self.run_for(1.5)
        self.assertEqual(self.take("m", max_records=0), [])
        self.assertEqual(self.take("n"), [])
        self.run_for(0.5)

    def uncounted(self):
        return self.node.broker.shares.known(ShareKey("g", self.topic_id.hex(), 0)).volatile.uncounted

    def test_new_leader_locks_the_running_jobs_again(self):
        """If this failed, a running job would start on a second worker, or one that nobody runs would wait."""
        self.restart()
        self.assertEqual(self.reclaim("m", (0, 0), (2, 2)), [0, 2])
        self.run_for(LATE_ACCEPT_S)
        self.assertEqual(self.take("n"), [("b", 1)])
        self.assertEqual(self.acknowledge("m", self.next_epoch("m"), (0, 0, [ACCEPT])), [0])

    def test_reclaimed_job_returns_when_its_worker_dies(self):
        """If this failed, the job of a dead worker would wait for its lock, or lose a delivery to the failover."""
        self.restart()
        self.reclaim("m", (0, 2))
        self.run_for(LATE_ACCEPT_S)
        self.acknowledge("m", -1)
        self.assertEqual(self.take("n"), [("a", 1), ("b", 1), ("c", 1)])

    def test_jobs_of_other_members_are_not_reclaimed(self):
        """If this failed, two workers would hold one job, or a finished or missing one would be locked."""
        self.restart()
        self.run_for(LATE_ACCEPT_S)
        self.assertEqual(self.take("n", max_records=2, share_acquire_mode=1), [("a", 1), ("b", 1)])
        self.acknowledge("n", self.next_epoch("n"), (1, 1, [ACCEPT]))
        self.assertEqual(self.reclaim("m", (0, 1 << 62)), [2])

    def test_reclaiming_renews_the_lock(self):
        """If this failed, a job would expire although its worker reports it."""
        self.run_for(20)
        self.assertEqual(self.reclaim("m", (1, 1)), [1])
        self.run_for(20)
        self.assertEqual(self.take("n"), [("a", 1), ("c", 1)])

    def test_new_session_keeps_only_the_reclaimed_jobs(self):
        """If this failed, the jobs of a lost response would wait for their locks, and then count as crashed."""
        del self.epochs["m"]
        self.assertEqual((self.take("m"), self.take("n")), ([], []))
        self.assertEqual(self.reclaim("m", (0, 1)), [0, 1])
        self.run_for(LATE_ACCEPT_S + 0.5)
        self.assertEqual(self.take("n"), [("c", 1)])
        self.assertEqual((self.uncounted().total, self.uncounted().crashes), ({2: 1}, {}))

    def test_leader_that_stood_still_expires_no_lock(self):
        """If this failed, a node would blame jobs for the renewals that it could not read."""
        self.node.step_on(60)
        self.assertEqual((self.take("n"), self.reclaim("m", (0, 1))), ([], [0, 1]))
        self.run_for(LATE_ACCEPT_S + 0.5)
        self.assertEqual(self.take("n"), [("c", 1)])

    def test_deleted_job_is_not_lost(self):
        """If this failed, deleting a running job's record would cancel the job, which no other worker can run."""
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
        self.ask("DeleteRecords", 2, {"topics": topics, "timeout_ms": 1000})
        self.run_for(0.5)
        self.assertEqual(self.reclaim("m", (0, 2)), [0, 1, 2])

    def test_group_that_forbids_renewals(self):
        """If this failed, workers would keep jobs for longer than an operator has allowed."""
        self.assertTrue(self.response["reclaims"])
        self.config("share.renew.acknowledge.enable", "false")
        self.assertEqual(self.reclaim("m", (0, 2)), errors.INVALID_RECORD_STATE)
        self.take("n")
        self.assertFalse(self.response.get("reclaims"))

    def test_invalid_ranges(self):
        """If this failed, a faulty client could corrupt the state, or get a response of any size."""
        for ranges in ([(1, 0)], [(-1, 0)], [(0, 1), (1, 2)]):
            self.assertEqual(self.reclaim("m", *ranges), errors.INVALID_REQUEST)
