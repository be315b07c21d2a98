"""The verdicts and orders of `nebula mirror`."""

import json
import signal
from copy import deepcopy

from nebula.backup import schema_ids
from nebula.broker.mirrors.comparison import obstacle_status
from nebula.cluster.configs import PROMOTION, UNFINISHED, UNRECONCILED
from nebula.cluster.mirrors import NOT_FENCED, SOURCE_HAS_NO_FENCE, SOURCE_IS_SILENT
from nebula.errors.client import ConnectionLost, InvalidRequest, TimedOut
from nebula.operations.promotion import FINISH_S
from nebula.records.schedules import schedule_topic
from nebula.schemas.store import SchemaStore
from nebula.wire.errors import INVALID_REQUEST
from tests.backup.test_registry_merge import schema
from tests.cli.fake_cluster import FakeClusterCase, in_turn, respond

TIER = "quick"
ALSO_TESTS = ("broker/mirrors",)

REFUSAL = InvalidRequest("it is refused", kafka_code=INVALID_REQUEST)
PROMOTED = {"state": "promoted", "partitions": [], "report": ["compared everything"]}
SCHEDULES = schedule_topic("orders")


def row(topic="orders", **fields):
    """The status of a partition that has caught up."""
    lag = {"end": 10, "source_end": 10, "lag_records": 0, "lag_seconds": 0.0, "skipped_records": 0}
    return {"topic": topic, "partition": 0, "state": "copying", "reason": ""} | lag | fields


