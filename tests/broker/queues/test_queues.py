"""Share groups as queues of jobs: deadly records, delays, where a group begins, and the cluster's defaults."""

from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.kafka.shares.share_fetch import WITH_OTHERS
from nebula.broker.queues.led_partition import LATE_ACCEPT_S
from nebula.wire import errors
from tests.broker.queues.share_group_case import ShareGroupTestCase
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier

TIER = "quick"

ACCEPT, RELEASE = 1, 2


class QueueTestCase(ShareGroupTestCase):
    """A test case with methods that set and read configs."""

    def alter(self, group: str, **configs: object) -> Any:
        """Set configs of a group, or with "" of the cluster. Returns the row of the response."""
        rows = [
            {"name": name.replace("_", "."), "config_operation": int(value is None), "value": value and str(value)}
            for name, value in configs.items()
        ]
        resource = {"resource_type": 32 if group else 4, "resource_name": group, "configs": rows}
        return self.ask("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})["responses"][0]

    def shown(self, name: str) -> tuple[str, int]:
        """The value of a config of "g", and its source."""
        resource = {"resource_type": 32, "resource_name": "g", "configuration_keys": [name]}
        (row,) = self.ask("DescribeConfigs", 4, {"resources": [resource]})["results"][0]["configs"]
        return row["value"], row["config_source"]


class DeadlyRecordTests(QueueTestCase):
    """A worker takes all that it can get, and dies whenever a deadly record is among it."""

    def work(self, deadly: str) -> list[list[tuple[str, int]]]:
        """Return the jobs that each worker got until none was left."""
        self.beat("m", 0, ["t"])
        both = [{"partition_index": number, "acknowledgement_batches": []} for number in (0, 1)]
        deliveries: list[list[tuple[str, int]]] = []
        while got := self.got(response := self.fetch("m", 0, topics=[{"topic_id": self.topic_id, "partitions": both}])):
            deliveries.append(got)
            done = [
                {
                    "partition_index": row["partition_index"],
                    "acknowledgement_batches": [
                        {**acquired, "acknowledge_types": [ACCEPT]}
                        for acquired in row["acquired_records"]
                        if deadly not in dict(got)
                    ],
                }
                for row in response["responses"][0]["partitions"]
            ]
            self.acknowledge("m", -1, topics=[{"topic_id": self.topic_id, "partitions": done}])
        return deliveries

    def test_as_kafka(self) -> None:
        """If this failed, records that have failed often would not go out in halves, and then alone,
        as Kafka 4.3.1 gives them."""
        self.publish(*"01234567")
        rows = [(batch[0][0], batch[-1][0], batch[0][1]) for batch in self.work("5")]
        first = [("0", "7", 1), ("0", "7", 2), ("0", "7", 3), ("0", "3", 4), ("4", "7", 4)]
        self.assertEqual(rows, [*first, *((value, value, 5) for value in "4567")])

    def test_many_small_batches(self) -> None:
        """If this failed, records that came one by one and failed together would not go out in two halves."""
        self.fetch("bystander", 0, topics=[])  # the leader keeps the partition in mind
        for value in "01234567":
            self.publish(value)
        self.assertEqual([len(batch) for batch in self.work("5")], [8, 8, 8, 4, 4, 1, 1, 1, 1])

    def test_one_suspect_in_a_batch(self) -> None:
        """If this failed, one record that is released again and again would slow its partition down
        more than in Kafka."""
        self.beat("m", 0, ["t"])
        self.publish(*"01234567")
        for _ in range(3):
            self.fetch("m", 0, share_acquire_mode=1, max_records=1)
            self.acknowledge("m", 1, (0, 0, [RELEASE]))
        self.assertEqual(self.got(self.fetch("m", 0)), [("0", 4), ("1", 1), ("2", 1), ("3", 1)])

    @in_tier("gate")
    def test_only_the_deadly_one_is_given_up(self) -> None:
        """If this failed, a record would be given up because of another one:
        in its batch, or in another batch or partition."""
        for limit in (2, 3, 5, 10):
            self.config("share.delivery.count.limit", str(limit))
            values = [f"{limit}-{number}" for number in range(24)]
            self.publish(*values[:10])
            for value in values[10:14]:
                self.publish(value)
            self.publish(*values[14:], partition=1)
            rounds = [dict(batch) for batch in self.work(values[1])]
            done = [value for batch in rounds if values[1] not in batch for value in batch]
            self.assertEqual(sorted(done), sorted({*values} - {values[1]}), limit)
            self.assertEqual(sum(values[1] in batch for batch in rounds), limit)


class DelayTests(QueueTestCase):
    """A job is given back for later."""

    def setUp(self) -> None:
        super().setUp()
        self.beat("m", 0, ["t"])
        self.publish("job")
        self.assertEqual(self.got(self.fetch("m", 0)), [("job", 1)])

    def release(self, delay_ms: int) -> Any:
        body = self.request("m", -1, (0, 0, [RELEASE]))
        body["topics"][0]["partitions"][0]["acknowledgement_batches"][0]["delay_ms"] = delay_ms
        return self.ask("ShareAcknowledge", 2, body)["responses"][0]["partitions"][0]["error_code"]

    def test_it_outlives_the_worker(self) -> None:
        """If this failed, the job would come back when its worker ends:
        then the leader reads the stored state again."""
        self.patch(self.node.clock, "wall_ms", lambda: round(self.node.clock.seconds() * 1000))
        self.assertEqual(self.release(60_000), 0)
        self.node.step_on(50)
        self.assertEqual(self.got(self.fetch("n", 0, max_wait_ms=0)), [])
        waiting = self.begin("ShareFetch", 2, self.request("n", 1, max_wait_ms=30_000))
        for _ in range(12):
            self.node.step_on(1)
        self.assertEqual(self.got(self.successResultOf(waiting)), [("job", 2)])


class StartTests(QueueTestCase):
    """A job is there before the first worker."""

    def first(self, group: str, **overrides: bool) -> list[tuple[str, int]]:
        body = {
            "group_id": group,
            "member_id": "m",
            "member_epoch": 0,
            "rack_id": None,
            "subscribed_topic_names": ["t"],
        }
        self.ask("ShareGroupHeartbeat", 1, {**body, **overrides})
        return self.got(self.fetch("m", 0, group_id=group))

    def test_the_precedence_of_start_positions(self) -> None:
        """If this failed, our client would skip early jobs, Kafka's would not begin as they do there,
        or a config would not count."""
        self.publish("early")
        self.assertEqual(self.first("ours", from_start=True), [("early", 1)])
        self.assertEqual(self.first("kafkas"), [])
        self.alter("told", share_auto_offset_reset="latest")
        self.assertEqual(self.first("told", from_start=True), [])
        self.alter("", group_share_auto_offset_reset="earliest")
        self.assertEqual(self.first("by default"), [("early", 1)])

    def test_a_leader_that_lags(self) -> None:
        """If this failed, a slow node that has not heard of `earliest` yet would skip all that is in its partitions,
        permanently."""
        self.publish("early")
        self.alter("g", share_auto_offset_reset=None)
        self.beat("m", 0, ["t"])
        current: Deferred[None] = Deferred()
        lagging = self.patch(self.node.cluster, "wait_for_controller", lambda patient: current)
        waiting = self.begin("ShareFetch", 2, self.request("m", 0))
        lagging.restore()
        self.config("share.auto.offset.reset", "earliest")
        current.callback(None)
        self.node.run()
        self.assertEqual(self.got(self.successResultOf(waiting)), [("early", 1)])

    def test_records_published_while_the_group_starts(self) -> None:
        """If this failed, a group that begins at the end would skip what was published while its first
        member waited already."""
        self.publish("early")
        self.alter("g", share_auto_offset_reset=None)
        waiting = self.begin("ShareFetch", 2, self.request("m", 0, max_wait_ms=5000))
        self.publish("meanwhile")
        self.beat("m", 0, ["t"])
        self.node.step_on(0.2)
        self.assertEqual(self.got(self.successResultOf(waiting)), [("meanwhile", 1)])


class ConfigTests(QueueTestCase):
    """Configs of groups, and the cluster's defaults and bounds."""

    def test_a_session_is_longer_than_a_heartbeat(self) -> None:
        """If this failed, members would be given up between two heartbeats, and their group would never rest."""
        for kind in ("consumer", "share", "streams"):
            session, beat = f"{kind}_session_timeout_ms", f"{kind}_heartbeat_interval_ms"
            for wrong in ({session: 3000}, {beat: 45_000}, {session: 50_000, beat: 55_000}):
                row = self.alter("g", **wrong)
                self.assertEqual(row["error_code"], errors.INVALID_CONFIG, wrong)
                self.assertIn("must be greater than", row["error_message"])
            self.assertEqual(self.alter("g", **{session: 3000, beat: 1000})["error_code"], 0)
            self.assertEqual(self.alter("g", **{beat: None})["error_code"], errors.INVALID_CONFIG)
        self.assertIn("must be greater than", self.alter("", group_share_session_timeout_ms=3000)["error_message"])

    def test_a_default_that_changes_later(self) -> None:
        """If this failed, a new default for heartbeats would throw out the members of a group that has
        a short session."""
        self.alter("g", share_session_timeout_ms=6000)
        self.alter("", group_share_heartbeat_interval_ms=10_000)
        self.assertEqual(self.beat("m", 0, ["t"])["heartbeat_interval_ms"], 2000)
        self.assertEqual(self.beat("m", 0, ["t"], "other")["heartbeat_interval_ms"], 10_000)

    def test_defaults_and_bounds(self) -> None:
        """If this failed, each group would need configs of its own,
        or could leave the bounds that the operator has set."""
        name = "share.record.lock.duration.ms"
        self.assertEqual(self.alter("", group_share_record_lock_duration_ms=60_000)["error_code"], 0)
        self.assertEqual((self.shown(name), self.fetch("m", 0)["acquisition_lock_timeout_ms"]), (("60000", 3), 60_000))
        self.config(name, "90000")
        self.assertIn(
            "between 1000 and 50000", self.alter("", group_share_max_record_lock_duration_ms=50_000)["error_message"]
        )
        self.assertEqual(self.alter("", group_share_max_record_lock_duration_ms=70_000)["error_code"], 0)
        self.assertEqual((self.shown(name), self.fetch("m", 0)["acquisition_lock_timeout_ms"]), (("70000", 8), 70_000))
        self.assertEqual(self.alter("g", share_record_lock_duration_ms=80_000)["error_code"], errors.INVALID_CONFIG)
        self.assertIn("is above", self.alter("", group_share_min_record_lock_duration_ms=80_000)["error_message"])

    def test_assignment_interval(self) -> None:
        """If this failed, the config would be taken and do nothing."""
        self.config("share.assignment.interval.ms", "5000")
        self.beat("a", 0, ["t"])
        late = self.beat("b", 0, ["t"])
        self.assertEqual(late["assignment"]["topic_partitions"], [])
        self.node.step_on(6)
        self.assertTrue(self.beat("b", late["member_epoch"])["assignment"]["topic_partitions"])


class WorkerTests(QueueTestCase):
    partitions = 1

    def setUp(self) -> None:
        super().setUp()
        self.beat("m", 0, ["t"])
        self.publish("job")
        self.fetch("m", 0)

    def test_a_last_delivery_waits_for_an_idle_worker(self) -> None:
        """If this failed, a job that crashes workers would use up the deliveries of the jobs beside it."""
        self.config("share.delivery.count.limit", "3")
        self.acknowledge("m", 1, (0, 0, [RELEASE]))
        self.fetch("m", 2)
        self.acknowledge("m", 3, (0, 0, [RELEASE]))
        busy = self.fetch("busy", 0, last_tries=WITH_OTHERS)
        self.assertEqual((self.got(busy), busy["last_try"], busy["delivery_limit"]), ([], True, 3))
        self.assertEqual(self.got(self.fetch("idle", 0)), [("job", 3)])

    def test_a_worker_learns_that_the_dead_letter_topic_is_missing(self) -> None:
        """If this failed, a worker would reject jobs whose dead letters cannot be written."""
        self.config("errors.deadletterqueue.topic.name", "dlq.t")
        self.assertNotIn("no_dead_letter_topic", self.fetch("m", 1, last_tries=WITH_OTHERS))
        self.stop_creating_letter_topics()
        self.assertIn("no_dead_letter_topic", self.fetch("m", 2, last_tries=WITH_OTHERS))
        self.node.create("dlq.t")
        self.assertNotIn("no_dead_letter_topic", self.fetch("m", 3, last_tries=WITH_OTHERS))

    def test_a_new_leader_waits_for_late_acknowledgements(self) -> None:
        """If this failed, each leader change would repeat the jobs that workers are just finishing."""
        self.node = ManualBroker(self.node.disk)
        for _ in range(3):
            self.node.step_on()
        self.assertEqual(self.got(self.fetch("n", 0, accepts_late=True)), [])
        for _ in range(4):  # one long step would be a stall
            self.node.step_on(LATE_ACCEPT_S / 4)
        self.assertEqual(self.got(self.fetch("n", 1, accepts_late=True)), [("job", 1)])

    def test_a_forgotten_partition_delivers_nothing(self) -> None:
        """If this failed, a member would acquire jobs of a partition that it no longer reads."""
        self.publish("next")
        forgotten = [{"topic_id": self.topic_id, "partitions": [0]}]
        self.assertEqual(self.got(self.fetch("m", 1, forgotten_topics_data=forgotten)), [])
