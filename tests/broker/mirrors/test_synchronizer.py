"""The commands of `nebula mirror`: when a mirror is created, promoted, verified, fenced and deleted."""

from unittest import mock

from twisted.internet.defer import Deferred, ensureDeferred, succeed

from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.lifecycle.operations import AdminAcl
from nebula.broker.mirrors.fencing import unfenced_topics
from nebula.broker.mirrors.sources import MirrorSource, SourceClient
from nebula.broker.mirrors.types import MirrorRefused
from nebula.cluster.configs import FENCED, FENCED_BY
from nebula.cluster.mirrors import MIRROR, PROMOTED, ReportMirrorLoss, SetMirror
from nebula.errors.client import ConnectionLost, NoSuchTopic, NotAuthorised
from nebula.model import NebulaError
from nebula.wire import errors
from tests.broker.mirrors.manual_mirror import START_MS, ManualMirrorCase, SourceCore, batch_of

TIER = "quick"


class CreationTests(ManualMirrorCase):
    def test_invalid_requests(self):
        """If this failed, a mirror would be created that can never copy anything."""
        for fields, reason in (
            ({"topics": "*"}, "--topics"),
            ({"groups": "("}, "--groups"),
            ({"topics": "a" * 4001}, "4000 characters"),
            ({"name": "other"}, "has no source 'other'"),
        ):
            self.assertRaisesRegex(MirrorRefused, reason, self.order, "create", **fields)
        self.source.cluster_id = self.mirrors.cluster_id
        self.assertRaisesRegex(MirrorRefused, "is this cluster", self.order, "create")
        self.source.failures["refresh"] = ConnectionLost("reset")
        self.assertRaisesRegex(MirrorRefused, "n1 cannot use the source", self.order, "create")
        self.assertEqual((self.state.mirrors.definitions, self.source.open_clients), ({}, 0))

    def test_nodes_must_reach_the_same_source(self):
        """If this failed, the partitions of one topic would follow different clusters."""
        self.node.meet("n2")
        self.node.call = lambda *_call: succeed("another")
        self.assertRaisesRegex(MirrorRefused, "reach different clusters", self.order, "create")

    def test_new_options_keep_the_creation_time(self):
        """If this failed, offsets that were committed here would count as older than the mirror."""
        self.follow()
        created_ms = self.state.mirrors.active["old"].created_ms
        self.order("create", topics="a", groups="b", users=True)
        self.assertEqual(
            self.state.mirrors.active["old"], SetMirror("old", "the-source", "a", "b", True, created_ms, True)
        )

    def test_another_cluster_at_the_same_address(self):
        """If this failed, a mirror would compare itself with the wrong cluster, or fence it."""
        self.follow()
        self.source.cluster_id = "another"
        self.assertRaisesRegex(MirrorRefused, "follows another cluster", self.order, "create")
        self.assertRaisesRegex(MirrorRefused, "lead to another cluster", self.order, "fence")
        self.assertFalse(self.promote())
        self.assert_obstacles("now lead to the cluster another")

    def test_a_source_that_this_node_does_not_know(self):
        """If this failed, a mirror that does not run would look healthy."""
        self.node.submit(SetMirror("other", "id", ".*", "", False, 0))
        self.assertIn("has no source 'other'", self.problems())
        self.assert_obstacles("has no source 'other'")
        self.assertFalse(self.status()["lag_known"])

    def test_permissions_of_reports(self):
        """If this failed, any user could read the status, or make the node read all records of the source."""
        self.assertEqual(self.operations["mirrors"].acls, (AdminAcl.DESCRIBE_CLUSTER,))
        self.assertEqual(self.operations["mirror/verify/"].acls, (AdminAcl.ALTER_CLUSTER,))

    def test_a_stopping_node_closes_its_clients(self):
        """If this failed, a mirror would keep appending while its node hands over."""
        self.follow()
        self.result(self.mirrors.stopping())
        self.log.publish("d=4")
        self.run_for(2)
        self.assertEqual((self.source.open_clients, len(self.records())), (0, 3))

    def test_only_the_controllers_leader_runs_rounds(self):
        """If this failed, several nodes would copy topics and offsets, and an older copy could come last."""
        self.follow()
        self.source.failures["refresh"] = ConnectionLost("reset")
        with mock.patch.object(type(self.replica()), "leads", False):
            self.node.clock.pump([5, 0.5])
            self.assert_obstacles("has not been examined")
        self.assertEqual(self.status()["error"], "")


