"""The effect of each fault, and the requests that it counts and applies to."""

from twisted.internet.defer import Deferred

from nebula.cluster.shares.acknowledgements import AcknowledgeType
from nebula.testing.faults.kinds import OWN_CLIENT
from nebula.testing.faults.traffic import RunTraffic
from nebula.testing.storm.late_requests import TICK_INTERVAL_S, LateRequests
from nebula.wire import errors
from nebula.wire.errors import NONE, UNKNOWN_SERVER_ERROR
from tests.testing.faults.manual_node import CLOSED, InjectorCase, error_in

TIER = "quick"


class ProduceTests(InjectorCase):
    def test_only_requests_of_the_target_count(self):
        """If this failed, a fault would hit another request, topic or client than the test has named."""
        self.node.create("u")
        self.fail_publish("t", nth=2, client="a*")
        self.lose_ack(group="t")
        self.assertEqual([self.produce("a"), self.produce("b", "u"), self.produce("c", client="other")], [NONE] * 3)
        self.fetch()
        self.assertEqual(self.missed()[0], "the broker received 1 Produce request for topic t from client a*")
        self.assertEqual([self.produce("d"), self.produce("e"), self.stored()], [UNKNOWN_SERVER_ERROR, NONE, "ace"])
        self.assertEqual(self.events(), ["the 2nd Produce of topic t fails for good, and nothing is stored"])
        self.assertEqual((len(self.missed()), self.connections["app"].pauses), (1, 0))
        self.fail_publish("#2")
        self.assertEqual([self.produce("f", topic) for topic in "uut"], [NONE, NONE, UNKNOWN_SERVER_ERROR])

    def test_only_a_real_acknowledgement_is_lost(self):
        """If this failed, a test would pass because its fault was spent on a request that it cannot affect."""
        self.lose_ack("*")
        self.assertEqual([self.produce("a", client=OWN_CLIENT), self.produce("b", acks=0)], [NONE, NONE])
        self.assertEqual((self.produce("c", acks=7), self.events()), (errors.INVALID_REQUIRED_ACKS, []))
        self.assertIn("did not apply", self.missed()[0])
        self.assertEqual([self.produce("d", client="producer-7"), self.stored(), self.missed()], [CLOSED, "abd", []])
        self.assertEqual(self.injector.injected[0].client, "producer-*")

    def test_a_delayed_request_follows_its_retry_and_later_requests(self):
        """If this failed, no reordering would be found, or a fault that is half done would count."""
        self.delay_request("t", overtaken_by=2)
        self.assertEqual([self.produce("a"), self.produce("x")], [CLOSED, NONE])
        self.assertEqual(self.missed(), ["the client did not retry the request"])
        self.assertEqual(self.events(), ["the connection closes, and the 1st Produce of topic t never arrives"])
        self.produce("a")
        self.produce("b")
        self.produce("z", acks=7)
        self.assertEqual(self.missed(), ["only 1 of these requests followed the retry"])
        self.produce("c")
        self.assertEqual((self.stored(), self.missed()), ("xabca", []))
        self.assertIn("after the client's retry and 2 later requests", self.events()[0])

    def test_a_request_that_is_delayed_by_seconds(self):
        """If this failed, the request would arrive at once, or at a node that has stopped."""
        for letter, running, before, after in (("a", True, "a", "aa"), ("b", False, "aab", "aab")):
            self.delay_request("t", seconds=2)
            self.assertEqual([self.produce(letter), self.produce(letter), self.stored()], [CLOSED, NONE, before])
            self.node.running = running
            self.node.step_on(2)
            self.assertEqual(self.stored(), after)

    def test_a_refusal_lasts_for_its_duration(self):
        """If this failed, a refusal would end early, store records, hit other clients, or outlast its run."""
        self.refuse(1, "t", client="app")
        codes = []
        for letter in "abc":
            codes.append(self.produce(letter))
            self.produce("-", client="other")
            self.node.step_on(0.6)
        self.refuse(60, "t")
        codes.append(self.produce("d"))
        self.produce("e", acks=0)
        self.injector.end_stalls()
        self.produce("f")
        refused = errors.NOT_ENOUGH_REPLICAS
        self.assertEqual((codes, self.stored(), self.missed()), ([refused, refused, NONE, refused], "--c-ef", []))

    def test_a_delayed_response(self):
        """If this failed, an empty fetch would use up the fault, or a delay would end early or outlast its run."""
        for seconds in (1, 60):
            self.delay_response(seconds, "t", api="Fetch")
        self.assertTrue(self.fetch())
        self.produce("a")
        short, long = self.fetch(), self.fetch(client="other")
        self.node.step_on(0.9)
        self.assertEqual((short, self.connections["app"].pauses, self.missed()), ([], 1, []))
        self.node.step_on(0.2)
        self.assertEqual((len(short), long), (1, []))
        self.injector.end_stalls()
        self.assertEqual(long, short)

    def test_faults_of_the_whole_cluster(self):
        """If this failed, a pause, restart or election would count without having happened."""
        self.pause(3, "t")
        self.restart("t")
        self.move_leader("t", nth=1)
        self.move_leader("*", nth=1)
        self.assertEqual([self.produce(letter) for letter in "abc"], [NONE, CLOSED, NONE])
        self.leaders = 0
        self.produce("d")
        self.assertEqual((self.actions, self.stored(), len(self.missed())), ([3, "restart", ["t"], ["t"]], "acd", 1))

    def test_a_crash_kills_only_the_running_sender(self):
        """If this failed, a crash would be spent on another's request, or `handled` would be ignored."""
        application = self.add_application()
        self.crash("t", handled=True)
        self.crash("t")
        self.produce("a", client="test")
        self.produce("z", acks=7)
        application.is_stopping = True
        self.assertEqual((self.produce("b"), self.actions), (NONE, []))
        application.is_stopping = False
        self.assertEqual([self.produce("c"), self.produce("d"), self.stored()], [CLOSED, CLOSED, "abc"])
        self.assertEqual(self.actions, ["crash"] * 2)
        self.assertRegex(" ".join(self.events()), "4th .* has succeeded .* 5th .* is lost")

    def test_short_fetches_of_librdkafka_after_a_closed_connection(self):
        """If this failed, librdkafka would take up to a minute to repeat a commit."""
        self.lose_ack("t")
        self.produce("a")
        for software, expected in (("librdkafka", 1), ("other", 0), ("librdkafka", 0)):
            self.connections["app"].software = software
            responses = self.fetch(1, wait_ms=10_000)
            self.node.step_on(3)
            self.assertEqual(len(responses), expected)

    def test_a_producer_is_fenced_at_a_commit(self):
        """If this failed, the fault would be spent on an abort, or the transaction would commit."""
        self.call("FindCoordinator", 2, key="w", key_type=1)
        body = {"transactional_id": "w", "transaction_timeout_ms": 60_000}
        started = self.wait(lambda: not error_in(result := self.call("InitProducerId", 2, **body)) and result)
        producer = {"transactional_id": "w"} | {name: started[name] for name in ("producer_id", "producer_epoch")}
        adding = producer | {"topics": [{"name": "t", "partitions": [0]}]}
        self.fence_producer("w")
        self.injector.traffic = RunTraffic()
        for committed, expected in ((False, NONE), (True, errors.PRODUCER_FENCED)):
            self.node.step_on()
            self.call("AddPartitionsToTxn", 3, **{f"v3_and_below_{name}": value for name, value in adding.items()})
            self.assertEqual(error_in(self.call("EndTxn", 3, committed=committed, **producer)), expected)
        self.assertEqual(self.events(), ["the producer is fenced just before the 2nd EndTxn of transactional ID w"])
        self.assertEqual([effect.text for effect in self.injector.traffic.effects], ["a transaction was aborted"])

    def test_late_requests_of_a_storm(self):
        """If this failed, a storm would delay no request, or continue after the fault is healed."""
        ordered, counts = [True], []
        self.injector.detach(self.node)
        LateRequests(self.node, lambda: ordered[0], counts.append).tick()
        self.assertEqual([self.produce("a") for _ in range(5)].count(CLOSED), 1)
        self.node.step_on(TICK_INTERVAL_S)
        ordered[0] = False
        self.node.step_on(TICK_INTERVAL_S)
        self.assertEqual((sum(counts), {self.produce("b") for _ in range(5)}), (1, {NONE}))

    def test_similar_requests_are_not_taken_for_the_target(self):
        """If this failed, a fault would count as injected although it has hit another request."""
        self.node.create("t2")
        self.fail_publish("t", client="ap")
        self.assertEqual([self.produce("a", "t2", "ap"), self.produce("b")], [NONE, NONE])
        self.delay_request("*")
        self.assertEqual([self.produce("c"), self.produce("c", "t2"), self.stored()], [CLOSED, NONE, "b"])