class MirrorCase(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.mirror = {
            "name": "old", "state": "active", "topics": "orders|_schemas", "partitions": [row()], "lag_records": 0,
            "lag_seconds": 0.0, "contact_seconds": 1.0, "error": "", "notes": [], "obstacles": [],
            "obstacle_details": [],
        }  # fmt: skip
        self.status = {"mirrors": [{**self.mirror, "name": "other"}, self.mirror]}
        self.reports["mirrors"] = lambda _node: deepcopy(self.status)
        self.effects = {"promote again": PROMOTED, "promote now": PROMOTED}
        """For each step, the change of the mirror's status, or an error."""
        self.steps = []
        self.responses["order"] = self._order
        self.patch(schema_ids, "reserve_schema_ids", lambda _client: self._step("reserve IDs"))
        self.patch(schema_ids, "read_registry", lambda _client: self.registry)
        self.registry = SchemaStore()

    def _order(self, _node, name, text):
        fields = json.loads(text)
        self.assertEqual(fields["name"], "old")
        self._step(" ".join([name.removeprefix("mirror-"), *filter(fields.get, ("now", "again", "withdraw"))]))

    def _step(self, step):
        self.steps.append(step)
        self.mirror.update(respond(self.effects.get(step, {})))

    def steps_of(self, status, command, *phrases, **checks):
        """Run a command, and return its steps. The mirror then has its former status."""
        before, self.steps = deepcopy(self.mirror), []
        self.expect(status, f"mirror {command}", *phrases, changes=None, **checks)
        self.mirror.update(before)
        return ", ".join(self.steps)

    def fields(self, index=0):
        return json.loads(self.client.changes[index][3])


class CreationTests(MirrorCase):
    def test_options_reach_the_cluster(self):
        """If this failed, a mirror would copy other things than were asked for."""
        plain = {"name": "old", "topics": "a", "groups": "b", "access": False, "users": False, "readopt": False}
        for flag in ("access", "users", "readopt"):
            self.assertEqual(self.steps_of(0, f"create old --topics a --groups b --{flag}"), "create")
            self.assertEqual(self.fields(), plain | {flag: True})

    def test_clusters_without_the_feature(self):
        """If this failed, a command would not say why it cannot read a mirror."""
        for response, phrase in ((None, "not Nebula"), (REFUSAL, "it is refused")):
            self.reports["mirrors"] = response
            self.expect(1, "mirror status", phrase)

    def test_an_order_tries_each_node_until_one_responds(self):
        """If this failed, an order that no node has accepted would count as done."""
        self.stop_node(1)
        cases = ((in_turn(ConnectionLost(), {}), 0, [2, 3]), (ConnectionLost(), 3, [2, 3, 1]), (REFUSAL, 1, [2]))
        for effect, status, nodes in cases:
            self.effects["create"] = effect
            self.steps_of(status, "create old")
            self.assertEqual([change[1] for change in self.client.changes], nodes)


class StatusTests(MirrorCase):
    def test_ready_only_without_errors_and_obstacles(self):
        """If this failed, a mirror that lacks records would be called ready."""
        self.expect(0, "mirror status old", "old is 0 records behind", "ready for promotion")
        for change, phrase in (
            ({"obstacles": ["it lags"]}, "promotion would wait: it lags"),
            ({"obstacles": [], "error": "no contact"}, "error: no contact"),
            ({"error": "", **PROMOTED}, "ordinary ones\ncompared everything"),
        ):
            self.mirror.update(change)
            self.expect(0, "mirror status old", phrase, without=["ready"])
        self.expect(1, "mirror status absent", "The mirrors are: other, old")

    def test_an_unknown_lag_is_not_zero(self):
        """If this failed, a mirror without contact would seem to have caught up."""
        self.mirror.update(lag_known=False, partitions=[row(), row(lag_records=None)])
        self.assertEqual(self.columns(0, "mirror status", "name", "lag_records"), [("other", 0), ("old", None)])
        self.expect(0, "mirror status", "unknown")
        self.expect(0, "mirror status old", "unknown lag in 1 partition", "copying  unknown")
        self.mirror["partitions"] = [row(), row(lag_records=None, lag_seconds=None)]
        self.assertEqual(self.columns(0, "mirror status", "lag_seconds"), [(0,), (None,)])
        self.assertRegex(self.expect(0, "mirror status old").out, "copying +unknown +unknown")

    def test_a_topic_has_the_state_of_its_worst_partition(self):
        """If this failed, a stopped partition would be hidden by those that copy."""
        for better, worse in (("copying", "checking"), ("checking", "failing"), ("failing", "stopped")):
            lagging = row(state=better, lag_records=2, lag_seconds=7.0, skipped_records=4)
            self.mirror["partitions"] = [lagging, row(partition=1, state=worse, reason="why", lag_records=3)]
            table = self.expect(0, "mirror status old").out
            self.assertIn(f"orders 2 {worse} 5 7 4 partition 1: why", " ".join(table.split()))


class VerificationTests(MirrorCase):
    def results(self, *obstacles):
        result = {"report": ["compared"], "obstacles": obstacles}
        self.reports["mirror/verify/"] = in_turn({"verification": None}, {"verification": result})

    def test_an_obstacle_fails(self):
        """If this failed, a mirror that differs from its source would be verified."""
        for output in ("table", "json"):
            self.results()
            ran = self.expect(0, f"mirror verify old -o {output}", "compared", "verified old")
            self.assertEqual(ran.out.startswith("{"), output == "json")
            self.results("it differs")
            self.expect(1, f"mirror verify old -o {output}", "it differs", without=["verified old"])
        self.results()
        self.mirror.update(PROMOTED)
        self.expect(1, "mirror verify old", "is promoted")

    def test_only_named_obstacles_are_accepted(self):
        """If this failed, a verification would compare less than was asked for, or reuse an old result."""
        jobs = set()
        for options, accept, records in (
            ("", [], False),
            ("--records --accept losses", ["losses"], True),
            ("--running", ["lag", "producers", "commits", "members"], False),
        ):
            self.results()
            self.expect(0, f"mirror verify old {options}")
            request = json.loads(self.paths[-1].removeprefix("mirror/verify/"))
            jobs.add(request.pop("job"))
            self.assertEqual(request, {"name": "old", "accept": accept, "records": records})
        self.assertEqual(len(jobs), 3)

    def test_running_adds_to_the_accepted_obstacles(self):
        """If this failed, --running and --accept would cancel each other."""
        self.results()
        self.expect(0, "mirror verify old --running --accept losses")
        self.assertIn('["losses", "lag",', self.paths[-1])


class PromotionTests(MirrorCase):
    def test_the_request_is_repeated_until_the_promotion(self):
        """If this failed, clients would be sent to a cluster that is not promoted."""
        self.mirror["obstacles"] = ["it lags"]
        self.effects["promote again"] = in_turn({}, PROMOTED)
        output = "waiting: it lags\ncompared everything\npromoted old: 1 topic open"
        steps = self.steps_of(0, "promote old --no-fence --accept losses", output, without=["lags\nwaiting", "note"])
        self.assertEqual(steps, "promote, promote again, promote again")
        terms = {"name": "old", "accept": ["losses"], "fenced": False}
        self.assertEqual([self.fields(0), self.fields(2)], [terms, terms | {"again": True}])

    def test_a_timeout_withdraws_the_request(self):
        """If this failed, a mirror would be promoted after its command has failed."""
        self.effects = {}
        self.assertEqual(self.steps_of(1, "promote old --no-fence --wait 0", "with --now"), "promote, promote withdraw")
        self.effects["promote"] = {
            "obstacles": ["it lags [lag]"],
            "obstacle_details": [obstacle_status("lag", "it lags")],
        }
        self.steps_of(1, "promote old --no-fence --wait 2", "not promoted after 2 s: it lags", "--accept")
        self.assertEqual(self.time.elapsed, 2)
        self.effects["promote withdraw"] = PROMOTED
        self.steps_of(0, "promote old --no-fence --wait 0", "promoted old")

    def test_now_names_what_may_be_lost(self):
        """If this failed, a forced promotion would seem to have lost nothing."""
        self.mirror["partitions"] = [row("a", end=7), row("b", source_end=None), row("c", end=12), row(state="stopped")]
        phrases = "last known lag: 3 records, 0 s; unknown for 2 partitions", "records of a, b and any other topic"
        self.assertEqual(self.steps_of(0, "promote old --no-fence --now", *phrases), "promote now")
        self.mirror["partitions"] = [row(source_end=None)]
        self.steps_of(0, "promote old --no-fence --now", "last known lag: unknown for 1 partition")
        self.expect(2, "mirror promote old --now --accept lag")

    def test_a_second_promotion_sends_no_order(self):
        """If this failed, a user would believe in a fence that was never set."""
        self.mirror.update(PROMOTED)
        self.expect(0, "mirror promote old", "already promoted", without=["warning"])
        self.expect(0, "mirror promote old --fence", "has not fenced the source")

    def test_signals_interrupt_only_during_the_promotion(self):
        """If this failed, SIGTERM would leave the source fenced, or SIGHUP end a command under nohup."""
        before, seen = {signal.SIGTERM: signal.SIG_DFL, signal.SIGHUP: signal.SIG_IGN}, []
        for number, handler in before.items():
            self.addCleanup(signal.signal, number, signal.signal(number, handler))
        self.effects["promote"] = lambda: seen.extend(map(signal.getsignal, before)) or PROMOTED
        self.steps_of(0, "promote old --no-fence")
        self.assertEqual(seen, [signal.default_int_handler, signal.SIG_IGN])
        self.assertEqual(signal.getsignal(signal.SIGTERM), signal.SIG_DFL)


class FenceTests(MirrorCase):
    def test_the_fence_comes_first_and_stays(self):
        """If this failed, both clusters would accept records."""
        self.assertEqual(self.steps_of(0, "promote old --fence"), "fence, promote, promote again")
        self.assertIs(self.fields(1)["fenced"], True)
        self.effects["promote now"] = {}  # the node that reports has not applied it yet
        self.assertEqual(self.steps_of(0, "promote old --fence --now"), "fence, promote now")

    def test_new_and_reopened_topics_are_fenced(self):
        """If this failed, a topic of the source would stay open."""
        for change in (
            {"partitions": [row(), row("new")]},
            {"obstacle_details": [{"kind": "fence", "text": "any words", "is_acceptable": False}]},
        ):
            self.effects["promote"] = change
            self.assertEqual(self.steps_of(0, "promote old --fence"), "fence, promote, fence, promote again")

    def test_no_promotion_without_the_fence(self):
        """If this failed, --fence would be ignored when the source refuses it."""
        self.effects["fence"] = REFUSAL
        for obstacles in ([], [obstacle_status("fence", NOT_FENCED)]):
            self.mirror["obstacle_details"] = obstacles
            self.assertEqual(self.steps_of(1, "promote old --fence", "cannot be fenced"), "fence, fence withdraw")
        self.effects["fence"] = lambda: self.mirror.update(PROMOTED) or REFUSAL
        self.steps_of(0, "promote old --fence", "promoted old")

    def test_a_failed_promotion_opens_the_source(self):
        """If this failed, neither cluster would accept records."""
        for effect, status in (({}, 1), (REFUSAL, 1), (KeyboardInterrupt(), 130)):
            self.effects["promote"] = effect
            steps = self.steps_of(status, "promote old --fence --wait 0", "removed the fence", without=["already"])
            self.assertEqual(steps, "fence, promote, promote withdraw, fence withdraw")
        for error in (REFUSAL, TimedOut()):
            self.effects["fence withdraw"] = error
            self.steps_of(130, "promote old --fence", "may be fenced", without=["removed"])

    def test_a_late_interrupt_keeps_the_fence(self):
        """If this failed, the source of a promoted mirror would be opened again."""
        self.effects = {"promote": KeyboardInterrupt(), "promote withdraw": PROMOTED}
        self.assertEqual(self.steps_of(130, "promote old --fence", "already"), "fence, promote, promote withdraw")

    def test_a_nebula_source_is_fenced_unless_it_is_a_drill(self):
        """If this failed, the source would acknowledge records that never arrive, or a drill would close it."""
        self.mirror["obstacles"] = [NOT_FENCED]
        self.assertEqual(self.steps_of(0, "promote old --no-fence"), "promote, promote again")
        self.mirror["obstacles"] = []
        self.assertEqual(self.steps_of(0, "promote old"), "fence, promote, promote again")
        self.assertEqual(self.steps_of(0, "promote old --now"), "fence, promote now")
        self.effects["fence"] = REFUSAL
        self.assertEqual(self.steps_of(1, "promote old", "--no-fence"), "fence, fence withdraw")

    def test_a_source_that_has_no_fences(self):
        """If this failed, a migration from Kafka would need a flag, or --fence would be ignored."""
        self.effects["fence"] = InvalidRequest(f"{SOURCE_HAS_NO_FENCE} can be fenced", kafka_code=INVALID_REQUEST)
        self.assertEqual(self.steps_of(0, "promote old", "is not fenced"), "fence, promote, promote again")
        self.assertIs(self.fields(1)["fenced"], False)
        self.steps_of(1, "promote old --fence", "cannot be fenced")

    def test_a_failover_does_not_depend_on_the_fence(self):
        """If this failed, a lost source would prevent the failover, or an open one would pass for fenced."""
        self.effects["fence"] = InvalidRequest(SOURCE_IS_SILENT, kafka_code=INVALID_REQUEST)
        self.assertEqual(self.steps_of(0, "promote old --now", "is not fenced"), "fence, promote now")
        self.steps_of(1, "promote old", "cannot be fenced")
        self.effects["fence"] = REFUSAL
        self.assertEqual(self.steps_of(1, "promote old --now", "still accepts records"), "fence, promote now")

    def test_a_topic_that_replaces_another_is_fenced(self):
        """If this failed, producers could write to a new topic at the source after the promotion."""
        self.effects["promote"] = {"partitions": [row("new")]}
        self.assertEqual(self.steps_of(0, "promote old --fence", "fenced 2"), "fence, promote, fence, promote again")

    def test_a_concurrent_promotion_is_no_proof_of_a_fence(self):
        """If this failed, --fence would succeed although the source was never fenced."""
        self.effects["fence"] = lambda: self.mirror.update(PROMOTED) or REFUSAL
        self.assertEqual(self.steps_of(1, "promote old --fence", "cannot be fenced"), "fence")


class DeletionTests(MirrorCase):
    def test_delete_needs_yes(self):
        """If this failed, a dry run would end a mirror."""
        self.expect(0, "mirror delete old", "would delete mirror old; 1 topic then open")
        self.assertEqual(self.steps_of(0, "delete old --yes", "deleted mirror old"), "delete")
        self.expect(1, "mirror delete absent --yes")

    def test_schema_ids_are_reserved_if_the_registry_may_lag(self):
        """If this failed, one ID would stand for two schemas."""
        for lag, steps in ((0, "delete"), (1, "delete, reserve IDs"), (None, "delete, reserve IDs")):
            self.mirror["partitions"] = [row(lag_records=5), row("_schemas", lag_records=lag)]
            self.assertEqual(self.steps_of(0, "delete old --yes"), steps)
        self.assertEqual(self.steps_of(0, "promote old --no-fence --now"), "promote now")
        self.effects["reserve IDs"] = TimedOut()
        self.assertEqual(self.steps_of(0, "delete old --yes", "given out again"), "delete, reserve IDs")

    def test_schema_ids_are_reserved_if_the_registry_was_not_copied(self):
        """If this failed, the IDs in copied records would be given out again, or would silently mean other schemas."""
        promote = "promote old --no-fence --now"
        self.assertEqual(self.steps_of(0, promote), "promote now")  # the source has no registry
        self.mirror["topics"] = "orders"
        self.assertEqual(
            self.steps_of(0, promote, "created _schemas", without=["schema IDs"]), "promote now, reserve IDs"
        )
        self.registry.apply(*schema("rooms-value", 1)[2:4], 0)
        self.steps_of(0, promote, "not verified: that the schema IDs")

    def test_a_mirror_is_selected_by_its_whole_name(self):
        """If this failed, the state of another mirror would decide about a deletion or a promotion."""
        for name in ("ol", "older"):
            self.expect(1, f"mirror delete {name} --yes", "there is no mirror")

    def test_a_refused_order_is_no_success(self):
        """If this failed, topics that stay closed would be reported as open to producers."""
        self.effects = {"delete": REFUSAL, "promote now": REFUSAL}
        for command in ("delete old --yes", "promote old --now"):
            self.steps_of(1, command, without=["open to producers"])


class ScheduleTests(MirrorCase):
    def setUp(self):
        super().setUp()
        self.mirror["partitions"] = [row(), row(SCHEDULES), row("plain")]
        for name in (SCHEDULES, schedule_topic("orders2")):
            self.topics[name], self.configs[name] = [], {"nebula.restoring": "false", "nebula.mirror": ""}

    def test_the_result_of_the_nodes_decides(self):
        """If this failed, a promotion that has lost scheduled records would succeed."""
        for state in ({}, PROMOTED):
            self.mirror.update(state)
            for text, status, phrase in (
                ('{"failures": [], "notes": ["one was repeated"]}', 0, "one was repeated"),
                ('{"failures": ["one is lost"], "notes": []}', 1, "not reconciled: one is lost"),
                ("no JSON", 0, "promoted"),
                (UNFINISHED + "{}", 1, "The nodes go on"),
            ):
                self.configs[SCHEDULES][PROMOTION] = text
                self.steps_of(status, "promote old --no-fence --now", phrase)
                self.assertEqual(self.time.elapsed, FINISH_S if text.startswith(UNFINISHED) else 0)

    def test_paused_schedules_are_named(self):
        """If this failed, schedules would stay paused unnoticed."""
        self.configs[SCHEDULES][UNRECONCILED] = "{}"
        self.steps_of(0, "promote old --no-fence", without=["paused"])
        self.mirror["partitions"] = [row()]
        for command in ("promote old", "delete old --yes"):
            self.steps_of(0, command, "the schedules of orders were not mirrored")
        self.configs[SCHEDULES][UNRECONCILED] = ""
        self.steps_of(0, "promote old --no-fence", without=["paused"])
        self.responses["topic_configs"] = TimedOut()
        self.steps_of(0, "promote old --no-fence", "not verified: whether schedules")

    def test_a_failure_of_any_topic_fails(self):
        """If this failed, the result of one topic would hide the lost schedules of another."""
        self.mirror["partitions"] += [row("orders2"), row(schedule_topic("orders2"))]
        for failed in self.configs:
            for name, values in self.configs.items():
                values[PROMOTION] = json.dumps({"failures": ["one is lost"] * (name == failed), "notes": []})
            for command in ("promote old", "delete old --yes"):
                self.steps_of(1, command, "one is lost")

    def test_an_earlier_promotion_does_not_count_for_a_mirrored_topic(self):
        """If this failed, an outdated result would fail the command."""
        self.mirror.update(PROMOTED)
        self.configs[SCHEDULES] |= {PROMOTION: UNFINISHED, "nebula.mirror": "other/1"}
        self.steps_of(0, "promote old --no-fence")