class PromotionTests(ManualMirrorCase):
    def test_an_equal_mirror_is_promoted_on_request(self):
        """If this failed, a mirror would be promoted by a verification, or not by its command."""
        self.follow()
        self.assertEqual((self.verify()["obstacles"], self.status()["state"]), ([], "active"))
        self.result(self.order("promote").outcome)
        self.assertEqual((self.status()["state"], self.configs()), ("promoted", {PROMOTED: "the-source"}))
        self.assertIn("compared: the leader epochs of 1 partition", self.status()["report"])
        self.assertEqual(self.source.open_clients, 0)

    def test_the_source_must_stand_still(self):
        """If this failed, a mirror would be promoted between two records of a running producer."""
        self.follow()
        self.log.publish("d=4")
        self.assertFalse(self.promote())
        self.assert_obstacles(r"received records.*orders \[producers\]")
        self.assertFalse(self.promote("lag", "producers:other"))
        self.assertTrue(self.promote("producers:orders"))
        self.assertRegex("\n".join(self.status()["report"]), r"accepted: .*orders \[producers\]")

    def test_a_request_expires(self):
        """If this failed, a mirror would be promoted after its command has ended, or the audit log would say so."""
        self.follow()
        self.source.failures["list_offsets"] = ConnectionLost("reset")
        outcome = ensureDeferred(self.order("promote").outcome)
        self.run_for(1)
        self.assert_obstacles("the source's ends are unknown")
        self.source.failures.clear()
        self.next_round()
        self.next_round(15)
        self.assertEqual(self.status()["state"], "active")
        self.failureResultOf(outcome, MirrorRefused)

    def test_a_request_is_withdrawn(self):
        """If this failed, an interrupted command would still promote the mirror."""
        self.follow()
        for accept in ([], ["lag"]):
            if outcome := self.order("promote", accept=accept).outcome:
                outcome.close()
            self.assertFalse(self.promote(*accept, withdraw=True))

    def test_a_request_does_not_apply_to_a_changed_mirror(self):
        """If this failed, a mirror with new patterns would be promoted without a request."""
        self.follow()
        self.order("promote").outcome.close()
        self.order("create", topics="o.*", groups="")
        self.run_for(0.5)
        self.next_round()
        self.assertEqual(self.status()["state"], "active")

    def test_a_deletion_keeps_the_topics(self):
        """If this failed, `mirror delete` would lose records, leave topics closed, or count as a promotion."""
        self.follow()
        outcome = ensureDeferred(self.order("promote").outcome)
        self.order("delete")
        self.assertEqual((self.state.mirrors.definitions, self.configs(), len(self.records())), ({}, {}, 3))
        self.failureResultOf(outcome, MirrorRefused)
        for verb in ("delete", "promote"):
            self.assertRaisesRegex(NebulaError, "no active mirror", self.order, verb)

    def test_now_keeps_the_known_differences(self):
        """If this failed, a promotion without the source would hide what is known to be missing."""
        self.source.create("gone")
        self.follow()
        del self.source.topics["gone"]
        self.next_round()
        self.source.failures["refresh"] = ConnectionLost("reset")
        self.node.submit(ReportMirrorLoss(self.replica().group, START_MS, diverged="why", expired=(3, 5)))
        self.next_round()
        self.assertTrue(self.promote(now=True))
        for text in (
            "nothing, because of --now",
            "(2 offsets) [losses]",
            "(why) [stopped]",
            "gone [topics]",
            "note: no group",
        ):
            self.assertIn(text, "\n".join(self.status()["report"]))

    def test_hidden_names(self):
        """If this failed, a mirror of everything would be promoted although ACLs hide topics or groups from it."""
        self.source.hidden = {"topics", "groups"}
        self.follow(topics="orders", groups="billing")
        self.assert_obstacles()
        self.assertIn("may not describe every topic", self.notes())
        self.follow(topics="ord.*", groups=".*")
        self.assert_obstacles(r"every topic.*\[topics\]", r"every group.*\[offsets\]")
        self.source.hidden.clear()
        self.assertTrue(self.promote())

    def hold_next_round(self):
        """Make the next request for the source's metadata wait for the returned Deferred."""
        held, refresh = Deferred(), SourceCore.refresh

        async def wait_and_refresh(core, topics):
            if topics is None and not held.called:
                await held
            await refresh(core, topics)

        self.patch(SourceCore, "refresh", wait_and_refresh)
        return held

    def test_a_periodic_round_promotes_nothing(self):
        """If this failed, a round that began before the request, and compares less, would promote the mirror."""
        self.follow()
        held = self.hold_next_round()
        self.next_round()
        self.order("promote").outcome.close()
        held.callback(None)
        self.node.clock.advance(0)
        self.node.run()
        self.assertEqual(self.status()["state"], "active")
        self.assertTrue(self.promote())

    def test_a_round_ends_when_the_mirror_changes(self):
        """If this failed, a round in progress would change topics for a mirror that was changed or promoted."""
        self.follow()
        held = self.hold_next_round()
        self.next_round()
        self.node.submit(SetMirror("old", "the-source", "other", "", False, 0))
        self.source.topics["orders"].configs["retention.ms"] = "1000"
        held.callback(None)
        self.node.clock.advance(0)
        self.node.run()
        self.assertNotIn("retention.ms", self.configs())

    def test_refused_commands_are_errors(self):
        """If this failed, a command would report success although the controller has refused it."""
        self.follow()
        self.node.cluster.submit = lambda _command: succeed(OLDER_NODES)
        for verb in ("create", "promote", "delete"):
            self.assertRaises(NebulaError, self.order, verb, now=True)
        self.assertFalse(self.promote())
        self.assertTrue(self.status()["error"])