class GroupTests(InjectorCase):
    def setUp(self):
        super().setUp()
        self.start_coordinator()
        self.produce("a")

    def heartbeat(self, member):
        return error_in(self.call("Heartbeat", 2, group_id="g", **member))

    def test_refused_reads_have_retriable_errors(self):
        """If this failed, a client would give up, or take a refusal for an empty result."""
        offsets = {"topics": [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -1}]}]}
        for api, version, body, expected in (
            ("ListOffsets", 5, {"replica_id": -1, **offsets}, errors.NOT_LEADER_OR_FOLLOWER),
            ("FindCoordinator", 2, {"key": "g"}, errors.COORDINATOR_NOT_AVAILABLE),
            ("FindCoordinator", 4, {"coordinator_keys": ["g"]}, errors.COORDINATOR_NOT_AVAILABLE),
            ("OffsetFetch", 2, {"group_id": "g", "topics": []}, errors.COORDINATOR_LOAD_IN_PROGRESS),
            ("OffsetFetch", 8, {"groups": [{"group_id": "g", "topics": []}]}, errors.COORDINATOR_LOAD_IN_PROGRESS),
            ("Heartbeat", 2, {"group_id": "g", **self.join()}, errors.COORDINATOR_NOT_AVAILABLE),
        ):
            self.refuse(0, api=api, **{"topic": "t"} if api == "ListOffsets" else {"group": "g"})
            self.call("OffsetFetch", 1, group_id="g", topics=[])
            self.call("FindCoordinator", 2, key="g", key_type=1)
            self.assertEqual([error_in(self.call(api, version, **body)) for _ in range(2)], [expected, NONE])
        self.refuse(0, "t", api="Fetch")
        row = self.fetch()[0]["responses"][0]["partitions"][0]
        self.assertEqual((row["error_code"], len(row["records"])), (errors.NOT_LEADER_OR_FOLLOWER, 0))
        self.assertEqual(self.events()[-1], "the 1st Fetch of topic t is refused once")

    def test_a_failed_commit_is_abandoned_after_two_seconds(self):
        """If this failed, `wait_until_consumed` would return before a group has read its records again."""
        self.fail_commit("g")
        self.assertEqual((self.commit(1), self.committed(), self.missed()), (UNKNOWN_SERVER_ERROR, -1, []))
        for seconds, expected in ((1.9, {}), (0.2, {("t", 0): 1})):
            self.node.step_on(seconds)
            self.assertEqual(self.injector.abandoned_offsets("g"), expected)
        self.join()
        self.assertEqual(self.injector.abandoned_offsets("g"), {})

    def test_faults_that_cannot_apply_stay_pending(self):
        """If this failed, a fault for jobs or for members would break a plain commit, or count as injected."""
        self.expire_lock("g")
        self.rebalance("g", api="Heartbeat")
        self.join_member("g")
        self.refuse(1, "t", api="Fetch")
        unknown_member = {"member_id": "stranger", "generation_id": 1}
        self.assertEqual(
            (self.commit(1), self.heartbeat(unknown_member), self.events()), (NONE, errors.UNKNOWN_MEMBER_ID, [])
        )
        self.assertEqual(self.missed()[-1], "the broker received 0 Fetch requests for topic t")

    def test_a_later_commit_is_no_retry(self):
        """If this failed, a late commit would set back the offset of a correct application."""
        self.delay_request(group="g")
        self.assertEqual([self.commit(1), self.commit(2), self.committed()], [CLOSED, NONE, 2])
        self.assertEqual((self.commit(1), self.missed()), (NONE, []))

    def test_a_rebalance_rejects_the_commit_of_a_member(self):
        """If this failed, the commit would succeed, or the fault would count although no member has left."""
        member = self.join()
        self.rebalance("g")
        self.commit(1)
        self.commit(1, "stranger", 1)
        self.assertEqual((self.members(), self.events()), (["app"], []))
        self.assertEqual((self.commit(1, **member), self.members(), self.missed()), (errors.UNKNOWN_MEMBER_ID, [], []))

    def test_a_rebalance_at_a_fetch_waits_for_the_heartbeat(self):
        """If this failed, a test would end before its consumer notices the rebalance."""
        member = self.join()
        self.node.create("u")
        self.produce("a", "u")
        self.rebalance("g", api="Fetch")
        self.assertTrue(self.fetch(topic="u"))
        responses = self.fetch()
        self.call("Heartbeat", 2, group_id="other", **member)
        self.assertEqual(responses, [])
        self.assertEqual((self.heartbeat(member), len(responses)), (errors.UNKNOWN_MEMBER_ID, 1))

    def test_a_member_joins_a_classic_group_and_leaves(self):
        """If this failed, the added member would keep its partitions, or break a group of Kafka Streams."""
        member = self.join(assignor="stream")
        self.join_member("g", api="Heartbeat")
        self.assertEqual((self.heartbeat(member), self.events()), (NONE, []))
        self.call("LeaveGroup", 2, group_id="g", member_id=member["member_id"])
        member = self.join()
        self.assertEqual((self.heartbeat(member), self.missed()), (errors.REBALANCE_IN_PROGRESS, []))
        self.join(member["member_id"])
        self.assertEqual(self.members(), ["app", OWN_CLIENT])
        self.wait(lambda: self.members() == ["app"])

    def test_changes_of_members_in_a_consumer_group(self):
        """If this failed, a rebalance or a crash would remove the wrong member, or an added one would stay."""
        application = self.add_application()
        for client in ("a", "app", "b"):
            self.join_consumer_group(client)
        self.rebalance("g", api="Fetch")
        self.fetch(client="b")
        self.assertEqual(self.members(), ["a", "app"])
        Deferred.fromCoroutine(self.injector.expire_sessions(application))
        self.join_member("g", api="Fetch")
        self.fetch(client="a")
        self.assertEqual((self.members(), self.missed()), (["a", OWN_CLIENT], []))
        self.wait(lambda: self.members() == ["a"])

    def test_an_expired_lock_refuses_the_acknowledgement(self):
        """If this failed, a job would not be delivered again, or a renewal would use up the fault."""
        topic_id = self.call("Metadata", 12, topics=[{"name": "t"}])["topics"][0]["topic_id"]
        member, epochs = {"group_id": "s", "member_id": "m"}, iter(range(1000))
        self.call("ShareGroupHeartbeat", 1, rack_id=None, subscribed_topic_names=["t"], **member)

        def ask(api, *kinds, **body):
            batches = [{"first_offset": job, "last_offset": job, "acknowledge_types": [kind]} for kind in kinds]
            row = {"partition_index": 0, "acknowledgement_batches": batches}
            topics = [{"topic_id": topic_id, "partitions": [row]}]
            return self.call(api, 2, share_session_epoch=next(epochs), topics=topics, **member, **body)

        def acquire():
            self.produce("b")
            topics = ask("ShareFetch", max_records=1, batch_size=1, max_bytes=1 << 20)["responses"]
            return [acquired for topic in topics for row in topic["partitions"] for acquired in row["acquired_records"]]

        self.expire_lock("s")
        job = self.wait(acquire)[0]["first_offset"]
        self.assertEqual(error_in(ask("ShareAcknowledge", AcknowledgeType.RENEW, is_renew_ack=True)), NONE)
        self.assertEqual(error_in(ask("ShareAcknowledge", AcknowledgeType.ACCEPT)), errors.INVALID_RECORD_STATE)
        again = self.wait(acquire)[0]
        self.assertEqual((again["first_offset"], again["delivery_count"], self.missed()), (job, 2, []))

        # A member that would accept the job late is told that it has succeeded, and gets the job again all the same.
        self.expire_lock("s")
        fetch = {"max_records": 1, "batch_size": 1, "max_bytes": 1 << 20, "accepts_late": True}
        self.assertEqual(error_in(ask("ShareFetch", AcknowledgeType.ACCEPT, **fetch)), NONE)
        again = self.wait(acquire)[0]
        self.assertEqual((again["first_offset"], again["delivery_count"], self.missed()), (job, 3, []))

    def test_abandoned_offsets_accumulate_for_their_group(self):
        """If this failed, a wait would hang after a second failed commit, or end early for another group."""
        for partition, offset in ((0, 1), (1, 5), (0, 2)):
            self.fail_commit("*")
            rows = [{"partition_index": partition, "committed_offset": offset}]
            self.call("OffsetCommit", 9, group_id="g", topics=[{"name": "t", "partitions": rows}])
        self.node.step_on(2.1)
        self.assertEqual(list(map(self.injector.abandoned_offsets, "gh")), [{("t", 0): 2, ("t", 1): 5}, {}])