class FenceTests(ManualMirrorCase):
    def test_a_fence_is_set_and_removed(self):
        """If this failed, producers could write to both clusters, or a failed promotion would lift another's fence."""
        foreign = {FENCED: "true", FENCED_BY: "another"}
        self.source.create("foreign", **foreign)
        self.source.create("unmirrored")
        self.follow(topics="orders|foreign")
        for withdraw, own in ((False, {FENCED: "true", FENCED_BY: self.mirrors.cluster_id}), (True, {})):
            self.order("fence", withdraw=withdraw)
            self.assertEqual([topic.configs for topic in self.source.topics.values()], [own, foreign, {}])
        self.assertEqual(list(self.configs("foreign")), [MIRROR])
        self.assertIn(f"{FENCED}: foreign", self.notes())

    def test_a_promotion_waits_for_the_fence(self):
        """If this failed, `promote --fence` would succeed while a topic is open at the source."""
        self.follow()
        self.assertFalse(self.promote(fenced=True))
        self.assert_obstacles("not fenced at the source: orders")
        self.order("fence")
        self.assertTrue(self.promote(fenced=True))

    def test_errors(self):
        """If this failed, a fence that was not set would be reported as set."""
        self.follow()
        self.source.failures["alter_configs"] = NotAuthorised()
        for withdraw in (False, True):
            self.assertRaisesRegex(MirrorRefused, "has not changed orders", self.order, "fence", withdraw=withdraw)
        self.source.has_fences = False  # Kafka, whose user needs no permission to alter configs
        self.assertRaisesRegex(MirrorRefused, "only a Nebula source", self.order, "fence")
        self.order("fence", withdraw=True)
        self.source.has_fences = True
        self.source.failures["alter_configs"] = NoSuchTopic()
        self.order("fence")
        self.source.failures["refresh"] = ConnectionLost("reset")
        self.assertRaisesRegex(MirrorRefused, "does not respond", self.order, "fence")

    def test_each_topic_must_be_known_to_be_fenced(self):
        """If this failed, a promotion would rely on a fence that is switched off, or that could not be read."""
        for name, value in ("fenced", "true"), ("opened", "false"):
            self.source.create(name, **{FENCED: value})
        client, names = SourceClient(self.node.clock, MirrorSource([], None, None)), list(self.source.topics)
        self.assertEqual(self.result(unfenced_topics(client, names)), ["orders", "opened"])
        self.source.failures["configs"] = NotAuthorised()
        self.assertEqual(self.result(unfenced_topics(client, names)), names)


class VerificationTests(ManualMirrorCase):
    def difference(self, *records):
        """The result of comparing with a source that has these records; None is a gap."""
        self.log.truncate(0)
        self.log.publish(*(record or "gap" for record in records))
        self.log.batches = {offset: batch for offset, batch in self.log.batches.items() if records[offset]}
        return "".join(line.removeprefix("records differ: orders-0 ") for line in self.verify()["obstacles"])

    def test_each_record_is_compared(self):
        """If this failed, `verify --records` would pass although a record is changed, missing or extra."""
        del self.log.batches[1]
        self.follow()
        self.assertIn("compared: 2 records of 1 partition", self.verify()["report"])
        self.assertEqual(self.difference("a=other", None, "c=3"), "(the records at offset 0 differ)")
        self.assertEqual(self.difference("a=1", None, "c=other"), "(the records at offset 2 differ)")
        self.assertEqual(self.difference("a=1", "b=2", "c=3"), "(only the source has the record at offset 1)")
        self.assertEqual(self.difference(None, None, "c=3"), "(only the mirror has the record at offset 0)")
        self.assertEqual(self.difference("a=1", None, None), "(only the mirror has the record at offset 2)")
        self.assertEqual(self.verify(records=False)["obstacles"], [])

    def test_compaction_is_no_difference(self):
        """If this failed, a compacted source would differ from its mirror, or a deleted key that remains would not."""
        self.log = self.source.create("orders", "a=1", "b=2", "a=3", "b", "c=5", cleanup_policy="compact")
        self.follow()
        self.assertEqual(self.difference(None, None, "a=3", None, "c=5"), "")
        self.assertIn("only the mirror", self.difference(None, "b=2", "a=3", None, "c=5"))
        self.assertIn("only the mirror", self.difference(None, None, None, "b", "c=5"))

    def test_records_before_the_log_start_are_ignored(self):
        """If this failed, deleted records in the first batch would be a difference."""
        self.follow()
        self.log.truncate(0)
        self.log.append(batch_of("a=other", "b=2", "c=3"))
        self.log.start = 1
        self.assertEqual(self.verify()["obstacles"], [])

    def test_an_error_is_no_success(self):
        """If this failed, records that could not be read would count as equal."""
        self.follow()
        self.source.failures["fetch_batches"] = ConnectionLost("reset")
        self.assertRegex(self.verify()["obstacles"][0], "records could not be compared")

    def test_the_comparison_is_new(self):
        """If this failed, a verification would repeat the result from before a change at the source."""
        self.follow()
        self.assertEqual(self.verify()["obstacles"], [])
        self.run_for(0.5)
        self.log.epoch_end = 3, 2
        self.assertRegex(self.verify()["obstacles"][0], r"diverged from the source.*\[stopped\]")
        self.assertEqual(self.verify("stopped")["obstacles"], [])

    def test_passing_obstacles_are_waited_for(self):
        """If this failed, a verification just after the last record would fail."""
        self.follow()
        self.log.publish("d=4")
        self.assertEqual(self.verify()["obstacles"], [])

    def test_a_missing_tombstone(self):
        """If this failed, a key that only one cluster has deleted would not be a difference."""
        self.log = self.source.create("orders", "a=1", "a", "b=2", cleanup_policy="compact")
        del self.log.batches[1]
        self.follow()
        self.assertIn("only the source has the record at offset 1", self.difference("a=1", "a", "b=2"))

    def test_a_replacement_that_is_not_copied_yet(self):
        """If this failed, a source in use would differ from its mirror after each compaction."""
        self.source.topics["orders"].configs["cleanup.policy"] = "compact"
        self.follow()
        self.log.fetch_error = errors.NOT_LEADER_OR_FOLLOWER
        self.log.publish("a=4")
        del self.log.batches[0]
        self.assertEqual(self.verify("failing", "producers", "lag")["obstacles"], [])

    def test_every_partition_is_compared(self):
        """If this failed, other records or running producers in a later partition would go unnoticed."""
        second = self.add_partition("a=1")
        self.follow()
        second.truncate(0)
        second.publish("a=other")
        self.assertEqual(self.verify()["obstacles"], ["records differ: orders-1 (the records at offset 0 differ)"])
        second.publish("b=2")
        self.assertFalse(self.promote())
        self.assert_obstacles(r"orders \[producers\]")

    def test_an_equal_batch_at_another_offset(self):
        """If this failed, a record that has moved would count as equal, because no checksum covers its offset."""
        del self.log.batches[0]
        self.follow()
        self.assertEqual(self.difference("b=2", None, "c=3"), "(only the source has the record at offset 0)")
